//! Sends commits to the fastest write quorum first. The other segments get them a little later, in
//! batches, and so need one wake-up and one sync for many commits.
//!
//! Only the time of sending changes. The segments that have just made a commit durable are a write
//! quorum, whatever the membership, so this needs no rule of its own about quorums.

use std::time::Duration;

use quorate_runtime::clock::Timestamp;

/// The longest delay of a record.
const DELAY_MAX: Duration = Duration::from_millis(20);

/// So many bytes are a batch already.
const BYTES_MAX: usize = 256 << 10;

/// A commit is late after this multiple of the usual latency.
const LATE_FACTOR: u32 = 3;

/// After a commit has needed a delayed segment, so many go to all segments at once. That keeps such
/// commits out of the 99th percentile.
const COMMITS_AFTER_LATE: u32 = 100;

/// After so many batches, so many commits go to all segments, so that the fastest are found again.
const BATCHES_PER_TRIAL: u32 = 50;
const COMMITS_PER_TRIAL: u32 = 4;

#[derive(Debug, Default)]
pub(super) struct Staggering {
    /// The segments whose records are delayed, by their indexes among the peers.
    delayed: Vec<usize>,
    /// When the oldest of those records was queued.
    since: Option<Timestamp>,
    /// The segments that were released because a commit was late.
    rescuers: Vec<usize>,
    /// How many more commits go to all segments.
    undelayed_commits: u32,
    batches: u32,
}

impl Staggering {
    pub(super) fn is_delayed(&self, peer: usize) -> bool {
        self.delayed.contains(&peer)
    }

    /// Takes the segments that were `behind` when a commit became durable.
    pub(super) fn committed(&mut self, behind: Vec<usize>) {
        if std::mem::take(&mut self.rescuers).iter().any(|peer| !behind.contains(peer)) {
            self.undelayed_commits = COMMITS_AFTER_LATE;
        } else if self.undelayed_commits > 0 {
            self.undelayed_commits -= 1;
        } else if self.delayed.is_empty() {
            self.delayed = behind;
        }
    }

    /// Sends everything at once, until the next commit is durable.
    pub(super) fn release(&mut self) {
        self.delayed.clear();
        self.since = None;
    }

    /// Releases the segments if that is due. `queued` is the most bytes that wait for one of them,
    /// and `late` is from [`late_at`].
    pub(super) fn poll(&mut self, now: Timestamp, queued: usize, late: Option<Timestamp>) {
        if queued == 0 {
            // Their connections may have failed.
            self.since = None;
        } else if late.is_some_and(|late| late <= now) {
            self.rescuers = self.delayed.clone();
            self.release();
        } else if queued >= BYTES_MAX || self.since.get_or_insert(now).after(DELAY_MAX) <= now {
            self.batches = (self.batches + 1) % BATCHES_PER_TRIAL;
            self.undelayed_commits = if self.batches == 0 { COMMITS_PER_TRIAL } else { 0 };
            self.release();
        }
    }

    /// Returns when [`Self::poll`] is due.
    pub(super) fn deadline(&self, late: Option<Timestamp>) -> Option<Timestamp> {
        let end = self.since?.after(DELAY_MAX);
        Some(late.map_or(end, |late| late.min(end)))
    }
}

/// Returns when a commit that was `issued` then is late, given the `usual` latency.
pub(super) fn late_at(issued: Timestamp, usual: Duration) -> Timestamp {
    issued.after(usual * LATE_FACTOR)
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(milliseconds: u64) -> Timestamp {
        Timestamp::new(Duration::from_millis(milliseconds))
    }

    fn delaying_two() -> Staggering {
        let mut staggering = Staggering::default();
        staggering.committed(vec![4, 5]);
        staggering.poll(at(100), 500, None);
        staggering
    }

    #[test]
    fn a_record_is_delayed_for_at_most_20_ms_and_a_batch_not_at_all() {
        let mut staggering = delaying_two();
        staggering.poll(at(119), 5000, None);
        assert_eq!([3, 4, 5].map(|peer| staggering.is_delayed(peer)), [false, true, true]);
        assert_eq!(staggering.deadline(None), Some(at(120)));
        staggering.poll(at(120), 5000, None);
        assert_eq!((staggering.is_delayed(4), staggering.deadline(None)), (false, None));

        let mut staggering = delaying_two();
        staggering.poll(at(101), BYTES_MAX, None);
        assert!(!staggering.is_delayed(4));
    }

    /// A deadline in the past would keep the event loop from sleeping.
    #[test]
    fn there_is_no_deadline_once_the_records_are_dropped() {
        let mut staggering = delaying_two();
        staggering.poll(at(130), 0, None);
        assert_eq!(staggering.deadline(None), None);
    }

    #[test]
    fn a_commit_that_needs_a_delayed_segment_suspends_the_delays() {
        for (behind, commits) in [([4, 5], 0), ([0, 5], COMMITS_AFTER_LATE + 1)] {
            let mut staggering = delaying_two();
            assert_eq!(staggering.deadline(Some(at(102))), Some(at(102)));
            staggering.poll(at(102), 500, Some(at(102)));
            let undelayed = (0..1000).take_while(|_| {
                staggering.committed(behind.to_vec());
                !staggering.is_delayed(5)
            });
            assert_eq!(undelayed.count(), commits as usize);
        }
    }

    /// A node that has restarted would otherwise never replace one in a distant zone.
    #[test]
    fn the_delayed_segments_get_a_fair_chance_regularly() {
        let mut staggering = delaying_two();
        let undelayed = (1..=BATCHES_PER_TRIAL).filter(|_| {
            staggering.poll(at(100), BYTES_MAX, None);
            staggering.committed(vec![4, 5]);
            !staggering.is_delayed(4)
        });
        assert_eq!(undelayed.count(), 1);
    }
}
