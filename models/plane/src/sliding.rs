//! A clone of two pages that slides and restarts, while its origin is written and backtracked.

use quorate_core::lsn::Lsn;
use quorate_decisions::sliding::{SlideStep, can_read_at, steps};
use quorate_decisions::{DatabaseBug, SOUND, Seeded};
use stateright::{Model, Property};

use crate::report::PlaneReport;

/// The point of the clone, and the versions of the pages there.
const FIRST: u64 = 1;
const CLONED: [u64; 2] = [FIRST, 0];

const LSN_MAX: u64 = 5;

#[derive(Clone, Debug, Default, Hash, PartialEq)]
struct World {
    /// The LSN and the page of each write that no backtrack has annulled.
    log: Vec<(u64, usize)>,
    allocated: u64,
    copies: [Option<u64>; 2],
    recorded: u64,
    /// The point that the running clone asks for.
    wanted: u64,
    /// The new point of a slide, the changed pages, and the number of finished steps.
    slide: Option<(u64, [bool; 2], usize)>,
}

#[derive(Clone, Debug, PartialEq)]
enum Action {
    Write(usize),
    Backtrack,
    Slide,
    Restart,
}

struct Cloning(Seeded);

impl Cloning {
    fn pin(&self, world: &World) -> Option<u64> {
        let point = world.log.iter().rfind(|it| it.0 <= world.wanted).map_or(0, |it| it.0);
        let range = (Lsn::new(FIRST), Lsn::new(world.wanted));
        can_read_at(self.0, Lsn::new(point), range).then_some(point)
    }

    fn read(&self, world: &World, page: usize) -> Option<u64> {
        let version = |pin| world.log.iter().rfind(|it| it.0 <= pin && it.1 == page);
        world.copies[page].or_else(|| Some(version(self.pin(world)?).map_or(0, |it| it.0)))
    }

    fn slide(&self, world: &mut World) -> Option<()> {
        let Some((target, changed, done)) = world.slide else {
            let pin = self.pin(world)?;
            let changed = [0, 1].map(|page| world.log.iter().any(|it| it.0 > pin && it.1 == page));
            world.slide = Some((world.log.last()?.0, changed, 0));
            return Some(());
        };
        world.slide = Some((target, changed, done + 1));
        match steps(self.0).get(done) {
            Some(SlideStep::Copy) => {
                for page in (0..2).filter(|page| changed[*page]) {
                    world.copies[page] = Some(self.read(world, page)?);
                }
            }
            Some(SlideStep::Record) => world.recorded = target,
            None => (world.wanted, world.slide) = (target, None),
        }
        Some(())
    }
}

impl Model for Cloning {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        let log = vec![(FIRST, 0)];
        vec![World { log, allocated: FIRST, recorded: FIRST, wanted: FIRST, ..World::default() }]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        actions.extend((0..2).filter(|_| world.allocated < LSN_MAX).map(Action::Write));
        actions.extend([Action::Backtrack, Action::Slide, Action::Restart]);
    }

    fn next_state(&self, before: &World, action: Action) -> Option<World> {
        let mut world = before.clone();
        match action {
            Action::Write(page) => {
                world.allocated += 1;
                world.log.push((world.allocated, page));
            }
            Action::Backtrack => _ = world.log.pop()?,
            Action::Slide => self.slide(&mut world)?,
            Action::Restart => (world.wanted, world.slide) = (world.recorded, None),
        }
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always("pages are right", |model, world| {
                (0..2).all(|page| model.read(world, page).is_none_or(|it| it == CLONED[page]))
            }),
            Property::<Self>::always("the clone lasts as long as its point", |model, world| {
                model.pin(world).is_some() || !world.log.contains(&(FIRST, 0))
            }),
            Property::<Self>::sometimes("it reads before its last point", |model, world| {
                model.pin(world).is_some_and(|pin| pin < world.wanted) && world.copies[0].is_none()
            }),
        ]
    }
}

pub(crate) fn check(report: &mut PlaneReport) {
    report.verify(Cloning(SOUND), 15_172);
    report.detect(Cloning, DatabaseBug::SlideRecordedFirst, "pages are right");
    report.detect(Cloning, DatabaseBug::PinsBeforeClone, "pages are right");
    let lasts = "the clone lasts as long as its point";
    report.detect(Cloning, DatabaseBug::OnlyLastPointPinned, lasts);
}
