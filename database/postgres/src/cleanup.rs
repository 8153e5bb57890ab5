//! Removes what a stopped or killed writer left on this machine.

use std::path::Path;
use std::{fs, io};

use quorate_fs::mounting;

use crate::{
    CONTROL_SOCKET, REGION_FILE, REGION_SOCKET, activity, datadir, direct, fail_stop, handoff, hba,
    import, instance, pause, replica, replica_refusal, requirements, server_notice, shutdown,
    sort_versions, state, temporary, text_order,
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
        let progress = ["copying", "copying.new", "kept", "lag", "lag.new", "leader", "leader.new"];
        let others = ["password", "problem", "state", "state.new", datadir::MEMORY_FILE];
        let newer = [shutdown::HEARTBEAT, state::VERSION, replica::WAITING_FILE, "waiting.new"];
        let writer = [state::PROGRAMS, "version.new", CONTROL_SOCKET, import::password::FILE];
        let backup = ["archive", "archive.new", "copy-problem", shutdown::FINAL, shutdown::BRIEF];
        let names = progress.into_iter().chain(others).chain(newer).chain(writer).chain(backup);
        let names = names.chain([activity::FILE, activity::NEW_FILE, activity::COPIED_PAGES_FILE]);
        let pause = [pause::HOLD_SOCKET, pause::STATE_FILE, "pause.new"];
        let sized =
            [instance::STATUS_FILE, instance::STORED_FILE, instance::KILLED_FILE, "instance.new"];
        let region = [REGION_FILE, "region.new", REGION_SOCKET, state::LINEAGE];
        let needs = [requirements::RECEIVED_FILE, sort_versions::FILE, replica_refusal::FILE];
        for name in needs.into_iter().chain([
            text_order::WARNING_FILE,
            server_notice::FILE,
            hba::CHANGES_FILE,
            instance::MIRRORED_FILE,
        ]) {
            let _ = fs::remove_file(home.join(name));
            let _ = fs::remove_file(home.join(name).with_extension("new"));
        }
        for name in
            names.chain(pause).chain(sized).chain(region).chain(direct::FILES).chain(handoff::FILES)
        {
            let _ = fs::remove_file(home.join(name));
        }
        // The last server also removes the volume's runtime directory.
        let _ = fs::remove_dir(home).and_then(|()| home.parent().map_or(Ok(()), fs::remove_dir));
    }
}
