//! The configured read replicas of a local cluster, and where they keep their runtime files.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use quorate_volume::cluster_file::ClusterFile;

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
    /// Returns those of the cluster of `file`, if it has a read-only endpoint.
    #[must_use]
    pub fn of(file: &ClusterFile) -> Option<Self> {
        Some(Self { address: file.read_only?, names: file.replicas.clone() })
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

/// Returns the replicas that are not being removed.
#[must_use]
pub fn serving(file: &ClusterFile) -> Vec<String> {
    file.replicas.iter().filter(|name| !file.draining.contains(name)).cloned().collect()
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
    fn replica_names_are_unique() {
        let address = SocketAddr::from(([127, 0, 0, 1], 5433));
        let mut replicas = ReplicaSet { address, names: Vec::new() };
        replicas.resize(3);
        replicas.names.remove(1);
        replicas.resize(4);
        assert_eq!(replicas.names, ["reader1", "reader3", "reader2", "reader4"]);
        replicas.resize(1);
        assert_eq!(replicas.names, ["reader1"]);
    }
}
