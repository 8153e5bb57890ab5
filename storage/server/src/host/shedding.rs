//! Reserves and reclaims the memory that a lagging segment needs to catch up.
//!
//! A segment collects no garbage above its SCL. The records above a hole therefore only accumulate,
//! and so do the parts of a base that its peers advance faster than it can copy them. Once these
//! fill the available room, the records that would close the hole are refused.
//!
//! Such records can safely be dropped: a segment acknowledges only its SCL, and a segment set back
//! by a damaged log has no vote until it has caught up. It keeps the records that a seal response
//! names. The result is the state of a segment that lost some messages and restarted. Its earlier
//! pulls listed the dropped records as held, so no response to those pulls may reach it.

use std::collections::BTreeSet;

use quorate_core::image::SegmentImage;
use quorate_core::lsn::Lsn;
use quorate_core::message::Peer;
use quorate_core::record::Record;
use quorate_core::rules::Rules;
use quorate_core::segment::Segment;
use quorate_runtime::disk::ReadError;
use quorate_runtime::env::LogFile;
use quorate_runtime::recording::Entry;
use quorate_wire::payload::delta::{self, Found};

use super::{HostError, SegmentHost, unreadable};

/// A writer's records above a hole must leave this multiple of their number free for records from
/// peers.
const ROOM_LEFT: u64 = 3;

impl<L: LogFile, R: Rules> SegmentHost<L, R> {
    /// Returns whether there is no room for these records.
    pub(super) fn lacks_room(&self, from: Peer, records: &[Record]) -> bool {
        // The state machine enforces the record limit, but does not count the dropped records.
        let more = || records.len().saturating_add(self.log.waiting().count()) as u64;
        if self.forgotten > 0 && more() > self.log_room() {
            return true;
        }
        if matches!(from, Peer::Segment(_)) {
            return self.memory.is_exhausted();
        }
        self.memory.is_full() || records.first().is_some_and(|it| self.would_crowd_out(it.lsn))
    }

    /// Returns whether a writer's records, from `first` on, would take room that is needed to fill
    /// a hole under them.
    fn would_crowd_out(&self, first: Lsn) -> bool {
        let durable = self.segment.durable();
        let lowest = || durable.records().above(durable.scl().lsn()).next();
        self.has_hole()
            && lowest().is_some_and(|lowest| lowest.lsn < first)
            && self.above_hole().saturating_mul(ROOM_LEFT) > self.memory.room().min(self.log_room())
    }

    /// Returns whether more records lie above a hole than fit in one pull response.
    pub(crate) fn is_far_behind(&self) -> bool {
        self.has_hole() && self.above_hole() > self.named_max() as u64
    }

    /// Returns whether those records leave no room for the next pull response.
    pub(crate) fn is_stuck(&self) -> bool {
        (self.memory.is_exhausted() || self.log_room() < self.named_max() as u64)
            && self.is_far_behind()
    }

    /// Returns whether no write and no checkpoint is in progress.
    pub(crate) fn is_idle(&self) -> bool {
        self.submitted() == self.settled() && self.can_reopen()
    }

    fn above_hole(&self) -> u64 {
        let durable = self.segment.durable();
        let records = durable.records();
        records.len().saturating_sub(records.count_up_to(durable.scl().lsn())) as u64
    }

    /// Returns how many more records a log may have.
    pub(crate) fn log_room(&self) -> u64 {
        let durable = self.segment.durable();
        let most = u64::from(durable.geometry().limits().log_records_max);
        most.saturating_sub(durable.records().len() as u64).saturating_sub(self.forgotten)
    }

    /// Drops the records above a hole, and starts the checkpoint that makes this durable. Returns
    /// whether it dropped any; it drops none while writes are pending. Afterwards no response to an
    /// earlier pull may be delivered to the segment.
    ///
    /// # Errors
    /// [`HostError`] if a recording cannot read the page store.
    pub(crate) fn shed(&mut self) -> Result<bool, HostError> {
        if !self.is_idle() || !self.has_hole() {
            return Ok(false);
        }
        let Some(needed) = self.needed_above_hole() else { return Ok(false) };
        let forgotten = self.above_hole().saturating_sub(needed.len() as u64);
        if forgotten == 0 {
            return Ok(false);
        }
        let durable = self.segment.durable();
        let aside = durable.aside().map(|aside| aside.records.clone()).unwrap_or_default();
        let (scl, records) = (durable.scl().lsn(), durable.records());
        let is_kept = |lsn: Lsn| lsn <= scl || needed.contains(&lsn);
        let kept = records.iter().filter(|record| is_kept(record.lsn)).copied().collect();
        let image = SegmentImage::restore(durable.checkpoint(), kept, aside)?;
        self.log.retain(|lsn| is_kept(lsn) || records.get(lsn).is_none());
        if let Some((_, steps)) = &mut self.recorded {
            let whole = self.log.split(&image).whole().map_err(unreadable)?;
            steps.push(Entry::started(self.rules, self.log.identity().position, &whole));
        }
        self.segment = Segment::recover_under(self.rules, image);
        self.start_checkpoint(0);
        self.forgotten = self.forgotten.saturating_add(forgotten);
        Ok(true)
    }

    /// Returns the records above the SCL that a seal response names, and the delta bases of those
    /// and of the records set aside by a backtrack. Returns `None` after an I/O error.
    fn needed_above_hole(&self) -> Option<BTreeSet<Lsn>> {
        let durable = self.segment.durable();
        let (records, aside) = (durable.records(), durable.aside());
        let vdl = aside.map_or(durable.vdl(), |aside| aside.vdl.min(durable.vdl())).lsn();
        let named = records.up_to(vdl).next_back().into_iter().chain(records.above(vdl));
        let mut open: Vec<&Record> = named.collect();
        for record in aside.iter().flat_map(|aside| &aside.records) {
            open.extend(records.get(self.builds_on(record)?));
        }
        let mut needed = BTreeSet::new();
        while let Some(record) = open.pop() {
            if record.lsn > durable.scl().lsn() && needed.insert(record.lsn) {
                open.extend(records.get(self.builds_on(record)?));
            }
        }
        Some(needed)
    }

    /// Returns the LSN of the delta base of `record`, zero if it has none, or `None` after an I/O
    /// error.
    fn builds_on(&self, record: &Record) -> Option<Lsn> {
        match self.log.delta_length(record.lsn).map(|_| self.log.read_kept(record)) {
            Some(Ok(Found::Delta(bytes))) => delta::base(&bytes),
            Some(Err(ReadError::Io(_))) => None,
            // A damaged record needs no base: a peer's full image repairs it.
            Some(Ok(Found::Image(_)) | Err(_)) | None => Some(Lsn::ZERO),
        }
    }
}
