//! Notices that the data directory of a running machine is emptied, unmounted or covered by a
//! mount. Its processes keep their open files, so nothing else fails at once.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::thread::{self, JoinHandle};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Starts a thread that exits once `path` is no longer the file that it is now. A hung disk blocks
/// only that thread.
pub(super) fn start(path: PathBuf) -> io::Result<JoinHandle<()>> {
    let identity = |file: fs::Metadata| (file.dev(), file.ino());
    let file = File::open(&path)?;
    let first = identity(file.metadata()?);
    thread::Builder::new().name("directory".into()).spawn(move || {
        // This keeps the inode number from being reused.
        let _file = file;
        while match fs::metadata(&path) {
            Ok(file) => identity(file) == first,
            Err(error) => error.kind() != ErrorKind::NotFound,
        } {
            thread::sleep(POLL_INTERVAL);
        }
    })
}
