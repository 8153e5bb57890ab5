//! The disk space of the storage nodes on this machine.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;
use std::{fs, thread};

use crate::cluster_status::NodeStatus;

/// A disk that takes longer must not delay the other metrics.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The bytes of one node's directory, and of the file system that holds it.
#[derive(Debug)]
pub(crate) struct DiskUse {
    pub(crate) node: String,
    pub(crate) used: u64,
    pub(crate) free: u64,
    pub(crate) size: u64,
}

/// Measures the nodes of a cluster directory, with at most one measurement in progress.
#[derive(Debug)]
pub(crate) struct DiskMeter {
    directory: PathBuf,
    pending: Option<Receiver<Vec<DiskUse>>>,
}

impl DiskMeter {
    pub(crate) fn new(directory: &Path) -> Self {
        Self { directory: directory.into(), pending: None }
    }

    /// Returns nothing if the disks are slow. A later call then has the result.
    pub(crate) fn measure(&mut self, nodes: &[NodeStatus]) -> Vec<DiskUse> {
        let pending = self.pending.take().unwrap_or_else(|| {
            let (directory, (sender, receiver)) = (self.directory.clone(), mpsc::channel());
            let names: Vec<String> = nodes.iter().map(|node| node.name.clone()).collect();
            let measured = names.into_iter().filter_map(move |name| of_node(&directory, name));
            let _ = thread::Builder::new().spawn(move || sender.send(measured.collect()));
            receiver
        });
        let measured = pending.recv_timeout(TIMEOUT);
        self.pending = matches!(measured, Err(RecvTimeoutError::Timeout)).then_some(pending);
        measured.unwrap_or_default()
    }
}

fn of_node(directory: &Path, node: String) -> Option<DiskUse> {
    let home = directory.join(&node);
    let disk = rustix::fs::statvfs(&home).ok().filter(|disk| disk.f_blocks > 0)?;
    // Blocks that are reserved for root are neither used nor free, as in `df`.
    let blocks = disk.f_blocks.saturating_sub(disk.f_bfree).saturating_add(disk.f_bavail);
    let [free, size] = [disk.f_bavail, blocks].map(|count| count.saturating_mul(disk.f_frsize));
    Some(DiskUse { node, used: disk_bytes(&home), free, size })
}

/// Returns the disk usage of `directory`.
pub fn disk_bytes(directory: &Path) -> u64 {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let bytes = entries.filter_map(|entry| {
        let found = entry.metadata().ok()?;
        let below = if found.is_dir() { disk_bytes(&entry.path()) } else { 0 };
        Some(below.saturating_add(found.blocks().saturating_mul(512)))
    });
    bytes.fold(0, u64::saturating_add)
}
