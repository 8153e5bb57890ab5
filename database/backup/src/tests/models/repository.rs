//! Two archivers, a restore and a clock that steps, on one repository.
//!
//! A step is one request. Any archiver may take its next step at any later time, or never, which
//! covers late requests and a crash between any two steps. The second archiver is a successor,
//! which fences the first, or belongs to a copy of the volume. After a cut has removed the first
//! from the successor's history, the repository may be reverted to its initial state. It may also
//! be replaced by the repository of a copy that has had its own, or by one that the first archiver
//! has continued on another branch. Or the layers of a third writer are copied into it.

use std::collections::BTreeSet;

use quorate_core::lsn::Lsn;
use stateright::{Model, Property};

use super::{verify, violates};
use crate::ages::Ages;
use crate::bugs::{Bug, SOUND, Seeded};
use crate::catalog::exclusions::Exclusions;
use crate::catalog::{Catalog, Heartbeat};
use crate::layer::{Layer, Point, Timing};
use crate::ownership::{
    Claim, Verdict, is_stray_catalog, judge, may_reclaim, outlasts_retention, required_points,
    strangers,
};
use crate::retention::{self, Goal, Limits, Pins};

/// The time between two writes, in milliseconds.
const TICK: i64 = 10_000;

const RETENTION: i64 = TICK;

/// A point of the first archiver that its successor's volume never had.
const BRANCHED: Point = Point { lsn: Lsn::new(5), writer: 1 };

/// A point of a copy that has had its own repository.
const MERGED: Point = Point { lsn: Lsn::new(2), writer: 3 };

#[derive(Clone, Debug, Default, Hash, PartialEq)]
struct Store {
    layers: BTreeSet<Layer>,
    /// The IDs of the layers whose part exists.
    parts: BTreeSet<u64>,
    claim: Claim,
    /// The newest stored catalog, with its version.
    summary: ((u64, u64), Exclusions),
    lease: Option<Lsn>,
}

impl Store {
    /// Returns what a reader sees.
    fn catalog(&self, bug: Seeded) -> Catalog {
        let exclusions = &self.summary.1;
        let visible =
            |layer: &&Layer| !exclusions.is_invalid(bug, layer) && !exclusions.is_expired(layer);
        Catalog::new(self.layers.iter().filter(visible).copied().collect(), None)
    }

    fn has(&self, chain: &[Layer]) -> bool {
        let has_part = |layer: &Layer| layer.parts == 0 || self.parts.contains(&layer.id);
        chain.iter().all(|layer| self.layers.contains(layer) && has_part(layer))
    }

    fn pins(&self) -> Pins {
        Pins { snapshots: Vec::new(), leases: self.lease.into_iter().collect() }
    }
}

/// The next request of an archiver. A deletion has the orphan that it is for, if any.
#[derive(Clone, Debug, Hash, PartialEq)]
enum Phase {
    Off,
    ReadClaim,
    Judge(Claim),
    WriteClaim(Claim, bool),
    Survey(bool),
    FirstSave,
    Idle,
    PutPart(Layer),
    PutLayer(Layer),
    Announce(Option<u64>),
    Confirm(Option<u64>),
    ListPins(Option<u64>),
    Delete(Vec<Layer>),
    DeletePart(u64),
}

#[derive(Clone, Debug, Hash, PartialEq)]
struct Archiver {
    writer: u64,
    phase: Phase,
    is_fenced: bool,
    /// The end of its volume.
    lsn: u64,
    claim: Option<Claim>,
    saves: u64,
    layers: Vec<Layer>,
    exclusions: Exclusions,
    ages: Ages,
}

impl Archiver {
    fn catalog(&self) -> Catalog {
        Catalog::new(self.layers.clone(), None)
    }

    fn newest(&self) -> Point {
        self.layers.iter().map(|layer| layer.to).max().unwrap_or_default()
    }

    fn save(&mut self, store: &mut Store) {
        self.saves += 1;
        let version = (self.claim.unwrap().number, self.saves);
        if version > store.summary.0 {
            store.summary = (version, self.exclusions.clone());
        }
    }
}

#[derive(Clone, Debug, Hash, PartialEq)]
enum Restore {
    Idle,
    Selected(Point),
    Leased(Point),
    Reading(Vec<Layer>),
    Done,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
struct Counts {
    writes: u8,
    clock_steps: u8,
    /// Rebases, deletions and cleanups of orphans.
    tasks: u8,
    restores: u8,
    successors: u8,
    copies: u8,
    reversions: u8,
    branches: u8,
    replacements: u8,
    merges: u8,
}

#[derive(Clone, Debug, Hash, PartialEq)]
struct World {
    store: Store,
    archivers: [Archiver; 2],
    restore: Restore,
    used: Counts,
    /// The true time, and what the wall clock adds to it.
    time: i64,
    offset: i64,
    /// Each point that an active writer has archived, with the true and the wall time.
    archived: Vec<(Point, i64, i64)>,
    is_copy_established: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Request(usize),
    Write(usize),
    Retain(usize),
    RemoveOrphan(usize),
    Establish,
    Revert,
    Branch,
    Replace,
    Merge,
    SetClock(i64),
    Start { is_copy: bool },
    Restore(usize),
}

struct Archivers {
    bug: Seeded,
    bounds: Counts,
}

fn layer(from: Point, to: Point, timing: Timing) -> Layer {
    Layer { id: to.writer * 100 + to.lsn.get(), bytes: 100, ..Layer::new(from, to, timing) }
}

impl Archivers {
    /// Sends the next request of an archiver.
    fn request(&self, world: &mut World, index: usize) -> Option<()> {
        let store = &mut world.store;
        let own = &mut world.archivers[index];
        own.phase = match own.phase.clone() {
            Phase::Idle if own.claim != Some(store.claim) => Phase::ReadClaim,
            Phase::Off | Phase::Idle => return None,
            Phase::ReadClaim => Phase::Judge(store.claim),
            Phase::Judge(_) | Phase::Confirm(_) if own.is_fenced => Phase::Off,
            Phase::Judge(newest) => {
                let is_rejected = store.summary.1.rejected.contains(&own.writer);
                let last = store.catalog(self.bug).layers().last().map(|layer| layer.to);
                let has_diverged =
                    own.claim.is_none() && last.is_some_and(|to| to.lsn.get() > own.lsn);
                let is_forgotten = |writer| world.used.reversions > 0 && writer == 1;
                let is_ancestor = newest.writer <= own.writer && !is_forgotten(newest.writer);
                let recent = (1..=own.writer).filter(|writer| !is_forgotten(*writer)).collect();
                let found = store.catalog(self.bug);
                let required = required_points(self.bug, &found, &recent, Some(newest.writer));
                let is_foreign = |to: &Point| is_forgotten(to.writer) || *to == BRANCHED;
                let is_stray = is_stray_catalog(self.bug, store.summary.0.0, newest, is_ancestor);
                match judge(self.bug, own.writer, own.claim, Some(newest), is_ancestor) {
                    _ if is_rejected || has_diverged || is_stray => Phase::Off,
                    Verdict::Take(_) if required.iter().any(is_foreign) => Phase::Off,
                    Verdict::Take(claim) => Phase::WriteClaim(claim, false),
                    Verdict::Reclaim(claim)
                        if may_reclaim(self.bug, &own.catalog(), &store.catalog(self.bug)) =>
                    {
                        Phase::WriteClaim(claim, true)
                    }
                    Verdict::Reclaim(_) | Verdict::Refuse => Phase::Off,
                }
            }
            Phase::WriteClaim(claim, _) if claim.number <= store.claim.number => Phase::ReadClaim,
            Phase::WriteClaim(claim, rejects) => {
                store.claim = claim;
                own.claim = Some(claim);
                Phase::Survey(rejects)
            }
            Phase::Survey(rejects) => {
                own.exclusions = store.summary.1.clone();
                let other = if own.writer == 1 { 2 } else { 1 };
                own.exclusions.rejected.extend(rejects.then_some(other));
                own.layers = store.catalog(self.bug).layers().to_vec();
                own.exclusions.rejected.extend(strangers(self.bug, &own.catalog(), &[1, 2].into()));
                own.layers.retain(|layer| !own.exclusions.is_invalid(self.bug, layer));
                Phase::FirstSave
            }
            Phase::FirstSave => {
                own.save(store);
                Phase::Idle
            }
            Phase::PutPart(layer) => {
                store.parts.insert(layer.id);
                Phase::PutLayer(layer)
            }
            Phase::PutLayer(layer) => {
                store.layers.insert(layer);
                own.layers.push(layer);
                if !layer.is_base() && !own.is_fenced {
                    own.ages.advance(0, layer.to.lsn, RETENTION);
                    world.archived.push((layer.to, world.time, layer.timing.last));
                }
                Phase::Idle
            }
            Phase::Announce(orphan) => {
                own.save(store);
                Phase::Confirm(orphan)
            }
            Phase::Confirm(_) if own.claim != Some(store.claim) => Phase::ReadClaim,
            Phase::Confirm(orphan) => Phase::ListPins(orphan),
            Phase::ListPins(Some(_)) if store.lease.is_some() => Phase::Idle,
            Phase::ListPins(Some(orphan)) => Phase::DeletePart(orphan),
            Phase::ListPins(None) => {
                let announced = &own.exclusions.expired;
                Phase::Delete(retention::deletable(
                    self.bug,
                    &own.catalog(),
                    announced,
                    &store.pins(),
                ))
            }
            Phase::Delete(mut layers) => match layers.pop() {
                Some(layer) => {
                    store.layers.remove(&layer);
                    store.parts.remove(&layer.id);
                    Phase::Delete(layers)
                }
                None => Phase::Idle,
            },
            Phase::DeletePart(orphan) => {
                store.parts.remove(&orphan);
                Phase::Idle
            }
        };
        Some(())
    }

    fn retain(&self, world: &mut World, index: usize) -> Option<()> {
        let own = &mut world.archivers[index];
        let pinned = world.store.pins().all();
        let limits =
            Limits { now: world.time + world.offset, retention: RETENTION, budget: None, pinned };
        let catalog = own.catalog();
        own.phase = match retention::decide(
            &catalog,
            &Goal::new(self.bug, &catalog, &limits, &own.ages),
        )? {
            // A rebase reads its chain, which another branch's repository lacks.
            retention::Step::Rebase(base)
                if world.used.replacements + world.used.branches > 0
                    && !world.store.has(&catalog.chain(base.to).ok()?) =>
            {
                return None;
            }
            retention::Step::Rebase(base) => {
                Phase::PutPart(Layer { id: own.writer * 1000 + base.id, parts: 1, ..base })
            }
            retention::Step::Delete(layers) => {
                own.layers.retain(|layer| !layers.contains(layer));
                own.exclusions.expire(&layers);
                Phase::Announce(None)
            }
        };
        Some(())
    }

    fn restore(&self, world: &mut World, choice: usize) -> Option<()> {
        let catalog = world.store.catalog(self.bug);
        world.restore = match world.restore {
            Restore::Idle => Restore::Selected(catalog.points().get(choice)?.point),
            _ if choice > 0 => return None,
            Restore::Selected(point) => {
                world.store.lease = Some(point.lsn);
                Restore::Leased(point)
            }
            Restore::Leased(point) if let Ok(chain) = catalog.chain(point) => {
                Restore::Reading(chain)
            }
            Restore::Leased(_) | Restore::Reading(_) => {
                world.store.lease = None;
                world.used.restores += 1;
                Restore::Done
            }
            Restore::Done => return None,
        };
        Some(())
    }
}

impl Model for Archivers {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        let base = layer(Point::EMPTY, Point { lsn: Lsn::new(1), writer: 1 }, Timing::default());
        let mut ages = Ages::default();
        ages.advance(0, base.to.lsn, RETENTION);
        let claim = Claim { number: 1, writer: 1, established: 0 };
        let first = Archiver {
            writer: 1,
            phase: Phase::Idle,
            is_fenced: false,
            lsn: 1,
            claim: Some(claim),
            saves: 0,
            layers: vec![base],
            exclusions: Exclusions::default(),
            ages,
        };
        let second = Archiver { writer: 2, phase: Phase::Off, claim: None, ..first.clone() };
        vec![World {
            store: Store { layers: [base].into(), claim, ..Store::default() },
            archivers: [first, second],
            restore: Restore::Idle,
            used: Counts::default(),
            time: 0,
            offset: 0,
            archived: vec![(base.to, 0, 0)],
            is_copy_established: false,
        }]
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        let used = world.used;
        let mut offer = |is_allowed: bool, step| steps.extend(is_allowed.then_some(step));
        for (index, own) in world.archivers.iter().enumerate() {
            let is_idle = own.phase == Phase::Idle;
            offer(true, Step::Request(index));
            offer(
                is_idle && !own.is_fenced && used.writes < self.bounds.writes,
                Step::Write(index),
            );
            // An archiver's own layers are one tick apart.
            let written = own.layers.iter().filter(|layer| layer.to.writer == own.writer);
            let held = TICK * i64::try_from(written.count()).unwrap();
            let is_waiting = index == 1
                && used.copies > 0
                && !world.is_copy_established
                && outlasts_retention(self.bug, held, RETENTION);
            offer(is_idle && !is_waiting && used.tasks < self.bounds.tasks, Step::Retain(index));
            offer(is_idle && used.tasks < self.bounds.tasks, Step::RemoveOrphan(index));
        }
        let is_alone = used.successors + used.copies == 0;
        offer(is_alone && self.bounds.successors > 0, Step::Start { is_copy: false });
        offer(is_alone && self.bounds.copies > 0, Step::Start { is_copy: true });
        offer(used.copies > 0 && !world.is_copy_established, Step::Establish);
        let is_quiet =
            matches!(world.archivers.each_ref().map(|own| &own.phase), [Phase::Off, Phase::Idle]);
        offer(is_quiet && used.reversions < self.bounds.reversions, Step::Revert);
        offer(is_quiet && used.branches < self.bounds.branches, Step::Branch);
        let first = &world.archivers[0];
        let has_branched = first.phase == Phase::Idle && first.newest().lsn.get() > 1;
        offer(has_branched && used.replacements < self.bounds.replacements, Step::Replace);
        let is_ahead = has_branched && first.newest().lsn > MERGED.lsn;
        offer(is_ahead && used.merges < self.bounds.merges, Step::Merge);
        for by in [-100 * TICK, -TICK - TICK / 2, 100 * TICK] {
            offer(used.clock_steps < self.bounds.clock_steps, Step::SetClock(by));
        }
        (0..4).for_each(|choice| offer(self.bounds.restores > 0, Step::Restore(choice)));
    }

    fn next_state(&self, before: &World, step: Step) -> Option<World> {
        let mut world = before.clone();
        match step {
            Step::Request(index) => self.request(&mut world, index)?,
            Step::Write(index) => {
                world.time += TICK;
                world.used.writes += 1;
                let own = &mut world.archivers[index];
                let head = own.newest();
                own.ages.advance(TICK, head.lsn, RETENTION);
                own.lsn += 1;
                let to = Point { lsn: Lsn::new(own.lsn), writer: own.writer };
                let now = world.time + world.offset;
                let last = own.layers.iter().find(|layer| layer.to == head)?.timing.last;
                let timing = Heartbeat { lsn: head.lsn, time: last }.timing_of_next(now, now);
                own.phase = Phase::PutLayer(layer(head, to, timing));
            }
            Step::Retain(index) => {
                self.retain(&mut world, index)?;
                world.used.tasks += 1;
            }
            Step::RemoveOrphan(index) => {
                let own = &mut world.archivers[index];
                let known = own.layers.iter().chain(&own.exclusions.expired);
                let is_orphan = |id: &&u64| known.clone().all(|layer| layer.id != **id);
                let orphan = *world.store.parts.iter().find(is_orphan)?;
                own.exclusions.abandon(&[orphan].into());
                own.phase = Phase::Announce(Some(orphan));
                world.used.tasks += 1;
            }
            Step::Establish => {
                let copy = &mut world.archivers[1];
                let claim =
                    copy.claim.filter(|own| *own == world.store.claim && copy.phase == Phase::Idle);
                world.store.claim = claim?.establish();
                copy.claim = Some(world.store.claim);
                world.is_copy_established = true;
            }
            Step::Revert => {
                world.store = self.init_states().pop()?.store;
                world.used.reversions += 1;
            }
            Step::Branch => {
                world.store = self.init_states().pop()?.store;
                let branch = world.store.layers.first()?.to;
                world.store.layers.insert(layer(branch, BRANCHED, Timing::default()));
                world.used.branches += 1;
            }
            Step::Replace => {
                world.store = self.init_states().pop()?.store;
                let branch = world.store.layers.first()?.to;
                let end = Point { lsn: Lsn::new(12), writer: 2 };
                world.store.layers.insert(layer(branch, end, Timing::default()));
                world.store.claim = Claim { number: 2, writer: 2, established: 0 };
                world.used.replacements += 1;
            }
            Step::Merge => {
                world.store.layers.insert(layer(Point::EMPTY, MERGED, Timing::default()));
                // The other heartbeat arrives too.
                world.archivers[0].phase = Phase::ReadClaim;
                world.used.merges += 1;
            }
            Step::SetClock(by) => {
                world.offset += by;
                world.used.clock_steps += 1;
            }
            Step::Start { is_copy } => {
                let [first, second] = &mut world.archivers;
                first.is_fenced = !is_copy;
                second.phase = Phase::ReadClaim;
                // An opening skips LSNs.
                second.lsn = first.lsn + 10;
                second.ages = first.ages.clone();
                *if is_copy { &mut world.used.copies } else { &mut world.used.successors } += 1;
            }
            Step::Restore(choice) => self.restore(&mut world, choice)?,
        }
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always("a time selects its state or is refused", |model, world| {
                let catalog = world.store.catalog(model.bug);
                let mut kept =
                    world.archived.iter().filter(|(point, ..)| catalog.chain(*point).is_ok());
                let Counts { copies, branches, replacements, merges, .. } = world.used;
                copies + branches + replacements + merges > 0
                    || kept.all(|(point, _, wall)| {
                        catalog
                            .at_time_under(model.bug, *wall)
                            .ok()
                            .is_none_or(|found| found.point == *point)
                    })
            }),
            Property::<Self>::always("the retention is kept", |model, world| {
                let catalog = world.store.catalog(model.bug);
                // The state at the start of the retention counts too.
                let start =
                    world.archived.iter().rposition(|(_, time, _)| *time <= world.time - RETENTION);
                let mut promised = world.archived.iter().skip(start.unwrap_or(0));
                let Counts { copies, reversions, branches, replacements, .. } = world.used;
                copies + reversions + branches + replacements > 0
                    || promised.all(|(point, ..)| catalog.chain(*point).is_ok())
            }),
            Property::<Self>::always("every chain is whole", |model, world| {
                let catalog = world.store.catalog(model.bug);
                catalog
                    .points()
                    .iter()
                    .all(|own| world.store.has(&catalog.chain(own.point).unwrap()))
            }),
            Property::<Self>::always("a restore keeps its layers", |_, world| {
                let Restore::Reading(chain) = &world.restore else { return true };
                world.store.has(chain)
            }),
            Property::<Self>::always("the owner's state is the newest", |model, world| {
                let first = &world.archivers[0];
                let owns = first.phase == Phase::Idle && first.claim == Some(world.store.claim);
                let newest = world.store.catalog(model.bug).latest();
                !owns
                    || first.is_fenced
                    || newest.is_ok_and(|newest| newest.point == first.newest())
            }),
            Property::<Self>::always("an established copy stays", |_, world| {
                !world.is_copy_established || world.store.summary.1.rejected.is_empty()
            }),
            Property::<Self>::always("an ancestor is never rejected", |_, world| {
                !world.store.summary.1.rejected.contains(&1)
            }),
            Property::<Self>::always("a reverted repository is not adopted", |model, world| {
                let points = world.store.catalog(model.bug).points();
                world.used.reversions == 0
                    || world.store.claim.writer == 1
                    || points.iter().any(|own| own.point.writer == 2)
            }),
            Property::<Self>::always("an ancestor's branch is not adopted", |_, world| {
                world.used.branches == 0 || world.store.claim.writer == 1
            }),
            Property::<Self>::always("another branch's repository is kept", |_, world| {
                world.used.replacements == 0 || world.store.summary.1.rejected.is_empty()
            }),
            Property::<Self>::always("merged layers are hidden and kept", |model, world| {
                let is_hidden = world.store.catalog(model.bug).chain(MERGED).is_err();
                let is_kept = world.store.layers.iter().any(|layer| layer.to == MERGED);
                world.used.merges == 0
                    || (is_kept && (is_hidden || world.archivers[0].phase != Phase::Idle))
            }),
            Property::<Self>::always("only an established copy displaces", |_, world| {
                world.used.copies == 0
                    || world.is_copy_established
                    || world.archivers[0].phase != Phase::Off
            }),
            Property::<Self>::sometimes("all has happened", |model, world| {
                world.used == model.bounds
            }),
            Property::<Self>::sometimes("the first base is deleted", |_, world| {
                world.store.layers.iter().all(|layer| layer.to.lsn.get() > 1)
            }),
        ]
    }
}

const NONE: Counts = Counts {
    writes: 2,
    clock_steps: 0,
    tasks: 2,
    restores: 0,
    successors: 0,
    copies: 0,
    reversions: 0,
    branches: 0,
    replacements: 0,
    merges: 0,
};
const CLOCKS: Counts = Counts { writes: 3, clock_steps: 2, ..NONE };
const FAILOVER: Counts = Counts { tasks: 3, successors: 1, restores: 1, ..NONE };
const SKEW: Counts = Counts { clock_steps: 1, successors: 1, ..NONE };
const COPY: Counts = Counts { writes: 3, copies: 1, ..NONE };
const REVERSION: Counts = Counts { successors: 1, reversions: 1, ..NONE };
const BRANCH: Counts = Counts { successors: 1, branches: 1, ..NONE };
const REPLACEMENT: Counts = Counts { replacements: 1, ..NONE };
const MERGE: Counts = Counts { writes: 3, merges: 1, ..NONE };

#[test]
fn no_interleaving_loses_or_confuses_a_restore_point() {
    let states = [CLOCKS, FAILOVER, SKEW, COPY, REVERSION, BRANCH, REPLACEMENT, MERGE]
        .map(|bounds| verify(Archivers { bug: SOUND, bounds }));
    assert_eq!(states, [2460, 19_640, 7422, 55_471, 1184, 1032, 41, 136]);
}

#[test]
fn each_rule_of_the_repository_is_needed() {
    for (bug, bounds, property) in [
        (Bug::AmbiguityIgnored, CLOCKS, "a time selects its state or is refused"),
        (Bug::RetentionByWallClock, CLOCKS, "the retention is kept"),
        (Bug::CopiesNotRejected, COPY, "the owner's state is the newest"),
        (Bug::OlderClaimContested, REVERSION, "an ancestor is never rejected"),
        (Bug::StrayLayerTrusted, REVERSION, "a reverted repository is not adopted"),
        (Bug::StrayCatalogTrusted, REVERSION, "a reverted repository is not adopted"),
        (Bug::AncestorsBranchIgnored, BRANCH, "an ancestor's branch is not adopted"),
        (Bug::ClaimsNeverEstablished, COPY, "an established copy stays"),
        (Bug::ContestOutlastsRetention, COPY, "only an established copy displaces"),
        (Bug::OtherRepositoryContested, REPLACEMENT, "another branch's repository is kept"),
        (Bug::MergedLayersAdopted, MERGE, "merged layers are hidden and kept"),
        (Bug::LateLayerUsed, FAILOVER, "every chain is whole"),
        (Bug::LeaseKeepsBestChain, FAILOVER, "a restore keeps its layers"),
    ] {
        assert!(violates(Archivers { bug: Some(bug), bounds }, property), "{bug:?}");
    }
}
