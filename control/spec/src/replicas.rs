//! The configured read replicas of a local cluster, and where they keep their runtime files.

use std::fmt::Display;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::{fs, io};

use quorate_runtime::state_file;
use quorate_volume::cluster_file::ClusterFile;

use crate::fault;

/// The file in a cluster directory with the read-only endpoint and then one replica name per line.
const REPLICAS_FILE: &str = "readers.txt";

/// The file in a replica's directory that makes it drain.
const DRAINING_FILE: &str = "draining";

/// The directory of all replicas' slots within the runtime directory.
pub const HOME: &str = "readers";

/// The name of the mount point in a replica's slot.
pub const MOUNT_POINT: &str = "files";

/// The read replicas that a cluster is configured to run.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ReplicaSet {
    /// The read-only endpoint.
    pub address: SocketAddr,
    /// The names of the replicas, which are also the names of their directories.
    pub names: Vec<String>,
}

impl ReplicaSet {
    /// Reads the list of the cluster in `directory`, if it has one.
    #[must_use]
    pub fn load(directory: &Path) -> Option<Self> {
        Self::read(directory).ok()?
    }

    /// The same, but fails if the list is damaged.
    pub fn read(directory: &Path) -> crate::Result<Option<Self>> {
        let path = directory.join(REPLICAS_FILE);
        let damaged = |cause: &dyn Display| {
            fault!(Damaged, "{cause}";
                "remove it, and start the cluster with `--readers` and `--readers-port`")
        };
        let Some(text) = state_file::load(&path).map_err(|error| damaged(&error))? else {
            return Ok(None);
        };
        let mut lines = text.lines();
        let address = lines.next().unwrap_or_default().parse();
        let address = address
            .map_err(|error| damaged(&format!("cannot read {}: {error}", path.display())))?;
        Ok(Some(Self { address, names: lines.map(str::to_string).collect() }))
    }

    /// Atomically replaces the list of the cluster in `directory`.
    pub fn save(&self, directory: &Path) -> io::Result<()> {
        let names: String = self.names.iter().map(|name| format!("{name}\n")).collect();
        state_file::store(&directory.join(REPLICAS_FILE), format!("{}\n{names}", self.address))
    }

    /// Adds or removes replicas until there are `count`.
    pub fn resize(&mut self, count: usize) {
        self.names.truncate(count);
        while self.names.len() < count {
            let mut names = (1_u64..).map(|number| format!("reader{number}"));
            self.names.extend(names.find(|name| !self.names.contains(name)));
        }
    }
}

/// Returns whether a replica of the cluster in `directory` is to stop after its last session.
#[must_use]
pub fn is_draining(directory: &Path, name: &str) -> bool {
    directory.join(name).join(DRAINING_FILE).exists()
}

/// Changes what [`is_draining`] returns.
pub fn set_draining(directory: &Path, name: &str, wanted: bool) -> io::Result<()> {
    let home = directory.join(name);
    match (is_draining(directory, name), wanted) {
        (false, true) => {
            fs::create_dir_all(&home).and_then(|()| fs::write(home.join(DRAINING_FILE), ""))
        }
        (true, false) => fs::remove_file(home.join(DRAINING_FILE)),
        (true, true) | (false, false) => Ok(()),
    }
}

/// Returns the directory that holds the [`slots`] of all replicas.
#[must_use]
pub fn home(file: &ClusterFile) -> PathBuf {
    file.mounts().join(HOME)
}

/// Returns the two directories for the mount point and sockets of a replica. There are two because
/// a replacement server starts while its predecessor is still running.
#[must_use]
pub fn slots(home: &Path, name: &str) -> [PathBuf; 2] {
    [name.to_string(), format!("{name}.next")].map(|slot| home.join(slot))
}

/// Removes the dead mounts and runtime files of a replica whose process has exited.
pub fn clean_up(home: &Path, name: &str) {
    slots(home, name).iter().for_each(|slot| quorate_postgres::tidy(&slot.join(MOUNT_POINT)));
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// Two replicas with one name would share their files.
    #[test]
    fn replica_names_are_unique_and_persisted() {
        let address = SocketAddr::from(([127, 0, 0, 1], 5433));
        let mut replicas = ReplicaSet { address, names: Vec::new() };
        replicas.resize(3);
        replicas.names.remove(1);
        replicas.resize(4);
        assert_eq!(replicas.names, ["reader1", "reader3", "reader2", "reader4"]);
        replicas.resize(1);
        let temporary = tempfile::tempdir().unwrap();
        let directory = temporary.path();
        replicas.save(directory).unwrap();
        assert_eq!(ReplicaSet::load(directory), Some(replicas));
    }
}
