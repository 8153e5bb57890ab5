//! Issuing the TLS certificates of a volume.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_runtime::tls::{self, Credentials, CredentialsError, Transport};
use quorate_spec::{Result, bail};
use quorate_wire::config::VolumeId;
use quorate_wire::identity::CertifiedRole;

/// Issues certificates into `folder` for `roles`, and one for the PostgreSQL listener if it has
/// `postgres_names`. With neither, issues one for every role. Returns the files written,
/// which include the authority's certificate if it had to be renewed.
///
/// # Errors
/// The folder holds a certificate of another volume, or cannot be written.
pub fn issue(
    folder: &Path,
    volume: VolumeId,
    roles: &[CertifiedRole],
    postgres_names: Vec<String>,
    valid_for: Duration,
) -> Result<Vec<PathBuf>> {
    let all = CertifiedRole::ALL;
    // A mistyped volume ID would otherwise lock out the next process that starts.
    for role in all {
        let checked = Transport::Tls(Credentials::new(folder.to_path_buf(), volume, role)).check();
        if let Err(CredentialsError::Identity { path, found, .. }) = checked
            && found.volume != volume
        {
            bail!(
                Invalid,
                "{} is a certificate of volume {}, not of {volume}. Nothing was changed. Correct \
                 the volume ID, choose another directory, or remove that file",
                path.display(),
                found.volume
            );
        }
    }
    let roles = if roles.is_empty() && postgres_names.is_empty() { &all[..] } else { roles };
    let mut files = tls::issue(folder, volume, roles, valid_for)?;
    if !postgres_names.is_empty() {
        files.push(quorate_proxy::certificate::issue(folder, postgres_names, valid_for)?);
    }
    Ok(files)
}
