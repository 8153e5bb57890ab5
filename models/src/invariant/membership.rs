//! P8, membership: any later writer can complete every step of a membership change, or revert it
//! while the membership is joint. P1 to P4 hold throughout.
//!
//! TLA+: none, because `tla/Volume.tla` has a fixed membership. Evaluated on one state in
//! [`ONE_IN`], chosen by fingerprint: a new writer recovers with all segments reachable, ends the
//! change in both ways, and must settle with every acknowledged commit. In every state, P1, P3 and
//! P9 are checked for each possible seal on any membership, and no member gains a vote before it
//! has caught up. No disk is retired unless an operator declared it lost.
//!
//! A change need not end if faults have cost it a write quorum, or a member that is joining.

use std::collections::BTreeSet;

use quorate_core::effect::{Report, SegmentInput, WriterEffect, WriterInput};
use quorate_core::era;
use quorate_core::formula::Half;
use quorate_core::geometry::Added;
use quorate_core::id::{Incarnation, InstanceId, PgId, Position, SegmentSet, WriteId};
use quorate_core::image::SegmentImage;
use quorate_core::membership::{Membership, Step};
use quorate_core::recovery::{Answers, added, newest, sealed};
use quorate_core::rules::Rules;
use quorate_core::writer::Writer;

use super::{Property, Seal};
use crate::intern::combine;
use crate::machine::{from_segment, request_of, writer_message};
use crate::node::Node;
use crate::witness::Witness;
use crate::world::{Budget, NO_VOTE, State, World};

/// The sampling rate: one in this many states is run to the end of its change.
const ONE_IN: u64 = 64;

/// Returns the counted responses of every possible seal of a group in `state`.
pub(crate) fn answers<'a, R: Rules>(
    world: &'a World<R>,
    state: &State,
    group: usize,
) -> Vec<Seal<'a>> {
    let id = (0..).map(PgId::new).nth(group).unwrap_or_default();
    let report = |position: Position| {
        let slot = world.slot(state, world.slot_index(group, position.index()));
        (id, world.reports.get(slot.report))
    };
    // A step changes the responses of one group at most.
    let slots = (0..world.members()).map(|at| world.slot(state, world.slot_index(group, at)));
    let era = combine(world.seed, world.next_epoch(state).counter() / era::ERA_EPOCHS);
    let key = slots.fold(era, |key, slot| combine(key, slot.report.into()));
    let seals = world.memos.seals.get_or(key, || world.seals.intern(seals(world, state, group)));
    let seals = world.seals.get(seals).iter().copied();
    seals
        .map(|(voters, added)| Seal { answers: voters.iter().map(report).collect(), added })
        .collect()
}

/// Returns the voters of every possible seal of a group in `state`. Considers the response sets
/// whose last response completes the seal, and whose segments a recovery would learn to ask. For
/// the first group, each entry also has the number of added groups that the recovery would find.
pub(crate) fn seals<R: Rules>(
    world: &World<R>,
    state: &State,
    group: usize,
) -> Vec<(SegmentSet, Added)> {
    let rules = world.rules;
    let known = Membership::genesis(world.configuration.quorums);
    let report = |position: usize| world.slot(state, world.slot_index(group, position)).report;
    let answers_of = |set: SegmentSet| {
        let mut answers = Answers::default();
        for position in set.iter() {
            *answers.at_mut(position) = Some(world.reports.get(report(position.index())));
        }
        answers
    };
    let epoch = world.next_epoch(state);
    let seal = |set: SegmentSet| {
        let answers = answers_of(set);
        sealed(rules, &known, &answers)
            .filter(|(found, _)| era::rules_out_rebuild(rules, epoch, found, &answers))
    };
    let mut found: Vec<(Vec<u32>, Added)> = Vec::new();
    let mut seals = Vec::new();
    // Each subset comes before its supersets.
    let mut sealing = BTreeSet::new();
    for bits in 0..=u8::MAX {
        let set = SegmentSet::from_bits(bits);
        // A damaged segment answers no seal.
        let is_silent = |position: Position| {
            position.index() >= world.members() || report(position.index()) == NO_VOTE
        };
        if set.iter().any(is_silent) {
            continue;
        }
        let Some((membership, voters)) = seal(set) else { continue };
        sealing.insert(bits);
        let is_last = |last| !sealing.contains(&set.without(SegmentSet::only(last)).bits());
        if !set.iter().any(is_last) || !is_asked(rules, &known, set, &answers_of(set)) {
            continue;
        }
        let is_extended = !membership.everyone().is_within(known.everyone());
        world.witnesses.saw_if(is_extended, Witness::SealExtended);
        world.witnesses.saw_if(!membership.is_settled(), Witness::AdoptedUnsettled);
        let mut reports: Vec<u32> = voters.iter().map(|voter| report(voter.index())).collect();
        reports.sort_unstable();
        let added = added(rules, &known, &answers_of(set));
        let seal = (reports, added);
        if !found.contains(&seal) {
            found.push(seal);
            seals.push((voters, added));
        }
    }
    seals
}

/// Returns whether a recovery that starts from `known` would eventually ask every segment in `set`,
/// based on the responses of the others.
fn is_asked<R: Rules>(
    rules: R,
    known: &Membership,
    set: SegmentSet,
    answers: &Answers<'_>,
) -> bool {
    let mut asked = known.everyone();
    loop {
        let mut heard = *answers;
        for silent in set.without(asked).iter() {
            *heard.at_mut(silent) = None;
        }
        let more = asked.or(newest(rules, known, &heard).everyone());
        if more == asked {
            return set.is_within(asked);
        }
        asked = more;
    }
}

/// Returns whether every member to which an open writer is giving a vote has all records that this
/// writer recovered. A write quorum has them anyway, but a copy would be missing until gossip
/// supplies it.
fn has_caught_up<R: Rules>(world: &World<R>, state: &State, group: PgId) -> bool {
    let volume = world.volumes.get(state.volume);
    world.started(state).zip(&volume.epochs).all(|((_, node), epoch)| {
        let (Some(next), Some(base)) = (node.machine.membership(group), epoch.base) else {
            return true;
        };
        let last = epoch.log.iter().rfind(|record| record.group == group && record.lsn <= base);
        let joined = next.quorums().reading().members().without(next.before().reading().members());
        // Number zero is a step of an earlier writer.
        next.epoch().number == 0
            || joined.iter().all(|at| node.machine.scl(group, at) >= last.map(|record| record.lsn))
    })
}

/// Returns whether a forced rebuild has retired a replacement. The operator declares only original
/// disks lost.
fn retires_replacement<R: Rules>(world: &World<R>, state: &State) -> bool {
    let declared = SegmentSet::from_bits(world.configuration.forced);
    world.started(state).filter_map(|(_, node)| node.machine.membership(PgId::new(0))).any(|next| {
        next.is_forced() && declared.iter().any(|lost| next.incarnation(lost).get() > 0)
    })
}

/// Follows one state in [`ONE_IN`] to the end of its change, both ways.
pub(crate) fn broken<R: Rules>(world: &World<R>, state: &State) -> Option<Property> {
    let mut changing =
        world.configuration.groups().take(world.configuration.changing_groups.into());
    if world.configuration.joining > 0 && !changing.all(|own| has_caught_up(world, state, own)) {
        return Some(Property::Membership);
    }
    if world.configuration.forced != 0 && retires_replacement(world, state) {
        return Some(Property::Membership);
    }
    let can_change = world.configuration.has_changes() || world.configuration.growing > 0;
    if !can_change || !state.canonical.is_multiple_of(ONE_IN) {
        return None;
    }
    let mut key = combine(world.seed ^ 8, u64::from(state.volume));
    for index in 0..world.slots_count() {
        key = combine(key, u64::from(state.slot(index)));
    }
    world.memos.quorums.get_or(key, || {
        let ends = [Step::Finish(Half::Older), Step::Revert(Half::Older)];
        let can_end =
            ends.into_iter().all(|step| Continuation::of(world, state).ends(world, state, step));
        (!can_end).then_some(Property::Membership)
    })
}

/// Installs the empty disks that a membership of the `group` is waiting for.
fn provide_disks<R: Rules>(world: &World<R>, group: &mut [Node<R>]) {
    let known = Vec::from_iter(group.iter().map(|node| *node.durable().membership()));
    for (position, node) in Position::first(group.len()).zip(group) {
        let naming = known.iter().filter(|own| own.everyone().contains(position));
        let wanted = naming.map(|own| own.incarnation(position)).max();
        let image = node.durable();
        let new = wanted.filter(|wanted| *wanted > image.incarnation());
        if let Some(new) =
            new.and_then(|new| SegmentImage::join(image.group(), *image.geometry(), new))
        {
            *node = world.node(new);
        }
    }
}

/// A continuation from a state, in which all segments are reachable and one new writer recovers.
struct Continuation<R: Rules> {
    segments: Vec<Node<R>>,
    writer: Writer<R>,
    effects: Vec<WriterEffect>,
    is_open: bool,
    is_forced: bool,
}

impl<R: Rules> Continuation<R> {
    fn of(world: &World<R>, state: &State) -> Self {
        let awake = |index| {
            let mut segment = world.slot(state, index).slot.segment.clone();
            // Complete all in-flight disk writes.
            let waiting: Vec<WriteId> = segment.pending().map(|(id, _, _)| id).collect();
            for id in waiting {
                world.run_segment(&mut segment, SegmentInput::Durable(id));
            }
            segment
        };
        let mut segments: Vec<Node<R>> = (0..world.slots_count()).map(awake).collect();
        segments.chunks_mut(world.members()).for_each(|group| provide_disks(world, group));
        let mut effects = Vec::new();
        let geometry = world.configuration.geometry();
        let forced = SegmentSet::from_bits(world.configuration.forced);
        // Until a segment knows that those disks are retired, only a forced open can succeed.
        let counts_on_lost = |segment: &Node<R>| {
            let membership = segment.durable().membership();
            forced.iter().all(|lost| membership.knows(lost, Incarnation::new(0)))
        };
        let is_forced = !forced.is_empty() && segments.iter().all(counts_on_lost);
        let known: Vec<_> =
            segments.iter().map(|segment| *segment.durable().membership()).collect();
        // This writer does not retry, so it starts as a driver's second attempt would.
        let last = world.next_epoch(state);
        let epoch =
            era::next_epoch(last, InstanceId::new(u64::MAX), &known, is_forced).unwrap_or(last);
        let writer = if is_forced {
            world.open_forced(epoch, forced, &mut effects)
        } else {
            Writer::open_under(world.rules, epoch, geometry, &mut effects)
        };
        Self { segments, writer, effects, is_open: false, is_forced }
    }

    /// Returns whether repeating `step` ends the change in progress, if any, with every
    /// acknowledged commit at or below the recovery point.
    fn ends(mut self, world: &World<R>, state: &State, step: Step) -> bool {
        // The writer does not repeat a seal that a damaged segment has refused.
        if state.budget.damages < world.configuration.damages {
            self.gossip(world);
        }
        // Each round delivers all messages, runs gossip, and takes one step.
        for _ in 0..12 {
            self.tell(world);
            self.gossip(world);
            let groups = self.writer.geometry().groups();
            let groups = groups.take(world.configuration.changing_groups.into());
            let mut has_ended = self.is_open;
            for group in groups {
                let settled = self.writer.membership(group).filter(|own| own.is_settled());
                let is_joint = settled.is_some_and(|own| own.quorums().as_single().is_none());
                has_ended &= settled.is_some() && !is_joint;
                if self.is_open && is_joint {
                    self.writer.step(WriterInput::Step { group, step }, &mut self.effects);
                }
            }
            if has_ended {
                let told = world.volumes.get(state.volume).told();
                // A backtrack revokes acknowledged commits; P1 checks that case.
                let goes_back = world.configuration.backtracks > 0;
                return self.writer.vdl().is_some_and(|vdl| goes_back || vdl.lsn() >= told);
            }
        }
        let Budget { damages, losses, .. } = state.budget;
        (damages < world.configuration.damages || losses < world.configuration.losses)
            && self.segments.chunks(world.members()).any(|group| self.lacks_disks(world, group))
    }

    /// Returns whether a membership of the `group` needs a segment that is emptied, or that gossip
    /// has not repaired.
    fn lacks_disks(&self, world: &World<R>, group: &[Node<R>]) -> bool {
        let lost = SegmentSet::from_bits(world.configuration.forced);
        let known = group.iter().map(|node| *node.durable().membership());
        let forced = known.clone().filter(|_| self.is_forced);
        known.chain(forced.flat_map(|own| own.forced(world.rules, lost))).any(|membership| {
            let mut usable = SegmentSet::EMPTY;
            for (position, node) in Position::first(group.len()).zip(group) {
                if node.has_vote() && membership.knows(position, node.durable().incarnation()) {
                    usable.insert(position);
                }
            }
            let quorums = membership.quorums();
            !(quorums.writes(usable, 0)
                && membership.before().writes(usable, 0)
                && quorums.members().without(quorums.reading().members()).is_within(usable))
        })
    }

    fn tell(&mut self, world: &World<R>) {
        while !self.effects.is_empty() {
            for effect in std::mem::take(&mut self.effects) {
                match effect {
                    WriterEffect::Report(Report::Opened { .. }) => self.is_open = true,
                    WriterEffect::Report(_) | WriterEffect::SendReader { .. } => {}
                    WriterEffect::Send { group, to, message } => {
                        for position in to.iter() {
                            self.give(world, (group, position), writer_message(&message));
                        }
                    }
                }
            }
        }
    }

    fn gossip(&mut self, world: &World<R>) {
        for _ in 0..2 {
            for group in world.configuration.groups() {
                for into in Position::first(world.members()) {
                    for from in Position::first(world.members()) {
                        self.pull(world, group, into, from);
                    }
                }
            }
        }
        self.tell(world);
    }

    fn pull(&mut self, world: &World<R>, group: PgId, into: Position, from: Position) {
        let index = |position: Position| world.slot_index(group.get() as usize, position.index());
        let asks = self.segments.get(index(into)).and_then(request_of);
        let (Some(request), Some(answering)) = (asks, self.segments.get(index(from))) else {
            return;
        };
        let mut answering = answering.clone();
        let answer = world.run_segment(&mut answering, from_segment(request)).1.pop();
        if let Some(answer) = answer {
            self.give(world, (group, into), from_segment(answer));
        }
    }

    fn give(&mut self, world: &World<R>, to: (PgId, Position), input: SegmentInput) {
        let (group, from) = to;
        let index = world.slot_index(group.get() as usize, from.index());
        let Some(segment) = self.segments.get_mut(index) else { return };
        for (_, message) in world.run_segment(segment, input).0 {
            let input = WriterInput::Receive { group, from, message };
            self.writer.step(input, &mut self.effects);
        }
    }
}
