//! Converts a cluster directory of format 1, which had four further files.
//!
//! Their contents are stored in the new place before they are removed, and the new place takes
//! precedence. A conversion that is interrupted at any step is therefore repeated without harm.

use std::path::Path;
use std::{fmt, fs, io};

use quorate_backup::settings::BackupSettings;
use quorate_runtime::{config_file, state_file};
use quorate_volume::cluster_file::ClusterFile;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::{Result, fault, started_backup};

/// The read-only endpoint, and then one replica per line.
const REPLICAS_FILE: &str = "readers.txt";

/// The writers of all machines.
const WRITERS_FILE: &str = "writers.toml";

/// The settings of the last start.
const ACTIVE_FILE: &str = "database.active.toml";

/// The operations of a local cluster, which its metadata now has.
pub const JOURNAL_FILE: &str = "operations.json";

pub(crate) const OLD_FILES: [&str; 3] = [REPLICAS_FILE, WRITERS_FILE, ACTIVE_FILE];

/// Reads the cluster file in `directory` as it is after the conversion, and changes nothing.
pub fn read(directory: &Path) -> Result<Option<ClusterFile>> {
    let Some(mut file) = ClusterFile::load(directory)? else { return Ok(None) };
    if file.machines.is_none() {
        file.machines = config_file::read_generated(&directory.join(WRITERS_FILE))?;
    }
    let path = directory.join(REPLICAS_FILE);
    let damaged = |cause: &dyn fmt::Display| {
        fault!(Damaged, "{cause}";
            "remove it, and start the cluster with `--readers` and `--readers-port`")
    };
    if file.postgres.is_some()
        && file.read_only.is_none()
        && let Some(text) = state_file::load(&path).map_err(|error| damaged(&error))?
    {
        let mut lines = text.lines();
        let address = lines.next().unwrap_or_default().parse();
        let unreadable = |error| damaged(&format!("cannot read {}: {error}", path.display()));
        file.read_only = Some(address.map_err(unreadable)?);
        file.replicas = lines.map(String::from).collect();
    }
    Ok(Some(file))
}

/// Returns the backup with which an earlier release has last started in `directory`.
pub(crate) fn backup(directory: &Path) -> Option<BackupSettings> {
    #[derive(Deserialize)]
    struct Active {
        backup: Option<BackupSettings>,
    }
    config_file::read::<Active>(&directory.join(ACTIVE_FILE)).ok()?.backup
}

/// Returns the operations that an earlier release has recorded in `directory`.
#[must_use]
pub fn journal<T: DeserializeOwned>(directory: &Path) -> Vec<T> {
    state_file::or_default(state_file::load_versioned(&directory.join(JOURNAL_FILE)))
}

/// Removes the file that [`journal`] reads, once the metadata has changed.
pub fn forget_journal(directory: &Path) {
    let _ = remove(&directory.join(JOURNAL_FILE));
}

/// Converts the directory of a stopped local cluster, or a clone's description of its origin.
pub fn convert(directory: &Path) -> Result<()> {
    if let Some(file) = read(directory)?
        && ClusterFile::load(directory)?.as_ref() != Some(&file)
    {
        file.save(directory)?;
    }
    convert_machine(directory)
}

/// Converts the directory of one machine of several. Its supervisor generates the cluster file.
pub fn convert_machine(directory: &Path) -> Result<()> {
    if directory.join(ACTIVE_FILE).exists() {
        started_backup::store(directory, started_backup::load(directory).as_ref())?;
    }
    OLD_FILES.iter().try_for_each(|name| remove(&directory.join(name)))
}

/// Removes the file that [`backup`] reads, which must not outlast a later start without a backup.
pub(crate) fn forget_backup(directory: &Path) -> Result<()> {
    remove(&directory.join(ACTIVE_FILE))
}

fn remove(path: &Path) -> Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed
            .and_then(|()| state_file::sync_parent(path))
            .map_err(|error| fault!(Failed, "cannot remove {}: {error}", path.display())),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn copy(version: &str, names: &[&str], into: &Path) {
        let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("golden").join(version);
        names.iter().for_each(|name| _ = fs::copy(golden.join(name), into.join(name)).unwrap());
    }

    fn contents(directory: &Path) -> (String, Option<BackupSettings>) {
        let file = ClusterFile::load(directory).unwrap().unwrap();
        (toml::to_string(&file).unwrap(), started_backup::load(directory))
    }

    #[test]
    fn a_conversion_ends_alike_wherever_it_was_interrupted() {
        let new = ["cluster.toml", "backup.toml"];
        let expected = tempfile::tempdir().unwrap();
        copy("2", &new, expected.path());
        let expected = contents(expected.path());
        assert!(
            expected.0.contains("reader3") && expected.0.contains("db2") && expected.1.is_some()
        );
        // The new files that have been written, and the old ones that have not been removed.
        let stages = [(0, 0), (1, 0), (2, 0), (2, 1), (2, 2), (2, 3)];
        for (written, removed) in stages {
            let temporary = tempfile::tempdir().unwrap();
            let directory = temporary.path();
            copy("1", &["cluster.toml"], directory);
            copy("1", OLD_FILES.get(removed..).unwrap(), directory);
            copy("2", new.get(..written).unwrap(), directory);
            convert(directory).unwrap();
            assert_eq!(contents(directory), expected, "{written} written, {removed} removed");
            assert_eq!(fs::read_dir(directory).unwrap().count(), new.len());
        }
    }

    #[test]
    fn a_damaged_list_of_replicas_is_named_and_kept() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = temporary.path();
        copy("1", &["cluster.toml"], directory);
        fs::write(directory.join(REPLICAS_FILE), "reader1\n").unwrap();
        assert!(convert(directory).unwrap_err().cause.contains(REPLICAS_FILE));
        assert!(directory.join(REPLICAS_FILE).exists());
    }
}
