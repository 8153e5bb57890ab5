//! The defaults of PostgreSQL's memory settings. A value that the user has set overrides them.

use std::path::Path;
use std::{fs, io};

use super::{Capacity, SizeRange};
use crate::datadir::MEMORY_FILE;
use crate::replace;

/// The largest `shared_buffers` in MiB. A server initializes every buffer when it starts.
const BUFFERS_MAX: u64 = 32 << 10;

/// What a server's memory settings are derived from.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemorySettings {
    /// `shared_buffers`, which is fixed when the server starts.
    pub(crate) buffers_mib: u64,
    /// What it would be without a size.
    pub(super) share_mib: u64,
    pub(super) size: Option<SizeRange>,
}

impl MemorySettings {
    pub(crate) fn new(size: Option<SizeRange>, share_mib: u64) -> Self {
        // The buffers cannot shrink, so they must leave room for sessions at the minimum.
        let buffers = |it: SizeRange| (it.max.mib / 4).min(it.min.mib / 2).min(BUFFERS_MAX);
        Self { buffers_mib: fitted(size).map_or(share_mib, buffers), share_mib, size }
    }

    fn text(self) -> String {
        let buffers = self.buffers_mib;
        // Backends write a full WAL buffer one page at a time, and each write is a FUSE request.
        let wal = (buffers / 32).clamp(4, 64);
        let mut settings = vec![("shared_buffers", buffers), ("wal_buffers", wal)];
        // These follow the maximum, so that query plans do not change with the load.
        if let Some(SizeRange { max: Capacity { mib, .. }, .. }) = fitted(self.size) {
            settings.extend([
                ("effective_cache_size", mib / 4 * 3),
                ("maintenance_work_mem", (mib / 16).min(2048)),
                ("work_mem", (mib / 1024).clamp(2, 64)),
            ]);
        }
        settings.iter().map(|(name, mib)| format!("{name} = {mib}MB\n")).collect()
    }

    /// Writes the file that the server with the mount point `files` includes.
    pub(crate) fn save(self, files: &Path) -> io::Result<()> {
        let path = files.with_file_name(MEMORY_FILE);
        let draft = path.with_extension("new");
        replace(&draft, &self.text(), 0o644).and_then(|()| fs::rename(draft, path))
    }
}

/// A size that was checked on another machine must not prevent a failover to this one.
fn fitted(size: Option<SizeRange>) -> Option<SizeRange> {
    size.map(|size| size.within(Capacity::of_machine()))
}
