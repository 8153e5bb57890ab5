//! Notices that the data directory of a running machine is emptied, unmounted or covered by a
//! mount. Its processes keep their open files, so nothing else fails at once.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::mpsc::Sender;

use quorate_spec::cluster::lock::LOCK_NAME;

use super::{Message, Periodic, TICK};

/// Tells the loop once the lock file in `directory` is no longer the one that this process holds
/// open.
pub(super) fn start(directory: &Path, inbox: Sender<Message>) -> io::Result<Periodic> {
    let identity = |file: fs::Metadata| (file.dev(), file.ino());
    let path = directory.join(LOCK_NAME);
    let first = identity(path.metadata()?);
    Periodic::spawn("directory", TICK, move || {
        let is_lost = match fs::metadata(&path) {
            Ok(file) => identity(file) != first,
            Err(error) => error.kind() == ErrorKind::NotFound,
        };
        if is_lost {
            let _ = inbox.send(Message::DirectoryLost);
        }
    })
}
