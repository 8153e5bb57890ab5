//! Tells a postmaster that is hung, or admits no session, from a busy one.
//!
//! A connection wakes a healthy postmaster. So it is hung if one is waiting, and it has neither run
//! since nor waits for a CPU. That does not depend on backends, locks or free connection slots.

use std::fs;
use std::path::Path;
use std::time::Duration;

use procfs::process::{Process, Status};
use quorate_runtime::clock::Timestamp;
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType};

use crate::file_access::FileAccess;
use crate::{DATA, PROCESS, Server, fail_stop, socket};

/// How long a postmaster may sleep before it gets a connection.
const SLEEP_MAX: Duration = Duration::from_secs(5);

/// Watches the postmaster of a server on this machine.
#[derive(Debug, Default)]
pub struct PostmasterWatch {
    /// Its pid and its context switches.
    activity: Option<(i32, Option<u64>)>,
    active: Timestamp,
    /// Whether a connection should have woken it since.
    has_connected: bool,
}

fn status(sockets: &Path) -> Option<Status> {
    Process::new(fail_stop::postmasters(sockets).next()?.cast_signed()).ok()?.status().ok()
}

/// Returns whether the server with these `sockets` has a postmaster that is not suspended.
#[must_use]
pub fn is_running(sockets: &Path) -> bool {
    status(sockets).is_some_and(|status| !status.state.starts_with('T'))
}

fn is_stopping(data: &Path) -> bool {
    let lock_file = FileAccess::OWN.read(&data.join(PROCESS)).unwrap_or_default();
    lock_file.split(|byte| *byte == b'\n').any(|line| line == b"stopping")
}

/// Returns why the running `server` will never admit another session, if so. That must not be asked
/// while Quorate itself stops it.
#[must_use]
pub fn lockout(server: &Server) -> Option<&'static str> {
    let places = server.places();
    let maps = fs::read_to_string(format!("/proc/{}/maps", server.pid())).unwrap_or_default();
    let is_removed =
        |line: &str| line.contains("/dev/shm/PostgreSQL.") && line.ends_with("(deleted)");
    if is_stopping(&places.files.join(DATA)) {
        Some("another process has asked it to shut down")
    } else if matches!(socket(places.sockets()).try_exists(), Ok(false)) {
        Some("its socket has been removed")
    } else {
        maps.lines().any(is_removed).then_some("its shared memory has been removed")
    }
}

impl PostmasterWatch {
    /// Returns whether the postmaster has ignored a connection since the last call or longer.
    pub fn is_hung(&mut self, sockets: &Path, now: Timestamp) -> bool {
        let waiting = status(sockets).filter(|status| !status.state.starts_with('R'));
        let activity = waiting.map(|status| (status.pid, status.voluntary_ctxt_switches));
        if activity.is_none() || activity != self.activity {
            *self = Self { activity, active: now, has_connected: false };
        } else if self.has_connected {
            return true;
        } else if now.since(self.active) >= SLEEP_MAX {
            self.has_connected = connect(sockets).is_some();
        }
        false
    }
}

/// Queues a connection and closes it. An open one would delay the postmaster's exit.
fn connect(sockets: &Path) -> Option<()> {
    let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
    let own =
        rustix::net::socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None).ok()?;
    let connected = rustix::net::connect(&own, &SocketAddrUnix::new(socket(sockets)).ok()?);
    // With a full queue, the connections of others are waiting.
    matches!(connected, Ok(()) | Err(Errno::AGAIN)).then_some(())
}
