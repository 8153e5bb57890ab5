//! The processes behind the kernel's requests. A server is stopped before it sees an I/O error.
//!
//! PostgreSQL reports such an error to clients as a damaged database, and during recovery takes it
//! for the end of the WAL. A process that is killed while its request is unanswered never sees the
//! answer, and its client sees a lost connection.

use std::fs;

use procfs::ProcError;
use procfs::process::Process;
use rustix::process::{self, Pid, Signal};

/// What the kernel calls each process of a server.
const NAME: &str = "postgres";

/// Stops the server that `thread` belongs to, if any. It may be a kernel thread of `io_uring`.
///
/// When `are_files_lost` a postmaster is not killed: its shutdown touches its pid file, and it has
/// to release its shared memory afterwards. It has no clients, and can no longer change anything.
pub(crate) fn end(thread: u32, are_files_lost: bool) {
    let Some(process) = status(thread, "Tgid:").and_then(server_process) else { return };
    match status(process, "PPid:").and_then(server_process) {
        Some(postmaster) => {
            // The postmaster first, so that it does not log a crash.
            signal(postmaster, Signal::QUIT);
            signal(process, Signal::KILL);
        }
        None if are_files_lost && is_postmaster(process) => signal(process, Signal::QUIT),
        None => signal(process, Signal::KILL),
    }
}

/// Returns whether a server process without a parent in the server is its postmaster, and neither
/// an orphaned backend, which leads a session, nor a server in single-user mode.
fn is_postmaster(process: u32) -> bool {
    let is_single = command_line(process).split(|byte| *byte == 0).any(|it| it == b"--single");
    !is_single && status(process, "NSsid:") != Some(process)
}

/// Returns the NUL-separated arguments of `process`, or nothing if it has exited.
pub fn command_line(process: u32) -> Vec<u8> {
    fs::read(format!("/proc/{process}/cmdline")).unwrap_or_default()
}

/// Sends `signal` to `process`, if it still exists.
pub fn signal(process: u32, signal: Signal) {
    if let Some(process) = i32::try_from(process).ok().and_then(Pid::from_raw) {
        // It may have ended meanwhile.
        let _ = process::kill_process(process, signal);
    }
}

/// Returns `process` if it is one of a server.
pub fn server_process(process: u32) -> Option<u32> {
    let name = fs::read_to_string(format!("/proc/{process}/comm")).ok()?;
    (name.trim_end() == NAME).then_some(process)
}

/// Returns whether `thread` is known to belong to a program other than a server.
pub(crate) fn is_other_program(thread: u32) -> bool {
    let name = status(thread, "Tgid:").map(|it| fs::read_to_string(format!("/proc/{it}/comm")));
    name.is_some_and(|name| name.is_ok_and(|name| name.trim_end() != NAME))
}

/// Returns whether `thread` has exited, or will as soon as its request is answered. The kernel
/// turns every fatal signal into a pending `SIGKILL`.
pub(crate) fn is_killed(thread: u32) -> bool {
    match Process::new(thread.cast_signed()).and_then(|it| it.status()) {
        Ok(status) => {
            status.state.starts_with(['X', 'Z'])
                || (status.sigpnd | status.shdpnd) & (1 << (Signal::KILL.as_raw() - 1)) != 0
        }
        // A thread in another PID namespace has the number zero.
        Err(error) => thread != 0 && matches!(error, ProcError::NotFound(_)),
    }
}

/// Returns the first number in a field of the status of `process`.
fn status(process: u32, field: &str) -> Option<u32> {
    let status = fs::read_to_string(format!("/proc/{process}/status")).ok()?;
    status
        .lines()
        .find_map(|line| line.strip_prefix(field))?
        .split_whitespace()
        .next()?
        .parse()
        .ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::os::unix::process::ExitStatusExt;
    use std::process::{Child, Command};
    use std::thread;
    use std::time::Duration;

    use super::*;

    /// Starts a process with the given process name, and waits until the kernel shows that name.
    fn start(name: &str) -> Child {
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path().join(name);
        let _ = std::os::unix::fs::symlink("/bin/sleep", &path);
        // A shell without job control makes its background jobs ignore this signal.
        let mut command = Command::new("env");
        let child = command.arg("--default-signal=QUIT").arg(&path).arg("60").spawn().unwrap();
        while fs::read_to_string(format!("/proc/{}/comm", child.id())).unwrap().trim_end() != name {
            thread::sleep(Duration::from_millis(1));
        }
        child
    }

    /// Another program that reads a database's files gets the error, and is not killed.
    #[test]
    fn only_postgres_processes_are_stopped() {
        let (mut other, mut server) = (start("other"), start(NAME));
        end(other.id(), true);
        end(server.id(), true);
        assert_eq!(server.wait().unwrap().signal(), Some(Signal::QUIT.as_raw()));
        assert!(other.try_wait().unwrap().is_none(), "a program that is no server was ended");
        other.kill().unwrap();
        other.wait().unwrap();
    }
}
