//! A keeper starts from three copies of two objects. Each copy may lack the later write, may have
//! lost either file, and may be unreachable. All are then made equal to the first member.

use std::collections::{BTreeMap, BTreeSet};

use quorate_decisions::custody::{Choice, Contents, Roster, SealedCopy, Stamp, Term};
use quorate_decisions::{DatabaseBug, SOUND, Seeded};
use stateright::{Model, Property};

use super::{ALL, MACHINES, Machines, each};
use crate::report::PlaneReport;

const KEPT: &str = "no object is deleted that some disk still has";

/// One bit for each object. The first write has created the low one.
type Objects = u8;

#[derive(Clone, Copy, Debug, Hash, PartialEq)]
struct Disk {
    writes: u8,
    objects: Objects,
}

impl Disk {
    const fn is_suspect(self) -> bool {
        self.objects != (1 << self.writes) - 1
    }
}

#[derive(Clone, Debug, Hash, PartialEq)]
struct World {
    disks: [Disk; 3],
    /// What the first member has, once a keeper has started.
    result: Option<Objects>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Lose { machine: usize, object: Objects },
    Open(Machines),
}

struct Damage(Seeded);

impl Damage {
    fn open(&self, disks: [Disk; 3], reached: Machines) -> Option<Objects> {
        let (mut roster, mut term) = (Roster::new(0), Term::new(1));
        roster.take(&0, 0, 1);
        // A copy without the second write was dropped, or its disk is reverted.
        MACHINES.into_iter().for_each(|machine| term.admit(machine, 1));
        roster.list(SOUND, &term);
        let seal = |machine: usize| {
            let stamp = Stamp { generation: 1, sequence: disks[machine].writes.into() };
            let (contents, is_suspect) = (Contents::Stamped(stamp), disks[machine].is_suspect());
            (machine, SealedCopy { session: 2, contents, is_continuous: false, is_suspect })
        };
        let sealed = BTreeMap::from_iter(each(reached).map(seal));
        match roster.choose(self.0, &BTreeSet::from(MACHINES), &sealed) {
            Choice::Wait(_) => None,
            Choice::Start { first, donors, .. } => Some(
                donors.iter().fold(disks[first].objects, |all, donor| all | disks[*donor].objects),
            ),
        }
    }
}

impl Model for Damage {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        let disk = |writes: u8| Disk { writes, objects: (1 << writes) - 1 };
        let writes = [[2, 2, 2], [1, 2, 2], [2, 1, 2], [2, 2, 1]];
        Vec::from(writes.map(|writes| World { disks: writes.map(disk), result: None }))
    }

    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        if world.result.is_none() {
            actions.extend((0..=ALL).map(Action::Open));
            let losses = |machine| [1, 2].map(|object| Action::Lose { machine, object });
            actions.extend(MACHINES.into_iter().flat_map(losses));
        }
    }

    fn next_state(&self, before: &World, action: Action) -> Option<World> {
        let mut world = before.clone();
        match action {
            Action::Lose { machine, object } => world.disks[machine].objects &= !object,
            Action::Open(reached) => world.result = Some(self.open(world.disks, reached)?),
        }
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(KEPT, |_, world| {
                let left = world.disks.iter().fold(0, |all, disk| all | disk.objects);
                world.result.is_none_or(|result| result == left)
            }),
            Property::<Self>::sometimes("three suspect copies make a whole one", |_, world| {
                world.result == Some(0b11) && world.disks.iter().all(|disk| disk.is_suspect())
            }),
        ]
    }
}

pub(super) fn check(report: &mut PlaneReport) {
    report.verify(Damage(SOUND), 320);
    report.detect(Damage, DatabaseBug::SuspectCopyDemoted, KEPT);
    report.detect(Damage, DatabaseBug::SuspectCopyTrusted, KEPT);
}
