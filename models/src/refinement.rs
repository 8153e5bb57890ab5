//! The refinement property: each transition is a sequence of the proof's actions.
//!
//! A state carries the proof's state outside its fingerprint. The search therefore has the same
//! states, and checks each transition along the first path that reached its source.

use quorate_core::effect::{WriterEffect, WriterInput};
use quorate_core::id::{Incarnation, Position, SegmentId};
use quorate_core::image::SegmentImage;
use quorate_core::message::ToWriter;
use quorate_core::rules::Rules;
use quorate_core::writer::Writer;
use quorate_refinement::{
    Inbox, Received, SegmentState, Shared, Stopovers, Universe, Violation, WriterOutput,
};

use crate::configuration::Configuration;
use crate::intern::{Arena, Memo};
use crate::node::Node;
use crate::world::{SLOTS, State, WRITERS, World};

/// The most disks at one position.
const INCARNATIONS: u32 = 7;

/// The properties that a search checks beside refinement.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum OtherProperties {
    /// All safety properties.
    On,
    /// None.
    Off,
}

/// Returns what `configuration` uses that the proof does not cover.
#[must_use]
pub fn unproved_feature(configuration: &Configuration) -> Option<&'static str> {
    let features =
        [(configuration.backtracks > 0, "backtrack"), (configuration.growing > 0, "growth")];
    features.into_iter().find_map(|(is_used, name)| is_used.then_some(name))
}

/// The interned parts of the proof's state. Zero is the initial value of each.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ProofState {
    shared: u32,
    segments: [u32; SLOTS],
    inboxes: [u32; WRITERS],
    pub(crate) violation: Option<u32>,
}

/// The interned input and output of a writer's step. Zero is nothing that the proof sees.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WriterStep {
    received: u32,
    output: u32,
}

#[derive(Debug)]
pub(crate) struct Refinement {
    pub(crate) others: OtherProperties,
    universe: Universe,
    shared: Arena<Shared>,
    segments: Arena<SegmentState>,
    inboxes: Arena<Inbox>,
    /// The states that a segment passes through, what it sends, and whether it was damaged.
    segment_steps: Arena<(Vec<SegmentImage>, Vec<ToWriter>, bool)>,
    received: Arena<Option<Received>>,
    outputs: Arena<Option<WriterOutput>>,
    violations: Arena<Violation>,
    after_segment: Memo<Result<u32, u32>>,
    after_receipt: Memo<u32>,
    after_writer: Memo<Result<(u32, u32), u32>>,
}

fn arena<T: std::hash::Hash + Eq>(seed: u64, first: T) -> Arena<T> {
    let arena = Arena::new(seed);
    arena.intern(first);
    arena
}

fn pack(ids: [u32; 3]) -> u64 {
    ids.into_iter().fold(0, |key, id| {
        assert!(id < 1 << 21, "more than 2^21 distinct parts of the proof's state");
        key << 21 | u64::from(id)
    })
}

impl<R: Rules> World<R> {
    /// Adds the refinement property, if the proof covers the configuration.
    #[must_use]
    pub fn with_refinement(mut self, others: OtherProperties) -> Self {
        let (configuration, seed) = (&self.configuration, self.seed);
        if unproved_feature(configuration).is_some() {
            return self;
        }
        let epochs = (0..configuration.epochs).map(|writer| configuration.epoch(writer));
        let disks = (0..INCARNATIONS).map(Incarnation::new).flat_map(|incarnation| {
            Position::first(self.members()).map(move |position| SegmentId { position, incarnation })
        });
        let universe = Universe::new(configuration.geometry(), epochs, disks.collect());
        let shared = Shared::new(&universe).unwrap_or_else(|violation| panic!("{violation}"));
        self.refinement = Some(Refinement {
            others,
            universe,
            shared: arena(seed, shared),
            segments: arena(seed, SegmentState::default()),
            inboxes: arena(seed, Inbox::default()),
            segment_steps: arena(seed, Default::default()),
            received: arena(seed, None),
            outputs: arena(seed, None),
            violations: Arena::new(seed),
            after_segment: Memo::hot(),
            after_receipt: Memo::hot(),
            after_writer: Memo::new(),
        });
        self
    }

    /// Returns why the step to `state` is no sequence of proved actions, if it is not.
    #[must_use]
    pub fn refinement_violation(&self, state: &State) -> Option<String> {
        Some(self.refinement.as_ref()?.violations.get(state.proof.violation?).to_string())
    }

    /// Returns each action of the proof, and whether the search has taken it.
    pub fn proved_actions(&self) -> impl Iterator<Item = (&'static str, bool)> {
        self.refinement.iter().flat_map(|refinement| refinement.universe.actions())
    }
}

impl<R: Rules> World<R> {
    /// Interns what the proof sees of a segment's step.
    pub(crate) fn segment_step<'a>(
        &self,
        stopovers: &Stopovers,
        node: &Node<R>,
        sent: impl IntoIterator<Item = &'a ToWriter>,
        is_damaged: bool,
    ) -> u32 {
        let Some(refinement) = &self.refinement else { return 0 };
        let is_seen = |it: &&ToWriter| matches!(it, ToWriter::Ack { .. } | ToWriter::Sealed { .. });
        let sent = sent.into_iter().filter(is_seen).cloned().collect();
        let images = stopovers.up_to(node.durable()).map(|own| node.completed(own).into_owned());
        refinement.segment_steps.intern((images.collect(), sent, is_damaged))
    }

    /// Runs a step of `writer`, and interns what the proof sees of it.
    pub(crate) fn run_writer(
        &self,
        writer: &mut Writer<R>,
        input: WriterInput,
        effects: &mut Vec<WriterEffect>,
    ) -> WriterStep {
        let Some(refinement) = &self.refinement else {
            writer.step(input, effects);
            return WriterStep::default();
        };
        let received = Received::of(writer.epoch(), &input);
        let (before, first) = (writer.clone(), effects.len());
        writer.step(input, effects);
        let output = WriterOutput::of(writer, effects.split_at(first).1);
        let is_new = output != WriterOutput::of(&before, &[]);
        WriterStep {
            // A message without any effect counts as lost.
            received: refinement.received.intern(received.filter(|_| *writer != before)),
            output: refinement.outputs.intern(output.filter(|_| is_new)),
        }
    }

    /// Checks a `step` of the segment in slot `index`, which it took in the state `before`.
    pub(crate) fn refine_segment(
        &self,
        before: &ProofState,
        proof: &mut ProofState,
        (index, step): (usize, u32),
    ) {
        let (Some(all), Some(own), 1..) = (&self.refinement, proof.segments.get_mut(index), step)
        else {
            return;
        };
        let after = all.after_segment.get_or(pack([before.shared, *own, step]), || {
            let mut segment = all.segments.get(*own).clone();
            let (images, sent, is_damaged) = all.segment_steps.get(step);
            let context = (&all.universe, all.shared.get(before.shared));
            let checked = segment.step(context, images.iter(), &|_| false, sent, *is_damaged);
            checked.map(|()| all.segments.intern(segment)).map_err(|it| all.violations.intern(it))
        });
        match after {
            Ok(after) => *own = after,
            Err(violation) => proof.violation = before.violation.or(Some(violation)),
        }
    }

    /// Checks a `step` of the writer `index`.
    #[inline]
    pub(crate) fn refine_writer(&self, proof: &mut ProofState, index: usize, step: WriterStep) {
        let (Some(all), Some(own)) = (&self.refinement, proof.inboxes.get_mut(index)) else {
            return;
        };
        if step.received != 0 {
            *own = all.after_receipt.get_or(pack([0, *own, step.received]), || {
                let mut inbox = all.inboxes.get(*own).clone();
                all.received.get(step.received).iter().for_each(|message| inbox.receive(message));
                all.inboxes.intern(inbox)
            });
        }
        if step.output == 0 || proof.violation.is_some() {
            return;
        }
        let after = all.after_writer.get_or(pack([proof.shared, *own, step.output]), || {
            let mut shared = all.shared.get(proof.shared).clone();
            let mut inbox = all.inboxes.get(*own).clone();
            if let Some(output) = all.outputs.get(step.output) {
                let checked = shared.step(&all.universe, &mut inbox, output);
                checked.map_err(|violation| all.violations.intern(violation))?;
            }
            Ok((all.shared.intern(shared), all.inboxes.intern(inbox)))
        });
        match after {
            Ok(after) => (proof.shared, *own) = after,
            Err(violation) => proof.violation = Some(violation),
        }
    }
}
