//! Schedules scrubbing: when a segment verifies its payloads, and when it requests copies of
//! damaged ones.
//!
//! Undetected damage accumulates until a page has no good copy left. All payloads are therefore
//! read periodically, at a low rate. The rate rises once damage is found, because errors come in
//! bursts (Bairavasundaram et al., "An Analysis of Latent Sector Errors in Disk Drives", 2007).

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::id::{PageId, Position, SegmentSet};
use quorate_core::lsn::Lsn;
use quorate_core::record::Record;
use quorate_runtime::clock::Timestamp;

/// The number of payloads read per step, during which the segment serves no requests.
pub(crate) const STEP_RECORDS: usize = 16;

/// The longest pause between steps, and the pause of an urgent pass. The segments of a node share
/// these rates.
const PAUSE_MAX: Duration = Duration::from_millis(250);
const PAUSE_MIN: Duration = Duration::from_millis(2);

/// The longest delay of the first pass, so that a node that restarts every night is scrubbed too.
const FIRST_AFTER: Duration = Duration::from_secs(600);

/// The timeout before a copy is requested again, and the number of times that it doubles.
const ASK_AFTER: Duration = Duration::from_millis(500);
const DOUBLINGS_MAX: u32 = 6;

/// The maximum number of copies requested at once. A pass pauses while that many are outstanding.
const ASKED_MAX: usize = 64;

/// The maximum number of damaged payloads tracked. Further ones are left to the next pass.
const DAMAGED_MAX: usize = 4096;

/// The state of one segment's scrubbing.
#[derive(Debug)]
pub(crate) struct Scrubber {
    /// The interval between the starts of two passes.
    period: Duration,
    /// When the next one begins.
    next: Timestamp,
    /// Until when the next pass is postponed; no wake-up is needed earlier.
    postponed: Timestamp,
    pass: Option<Pass>,
    /// Where the first pass continues one that a restart has interrupted.
    pub(crate) resumed: Lsn,
    /// Whether the next pass is urgent.
    is_urgent: bool,
    damaged: BTreeMap<Lsn, Damaged>,
    /// The earliest time at which a copy is requested.
    ask_at: Option<Timestamp>,
}

/// A pass over the records that a segment had when it began.
#[derive(Debug)]
struct Pass {
    /// Those in `(after, through]` are left.
    after: Lsn,
    through: Lsn,
    pause: Duration,
    step_at: Timestamp,
}

/// A record whose payload can't be read.
#[derive(Debug)]
struct Damaged {
    record: Record,
    since: Timestamp,
    /// How often peers were asked, and when last.
    asked: (u32, Timestamp),
    /// The peers that have reported no copy.
    lacking: SegmentSet,
    /// Whether a peer has discarded it, as this segment will once it learns the GC horizon.
    is_garbage: bool,
}

impl Damaged {
    fn due(&self) -> Timestamp {
        let (times, last) = self.asked;
        let wait = |more: u32| last.after(ASK_AFTER.saturating_mul(1 << more.min(DOUBLINGS_MAX)));
        times.checked_sub(1).map_or(last, wait)
    }
}

/// What a pass does next.
#[derive(Debug, Eq, PartialEq)]
pub(crate) enum Step {
    Begin,
    /// Verify the next records above this LSN, and report that with [`Scrubber::advance`].
    Read(Lsn),
    End,
}

impl Scrubber {
    pub(crate) fn new(period: Duration, position: Position, now: Timestamp) -> Self {
        // Nodes that start together shouldn't empty their caches together.
        let first = period.min(FIRST_AFTER);
        let sooner = first / 16 * u32::try_from(position.index()).unwrap_or(0);
        let next = now.after(first.saturating_sub(sooner));
        Self {
            period,
            next,
            postponed: now,
            pass: None,
            resumed: Lsn::ZERO,
            is_urgent: false,
            damaged: BTreeMap::new(),
            ask_at: None,
        }
    }

    /// Starts an urgent full pass, replacing any pass in progress.
    pub(crate) fn begin(&mut self, now: Timestamp) {
        (self.pass, self.next, self.is_urgent) = (None, now, true);
        self.ask_again(now);
    }

    /// Returns the next step, if one is due, for a segment that has `held` a number of records up
    /// to an LSN, while `sharing` segments of its node scrub. A new pass starts only if
    /// `may_begin`.
    pub(crate) fn step(
        &mut self,
        held: impl FnOnce() -> (u64, Lsn),
        sharing: u32,
        may_begin: bool,
        now: Timestamp,
    ) -> Option<Step> {
        let Some(pass) = &mut self.pass else {
            self.postponed = if may_begin { now } else { now.after(PAUSE_MAX) };
            return (may_begin && self.next <= now).then(|| self.begin_pass(held(), now));
        };
        if now < pass.step_at {
            return None;
        }
        pass.step_at = now.after(pass.pause.clamp(PAUSE_MIN * sharing, PAUSE_MAX * sharing));
        let asked = self.damaged.values().filter(|damaged| damaged.asked.0 <= 1).count();
        if asked >= ASKED_MAX {
            return None;
        }
        if pass.after >= pass.through {
            // The pass ends once the peers have had time to respond.
            return self.pass.take_if(|_| asked == 0).map(|_| Step::End);
        }
        Some(Step::Read(pass.after))
    }

    /// Records the `last` record that a step has verified, if it found any.
    pub(crate) fn advance(&mut self, last: Option<Lsn>) {
        self.pass.iter_mut().for_each(|pass| pass.after = last.unwrap_or(pass.through));
    }

    /// Makes the next step due at `time`.
    pub(crate) fn reschedule(&mut self, time: Timestamp) {
        self.pass.iter_mut().for_each(|pass| pass.step_at = time);
    }

    fn begin_pass(&mut self, (count, through): (u64, Lsn), now: Timestamp) -> Step {
        // Aim for half the period, so that a busy segment also finishes in time.
        let steps = u32::try_from(count.div_ceil(STEP_RECORDS as u64)).unwrap_or(u32::MAX);
        let regular = (std::mem::take(&mut self.resumed), self.period / 2 / steps.max(1));
        let is_urgent = std::mem::take(&mut self.is_urgent);
        let (after, pause) = if is_urgent { (Lsn::ZERO, PAUSE_MIN) } else { regular };
        self.pass = Some(Pass { after, through, pause, step_at: now });
        self.next = now.after(self.period);
        Step::Begin
    }

    /// Records a damaged payload found by a pass. Returns whether it is new.
    pub(crate) fn found(&mut self, record: Record, now: Timestamp) -> bool {
        self.damaged.len() < DAMAGED_MAX && self.add(record, now)
    }

    /// Records a damaged payload that a request is waiting for. Returns whether it is new.
    pub(crate) fn missed(&mut self, record: Record, now: Timestamp) -> bool {
        if let Some(known) = self.damaged.get_mut(&record.lsn) {
            known.asked.0 = known.asked.0.min(2);
            self.ask_at = self.ask_at.min(Some(known.due()));
            return false;
        }
        if self.damaged.len() >= DAMAGED_MAX {
            self.damaged.pop_last();
        }
        let is_ahead = |pass: &Pass| pass.after < record.lsn && record.lsn <= pass.through;
        if !self.pass.as_ref().is_some_and(is_ahead) {
            (self.next, self.is_urgent) = (now, true);
        }
        self.add(record, now)
    }

    fn add(&mut self, record: Record, now: Timestamp) -> bool {
        if self.is_damaged(record.lsn) {
            return false;
        }
        if let Some(pass) = &mut self.pass {
            pass.pause = PAUSE_MIN;
        }
        let damaged = Damaged {
            record,
            since: now,
            asked: (0, now),
            lacking: SegmentSet::EMPTY,
            is_garbage: false,
        };
        self.damaged.insert(record.lsn, damaged);
        self.ask_at = Some(now);
        true
    }

    /// Requests all damaged payloads again immediately, because a new peer may be reachable.
    pub(crate) fn ask_again(&mut self, now: Timestamp) {
        for damaged in self.damaged.values_mut() {
            damaged.asked = (0, now);
            self.ask_at = Some(now);
        }
    }

    /// Returns the records to request from all peers now. Those no longer held were
    /// annulled or superseded, and are dropped.
    pub(crate) fn wanted(
        &mut self,
        is_held: impl Fn(&Record) -> bool,
        now: Timestamp,
    ) -> Vec<Record> {
        if self.ask_at.is_none_or(|at| now < at) {
            return Vec::new();
        }
        self.damaged.retain(|_, damaged| is_held(&damaged.record));
        let due = self.damaged.values_mut().filter(|damaged| damaged.due() <= now);
        let ask = |damaged: &mut Damaged| {
            damaged.asked = (damaged.asked.0.saturating_add(1), now);
            damaged.record
        };
        let wanted = due.take(ASKED_MAX).map(ask).collect();
        let next = self.damaged.values().map(Damaged::due).min();
        self.ask_at = next.map(|at| at.max(now.after(PAUSE_MAX)));
        wanted
    }

    /// Handles a peer's copy of `record`. Returns whether it is needed.
    pub(crate) fn copied(&mut self, record: &Record) -> bool {
        let is_wanted = self.damaged.get(&record.lsn).is_some_and(|it| it.record == *record);
        is_wanted && self.damaged.remove(&record.lsn).is_some()
    }

    /// Records that a peer has no copy, and whether that is because it has discarded the record.
    pub(crate) fn lacks(&mut self, peer: Position, lsn: Lsn, is_garbage: bool) {
        if let Some(damaged) = self.damaged.get_mut(&lsn) {
            damaged.lacking.insert(peer);
            damaged.is_garbage |= is_garbage;
        }
    }

    /// Returns since when a payload is known to be damaged, and how many peers have no copy.
    pub(crate) fn lacking(&self, lsn: Lsn) -> Option<(Timestamp, usize)> {
        self.damaged.get(&lsn).map(|damaged| (damaged.since, damaged.lacking.iter().count()))
    }

    pub(crate) fn is_damaged(&self, lsn: Lsn) -> bool {
        self.damaged.contains_key(&lsn)
    }

    /// Returns whether any version of a page is known to be damaged. Deltas may depend on it.
    pub(crate) fn is_suspect(&self, page: PageId) -> bool {
        self.damaged.values().any(|damaged| damaged.record.page == page)
    }

    /// Returns the records whose payloads are known to be damaged, and may be needed.
    pub(crate) fn damaged(&self) -> impl Iterator<Item = &Record> {
        self.damaged.values().filter(|it| !it.is_garbage).map(|damaged| &damaged.record)
    }

    /// Returns whether a pass is in progress, or an urgent one is about to start.
    pub(crate) const fn is_under_way(&self) -> bool {
        self.pass.is_some() || self.is_urgent
    }

    /// Returns the next timer deadline.
    pub(crate) fn deadline(&self) -> Timestamp {
        let step = self.pass.as_ref().map_or(self.next.max(self.postponed), |pass| pass.step_at);
        self.ask_at.map_or(step, |ask| ask.min(step))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use quorate_core::records::Records;
    use quorate_wire::testing::record;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn hourly() -> Scrubber {
        Scrubber::new(HOUR, Position::new(7).unwrap(), Timestamp::default())
    }

    fn records(count: u64) -> Records {
        (1..=count).map(|lsn| record(lsn, lsn - 1, 1, b"")).collect::<Vec<_>>().into()
    }

    /// Runs a pass without any peer; returns what was read, and when it ended.
    fn pass(scrubber: &mut Scrubber, held: &Records, is_rotten: bool) -> (Vec<Record>, Timestamp) {
        let mut read = Vec::new();
        loop {
            let now = scrubber.deadline();
            match scrubber.step(|| (held.len() as u64, Lsn::new(held.len() as u64)), 1, true, now) {
                Some(Step::End) => return (read, now),
                Some(Step::Read(after)) => {
                    let next: Vec<_> = held.above(after).take(STEP_RECORDS).copied().collect();
                    scrubber.advance(next.last().map(|last| last.lsn));
                    for record in next.iter().filter(|_| is_rotten) {
                        scrubber.found(*record, now);
                    }
                    read.extend(next);
                }
                Some(Step::Begin) | None => {}
            }
            assert!(scrubber.wanted(|_| true, now).len() <= ASKED_MAX);
            assert!(now < Timestamp::new(24 * HOUR), "it never ends");
        }
    }

    #[test]
    fn every_record_is_read_once_in_a_period() {
        for count in [0, 1, 17, 300_000] {
            let (held, mut scrubber) = (records(count), hourly());
            for round in 1..=2 {
                let (read, ended) = pass(&mut scrubber, &held, false);
                assert!(read == held.to_vec(), "{count}");
                assert!(Timestamp::new(HOUR * (round - 1)) < ended, "{count}");
                assert!(ended < Timestamp::new(HOUR * round), "{count}");
            }
        }
    }

    #[test]
    fn only_a_regular_pass_is_resumed() {
        for (is_urgent, first) in [(false, 60), (true, 100)] {
            let mut scrubber = Scrubber { resumed: Lsn::new(40), is_urgent, ..hourly() };
            let counts = [(); 2].map(|()| pass(&mut scrubber, &records(100), false).0.len());
            assert_eq!(counts, [first, 100]);
        }
    }

    #[test]
    fn the_segments_of_a_node_share_one_rate() {
        let mut scrubber = hourly();
        scrubber.begin(Timestamp::default());
        let times = [(); 2].map(|()| {
            scrubber.step(|| (100, Lsn::new(100)), 8, true, scrubber.deadline());
            scrubber.deadline()
        });
        assert_eq!(times[1].since(times[0]), 8 * PAUSE_MIN);
    }

    /// Unrepairable damage must neither hide later damage for ever nor exhaust memory.
    #[test]
    fn a_pass_ends_even_if_no_peer_responds() {
        let held = records(DAMAGED_MAX as u64 + 100);
        let mut scrubber = hourly();
        let (read, now) = pass(&mut scrubber, &held, true);
        assert_eq!((read.len(), scrubber.damaged().count()), (held.len(), DAMAGED_MAX));
        let last = *held.last().unwrap();
        assert!(scrubber.missed(last, now) && scrubber.is_damaged(last.lsn));
        assert_eq!(scrubber.damaged().count(), DAMAGED_MAX);
    }

    /// Pitfall 62: a peer may have a different record with the same LSN, from a superseded history.
    #[test]
    fn only_an_identical_record_is_accepted() {
        let mut scrubber = hourly();
        let own = record(1, 0, 2, b"own");
        assert!(!scrubber.copied(&own), "nobody has asked");
        scrubber.missed(own, Timestamp::default());
        assert!(!scrubber.copied(&record(1, 0, 1, b"own")));
        assert!(!scrubber.copied(&record(1, 0, 2, b"other")));
        assert!(scrubber.copied(&own) && !scrubber.copied(&own));
    }
}
