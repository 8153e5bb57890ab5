//! The two files of a mirror: its pages, and the index in shared memory.

use std::fmt::Debug;
use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::FileExt;

use quorate_preload::index::Layout;
use rustix::fs::{Advice, FallocateFlags, MemfdFlags, SealFlags};

/// A file. Loom tests have one in memory.
pub(super) trait Medium: Debug + Send + Sync {
    fn read(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()>;

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Starts to load a range from its disk, if it has one.
    fn prefetch(&self, _range: Range<u64>) {}

    /// Zeroes a range, and frees its space.
    fn punch(&self, range: Range<u64>) -> io::Result<()>;

    /// Returns a descriptor for another process.
    fn share(&self, is_writable: bool) -> io::Result<OwnedFd>;
}

impl Medium for File {
    fn read(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.read_exact_at(bytes, offset)
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    fn prefetch(&self, range: Range<u64>) {
        let length = NonZeroU64::new(range.end - range.start);
        // The read that needs the range reports any error.
        let _ = rustix::fs::fadvise(self, range.start, length, Advice::WillNeed);
    }

    fn punch(&self, range: Range<u64>) -> io::Result<()> {
        let mode = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        Ok(rustix::fs::fallocate(self, mode, range.start, range.end - range.start)?)
    }

    fn share(&self, is_writable: bool) -> io::Result<OwnedFd> {
        // Its name may have been removed.
        let path = format!("/proc/self/fd/{}", self.as_raw_fd());
        Self::options().read(true).write(is_writable).open(path).map(Into::into)
    }
}

/// Creates the memory for an index. Only the parts that are used are allocated.
pub(super) fn shared_memory(layout: &Layout) -> io::Result<Box<dyn Medium>> {
    let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
    let file = File::from(rustix::fs::memfd_create(super::INDEX_NAME, flags)?);
    file.set_len(layout.words() * size_of::<u64>() as u64)?;
    rustix::fs::fcntl_add_seals(&file, SealFlags::GROW | SealFlags::SHRINK | SealFlags::SEAL)?;
    Ok(Box::new(file))
}
