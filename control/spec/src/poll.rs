//! Waiting for conditions that other processes bring about.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use crate::waiting;

/// The time between two polls.
pub const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The time between two polls of an idle process, which any urgent event wakes.
pub const IDLE_INTERVAL: Duration = Duration::from_millis(250);

/// How long an operation may take before the user is told what it waits for.
const NOTICE_DELAY: Duration = Duration::from_secs(2);

/// Receives progress messages for the user during a long operation.
pub type Notify<'a> = &'a (dyn Fn(&str) + Sync);

/// Polls `is_done` and returns whether it held within `timeout`.
///
/// One poll uses up at most a quarter of the timeout, so a process that was suspended together with
/// its cluster does not time out when it resumes.
pub fn poll_until(timeout: Duration, is_done: impl FnMut() -> bool) -> bool {
    waiting::while_progressing(timeout, &|_| (), || None, is_done).is_ok()
}

/// Repeats `attempt` for up to `timeout` while it fails with a transient error.
pub fn retry<T, E>(
    timeout: Duration,
    is_transient: impl Fn(&E) -> bool,
    attempt: impl Fn() -> Result<T, E>,
) -> Result<T, E> {
    let mut result = attempt();
    poll_until(timeout, || {
        if result.as_ref().is_err_and(&is_transient) {
            result = attempt();
        }
        !result.as_ref().is_err_and(&is_transient)
    });
    result
}

/// Runs `work`, and passes `message` to `notify` if it takes longer than two seconds.
pub fn notify_if_slow<T>(notify: Notify<'_>, message: &str, work: impl FnOnce() -> T) -> T {
    thread::scope(|scope| {
        let (_working, done) = mpsc::channel::<()>();
        scope.spawn(move || {
            if done.recv_timeout(NOTICE_DELAY) == Err(RecvTimeoutError::Timeout) {
                notify(message);
            }
        });
        work()
    })
}
