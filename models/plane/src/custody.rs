//! Three machines have copies of the backtrack history, which holds one object. A new keeper may
//! start while the old one continues, and any request may miss any copies. One disk is emptied or
//! reverted, with or without a restart of its machine.

use std::collections::{BTreeMap, BTreeSet};

use quorate_decisions::custody::{
    Choice, Contents, Guard, Outcome, Placement, Precondition, Roster, SealedCopy, Stamp, Term,
    ZONES_MIN,
};
use quorate_decisions::{DatabaseBug, SOUND, Seeded};
use stateright::{Model, Property};

use crate::report::PlaneReport;

mod damage;
mod reverts;

const MACHINES: [usize; 3] = [0, 1, 2];

/// The machine whose disk fails. The others are like it.
const FAULTY: usize = 0;

const REDUNDANT: &str = "an acknowledged write is on two disks, less one that has failed";
const CURRENT: &str = "no keeper responds with a state from before an acknowledged write";
const AVAILABLE: &str = "any two machines continue, unless a disk has failed";
const RECOVERS: &str = "all three machines get the newest state, and report no loss";

/// One bit for each machine.
type Machines = u8;

const ALL: Machines = 0b111;

fn each(set: Machines) -> impl Iterator<Item = usize> {
    MACHINES.into_iter().filter(move |machine| set >> machine & 1 == 1)
}

fn placement() -> Placement<usize> {
    Placement { holders: MACHINES.map(|machine| (machine, machine)).into(), zones: ZONES_MIN }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    /// A keeper takes the next generation, seals these copies, and starts if it may.
    Open(Machines),
    /// A keeper makes a copy equal to its members. Unless that `completes`, it stores no stamp.
    Join {
        keeper: usize,
        machine: usize,
        completes: bool,
    },
    List(usize),
    /// A keeper writes the next value. The members that do not apply it have this outcome.
    Write {
        keeper: usize,
        applied: Machines,
        rest: Outcome,
        raises_floor: bool,
    },
    /// A backup of the faulty disk is made.
    Save,
    /// The faulty disk gets that backup, or is emptied without one.
    Replace {
        restarts: bool,
    },
}

#[derive(Clone, Copy, Debug, Hash, PartialEq)]
struct Disk {
    contents: Contents,
    /// The number of the write whose value the object has.
    value: u8,
}

const EMPTY: Disk = Disk { contents: Contents::Empty, value: 0 };

#[derive(Clone, Debug, Hash, PartialEq)]
struct World {
    roster: Roster<usize>,
    disks: [Disk; 3],
    guards: [Guard; 3],
    /// The keepers, each with the value of a write that it has yet to acknowledge.
    keepers: Vec<(Term<usize>, Option<u8>)>,
    written: u8,
    acknowledged: u8,
    saved: Option<Disk>,
    has_failed: bool,
    has_reported_loss: bool,
}

impl World {
    /// Returns a history that one machine has kept alone, beside one that was given up.
    fn inherited() -> Self {
        let unstamped = |value| Disk { contents: Contents::Unstamped, value };
        Self {
            roster: Roster::inherited(1),
            disks: [EMPTY, unstamped(1), unstamped(0)],
            guards: Default::default(),
            keepers: Vec::new(),
            written: 1,
            acknowledged: 1,
            saved: None,
            has_failed: false,
            has_reported_loss: false,
        }
    }

    /// A keeper's earlier sessions have no request in flight, so it can use one number for all.
    fn seal(&mut self, bug: Seeded, generation: u64, machine: usize) -> Option<SealedCopy> {
        self.guards[machine].seal(bug, generation, generation, self.disks[machine].contents)
    }

    fn admits(&self, bug: Seeded, machine: usize, session: u64) -> bool {
        self.guards[machine].admits(bug, session, self.disks[machine].contents)
    }

    fn store(&mut self, machine: usize, stamp: Option<Stamp>, value: u8) {
        let contents = stamp.map_or(Contents::Partial, Contents::Stamped);
        self.disks[machine] = Disk { contents, value };
        self.guards[machine].stored(stamp);
    }

    /// Returns the value that a keeper reads, if all its members respond.
    fn read(&self, bug: Seeded, term: &Term<usize>) -> Option<u8> {
        let members = term.members().iter();
        let values = members.map(|(machine, session)| {
            self.admits(bug, *machine, *session).then_some(self.disks[*machine].value)
        });
        values.collect::<Option<Vec<_>>>()?.into_iter().min()
    }

    fn open(&mut self, bug: Seeded, reached: Machines) {
        let generation = self.roster.generation() + 1;
        self.roster.take(&0, generation - 1, generation);
        let sealed = each(reached)
            .filter_map(|machine| Some((machine, self.seal(bug, generation, machine)?)));
        let sealed = BTreeMap::from_iter(sealed);
        let mut term = Term::new(generation);
        if let Choice::Start { first, contents, is_loss, .. } =
            self.roster.choose(bug, &BTreeSet::from(MACHINES), &sealed)
        {
            let value = if contents == Contents::Empty { 0 } else { self.disks[first].value };
            self.store(first, Some(term.position()), value);
            term.admit(first, generation);
            self.has_reported_loss |= is_loss;
        }
        self.keepers.push((term, None));
    }

    fn join(&mut self, bug: Seeded, keeper: usize, machine: usize, completes: bool) {
        let mut term = self.keepers[keeper].0.clone();
        for (member, session) in term.members().clone() {
            if !self.admits(bug, member, session) {
                term.dismiss(&member, session);
            }
        }
        let stamp = term.position();
        if let Some(value) = self.read(bug, &term)
            && !term.members().contains_key(&machine)
            && let Some(copy) = self.seal(bug, stamp.generation, machine)
        {
            if completes {
                self.store(machine, Some(stamp), value);
                term.admit(machine, copy.session);
            } else if matches!(copy.contents, Contents::Stamped(_)) {
                self.disks[machine].value = value;
            } else {
                self.store(machine, None, value);
            }
        }
        self.keepers[keeper].0 = term;
    }

    fn list(&mut self, bug: Seeded, keeper: usize) {
        let term = &mut self.keepers[keeper].0;
        if term.precondition(bug, &placement()) == Precondition::List && self.roster.list(bug, term)
        {
            term.listed();
        }
    }

    fn write(
        &mut self,
        bug: Seeded,
        keeper: usize,
        applied: Machines,
        rest: Outcome,
        raises_floor: bool,
    ) {
        let mut term = self.keepers[keeper].0.clone();
        let stamp = term.advance();
        self.written += 1;
        let mut outcomes = BTreeMap::new();
        for (machine, session) in term.members().clone() {
            let outcome = if !self.admits(bug, machine, session) {
                Outcome::Unknown
            } else if each(applied).any(|reached| reached == machine) {
                self.store(machine, Some(stamp), self.written);
                Outcome::Applied
            } else {
                rest
            };
            outcomes.insert(machine, outcome);
        }
        let is_applied = term.conclude(bug, &placement(), &outcomes);
        if is_applied && raises_floor {
            term.raise_floor();
        }
        let is_pending = is_applied && term.precondition(bug, &placement()) != Precondition::Join;
        self.keepers[keeper] = (term, is_pending.then_some(self.written));
    }

    fn acknowledge(&mut self, bug: Seeded) {
        for (term, pending) in &mut self.keepers {
            match term.precondition(bug, &placement()) {
                Precondition::None => {
                    self.acknowledged = self.acknowledged.max(pending.take().unwrap_or(0));
                }
                Precondition::List => {}
                Precondition::Join | Precondition::Restart => *pending = None,
            }
        }
    }

    /// Lets a new keeper work without faults, and returns the value with which it then responds.
    fn recover(&mut self, bug: Seeded, reached: Machines) -> Option<u8> {
        self.open(bug, reached);
        let keeper = self.keepers.len() - 1;
        each(reached).for_each(|machine| self.join(bug, keeper, machine, true));
        self.list(bug, keeper);
        self.responses(bug).last().flatten()
    }

    /// Returns the value with which each keeper would respond to a read now.
    fn responses(&self, bug: Seeded) -> impl Iterator<Item = Option<u8>> {
        self.keepers.iter().map(move |(term, _)| {
            let may_respond = term.precondition(bug, &placement()) == Precondition::None;
            self.read(bug, term).filter(|_| may_respond)
        })
    }
}

struct History {
    bug: Seeded,
    /// Whether it starts with one copy, or with three and a keeper.
    is_inherited: bool,
}

impl History {
    const GENERATIONS: u64 = 2;

    /// The number of the last write. A disk failure counts as one, which keeps the search small.
    const WRITES: u8 = 3;
}

impl Model for History {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        let mut world = World::inherited();
        if !self.is_inherited {
            world.recover(SOUND, ALL);
        }
        vec![world]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        let is_failing = world.has_failed || world.saved.is_some();
        if world.roster.generation() < Self::GENERATIONS {
            actions.extend((0..=ALL).map(Action::Open));
        }
        for (keeper, (term, pending)) in world.keepers.iter().enumerate() {
            let precondition = term.precondition(self.bug, &placement());
            actions.push(Action::List(keeper));
            for machine in MACHINES.into_iter().filter(|_| pending.is_none()) {
                actions.extend([true, false].map(|completes| Action::Join {
                    keeper,
                    machine,
                    completes,
                }));
            }
            if precondition == Precondition::None
                && world.written + u8::from(is_failing) < Self::WRITES
            {
                // A keeper always raises the floor, but a reverted disk may take that from the
                // metadata. It matters only for a write that another fault or write may follow.
                let floors: &[bool] =
                    if world.written + 1 < Self::WRITES { &[false, true] } else { &[false] };
                for rest in [Outcome::Unknown, Outcome::Full] {
                    for &raises_floor in floors {
                        actions.extend((0..=ALL).map(|applied| Action::Write {
                            keeper,
                            applied,
                            rest,
                            raises_floor,
                        }));
                    }
                }
            }
        }
        if !world.has_failed && world.written < Self::WRITES {
            actions.extend(world.saved.is_none().then_some(Action::Save));
            actions.extend([true, false].map(|restarts| Action::Replace { restarts }));
        }
    }

    fn next_state(&self, before: &World, action: Action) -> Option<World> {
        let mut world = before.clone();
        match action {
            Action::Open(reached) => world.open(self.bug, reached),
            Action::Join { keeper, machine, completes } => {
                world.join(self.bug, keeper, machine, completes);
            }
            Action::List(keeper) => world.list(self.bug, keeper),
            Action::Write { keeper, applied, rest, raises_floor } => {
                world.write(self.bug, keeper, applied, rest, raises_floor);
            }
            Action::Save => world.saved = Some(world.disks[FAULTY]),
            Action::Replace { restarts } => {
                world.disks[FAULTY] = world.saved.take().unwrap_or(EMPTY);
                world.has_failed = true;
                if restarts {
                    world.guards[FAULTY] = Guard::default();
                }
            }
        }
        world.acknowledge(self.bug);
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(REDUNDANT, |model, world| {
                let copies = world.disks.iter().filter(|disk| disk.value >= world.acknowledged);
                let is_single = model.is_inherited && world.acknowledged == 1;
                copies.count() >= if is_single || world.has_failed { 1 } else { 2 }
            }),
            Property::<Self>::always(CURRENT, |model, world| {
                world.responses(model.bug).flatten().all(|value| value >= world.acknowledged)
            }),
            Property::<Self>::always(AVAILABLE, |model, world| {
                let continues = |reached| {
                    let response = world.clone().recover(model.bug, reached);
                    // A request is never answered from an older state, whatever has failed.
                    let may_wait = world.has_failed || world.roster.copies().len() == 1;
                    response.map_or(may_wait, |value| value >= world.acknowledged)
                };
                [0b011, 0b101, 0b110].into_iter().all(continues)
            }),
            Property::<Self>::always(RECOVERS, |model, world| {
                let mut world = world.clone();
                let response = world.recover(model.bug, ALL);
                response >= Some(world.acknowledged)
                    && world.disks.iter().all(|disk| Some(disk.value) == response)
                    && !world.has_reported_loss
            }),
            Property::<Self>::sometimes("a write is acknowledged, and a disk fails", |_, world| {
                world.has_failed && world.acknowledged > 1
            }),
            Property::<Self>::sometimes("a keeper waits for a machine", |_, world| {
                world.keepers.iter().any(|(term, _)| term == &Term::new(2))
                    && world.guards.iter().any(|guard| *guard != Guard::default())
            }),
        ]
    }
}

pub(crate) fn check(report: &mut PlaneReport) {
    let replicated = |bug| History { bug, is_inherited: false };
    report.verify(History { bug: SOUND, is_inherited: true }, 401_745);
    report.verify(replicated(SOUND), 210_960);
    report.detect(replicated, DatabaseBug::OneCopySuffices, REDUNDANT);
    report.detect(replicated, DatabaseBug::FailedCopyKept, REDUNDANT);
    report.detect(replicated, DatabaseBug::OldKeeperSeals, REDUNDANT);
    report.detect(replicated, DatabaseBug::OldKeeperLists, CURRENT);
    report.detect(replicated, DatabaseBug::MembersNotListed, CURRENT);
    report.detect(replicated, DatabaseBug::UnlistedCopyTrusted, CURRENT);
    report.detect(replicated, DatabaseBug::RestartedCopyTrusted, CURRENT);
    report.detect(replicated, DatabaseBug::ReplacedCopyTrusted, CURRENT);
    report.detect(replicated, DatabaseBug::OldestCopyChosen, CURRENT);
    report.detect(replicated, DatabaseBug::SessionIgnored, CURRENT);
    damage::check(report);
    reverts::check(report);
}
