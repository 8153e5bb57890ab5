//! Removes what a stopped or killed writer left on this machine.

use std::path::Path;
use std::{fs, io};

use quorate_fs::mounting;

use crate::configuration::trial;
use crate::{
    CONTROL_SOCKET, REGION_SOCKET, datadir, direct, fail_stop, handoff, import, instance, pause,
    replica, shutdown, temporary, watchdog,
};

/// Removes the runtime files next to the mount point `files` after the server's process has exited.
/// Leaves alone anything that is on a volume or in use.
pub fn tidy(files: &Path) {
    temporary::tidy(files);
    if mounting::source(files).is_ok_and(|source| source.is_some()) {
        // The process that mounted it was killed.
        let _ = mounting::unmount(files);
    }
    let Some(home) = files.parent() else { return };
    let removed = fs::remove_dir(files).map_err(|error| error.kind());
    if matches!(removed, Ok(()) | Err(io::ErrorKind::NotFound)) {
        // A postmaster that exits later would unlink the socket of its successor.
        fail_stop::kill(&home.join("sockets"));
        let _ = fs::remove_dir_all(home.join("sockets"));
        let _ = fs::remove_file(crate::socket(home));
        for entry in fs::read_dir(home).into_iter().flatten().flatten() {
            let path = entry.path();
            let name = if path.extension() == Some("new".as_ref()) {
                path.file_stem()
            } else {
                path.file_name()
            };
            if name.is_some_and(|name| own_files().any(|own| name == own)) {
                let _ = fs::remove_file(path);
            } else if entry.file_name().to_string_lossy().starts_with(trial::PREFIX) {
                let _ = fs::remove_dir_all(path);
            }
        }
        // The last server also removes the volume's runtime directory.
        let _ = fs::remove_dir(home).and_then(|()| home.parent().map_or(Ok(()), fs::remove_dir));
    }
}

/// Returns the names of the files that a server's process keeps next to its mount point.
fn own_files() -> impl Iterator<Item = &'static str> {
    let sockets = [CONTROL_SOCKET, REGION_SOCKET, pause::HOLD_SOCKET, replica::LEADER];
    let shutdown = [shutdown::HEARTBEAT, shutdown::FINAL, shutdown::BRIEF];
    let settings =
        [datadir::MEMORY_FILE, direct::DEFAULTS_FILE, import::password::FILE, "password"];
    let others = [watchdog::EPOCHS_FILE, instance::KILLED_FILE];
    sockets.into_iter().chain(shutdown).chain(settings).chain(others).chain(handoff::FILES)
}
