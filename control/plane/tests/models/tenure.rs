//! Three machines, on any of which PostgreSQL cannot start. A running primary has short stalls.

use std::time::Duration;

use quorate_plane::internal::tenure::{Observation, Symptom, Tenure};
use quorate_plane::internal::{PlaneBug, SOUND, Seeded};
use stateright::{Model, Property};

use super::{verify, violates};

const TICK: Duration = Duration::from_secs(4);

/// The ticks after which the primary must have found a machine on which it starts.
const DEADLINE: u8 = 6;

/// The longest stall, in ticks.
const STALL_MAX: u8 = 2;

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
struct Cluster {
    can_start: [bool; 3],
    tenures: [Tenure; 3],
    active: usize,
    ticks: u8,
    stalled: u8,
    moves: u8,
    was_needless: bool,
}

struct Tenures(Seeded);

impl Model for Tenures {
    type State = Cluster;
    /// Whether the primary stalls, and how many places on the preferred standby is.
    type Action = (bool, usize);

    fn init_states(&self) -> Vec<Cluster> {
        let abilities = (0..8).map(|bits| [1, 2, 4].map(|bit| bits & bit != 0));
        abilities.map(|can_start| Cluster { can_start, ..Cluster::default() }).collect()
    }

    fn actions(&self, cluster: &Cluster, actions: &mut Vec<Self::Action>) {
        if cluster.moves < 3 {
            actions.extend([(false, 1), (false, 2)]);
            actions.extend(Some((true, 1)).filter(|_| cluster.stalled < STALL_MAX));
        }
    }

    fn next_state(&self, before: &Cluster, (stalls, offset): Self::Action) -> Option<Cluster> {
        let mut cluster = *before;
        cluster.ticks = DEADLINE.min(before.ticks + 1);
        cluster.stalled = if stalls { before.stalled + 1 } else { 0 };
        let is_open = before.can_start[before.active];
        let others = [offset, 3 - offset].map(|offset| (before.active + offset) % 3);
        let successor = others.into_iter().find(|other| !before.tenures[*other].has_failed());
        let symptom =
            if is_open { stalls.then_some(Symptom::HungDisk) } else { Some(Symptom::FailedStart) };
        for machine in 0..3 {
            let symptom = symptom.filter(|_| machine == before.active);
            let has_successor = successor.is_some();
            let seen = Observation { elapsed: TICK, symptom, has_successor, is_open };
            if cluster.tenures[machine].step(self.0, seen).is_some() {
                cluster.active = successor.unwrap_or(others[0]);
                cluster.moves += 1;
                cluster.was_needless = is_open;
            }
        }
        Some(cluster)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always("bounded", |_, cluster| cluster.moves <= 2),
            Property::<Self>::always("stalls are tolerated", |_, cluster| !cluster.was_needless),
            Property::<Self>::always("ends where it starts", |_, cluster| {
                cluster.ticks < DEADLINE
                    || cluster.can_start[cluster.active] == cluster.can_start.contains(&true)
            }),
            Property::<Self>::sometimes("two moves", |_, cluster| cluster.moves == 2),
        ]
    }
}

#[test]
fn the_primary_leaves_where_it_cannot_run_and_then_stays() {
    for (bug, property) in [
        (PlaneBug::FailureForgotten, "bounded"),
        (PlaneBug::YieldsToNone, "bounded"),
        (PlaneBug::SymptomsAccumulate, "stalls are tolerated"),
        (PlaneBug::FailedStartKept, "ends where it starts"),
    ] {
        assert!(violates(Tenures(Some(bug)), property), "{bug:?}");
    }
    assert_eq!(verify(Tenures(SOUND)), 420);
}
