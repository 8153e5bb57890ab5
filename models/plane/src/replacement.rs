//! The planner replaces members of the core's membership. A failover loses an unsettled step, new
//! disks are lost, and a repair is interrupted by another, or by a revert.

use std::collections::BTreeSet;

use quorate_core::epoch::VolumeEpoch;
use quorate_core::id::{Position, SegmentId, SegmentSet};
use quorate_core::membership::{Membership, Step as Change};
use quorate_core::quorum::QuorumSet;
use quorate_core::rules::Sound;
use quorate_policy::replacement::{Plan, Replacement, in_flight};
use quorate_policy::{SOUND, Seeded, VolumeBug};
use stateright::{Model, Property};

use crate::report::PlaneReport;

const FAULTS_MAX: u8 = 5;

const KEPT: &str = "no member is retired";
const ENDS: &str = "after the faults, the repair reaches its goal";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Plan,
    Settle,
    Failover,
    LoseNewDisk,
    /// A new process replaces this member, or else reverts.
    Restart(Option<Position>),
}

#[derive(Clone, Debug, Hash, PartialEq)]
struct World {
    settled: Membership,
    proposed: Option<Membership>,
    /// The member that must leave, unless the repair is a revert.
    goal: Option<Position>,
    /// `None` once the repair has ended.
    replacement: Option<Replacement>,
    running: BTreeSet<SegmentId>,
    /// The provisioner reports these as lost.
    gone: BTreeSet<SegmentId>,
    faults: u8,
}

fn segments(membership: &Membership, set: SegmentSet) -> BTreeSet<SegmentId> {
    let id = |position| SegmentId { position, incarnation: membership.incarnation(position) };
    set.iter().map(id).collect()
}

impl World {
    fn retire(&mut self, membership: &Membership, new: Option<SegmentId>) {
        let mut kept = segments(membership, membership.quorums().members());
        kept.extend(new);
        self.gone.extend(self.running.extract_if(.., |node| !kept.contains(node)));
    }

    fn provide(&mut self, new: SegmentId) -> Option<()> {
        if self.gone.contains(&new) {
            self.replacement.as_mut()?.lose(new);
            return None;
        }
        self.running.insert(new);
        Some(())
    }

    /// Does what the repair controller does with a plan, and returns the change that it proposes.
    fn plan(&mut self, bug: Seeded) -> Option<Change> {
        let membership = self.proposed.unwrap_or(self.settled);
        let replacement = self.replacement.as_mut()?;
        match replacement.plan(bug, &membership, self.proposed.is_none(), self.goal.is_none()) {
            Plan::Wait | Plan::Reshape => None,
            Plan::Finish(half, (_, new)) => self.provide(new).map(|()| Change::Finish(half)),
            Plan::Revert(half, _) => Some(Change::Revert(half)),
            Plan::Begin if membership.quorums().members().contains(self.goal?) => {
                let old = segments(&membership, SegmentSet::only(self.goal?)).pop_first()?;
                let new = replacement.successor(&membership)?;
                replacement.begin((old, new));
                self.retire(&membership, Some(new));
                self.provide(new).map(|()| Change::Replace { old: old.position, new })
            }
            Plan::Begin | Plan::Replaced(_) | Plan::Reverted(_) => {
                self.retire(&membership, None);
                self.replacement = None;
                None
            }
        }
    }

    fn apply(&mut self, bug: Seeded, step: Step) -> Option<()> {
        match step {
            Step::Plan => {
                if let Some(change) = self.plan(bug).filter(|_| self.proposed.is_none()) {
                    self.proposed = self.settled.after(Sound, VolumeEpoch::ZERO, change).ok();
                }
            }
            Step::Settle => self.settled = self.proposed.take()?.settled(VolumeEpoch::ZERO),
            Step::Failover => self.proposed.take().map(drop)?,
            Step::LoseNewDisk => {
                let (_, (_, new)) = in_flight(&self.proposed.unwrap_or(self.settled))?;
                self.gone.insert(self.running.take(&new)?);
            }
            Step::Restart(goal) => {
                self.goal = goal;
                self.replacement = Some(Replacement::new(goal));
            }
        }
        self.faults += u8::from(!matches!(step, Step::Plan | Step::Settle));
        Some(())
    }
}

struct Repairs(Seeded);

impl Model for Repairs {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        let settled = Membership::genesis(QuorumSet::AURORA);
        vec![World {
            settled,
            proposed: None,
            goal: None,
            replacement: None,
            running: segments(&settled, settled.everyone()),
            gone: BTreeSet::new(),
            faults: 0,
        }]
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        steps.extend([Step::Plan, Step::Settle]);
        if world.faults < FAULTS_MAX {
            steps.extend([Step::Failover, Step::LoseNewDisk]);
            steps.extend([None, Position::new(0), Position::new(1)].map(Step::Restart));
        }
    }

    fn next_state(&self, before: &World, step: Step) -> Option<World> {
        let mut world = before.clone();
        world.apply(self.0, step).map(|()| world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(KEPT, |_, World { settled, running, .. }| {
                segments(settled, settled.quorums().reading().members()).is_subset(running)
            }),
            Property::<Self>::always(ENDS, |model, world| {
                let mut world = world.clone();
                for step in [Step::Settle, Step::Plan].repeat(12) {
                    world.apply(model.0, step);
                }
                world.replacement.is_none()
                    && world.running.len() == QuorumSet::AURORA.members()
                    && world.running.iter().all(|node| Some(node.position) != world.goal)
            }),
            Property::<Self>::sometimes("a second disk joins for a lost one", |_, world| {
                world.replacement.is_none()
                    && world.running.iter().any(|node| node.incarnation.get() > 1)
            }),
        ]
    }
}

pub(crate) fn check(report: &mut PlaneReport) {
    report.verify(Repairs(SOUND), 3195);
    report.detect(Repairs, VolumeBug::RetiresBeforeSettled, KEPT);
    report.detect(Repairs, VolumeBug::LostSuccessorKept, ENDS);
    report.detect(Repairs, VolumeBug::AnyChangeCompletes, ENDS);
}
