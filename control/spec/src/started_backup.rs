//! The backup with which a cluster has last started.
//!
//! Once a repository has worked, its outage must not keep the database down, and its path keeps its
//! meaning while its file system is missing.

use std::path::Path;
use std::{fs, io};

use quorate_backup::settings::BackupSettings;
use quorate_runtime::{config_file, state_file};

use crate::{Result, migration};

const FILE: &str = "backup.toml";

/// Returns that of the cluster in `directory`, if any.
#[must_use]
pub fn load(directory: &Path) -> Option<BackupSettings> {
    config_file::read(&directory.join(FILE)).ok().or_else(|| migration::backup(directory))
}

/// Records the `backup` of a start, or that it has none.
pub fn store(directory: &Path, backup: Option<&BackupSettings>) -> Result<()> {
    let path = directory.join(FILE);
    if let Some(backup) = backup {
        let comment = "The backup of the last start. To change it, edit the settings and restart.";
        return Ok(config_file::write(&path, comment, backup)?);
    }
    migration::forget_backup(directory)?;
    match fs::remove_file(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => Ok(removed.and_then(|()| state_file::sync_parent(&path))?),
    }
}
