//! The files of the systems that a benchmark compares.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{Advice, fadvise};

/// Returns the regular files under `directory`. A running server may remove any of them.
pub(super) fn under(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let (path, kind) = entry.and_then(|entry| Ok((entry.path(), entry.file_type()?)))?;
        if kind.is_dir() {
            files.extend(under(&path)?);
        } else if kind.is_file() {
            files.push(path);
        }
    }
    Ok(files)
}

/// Removes the files under `directory` from the page cache.
pub(super) fn evict(directory: &Path) -> io::Result<()> {
    under(directory)?.iter().try_for_each(|path| match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
        // Dirty pages would stay.
        Ok(file) => file.sync_data().and_then(|()| Ok(fadvise(&file, 0, None, Advice::DontNeed)?)),
    })
}

/// Returns the size of the files under `directory`.
pub(super) fn size(directory: &Path) -> io::Result<u64> {
    Ok(under(directory)?.iter().flat_map(fs::metadata).map(|it| it.len()).sum())
}
