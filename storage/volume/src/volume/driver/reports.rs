//! Handles the reports of the writer's state machine, and answers the waiting requests.

use quorate_core::consistency::Vdl;
use quorate_core::effect::{CommandRefusal, Report};
use quorate_core::epoch::VolumeEpoch;
use quorate_core::id::{PgId, Position};
use quorate_core::lsn::Lsn;
use quorate_core::refusal::Refusal;
use quorate_core::rules::Rules;
use quorate_runtime::clock::Timestamp;
use quorate_runtime::env::Environment;
use quorate_runtime::recording::{Entry, Line};
use quorate_wire::wire::client::Totals;

use super::super::images::InFlightPayloads;
use super::super::{Committed, Opened, VolumeError};
use super::readers::kept_since;
use super::{PUBLISH_AFTER, Phase, VolumeDriver};

impl<E: Environment, R: Rules> VolumeDriver<E, R> {
    pub(super) fn take_report(&mut self, report: Report) {
        let now = self.env.now();
        match report {
            Report::Confirmed { ticket, read_point: _ } => self.reads.confirmed(ticket, now),
            Report::Durable { vdl } => {
                self.record(vdl);
                self.settle(vdl, now);
            }
            Report::Opened { vdl, through } => {
                self.record(vdl);
                self.used = through;
                self.feed.lock().restart(self.epoch().map(|epoch| (epoch, vdl.lsn())));
                self.images.open(through);
                self.recovery_point = vdl;
                self.totals = Totals::default();
                if self.going.is_some() {
                    self.frontier.go_to(vdl.lsn());
                } else {
                    self.frontier.advance(vdl.lsn());
                }
                self.points.open_at(vdl.lsn());
                self.reads.reach(vdl, now);
                let phase = std::mem::replace(&mut self.phase, Phase::Open);
                if let (Phase::Recovering(recovery), Some(writer)) = (phase, &self.writer) {
                    let opened = Opened {
                        epoch: writer.epoch(),
                        recovery_point: vdl,
                        kept_since: writer.history().map(kept_since).unwrap_or_default(),
                        geometry: *writer.geometry(),
                        attempts: recovery.attempts,
                    };
                    recovery.succeed(opened);
                    self.welcome_as(opened.epoch);
                    self.arrive(opened);
                }
                self.advanced = now;
                self.publish = Some(now);
                // A new volume has no pins from an earlier writer.
                let is_new = vdl.lsn() == Lsn::ZERO;
                let grace = if is_new { Default::default() } else { self.config.grace };
                self.leases.start_grace(now, grace);
                // The GC horizon does not advance until the writer has its holds.
                self.hold();
                self.seat_peers();
            }
            Report::Overtaken { by } => self.overtaken(by, now),
            Report::Read { ticket, page, read_point, version } => {
                let bytes = std::mem::take(&mut self.incoming);
                if let Some(record) = &version
                    && self.reads.may_precede_write(ticket)
                {
                    self.images.read(record, read_point.lsn(), &bytes);
                }
                let answered = (read_point, version, bytes);
                if let Some(from) = self.from {
                    self.reads.answer(ticket, page, answered, from, now, &mut self.outbox);
                }
            }
            Report::ReadRefused { ticket, refusal } => {
                if let Some(from) = self.from {
                    if refusal == Refusal::Impaired {
                        self.reads.damaged(ticket, from);
                    }
                    self.reads.refused(ticket, from, now);
                }
            }
            Report::Refused(CommandRefusal::OutOfLsns) => self.give_up(VolumeError::OutOfLsns),
            Report::Refused(CommandRefusal::HistoryFull) => self.give_up(VolumeError::HistoryFull),
            Report::Rejected { group, from, refusal } => {
                self.rejected(group, from, &refusal, now);
            }
            Report::Refused(CommandRefusal::Step(refusal)) => self.step_refused = Some(refusal),
            // Other commands are issued only when they can succeed, except for a locate request.
            Report::Located { ticket, backtrack } => self.go(ticket, backtrack),
            Report::Refused(refusal) => self.refused_to_go(refusal),
            Report::Grown { group: _ } => self.grown(),
            Report::Settled { .. } => self.seat_peers(),
            Report::Written { first, cpl } => {
                if let Some(reply) = self.writes.take() {
                    self.points.remember(cpl);
                    self.commits.push_back((Committed { first, cpl }, now, reply));
                }
            }
        }
    }

    /// Adds `vdl` to the recording, before clients learn of it.
    fn record(&mut self, vdl: Vdl) {
        let cpl = vdl.lsn();
        if let Some(epoch) = self.epoch().filter(|_| self.env.is_recording() && cpl > Lsn::ZERO) {
            let entry = Entry::Committed { epoch, cpl };
            self.env.record(Line { volume: self.config.volume, entry });
        }
    }

    /// Handles the discovery of the higher epoch `by`: retries, returns to standby, or stops as
    /// fenced.
    pub(super) fn overtaken(&mut self, by: VolumeEpoch, now: Timestamp) {
        match &mut self.phase {
            // Another standby is taking over from the failed writer.
            Phase::Recovering(_)
                if self.going.is_none() && self.config.is_standby && !self.config.takes_over =>
            {
                self.stand_by();
            }
            // A backtracking writer was already active, so it is fenced. One that is still opening
            // may retry.
            Phase::Recovering(recovery) if self.going.is_none() => {
                recovery.refused(by, now, self.env.random().unwrap_or(0));
            }
            Phase::Open | Phase::Over(_) | Phase::Recovering(_) | Phase::StandingBy(_) => {
                self.give_up(VolumeError::Overtaken { by });
            }
        }
    }

    fn rejected(&mut self, group: PgId, from: Position, refusal: &Refusal, now: Timestamp) {
        let Some(quorums) = self.writer.as_ref().map(|writer| writer.geometry().quorums()) else {
            return;
        };
        let Some(error) = self.bounds.refused(quorums, group, from, refusal) else { return };
        // One segment cannot fence a writer that has filled the history: its install may be on a
        // write quorum, and then no other writer can ever open the volume (pitfall 74).
        if let VolumeError::Overtaken { by } = error {
            return self.overtaken(by, now);
        }
        if !matches!(self.phase, Phase::Open) {
            return self.give_up(error);
        }
        // Reads continue.
        self.is_full = Some(error);
        for (.., reply) in self.commits.drain(..) {
            reply.send(Err(error), &mut self.outbox);
        }
        self.refuse_writes(error);
    }

    /// Refuses all writes that wait.
    pub(super) fn refuse_writes(&mut self, error: VolumeError) {
        self.writes.unpark();
        while let Some(reply) = self.writes.take() {
            reply.send(Err(error), &mut self.outbox);
        }
    }

    /// Acknowledges the commits that are now durable, and releases their payloads.
    pub(super) fn settle(&mut self, vdl: Vdl, now: Timestamp) {
        self.advanced = now;
        self.is_full = None;
        self.bounds.clear();
        // Publish first, so that a caller that has its reply also sees the VDL.
        self.frontier.advance(vdl.lsn());
        self.feed.lock().advance(vdl.lsn(), &self.payloads);
        self.publish = Some(now.after(PUBLISH_AFTER));
        while let Some((committed, since, reply)) =
            self.commits.pop_front_if(|(committed, ..)| committed.cpl <= vdl.lsn())
        {
            self.totals.committed(now.since(since));
            self.answered = self.answered.saturating_add(usize::from(reply.is_waiter()));
            reply.send(Ok(committed), &mut self.outbox);
        }
        self.pulse.reached(vdl.lsn(), now);
        self.stagger();
        self.reads.reach(vdl, now);
        // Keep everything above the VDL, even if it has its quorum: a newly attached reader needs
        // it.
        while let Some(bytes) = self.payloads.pop_through(vdl.lsn()) {
            let length = bytes.length();
            self.images.release(bytes);
            self.totals.pages = self.totals.pages.saturating_add(1);
            self.totals.bytes = self.totals.bytes.saturating_add(length as u64);
        }
    }

    /// Stops permanently, and fails all pending requests with `error`.
    pub(super) fn give_up(&mut self, error: VolumeError) {
        if matches!(error, VolumeError::Overtaken { .. }) {
            // Publish first, so that a caller that has the error also sees the flag.
            self.frontier.overtake();
        }
        let phase = std::mem::replace(&mut self.phase, Phase::Over(error));
        if let Phase::Recovering(recovery) = phase {
            recovery.fail(error);
        }
        for (.., reply) in self.commits.drain(..) {
            reply.send(Err(error), &mut self.outbox);
        }
        self.refuse_writes(error);
        self.end_going(Err(error));
        self.reads.fail(error, &mut self.outbox);
        self.feed.lock().restart(None);
        self.payloads = InFlightPayloads::default();
        self.images.clear();
        self.peers.clear();
        self.writer = None;
        // Clear the timer: an expired one that is never handled would make the loop spin.
        self.publish = None;
    }
}
