//! Checks that a rewind fits on the storage nodes. On full ones, it could neither finish nor be
//! rolled back.

use quorate_backup::rewind::RewindSize;
use quorate_spec::locate::ClusterDir;
use quorate_spec::{Result, bail, free_space};
use quorate_status::cluster_status::examine;
use quorate_volume::cluster_file::ClusterFile;
use quorate_wire::memory::Memory;

pub(super) fn check(dir: &ClusterDir, file: &ClusterFile, size: RewindSize) -> Result<()> {
    let nodes = examine(file).nodes;
    let records = nodes.iter().filter_map(|node| node.memory).map(Memory::room).collect();
    compare(size, free_space::per_node(dir, file), free_space::of_quorum(records))
}

/// Compares `size` with the free `bytes` and `records` of a write quorum, as far as they are known.
fn compare(size: RewindSize, bytes: Option<u64>, records: Option<u64>) -> Result<()> {
    if let Some(free) = bytes.filter(|free| *free < size.bytes) {
        bail!(DiskFull,
            "the backtrack needs about {} MiB on each storage node, and the nodes have {} MiB free",
            size.bytes.div_ceil(1 << 20), free >> 20;
            "free disk space, or restore the backup elsewhere");
    }
    if let Some(free) = records.filter(|free| *free < size.records) {
        bail!(Refused, "the backtrack rewrites up to {} pages, and the memory limit of the storage \
            nodes leaves room for {free}", size.records;
            "raise `memory_mib`, or restore the backup elsewhere");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rewind_needs_both_disk_space_and_memory() {
        let size = RewindSize { records: 10, bytes: 500 };
        let fits = |bytes, records| compare(size, bytes, records).is_ok();
        assert!(fits(Some(500), Some(10)) && fits(None, None));
        assert!(!fits(Some(499), None) && !fits(None, Some(9)));
    }
}
