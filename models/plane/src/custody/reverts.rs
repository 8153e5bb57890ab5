//! A keeper writes to three copies, and raises the floor for each write that it acknowledges. All
//! machines then stop, any of their copies are reverted, and a new keeper starts from any of them.

use std::collections::{BTreeMap, BTreeSet};

use quorate_decisions::custody::{Choice, Contents, Roster, SealedCopy, Stamp, Term};
use quorate_decisions::{DatabaseBug, SOUND, Seeded};
use stateright::{Model, Property};

use super::{ALL, MACHINES, Machines, each};
use crate::report::PlaneReport;

const KEPT: &str = "a keeper starts with every acknowledged write, unless no copy has them";
const REPORTED: &str =
    "a loss is reported exactly if a keeper starts without an acknowledged write";

const WRITES: u64 = 3;

#[derive(Clone, Debug, Hash, PartialEq)]
struct World {
    roster: Roster<usize>,
    term: Term<usize>,
    acknowledged: u64,
    /// The number of writes that each copy has.
    disks: [u64; 3],
    is_stopped: bool,
    /// The writes with which the new keeper has started, and whether it has reported a loss.
    start: Option<(u64, bool)>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Write { is_acknowledged: bool },
    Revert(usize),
    Open(Machines),
}

struct Reverts(Seeded);

impl Model for Reverts {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        let (mut roster, mut term) = (Roster::new(0), Term::new(1));
        roster.take(&0, 0, 1);
        MACHINES.into_iter().for_each(|machine| term.admit(machine, 1));
        roster.list(SOUND, &term);
        vec![World { roster, term, acknowledged: 0, disks: [0; 3], is_stopped: false, start: None }]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        if !world.is_stopped && world.term.position().sequence < WRITES {
            actions.extend([true, false].map(|is_acknowledged| Action::Write { is_acknowledged }));
        }
        if world.start.is_none() {
            actions.extend(MACHINES.map(Action::Revert));
            actions.extend((0..=ALL).map(Action::Open));
        }
    }

    fn next_state(&self, before: &World, action: Action) -> Option<World> {
        let mut world = before.clone();
        world.is_stopped = !matches!(action, Action::Write { .. });
        match action {
            Action::Write { is_acknowledged } => {
                world.disks = [world.term.advance().sequence; 3];
                if is_acknowledged {
                    world.term.raise_floor();
                    world.roster.list(SOUND, &world.term);
                    world.acknowledged = world.term.position().sequence;
                }
            }
            Action::Revert(machine) => {
                world.disks[machine] = world.disks[machine].checked_sub(1)?
            }
            Action::Open(reached) => {
                let seal = |machine: usize| SealedCopy {
                    session: 2,
                    contents: Contents::Stamped(Stamp {
                        generation: 1,
                        sequence: world.disks[machine],
                    }),
                    is_continuous: false,
                    is_suspect: false,
                };
                let sealed = each(reached).map(|machine| (machine, seal(machine)));
                let sealed = BTreeMap::from_iter(sealed);
                let choice = world.roster.choose(self.0, &BTreeSet::from(MACHINES), &sealed);
                let Choice::Start { first, is_loss, .. } = choice else { return None };
                world.start = Some((world.disks[first], is_loss));
            }
        }
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(KEPT, |_, world| {
                let is_left = world.disks.iter().any(|writes| *writes >= world.acknowledged);
                world.start.is_none_or(|(writes, _)| writes >= world.acknowledged || !is_left)
            }),
            Property::<Self>::always(REPORTED, |_, world| {
                world.start.is_none_or(|(writes, is_loss)| is_loss == (writes < world.acknowledged))
            }),
            Property::<Self>::sometimes("one copy outranks two reverted ones", |_, world| {
                let reverted = world.disks.iter().filter(|writes| **writes < world.acknowledged);
                world.start.is_some() && reverted.count() == 2
            }),
        ]
    }
}

pub(super) fn check(report: &mut PlaneReport) {
    report.verify(Reverts(SOUND), 789);
    report.detect(Reverts, DatabaseBug::FloorIgnored, KEPT);
}
