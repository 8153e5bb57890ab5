//! The source's password. The volume has it only encrypted, because the backtrack history, backups
//! and other regions keep what the volume once held.
//!
//! The key is derived from the cluster's password file, which every machine has. That takes as much
//! work as a guess at the SCRAM verifier of the same password, which is on the volume anyway.

use std::num::NonZeroU32;
use std::path::PathBuf;
use std::{fs, io};

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::error::Unspecified;
use aws_lc_rs::{pbkdf2, rand};
use base64::prelude::{BASE64_STANDARD, Engine};
use quorate_runtime::{state_file, user_file};
use serde::{Deserialize, Serialize};

use crate::mounted::refusal;
use crate::{MountedDatabase, PostgresError, chown, doing};

/// libpq's password file, among the runtime files next to the mount point.
pub(crate) const FILE: &str = "import.pgpass";

/// Its path from the data directory. Each writer has its own mount point.
pub(super) const FROM_DATA: &str = "../../import.pgpass";

/// PostgreSQL's default for SCRAM.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(4096).unwrap();

const SALT_BYTES: usize = 16;

/// A random salt, followed by the password in AES-256-GCM, as Base64.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct SealedPassword(String);

impl SealedPassword {
    pub(super) fn new(database: &MountedDatabase, password: &str) -> Result<Self, PostgresError> {
        Self::seal(&of_cluster(database)?, password)
            .map_err(|_| refusal("encrypting the source's password", "the library has failed"))
    }

    pub(super) fn reveal(&self, database: &MountedDatabase) -> Result<String, PostgresError> {
        self.open(&of_cluster(database)?).ok_or_else(|| {
            let cause = format!(
                "{} has changed since the import began. Hint: repeat the start of the import, with \
                 the source's password",
                database.places.password.display()
            );
            refusal("decrypting the source's password", cause)
        })
    }

    fn seal(secret: &str, password: &str) -> Result<Self, Unspecified> {
        let mut salt = [0; SALT_BYTES];
        rand::fill(&mut salt)?;
        let (key, nonce) = derive(secret, &salt)?;
        let mut bytes = password.as_bytes().to_vec();
        key.seal_in_place_append_tag(nonce, Aad::empty(), &mut bytes)?;
        Ok(Self(BASE64_STANDARD.encode([&salt[..], &bytes].concat())))
    }

    fn open(&self, secret: &str) -> Option<String> {
        let mut bytes = BASE64_STANDARD.decode(&self.0).ok()?;
        let (salt, sealed) = bytes.split_at_mut_checked(SALT_BYTES)?;
        let (key, nonce) = derive(secret, salt).ok()?;
        String::from_utf8(key.open_in_place(nonce, Aad::empty(), sealed).ok()?.to_vec()).ok()
    }
}

/// Reads the cluster's password file.
pub(super) fn of_cluster(database: &MountedDatabase) -> Result<String, PostgresError> {
    user_file::read_password(&database.places.password).map_err(doing("reading the password"))
}

/// Each salt is used once, so the nonce can be constant.
fn derive(secret: &str, salt: &[u8]) -> Result<(LessSafeKey, Nonce), Unspecified> {
    let mut key = [0; 32];
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, ITERATIONS, salt, secret.as_bytes(), &mut key);
    let key = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &key)?);
    Ok((key, Nonce::assume_unique_for_key([0; NONCE_LEN])))
}

/// Returns the absolute path of [`FILE`].
pub(super) fn path(database: &MountedDatabase) -> PathBuf {
    database.places.files.with_file_name(FILE)
}

/// Gives the `password` to the replication workers of this writer's servers.
pub(super) fn provide(
    database: &MountedDatabase,
    password: Option<&str>,
) -> Result<(), PostgresError> {
    let escaped = password.unwrap_or_default().replace('\\', "\\\\").replace(':', "\\:");
    let path = path(database);
    state_file::store_private(&path, format!("*:*:*:*:{escaped}\n"))
        .map_err(doing("storing the source's password"))?;
    chown(&path, database.programs()?.owner())
}

/// Undoes [`provide`].
pub(crate) fn withdraw(database: &MountedDatabase) -> Result<(), PostgresError> {
    match fs::remove_file(path(database)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(doing("removing the source's password")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_secret_opens_a_password() -> Result<(), Unspecified> {
        let sealed = SealedPassword::seal("of the cluster", "s3cret")?;
        assert_eq!(sealed.open("of the cluster").as_deref(), Some("s3cret"));
        assert_eq!(sealed.open("another"), None);
        assert_ne!(sealed.0, SealedPassword::seal("of the cluster", "s3cret")?.0);
        assert_eq!(SealedPassword("AAAA".into()).open("of the cluster"), None);
        Ok(())
    }

    #[test]
    fn the_golden_record_opens() -> serde_json::Result<()> {
        let record: crate::import::ImportRecord =
            serde_json::from_str(include_str!("../../golden/import-2.json"))?;
        let password = record.password.and_then(|sealed| sealed.open("of the cluster"));
        assert_eq!(password.as_deref(), Some("s3cret"));
        assert_eq!(record.fence, quorate_decisions::cutover::Fence::Set(50_331_688));
        Ok(())
    }
}
