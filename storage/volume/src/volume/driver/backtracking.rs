//! Backtracks a volume to an earlier point of its log, or undoes a backtrack.
//!
//! The writer locates the point, and the same process opens the next epoch there. Clients wait as
//! in a takeover, and requests in flight fail with an error.
//!
//! A point that a client pins is located in the same way, but the volume is unchanged.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_core::effect::{CommandRefusal, WriterInput};
use quorate_core::epoch::VolumeEpoch;
use quorate_core::geometry::VolumeGeometry;
use quorate_core::id::Ticket;
use quorate_core::lsn::Lsn;
use quorate_core::membership::Membership;
use quorate_core::recovery::Backtrack;
use quorate_core::rules::Rules;
use quorate_core::writer::Writer;
use quorate_runtime::answer::answer;
use quorate_runtime::clock::Timestamp;
use quorate_runtime::env::{Environment, Token};
use quorate_wire::wire::client::{Answer, ClientReply};

use super::super::append_batcher::AppendBatcher;
use super::super::images::InFlightPayloads;
use super::super::recovery::Recovery;
use super::super::reply::Reply;
use super::super::{Opened, VolumeError};
use super::readers::Leases;
use super::{Phase, VolumeDriver};

/// The timeout for locating a point.
const LOCATE_MAX: Duration = Duration::from_secs(5);

/// The retry interval, which is longer than a round trip. A segment that lacked records may have
/// them by then.
const LOCATE_AGAIN: Duration = Duration::from_millis(500);

/// What a point is located for.
#[derive(Debug)]
enum Purpose {
    /// A backtrack.
    Go(Reply<Opened>),
    /// Pins, which are located one at a time. The current point is that of the first request.
    Pin(VecDeque<Asked>),
}

/// A client's request to pin an earlier point.
#[derive(Debug)]
struct Asked {
    target: Lsn,
    client: Token,
    ticket: Ticket,
}

/// A backtrack or a pin in progress.
#[derive(Debug)]
pub(super) struct PendingLocate {
    target: Lsn,
    purpose: Purpose,
    /// The ticket of the last locate request.
    asked: Ticket,
    again: Timestamp,
    until: Timestamp,
    /// The target, once it has been located.
    located: Option<Backtrack>,
    /// The volume opened at its end instead, because another writer opened it first.
    is_superseded: bool,
}

impl PendingLocate {
    /// Returns the time of the next retry, while the point is being located.
    pub(super) const fn deadline(&self) -> Option<Timestamp> {
        match self.located {
            None => Some(self.again),
            Some(_) => None,
        }
    }
}

impl<E: Environment, R: Rules> VolumeDriver<E, R> {
    /// Handles a command to backtrack to `target`.
    pub(super) fn take_backtrack(&mut self, target: Lsn, reply: Reply<Opened>) {
        if let Some(PendingLocate { purpose: Purpose::Pin(_), .. }) = &self.going {
            self.end_going(Err(VolumeError::WentElsewhere));
        }
        let refusal = self.over().or(self.going.is_some().then_some(VolumeError::WentElsewhere));
        // A backtrack closes the volume and opens it again. With a full history it would stay
        // closed for good.
        match refusal.or(self.has_filled_history().then_some(VolumeError::HistoryFull)) {
            Some(error) => reply.send(Err(error), &mut self.outbox),
            None => self.locate(target, Purpose::Go(reply)),
        }
    }

    /// Returns whether this writer's opening took the last range of the history.
    fn has_filled_history(&self) -> bool {
        self.writer.as_ref().is_some_and(|writer| {
            let ranges_max = writer.geometry().limits().history_ranges_max as usize;
            writer.history().is_some_and(|history| history.ranges().len() >= ranges_max)
        })
    }

    /// Handles a client's request to pin `target`.
    pub(super) fn take_pin(&mut self, target: Lsn, client: Token, ticket: Ticket) {
        let asked = Asked { target, client, ticket };
        if let Some(PendingLocate { purpose: Purpose::Pin(all), .. }) = &mut self.going {
            return all.push_back(asked);
        }
        match self.over().or(self.going.is_some().then_some(VolumeError::WentElsewhere)) {
            Some(error) => self.answer_pin(&asked, Answer::Refused(error.into())),
            None => self.locate(target, Purpose::Pin(VecDeque::from([asked]))),
        }
    }

    /// Answers the first pin request, and starts on the next.
    fn next_pin(&mut self, mut all: VecDeque<Asked>, answer: Answer) {
        if let Some(asked) = all.pop_front() {
            self.answer_pin(&asked, answer);
        }
        if let Some(Asked { target, .. }) = all.front() {
            self.locate(*target, Purpose::Pin(all));
        }
    }

    fn answer_pin(&mut self, Asked { client, ticket, .. }: &Asked, answer: Answer) {
        let reply = ClientReply { ticket: *ticket, answer };
        self.outbox.replies.push((*client, reply, Vec::new()));
    }

    fn locate(&mut self, target: Lsn, purpose: Purpose) {
        let now = self.env.now();
        self.going = Some(PendingLocate {
            target,
            purpose,
            asked: Ticket::new(self.located),
            again: now,
            until: now.after(LOCATE_MAX),
            located: None,
            is_superseded: false,
        });
        self.tick_going(now);
    }

    /// Asks the segments for the point until they have all located it.
    pub(super) fn tick_going(&mut self, now: Timestamp) {
        let Some(going) = &mut self.going else { return };
        if going.located.is_some() || going.again > now {
            return;
        }
        if going.until <= now {
            return self.refuse_target(VolumeError::NotLocated);
        }
        going.again = now.after(LOCATE_AGAIN);
        self.located = self.located.saturating_add(1);
        let (ticket, target) = (Ticket::new(self.located), going.target);
        going.asked = ticket;
        self.step(WriterInput::Locate { ticket, target });
    }

    /// Handles the writer's refusal of the current command.
    pub(super) fn refused_to_go(&mut self, refusal: CommandRefusal) {
        let error = match refusal {
            CommandRefusal::NotConsistent { nearest } => VolumeError::NoPoint { nearest },
            CommandRefusal::Collected { floor } => VolumeError::PointDiscarded { floor },
            CommandRefusal::TargetAhead => VolumeError::PointAhead,
            CommandRefusal::Superseded => {
                if let Some(going) = &mut self.going {
                    going.is_superseded = true;
                }
                return;
            }
            CommandRefusal::BeyondVolume { .. }
            | CommandRefusal::Empty
            | CommandRefusal::Fenced { .. }
            | CommandRefusal::HistoryFull
            | CommandRefusal::NotOpen
            | CommandRefusal::OutOfLsns
            | CommandRefusal::Oversized
            | CommandRefusal::ReadPointAhead
            | CommandRefusal::Step(_)
            | CommandRefusal::Throttled
            | CommandRefusal::UnknownSegment => return,
        };
        self.refuse_target(error);
    }

    /// Refuses only the point that is being located. Later pin requests continue.
    fn refuse_target(&mut self, error: VolumeError) {
        match self.going.take() {
            Some(PendingLocate { purpose: Purpose::Pin(all), .. }) => {
                self.step(WriterInput::Stay);
                self.next_pin(all, Answer::Refused(error.into()));
            }
            going => {
                self.going = going;
                self.end_going(Err(error));
            }
        }
    }

    /// Opens the next epoch at the located point, or pins it for the client.
    pub(super) fn go(&mut self, ticket: Ticket, backtrack: Backtrack) {
        let now = self.env.now();
        let (Some(going), Some(writer)) = (&mut self.going, &self.writer) else { return };
        if going.located.is_some() || ticket != going.asked {
            return;
        }
        let target = backtrack.target;
        if let Purpose::Pin(all) = &mut going.purpose {
            let all = std::mem::take(all);
            self.going = None;
            let answer = all.front().map(|asked| self.pin(asked.client, Some(target)));
            // Register the client's hold before the locate request releases its own.
            self.hold();
            self.step(WriterInput::Stay);
            if let Some(answer) = answer {
                self.next_pin(all, answer);
            }
            return;
        }
        // The request may have waited while this process or the nodes stalled.
        if let Purpose::Go(Reply::Caller { token, .. }) = going.purpose
            && !self.callers.is_connected(token)
        {
            return self.refuse_target(VolumeError::Closed);
        }
        going.located = Some(backtrack);
        let epoch = writer.epoch();
        let (opening, _) = answer();
        let until = now.after(self.config.patience);
        let mut recovery = Recovery::new(epoch.instance(), until, now, opening);
        recovery.hear(epoch);
        self.phase = Phase::Recovering(recovery);
        for (.., reply) in self.commits.drain(..) {
            reply.send(Err(VolumeError::WentElsewhere), &mut self.outbox);
        }
        self.refuse_writes(VolumeError::WentElsewhere);
        // The next writer restarts the creation of an incomplete group.
        self.growing = None;
        self.reads.fail(VolumeError::WentElsewhere, &mut self.outbox);
        self.feed.lock().restart(None);
        self.payloads = InFlightPayloads::default();
        self.images.clear();
        self.gathered = AppendBatcher::default();
        self.points.forget_above(target);
        self.publish = None;
        // Readers reattach in the next epoch, as after a takeover.
        for reader in self.leases.readers() {
            self.callers.hang_up_on(reader);
        }
        for client in self.leases.pinning() {
            self.callers.hang_up(client);
        }
        self.leases = Leases::new(now, self.config.grace);
    }

    /// Returns the state machine for the next epoch, which opens at the backtrack target if there
    /// is one.
    pub(super) fn next_writer(
        &mut self,
        epoch: VolumeEpoch,
        geometry: VolumeGeometry,
        known: &[Membership],
    ) -> Writer<R> {
        let located = self.going.as_ref().and_then(|going| going.located.clone());
        match located {
            Some(located) => {
                Writer::open_at(self.rules, epoch, geometry, known, located, &mut self.effects)
            }
            None if self.config.lost.is_empty() => {
                Writer::open_knowing(self.rules, epoch, geometry, known, &mut self.effects)
            }
            None => {
                let groups = Vec::from_iter(known.iter().copied().zip(self.to_retire(known)));
                Writer::open_forced(self.rules, epoch, geometry, &groups, &mut self.effects)
            }
        }
    }

    /// Completes the backtrack in progress, if any, now that the volume is open.
    pub(super) fn arrive(&mut self, opened: Opened) {
        let Some(going) = &self.going else { return };
        if going.located.is_some() {
            let is_there = !going.is_superseded;
            self.end_going(if is_there { Ok(opened) } else { Err(VolumeError::WentElsewhere) });
        }
    }

    /// Ends the backtrack or the pins in progress, and answers all waiting requests.
    pub(super) fn end_going(&mut self, outcome: Result<Opened, VolumeError>) {
        if let Some(going) = self.going.take() {
            if going.located.is_none() {
                // The current writer continues.
                self.step(WriterInput::Stay);
            }
            match going.purpose {
                Purpose::Go(reply) => reply.send(outcome, &mut self.outbox),
                Purpose::Pin(all) => {
                    let error = outcome.err().unwrap_or(VolumeError::WentElsewhere);
                    for asked in &all {
                        self.answer_pin(asked, Answer::Refused(error.into()));
                    }
                }
            }
        }
    }
}
