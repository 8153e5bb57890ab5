//! Files whose contents stay on the local machine: PostgreSQL's temporary tables.
//!
//! They share a directory with other tables, so a symlink cannot redirect them. The volume stores
//! their names but none of their blocks. The next mount finds them empty or zero-filled, and
//! PostgreSQL removes them at startup. Unlogged tables stay on the volume: they survive a clean
//! shutdown, and the next server may run on another machine.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use quorate_core::id::PageId;
use rustix::io::Errno;

use super::{Files, now};
use crate::pages::Pages;
use crate::tree::Changes;

/// The directory of PostgreSQL's default tablespace, with one subdirectory per database.
const DATABASES_DIRECTORY: &[u8] = b"base";

/// The paths of local files. None is kept open, because they could exceed the descriptor limit.
#[derive(Debug, Default)]
pub(super) struct Local {
    /// The directory for new local files, if they are enabled.
    directory: Option<PathBuf>,
    paths: HashMap<PageId, PathBuf>,
}

/// Returns whether `name` is a file of a temporary table: `t`, the backend number, `_`, the file
/// number, and optionally a fork or segment (PostgreSQL manual, "Database File Layout").
fn is_temporary(name: &[u8]) -> bool {
    let is_number = |part: &[u8]| !part.is_empty() && part.iter().all(u8::is_ascii_digit);
    let mut parts = name.strip_prefix(b"t").unwrap_or_default().split(|byte| b"_.".contains(byte));
    parts.next().is_some_and(is_number) && parts.next().is_some_and(is_number)
}

/// Does `work` with the file at `path`.
fn with<T>(path: &Path, work: impl FnOnce(File) -> io::Result<T>) -> Result<T, Errno> {
    let done = File::options().read(true).write(true).open(path).and_then(work);
    done.map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::IO))
}

impl<P: Pages> Files<P> {
    /// Stores the contents of temporary tables created from now on in `directory`, which must not
    /// be writable by other users. Without one, they are on the volume.
    pub fn keep_temporary_in(&self, directory: Option<PathBuf>) {
        self.lock().local.directory = directory;
    }

    /// Subtracts `count` from the kernel's lookup count of an inode. An unlinked inode is removed
    /// when the count reaches zero.
    pub fn forget(&self, id: PageId, count: u64) {
        let mut state = self.lock();
        state.tree.forget(id, count);
        self.invalidate(&mut state, std::iter::empty());
        if state.tree.show(id).is_ok() {
            return;
        }
        state.relations.remove(id);
        let gone = state.local.paths.remove(&id);
        let open = gone.map(|path| (File::open(&path), fs::remove_file(path)));
        // The local file had to be unlinked before its inode could be reused. Freeing its blocks is
        // slow, and happens on close, outside the lock.
        drop(state);
        drop(open);
    }

    /// Decides where a new file's contents are stored: locally if possible, otherwise on the
    /// volume.
    pub(super) fn place(&self, id: PageId, parent: PageId, name: &[u8]) {
        let mut state = self.lock();
        state.local.paths.remove(&id);
        let above = state.tree.parent(parent);
        if let Some(directory) = state.local.directory.as_ref().filter(|_| is_temporary(name))
            && above.is_ok_and(|above| state.tree.is_named(above, DATABASES_DIRECTORY))
        {
            let path = directory.join(id.get().to_string());
            drop(state);
            if File::create(&path).is_ok() {
                self.lock().local.paths.insert(id, path);
            }
        }
    }

    /// Returns the local path of a file's contents, or `None` if they are on the volume.
    pub(super) fn local(&self, id: PageId) -> Option<PathBuf> {
        self.lock().local.paths.get(&id).cloned()
    }

    /// Changes the contents of the file `id`, which are at `path`.
    pub(super) fn change_local<T>(
        &self,
        id: PageId,
        path: &Path,
        change: impl FnOnce(&File) -> io::Result<T>,
    ) -> Result<T, Errno> {
        if self.failed().is_some() {
            return Err(Errno::IO);
        }
        let (done, size) = with(path, |file| Ok((change(&file)?, file.metadata()?.len())))?;
        // The file has no blocks in the tree, so there is no change to write to the volume.
        self.lock().tree.resize(id, size, now(), &mut Changes::default())?;
        Ok(done)
    }
}

/// Reads up to `length` bytes of the file at `path` from `offset` on; fewer at its end.
pub(super) fn read(path: &Path, offset: u64, length: usize) -> Result<Vec<u8>, Errno> {
    with(path, |file| {
        let left = file.metadata()?.len().saturating_sub(offset);
        let mut bytes = vec![0; usize::try_from(left).map_or(length, |left| left.min(length))];
        file.read_exact_at(&mut bytes, offset)?;
        Ok(bytes)
    })
}
