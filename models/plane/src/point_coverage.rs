//! In each of six seconds a volume is idle, commits, or is backtracked to its first state. Any of
//! the readings of its LSN are lost.

use quorate_decisions::point_coverage::{INEXACT_MS, covers};
use quorate_decisions::{DatabaseBug, SOUND, Seeded};
use stateright::{Model, Property};

use crate::report::PlaneReport;

const SECONDS: usize = 6;

const COMPLETE: &str = "a point stands only for a time at which it was at most a second old";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Event {
    Idle,
    Commit,
    Backtrack,
}

#[derive(Clone, Debug, Default, Hash, PartialEq)]
struct World {
    /// The LSN after each second.
    lsns: Vec<i64>,
    readings: Vec<(i64, i64)>,
    backtracks: Vec<i64>,
}

impl World {
    /// Returns each second that is accepted as a target, with its point.
    fn targets(&self, bug: Seeded) -> impl Iterator<Item = (usize, (i64, i64))> {
        (1..self.lsns.len()).filter_map(move |second| {
            let time = second as i64 * INEXACT_MS;
            let point = self.readings.iter().rfind(|(at, _)| *at <= time)?;
            covers(bug, point, time, &self.readings, &self.backtracks).then_some((second, *point))
        })
    }
}

struct Timeline(Seeded);

impl Model for Timeline {
    type State = World;
    /// The event, and whether the reading after it is kept.
    type Action = (Event, bool);

    fn init_states(&self) -> Vec<World> {
        vec![World::default()]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Self::Action>) {
        if world.lsns.len() < SECONDS {
            for event in [Event::Idle, Event::Commit, Event::Backtrack] {
                actions.extend([(event, false), (event, true)]);
            }
        }
    }

    fn next_state(&self, before: &World, (event, is_kept): Self::Action) -> Option<World> {
        let mut world = before.clone();
        let second = world.lsns.len() as i64;
        let time = second * INEXACT_MS;
        let lsn = match event {
            Event::Idle => world.lsns.last().copied().unwrap_or(0),
            Event::Commit => second + 1,
            Event::Backtrack => 0,
        };
        world.lsns.push(lsn);
        world.readings.extend(is_kept.then_some((time, lsn)));
        world.backtracks.extend((event == Event::Backtrack).then_some(time));
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(COMPLETE, |model, world| {
                let mut targets = world.targets(model.0);
                targets.all(|(second, (_, lsn))| world.lsns[second - 1..=second].contains(&lsn))
            }),
            Property::<Self>::sometimes("a point stands for an idle period", |model, world| {
                world.targets(model.0).any(|(second, (time, _))| second == 4 && time == 0)
            }),
        ]
    }
}

pub(crate) fn check(report: &mut PlaneReport) {
    report.verify(Timeline(SOUND), 55_987);
    report.detect(Timeline, DatabaseBug::SilenceIsIdleness, COMPLETE);
    report.detect(Timeline, DatabaseBug::ReturnIsIdleness, COMPLETE);
}
