//! Direct access to a server's files, bypassing the kernel.
//!
//! [`crate::file_access`] says why.

use std::fmt::Debug;
use std::io;

use quorate_fs::files::Files;
use quorate_fs::layout::{BLOCK_BYTES, Kind};
use quorate_fs::pages::Pages;
use quorate_volume::volume::VolumeError;

use crate::{PROCESS, host};

/// The files of a server, whatever their pages are stored in. Paths start at the volume's root.
pub(super) trait Storage: Debug + Send + Sync {
    /// Returns the names and sizes in a directory, or nothing if it does not exist.
    fn list(&self, directory: &str) -> Vec<(String, u64)>;

    /// Reads `length` bytes, or fewer at the end of the file.
    fn read_at(&self, path: &str, offset: u64, length: usize) -> io::Result<Vec<u8>>;

    /// Returns whether there is a file or a directory at `path`.
    fn exists(&self, path: &str) -> bool;

    /// Returns what is at `path`. It follows no link.
    fn kind(&self, path: &str) -> io::Result<Kind>;

    /// Returns the contents of `postmaster.pid` in `directory`, or nothing if it cannot be read.
    fn lock_file(&self, directory: &str) -> String;

    /// Returns the status in that file, as [`host::progress`] does.
    fn status(&self, directory: &str, pid: u32) -> String {
        host::status_in(&self.lock_file(directory), pid)
    }

    /// Waits until all changes are durable.
    fn sync(&self) -> io::Result<()>;

    /// Returns the number of durable writes.
    fn durable_writes(&self) -> u64;

    /// Returns why the files can no longer be used, if so.
    fn failure(&self) -> Option<VolumeError>;

    /// Returns why a request last failed, and clears that.
    fn take_fault(&self) -> Option<String>;
}

impl<P: Pages> Storage for Files<P> {
    fn list(&self, directory: &str) -> Vec<(String, u64)> {
        let listed = self.look(|tree| {
            let entries = tree.list(tree.resolve(directory)?, 0)?.map(|(_, name, inode)| {
                Ok((String::from_utf8_lossy(name).into_owned(), tree.show(inode)?.attributes.size))
            });
            entries.collect()
        });
        listed.unwrap_or_default()
    }

    fn read_at(&self, path: &str, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        self.with_file(path, |file| self.read(file, offset, length))?.map_err(|errno| {
            let reason = self.failed().map(|error| error.to_string()).or_else(|| self.fault());
            reason.map_or_else(|| errno.into(), io::Error::other)
        })
    }

    fn exists(&self, path: &str) -> bool {
        self.look(|tree| tree.resolve(path)).is_ok()
    }

    fn kind(&self, path: &str) -> io::Result<Kind> {
        Ok(self.look(|tree| tree.show(tree.resolve(path)?))?.kind)
    }

    fn lock_file(&self, directory: &str) -> String {
        let path = format!("{directory}/{PROCESS}");
        let bytes = self.with_file(&path, |file| self.poll(file, 0, BLOCK_BYTES)).flatten();
        String::from_utf8(bytes.unwrap_or_default()).unwrap_or_default()
    }

    fn sync(&self) -> io::Result<()> {
        Ok(self.sync_all()?)
    }

    fn durable_writes(&self) -> u64 {
        Self::durable_writes(self)
    }

    fn failure(&self) -> Option<VolumeError> {
        self.failed()
    }

    fn take_fault(&self) -> Option<String> {
        Self::take_fault(self)
    }
}

/// Returns the `N` bytes at `offset`.
pub(super) fn field<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}
