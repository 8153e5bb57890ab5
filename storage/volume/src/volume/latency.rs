//! Tracks the read latency of segments, to choose a segment and to decide when to hedge.
//!
//! Following "The Tail at Scale" (Dean and Barroso 2013), a read that has waited longer than nearly
//! all recent ones is *hedged*: it is also sent to a second segment, and the first response wins.
//! Slow and unresponsive segments get only *probes*, which are duplicates of reads sent to another
//! segment, until they are as fast as the others again.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_core::id::{PgId, Position, Ticket};
use quorate_runtime::clock::Timestamp;

/// The shortest hedge delay. Scheduling noise alone can delay a fast response by this much.
const HEDGE_AFTER_MIN: Duration = Duration::from_millis(2);

/// The longest hedge delay, which also applies while there are too few samples.
const HEDGE_AFTER_MAX: Duration = Duration::from_millis(20);

/// A read is hedged when it has waited longer than this percentile of recent reads.
const HEDGE_PERCENTILE: usize = 95;

/// The size of the sample window, and the number of new samples after which the percentile is
/// recomputed.
const RECENT_MAX: usize = 256;
const RECENT_NEW: usize = 32;

/// The number of reads that earn one hedge. Hedges are at most 5 % of the reads, plus saved credit.
const READS_PER_HEDGE: u64 = 20;

/// The most hedges that can be saved up.
const HEDGES_SAVED_MAX: u64 = 16;

/// A segment is silent if it has not responded for this long, although another segment has answered
/// a later request. Its reads are then sent to other segments.
const SILENCE: Duration = Duration::from_millis(60);

/// Smaller latency differences are noise, or the distance to another zone.
const SLACK: Duration = Duration::from_millis(2);

/// The cap on estimates, so that a segment recovers quickly after a long silence.
const ESTIMATE_MAX: Duration = Duration::from_millis(200);

/// The minimum interval between probes of a segment that is not preferred.
const PROBE_AFTER: Duration = Duration::from_millis(500);

/// The maximum number of outstanding requests tracked per segment. Responses to older ones are not
/// sampled.
const QUESTIONS_MAX: usize = 1024;

/// The outstanding reads and the latencies of a volume's segments.
#[derive(Debug, Default)]
pub(super) struct Latencies {
    segments: BTreeMap<(PgId, Position), Seen>,
    /// The latest latency samples, excluding probes.
    recent: VecDeque<Duration>,
    /// How many answers have come since the percentile was taken.
    new: usize,
    percentile: Option<Duration>,
    /// The hedge budget. Each read earns one unit, and a hedge costs [`READS_PER_HEDGE`].
    credit: u64,
    /// The time of the last check for silent segments.
    looked: Timestamp,
    hedges: u64,
    probes: u64,
}

/// Why a read is sent to a segment.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Reason {
    /// A segment that is usually slower is asked as well, to see whether it still is.
    Probe,
    /// A client is waiting for the response.
    Read,
}

/// One segment.
#[derive(Debug, Default)]
struct Seen {
    /// A moving average of its latency, `None` before the first answer.
    estimate: Option<Duration>,
    /// Its outstanding requests, oldest first.
    questions: VecDeque<(Ticket, Timestamp, Reason)>,
    /// When it last answered.
    heard: Timestamp,
    /// The send time of the latest request that it has answered.
    answered: Timestamp,
    is_silent: bool,
    /// Not to be probed before this time.
    probe: Timestamp,
}

impl Seen {
    /// Returns since when it has had an outstanding request without any response.
    fn owes_since(&self) -> Option<Timestamp> {
        let (_, oldest, _) = self.questions.front()?;
        Some((*oldest).max(self.heard))
    }
}

impl Latencies {
    /// Credits the hedge budget for a new read.
    pub(super) fn earn(&mut self) {
        self.credit = (self.credit + 1).min(READS_PER_HEDGE * HEDGES_SAVED_MAX);
    }

    /// Spends the budget for one hedge. Returns whether there was enough.
    pub(super) fn spend(&mut self) -> bool {
        let Some(rest) = self.credit.checked_sub(READS_PER_HEDGE) else { return false };
        self.credit = rest;
        self.hedges = self.hedges.saturating_add(1);
        true
    }

    /// Returns how long a read waits before it is hedged.
    pub(super) fn hedge_after(&self) -> Duration {
        self.percentile.unwrap_or(HEDGE_AFTER_MAX).clamp(HEDGE_AFTER_MIN, HEDGE_AFTER_MAX)
    }

    /// Records a request to a segment.
    pub(super) fn asked(
        &mut self,
        (group, position): (PgId, Position),
        ticket: Ticket,
        reason: Reason,
        now: Timestamp,
    ) {
        let seen = self.segments.entry((group, position)).or_default();
        if seen.questions.len() >= QUESTIONS_MAX {
            seen.questions.pop_front();
        }
        seen.questions.push_back((ticket, now, reason));
        if reason == Reason::Probe {
            self.probes = self.probes.saturating_add(1);
        }
    }

    /// Records a segment's response, which is a page or a refusal.
    pub(super) fn answered(&mut self, from: (PgId, Position), ticket: Ticket, now: Timestamp) {
        let Some(seen) = self.segments.get_mut(&from) else { return };
        let index = seen.questions.iter().position(|(asked, ..)| *asked == ticket);
        let Some((_, asked, reason)) = index.and_then(|index| seen.questions.remove(index)) else {
            return;
        };
        let took = now.since(asked);
        let weight = if reason == Reason::Probe { 2 } else { 8 };
        let sample = took.min(ESTIMATE_MAX);
        seen.estimate = Some(match seen.estimate {
            Some(before) => before - before / weight + sample / weight,
            None => sample,
        });
        seen.is_silent = false;
        seen.heard = now;
        seen.answered = seen.answered.max(asked);
        if reason == Reason::Read {
            self.remember(took);
        }
    }

    fn remember(&mut self, took: Duration) {
        if self.recent.len() >= RECENT_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back(took);
        self.new += 1;
        if self.new >= RECENT_NEW {
            self.new = 0;
            let mut sorted: Vec<Duration> = self.recent.iter().copied().collect();
            sorted.sort_unstable();
            let rank = (sorted.len() * HEDGE_PERCENTILE).div_ceil(100);
            self.percentile = sorted.get(rank.saturating_sub(1)).copied();
        }
    }

    /// Drops the outstanding requests of a segment whose connection has closed.
    pub(super) fn lost(&mut self, segment: (PgId, Position)) {
        if let Some(seen) = self.segments.get_mut(&segment) {
            seen.questions.clear();
        }
    }

    /// Returns the segments that have fallen silent since the last call.
    pub(super) fn fallen_silent(&mut self, now: Timestamp) -> Vec<(PgId, Position)> {
        self.looked = now;
        let silent: Vec<(PgId, Position)> = self
            .segments
            .iter()
            .filter(|(_, seen)| {
                let since = seen.owes_since();
                !seen.is_silent && since.is_some_and(|since| now.since(since) >= SILENCE)
            })
            .filter(|(segment, seen)| self.is_outrun(**segment, seen))
            .map(|(segment, _)| *segment)
            .collect();
        for segment in &silent {
            if let Some(seen) = self.segments.get_mut(segment) {
                seen.is_silent = true;
                seen.probe = now.after(PROBE_AFTER);
            }
        }
        silent
    }

    /// Returns whether another segment of the group has answered a later request. If not, this
    /// process itself may have stalled.
    fn is_outrun(&self, (group, position): (PgId, Position), seen: &Seen) -> bool {
        let Some((_, oldest, _)) = seen.questions.front() else { return false };
        self.segments.iter().any(|((of, other), answering)| {
            *of == group && *other != position && answering.answered > *oldest
        })
    }

    /// Returns when to look for silence next.
    pub(super) fn deadline(&self) -> Option<Timestamp> {
        let owing = self.segments.values().filter(|seen| !seen.is_silent);
        let due = owing.filter_map(|seen| Some(seen.owes_since()?.after(SILENCE)));
        // A segment that was already checked waits for another segment's response, not for a timer.
        due.filter(|at| *at > self.looked).min()
    }

    /// Returns the `candidates` that are about as fast as the fastest, and a segment to probe, if
    /// one is due. If all are silent, silence is ignored.
    pub(super) fn preferred(
        &mut self,
        group: PgId,
        candidates: &[Position],
        now: Timestamp,
    ) -> (Vec<Position>, Option<Position>) {
        let seen = |position: &Position| self.segments.get(&(group, *position));
        let estimate = |position: &Position| seen(position).and_then(|seen| seen.estimate);
        let is_silent = |position: &Position| seen(position).is_some_and(|seen| seen.is_silent);
        let heard: Vec<Position> =
            candidates.iter().filter(|position| !is_silent(position)).copied().collect();
        let heard = if heard.is_empty() { candidates.to_vec() } else { heard };
        let fastest = heard.iter().filter_map(estimate).min().unwrap_or_default();
        let most = fastest.saturating_mul(2).saturating_add(SLACK);
        let (preferred, _): (Vec<Position>, Vec<Position>) = heard
            .iter()
            .partition(|position| estimate(position).is_none_or(|estimate| estimate <= most));
        let due = |position: &Position| seen(position).map(|seen| seen.probe);
        let probe = candidates
            .iter()
            .filter(|position| !preferred.contains(position))
            .min_by_key(|position| due(position))
            .filter(|position| due(position).is_some_and(|at| at <= now))
            .copied();
        if let Some(seen) = probe.and_then(|probe| self.segments.get_mut(&(group, probe))) {
            seen.probe = now.after(PROBE_AFTER);
        }
        (preferred, probe)
    }

    /// Returns the number of hedged reads.
    pub(super) const fn hedges(&self) -> u64 {
        self.hedges
    }

    /// Returns the number of probes.
    pub(super) const fn probes(&self) -> u64 {
        self.probes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: PgId = PgId::new(0);

    fn at(milliseconds: u64) -> Timestamp {
        Timestamp::new(Duration::from_millis(milliseconds))
    }

    fn positions() -> Vec<Position> {
        Position::first(3).collect()
    }

    /// Asks `position` at `from` and answers at `to`, in milliseconds.
    fn answer(latencies: &mut Latencies, position: Position, ticket: u64, from: u64, to: u64) {
        let segment = (GROUP, position);
        latencies.asked(segment, Ticket::new(ticket), Reason::Read, at(from));
        latencies.answered(segment, Ticket::new(ticket), at(to));
    }

    /// Hedges must not double the load of a system that is slow because of its load.
    #[test]
    fn hedges_are_a_share_of_the_reads() {
        let mut latencies = Latencies::default();
        let reads = 10_000;
        for _ in 0..reads {
            latencies.earn();
            let _ = latencies.spend();
        }
        assert_eq!(latencies.hedges(), reads / READS_PER_HEDGE);
        for _ in 0..reads {
            latencies.earn();
        }
        let saved = (0..reads).take_while(|_| latencies.spend()).count() as u64;
        assert_eq!(saved, HEDGES_SAVED_MAX);
    }

    /// A delay that follows the answers without bound would hedge everything, or nothing.
    #[test]
    fn the_delay_follows_the_answers_within_its_bounds() {
        for (took, expected) in [(0, HEDGE_AFTER_MIN), (7, Duration::from_millis(7))] {
            let mut latencies = Latencies::default();
            assert_eq!(latencies.hedge_after(), HEDGE_AFTER_MAX);
            for (ticket, position) in (0..300).zip(positions().into_iter().cycle()) {
                answer(&mut latencies, position, ticket, 0, took);
            }
            assert_eq!(latencies.hedge_after(), expected);
            for (ticket, position) in (0..300).zip(positions().into_iter().cycle()) {
                answer(&mut latencies, position, ticket, 0, 900);
            }
            assert_eq!(latencies.hedge_after(), HEDGE_AFTER_MAX);
        }
    }

    /// If no segment responds, this process or the whole network has stalled, and retrying
    /// everywhere would make it worse.
    #[test]
    fn a_segment_is_silent_only_when_another_one_answers() {
        let mut latencies = Latencies::default();
        let [hung, other, _] = positions()[..] else { unreachable!() };
        latencies.asked((GROUP, hung), Ticket::new(1), Reason::Read, at(0));
        assert_eq!(latencies.deadline(), Some(at(0).after(SILENCE)));
        assert_eq!(latencies.fallen_silent(at(500)), []);
        assert_eq!(latencies.deadline(), None, "a time that has passed would make the loop spin");
        answer(&mut latencies, other, 2, 500, 501);
        assert_eq!(latencies.fallen_silent(at(501)), [(GROUP, hung)]);
        assert_eq!(latencies.fallen_silent(at(502)), [], "said once");
        assert_eq!(latencies.preferred(GROUP, &positions(), at(502)).0.len(), 2);
        latencies.answered((GROUP, hung), Ticket::new(1), at(503));
        assert_eq!(latencies.fallen_silent(at(503)), []);
    }

    /// A segment that was slow once must get reads again when it is as fast as the others.
    #[test]
    fn a_slow_segment_is_probed_until_it_recovers() {
        let mut latencies = Latencies::default();
        let [slow, others @ ..] = &positions()[..] else { unreachable!() };
        answer(&mut latencies, *slow, 1, 0, 900);
        others.iter().for_each(|fast| answer(&mut latencies, *fast, 2, 0, 1));
        let mut now = at(1000);
        let mut probes = 0;
        while !latencies.preferred(GROUP, &positions(), now).0.contains(slow) {
            // Asking again at the same time doesn't probe again.
            assert_eq!(latencies.preferred(GROUP, &positions(), now).1, None);
            probes += 1;
            latencies.asked((GROUP, *slow), Ticket::new(3), Reason::Probe, now);
            latencies.answered((GROUP, *slow), Ticket::new(3), now.after(SLACK));
            now = now.after(PROBE_AFTER);
            assert!(probes < 12, "it never comes back");
        }
        assert!(probes > 3, "one good answer is chance");
        assert_eq!(latencies.probes(), probes);
    }
}
