//! How much more the storage nodes can write to their disks.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use quorate_volume::cluster_file::ClusterFile;

use crate::locate::ClusterDir;

/// How many nodes must take a write.
const WRITE_QUORUM: usize = 4;

/// Returns the free bytes of the nodes in `directories`. Those on one disk share it equally.
#[must_use]
pub fn of_nodes(directories: impl IntoIterator<Item = PathBuf>) -> Vec<u64> {
    let measure = |directory: PathBuf| {
        let disk = rustix::fs::statvfs(&directory).ok().filter(|disk| disk.f_blocks > 0)?;
        Some((directory.metadata().ok()?.dev(), disk.f_bavail.saturating_mul(disk.f_frsize)))
    };
    let disks: Vec<(u64, u64)> = directories.into_iter().filter_map(measure).collect();
    let users = |device: u64| disks.iter().filter(|(other, _)| *other == device).count() as u64;
    disks.iter().map(|(device, free)| free / users(*device)).collect()
}

/// Returns what a write quorum of the `nodes` has free, if that many are known.
#[must_use]
pub fn of_quorum(mut nodes: Vec<u64>) -> Option<u64> {
    nodes.sort_unstable();
    nodes.into_iter().rev().nth(WRITE_QUORUM - 1)
}

/// Returns how many bytes the cluster can write to each node.
#[must_use]
pub fn per_node(dir: &ClusterDir, file: &ClusterFile) -> Option<u64> {
    let own = || of_quorum(of_nodes(file.nodes.iter().map(|node| dir.directory.join(&node.name))));
    // The disks of other machines are known only to the supervisor.
    dir.reports().findings.free_bytes.or_else(own)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_full_nodes_do_not_limit_the_writes() {
        assert_eq!(of_quorum(vec![0, 9, 7, 0, 8, 6]), Some(6));
        assert_eq!(of_quorum(vec![0, 9, 7, 0, 8, 1]), Some(1));
        assert_eq!(of_quorum(vec![9, 7, 8]), None);
    }
}
