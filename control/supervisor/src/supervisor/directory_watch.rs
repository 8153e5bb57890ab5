//! Notices that the data directory of a running machine is emptied, unmounted or covered by a
//! mount. Its processes keep their open files, so nothing else fails at once.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use quorate_spec::cluster::lock::LOCK_NAME;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Starts a thread that exits once the lock file in `directory` is no longer the one that this
/// process holds open. A hung disk blocks only that thread.
pub(super) fn start(directory: &Path) -> io::Result<JoinHandle<()>> {
    let identity = |file: fs::Metadata| (file.dev(), file.ino());
    let path = directory.join(LOCK_NAME);
    let first = identity(path.metadata()?);
    thread::Builder::new().name("directory".into()).spawn(move || {
        while match fs::metadata(&path) {
            Ok(file) => identity(file) == first,
            Err(error) => error.kind() != ErrorKind::NotFound,
        } {
            thread::sleep(POLL_INTERVAL);
        }
    })
}
