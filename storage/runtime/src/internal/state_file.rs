//! Replaces small files atomically. Each file has one writer, so the draft has a fixed name, and a
//! crash leaves at most one behind.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Replaces a file that describes a running process. A power cut may leave it empty.
pub fn publish(path: &Path, contents: impl AsRef<[u8]>) -> io::Result<()> {
    let draft = path.with_added_extension("new");
    fs::write(&draft, contents)?;
    fs::rename(draft, path)
}

/// Replaces a file durably.
pub fn store(path: &Path, contents: impl AsRef<[u8]>) -> io::Result<()> {
    store_with_mode(path, contents.as_ref(), 0o666)
}

/// The same for a file that only its owner may read.
pub fn store_private(path: &Path, contents: impl AsRef<[u8]>) -> io::Result<()> {
    store_with_mode(path, contents.as_ref(), 0o600)
}

fn store_with_mode(path: &Path, contents: &[u8], mode: u32) -> io::Result<()> {
    let draft = path.with_added_extension("new");
    // An earlier draft may have another mode or owner, or be a link.
    let _ = fs::remove_file(&draft);
    let mut file = File::options().write(true).create_new(true).mode(mode).open(&draft)?;
    file.write_all(contents)?;
    file.sync_all()?;
    fs::rename(draft, path)?;
    sync_parent(path)
}

/// Makes the name of `path` durable.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(path.with_file_name("."))?.sync_all()
}
