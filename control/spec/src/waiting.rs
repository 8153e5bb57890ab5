//! Waiting for other processes for as long as they make progress.

use std::thread;
use std::time::Duration;

use quorate_runtime::clock::{Clock, Timestamp};
use quorate_runtime::stall::{StallTimer, Stalled};

use crate::database::START_TIMEOUT;
use crate::fault;
use crate::locate::ClusterDir;
use crate::poll::{IDLE_INTERVAL, Notify, POLL_INTERVAL};
use crate::reports::NO_PRIMARY;

#[cfg(test)]
mod tests;

/// Polls until `is_done`, and fails once `progress` has not changed for `timeout`. `notify`
/// receives the progress of a long wait.
pub fn while_progressing(
    timeout: Duration,
    notify: Notify<'_>,
    mut progress: impl FnMut() -> Option<String>,
    mut is_done: impl FnMut() -> bool,
) -> Result<(), Stalled> {
    let clock = Clock::start();
    let mut timer = StallTimer::new(timeout);
    let mut next_sample = Timestamp::default();
    loop {
        // A sample may cost a request, so it is not taken at every poll.
        let is_due = clock.now() >= next_sample;
        let verdict = timer.check(is_due.then(&mut progress).flatten());
        if is_due {
            next_sample = clock.now().after(IDLE_INTERVAL.min(timeout / 4));
        }
        // In this order, the last poll begins after the timeout has expired.
        if is_done() {
            return Ok(());
        }
        verdict?;
        timer.take_report().into_iter().for_each(notify);
        thread::sleep(POLL_INTERVAL);
    }
}

/// Polls until `is_done`, for as long as the primary makes progress in starting or stopping.
pub fn for_primary(
    dir: &ClusterDir,
    notify: Notify<'_>,
    is_done: impl FnMut() -> bool,
) -> Result<(), Stalled> {
    while_progressing(START_TIMEOUT, notify, || dir.reports().progress(), is_done)
}

/// Waits until PostgreSQL accepts connections.
pub fn until_open(dir: &ClusterDir, notify: Notify<'_>) -> crate::Result<()> {
    let is_open = || dir.reports().primary().is_some();
    for_primary(dir, notify, is_open).map_err(|stalled| fault!(Timeout, "{stalled}: {NO_PRIMARY}"))
}

/// Logs the `progress` of a wait that has no user to notify.
pub fn log(progress: &str) {
    tracing::info!(progress, "waiting");
}
