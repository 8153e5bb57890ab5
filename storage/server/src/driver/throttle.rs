//! Slows the writes while they outrun a checkpoint. Otherwise each checkpoint would have more to do
//! than the last, and memory and restart time would grow without bound.
//!
//! The segment delays its syncs, as a slower disk would. Reads and heartbeats are unaffected.

use std::time::Duration;

use quorate_runtime::clock::Timestamp;

/// The records that may arrive during one checkpoint without a delay.
const FREE_RECORDS: u64 = 1 << 16;

/// The highest delay for one record, in microseconds. A checkpoint may be waiting for disk space.
const RECORD_MICROS_MAX: u64 = 200;

/// The longest delay of a sync, well below the writer's retry interval.
const DELAY_MAX: Duration = Duration::from_millis(200);

#[derive(Debug, Default)]
pub(super) struct Throttle {
    /// The backlog at the last sync.
    counted: u64,
    /// The earliest time of the next one.
    pub(super) until: Option<Timestamp>,
}

impl Throttle {
    /// Returns whether a sync may start. `backlog` is the number of records that have arrived
    /// during the checkpoint in progress.
    pub(super) fn admits(&mut self, backlog: u64, now: Timestamp) -> bool {
        if backlog > FREE_RECORDS && self.until.is_some_and(|until| now < until) {
            return false;
        }
        let added = backlog.saturating_sub(std::mem::replace(&mut self.counted, backlog));
        let each = (backlog.saturating_sub(FREE_RECORDS) >> 9).min(RECORD_MICROS_MAX);
        let delay = Duration::from_micros(added.saturating_mul(each)).min(DELAY_MAX);
        self.until = (!delay.is_zero()).then(|| now.after(delay));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns what a writer of 500,000 records a second adds during a checkpoint.
    fn backlog_after(millis: u64) -> u64 {
        let mut throttle = Throttle::default();
        let times = (0..millis).map(|it| Timestamp::new(Duration::from_millis(it)));
        times.fold(0, |backlog, now| backlog + 500 * u64::from(throttle.admits(backlog, now)))
    }

    #[test]
    fn writes_slow_down_during_a_long_checkpoint_and_never_stop() {
        assert_eq!(backlog_after(100), 50_000);
        assert!(backlog_after(10_000) < 3 * FREE_RECORDS);
        assert_eq!(backlog_after(61_000) - backlog_after(60_000), 5000);
    }
}
