//! The primary region's side of a session.

use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use quorate_core::global::{Plan, RegionRefusal, Term};
use quorate_core::id::RegionId;
use quorate_core::lsn::Lsn;
use quorate_core::page_set::PageSet;
use quorate_core::rules::Sound;
use quorate_fs::layout::SUPERBLOCK;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_volume::volume::{Subscriber, VolumeError};
use quorate_wire::consistency::Consistency;

use crate::channels::{Channels, Destination};
use crate::link::{self, HEARTBEAT, Message, Reader, UNEXPECTED, Writer};
use crate::outbox::{Outbox, Work};
use crate::{LocalRegion, RegionError, Result};

/// How often an idle session checks for a new notice.
const NOTICE_INTERVAL: Duration = Duration::from_millis(50);

/// The primary's process, as a session sees it.
pub trait SessionHost: Sync {
    /// Takes the other region's progress: when it follows, and after each write and heartbeat.
    fn report(&self, progress: SessionProgress);

    /// Returns the text for the other region's process. It is sent whenever it has changed.
    fn notice(&self) -> Arc<str>;

    /// Returns where the other region's channels end, if it may open any.
    fn destination(&self) -> Option<Destination>;
}

/// What the primary knows about a secondary region.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct SessionProgress {
    /// That region.
    pub region: RegionId,
    /// A failover to it keeps every write up to this LSN of the primary's volume.
    pub reached: Option<Lsn>,
    /// The primary's VDL.
    pub durable: Lsn,
    /// The number of pages that are left to copy.
    pub missing_pages: u64,
    /// The bytes that this session has sent, after compression.
    pub sent_bytes: u64,
}

impl LocalRegion {
    /// Replicates to the region at the other end of `stream`. Returns once it has taken over.
    /// It first reports the last LSN that the other region has `kept`.
    ///
    /// # Errors
    /// If the session ends in any other way. The caller may start another.
    pub fn send(
        &self,
        stream: UnixStream,
        host: &dyn SessionHost,
        kept: &dyn Fn(Lsn),
    ) -> Result<()> {
        let outbox = self.storage.volume.subscribe(self.storage.epoch, Outbox::new);
        let outbox = outbox.ok_or(VolumeError::Closed)?;
        let offer = self.current.lock().machine.offer(outbox.backlog().0);
        let offer = offer.ok_or(RegionRefusal::WrongRole)?;
        let (term, (mut reader, writer)) = (offer.term(), link::open(stream)?);
        writer.send(&Message::Offer(offer))?;
        let sink = writer.sink();
        let report = |region, reached| {
            let ((durable, missing_pages), sent_bytes) = (outbox.backlog(), sink.sent_bytes());
            host.report(SessionProgress { region, reached, durable, missing_pages, sent_bytes });
        };
        let region = link::keep_alive(&writer, || {
            let (region, plan, mut differing) = receive_plan(&mut reader)?;
            kept(plan.source);
            // Listing the changes of a large volume takes long, and must not look like an outage.
            report(region, None);
            let is_needed = |record: &_| plan.needs_of_source(Sound, record);
            differing.merge(&self.storage.changes(plan.source, is_needed)?);
            outbox.begin(&differing);
            Ok::<_, RegionError>(region)
        })?;
        reader.channels = Some(Channels::new(writer.sink(), host.destination()));
        thread::scope(|scope| {
            let reports = scope.spawn(|| {
                let outcome = receive_reports(reader, term, &|reached| report(region, reached));
                outbox.close();
                outcome
            });
            let sent = self.stream(writer, (term, region), &outbox, host);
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
        host: &dyn SessionHost,
    ) -> Result<()> {
        let (mut has_sent, mut notice, mut heartbeat) = (false, Arc::default(), Clock::start());
        loop {
            let next = host.notice();
            if next != notice {
                writer.send(&Message::Notice(next.to_string()))?;
                notice = next;
            }
            let work = outbox.next(std::mem::take(&mut has_sent));
            // This follows the work: after a change of role, that may be another region's pages.
            let handover = {
                let current = self.current.lock();
                (current.machine.term() == Some(term)).ok_or(RegionError::Replaced)?;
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
                    if !outbox.wait(lsn, NOTICE_INTERVAL)
                        && heartbeat.now() >= Timestamp::new(HEARTBEAT)
                    {
                        writer.send(&Message::Heartbeat)?;
                        heartbeat = Clock::start();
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
fn receive_reports(mut reader: Reader, term: Term, report: &dyn Fn(Option<Lsn>)) -> Result<()> {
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
        report(reached);
    }
}
