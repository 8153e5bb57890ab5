//! The processes that a benchmark has started: their CPU use, and their interruption.

use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{io, thread};

use procfs::process::{Stat, all_processes};
use quorate_instance::signals::{self, Polled, StopSignal};
use quorate_spec::poll::POLL_INTERVAL;
use rustix::process::{Pid, Signal, getpid, kill_process};

use super::Result;

/// The time over which [`are_idle`] measures.
const IDLE_WINDOW: Duration = Duration::from_millis(250);

/// The fraction of one core that idle servers may use together, for heartbeats and polling.
const IDLE_CPU_MAX: f64 = 0.15;

static STOP: OnceLock<Arc<StopSignal>> = OnceLock::new();

/// Returns the children of this process, their children, and so on.
fn descendants() -> Vec<Stat> {
    let processes = all_processes().into_iter().flatten().flatten();
    let mut others: Vec<Stat> = processes.flat_map(|it| it.stat()).collect();
    let (mut found, mut parents) = (Vec::new(), vec![getpid().as_raw_pid()]);
    while let Some(parent) = parents.pop() {
        for child in others.extract_if(.., |it| it.ppid == parent) {
            parents.push(child.pid);
            found.push(child);
        }
    }
    found
}

/// Returns this process and its descendants.
pub(super) fn with_self() -> Vec<Pid> {
    let others = descendants().into_iter().filter_map(|it| Pid::from_raw(it.pid));
    [getpid()].into_iter().chain(others).collect()
}

/// Watches the descendants for a moment, and returns whether they used almost no CPU time.
pub(super) fn are_idle() -> bool {
    let seconds = || {
        let ticks = |it: &Stat| (it.utime + it.stime) as f64 + (it.cutime + it.cstime) as f64;
        descendants().iter().map(ticks).sum::<f64>() / procfs::ticks_per_second() as f64
    };
    let before = seconds();
    thread::sleep(IDLE_WINDOW);
    seconds() - before <= IDLE_CPU_MAX * IDLE_WINDOW.as_secs_f64()
}

/// Makes SIGINT, SIGTERM and SIGHUP stop the children instead of this process. The step that is in
/// progress then fails, and the benchmark cleans up as after any other error.
pub(super) fn stop_on_signal() -> io::Result<()> {
    if STOP.get().is_some() {
        return Ok(());
    }
    let stop = signals::watch(false, Polled)?;
    let stop = STOP.get_or_init(|| stop);
    thread::spawn(move || {
        while !stop.is_over() {
            thread::sleep(POLL_INTERVAL);
        }
        let children = descendants().into_iter().filter(|it| it.ppid == getpid().as_raw_pid());
        for child in children.filter_map(|it| Pid::from_raw(it.pid)) {
            let _ = kill_process(child, Signal::INT);
        }
    });
    Ok(())
}

/// Fails once a signal has arrived after [`stop_on_signal`].
pub(super) fn check_interrupt() -> Result {
    if STOP.get().is_some_and(|stop| stop.is_over()) {
        return Err("the benchmark was interrupted by a signal".into());
    }
    Ok(())
}
