//! The model of a global database: two or three regions, each with a complete model of its volume.
//!
//! Every region is a [`World`] whose writers run the core's [`quorate_core::global::Region`]. All
//! properties of a volume are checked in each region, and those of [`Violation`] across them.
//!
//! A session's messages arrive in order or not at all, as over one connection. They wait in the
//! sender's queue, so sending and applying a batch is one step. A fenced writer keeps its sessions.

use std::hash::{Hash, Hasher};
use std::sync::atomic::{AtomicU32, Ordering};

use quorate_core::global::{Offer, Point, Region, RegionState, Sender};
use quorate_core::id::{PageId, RegionId};
use quorate_core::lsn::Lsn;
use quorate_core::record::{Change, Payload};
use quorate_core::rules::Rules;
use stateright::{Model, Property};

pub use crate::configuration::global::{SCENARIOS, Scenario};
use crate::intern::{Arena, combine, hash_of};
use crate::world::{self, World};

mod enabled;
mod explanation;
pub(crate) mod inspect;
mod property;
mod step;
mod take;
mod volume;

pub use property::{Situation, Violation};
pub use step::{Link, Step};

/// The page that holds a region's state. The database has the pages after it.
const STATE_PAGE: PageId = PageId::new(0);

/// The model of `scenario` under `rules`.
#[derive(Debug)]
pub struct Regions<R: Rules> {
    scenario: &'static Scenario,
    rules: R,
    seed: u64,
    worlds: Vec<World<R>>,
    /// A record of the state page has one of these numbers as its payload.
    states: Arena<RegionState>,
    writes: Arena<Vec<Change>>,
    /// The situations reached so far, as bits.
    seen: AtomicU32,
}

/// One state of all regions.
#[derive(Clone, Debug)]
pub struct State<R: Rules> {
    volumes: Vec<world::State>,
    rest: Processes<R>,
    fingerprint: u64,
}

/// Everything outside the volumes.
#[derive(Clone, Debug, Hash)]
struct Processes<R: Rules> {
    /// One for each writer that has opened, ordered by region and writer.
    agents: Vec<Agent<R>>,
    /// Ordered by link.
    sessions: Vec<Session<R>>,
    budget: Budget,
    /// The number of client writes so far. Each writes that number.
    written: u8,
    /// By region: the highest point that it has reported, and its highest generation.
    promised: Vec<(Option<Point>, u64)>,
    /// The region and generation of each primary that a switchover has replaced.
    replaced: Vec<(u8, u64)>,
    /// Set if a step was wrong in a way that the resulting state does not show.
    violation: Option<Violation>,
}

/// How often each step may still be taken.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct Budget {
    /// Writes of clients.
    pub writes: u8,
    /// New sessions.
    pub connects: u8,
    /// Overflows of a sender's queue.
    pub sheds: u8,
    /// Failovers.
    pub promotions: u8,
    /// Switchovers.
    pub handovers: u8,
}

/// A writer process that has opened its volume.
#[derive(Clone, Debug, Hash)]
struct Agent<R: Rules> {
    region: u8,
    writer: u8,
    machine: Region<R>,
    /// The end of its write of the state page, until that is durable.
    pending: Option<Lsn>,
    /// During a promotion: the LSN to restore, and the pages that are left.
    restoring: Option<(Lsn, Vec<PageId>)>,
}

#[derive(Clone, Debug, Hash)]
struct Session<R: Rules> {
    link: Link,
    offer: Offer,
    sender: Sender<Payload, R>,
    /// The target's writer that follows it.
    follower: Option<u8>,
    /// A page that has been read for a copy, and the read point.
    read: Option<(PageId, Payload, Lsn)>,
}

impl<R: Rules> Regions<R> {
    /// Returns the model. Two runs with different seeds share no fingerprint.
    #[must_use]
    pub fn new(scenario: &'static Scenario, rules: R, seed: u64) -> Self {
        let worlds =
            scenario.regions.iter().map(|it| World::new(&it.volume, rules, seed)).collect();
        let (states, writes) = (Arena::new(seed), Arena::new(seed));
        Self { scenario, rules, seed, worlds, states, writes, seen: AtomicU32::new(0) }
    }

    /// Returns the situations that the search has reached so far.
    pub fn situations(&self) -> impl Iterator<Item = Situation> + '_ {
        let seen = self.seen.load(Ordering::Relaxed);
        Situation::ALL.iter().copied().filter(move |it| seen & (1 << *it as u8) != 0)
    }

    fn saw_if(&self, is_reached: bool, situation: Situation) {
        if is_reached {
            self.seen.fetch_or(1 << situation as u8, Ordering::Relaxed);
        }
    }

    fn sealed(&self, mut state: State<R>) -> State<R> {
        let volumes = state.volumes.iter().map(|volume| volume.canonical);
        state.fingerprint = volumes.fold(hash_of(self.seed, &state.rest), combine);
        state
    }

    fn pages(&self) -> impl Iterator<Item = PageId> + use<R> {
        (1..=u64::from(self.scenario.pages)).map(PageId::new)
    }
}

fn region_id(region: u8) -> RegionId {
    RegionId::new(u64::from(region))
}

impl<R: Rules> Processes<R> {
    fn agent(&mut self, region: u8, writer: u8) -> Option<&mut Agent<R>> {
        self.agents.iter_mut().find(|it| (it.region, it.writer) == (region, writer))
    }

    /// Returns the agent of the region's last writer that has opened.
    fn newest(&self, region: u8) -> Option<&Agent<R>> {
        self.agents.iter().rfind(|agent| agent.region == region)
    }

    fn session(&mut self, link: Link) -> Option<&mut Session<R>> {
        self.sessions.iter_mut().find(|session| session.link == link)
    }
}

impl<R: Rules> PartialEq for State<R> {
    fn eq(&self, other: &Self) -> bool {
        self.fingerprint == other.fingerprint
    }
}

impl<R: Rules> Hash for State<R> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.fingerprint);
    }
}

impl<R: Rules> Model for Regions<R> {
    type State = State<R>;
    type Action = Step;

    fn init_states(&self) -> Vec<State<R>> {
        vec![self.start()]
    }

    fn actions(&self, state: &State<R>, actions: &mut Vec<Step>) {
        if state.rest.violation.is_none() {
            self.push_steps(state, actions);
        }
    }

    fn next_state(&self, state: &State<R>, step: Step) -> Option<State<R>> {
        self.after(state, step, false).filter(|next| next != state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always("safety", |model, state| model.verdict(state).is_none())]
    }
}
