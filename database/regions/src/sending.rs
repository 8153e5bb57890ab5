//! The primary region's side of a session.

use std::os::unix::net::UnixStream;
use std::thread;

use quorate_core::global::{Plan, RegionRefusal, Term};
use quorate_core::id::RegionId;
use quorate_core::lsn::Lsn;
use quorate_core::page_set::PageSet;
use quorate_core::rules::Sound;
use quorate_fs::layout::SUPERBLOCK;
use quorate_volume::volume::{Subscriber, VolumeError};
use quorate_wire::consistency::Consistency;

use crate::link::{self, HEARTBEAT, Message, Reader, UNEXPECTED, Writer};
use crate::outbox::{Outbox, Work};
use crate::{LocalRegion, RegionError, Result, lock};

/// What the primary knows about a secondary region.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct SessionProgress {
    /// That region.
    pub region: RegionId,
    /// A failover to it keeps every write up to this LSN of the primary's volume.
    pub reached: Option<Lsn>,
    /// The primary's VDL.
    pub durable: Lsn,
    /// The number of pages that are left to copy.
    pub missing_pages: u64,
}

impl LocalRegion {
    /// Replicates to the region at the other end of `stream`, and passes its progress to `report`
    /// after each of its writes and heartbeats. Returns once that region has taken over.
    ///
    /// # Errors
    /// If the session ends in any other way. The caller may start another.
    pub fn send(
        &self,
        stream: UnixStream,
        report: &(dyn Fn(SessionProgress) + Sync),
    ) -> Result<()> {
        let outbox = self.storage.volume.subscribe(self.storage.epoch, Outbox::new);
        let outbox = outbox.ok_or(VolumeError::Closed)?;
        let offer = lock(&self.current).machine.offer(outbox.backlog().0);
        let offer = offer.ok_or(RegionRefusal::WrongRole)?;
        let (term, (mut reader, mut writer)) = (offer.term(), link::open(stream)?);
        writer.send(&Message::Offer(offer))?;
        let region = link::keep_alive(&mut writer, || {
            let (region, plan, mut differing) = receive_plan(&mut reader)?;
            let is_needed = |record: &_| plan.needs_of_source(Sound, record);
            differing.merge(&self.storage.changes(plan.source, is_needed)?);
            outbox.begin(&differing);
            Ok::<_, RegionError>(region)
        })?;
        thread::scope(|scope| {
            let reports = scope.spawn(|| {
                let outcome = receive_reports(reader, (term, region), &outbox, report);
                outbox.close();
                outcome
            });
            let sent = self.stream(writer, (term, region), &outbox);
            let received = reports.join().unwrap_or(Err(RegionError::Replaced));
            // Each half ends the other by closing the connection, so this prefers the real cause.
            match (sent, received) {
                (_, Ok(())) => Ok(()),
                (Ok(()) | Err(RegionError::Link(_)), Err(error)) | (Err(error), Err(_)) => {
                    Err(error)
                }
            }
        })
    }

    /// Sends until the outbox is closed.
    fn stream(
        &self,
        mut writer: Writer,
        (term, to): (Term, RegionId),
        outbox: &Outbox,
    ) -> Result<()> {
        let mut has_sent = false;
        loop {
            let work = outbox.next(std::mem::take(&mut has_sent));
            // This follows the work: after a change of role, that may be another region's pages.
            let handover = {
                let current = lock(&self.current);
                (current.machine.term() == Some(term))
                    .then_some(())
                    .ok_or(RegionError::Replaced)?;
                current.machine.handover().filter(|handover| handover.to == to)
            };
            match work {
                Work::Send(batch, time) => {
                    writer.send_batch(batch, time)?;
                    has_sent = true;
                }
                Work::Copy(pages) => outbox.copy(self.storage.read(&pages, Consistency::Snapshot)?),
                Work::Idle(lsn) => {
                    if let Some(handover) = handover.filter(|handover| handover.lsn <= lsn) {
                        writer.send(&Message::Handover(handover))?;
                    }
                    if !outbox.wait(lsn, HEARTBEAT) {
                        writer.send(&Message::Heartbeat)?;
                    }
                }
                Work::Closed => return Ok(()),
            }
        }
    }
}

/// Returns the target region, its plan, and the pages that it has changed.
fn receive_plan(reader: &mut Reader) -> Result<(RegionId, Plan, PageSet)> {
    let mut changed = PageSet::default();
    loop {
        let message = reader.message()?;
        if let Message::Follow(region, plan) = message {
            return Ok((region, plan, changed));
        }
        let Message::Changed(pages) = message else { return Err(UNEXPECTED) };
        changed.extend(pages.into_iter().filter(|page| *page != SUPERBLOCK));
    }
}

/// Returns when the target has taken over.
fn receive_reports(
    mut reader: Reader,
    (term, region): (Term, RegionId),
    outbox: &Outbox,
    report: &dyn Fn(SessionProgress),
) -> Result<()> {
    let mut reached = None;
    loop {
        match reader.receive()? {
            link::Incoming::Message(Message::Heartbeat) => {}
            // An LSN of another term says nothing about this one (pitfall 61).
            link::Incoming::Message(Message::Reached(point)) => {
                reached = reached.max((point.term == term).then_some(point.lsn));
            }
            link::Incoming::Message(Message::TookOver) => return Ok(()),
            link::Incoming::Message(Message::Refused(why)) => {
                return Err(RegionError::RefusedByPeer(why));
            }
            link::Incoming::Message(_) | link::Incoming::Batch(..) => return Err(UNEXPECTED),
        }
        let (durable, missing_pages) = outbox.backlog();
        report(SessionProgress { region, reached, durable, missing_pages });
    }
}
