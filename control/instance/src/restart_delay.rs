//! When a PostgreSQL server that has exited is started again.

use std::time::Duration;

/// A server that crashes sooner than this after it became ready may be in a crash loop.
const UPTIME_MIN: Duration = Duration::from_secs(2);

/// How many such crashes in a row are restarted at once. Every recovery of the primary starts a
/// timeline, so an endless loop would fill the volume with history files.
const EARLY_CRASHES_MAX: u32 = 10;

/// The delay after the first failure. It doubles with each further one.
const DELAY_MIN: Duration = Duration::from_secs(1);

/// The longest delay.
const DELAY_MAX: Duration = Duration::from_secs(60);

/// The back-off of one server.
#[derive(Debug, Default)]
pub(crate) struct RestartDelay {
    early_crashes: u32,
    last: Duration,
}

impl RestartDelay {
    /// Returns the delay after a start that failed.
    pub(crate) fn after_failure(&mut self) -> Duration {
        self.last = self.last.saturating_mul(2).clamp(DELAY_MIN, DELAY_MAX);
        self.last
    }

    /// Returns the delay after the crash of a server that had been ready for `uptime`. It is zero,
    /// as in PostgreSQL, except in a crash loop.
    pub(crate) fn after_crash(&mut self, uptime: Duration) -> Duration {
        self.early_crashes =
            if uptime < UPTIME_MIN { self.early_crashes.saturating_add(1) } else { 0 };
        if self.early_crashes > EARLY_CRASHES_MAX {
            return self.after_failure();
        }
        self.last = Duration::ZERO;
        self.last
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_failed_starts_and_crash_loops_are_delayed() {
        let mut delay = RestartDelay::default();
        let failures = [(); 8].map(|()| delay.after_failure().as_secs());
        assert_eq!(failures, [1, 2, 4, 8, 16, 32, 60, 60]);
        for _ in 0..100 {
            assert_eq!(delay.after_crash(UPTIME_MIN), Duration::ZERO);
        }
        let crash_loop = [(); 13].map(|()| delay.after_crash(Duration::ZERO).as_secs());
        assert_eq!(crash_loop, [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 2, 4]);
        assert_eq!(delay.after_crash(UPTIME_MIN), Duration::ZERO);
        assert_eq!(delay.after_crash(Duration::ZERO), Duration::ZERO);
    }
}
