//! Hooks that inspect the kernel's requests before they run, and can refuse them.

use std::ops::Range;
use std::sync::{Arc, Weak};

use quorate_core::id::PageId;
use rustix::io::Errno;

use super::Files;
use crate::pages::Pages;

/// Inspects requests. An error is returned to the caller, and the request has no effect.
pub trait Gate<P: Pages>: Send + Sync {
    /// Called before `process` opens an existing file.
    fn before_open(&self, _files: &Files<P>, _file: PageId, _process: u32) -> Result<(), Errno> {
        Ok(())
    }

    /// Called before a read.
    fn before_read(&self, _files: &Files<P>, _file: PageId, _offset: u64) -> Result<(), Errno> {
        Ok(())
    }

    /// Called after these `bytes` of a file were read. Of the reads that a server takes from the
    /// mirror, only those outside scans are reported, up to a second later.
    fn after_read(&self, _file: PageId, _bytes: Range<u64>, _is_scan: bool) {}

    /// Called before a write.
    fn before_write(
        &self,
        _files: &Files<P>,
        _file: PageId,
        _offset: u64,
        _bytes: &[u8],
    ) -> Result<(), Errno> {
        Ok(())
    }

    /// Called before a sync.
    fn before_sync(&self, _files: &Files<P>, _file: PageId) -> Result<(), Errno> {
        Ok(())
    }

    /// Called before `path` comes into being: as a new file, or as a name of the `existing` one.
    fn before_naming(
        &self,
        _files: &Files<P>,
        _path: &str,
        _existing: Option<PageId>,
    ) -> Result<(), Errno> {
        Ok(())
    }

    /// Called on a server's mount before the kernel learns that a writeback has failed. The kernel
    /// then reports the error to the next process that closes or syncs the file.
    fn before_failed_writeback(&self) {}
}

impl<P: Pages> Files<P> {
    /// Installs `gate`. It stays installed until the returned value is dropped.
    #[must_use]
    pub fn install<G: Gate<P> + 'static>(&self, gate: G) -> Arc<G> {
        let gate = Arc::new(gate);
        let mut gates = self.gates.write();
        gates.retain(|gate| gate.strong_count() > 0);
        let installed: Weak<G> = Arc::downgrade(&gate);
        gates.push(installed);
        gate
    }

    /// Runs `check` on each installed gate.
    pub(crate) fn admit(
        &self,
        check: impl Fn(&dyn Gate<P>) -> Result<(), Errno>,
    ) -> Result<(), Errno> {
        let gates = self.gates.read();
        let live: Vec<_> = gates.iter().filter_map(Weak::upgrade).collect();
        // A gate may wait for the volume.
        drop(gates);
        live.iter().try_for_each(|gate| check(&**gate))
    }

    /// Asks the gates whether `name` may be added to the directory `parent`.
    pub(crate) fn admit_name(
        &self,
        parent: PageId,
        name: &[u8],
        existing: Option<PageId>,
    ) -> Result<(), Errno> {
        self.admit(|gate| {
            let path = format!("{}/{}", self.path(parent), String::from_utf8_lossy(name));
            gate.before_naming(self, &path, existing)
        })
    }

    /// Returns the path of an inode from the root of the volume, or an empty one if it has none.
    pub fn path(&self, id: PageId) -> String {
        self.lock().tree.path(id).unwrap_or_default()
    }
}
