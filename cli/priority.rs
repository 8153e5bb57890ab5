//! Storage before all else that a machine does.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::{fs, panic, thread};

use quorate_mount::postgres::{Programs, own};
use rustix::process::{self, Pid, Signal, getsid, setpriority_process};

/// What a service has that others wait for. Below it the kernel counts in ones, up to 19.
const EARLY: i32 = -10;

/// Lets this thread, and those that it starts from now on, go before others that want the
/// processor, if this process's user may. A writer whose turn doesn't come for half a second counts
/// as gone, and another one takes its place.
pub(crate) fn go_early() {
    let _ = setpriority_process(None, EARLY);
}

/// Makes this process, which has the files of a server, a session that goes before others, for the
/// reason that [`set`] gives. Only for one that ends with who started it: it leaves its terminal.
pub(crate) fn stand_apart() {
    let own = process::getpgrp();
    // Who leads a group can't begin a session.
    let _ = process::setpgid(None, process::getpgid(process::getppid()).ok());
    if process::setsid().is_err() {
        let _ = process::setpgid(None, Some(own));
        return;
    }
    let _ = fs::write("/proc/self/autogroup", EARLY.to_string());
    // One that is stopped then has to go on, to end: within a session the kernel sees to that.
    let _ = process::set_parent_process_death_signal(Some(Signal::CONT));
}

/// Does `work`, whose threads then go before others, too.
pub(crate) fn early<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    let working = thread::scope(|scope| {
        let early = || {
            go_early();
            work()
        };
        scope.spawn(early).join()
    });
    working.unwrap_or_else(|panicked| panic::resume_unwind(panicked))
}

/// Gives `process` this `priority`, as far as this process's user may.
///
/// Linux may share the processor among sessions first (sched(7), "The autogroup feature"), and each
/// process of PostgreSQL is one: its own priority counts against nobody then.
pub(crate) fn set(process: Pid, priority: i32) {
    let _ = setpriority_process(Some(process), priority);
    if getsid(Some(process)) == Ok(process) {
        let _ = fs::write(format!("/proc/{process}/autogroup"), priority.to_string());
    }
}

/// Lets the processes go before others that bring the log to readers, and apply it there, in the
/// servers with their sockets in `servers`. Each is one among all clients, and has to keep up with
/// all of them. Nobody waits for this.
pub(crate) fn hasten_log(programs: &Programs, servers: [PathBuf; 2]) {
    let programs = programs.clone();
    let question = format!(
        "select pid from pg_stat_activity where backend_type in ('startup', 'walreceiver') or \
         backend_type = 'walsender' and usename = '{}'",
        own::ROLE
    );
    let _ = thread::Builder::new().name("priority".into()).spawn(move || {
        // A server is believed only about its own user's.
        let is_own = |process: &Pid| {
            let found = fs::metadata(format!("/proc/{process}"));
            found.is_ok_and(|found| found.uid() == programs.owner().user)
        };
        for said in servers.iter().flat_map(|it| own::query(it, &question)) {
            let numbers = said.lines().flat_map(str::parse).filter(|number| *number > 0);
            numbers.filter_map(Pid::from_raw).filter(is_own).for_each(|it| set(it, EARLY));
        }
    });
}
