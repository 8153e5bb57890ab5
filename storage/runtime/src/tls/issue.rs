//! Issues certificates: a certificate authority for a volume, and a certificate for each role.
#![expect(clippy::disallowed_types, reason = "certificate validity uses wall-clock time")]

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use quorate_wire::config::VolumeId;
use quorate_wire::identity::{CertifiedRole, Identity};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, SanType,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::parse_x509_certificate;

use super::AUTHORITY_FILE;
use crate::user_file;

/// The name of the authority's key file. It is needed only to issue certificates.
const KEY_FILE: &str = "ca.key";

/// The default validity of certificates. It is long, so that a forgotten renewal does not stop a
/// cluster. An authority lasts this much longer than the certificates that it was made for, so that
/// later ones rarely need it renewed.
pub const VALID_FOR: Duration = Duration::from_secs(10 * 365 * 24 * 60 * 60);

/// Certificates are backdated by this much, to allow for clock skew.
const BACKDATED: Duration = Duration::from_secs(60 * 60);

/// The last line of a certificate in a PEM file.
const PEM_END: &str = "-----END CERTIFICATE-----";

/// Why certificates cannot be issued.
#[derive(Debug, thiserror::Error)]
pub enum IssueError {
    /// The directory has the authority's certificate, but not its key.
    #[error(
        "cannot issue certificates: {} has the CA certificate but not its key, {KEY_FILE}. \
         Issue them where that key is and copy them, or remove {AUTHORITY_FILE} everywhere \
         to start with a new CA",
        .folder.display()
    )]
    NoKey {
        /// The certificate directory.
        folder: PathBuf,
    },
    /// The key belongs to no trusted authority, for example after a change to a new one.
    #[error(
        "cannot issue certificates: in {}, {KEY_FILE} matches no authority in \
         {AUTHORITY_FILE}, so no process would trust them. Issue them where that authority \
         was created, or copy its key here. Nothing was changed",
        .folder.display()
    )]
    OtherKey {
        /// The certificate directory.
        folder: PathBuf,
    },
    /// The authority's files can't be used.
    #[error("cannot issue certificates with {}: {error}. Restore the file", .path.display())]
    Authority {
        /// The file.
        path: PathBuf,
        /// The cause.
        error: rcgen::Error,
    },
    /// An I/O error.
    #[error(
        "cannot write certificates to {}: {error}. Check the disk and the permissions",
        .folder.display()
    )]
    Io {
        /// The certificate directory.
        folder: PathBuf,
        /// The underlying I/O error.
        error: io::Error,
    },
}

/// Issues certificates of `volume` for `roles` in `folder`, each valid for `valid_for`, and
/// replaces existing ones. Creates an authority first if the directory has none, and
/// [renews](renew_authority) it if they would outlive it. Returns the certificates of `roles`,
/// followed by the authority's if it was renewed.
///
/// # Errors
/// [`IssueError`] if they cannot be issued.
pub fn issue(
    folder: &Path,
    volume: VolumeId,
    roles: &[CertifiedRole],
    valid_for: Duration,
) -> Result<Vec<PathBuf>, IssueError> {
    let at = |error| IssueError::Io { folder: folder.to_path_buf(), error };
    fs::DirBuilder::new().recursive(true).mode(0o700).create(folder).map_err(at)?;
    let (certificate, key) = (folder.join(AUTHORITY_FILE), folder.join(KEY_FILE));
    if !certificate.exists() {
        let (own, own_key) = found(valid_for).map_err(|error| at(io::Error::other(error)))?;
        // A key without its certificate is left from an interrupted attempt, and can be replaced.
        keep(&key, &own_key).and_then(|()| keep(&certificate, &own)).map_err(at)?;
    }
    if !key.exists() {
        return Err(IssueError::NoKey { folder: folder.to_path_buf() });
    }
    let read = |path: &Path| user_file::read(path).map_err(at);
    let wrong = |path: &Path, error| IssueError::Authority { path: path.to_path_buf(), error };
    let own_key = KeyPair::from_pem(&read(&key)?).map_err(|error| wrong(&key, error))?;
    if !is_trusted(&own_key, &read(&certificate)?) {
        return Err(IssueError::OtherKey { folder: folder.to_path_buf() });
    }
    let renewed = match renew_authority(folder, valid_for) {
        // A server must start even if its certificate directory is read-only.
        Err(error) if roles.is_empty() => {
            tracing::warn!(%error, "cannot renew the certificate authority");
            None
        }
        outcome => outcome?,
    };
    let issuer = Issuer::new(authority(valid_for), own_key);
    let mut made = Vec::new();
    for role in roles {
        let path = folder.join(format!("{role}.pem"));
        let identity = Identity { volume, role: *role };
        let own = certify(identity, valid_for, &issuer).map_err(|error| wrong(&key, error))?;
        keep(&path, &own).map_err(at)?;
        made.push(path);
    }
    made.extend(renewed);
    Ok(made)
}

/// Renews the authority in `folder` if it expires within `valid_for`, and then returns its path.
///
/// OpenSSL, and so libpq, rejects a certificate whose authority has expired. The renewed authority
/// has the same name and key, so old and new certificates verify with either copy until that copy
/// expires. Other authorities in the file are kept.
///
/// # Errors
/// [`IssueError`] if the authority's files cannot be read or replaced.
pub fn renew_authority(folder: &Path, valid_for: Duration) -> Result<Option<PathBuf>, IssueError> {
    let at = |error| IssueError::Io { folder: folder.to_path_buf(), error };
    let (path, key_path) = (folder.join(AUTHORITY_FILE), folder.join(KEY_FILE));
    if !path.exists() {
        return Ok(None);
    }
    let wrong = |error| IssueError::Authority { path: key_path.clone(), error };
    let key = KeyPair::from_pem(&user_file::read(&key_path).map_err(at)?).map_err(wrong)?;
    let before = user_file::read(&path).map_err(at)?;
    let mut after = String::new();
    for block in before.split_inclusive(PEM_END) {
        match renewal(block, &key, valid_for) {
            Some(params) => {
                let preamble = block.rfind("-----BEGIN").and_then(|start| block.get(..start));
                after.push_str(preamble.unwrap_or_default());
                after.push_str(params.self_signed(&key).map_err(wrong)?.pem().trim_end());
            }
            None => after.push_str(block),
        }
    }
    if after == before {
        return Ok(None);
    }
    // Clients may read the file as another user, or through a link.
    let target = fs::canonicalize(&path).map_err(at)?;
    let like = fs::metadata(&target).map_err(at)?;
    replace(&target, &after, Some(&like)).map_err(at)?;
    Ok(Some(path))
}

/// Returns the parameters of the successor of the certificate in `pem`, if that is self-signed with
/// `key` and expires within `valid_for`.
fn renewal(pem: &str, key: &KeyPair, valid_for: Duration) -> Option<CertificateParams> {
    let der = CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;
    let (_, old) = parse_x509_certificate(&der).ok()?;
    let is_own = old.subject() == old.issuer() && is_trusted(key, pem);
    if !is_own || old.validity().not_after.to_datetime() >= SystemTime::now() + valid_for {
        return None;
    }
    let mut params = authority(valid_for);
    params.not_before = params.not_before.min(old.validity().not_before.to_datetime());
    // The default serial number is derived from the key, and must not be used twice.
    params.serial_number = Some(params.not_after.unix_timestamp().unsigned_abs().into());
    Some(params)
}

/// Returns whether `key` is that of one of the `authorities`, which are given as PEM.
fn is_trusted(key: &KeyPair, authorities: &str) -> bool {
    CertificateDer::pem_slice_iter(authorities.as_bytes()).flatten().any(|authority| {
        webpki::anchor_from_trusted_cert(&authority)
            .is_ok_and(|anchor| anchor.subject_public_key_info.ends_with(key.public_key_raw()))
    })
}

/// Returns the parameters of an authority for certificates that last `valid_for`. Its name is
/// constant, so its key alone is enough to issue more certificates.
fn authority(valid_for: Duration) -> CertificateParams {
    let mut params = named("Quorate authority".into(), valid_for + VALID_FOR);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

/// Returns a key as strong as the negotiated cipher. With P-384, the library's default, handshakes
/// take most of the CPU time of a cluster's startup.
fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

/// Returns a new authority's certificate and its key.
fn found(valid_for: Duration) -> Result<(String, String), rcgen::Error> {
    let key = new_key()?;
    Ok((authority(valid_for).self_signed(&key)?.pem(), key.serialize_pem()))
}

/// Returns a certificate with its key.
fn certify(
    identity: Identity,
    valid_for: Duration,
    issuer: &Issuer<'_, KeyPair>,
) -> Result<String, rcgen::Error> {
    let mut params = named(format!("{} of volume {}", identity.role, identity.volume), valid_for);
    params.subject_alt_names = vec![SanType::URI(identity.to_string().try_into()?)];
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    // All roles but operators act as both client and server.
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ClientAuth, ExtendedKeyUsagePurpose::ServerAuth];
    params.use_authority_key_identifier_extension = true;
    let key = new_key()?;
    Ok(params.signed_by(&key, issuer)?.pem() + &key.serialize_pem())
}

fn named(name: String, valid_for: Duration) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    let now = SystemTime::now();
    params.not_before = (now - BACKDATED).into();
    params.not_after = (now + valid_for).into();
    params
}

/// Atomically writes a file that only its owner can read.
fn keep(path: &Path, text: &str) -> io::Result<()> {
    replace(path, text, None)
}

/// Atomically writes a file, which is private unless it gets the owner and mode of `like`.
fn replace(path: &Path, text: &str, like: Option<&fs::Metadata>) -> io::Result<()> {
    let draft = path.with_extension("new");
    // What an earlier attempt has left may be readable by others.
    match fs::remove_file(&draft) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Ok(()) | Err(_) => {}
    }
    let mut file = fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&draft)?;
    if let Some(like) = like {
        // Only root may give a file away.
        let _ = fchown(&file, Some(like.uid()), Some(like.gid()));
        file.set_permissions(like.permissions())?;
    }
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(&draft, path)
}
