//! Rebuilds a group that has permanently lost too many disks. The writer that forced it open
//! reduced it to the survivors, all of which must acknowledge each write. New disks then join
//! together, at the positions of the lost ones.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use quorate_core::epoch::VolumeEpoch;
use quorate_core::formula::{Half, Term};
use quorate_core::id::{PgId, Position, SEGMENTS_MAX, SegmentId, SegmentSet};
use quorate_core::membership::{Membership, Step, StepRefusal};
use quorate_core::quorum::QuorumSet;
use quorate_core::rules::Sound;
use quorate_runtime::clock::Clock;
use quorate_runtime::stall::StallTimer;
use quorate_spec::cluster::ClusterError;
use quorate_volume::client::ClientError;
use quorate_wire::config::FIRST;
use quorate_wire::placement::SegmentAddress;
use quorate_wire::wire::members::{GroupMembers, Stepped};

use super::{
    Backlog, Goal, NodeProvisioner, Outcome, POLL, Progress, REPORT_AFTER, RepairController,
    ReplacementError, check_progress, in_flight, is_passing,
};

impl RepairController<'_> {
    /// Returns whether lost disks must be replaced together, or have been.
    pub(super) fn is_to_rebuild(&self, membership: &Membership) -> bool {
        match self.task.goal {
            Goal::Replace(None) if self.has_rebuilt => true,
            Goal::Replace(_) => !is_whole(membership),
            Goal::Revert => false,
        }
    }

    /// Completes a change of the quorum set's shape, for example to the survivors.
    pub(super) fn reshape(
        &mut self,
        group: &GroupMembers,
    ) -> Result<Option<Outcome>, ReplacementError> {
        if is_joining(&group.membership) && self.task.goal == Goal::Revert {
            return self.take_back(Half::Older);
        }
        if group.members.iter().all(|member| member.is_up) {
            self.unreached = None;
        } else {
            self.miss();
        }
        if let Some(scl) = group.members.iter().map(|member| member.scl).min() {
            (self.tell)(Progress::Hydrating { scl, target: group.target });
        }
        match self.step(Step::Finish(Half::Older), Vec::new())? {
            Stepped::Taken => {
                self.has_rebuilt = true;
                Ok(None)
            }
            refused @ (Stepped::NoGroup | Stepped::Refused(_) | Stepped::Unreachable) => {
                Self::wait_after(refused)
            }
        }
    }

    /// Adds new disks if any are missing, before any other work. Returns the outcome if none are
    /// missing and nothing else is to be done.
    pub(super) fn rebuild(
        &mut self,
        group: &GroupMembers,
    ) -> Result<Option<Outcome>, ReplacementError> {
        let membership = &group.membership;
        if is_whole(membership) {
            return self.conclude(membership, None, false);
        }
        let mut missing = None;
        let provided = whole(membership).into_iter().find_map(|(shape, joining)| {
            let seats = joining.into_iter().map(|new| {
                let place = self.hands.provide(new.position, new)?;
                Ok(SegmentAddress { position: new.position, place })
            });
            match seats.collect::<Result<Vec<SegmentAddress>, ReplacementError>>() {
                Err(
                    error @ (ReplacementError::Cluster(ClusterError::DiskLost { .. })
                    | ReplacementError::Newcomer { .. }),
                ) => {
                    missing.get_or_insert(error);
                    None
                }
                seats => Some(seats.map(|seats| (shape, seats))),
            }
        });
        let missing = missing.unwrap_or(ReplacementError::Refused(StepRefusal::Burnt));
        let (shape, seats) = provided.unwrap_or(Err(missing))?;
        let joining = seats.len();
        match self.step(Step::Reshape(shape), seats)? {
            Stepped::Taken => {
                (self.tell)(Progress::Rebuilding { joining });
                Ok(None)
            }
            refused @ (Stepped::NoGroup | Stepped::Refused(_) | Stepped::Unreachable) => {
                Self::wait_after(refused)
            }
        }
    }
}

/// Returns whether a group was forced open and still has too few members. `quorate repair` adds the
/// missing ones.
#[must_use]
pub fn is_short(membership: &Membership) -> bool {
    in_flight(membership).is_none() && !is_whole(membership)
}

/// In every group that was forced open, completes the change after which any one survivor is a read
/// quorum. Until then, losing one more disk can lose acknowledged writes. This comes first because
/// it is quick, while new disks may take hours to catch up.
pub(super) fn secure(
    hands: &mut dyn NodeProvisioner,
    patience: Duration,
    tell: &mut dyn FnMut(PgId, Progress),
) -> Result<(), ReplacementError> {
    let clock = Clock::start();
    let start = clock.now();
    let mut timer = StallTimer::new(patience);
    let mut backlogs = BTreeMap::new();
    loop {
        let waited = clock.now().since(start);
        let mut progress = None;
        match secure_more(hands) {
            Ok(insecure) if insecure.is_empty() => return Ok(()),
            Ok(insecure) => {
                let each = insecure.iter().map(|group| {
                    backlogs.entry(group.group).or_insert_with(Backlog::new).measure(group, hands)
                });
                progress = Some(each.collect::<Vec<_>>().join("; "));
            }
            Err(error) if !is_passing(&error) => return Err(error.into()),
            Err(_) if waited > REPORT_AFTER => tell(FIRST, Progress::NoWriter),
            // A writer is about to open the volume.
            Err(_) => {}
        }
        check_progress(&mut timer, progress, patience)?;
        thread::sleep(POLL);
    }
}

/// Takes the steps of [`secure`] that are possible now, and returns the groups that needed one.
fn secure_more(hands: &mut dyn NodeProvisioner) -> Result<Vec<GroupMembers>, ClientError> {
    let mut client = hands.connect()?;
    let mut insecure = client.members()?.groups;
    insecure.retain(|group| is_insecure(&group.membership));
    for group in &insecure {
        // The step is refused until the survivors have exchanged all their records.
        client.step(group.group, Step::Finish(Half::Older), Vec::new())?;
    }
    Ok(insecure)
}

/// Returns whether new disks are catching up with the survivors.
pub(super) fn is_joining(membership: &Membership) -> bool {
    let members = membership.quorums().members().len() as usize;
    is_short(membership) && members >= QuorumSet::AURORA.members()
}

/// Returns whether every survivor is still needed for a read quorum.
fn is_insecure(membership: &Membership) -> bool {
    is_short(membership) && membership.quorums().as_single().is_none() && !is_joining(membership)
}

/// Returns whether a group has its full number of voting members.
pub(super) fn is_whole(membership: &Membership) -> bool {
    membership.quorums().reading().members().len() as usize >= QuorumSet::AURORA.members()
}

/// Returns the six-member quorum sets that a reduced group can change to, each with the disks that
/// would join. Sets that add only new disks, at the positions of the lost ones, come first. At any
/// other position the last known disk is asked to return: one that was about to join when others
/// were lost may still exist.
fn whole(membership: &Membership) -> Vec<(Term, Vec<SegmentId>)> {
    let members = membership.quorums().members();
    // The epoch of the writer that takes the step does not affect which disks join.
    let epoch = VolumeEpoch::ZERO;
    let shaped = |set: SegmentSet| {
        let term = Term::six(set).ok()?;
        let next = membership.after(Sound, epoch, Step::Reshape(term)).ok()?;
        let id = |position| SegmentId { position, incarnation: next.incarnation(position) };
        let joining: Vec<SegmentId> = set.without(members).iter().map(id).collect();
        Some((term, joining))
    };
    let is_old = |id: &&SegmentId| id.incarnation == membership.incarnation(id.position);
    let all = Position::first(SEGMENTS_MAX).map(SegmentSet::only);
    let all = all.fold(SegmentSet::EMPTY, SegmentSet::or);
    let sets = (0..=all.bits()).map(SegmentSet::from_bits);
    let mut shapes: Vec<_> =
        sets.filter(|set| members.is_within(*set)).filter_map(shaped).collect();
    shapes.sort_by_key(|(_, joining)| joining.iter().filter(is_old).count());
    shapes
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// A new disk with the identity of an old one would vote without the old one's promises.
    #[test]
    fn only_new_disks_join_at_the_lost_positions() {
        let genesis = Membership::genesis(QuorumSet::AURORA);
        assert_eq!(whole(&genesis).len(), 0, "no member is missing");
        let lost = SegmentSet::from_bits(0b10_0110);
        let forced = genesis.forced(Sound, lost).unwrap().adopted_by(VolumeEpoch::ZERO);
        let finish = Step::Finish(Half::Older);
        let left = forced.after(Sound, VolumeEpoch::ZERO, finish).unwrap();
        let next = |membership: &Membership| {
            let (shape, joining) = whole(membership).swap_remove(0);
            assert_eq!(shape.members(), SegmentSet::from_bits(0b11_1111));
            let names = joining.iter().map(ToString::to_string).collect::<Vec<_>>();
            (Step::Reshape(shape), names.join(" "))
        };
        let (step, joining) = next(&left);
        assert_eq!(joining, "B#1 C#1 F#1");

        // A survivor is lost before the new disks have joined.
        let joined = left.after(Sound, VolumeEpoch::ZERO, step).unwrap();
        let lost = SegmentSet::from_bits(0b1000);
        let forced = joined.forced(Sound, lost).unwrap().adopted_by(VolumeEpoch::ZERO);
        let left = forced.after(Sound, VolumeEpoch::ZERO, finish).unwrap();
        assert_eq!(next(&left).1, "B#1 C#1 D#1 F#1", "they come again");
    }
}
