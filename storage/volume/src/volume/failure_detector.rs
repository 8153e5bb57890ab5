//! The failure detector, which decides when a standby takes over from the active writer.
//!
//! The segments supply the evidence: each reports when it last received a message from the active
//! writer. A writer that reaches a write quorum can write, and keeps the volume even if other
//! processes cannot reach it. A standby that is only cut off from the writer therefore does not
//! take over. A false positive costs a pause but no data, because the old writer is fenced.

use std::time::Duration;

use quorate_core::id::{Position, SegmentSet};
use quorate_core::lsn::Lsn;
use quorate_core::membership::Membership;
use quorate_policy::SOUND;
use quorate_policy::takeover::WriterEvidence;
use quorate_runtime::clock::Timestamp;
use quorate_wire::wire::WriterLiveness;

use super::Opened;
use super::reply::Waiter;

/// The heartbeat interval of an idle writer.
pub const HEARTBEAT: Duration = Duration::from_millis(250);

/// How often a standby polls the segments. They also notify it immediately when the writer
/// disconnects.
pub(crate) const STANDBY_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The heartbeat timeout of a connected writer.
pub const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(600);

/// A status sent just before a heartbeat stays valid until the next status arrives, so an idle
/// writer is never suspected.
const _: () = assert!(
    HEARTBEAT.as_millis() + STANDBY_POLL_INTERVAL.as_millis() < HEARTBEAT_TIMEOUT.as_millis()
);

/// The timeout of a writer that is often late, as a multiple of its longest recent gap.
const GAPS_MAX: u64 = 2;

/// The gap that the writer of an operation announces. It shares a process and its priority with
/// other work, and serves no client that an early takeover would help.
pub(crate) const OPERATION_GAP_MS: u16 = 5000;

/// The timeout of a disconnected writer, which may reconnect.
pub const RECONNECT_TIMEOUT: Duration = Duration::from_millis(150);

/// How long the suspicion must last, during which the segments are polled again. A segment that was
/// busy with its disk reports silence before it has read the messages that arrived meanwhile.
const CONFIRM: Duration = Duration::from_millis(50);

/// The maximum random extra delay, so that one of several standbys goes first.
const JITTER: Duration = Duration::from_millis(50);

/// An older status of a segment is ignored.
const ANSWER_AGE_MAX: Duration = Duration::from_millis(800);

/// How long a write may wait for durability before a quorum that the standby cannot see is doubted.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);

/// A segment's report on the writer, and when it arrived.
#[derive(Clone, Copy, Debug)]
pub(super) struct LivenessReport {
    pub(super) position: Position,
    pub(super) signs: WriterLiveness,
    pub(super) told: Timestamp,
}

impl LivenessReport {
    /// Returns when the writer times out at this segment, unless a heartbeat arrives first.
    fn lasts_until(&self) -> Timestamp {
        let gaps = Duration::from_millis(self.signs.gap_ms.saturating_mul(GAPS_MAX));
        let most =
            if self.signs.is_connected { HEARTBEAT_TIMEOUT.max(gaps) } else { RECONNECT_TIMEOUT };
        self.told.after(most.saturating_sub(Duration::from_millis(self.signs.silent_ms)))
    }
}

/// Returns whether a write quorum reports that the writer has disconnected. That is enough evidence
/// only if the writer was known to be exiting.
pub(super) fn has_disconnected(
    membership: &Membership,
    reports: impl Iterator<Item = LivenessReport>,
    now: Timestamp,
) -> bool {
    let mut closed = SegmentSet::EMPTY;
    for report in reports.filter(|it| now.since(it.told) < ANSWER_AGE_MAX) {
        if !report.signs.is_connected {
            closed.insert(report.position);
        }
    }
    membership.quorums().writes(closed, 0)
}

/// The failure detector of a standby.
#[derive(Debug)]
pub(super) struct FailureDetector {
    /// Receives the result of opening the volume.
    reply: Waiter<Opened>,
    /// Since when the writer is suspected, and when to take over if it still is.
    suspicion: Option<(Timestamp, Timestamp)>,
    /// When to check again.
    next: Option<Timestamp>,
    /// The VDL above which a segment has held a record, and since when.
    waiting: Option<(Lsn, Timestamp)>,
}

impl FailureDetector {
    pub(super) const fn new(reply: Waiter<Opened>) -> Self {
        Self { reply, suspicion: None, next: None, waiting: None }
    }

    /// Records the highest SCL and the highest VDL that the segments report.
    pub(super) fn observe_progress(&mut self, scl: Lsn, vdl: Lsn, now: Timestamp) {
        let unchanged = self.waiting.filter(|(known, _)| *known == vdl);
        self.waiting = (scl > vdl).then(|| unchanged.unwrap_or((vdl, now)));
    }

    /// Returns whether to take over now, given the reports of the first group's segments and random
    /// bits for jitter.
    pub(super) fn is_due(
        &mut self,
        membership: &Membership,
        sights: impl Iterator<Item = LivenessReport>,
        now: Timestamp,
        random: u64,
    ) -> bool {
        let (mut answering, mut hearing) = (SegmentSet::EMPTY, SegmentSet::EMPTY);
        // When the last report from before the suspicion expires, unless it is refreshed.
        let mut answered = None;
        self.next = None;
        for sight in sights.filter(|sight| now.since(sight.told) < ANSWER_AGE_MAX) {
            answering.insert(sight.position);
            if self.suspicion.is_none_or(|(since, _)| sight.told <= since) {
                answered = answered.max(Some(sight.told.after(ANSWER_AGE_MAX)));
            }
            let until = sight.lasts_until();
            if now < until {
                hearing.insert(sight.position);
                self.next = Some(self.next.map_or(until, |next| next.min(until)));
            }
        }
        let quorums = membership.quorums();
        if !quorums.writes(answering, 0) {
            // The writer may be waiting for the same segments.
            self.waiting = None;
        }
        let is_stalled = self.waiting.is_some_and(|(_, since)| now.since(since) >= STALL_TIMEOUT);
        if !(WriterEvidence { answering, hearing, is_stalled }).shows_failure(SOUND, quorums) {
            self.suspicion = None;
            return false;
        }
        let spread = u64::try_from(JITTER.as_micros()).unwrap_or(u64::MAX);
        let jitter = Duration::from_micros(random.checked_rem(spread).unwrap_or(0));
        let due = now.after(CONFIRM).after(jitter);
        let (_, due) = *self.suspicion.get_or_insert((now, due));
        // A delayed report may show that the writer is alive.
        self.next = answered.max(Some(due));
        answered.is_none() && due <= now
    }

    /// Returns since when the writer is suspected, if it is. The segments must then be polled
    /// again.
    pub(super) fn suspects_since(&self) -> Option<Timestamp> {
        self.suspicion.map(|(since, _)| since)
    }

    /// Returns when to check again if no report arrives first.
    pub(super) const fn deadline(&self) -> Option<Timestamp> {
        self.next
    }

    /// Ends the standby phase, and returns the reply channel for opening the volume.
    pub(super) fn into_reply(self) -> Waiter<Opened> {
        self.reply
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use quorate_core::quorum::QuorumSet;
    use quorate_runtime::answer::answer;

    use super::*;

    fn at(ms: u64) -> Timestamp {
        Timestamp::new(Duration::from_millis(ms))
    }

    /// Polls every ten milliseconds from `from` to `to`, with the group's first segments reporting
    /// `signs` each time. Returns the time of the takeover.
    fn watch(
        vigil: &mut FailureDetector,
        from: u64,
        to: u64,
        signs: &[(bool, u64)],
    ) -> Option<u64> {
        let membership = Membership::genesis(QuorumSet::AURORA);
        (from..to).step_by(10).find(|now| {
            let sights = Position::first(6).zip(signs).map(|(position, (is_connected, silent))| {
                let signs =
                    WriterLiveness { is_connected: *is_connected, silent_ms: *silent, gap_ms: 0 };
                LivenessReport { position, signs, told: at(*now) }
            });
            vigil.is_due(&membership, sights, at(*now), u64::MAX)
        })
    }

    fn vigil() -> FailureDetector {
        FailureDetector::new(answer().0)
    }

    /// A needless takeover costs a pause, and a missed one costs availability.
    #[test]
    fn a_writer_has_failed_when_too_few_segments_receive_its_heartbeats() {
        let (alive, frozen, dead) = ((true, 250), (true, 600), (false, 150));
        let mut all = [alive; 6];
        assert_eq!(watch(&mut vigil(), 0, 2000, &all), None);
        // Two segments and the standby are cut off from the writer, which still has a quorum.
        (all[0], all[1]) = (frozen, dead);
        assert_eq!(watch(&mut vigil(), 0, 2000, &all), None);
        all[2] = frozen;
        let taken = watch(&mut vigil(), 0, 2000, &all).unwrap();
        assert!((50..=110).contains(&taken), "{taken}");
        // Three responsive segments are no write quorum.
        assert_eq!(watch(&mut vigil(), 0, 2000, &[dead; 3]), None);
        assert_eq!(watch(&mut vigil(), 0, 2000, &[dead; 4]), Some(taken));
        // The writer reconnects, or a stalled segment has read its queued heartbeats.
        let mut vigil = vigil();
        assert_eq!(watch(&mut vigil, 0, 50, &[dead; 6]), None);
        assert_eq!(watch(&mut vigil, 90, 100, &[alive; 6]), None);
        assert_eq!(watch(&mut vigil, 100, 150, &[dead; 6]), None);
    }

    /// The standby reaches its own machine's segments, which the writer does not, and two more.
    #[test]
    fn one_broken_link_causes_a_takeover_only_if_writes_stall() {
        let signs = [(false, 9999), (false, 9999), (true, 0), (true, 0)];
        let takeover = |progress: fn(u64) -> (u64, u64)| {
            let mut detector = vigil();
            (0..10).find(|second| {
                let (scl, vdl) = progress(*second);
                detector.observe_progress(Lsn::new(scl), Lsn::new(vdl), at(second * 1000));
                watch(&mut detector, second * 1000, second * 1000 + 1000, &signs).is_some()
            })
        };
        assert_eq!(takeover(|_| (5, 5)), None, "idle");
        assert_eq!(takeover(|second| (second + 1, second)), None, "committing");
        assert_eq!(takeover(|_| (6, 5)), Some(3));
    }

    #[test]
    fn a_disconnection_needs_recent_reports_of_a_write_quorum() {
        let has_left = |closed, now| {
            let reports = Position::first(6).map(|position| {
                let is_connected = position.index() >= closed;
                let signs = WriterLiveness { is_connected, silent_ms: 0, gap_ms: 0 };
                LivenessReport { position, signs, told: at(0) }
            });
            has_disconnected(&Membership::genesis(QuorumSet::AURORA), reports, at(now))
        };
        assert_eq!([has_left(3, 0), has_left(4, 0), has_left(6, 800)], [false, true, false]);
    }

    #[test]
    fn a_writer_that_is_often_late_gets_a_longer_timeout() {
        let told = |silent_ms, gap_ms, is_connected| {
            let signs = WriterLiveness { is_connected, silent_ms, gap_ms };
            LivenessReport { position: Position::new(0).unwrap(), signs, told: at(1000) }
                .lasts_until()
        };
        assert_eq!(told(200, 0, true), at(1400));
        assert_eq!(told(200, 300, true), at(1400));
        assert_eq!(told(200, 500, true), at(1800));
        // A writer that has exited has closed its connection, however busy the machine is.
        assert_eq!(told(100, 500, false), at(1050));
    }

    /// An old report is stale, and its segment may be dead. A single report may predate heartbeats
    /// that the segment had not read yet.
    #[test]
    fn only_recent_responses_count() {
        let membership = Membership::genesis(QuorumSet::AURORA);
        let signs = WriterLiveness { is_connected: false, silent_ms: 9999, gap_ms: 0 };
        let look = |vigil: &mut FailureDetector, now, told| {
            let sights =
                Position::first(6).map(|position| LivenessReport { position, signs, told });
            vigil.is_due(&membership, sights, now, 0)
        };
        let mut vigil = vigil();
        assert!(!look(&mut vigil, at(1000), at(199)));
        assert_eq!(vigil.suspects_since(), None);
        assert!(!look(&mut vigil, at(1000), at(1000)));
        assert_eq!(vigil.suspects_since(), Some(at(1000)));
        assert!(!look(&mut vigil, at(1100), at(1000)), "nobody has confirmed it");
        assert!(look(&mut vigil, at(1101), at(1001)));
        assert!(!look(&mut vigil, at(1802), at(1001)));
    }

    /// A lost packet can delay a report by as much as the heartbeat timeout. The timely reports may
    /// come from the few segments that receive no heartbeats.
    #[test]
    fn a_takeover_waits_for_all_responsive_segments() {
        let membership = Membership::genesis(QuorumSet::AURORA);
        let signs = WriterLiveness { is_connected: false, silent_ms: 9999, gap_ms: 0 };
        let look = |vigil: &mut FailureDetector, now, late| {
            let sights = Position::first(6).map(|position| {
                let told = if position.index() < 2 { late } else { now };
                LivenessReport { position, signs, told }
            });
            vigil.is_due(&membership, sights, now, 0)
        };
        let mut vigil = vigil();
        assert!(!look(&mut vigil, at(1000), at(900)));
        assert!(!look(&mut vigil, at(1200), at(900)));
        assert_eq!(vigil.deadline(), Some(at(1700)));
        assert!(look(&mut vigil, at(1700), at(900)), "two are gone, too");
    }
}
