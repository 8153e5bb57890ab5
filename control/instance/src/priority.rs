//! CPU scheduling priority. Storage runs ahead of other work, as far as the user's limits allow.

use std::{fs, panic, thread};

use procfs::process::{Process, Stat};
use quorate_postgres::{Programs, ServerAddress, internal_role};
use rustix::process::{self, Pid, Signal, setpriority_process};

/// The nice value of threads that other processes wait for.
const HIGH: i32 = -10;

/// Raises the priority of this thread and of the threads that it starts later. A writer that is
/// not scheduled for half a second is considered failed.
pub fn raise() {
    let _ = setpriority_process(None, HIGH);
}

/// Lowers the priority of this thread and of the threads that it starts later.
pub(crate) fn lower() {
    let _ = setpriority_process(None, -HIGH);
}

/// Moves this process into its own session with a high priority, for the reason that [`set`] gives.
/// It loses its terminal, so it must be a process that exits with its parent.
pub fn start_session() {
    let group = |process| Pid::from_raw(stat(process)?.pgrp);
    let join = |group: Option<Pid>| group.map(|it| process::setpgid(None, Some(it)));
    let own = group(process::getpid());
    // A process group leader cannot create a session.
    let _ = join(process::getppid().and_then(group));
    if process::setsid().is_err() {
        let _ = join(own);
        return;
    }
    raise_session();
    // A stopped process must resume to exit with its parent. The kernel ensures that only within
    // a session.
    let _ = process::set_parent_process_death_signal(Some(Signal::CONT));
}

/// Raises the priority of this process's session if it is the leader, as a service is.
pub fn raise_session() {
    set_session(process::getpid(), HIGH);
}

/// Runs `work` at high priority, which the threads that it starts inherit.
pub fn raised<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    let work = || {
        raise();
        work()
    };
    let joined = thread::scope(|scope| scope.spawn(work).join());
    joined.unwrap_or_else(|panicked| panic::resume_unwind(panicked))
}

/// Sets the nice value of `process`, and of its autogroup if it is a session leader.
///
/// Linux may divide CPU time among sessions first (sched(7), "The autogroup feature"). Every
/// PostgreSQL process is its own session, so its nice value alone has no effect.
pub fn set(process: Pid, priority: i32) {
    let _ = setpriority_process(Some(process), priority);
    set_session(process, priority);
}

fn set_session(process: Pid, priority: i32) {
    if stat(process).is_some_and(|it| it.session == process.as_raw_pid()) {
        let _ = fs::write(format!("/proc/{process}/autogroup"), priority.to_string());
    }
}

/// Returns the status of `process`. Its group and session are 0 if their leaders are outside this
/// PID namespace, which the results of `getpgid` and `getsid` cannot represent.
fn stat(process: Pid) -> Option<Stat> {
    Process::new(process.as_raw_pid()).and_then(|it| it.stat()).ok()
}

/// Raises the priority of a process that sends, receives or replays WAL. It has to keep up with all
/// clients together.
pub(crate) fn raise_process(process: Pid) {
    set(process, HIGH);
}

/// Raises, in the background, the priority of the processes that receive and replay WAL in the
/// replica `server`, which must run on this machine.
pub(crate) fn raise_replay(programs: &Programs, server: ServerAddress) {
    let user = programs.owner().user;
    let query = "select pid from pg_stat_activity where backend_type in ('startup', 'walreceiver')";
    let _ = thread::Builder::new().name("priority".into()).spawn(move || {
        // A server is trusted only about processes of its own user.
        let is_own = |pid: &i32| Process::new(*pid).and_then(|it| it.uid()).ok() == Some(user);
        let rows = internal_role::query(&server, query).unwrap_or_default();
        let pids = rows.lines().flat_map(str::parse).filter(|pid| *pid > 0 && is_own(pid));
        pids.filter_map(Pid::from_raw).for_each(raise_process);
    });
}
