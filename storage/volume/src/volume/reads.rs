//! The writer's reads in flight: segment selection, retries, and the confirmation of strict reads.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::consistency::{ReadPoint, Vdl};
use quorate_core::id::{PageId, PgId, Position, SegmentSet, Ticket};
use quorate_core::lsn::Lsn;
use quorate_core::record::Record;
use quorate_runtime::clock::Timestamp;

use super::latency::{Latencies, Reason};
use super::reply::{Outbox, Reply};
use super::{Consistency, PageVersion, PointError, VolumeError};

/// The timeout after which another segment is tried, regardless of the estimates in [`Latencies`].
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// How long to wait when no segment can be asked.
const PAUSE: Duration = Duration::from_millis(20);

/// How long a read waits for the VDL to come to its LSN.
const REACH_MAX: Duration = Duration::from_secs(10);

/// How long the segments get to repair a page that all of them report as damaged. A lagging
/// segment, which is not read from, may have a copy.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(5);

/// The number of adjacent pages that are read from the same segment. A scan is spread over the
/// segments, and each of them reads, and caches, only its own stripes.
const STRIPE_PAGES: u64 = 32;

/// With this many reads in flight, further ones are treated as a scan.
const SCAN_READS: usize = 32;

/// The reads of one volume client.
#[derive(Debug, Default)]
pub(super) struct Reads {
    /// Tickets rise.
    last: u64,
    waiting: BTreeMap<Ticket, WaitingRead>,
    confirming: Option<Confirming>,
    latencies: Latencies,
}

/// A read that has no answer yet.
#[derive(Debug)]
struct WaitingRead {
    page: PageId,
    /// `None` for the VDL at the time of asking.
    read_point: Option<ReadPoint>,
    reply: Reply<PageVersion>,
    is_scan: bool,
    /// The group that the read was sent to; `None` until it is sent.
    group: Option<PgId>,
    /// Segments that were asked and may answer.
    asked: SegmentSet,
    /// Segments that have failed to answer. A late response from one of them is still accepted.
    tried: SegmentSet,
    /// Segments that have reported their copy as damaged.
    damaged: SegmentSet,
    /// Since when no segment is left that could have an intact copy.
    hopeless: Option<Timestamp>,
    state: ReadState,
}

impl WaitingRead {
    /// Gives up on a segment. If no other segment has the read, it becomes due again.
    fn give_up_on(&mut self, segment: Position, now: Timestamp) {
        if self.asked.contains(segment) {
            self.asked = without(self.asked, segment);
            self.tried.insert(segment);
            if self.asked.is_empty() && matches!(self.state, ReadState::Asked { .. }) {
                self.state = ReadState::Due { at: now };
            }
        }
    }
}

/// Returns `set` without `position`.
fn without(set: SegmentSet, position: Position) -> SegmentSet {
    let mut own = SegmentSet::EMPTY;
    own.insert(position);
    SegmentSet::from_bits(set.bits() & !own.bits())
}

#[derive(Clone, Copy, Debug)]
enum ReadState {
    /// The VDL isn't at this LSN yet.
    Ahead { lsn: Lsn, until: Timestamp },
    /// The read has been sent. At `hedge` it is sent to one more segment.
    Asked { hedge: Option<Timestamp>, until: Timestamp },
    /// To be asked at this time or later.
    Due { at: Timestamp },
    /// A strict read that waits for a confirmation, issued after its arrival, that no newer writer
    /// is open.
    Unconfirmed,
}

/// A confirmation request to a read quorum. Reads that arrive later wait for the next one.
#[derive(Debug)]
struct Confirming {
    ticket: Ticket,
    covered: Vec<Ticket>,
    until: Timestamp,
}

impl Reads {
    /// Registers a new read.
    pub(super) fn take(
        &mut self,
        page: PageId,
        consistency: Consistency,
        read_point: Option<ReadPoint>,
        reply: Reply<PageVersion>,
        vdl: Vdl,
        now: Timestamp,
    ) {
        let ticket = self.ticket();
        let state = match consistency {
            Consistency::AtLeast(lsn) if lsn > vdl.lsn() => {
                ReadState::Ahead { lsn, until: now.after(REACH_MAX) }
            }
            Consistency::At(_) | Consistency::AtLeast(_) | Consistency::Snapshot => {
                ReadState::Due { at: now }
            }
            Consistency::Strict => ReadState::Unconfirmed,
        };
        let (group, asked, tried) = (None, SegmentSet::EMPTY, SegmentSet::EMPTY);
        self.latencies.earn();
        let (damaged, hopeless) = (SegmentSet::EMPTY, None);
        let is_scan = self.waiting.len() >= SCAN_READS;
        let read = WaitingRead {
            page,
            read_point,
            reply,
            is_scan,
            group,
            asked,
            tried,
            damaged,
            hopeless,
            state,
        };
        self.waiting.insert(ticket, read);
    }

    /// Handles an advance of the VDL.
    pub(super) fn reach(&mut self, vdl: Vdl, now: Timestamp) {
        for read in self.waiting.values_mut() {
            if matches!(read.state, ReadState::Ahead { lsn, .. } if lsn <= vdl.lsn()) {
                read.state = ReadState::Due { at: now };
            }
        }
    }

    /// Refuses the reads that have waited too long for the VDL.
    pub(super) fn expire(&mut self, vdl: Vdl, now: Timestamp, outbox: &mut Outbox) {
        let is_over = |read: &WaitingRead| match read.state {
            ReadState::Ahead { until, .. } => until <= now,
            ReadState::Asked { .. } | ReadState::Due { .. } | ReadState::Unconfirmed => false,
        };
        for (_, read) in self.waiting.extract_if(.., |_, read| is_over(read)) {
            if let ReadState::Ahead { lsn, .. } = read.state {
                let error = PointError::NotReached { lsn, vdl };
                read.reply.send(Err(error.into()), outbox);
            }
        }
    }

    fn ticket(&mut self) -> Ticket {
        self.last = self.last.saturating_add(1);
        Ticket::new(self.last)
    }

    /// Returns the ticket of the confirmation to send now, if any. One is in flight at a time, and
    /// it covers all strict reads that arrived before it.
    pub(super) fn confirm(&mut self, now: Timestamp) -> Option<Ticket> {
        let is_open = |confirming: &Confirming| now < confirming.until;
        if self.confirming.as_ref().is_some_and(is_open) {
            return None;
        }
        let covered: Vec<Ticket> = self
            .waiting
            .iter()
            .filter(|(_, read)| matches!(read.state, ReadState::Unconfirmed))
            .map(|(ticket, _)| *ticket)
            .collect();
        self.confirming = None;
        if covered.is_empty() {
            return None;
        }
        let ticket = self.ticket();
        self.confirming = Some(Confirming { ticket, covered, until: now.after(READ_TIMEOUT) });
        Some(ticket)
    }

    /// Handles the confirmation with this `ticket`.
    pub(super) fn confirmed(&mut self, ticket: Ticket, now: Timestamp) {
        let Some(confirming) = self.confirming.take_if(|asked| asked.ticket == ticket) else {
            return;
        };
        for ticket in confirming.covered {
            if let Some(read) = self.waiting.get_mut(&ticket) {
                read.state = ReadState::Due { at: now };
            }
        }
    }

    /// Returns the reads to send now.
    pub(super) fn due(&mut self, now: Timestamp) -> Vec<(Ticket, PageId, Option<ReadPoint>)> {
        self.give_up_on_silent(now);
        let mut due = Vec::new();
        for (ticket, read) in &mut self.waiting {
            let is_due = match &mut read.state {
                ReadState::Asked { until, .. } if *until <= now => {
                    read.tried = SegmentSet::from_bits(read.tried.bits() | read.asked.bits());
                    read.asked = SegmentSet::EMPTY;
                    true
                }
                ReadState::Asked { hedge, .. } => {
                    // Hedge only once. After that, a response arrives or a segment is found to be
                    // silent.
                    hedge.take_if(|at| *at <= now).is_some() && self.latencies.spend()
                }
                ReadState::Due { at } => *at <= now,
                ReadState::Ahead { .. } | ReadState::Unconfirmed => false,
            };
            if is_due {
                due.push((*ticket, read.page, read.read_point));
            }
        }
        due
    }

    /// Retries the reads that were sent to a silent segment, including hedged ones, whose second
    /// segment may be the slow one.
    fn give_up_on_silent(&mut self, now: Timestamp) {
        for (group, segment) in self.latencies.fallen_silent(now) {
            let asked =
                |read: &&mut WaitingRead| read.group == Some(group) && read.asked.contains(segment);
            for read in self.waiting.values_mut().filter(asked) {
                read.give_up_on(segment, now);
                read.state = ReadState::Due { at: now };
            }
        }
    }

    /// Chooses among the `complete` segments of `group`: a fast one, and occasionally a slow one as
    /// a probe. Returns none if the read must wait, or all have been tried.
    pub(super) fn choose(
        &mut self,
        ticket: Ticket,
        group: PgId,
        complete: &[Position],
        now: Timestamp,
    ) -> Vec<Position> {
        let Some(read) = self.waiting.get_mut(&ticket) else { return Vec::new() };
        let others = SegmentSet::from_bits(read.asked.bits() | read.tried.bits());
        let fresh: Vec<Position> =
            complete.iter().filter(|position| !others.contains(**position)).copied().collect();
        let (preferred, probe) = self.latencies.preferred(group, &fresh, now);
        let turn = (read.page.get() / STRIPE_PAGES).checked_rem(preferred.len() as u64);
        let chosen = turn.and_then(|turn| preferred.get(usize::try_from(turn).ok()?)).copied();
        let Some(chosen) = chosen else {
            read.state = if read.asked.is_empty() {
                // Try all segments again after a pause.
                read.tried = SegmentSet::EMPTY;
                ReadState::Due { at: now.after(PAUSE) }
            } else {
                ReadState::Asked { hedge: None, until: now.after(READ_TIMEOUT) }
            };
            return Vec::new();
        };
        let is_first = others.is_empty();
        let hedge = is_first.then(|| now.after(self.latencies.hedge_after()));
        read.state = ReadState::Asked { hedge, until: now.after(READ_TIMEOUT) };
        read.group = Some(group);
        let probe = probe.map(|probe| (probe, Reason::Probe));
        let mut asked = Vec::new();
        for (segment, reason) in [(chosen, Reason::Read)].into_iter().chain(probe) {
            read.asked.insert(segment);
            self.latencies.asked((group, segment), ticket, reason, now);
            asked.push(segment);
        }
        asked
    }

    /// Handles a segment's refusal.
    pub(super) fn refused(&mut self, ticket: Ticket, from: (PgId, Position), now: Timestamp) {
        self.latencies.answered(from, ticket, now);
        if let Some(read) = self.waiting.get_mut(&ticket)
            && read.group == Some(from.0)
        {
            read.give_up_on(from.1, now);
        }
    }

    /// Records that a segment's copy of the page is damaged.
    pub(super) fn damaged(&mut self, ticket: Ticket, (group, segment): (PgId, Position)) {
        if let Some(read) = self.waiting.get_mut(&ticket).filter(|it| it.group == Some(group)) {
            read.damaged.insert(segment);
        }
    }

    /// Fails a read whose page has been damaged for a while on all `complete` segments, unless a
    /// member `is_away`: that one may come back with a copy.
    pub(super) fn fail_if_lost(
        &mut self,
        ticket: Ticket,
        (complete, is_away): (&[Position], bool),
        now: Timestamp,
        outbox: &mut Outbox,
    ) {
        let Some(read) = self.waiting.get_mut(&ticket) else { return };
        if is_away || complete.is_empty() || !complete.iter().all(|it| read.damaged.contains(*it)) {
            read.hopeless = None;
        } else if now.since(*read.hopeless.get_or_insert(now)) >= REPAIR_TIMEOUT
            && let Some(WaitingRead { page, reply, .. }) = self.waiting.remove(&ticket)
        {
            reply.send(Err(VolumeError::Damaged { page }), outbox);
        }
    }

    /// Retries the reads that were sent to a segment whose connection has closed.
    pub(super) fn lost(&mut self, (group, segment): (PgId, Position), now: Timestamp) {
        self.latencies.lost((group, segment));
        for read in self.waiting.values_mut().filter(|read| read.group == Some(group)) {
            read.give_up_on(segment, now);
        }
    }

    /// Handles the response to a read. The first valid one wins, and an invalid one counts as a
    /// refusal.
    pub(super) fn answer(
        &mut self,
        ticket: Ticket,
        page: PageId,
        (read_point, version, bytes): (ReadPoint, Option<Record>, Vec<u8>),
        from: (PgId, Position),
        now: Timestamp,
        outbox: &mut Outbox,
    ) {
        let is_right = |read: &WaitingRead| {
            read.page == page
                && read.group == Some(from.0)
                && (read.asked.contains(from.1) || read.tried.contains(from.1))
                && read.read_point.is_none_or(|asked| asked == read_point)
                && version
                    .is_none_or(|record| record.page == page && record.lsn <= read_point.lsn())
        };
        if !self.waiting.get(&ticket).is_some_and(is_right) {
            self.refused(ticket, from, now);
            return;
        }
        self.latencies.answered(from, ticket, now);
        if let Some(read) = self.waiting.remove(&ticket) {
            let lsn = version.map(|record| record.lsn);
            read.reply.send(Ok(PageVersion { page, read_point, lsn, bytes }), outbox);
        }
    }

    /// Answers a read of a page that has never been written.
    pub(super) fn answer_unwritten(
        &mut self,
        ticket: Ticket,
        read_point: ReadPoint,
        outbox: &mut Outbox,
    ) {
        if let Some(WaitingRead { page, reply, .. }) = self.waiting.remove(&ticket) {
            let (lsn, bytes) = (None, Vec::new());
            reply.send(Ok(PageVersion { page, read_point, lsn, bytes }), outbox);
        }
    }

    /// Drops a read without an answer, unless a segment may still respond to it.
    pub(super) fn drop_unless_asked(&mut self, ticket: Ticket) {
        if self.waiting.get(&ticket).is_some_and(|read| read.asked.is_empty()) {
            self.waiting.remove(&ticket);
        }
    }

    /// Fails every read.
    pub(super) fn fail(&mut self, error: VolumeError, outbox: &mut Outbox) {
        for read in std::mem::take(&mut self.waiting).into_values() {
            read.reply.send(Err(error), outbox);
        }
        self.confirming = None;
    }

    /// Returns whether a page that is being read may well be written next. Those of scans and of
    /// snapshots would only evict better delta bases.
    pub(super) fn may_precede_write(&self, ticket: Ticket) -> bool {
        self.waiting.get(&ticket).is_some_and(|read| read.read_point.is_none() && !read.is_scan)
    }

    /// Returns the lowest explicit read point of the reads in flight.
    pub(super) fn lowest(&self) -> Option<Lsn> {
        let named = self.waiting.values().filter_map(|read| read.read_point);
        named.map(ReadPoint::lsn).min()
    }

    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Returns what is known about the segments' latencies.
    pub(super) const fn latencies(&self) -> &Latencies {
        &self.latencies
    }

    /// Returns the next timer deadline, if any.
    pub(super) fn deadline(&self) -> Option<Timestamp> {
        let reads = self.waiting.values().filter_map(|read| match read.state {
            ReadState::Ahead { until, .. } => Some(until),
            ReadState::Asked { hedge, until } => {
                Some(hedge.map_or(until, |hedge| hedge.min(until)))
            }
            ReadState::Due { at } => Some(at),
            ReadState::Unconfirmed => None,
        });
        let silence = self.latencies.deadline().filter(|_| !self.waiting.is_empty());
        reads
            .chain(self.confirming.as_ref().map(|confirming| confirming.until))
            .chain(silence)
            .min()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::indexing_slicing, clippy::panic, clippy::unwrap_used)]

    use quorate_runtime::answer::Outcome;

    use super::*;

    const PAGE: PageId = PageId::new(5);

    const GROUP: PgId = PgId::new(0);

    fn at(milliseconds: u64) -> Timestamp {
        Timestamp::new(Duration::from_millis(milliseconds))
    }

    fn positions(count: usize) -> Vec<Position> {
        Position::first(count).collect()
    }

    type Answer = quorate_runtime::answer::Answer<Result<PageVersion, VolumeError>>;

    fn take(reads: &mut Reads, consistency: Consistency, now: Timestamp) -> Answer {
        let (reply, answer) = quorate_runtime::answer::answer();
        reads.take(PAGE, consistency, None, Reply::Waiter(reply), Vdl::ZERO, now);
        answer
    }

    /// A strict read must not use a confirmation that was issued before it arrived, which may be
    /// stale.
    #[test]
    fn a_strict_read_waits_for_a_later_confirmation() {
        let mut reads = Reads::default();
        let _early = take(&mut reads, Consistency::Strict, at(0));
        let first = reads.confirm(at(0)).unwrap();
        let _late = take(&mut reads, Consistency::Strict, at(1));
        assert_eq!(reads.confirm(at(1)), None);
        assert!(reads.due(at(1)).is_empty());

        reads.confirmed(first, at(2));
        assert_eq!(reads.due(at(2)).len(), 1);
        let second = reads.confirm(at(2)).unwrap();
        assert!(second > first);
        // The first answer again changes nothing.
        reads.confirmed(first, at(3));
        assert_eq!(reads.due(at(3)).len(), 1);
        reads.confirmed(second, at(3));
        assert_eq!(reads.due(at(3)).len(), 2);
    }

    /// An unanswered confirmation must be repeated, for all reads waiting by then.
    #[test]
    fn an_unanswered_confirmation_is_retried() {
        let mut reads = Reads::default();
        let _read = take(&mut reads, Consistency::Strict, at(0));
        let first = reads.confirm(at(0)).unwrap();
        let later = at(0).after(READ_TIMEOUT);
        let second = reads.confirm(later).unwrap();
        reads.confirmed(first, later);
        assert!(reads.due(later).is_empty());
        reads.confirmed(second, later);
        assert_eq!(reads.due(later).len(), 1);
    }

    /// A segment that refuses, or stays silent, must not be asked for ever while others are there.
    #[test]
    fn another_segment_is_asked_after_a_refusal_and_after_silence() {
        let mut reads = Reads::default();
        let _read = take(&mut reads, Consistency::Snapshot, at(0));
        let [(ticket, page, _)] = reads.due(at(0)).try_into().unwrap();
        assert_eq!(page, PAGE);
        let mut asked = SegmentSet::EMPTY;
        let mut now = at(0);
        for attempt in 0..3 {
            let [chosen] = reads.choose(ticket, GROUP, &positions(3), now)[..] else { panic!() };
            asked.insert(chosen);
            assert_eq!(reads.due(now), []);
            if attempt % 2 == 0 {
                reads.refused(ticket, (GROUP, chosen), now);
            } else {
                now = now.after(READ_TIMEOUT);
            }
            assert_eq!(reads.due(now).len(), 1);
        }
        assert_eq!(asked.len(), 3);
        // All have failed: after a pause, all are tried again.
        assert_eq!(reads.choose(ticket, GROUP, &positions(3), now), []);
        assert_eq!(reads.due(now), []);
        assert_eq!(reads.choose(ticket, GROUP, &positions(3), now.after(PAUSE)).len(), 1);
    }

    /// A slow read must be sent to a second segment, once. The first response wins, and the other
    /// is ignored.
    #[test]
    fn a_slow_read_is_hedged() {
        let mut reads = Reads::default();
        for _ in 0..40 {
            reads.latencies.earn();
        }
        let answer = take(&mut reads, Consistency::Snapshot, at(0));
        let [(ticket, ..)] = reads.due(at(0)).try_into().unwrap();
        let first = reads.choose(ticket, GROUP, &positions(3), at(0));
        let hedge = reads.deadline().unwrap();
        assert!(hedge < at(0).after(READ_TIMEOUT));
        assert_eq!(reads.due(hedge).len(), 1);
        let second = reads.choose(ticket, GROUP, &positions(3), hedge);
        assert_ne!(first, second);
        assert_eq!(reads.due(hedge), [], "once");
        assert_eq!(reads.latencies().hedges(), 1);
        // One refusal is no reason to ask a third one while the second may answer.
        reads.refused(ticket, (GROUP, second[0]), hedge);
        assert_eq!(reads.due(hedge), []);
        let point = ReadPoint::at(Vdl::ZERO);
        let outbox = &mut Outbox::default();
        for from in [first[0], second[0]] {
            let bytes = (point, None, Vec::new());
            reads.answer(ticket, PAGE, bytes, (GROUP, from), hedge, outbox);
        }
        assert!(matches!(answer.take(), Outcome::Given(Ok(_))));
        assert_eq!(reads.len(), 0);
    }

    /// A scan must use all segments, and each only for its own stripes.
    #[test]
    fn adjacent_pages_are_read_from_one_segment() {
        let mut reads = Reads::default();
        for page in (0..6 * STRIPE_PAGES).map(PageId::new) {
            let reply = Reply::Waiter(quorate_runtime::answer::answer().0);
            reads.take(page, Consistency::Snapshot, None, reply, Vdl::ZERO, at(0));
        }
        let due = reads.due(at(0));
        let (first, last) = (due[0].0, due[due.len() - 1].0);
        assert!(reads.may_precede_write(first) && !reads.may_precede_write(last));
        let mut chosen: Vec<Position> =
            due.iter().flat_map(|it| reads.choose(it.0, GROUP, &positions(6), at(0))).collect();
        chosen.dedup();
        assert_eq!(chosen, positions(6));
    }

    /// The response to another request must not be accepted.
    #[test]
    fn a_response_for_another_page_is_rejected() {
        let mut reads = Reads::default();
        let answer = take(&mut reads, Consistency::Snapshot, at(0));
        let [(ticket, ..)] = reads.due(at(0)).try_into().unwrap();
        let point = ReadPoint::at(Vdl::ZERO);
        let (unasked, outbox) = (PageId::new(6), &mut Outbox::default());
        let from = |reads: &mut Reads| {
            let chosen = reads.choose(ticket, GROUP, &positions(6), at(0));
            (GROUP, chosen.first().copied().unwrap())
        };
        let first = from(&mut reads);
        reads.answer(ticket, unasked, (point, None, Vec::new()), first, at(0), outbox);
        assert_eq!(reads.due(at(0)).len(), 1);
        let second = from(&mut reads);
        // Nor may a response from a segment that was not asked.
        let others = positions(6).into_iter().map(|position| (GROUP, position));
        let stranger = others.clone().find(|other| ![first, second].contains(other)).unwrap();
        reads.answer(ticket, PAGE, (point, None, Vec::new()), stranger, at(0), outbox);
        assert_eq!(reads.len(), 1);
        reads.answer(ticket, PAGE, (point, None, Vec::new()), second, at(0), outbox);
        assert!(matches!(answer.take(), Outcome::Given(Ok(version)) if version.lsn.is_none()));
        assert_eq!(reads.len(), 0);
    }

    /// A read that waits for an LSN must neither be asked for before the VDL is there nor wait
    /// for ever.
    #[test]
    fn a_read_waits_for_its_lsn_until_a_timeout() {
        let vdl =
            |lsn: u64| -> Vdl { quorate_wire::wire::decode_value(&lsn.to_le_bytes()).unwrap() };
        let (mut reads, mut outbox) = (Reads::default(), Outbox::default());
        let _read = take(&mut reads, Consistency::AtLeast(Lsn::new(3)), at(0));
        reads.reach(vdl(2), at(1));
        assert_eq!(reads.due(at(1)), []);
        reads.reach(vdl(3), at(2));
        assert_eq!(reads.due(at(2)).len(), 1);

        let answer = take(&mut reads, Consistency::AtLeast(Lsn::new(9)), at(2));
        reads.expire(vdl(3), at(3), &mut outbox);
        assert_eq!(answer.take(), Outcome::NotYet, "it has only just begun to wait");
        reads.expire(vdl(3), at(2).after(REACH_MAX), &mut outbox);
        let error = PointError::NotReached { lsn: Lsn::new(9), vdl: vdl(3) };
        assert_eq!(answer.take(), Outcome::Given(Err(error.into())));
        assert_eq!(reads.len(), 1);
    }
}
