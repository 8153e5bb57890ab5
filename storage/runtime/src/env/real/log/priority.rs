//! Runs the checkpoint thread at background priority, with a time limit.

use std::cell::Cell;
use std::time::Duration;

use rustix::process::Pid;

use crate::clock::{Clock, Timestamp};

/// The thread's nice value relative to the rest of its process. Nice values range from -20 (highest
/// priority) to 19, and default to 0.
const BEHIND_OWN: i32 = 10;

/// How long the thread also yields to other processes. A database on the same machine must stay
/// responsive, but the log grows until the checkpoint completes.
const BEHIND_ALL: Duration = Duration::from_secs(10);

/// The thread yields the CPU after this many reads of the log. Otherwise, on a kernel that preempts
/// only at ticks, it runs for milliseconds while a write waits for an event loop.
const YIELD_STEPS: u32 = 128;

/// The priority of a checkpoint thread. Correctness does not depend on it.
#[derive(Debug)]
pub(super) struct BackgroundPriority {
    /// The nice value of the process's other threads.
    own: i32,
    clock: Clock,
    is_over: Cell<bool>,
    steps: Cell<u32>,
}

impl BackgroundPriority {
    /// Lowers this thread's priority below the default, even if its process has a raised priority.
    pub(super) fn begin() -> Self {
        let own = priority().unwrap_or_default();
        set_priority(own.max(0).saturating_add(BEHIND_OWN));
        Self { own, clock: Clock::start(), is_over: Cell::new(false), steps: Cell::new(0) }
    }

    /// After the time limit, yields only to the threads of its own process. For an unprivileged
    /// process, which has the default priority, nothing changes.
    pub(super) fn look(&self) {
        self.steps.update(|steps| steps.wrapping_add(1));
        if !self.steps.get().is_multiple_of(YIELD_STEPS) {
            return;
        }
        std::thread::yield_now();
        if !self.is_over.get() && self.clock.now() > Timestamp::new(BEHIND_ALL) {
            self.is_over.set(true);
            set_priority(self.own.saturating_add(BEHIND_OWN));
        }
    }
}

/// A thread that may have lowered its priority.
#[derive(Clone, Copy, Debug)]
pub(super) struct ThreadId(Pid);

impl ThreadId {
    #[cfg(target_os = "linux")]
    pub(super) fn current() -> Self {
        Self(rustix::thread::gettid())
    }

    #[cfg(not(target_os = "linux"))]
    pub(super) fn current() -> Self {
        Self(rustix::process::getpid())
    }

    /// Gives it the priority of the calling thread, as far as the user's limits allow.
    pub(super) fn inherit_priority(self) {
        let _ = priority().map(|own| rustix::process::setpriority_process(Some(self.0), own));
    }
}

/// Returns the nice value of this thread, or of the process on systems without per-thread values.
fn priority() -> Option<i32> {
    rustix::process::getpriority_process(None).ok()
}

/// Does nothing on systems where it would affect the whole process.
fn set_priority(priority: i32) {
    if cfg!(target_os = "linux") {
        let _ = rustix::process::setpriority_process(None, priority);
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    #[ignore = "system: needs root"]
    fn a_checkpoint_has_lower_priority_than_a_database() {
        let work = || {
            set_priority(-10);
            assert_eq!(priority(), Some(-10), "this test needs root");
            let courtesy = BackgroundPriority::begin();
            assert_eq!(priority(), Some(BEHIND_OWN));
            (0..YIELD_STEPS).for_each(|_| courtesy.look());
            assert_eq!(priority(), Some(BEHIND_OWN), "too soon");
        };
        assert!(thread::spawn(work).join().is_ok());
        assert!(priority().is_some_and(|own| own < BEHIND_OWN), "all threads give way");
    }
}
