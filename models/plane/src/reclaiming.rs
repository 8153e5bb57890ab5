//! The window is shortened after a `DROP`, beside writes, a clone, and an archive with gaps.

use std::collections::BTreeSet;

use quorate_core::lsn::Lsn;
use quorate_decisions::reclaiming::{are_expendable, spares_pins};
use quorate_decisions::{DatabaseBug, SOUND, Seeded};
use stateright::{Model, Property};

use crate::report::PlaneReport;

/// The first state.
const FIRST: u64 = 1;
const WINDOW: u64 = 3;
const LSN_MAX: u64 = 7;

const RESTORABLE: &str = "a state that the full window would have is restorable";
const PINNED: &str = "a clone can pin again wherever the full window would let it";

#[derive(Clone, Debug, Default, Hash, PartialEq)]
struct World {
    vdl: u64,
    archived: BTreeSet<u64>,
    /// The first and the last restore point after the last gap.
    chain: Option<(u64, u64)>,
    pin: Option<u64>,
    /// Where the window is to start, and whether the states before have been found expendable.
    plan: Option<(u64, bool)>,
    shortened_to: u64,
}

impl World {
    const fn full_window_start(&self) -> u64 {
        self.vdl.saturating_sub(WINDOW)
    }

    /// Returns the states that only the shortening has taken from the nodes.
    const fn taken(&self) -> std::ops::Range<u64> {
        self.full_window_start() + 1..self.shortened_to
    }
}

#[derive(Clone, Debug, PartialEq)]
enum Action {
    Write,
    Archive,
    Gap,
    Pin,
    Reclaim,
}

struct Reclaiming(Seeded);

impl Model for Reclaiming {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        vec![World { vdl: FIRST, ..World::default() }]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        actions.extend((world.vdl < LSN_MAX).then_some(Action::Write));
        actions.extend([Action::Archive, Action::Gap, Action::Pin, Action::Reclaim]);
    }

    fn next_state(&self, before: &World, action: Action) -> Option<World> {
        let mut world = before.clone();
        match (action, world.plan) {
            (Action::Write, _) => world.vdl += 1,
            (Action::Archive, _) => {
                let next = |(start, end): (u64, u64)| (start, world.vdl.min(end + 1));
                let (start, end) = world.chain.map_or((world.vdl, world.vdl), next);
                world.chain = Some((start, end));
                world.archived.insert(end);
            }
            (Action::Gap, _) => world.chain = None,
            (Action::Pin, _) => world.pin = Some(world.vdl),
            (Action::Reclaim, None) => world.plan = Some((world.vdl, false)),
            (Action::Reclaim, Some((last, false))) => {
                let range = |(start, end)| Lsn::new(start)..=Lsn::new(end);
                let (start, archived) =
                    (Lsn::new(world.full_window_start()), world.chain.map(range));
                let is_expendable = are_expendable(self.0, start, Lsn::new(last), archived);
                world.plan = Some((last, is_expendable));
            }
            (Action::Reclaim, Some((last, true))) => {
                let is_spared = spares_pins(self.0, world.pin.map(Lsn::new), Lsn::new(last));
                world.shortened_to = is_spared.then_some(last)?;
            }
        }
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(RESTORABLE, |_, world| {
                world.taken().all(|state| world.archived.contains(&state))
            }),
            Property::<Self>::always(PINNED, |_, world| {
                world.pin.is_none_or(|pin| !world.taken().contains(&pin))
            }),
            Property::<Self>::sometimes("the window is shortened after a gap", |_, world| {
                !world.taken().is_empty() && !world.archived.contains(&FIRST)
            }),
        ]
    }
}

pub(crate) fn check(report: &mut PlaneReport) {
    report.verify(Reclaiming(SOUND), 72_888);
    report.detect(Reclaiming, DatabaseBug::EarlierGapIgnored, RESTORABLE);
    report.detect(Reclaiming, DatabaseBug::ArchiveLagIgnored, RESTORABLE);
    report.detect(Reclaiming, DatabaseBug::WindowPassesPin, PINNED);
}
