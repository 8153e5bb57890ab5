//! Locating a backtrack target (protocol: backtrack).

use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use super::open::{GroupProgress, Open};
use super::{Phase, Writer, refused};
use crate::effect::{CommandRefusal, Report, WriterEffect};
use crate::id::{Permutation, PgId, Position, SegmentSet, Ticket};
use crate::lsn::Lsn;
use crate::message::{Locate, Place, ToSegment};
use crate::recovery::Backtrack;
use crate::rules::{Bug, Rules};

/// An in-flight request for each group's last record at a point.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(super) struct Locating {
    ticket: Ticket,
    target: Lsn,
    /// The responses by group. A segment that lacks records refuses, so all have the same end.
    places: Vec<Located>,
}

/// What the segments of a group have answered.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
struct Located {
    place: Place,
    by: SegmentSet,
}

impl Locating {
    pub(super) fn forget(&mut self, group: PgId, positions: SegmentSet) {
        if let Some(located) = self.places.get_mut(group.get() as usize) {
            located.by = located.by.without(positions);
        }
    }

    pub(super) fn permute(&mut self, group: PgId, permutation: &Permutation) {
        if let Some(located) = self.places.get_mut(group.get() as usize) {
            located.by = permutation.of_set(located.by);
        }
    }

    pub(super) fn has_answered(&self, group: PgId, position: Position) -> bool {
        let located = self.places.get(group.get() as usize);
        located.is_some_and(|located| located.by.contains(position))
    }

    pub(super) fn hash_rest<H: Hasher>(&self, state: &mut H) {
        let Self { ticket, target, places } = self;
        (ticket, target).hash(state);
        places.iter().for_each(|located| located.place.hash(state));
    }
}

impl Open {
    /// Returns whether `target` is neither in the log nor on a branch that can be restored. A
    /// branch can be restored only if nothing, durable or not, has been written since.
    fn is_ahead(&self, target: Lsn) -> bool {
        let history = self.history();
        let after = history.after();
        let is_left = after < target && target <= history.through();
        let tip = history.branch().map(|branch| branch.tip());
        let reaches = |tip| self.tail() == after && target <= tip;
        (is_left || target > self.vdl().lsn()) && !tip.is_some_and(reaches)
    }
}

impl<R: Rules> Writer<R> {
    pub(super) fn locate(&mut self, ticket: Ticket, target: Lsn, effects: &mut Vec<WriterEffect>) {
        let not_open = self.not_open();
        let Phase::Open(open) = &mut self.phase else {
            effects.push(refused(not_open));
            return;
        };
        if open.is_ahead(target) {
            effects.push(refused(CommandRefusal::TargetAhead));
            return;
        }
        let floor = open.floor().lsn();
        if target < floor {
            effects.push(refused(CommandRefusal::Collected { floor }));
            return;
        }
        open.going = Some(open.going.map_or(target, |going| going.min(target)));
        let places = self.geometry.groups().map(|_| Located::default()).collect();
        open.locating = Some(Locating { ticket, target, places });
        let needed: Vec<Lsn> = open
            .groups
            .iter()
            .zip(self.geometry.groups())
            .filter_map(|(_, group)| open.durable(group))
            .collect();
        let epoch = self.epoch;
        for (group, needed) in self.geometry.groups().zip(needed) {
            let locate = Locate { epoch, group, ticket, target, needed };
            self.send_all(group, ToSegment::Locate(locate), effects);
        }
    }

    pub(super) fn stay(&mut self, effects: &mut Vec<WriterEffect>) {
        let (rules, not_open) = (self.rules, self.not_open());
        let Phase::Open(open) = &mut self.phase else {
            effects.push(refused(not_open));
            return;
        };
        open.locating = None;
        open.going = None;
        open.advance_floor(rules);
    }

    pub(super) fn receive_located(
        &mut self,
        group: PgId,
        from: Position,
        ticket: Ticket,
        place: Place,
        effects: &mut Vec<WriterEffect>,
    ) {
        let Phase::Open(open) = &mut self.phase else { return };
        let vdl = open.vdl().lsn();
        let Some(locating) = &mut open.locating else { return };
        if locating.ticket != ticket {
            return;
        }
        let Some(known) = locating.places.get_mut(group.get() as usize) else { return };
        let is_first = known.by.is_empty();
        known.by.insert(from);
        // A segment whose base is within a mini-transaction may have collected the consistency
        // point before that, and reports an earlier one. If the whole quorum has, no backtrack can
        // reach that one either.
        let is_last = self.rules.has(Bug::NearestOfLastAnswer);
        let cpl = if is_last { place.cpl } else { place.cpl.max(known.place.cpl) };
        known.place = Place { tip: place.tip.or(known.place.tip), cpl, ..place };
        // A write quorum of each group must have all versions at the target. Otherwise no recovery
        // could complete a backtrack, and one that finds an interrupted undo could miss records. An
        // undo that restores none of the group's records needs only the response that shows it.
        let target = locating.target;
        let is_one_enough = |located: &Located| {
            target > vdl && (located.place.end <= vdl || self.rules.has(Bug::UndoFromOneCopy))
        };
        let has_answered = |(located, progress): (&Located, &GroupProgress)| {
            let GroupProgress { membership, .. } = progress;
            let has_quorum = membership.quorums().writes(located.by, 0)
                && membership.before().writes(located.by, 0);
            has_quorum || (is_one_enough(located) && !located.by.is_empty())
        };
        if !locating.places.iter().zip(&open.groups).all(has_answered) {
            if is_first && place.end > vdl {
                // A segment with a part of the branch can now tell whether that part is enough.
                let locate = Locate { epoch: self.epoch, group, ticket, target, needed: place.end };
                self.send_all(group, ToSegment::Locate(locate), effects);
            }
            return;
        }
        let places: Vec<Place> = locating.places.iter().map(|located| located.place).collect();
        open.locating = None;
        // A recovery that finds a write made meanwhile discards the branch on the segments.
        if open.is_ahead(target) {
            effects.push(refused(CommandRefusal::TargetAhead));
            return;
        }
        let nearest = places.iter().map(|place| place.cpl).max().unwrap_or(Lsn::ZERO);
        if nearest != target && !self.rules.has(Bug::BacktrackAnywhere) {
            effects.push(refused(CommandRefusal::NotConsistent { nearest }));
            return;
        }
        let backtrack = Backtrack {
            under: self.epoch,
            target,
            ends: places.iter().map(|place| place.end).collect(),
            tips: places.iter().map(|place| place.tip).collect(),
        };
        effects.push(WriterEffect::Report(Report::Located { ticket, backtrack }));
    }
}
