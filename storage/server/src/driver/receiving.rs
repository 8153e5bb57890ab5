//! Dispatches the frames that arrive on links and on inbound connections.

use quorate_core::id::Position;
use quorate_core::lsn::Lsn;
use quorate_core::message::{Peer, ToSegment};
use quorate_core::rules::Rules;
use quorate_runtime::clock::Timestamp;
use quorate_runtime::env::{Environment, Token};
use quorate_runtime::link::LinkEvent;
use quorate_wire::payload::Deltas;
use quorate_wire::wire::scrub::Scrub;
use quorate_wire::wire::{Envelope, Frame};

use super::inbound::{CallerRole, asks_too_much, epoch_of, is_paused, obeys};
use super::reading::Request;
use super::{Node, NodeError};
use crate::host::Outgoing;

/// The maximum number of frames read from one connection per loop iteration.
const FRAMES_PER_TURN: usize = 64;

impl<E: Environment, R: Rules> Node<E, R> {
    /// Handles the responses on the links to other segments.
    pub(super) fn serve_links(&mut self) -> Result<(), NodeError> {
        for position in std::mem::take(&mut self.busy_links) {
            while let Some(link) = self.links.get_mut(&position) {
                match link.next(&mut self.env) {
                    None => break,
                    Some(LinkEvent::Down) => self.gossip.lost(position),
                    Some(LinkEvent::Up(welcome)) => {
                        self.gossip.hurry(self.env.now());
                        self.scrubbing.scrubber.ask_again(self.env.now());
                        self.meet(position, &welcome)?;
                    }
                    Some(LinkEvent::UpToWriter(_)) => self.give_up_on(position),
                    Some(LinkEvent::Frame(frame)) => self.take_answer(position, *frame)?,
                }
            }
        }
        Ok(())
    }

    /// Takes the gossip response that was held back, once it need not wait any more.
    pub(super) fn retry_held(&mut self, now: Timestamp) -> Result<(), NodeError> {
        let Some((from, frame)) = self.held.take() else { return Ok(()) };
        self.gossip.restart_timeout(now);
        self.take_answer(from, frame)
    }

    fn take_answer(&mut self, from: Position, frame: Frame) -> Result<(), NodeError> {
        if let Envelope::ToSegment(ToSegment::Pulled(it)) = &frame.envelope
            && self.host.must_hold(it)
        {
            self.held = Some((from, frame));
            return Ok(());
        }
        let message = match frame.envelope {
            Envelope::Scrub(answer) => return self.borrow(from, answer, &frame.payload),
            Envelope::Seats(seats) if self.is_foreign(&seats) => {
                self.give_up_on(from);
                return Ok(());
            }
            Envelope::Seats(seats) => return self.learn(&seats),
            Envelope::ToSegment(message @ (ToSegment::Pulled(_) | ToSegment::Behind { .. })) => {
                message
            }
            Envelope::Hello(_)
            | Envelope::Refused(_)
            | Envelope::Status(_)
            | Envelope::StatusRequest
            | Envelope::ToSegment(_)
            | Envelope::ToWriter(_)
            | Envelope::Welcome(_)
            | Envelope::ClientWelcome(_)
            | Envelope::FromClient(_)
            | Envelope::FromReader(_)
            | Envelope::ToClient(_)
            | Envelope::ToReader(_) => {
                self.give_up_on(from);
                return Ok(());
            }
        };
        let batch = self.config.geometry.limits().batch_records_max as usize;
        let (is_full, has_advanced) = if let ToSegment::Pulled(pulled) = &message {
            let is_base = pulled.base > Lsn::ZERO;
            (pulled.records.len() >= batch, is_base && self.gossip.advances(from, pulled.after))
        } else {
            (false, false)
        };
        let before = self.host.waiting_records();
        let bytes = (&frame.deltas, frame.payload.as_slice());
        let received = self.host.receive(Peer::Segment(from), message, bytes, &mut self.outgoing);
        self.check(received)?;
        // A pull lists only a limited number of the records above a hole. Two segments with the
        // same hole would exchange records that both have for ever, so another peer must be tried.
        // A write alone is no progress: it may repeat a base that is above the SCL of both.
        // After an interrupted base transfer, much of the base may already be here.
        let has_more = is_full && (has_advanced || self.host.waiting_records() > before);
        self.gossip.answered(from, has_more);
        // The SCL does not move while a base is copied.
        self.detour.stuck.take_if(|_| has_more);
        self.pace(frame.payload.len());
        self.gossip_after = self.host.submitted();
        self.deliver(None);
        Ok(())
    }

    /// Handles the frames on inbound connections, round-robin.
    pub(super) fn serve_callers(&mut self) -> Result<(), NodeError> {
        // The writer goes first: others may ask when its last heartbeat arrived, and this node may
        // have stalled.
        let is_writer = |token: &Token| {
            self.callers.get(token).is_some_and(|caller| obeys(&self.host, caller.role))
        };
        let (writers, others): (Vec<Token>, Vec<Token>) =
            std::mem::take(&mut self.busy).into_iter().partition(is_writer);
        for token in writers.into_iter().chain(others) {
            for _ in 0..FRAMES_PER_TURN {
                let Some(caller) = self.callers.get_mut(&token) else { break };
                if is_paused(&self.host, caller) {
                    self.busy.insert(token);
                    break;
                }
                match caller.connection.receive() {
                    Ok(None) => {
                        self.busy.remove(&token);
                        break;
                    }
                    Ok(Some(frame)) => {
                        if self.take_frame(token, frame)?.is_none() {
                            self.hang_up(token);
                        } else {
                            // There may be another one.
                            self.busy.insert(token);
                        }
                    }
                    Err(error) => {
                        self.explain(token, &error);
                        self.hang_up(token);
                    }
                }
            }
        }
        Ok(())
    }

    /// Handles one frame of an inbound connection. Returns `None` if the connection must be closed.
    fn take_frame(&mut self, token: Token, frame: Frame) -> Result<Option<()>, NodeError> {
        let Some(caller) = self.callers.get_mut(&token) else { return Ok(None) };
        if obeys(&self.host, caller.role) {
            self.arrivals.hear(token, self.env.now());
        }
        match (caller.role, frame.envelope) {
            (CallerRole::Unknown, Envelope::Hello(hello)) => Ok(self.greet(token, &hello)),
            (CallerRole::Unknown, _) => Ok(None),
            (_, Envelope::StatusRequest) => {
                let status = self.status();
                Ok(self.send(token, &Envelope::Status(status)))
            }
            (CallerRole::Segment(_) | CallerRole::Writer { .. }, Envelope::Seats(seats)) => {
                if self.is_foreign(&seats) { Ok(None) } else { self.learn(&seats).map(Some) }
            }
            (CallerRole::Observer, Envelope::Scrub(Scrub::Begin)) => {
                self.begin_to_scrub();
                Ok(self.send(token, &Envelope::Status(self.status())))
            }
            (CallerRole::Segment(_), Envelope::Scrub(Scrub::Wanted(record))) => {
                Ok(self.lend(token, record))
            }
            (CallerRole::Segment(position), Envelope::ToSegment(message @ ToSegment::Pull(_))) => {
                self.give_pull(token, position, message)
            }
            // A pull changes nothing, and its response returns on the same connection.
            (
                CallerRole::Reader(_) | CallerRole::Writer { .. },
                Envelope::ToSegment(message @ ToSegment::Pull(_)),
            ) => self.give_pull(token, self.config.position, message),
            (CallerRole::Writer { .. }, envelope @ Envelope::ToSegment(ToSegment::Pulled(_)))
                if self.detour.asked == Some(token) =>
            {
                self.take_answer(self.config.position, Frame { envelope, ..frame }).map(Some)
            }
            (CallerRole::Writer { instance, .. }, Envelope::ToSegment(message)) => {
                // A connection belongs to one writer process, whatever its messages claim.
                let Some(epoch) = epoch_of(&message) else { return Ok(None) };
                if epoch.instance() != instance {
                    return Ok(None);
                }
                caller.role = CallerRole::Writer { instance, epoch };
                if !frame.payload.is_empty() {
                    self.appended = self.env.now();
                }
                self.give(token, Peer::Writer(epoch), message, (&frame.deltas, &frame.payload))
            }
            (CallerRole::Reader(reader), Envelope::ToSegment(message @ ToSegment::Read(_))) => {
                self.give(token, Peer::Reader(reader), message, (&frame.deltas, &frame.payload))
            }
            (
                CallerRole::Observer
                | CallerRole::Reader(_)
                | CallerRole::Segment(_)
                | CallerRole::Writer { .. },
                Envelope::Hello(_)
                | Envelope::Refused(_)
                | Envelope::Status(_)
                | Envelope::ToSegment(_)
                | Envelope::ToWriter(_)
                | Envelope::Welcome(_)
                | Envelope::ClientWelcome(_)
                | Envelope::FromClient(_)
                | Envelope::FromReader(_)
                | Envelope::Scrub(_)
                | Envelope::Seats(_)
                | Envelope::ToClient(_)
                | Envelope::ToReader(_),
            ) => Ok(None),
        }
    }

    fn give_pull(
        &mut self,
        token: Token,
        from: Position,
        message: ToSegment,
    ) -> Result<Option<()>, NodeError> {
        if asks_too_much(&message, self.config.geometry.limits().batch_records_max) {
            return Ok(None);
        }
        self.give(token, Peer::Segment(from), message, (&Deltas::default(), &[]))
    }

    fn give(
        &mut self,
        token: Token,
        from: Peer,
        message: ToSegment,
        payload: (&Deltas, &[u8]),
    ) -> Result<Option<()>, NodeError> {
        if matches!(message, ToSegment::Pull(_) | ToSegment::Read(_)) {
            return self.answer(Request { token, from, message, prefetches: 0 }).map(Some);
        }
        if let ToSegment::Append(append) = &message
            && payload.0.cut(&append.records, payload.1).any(|it| self.builds_on_damage(it))
        {
            // The record would be acknowledged but unreadable. The refusal makes the writer send
            // full images.
            self.outgoing.push(Outgoing::lost(append.epoch)?);
        } else {
            let received = self.host.receive(from, message, payload, &mut self.outgoing);
            self.check(received)?;
        }
        self.deliver(Some(token));
        Ok(Some(()))
    }
}
