//! One of three machines keeps the backtrack history. Any one machine is down, and any one link is
//! broken, any number of times. An operator pauses automatic repair.

use std::time::Duration;

use quorate_plane::internal::custody::{Custody, CustodyView, Holder};
use quorate_plane::internal::{PlaneBug, SOUND, Seeded};
use stateright::{Model, Property};

use crate::report::PlaneReport;

const GRACE: Duration = Duration::from_secs(600);

const JUSTIFIED: &str =
    "no short or announced outage, and no single broken link, moves the history";
const MOVES: &str = "the history of a lost machine gets another";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    /// A machine polls, one grace period after its last time.
    Poll(usize),
    SetDown(Option<usize>),
    TogglePause,
    /// Breaks the link between the other two machines.
    BreakOpposite(Option<usize>),
}

#[derive(Clone, Debug, Default, Hash, PartialEq)]
struct World {
    machines: [Custody<usize>; 3],
    holder: Option<usize>,
    down: Option<usize>,
    broken: Option<usize>,
    is_paused: bool,
    /// Whether each machine's last poll had a quorum and no pause, and none reached the holder.
    was_lost: [bool; 3],
    has_moved_needlessly: bool,
}

impl World {
    fn reaches(&self, from: usize, to: usize) -> bool {
        let is_up = ![Some(from), Some(to)].contains(&self.down);
        is_up && (from == to || self.broken != Some(3 - from - to))
    }

    fn poll(&mut self, bug: Seeded, own: usize) {
        let others = || (0..3).filter(|other| *other != own && self.reaches(own, *other));
        let has_quorum = others().count() > 0;
        let holder = self.holder.map(|name| Holder {
            name,
            is_reachable: self.reaches(own, name),
            is_reached_by_others: others().any(|other| self.reaches(other, name)),
        });
        let voters = 2 + 2 * others().count();
        let view = CustodyView { holder, voters, is_paused: self.is_paused };
        let is_cut_off =
            |holder| (0..3).all(|other| other == holder || !self.reaches(other, holder));
        let is_lost = has_quorum && !self.is_paused && self.holder.is_some_and(is_cut_off);
        let was_lost = std::mem::replace(&mut self.was_lost[own], is_lost);
        // A move is an update of the metadata, which needs a quorum.
        if self.machines[own].is_vacant(bug, GRACE, GRACE, view) && has_quorum {
            self.has_moved_needlessly |= self.holder.is_some() && !(is_lost && was_lost);
            self.holder = Some(own);
        }
    }
}

struct History(Seeded);

impl Model for History {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        vec![World::default()]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        actions.extend((0..3).filter(|own| world.down != Some(*own)).map(Action::Poll));
        actions.push(Action::TogglePause);
        for machine in [None, Some(0), Some(1), Some(2)] {
            actions.extend([Action::SetDown(machine), Action::BreakOpposite(machine)]);
        }
    }

    fn next_state(&self, before: &World, action: Action) -> Option<World> {
        let mut world = before.clone();
        match action {
            Action::Poll(own) => world.poll(self.0, own),
            Action::TogglePause => world.is_paused ^= true,
            Action::SetDown(machine) => world.down = machine,
            Action::BreakOpposite(machine) => world.broken = machine,
        }
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(JUSTIFIED, |_, world| !world.has_moved_needlessly),
            Property::<Self>::always(MOVES, |model, world| {
                let mut world = World { broken: None, is_paused: false, ..world.clone() };
                let survivor = usize::from(world.down == Some(0));
                (0..2).for_each(|_| world.poll(model.0, survivor));
                world.holder.is_some() && world.holder != world.down
            }),
            Property::<Self>::sometimes("a machine takes the history over", |_, world| {
                world.holder.is_some_and(|holder| world.was_lost[holder])
            }),
        ]
    }
}

pub(crate) fn check(report: &mut PlaneReport) {
    report.verify(History(SOUND), 6_176);
    report.detect(History, PlaneBug::HistoryMovedByOneLink, JUSTIFIED);
    report.detect(History, PlaneBug::HistoryOutagesAccumulate, JUSTIFIED);
    report.detect(History, PlaneBug::HistoryTimedWhileCutOff, JUSTIFIED);
    report.detect(History, PlaneBug::PauseIgnored, JUSTIFIED);
    report.detect(History, PlaneBug::HistoryNeverMoved, MOVES);
}
