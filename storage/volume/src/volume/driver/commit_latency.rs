//! The smoothed commit latency, which determines how long to wait for more writes to batch.

use std::time::Duration;

use quorate_core::lsn::Lsn;
use quorate_runtime::clock::Timestamp;

/// The batching delay is this fraction of the commit latency. It adds little to a write, and
/// sharing a sync saves up to a whole one.
const SHARE: u32 = 8;

/// The longest batching delay. A caller that was just answered submits its next write within this
/// time.
const WAIT_MAX: Duration = Duration::from_micros(500);

/// The time from sending records to their durability, smoothed.
#[derive(Debug, Default)]
pub(super) struct CommitLatency {
    /// The record being timed, and when it was sent.
    measured: Option<(Lsn, Timestamp)>,
    smoothed: Duration,
}

impl CommitLatency {
    /// Records that the records up to `tail` have been sent.
    pub(super) fn sent(&mut self, tail: Lsn, now: Timestamp) {
        self.measured.get_or_insert((tail, now));
    }

    /// Records that the VDL has reached `vdl`.
    pub(super) fn reached(&mut self, vdl: Lsn, now: Timestamp) {
        if let Some((tail, sent)) = self.measured
            && tail <= vdl
        {
            self.measured = None;
            self.smoothed = (self.smoothed * 7 + now.since(sent)) / 8;
        }
    }

    pub(super) const fn smoothed(&self) -> Duration {
        self.smoothed
    }

    /// Returns the current batching delay.
    pub(super) fn moment(&self) -> Duration {
        (self.smoothed / SHARE).min(WAIT_MAX)
    }
}

#[cfg(test)]
mod tests {
    use quorate_runtime::clock::Clock;

    use super::*;

    /// A delay that does not follow the disk's latency would cost more than it saves.
    #[test]
    fn the_batching_delay_is_a_fraction_of_the_commit_latency() {
        let start = Clock::start().now();
        let mut pulse = CommitLatency::default();
        assert_eq!(pulse.moment(), Duration::ZERO);
        for number in 1..100 {
            let sent = start.after(Duration::from_millis(number));
            pulse.sent(Lsn::new(number), sent);
            // Only the first record in flight is timed.
            pulse.sent(Lsn::new(number + 1), sent.after(Duration::from_micros(100)));
            pulse.reached(Lsn::new(number), sent.after(Duration::from_micros(800)));
        }
        let moment = pulse.moment();
        assert!(moment > Duration::from_micros(95), "{moment:?}");
        assert!(moment <= Duration::from_micros(100), "{moment:?}");
        pulse.sent(Lsn::new(200), start);
        pulse.reached(Lsn::new(200), start.after(Duration::from_secs(60)));
        assert_eq!(pulse.moment(), WAIT_MAX);
    }
}
