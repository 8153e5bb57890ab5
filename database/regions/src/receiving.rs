//! A secondary region's side of a session.

use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;

use parking_lot::MutexGuard;
use quorate_core::global::{Admission, Batch, Handover, Offer, Plan, Progress};
use quorate_core::id::PageId;
use quorate_core::page_set::PageSet;
use quorate_core::rules::Sound;
use quorate_fs::layout::SUPERBLOCK;
use quorate_volume::volume::PageImage;

use crate::channels::Channels;
use crate::link::{self, HEARTBEAT, Image, Incoming, Message, UNEXPECTED, Writer};
use crate::outbox::BATCH_PAGES_MAX;
use crate::region::Current;
use crate::{LocalRegion, RegionError, RegionHost, Result};

/// The most batches that wait for the write in progress.
const WAITING_MAX: usize = 16;

/// The most page numbers in one message.
const CHANGED_MAX: usize = 1 << 16;

/// How a session has ended without an error.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Received {
    /// A switchover has made this region the primary.
    TookOver,
    /// This region is a primary, and the other has a higher generation. The caller must stop all
    /// other writes to the volume, and pass this offer to [`LocalRegion::step_down`].
    Superseded(Offer),
    /// The other region has only asked a question.
    Answered,
}

/// What a secondary region's process knows about the primary's.
#[derive(Clone, Debug)]
pub struct Upstream {
    /// Its latest [notice](crate::SessionHost::notice).
    pub notice: String,
    /// Whether this region has been consistent in this session.
    pub has_caught_up: bool,
    /// The connections to its [sockets](crate::SessionHost::destination).
    pub channels: Arc<Channels>,
}

impl LocalRegion {
    /// Follows the primary region at the end of `stream`, and calls `observe` with each change
    /// of what is known about it. This ends any earlier session. `host` answers a question
    /// that comes in place of a session, and saves commits of which this region has the only copy.
    ///
    /// # Errors
    /// If this region refuses, or the session fails. The primary may start another.
    pub fn receive(
        &self,
        stream: UnixStream,
        observe: &dyn Fn(&Upstream),
        host: &dyn RegionHost,
    ) -> Result<Received> {
        let (mut reader, writer) = link::open(stream)?;
        let first = reader.message()?;
        if let Message::Notice(question) = &first {
            writer.send(&Message::Notice(link::keep_alive(&writer, || host.answer(question))))?;
            return Ok(Received::Answered);
        }
        let Message::Offer(offer) = first else { return Err(UNEXPECTED) };
        let outcome = link::keep_alive(&writer, || self.follow(&offer, host));
        let Some((session, plan, changed)) = tell_refusal(&writer, outcome)? else {
            return Ok(Received::Superseded(offer));
        };
        let changed: Vec<PageId> = changed.iter().collect();
        for pages in changed.chunks(CHANGED_MAX) {
            writer.send(&Message::Changed(pages.to_vec()))?;
        }
        writer.send(&Message::Follow(self.id, plan))?;
        let channels = Channels::new(writer.sink(), None);
        reader.channels = Some(Arc::clone(&channels));
        let upstream = Upstream { notice: String::new(), has_caught_up: false, channels };
        let (decoded, incoming) = mpsc::sync_channel(WAITING_MAX);
        thread::scope(|scope| {
            scope.spawn(move || {
                loop {
                    let next = reader.receive();
                    let has_failed = next.is_err();
                    if decoded.send(next).is_err() || has_failed {
                        return;
                    }
                }
            });
            // Dropping the writer and the channel ends that thread.
            let (writer, incoming) = (writer, incoming);
            let outcome = self.apply_all(session, &incoming, &writer, (upstream, observe));
            tell_refusal(&writer, outcome)
        })
    }

    /// Makes this region a secondary of the one that made `offer`. A failover back to this region
    /// before it has caught up restores what it has now.
    ///
    /// # Errors
    /// If this region need not step down for that offer, or the volume fails.
    pub fn step_down(&self, offer: &Offer) -> Result<()> {
        self.step_down_locked(&mut self.current.lock(), offer)
    }

    fn step_down_locked(&self, current: &mut Current, offer: &Offer) -> Result<()> {
        let state = current.machine.step_down(offer, self.storage.volume.vdl())?;
        // It is unknown since when the new primary has had commits that this region lacks.
        self.store(current, Vec::new(), state, None)
    }

    /// Returns the new session's number and plan, and the pages that this region has changed.
    /// Returns `None` if this region is a primary that must step down first.
    fn follow(&self, offer: &Offer, host: &dyn RegionHost) -> Result<Option<(u64, Plan, PageSet)>> {
        let mut current = self.lock_for(offer, host)?;
        if current.machine.admit(offer)? == Admission::StepDown {
            if current.machine.is_writable() {
                return Ok(None);
            }
            self.step_down_locked(&mut current, offer)?;
        }
        let plan = current.machine.follow(offer, self.storage.volume.vdl())?;
        current.session += 1;
        let session = current.session;
        // A promotion must not wait for the scan. It would end this session.
        drop(current);
        let changed = self.storage.changes(plan.target, |it| plan.needs_of_target(Sound, it))?;
        Ok(Some((session, plan, changed)))
    }

    fn apply_all(
        &self,
        session: u64,
        incoming: &Receiver<Result<Incoming>>,
        writer: &Writer,
        (mut upstream, observe): (Upstream, &dyn Fn(&Upstream)),
    ) -> Result<Received> {
        let mut held = None;
        loop {
            let next = match held.take().map_or_else(|| incoming.recv_timeout(HEARTBEAT), Ok) {
                Ok(next) => next?,
                Err(RecvTimeoutError::Timeout) => Incoming::Message(Message::Heartbeat),
                Err(RecvTimeoutError::Disconnected) => return Err(RegionError::Replaced),
            };
            match next {
                Incoming::Batch(mut batch, mut time) => {
                    // What has arrived during the last write shares the next one.
                    while batch.pages.len() < BATCH_PAGES_MAX && held.is_none() {
                        match incoming.try_recv() {
                            Ok(Ok(Incoming::Batch(next, at)))
                                if next.pages.len() <= BATCH_PAGES_MAX =>
                            {
                                batch.append(next);
                                time = at;
                            }
                            Ok(other) => held = Some(other),
                            Err(_) => break,
                        }
                    }
                    let is_consistent = matches!(batch.progress, Progress::At(_));
                    self.apply(session, batch, time)?;
                    if is_consistent && !std::mem::replace(&mut upstream.has_caught_up, true) {
                        observe(&upstream);
                    }
                    let position = self.status().position;
                    writer.send(
                        &position.map_or(Message::Heartbeat, |(it, _)| Message::Reached(it)),
                    )?;
                }
                Incoming::Message(Message::Handover(handover)) => {
                    self.take_over(session, handover)?;
                    // The old primary also learns it from this region's offer.
                    let _ = writer.send(&Message::TookOver);
                    return Ok(Received::TookOver);
                }
                Incoming::Message(Message::Notice(notice)) => {
                    drop(self.session(session)?);
                    upstream.notice = notice;
                    observe(&upstream);
                }
                Incoming::Message(Message::Heartbeat) => {
                    drop(self.session(session)?);
                    writer.send(&Message::Heartbeat)?;
                }
                Incoming::Message(_) => return Err(UNEXPECTED),
            }
        }
    }

    fn apply(
        &self,
        session: u64,
        Batch { pages, progress }: Batch<Image>,
        time: i64,
    ) -> Result<()> {
        if pages.contains_key(&SUPERBLOCK) {
            return Err(RegionError::Protocol("the page of this region's own state"));
        }
        let image = |(page, image)| PageImage { page, bytes: Arc::unwrap_or_clone(image) };
        let pages = pages.into_iter().map(image).collect();
        let mut current = self.session(session)?;
        let time = if matches!(progress, Progress::At(_)) { Some(time) } else { current.time };
        let state = current.machine.apply(progress)?;
        self.store(&mut current, pages, state, time)
    }

    fn take_over(&self, session: u64, handover: Handover) -> Result<()> {
        let mut current = self.session(session)?;
        let state = current.machine.take_over(handover)?;
        self.store(&mut current, Vec::new(), state, None)
    }

    /// Locks the region, unless `session` has been ended.
    fn session(&self, session: u64) -> Result<MutexGuard<'_, Current>> {
        Some(self.current.lock()).filter(|it| it.session == session).ok_or(RegionError::Replaced)
    }
}

/// Passes a refusal on to the other region too.
fn tell_refusal<T>(writer: &Writer, outcome: Result<T>) -> Result<T> {
    if let Err(RegionError::Refused(refusal)) = outcome {
        let _ = writer.send(&Message::Refused(refusal));
    }
    outcome
}
