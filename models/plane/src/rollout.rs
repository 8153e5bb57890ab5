//! A change restarts three machines, a replica and the primary. A machine may crash once, a start
//! may fail, and a switchover may leave the primary as it was.

use quorate_plane::rollout::{Facts, MachineFacts, Replicas, State, Step, next};
use quorate_plane::{PlaneBug, SOUND, Seeded};
use stateright::{Model, Property};

use crate::report::PlaneReport;

const QUORUM: &str = "a machine restarts only while all others are ready";
const PLANNED: &str = "the primary leaves its machine in a switchover";
const ONCE: &str = "the primary is switched over at most once";
const REPLICAS: &str = "the replica restarts before the primary";
const COMPLETE: &str = "a finished rollout leaves nothing outdated";

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
enum Life {
    #[default]
    Ready,
    /// It has the order to restart, and has not acted on it.
    Leaving,
    Down,
    CatchingUp,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
struct Machine {
    life: Life,
    process: u64,
    is_new: bool,
    ordered: Option<u64>,
}

#[derive(Clone, Debug, Default, Hash, PartialEq)]
struct World {
    machines: [Machine; 3],
    primary: usize,
    is_primary_new: bool,
    replicas: Replicas,
    is_replica_new: bool,
    is_switched: bool,
    has_crashed: bool,
    /// Whether the rollout has succeeded, once it has ended.
    outcome: Option<bool>,
    violated: Option<&'static str>,
}

#[derive(Clone, Debug, PartialEq)]
enum Action {
    /// A switchover goes to this machine, and may take effect.
    Step(usize, bool),
    /// A start may take the new configuration.
    Advance(usize, bool),
    Crash(usize),
    RestartReplica,
}

struct Rolling(Seeded);

impl World {
    fn facts(&self) -> Facts {
        let machine = |(index, own): (usize, &Machine)| MachineFacts {
            name: index.to_string(),
            has_primary: index == self.primary,
            ordered: own.ordered,
            state: (own.life != Life::Down).then(|| State {
                process: own.process,
                has_old_configuration: !own.is_new,
                problem: (own.life == Life::CatchingUp).then(String::new),
                ..State::default()
            }),
        };
        Facts {
            is_loaded: true,
            can_switch: true,
            is_primary_outdated: !self.is_primary_new,
            replicas: self.replicas,
            old_replica: (!self.is_replica_new).then(String::new),
            is_switched: self.is_switched,
            machines: self.machines.iter().enumerate().map(machine).collect(),
            ..Facts::default()
        }
    }

    fn require(&mut self, holds: bool, property: &'static str) {
        self.violated = self.violated.or((!holds).then_some(property));
    }

    fn take(&mut self, step: Step, target: usize, has_effect: bool) -> Option<()> {
        match step {
            Step::Wait(_) | Step::AwaitReplica(_) => return None,
            Step::RestartReplicas => self.replicas = Replicas::Ordered,
            Step::RestartMachine(name, process) => {
                let index: usize = name.parse().unwrap();
                self.require(self.machines.iter().all(|own| own.life == Life::Ready), QUORUM);
                self.require(index != self.primary, PLANNED);
                let own = &mut self.machines[index];
                (own.life, own.ordered) = (Life::Leaving, Some(process));
            }
            Step::Switch if target == self.primary => return None,
            Step::Switch => {
                self.require(!self.is_switched, ONCE);
                self.require(self.is_replica_new, REPLICAS);
                (self.primary, self.is_switched, self.is_primary_new) = (target, true, has_effect);
            }
            Step::Fail(_) => self.outcome = Some(false),
            Step::Done => {
                let is_new = self.is_primary_new && self.is_replica_new;
                self.require(is_new && self.machines.iter().all(|own| own.is_new), COMPLETE);
                self.outcome = Some(true);
            }
        }
        Some(())
    }
}

impl Model for Rolling {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        vec![World::default()]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        if world.outcome.is_some() || world.violated.is_some() {
            return;
        }
        for (index, succeeds) in (0..3).flat_map(|index| [(index, true), (index, false)]) {
            actions.extend([Action::Step(index, succeeds), Action::Advance(index, succeeds)]);
        }
        let may_crash = |index: &usize| !world.has_crashed && *index != world.primary;
        actions.extend((0..3).filter(may_crash).map(Action::Crash));
        actions.extend(world.replicas.is_ordered().then_some(Action::RestartReplica));
    }

    fn next_state(&self, before: &World, action: Action) -> Option<World> {
        let mut world = before.clone();
        match action {
            Action::Step(target, has_effect) => {
                world.take(next(self.0, &before.facts()), target, has_effect)?;
            }
            Action::Advance(index, succeeds) => {
                let own = &mut world.machines[index];
                own.life = match own.life {
                    Life::Ready => return None,
                    Life::Leaving => Life::Down,
                    Life::Down => {
                        (own.process, own.is_new) = (own.process + 1, own.is_new || succeeds);
                        Life::CatchingUp
                    }
                    Life::CatchingUp => Life::Ready,
                };
            }
            Action::Crash(index) => {
                (world.machines[index].life, world.has_crashed) = (Life::Down, true);
            }
            Action::RestartReplica => world.is_replica_new = true,
        }
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(QUORUM, |_, world| world.violated != Some(QUORUM)),
            Property::<Self>::always(PLANNED, |_, world| world.violated != Some(PLANNED)),
            Property::<Self>::always(ONCE, |_, world| world.violated != Some(ONCE)),
            Property::<Self>::always(REPLICAS, |_, world| world.violated != Some(REPLICAS)),
            Property::<Self>::always(COMPLETE, |_, world| world.violated != Some(COMPLETE)),
            Property::<Self>::sometimes("it finishes after a crash", |_, world| {
                world.has_crashed && world.outcome == Some(true)
            }),
            Property::<Self>::sometimes("it fails", |_, world| world.outcome == Some(false)),
        ]
    }
}

pub(crate) fn check(report: &mut PlaneReport) {
    report.verify(Rolling(SOUND), 660);
    report.detect(Rolling, PlaneBug::ReplicasNotAwaited, REPLICAS);
    report.detect(Rolling, PlaneBug::LeavingCountsAsDone, QUORUM);
    report.detect(Rolling, PlaneBug::UnreadyIgnored, QUORUM);
    report.detect(Rolling, PlaneBug::PrimaryRestarted, PLANNED);
    report.detect(Rolling, PlaneBug::SwitchRepeated, ONCE);
}
