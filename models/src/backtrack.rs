//! Backtracks: recoveries that open at a chosen point of the log instead of its end.

use quorate_core::effect::{CommandRefusal, Report, SegmentInput, WriterEffect, WriterInput};
use quorate_core::epoch::VolumeEpoch;
use quorate_core::id::{PgId, Position, SegmentSet, Ticket};
use quorate_core::lsn::Lsn;
use quorate_core::message::{Peer, SealAnswer, ToWriter};
use quorate_core::recovery::Backtrack;
use quorate_core::rules::Rules;
use quorate_core::segment::Segment;
use quorate_core::truncation::History;
use quorate_core::writer::Writer;

use crate::machine::stored_records;
use crate::step::{Action, position_of};
use crate::volume_spec::{Event, Flaw, Taken};
use crate::world::{State, World, WriterOutcome};

/// A newly started writer and its initial effects.
pub type Started<R> = (Writer<R>, Vec<WriterEffect>);

impl<R: Rules> World<R> {
    /// Returns the index of the writer of `epoch`, or else of the newest writer below it.
    pub(crate) fn number_of(&self, epoch: VolumeEpoch) -> usize {
        let numbers = (0..self.configuration.epochs).rev();
        numbers
            .into_iter()
            .find(|number| self.configuration.epoch(*number) <= epoch)
            .map_or(0, usize::from)
    }

    /// Returns the backtracks in `history`.
    pub(crate) fn taken_back(&self, history: &History) -> Vec<Taken> {
        let backtracks = history.ranges().iter().filter(|range| range.is_backtrack());
        backtracks.map(|range| (self.number_of(range.epoch()), range.after())).collect()
    }

    /// Returns everything that a recovery eventually learns from `segment`. A real recovery seals
    /// again to ask about a backtrack target; this response includes all it could ask for.
    pub(crate) fn seal_report(&self, segment: &Segment<R>) -> SealAnswer {
        let mut report = segment.report();
        if self.configuration.backtracks > 0 {
            report.records = segment.durable().records().to_vec();
            if let Some(aside) = &mut report.aside {
                aside.records = stored_records(segment.durable());
            }
        }
        report
    }

    /// Returns the backtracks in the history of `writer`.
    pub(crate) fn backtracks(&self, writer: &Writer<R>) -> Vec<Taken> {
        writer.history().map_or_else(Vec::new, |history| self.taken_back(history))
    }

    /// Offers every record ever written as a target. The locating writer must determine whether it
    /// is a reachable consistency point.
    pub(crate) fn push_backtracks(&self, state: &State, writer: u8, actions: &mut Vec<Action>) {
        let volume = self.volumes.get(state.volume);
        let mut targets: Vec<Lsn> = volume
            .epochs
            .iter()
            .flat_map(|epoch| &epoch.log)
            .map(|record| record.lsn)
            .chain([Lsn::ZERO])
            .collect();
        targets.sort_unstable();
        targets.dedup();
        let targets = targets.into_iter().filter_map(|target| u8::try_from(target.get()).ok());
        actions.extend(targets.map(|target| Action::Backtrack { writer, target }));
    }

    /// Makes `writer` locate `target`, and starts the next writer with the result. The request and
    /// its responses are one step, because anything that could happen between them and the next
    /// writer's seals can also happen between two steps.
    pub(crate) fn backtrack(&self, next: &mut State, writer: u8, target: u8) -> Option<()> {
        let asked = self.writers.get(next.writer(usize::from(writer)));
        let mut locating = asked.machine.clone();
        let (machine, effects) = match self.go_back(next, &mut locating, target) {
            Ok(started) => started?,
            Err(flaw) => {
                next.flaw = Some(flaw);
                return Some(());
            }
        };
        let number = next.budget.writers;
        let target = Lsn::new(u64::from(target));
        // The locating writer now holds back its GC horizon at the target.
        let holding = self.intern_writer(locating, asked.sent.clone(), asked.stream.clone(), &[]);
        next.set_writer(usize::from(writer), holding);
        self.start_writer(next, machine, &effects);
        let events = self.events.intern((number, vec![Event::Backtracking(target)]));
        let writer = next.writer(usize::from(number));
        self.apply_writer(
            next,
            usize::from(number),
            WriterOutcome { writer, events, step: Default::default() },
        );
        Some(())
    }

    /// Returns the next writer and its initial effects for a backtrack to `target`, as located by
    /// the writer with index `writer`. Returns `None` if the target cannot be located.
    ///
    /// # Errors
    /// Fails if the segments disagree about the log at the target.
    pub fn going_back(
        &self,
        state: &State,
        writer: usize,
        target: u8,
    ) -> Result<Option<Started<R>>, Flaw> {
        self.go_back(state, &mut self.writers.get(state.writer(writer)).machine.clone(), target)
    }

    fn go_back(
        &self,
        state: &State,
        locating: &mut Writer<R>,
        target: u8,
    ) -> Result<Option<Started<R>>, Flaw> {
        let target = Lsn::new(u64::from(target));
        let Some(located) = self.locate(state, locating, target)? else { return Ok(None) };
        let epoch = self.configuration.epoch(state.budget.writers);
        let geometry = self.configuration.geometry();
        let mut effects = Vec::new();
        let machine = Writer::open_at(self.rules, epoch, geometry, &[], located, &mut effects);
        Ok(Some((machine, effects)))
    }

    /// Returns whether a backtrack to `nearest` in place of `target` can succeed, and would undo a
    /// mini-transaction that ends between them.
    fn skips_a_commit(&self, state: &State, writer: &Writer<R>, nearest: Lsn, target: Lsn) -> bool {
        let own = self.volumes.get(state.volume).epochs.get(self.number_of(writer.epoch()));
        let mut points = own.into_iter().flat_map(|own| &own.log).filter(|record| record.cpl);
        let can_reach = |group: PgId| {
            let mut keeping = SegmentSet::EMPTY;
            for position in Position::first(self.members()) {
                let segment = self.segment(state, group, position);
                if segment.is_some_and(|own| own.durable().base() <= nearest) {
                    keeping.insert(position);
                }
            }
            writer.membership(group).is_some_and(|own| own.quorums().writes(keeping, 0))
        };
        points.any(|record| nearest < record.lsn && record.lsn <= target)
            && writer.geometry().groups().all(can_reach)
    }

    /// Makes `writer` locate `target` and returns its result. All segments that respond must agree.
    pub(crate) fn locate(
        &self,
        state: &State,
        writer: &mut Writer<R>,
        target: Lsn,
    ) -> Result<Option<Backtrack>, Flaw> {
        let mut effects = Vec::new();
        writer.step(WriterInput::Locate { ticket: Ticket::new(0), target }, &mut effects);
        let is_question = |effect: &WriterEffect| matches!(effect, WriterEffect::Send { .. });
        while let Some(next) = effects.iter().position(is_question) {
            let WriterEffect::Send { group, message: question, .. } = effects.remove(next) else {
                continue;
            };
            let from = Peer::Writer(writer.epoch());
            let (mut first, mut base) = (None, Lsn::ZERO);
            for position in 0..self.members() {
                let index = self.slot_index(group.get() as usize, position);
                let mut segment = self.slot(state, index).slot.segment.clone();
                let input = SegmentInput::Receive { from, message: question.clone() };
                let (answers, _) = self.run_segment(&mut segment, input);
                let located = answers.into_iter().map(|(_, answer)| answer);
                for message in located.filter(|it| matches!(it, ToWriter::Located { .. })) {
                    let from = position_of(u8::try_from(position).unwrap_or(u8::MAX));
                    base = base.max(segment.durable().base());
                    if !agree(first.get_or_insert_with(|| message.clone()), &message, base) {
                        return Err(Flaw::NotAPrefix);
                    }
                    writer.step(WriterInput::Receive { group, from, message }, &mut effects);
                }
            }
        }
        for effect in &effects {
            if let WriterEffect::Report(Report::Refused(refusal)) = effect
                && let CommandRefusal::NotConsistent { nearest } = refusal
                && self.skips_a_commit(state, writer, *nearest, target)
            {
                return Err(Flaw::Lost);
            }
        }
        Ok(effects.into_iter().find_map(|effect| match effect {
            WriterEffect::Report(Report::Located { backtrack, .. }) => Some(backtrack),
            WriterEffect::Report(_)
            | WriterEffect::Send { .. }
            | WriterEffect::SendReader { .. } => None,
        }))
    }
}

/// Returns whether two responses agree about the log. They may differ in what they know of the
/// abandoned branch, and in the consistency points that they have collected below a `base`.
fn agree(one: &ToWriter, other: &ToWriter, base: Lsn) -> bool {
    match (one, other) {
        (ToWriter::Located { place: one, .. }, ToWriter::Located { place: other, .. }) => {
            one.end == other.end && (one.cpl == other.cpl || one.cpl.max(other.cpl) < base)
        }
        (_, _) => false,
    }
}
