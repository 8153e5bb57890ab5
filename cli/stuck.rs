//! Processes that were killed and can't end.
//!
//! Whoever runs a server looks at its files through the kernel, and answers the kernel itself.
//! Killed between question and answer, it waits for that answer for ever, and keeps its addresses
//! (Linux's `Documentation/filesystems/fuse`, "Kernel - userspace interface"). Only another
//! process can release it, by aborting the connection of FUSE.

use std::path::Path;
use std::time::Duration;
use std::{fs, io, thread};

use quorate_mount::mounting;
use quorate_mount::postgres::endpoint::SOCKETS;
use quorate_mount::postgres::watchdog;
use quorate_node::config::VolumeId;
use rustix::fs::{AtFlags, CWD, StatxFlags};
use rustix::mount::UnmountFlags;
use rustix::process::Signal;

/// How often whoever runs a cluster looks for them.
const LOOK: Duration = Duration::from_secs(1);

/// Releases those that have `volume` mounted, from now on.
pub(crate) fn watch(volume: VolumeId) -> io::Result<()> {
    let watch = move || {
        loop {
            release(volume);
            thread::sleep(LOOK);
        }
    };
    thread::Builder::new().name("stuck".into()).spawn(watch).map(drop)
}

/// Releases those that have `volume` mounted now.
pub(crate) fn release(volume: VolumeId) {
    for (at, process) in mounting::mounts(volume).unwrap_or_default() {
        if is_stuck(process) == Some(true) {
            // Its watchdog cannot notice before the process has exited.
            watchdog::stop_server(&at.with_file_name(SOCKETS));
            // It may have ended by itself meanwhile.
            let _ = abort(&at);
        }
    }
}

/// Returns whether `process` was killed, and one of its threads can't be interrupted.
fn is_stuck(process: u32) -> Option<bool> {
    let status = fs::read_to_string(format!("/proc/{process}/status")).ok()?;
    let pending = status.lines().find_map(|line| line.strip_prefix("ShdPnd:"))?;
    let pending = u64::from_str_radix(pending.trim(), 16).ok()?;
    let is_killed = pending & (1 << (Signal::KILL.as_raw() - 1)) != 0;
    let threads = fs::read_dir(format!("/proc/{process}/task")).ok()?.flatten();
    let mut states = threads.flat_map(|thread| fs::read_to_string(thread.path().join("stat")));
    Some(is_killed && states.any(|state| state.contains(") D ")))
}

fn abort(at: &Path) -> io::Result<()> {
    if rustix::process::geteuid().is_root() {
        return Ok(rustix::mount::unmount(at, UnmountFlags::FORCE)?);
    }
    // Without a question to who would never answer.
    let found = rustix::fs::statx(CWD, at, AtFlags::STATX_DONT_SYNC, StatxFlags::empty())?;
    fs::write(format!("/sys/fs/fuse/connections/{}/abort", found.stx_dev_minor), "1")
}
