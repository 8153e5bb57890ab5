//! Lost disks. A machine that loses its disk gets an empty one, which replaces it in the group
//! under a new identity while the simulation continues.

use quorate_core::formula::Half;
use quorate_core::id::{Incarnation, PgId, Position, SEGMENTS_MAX, SegmentId};
use quorate_core::membership::Step;
use quorate_core::rules::Rules;
use quorate_policy::SOUND;
use quorate_policy::replacement::{Plan, Replacement};
use quorate_wire::placement::{Place, SegmentAddress};
use quorate_wire::wire::members::Stepped;

use super::cluster::Cluster;
use crate::world::{Crash, Fault, address};

/// How many of 1,000 polls of a change in progress revert it.
const REVERTS: u64 = 20;

/// The replacement of a lost disk.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rebuilding {
    /// The machine.
    pub(super) node: usize,
    old: SegmentId,
    new: SegmentId,
    replacement: Replacement,
}

impl<R: Rules> Cluster<R> {
    /// Makes a node lose its disk permanently. Only one disk is lost or damaged at a time, so the
    /// other nodes have all its data.
    pub(super) fn lose_disk(&mut self, node: usize) {
        self.look_for_rot();
        let is_alone = self.rebuilding.is_none() && self.rotten.is_none();
        if !is_alone || !self.may_fail(&[node]) {
            return;
        }
        let Some(old) = self.nodes.get(node).map(|slot| slot.id) else { return };
        let taken: Vec<Position> = self.nodes.iter().map(|slot| slot.id.position).collect();
        let mut free = Position::first(SEGMENTS_MAX).filter(|position| !taken.contains(position));
        let Some(position) = free.next() else { return };
        self.disks = self.disks.saturating_add(1);
        let new = SegmentId { position, incarnation: Incarnation::new(self.disks) };
        self.tell(&format!("node {node} loses its disk; {new} will replace {old}"));
        // Until the change completes, the group has one member fewer.
        self.impair(&[node]);
        self.bring_down(&[node], Crash::Power);
        self.world.with(|state| state.lose_disk(node));
        if let Some(slot) = self.nodes.get_mut(node) {
            slot.id = new;
        }
        let replacement = Replacement::new(Some(old.position));
        self.rebuilding = Some(Rebuilding { node, old, new, replacement });
    }

    /// Kills the replacement node. It is in no quorum yet, so this does not count as another
    /// failure.
    pub(super) fn kill_newcomer(&mut self) {
        let Some(Rebuilding { node, .. }) = self.rebuilding else { return };
        if self.nodes.get(node).is_some_and(|slot| slot.up.is_some()) {
            let how = if self.random.chance(500) { Crash::Kill } else { Crash::Power };
            self.bring_down(&[node], how);
        }
    }

    /// Takes the next step of the change, through the newest writer.
    pub(super) fn tend(&mut self) {
        let Some(rebuilding) = &mut self.rebuilding else { return };
        let open = self.clients.iter_mut().filter(|client| !client.is_frozen);
        let Some(client) = open.max_by_key(|client| client.epoch) else { return };
        let (group, process) = (PgId::new(0), client.process);
        let members = client.members();
        let Some(standing) = members.and_then(|members| members.groups.into_iter().next()) else {
            return;
        };
        let Rebuilding { node, old, new, ref mut replacement } = *rebuilding;
        let is_settled = standing.is_settled;
        let reverts = is_settled && self.phase.is_faulty() && self.random.below(1000) < REVERTS;
        let place = Place { incarnation: new.incarnation, revision: 0, address: address(node) };
        let step = match replacement.plan(SOUND, &standing.membership, is_settled, reverts) {
            Plan::Wait | Plan::Reshape => return,
            Plan::Revert(half, _) => Step::Revert(half),
            Plan::Finish(half, _) => Step::Finish(half),
            Plan::Replaced(_) => return self.rebuilt(node, new, place),
            Plan::Begin | Plan::Reverted(_) => {
                replacement.begin((old, new));
                Step::Replace { old: old.position, new }
            }
        };
        let stepped =
            client.take_step(group, step, &[SegmentAddress { position: new.position, place }]);
        self.world.with(|state| state.rouse(process));
        if stepped == Stepped::Taken {
            let what = match step {
                Step::Finish(Half::Newer | Half::Older) => "has replaced the lost disk",
                Step::Revert(_) => "is removed again",
                Step::Grow | Step::Replace { .. } | Step::Reshape(_) => "joins",
            };
            self.tell(&format!("{new} {what}, unsettled"));
        }
    }

    /// Completes the change. Writers started from now on know the new member's address.
    fn rebuilt(&mut self, node: usize, new: SegmentId, place: Place) {
        self.tell(&format!("{new} is a member"));
        self.world.with(|state| state.trace.fire(Fault::Rebuilt));
        self.rebuilding = None;
        self.joined.retain(|seat| seat.position != new.position);
        self.joined.push(SegmentAddress { position: new.position, place });
        self.repair(&[node]);
    }

    /// Returns how many of a node's faults end only with the change in progress.
    pub(super) fn standing_faults(&self, node: usize) -> u32 {
        u32::from(self.rebuilding.is_some_and(|rebuilding| rebuilding.node == node))
    }

    /// Returns whether all disks that were lost have been replaced.
    pub(super) const fn is_whole(&self) -> bool {
        self.rebuilding.is_none()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::panic)]

    use std::time::Duration;

    use crate::simulation::{Options, run};

    /// Replacing a lost disk while nodes and writers fail must lose no commit, and must happen
    /// often enough to show that.
    #[test]
    fn lost_disks_are_replaced_while_everything_else_fails() {
        let (mut lost, mut rebuilt) = (0, 0);
        for seed in 992..1012 {
            let duration = Duration::from_secs(5);
            let has_blackouts = seed >= 1010;
            let options = Options { seed, duration, has_blackouts, is_calm: false, mutant: None };
            let report = run(&options).unwrap_or_else(|failure| panic!("{failure}"));
            for (fault, count) in &report.faults {
                match *fault {
                    "disk_lost" => lost += count,
                    "rebuilt" => rebuilt += count,
                    _ => {}
                }
            }
        }
        assert_eq!(lost, rebuilt, "what was lost is replaced by the end of a round");
        assert!(lost >= 10, "{lost}");
    }
}
