//! Seal and choose: the first half of a recovery (protocol: recovery, steps 1 and 2).

use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use super::installing::Installing;
use super::{FIRST, Phase, Ready, Writer};
use crate::effect::{CommandRefusal, Report, WriterEffect};
use crate::epoch::VolumeEpoch;
use crate::era;
use crate::geometry::{Added, Limits, VolumeGeometry};
use crate::id::{Permutation, PgId, Position, Positions, SegmentSet};
use crate::lsn::Lsn;
use crate::membership::Membership;
use crate::message::{Install, Seal, SealAnswer, ToSegment};
use crate::recovery::{
    Answers, Backtrack, added, choose_under, find_history, lacks_anchor, newest, next_history,
    sealed,
};
use crate::refusal::Refusal;
use crate::rules::{Bug, Rules};

/// The seal responses received in this epoch so far.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct Sealing {
    /// One entry per group that was asked. The groups that the volume has come first.
    groups: Vec<GroupSeal>,
    /// The number of the volume's known groups in which a read quorum has responded.
    sealed: Ready,
    /// The backtrack target at which to open, instead of the end of the log.
    backtrack: Option<Backtrack>,
    /// The number of recent ranges to keep, if the history is to be shortened.
    shortening: Option<usize>,
}

/// An absent `shortening` adds nothing, because the liveness check derives schedules from hashes.
impl Hash for Sealing {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Self { groups, sealed: _, backtrack, shortening } = self;
        (groups, backtrack).hash(state);
        shortening.inspect(|shortening| shortening.hash(state));
    }
}

/// What is known of one group.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(super) struct GroupSeal {
    /// The membership that this writer asked first.
    known: Membership,
    /// Members of `known` that an operator declared permanently lost. All others must respond.
    lost: SegmentSet,
    /// By position. Only a segment that has durably promised this epoch has an answer.
    answers: Positions<Option<SealAnswer>>,
}

impl GroupSeal {
    pub(super) fn new(known: Membership, lost: SegmentSet) -> Self {
        Self { known, lost, answers: Positions::default() }
    }

    fn answers(&self) -> Answers<'_> {
        self.answers.map(Option::as_ref)
    }

    /// Returns the newest membership and the segments whose responses count, if they suffice.
    fn sealed<R: Rules>(&self, rules: R, epoch: VolumeEpoch) -> Option<(Membership, SegmentSet)> {
        let (membership, voters) = sealed(rules, &self.known, &self.answers())?;
        let lost = self.lost_in(rules, &membership);
        if rules.has(Bug::SealOnWriteQuorum) && !membership.quorums().writes(voters, 0) {
            return None;
        }
        if lost.is_empty() {
            let is_current = era::rules_out_rebuild(rules, epoch, &membership, &self.answers());
            return is_current.then_some((membership, voters));
        }
        // Every survivor must end up with every record, and any of them may hold the only copy of
        // one.
        let survivors = membership.quorums().reading().members().without(lost);
        survivors.is_within(voters).then_some((membership, survivors))
    }

    /// Returns the members of `found` that an operator declared lost, matched by the incarnation
    /// known at that time. Repeating the command must not retire their replacements (pitfall 27).
    fn lost_in<R: Rules>(&self, rules: R, found: &Membership) -> SegmentSet {
        let mut lost = SegmentSet::EMPTY;
        for position in self.lost.and(found.everyone()).iter() {
            let disk = self.known.incarnation(position);
            if found.knows(position, disk) || rules.has(Bug::ForcedByPlace) {
                lost.insert(position);
            }
        }
        lost
    }

    fn everyone<R: Rules>(&self, rules: R) -> SegmentSet {
        newest(rules, &self.known, &self.answers()).everyone()
    }
}

impl Sealing {
    /// Returns the initial state for the groups known so far.
    pub(super) fn new<R: Rules>(
        rules: R,
        epoch: VolumeEpoch,
        groups: Vec<GroupSeal>,
        backtrack: Option<Backtrack>,
    ) -> Self {
        let sealed = Ready::count(groups.iter().map(|group| group.sealed(rules, epoch).is_some()));
        Self { groups, sealed, backtrack, shortening: None }
    }

    /// Returns whether this writer has asked `group`.
    pub(super) fn has_asked(&self, group: PgId) -> bool {
        self.groups.get(group.get() as usize).is_some()
    }

    /// Returns the number of added groups according to the responses so far.
    fn added<R: Rules>(&self, rules: R) -> Added {
        let of_first = |first: &GroupSeal| added(rules, &first.known, &first.answers());
        self.groups.first().map(of_first).unwrap_or_default()
    }

    /// Returns the groups whose seals count. Any other group that was asked belongs to an abandoned
    /// attempt to grow the volume.
    fn counting(&self, geometry: &VolumeGeometry) -> impl Iterator<Item = (PgId, &GroupSeal)> {
        geometry.groups().zip(&self.groups)
    }

    /// Returns the segments of `group` that this writer has asked or must now ask.
    pub(super) fn everyone<R: Rules>(&self, rules: R, group: PgId) -> SegmentSet {
        let of_group = |group: &GroupSeal| group.known.everyone().or(group.everyone(rules));
        self.groups.get(group.get() as usize).map_or(SegmentSet::EMPTY, of_group)
    }

    /// Returns the counted responses that do not show the segment's state at the target of a
    /// backtrack that it missed, each with that target (pitfall 57).
    fn lacking<R: Rules>(
        &self,
        rules: R,
        epoch: VolumeEpoch,
        geometry: &VolumeGeometry,
    ) -> Vec<(PgId, Position, Lsn)> {
        if rules.has(Bug::PointNotAsked) {
            return Vec::new();
        }
        let mut voting = Vec::new();
        for (id, group) in self.counting(geometry) {
            let voters = group.sealed(rules, epoch).map_or(SegmentSet::EMPTY, |(_, voters)| voters);
            let answers = group.answers.iter().filter(|(position, _)| voters.contains(*position));
            voting.extend(answers.filter_map(|(at, answer)| Some((id, at, answer.as_ref()?))));
        }
        let answers: Vec<_> = voting.iter().map(|(group, _, answer)| (*group, *answer)).collect();
        let found = find_history(rules, &answers);
        let lacking = |(group, position, answer): &(PgId, Position, &SealAnswer)| {
            Some((*group, *position, lacks_anchor(rules, &found, answer)?))
        };
        voting.iter().filter_map(lacking).collect()
    }

    /// Returns the point that a segment is to be asked about, if the others have answered already.
    pub(super) fn asked_at<R: Rules>(
        &self,
        rules: R,
        epoch: VolumeEpoch,
        geometry: &VolumeGeometry,
        group: PgId,
        of: Position,
    ) -> Option<Lsn> {
        let lacking = self.lacking(rules, epoch, geometry);
        lacking.iter().find(|(id, at, _)| (*id, *at) == (group, of)).map(|(_, _, at)| *at)
    }

    pub(super) fn permute(&self, group: PgId, permutation: &Permutation) -> Self {
        let mut renamed = self.clone();
        if let Some(of_group) = renamed.groups.get_mut(group.get() as usize) {
            of_group.answers = of_group.answers.permute(permutation);
            of_group.lost = permutation.of_set(of_group.lost);
        }
        renamed
    }

    pub(super) fn hash_column<H: Hasher>(&self, group: PgId, position: Position, state: &mut H) {
        let Self { groups, sealed: _, backtrack: _, shortening: _ } = self;
        if let Some(GroupSeal { known: _, lost, answers }) = groups.get(group.get() as usize) {
            (lost.contains(position), answers.at(position)).hash(state);
        }
    }

    pub(super) fn hash_rest<H: Hasher>(&self, state: &mut H) {
        self.groups.len().hash(state);
        self.backtrack.hash(state);
        self.shortening.inspect(|shortening| shortening.hash(state));
        for GroupSeal { known, lost: _, answers: _ } in &self.groups {
            known.hash(state);
        }
    }
}

impl<R: Rules> Writer<R> {
    /// Makes the recovery shorten the history to about `kept` ranges, unless it has already
    /// decided.
    pub const fn shorten_history(&mut self, kept: usize) {
        if let Phase::Sealing(sealing) = &mut self.phase {
            sealing.shortening = Some(kept);
        }
    }

    pub(super) fn receive_sealed(
        &mut self,
        group: PgId,
        from: Position,
        answer: SealAnswer,
        effects: &mut Vec<WriterEffect>,
    ) {
        let Phase::Sealing(sealing) = &mut self.phase else { return };
        // Refuse to write to a volume whose segments disagree about its geometry.
        let is_same = answer.geometry.grown(Added::NONE) == self.geometry.grown(Added::NONE);
        if !is_same || !self.geometry.can_have(answer.membership.added()) {
            let refusal = Refusal::Malformed;
            effects.push(WriterEffect::Report(Report::Rejected { group, from, refusal }));
            return;
        }
        let Some(of_group) = sealing.groups.get_mut(group.get() as usize) else { return };
        let asked = of_group.known.everyone().or(of_group.everyone(self.rules));
        let was_sealed = of_group.sealed(self.rules, self.epoch).is_some();
        let known = of_group.answers.at_mut(from);
        // A late response must not replace one that reports a requested point.
        if answer.anchor.is_some() || known.as_ref().is_none_or(|known| known.anchor.is_none()) {
            *known = Some(answer);
        }
        if self.geometry.has(group) {
            sealing.sealed.change(was_sealed, of_group.sealed(self.rules, self.epoch).is_some());
        }
        // If a newer membership was found, extend the seal to its members.
        let more = of_group.everyone(self.rules).without(asked);
        if !more.is_empty() {
            let message = ToSegment::Seal(Seal { epoch: self.epoch, group, at: None });
            effects.push(WriterEffect::Send { group, to: more, message });
        }
        if group == FIRST {
            self.extend(effects);
        }
        self.choose_if_sealed(effects);
    }

    /// Seals the newly discovered groups, because the seal must hold in every group (pitfall 55).
    fn extend(&mut self, effects: &mut Vec<WriterEffect>) {
        let Phase::Sealing(sealing) = &mut self.phase else { return };
        let geometry = self.geometry.grown(sealing.added(self.rules));
        if geometry == self.geometry {
            return;
        }
        self.geometry = geometry;
        let asked = sealing.groups.len();
        let first = Membership::genesis(self.geometry.quorums());
        for group in self.geometry.groups().skip(asked) {
            let Phase::Sealing(sealing) = &mut self.phase else { return };
            sealing.groups.push(GroupSeal::new(first, SegmentSet::EMPTY));
            let seal = Seal { epoch: self.epoch, group, at: None };
            self.send_all(group, ToSegment::Seal(seal), effects);
        }
        let Phase::Sealing(sealing) = &mut self.phase else { return };
        let sealed =
            sealing.counting(&geometry).map(|(_, group)| group.sealed(self.rules, self.epoch));
        sealing.sealed = Ready::count(sealed.map(|sealed| sealed.is_some()));
    }

    /// Decides once a read quorum of every group has responded. No older epoch can then complete a
    /// write quorum in any group (pitfall 54).
    fn choose_if_sealed(&mut self, effects: &mut Vec<WriterEffect>) {
        let Phase::Sealing(sealing) = &self.phase else { return };
        if !sealing.sealed.are_enough(self.rules, self.geometry.groups_count() as usize) {
            return;
        }
        let counting = sealing.counting(&self.geometry);
        let sealed: Vec<_> =
            counting.map(|(_, group)| group.sealed(self.rules, self.epoch)).collect();
        let lacking = sealing.lacking(self.rules, self.epoch, &self.geometry);
        if !lacking.is_empty() {
            for (group, to, at) in lacking {
                let seal = Seal { epoch: self.epoch, group, at: Some(at) };
                let to = SegmentSet::only(to);
                effects.push(WriterEffect::Send { group, to, message: ToSegment::Seal(seal) });
            }
            return;
        }
        let mut answers = Vec::new();
        let mut memberships = Vec::new();
        let mut needs_new_era = false;
        for ((id, group), sealed) in sealing.counting(&self.geometry).zip(sealed) {
            let all = group.answers();
            let (membership, voters) = sealed
                .unwrap_or_else(|| (newest(self.rules, &group.known, &all), SegmentSet::EMPTY));
            needs_new_era &= !self.rules.has(Bug::EraOfLastGroup);
            needs_new_era |= era::needs_new_era(self.rules, self.epoch, &membership, voters, &all);
            let voting = all.iter().filter(|(position, _)| voters.contains(*position));
            answers.extend(voting.filter_map(|(_, answer)| Some((id, (*answer)?))));
            let lost = group.lost_in(self.rules, &membership);
            let Some(membership) = self.adopt(&membership, lost, effects) else { return };
            memberships.push(if id == FIRST { self.with_groups(membership) } else { membership });
        }
        if needs_new_era {
            // The driver retries above the epoch that fenced it.
            let by = era::end(self.epoch);
            self.phase = Phase::Fenced { by };
            effects.push(WriterEffect::Report(Report::Overtaken { by }));
            return;
        }
        let mut choice = choose_under(self.rules, &self.geometry, &answers);
        if let Some(backtrack) = &sealing.backtrack {
            match backtrack.apply(self.rules, &choice) {
                Some(moved) => choice = moved,
                None => effects.push(super::refused(CommandRefusal::Superseded)),
            }
        }
        let Limits { allocation_max, history_ranges_max, .. } = self.geometry.limits();
        if choice.found.ranges().len() >= history_ranges_max as usize {
            // No segment would accept another range.
            effects.push(super::refused(CommandRefusal::HistoryFull));
            return;
        }
        let Some(history) = next_history(self.rules, self.epoch, &choice, allocation_max) else {
            effects.push(super::refused(CommandRefusal::OutOfLsns));
            return;
        };
        let history = match sealing.shortening {
            Some(shortening) => history.shortened(self.rules, shortening),
            None => history,
        };
        let ends = choice.ends.clone();
        let tips = choice.tips.clone();
        let mut installing =
            Installing::new(self.rules, history.clone(), memberships.clone(), choice);
        if self.rules.has(Bug::CompletionCountsSeals) {
            let answers = sealing.groups.iter().map(|group| &group.answers);
            installing.count_seals(self.rules, answers);
        }
        self.phase = Phase::Installing(installing);
        let tips = tips.into_iter().chain(core::iter::repeat(None));
        let of_groups = self.geometry.groups().zip(ends).zip(tips).zip(memberships);
        for (((group, end), tip), membership) in of_groups {
            let install = Install { group, history: history.clone(), end, tip, membership };
            self.send_all(group, ToSegment::Install(install), effects);
        }
    }

    /// Returns the first group's membership with the number of groups that the recovery found,
    /// unless a seeded bug changes it.
    fn with_groups(&self, adopted: Membership) -> Membership {
        let Phase::Sealing(sealing) = &self.phase else { return adopted };
        let known = sealing.groups.first().map(|first| first.known.added());
        if self.rules.has(Bug::GrowthNotReproposed) {
            return adopted.grown(known.unwrap_or_default());
        }
        adopted.grown(self.geometry.added())
    }

    /// Returns the membership to install: the newest one found, re-proposed under this epoch even
    /// if it appears finished (pitfalls 65 and 67). In a forced rebuild, it is reduced to the
    /// survivors.
    fn adopt(
        &self,
        found: &Membership,
        lost: SegmentSet,
        effects: &mut Vec<WriterEffect>,
    ) -> Option<Membership> {
        let adopted = if self.rules.has(Bug::AdoptWithoutRepropose) {
            *found
        } else {
            found.adopted_by(self.epoch)
        };
        if lost.is_empty() {
            return Some(adopted);
        }
        match adopted.forced(self.rules, lost) {
            Ok(forced) => Some(forced),
            Err(refusal) => {
                effects.push(super::refused(CommandRefusal::Step(refusal)));
                None
            }
        }
    }
}
