//! The safety properties, one per file, evaluated in every reachable state.
//!
//! Properties of steps (P2, P5, and the parts of P1 and P3 that concern opening a volume) are
//! checked by the abstract volume on every transition. Properties of states are checked here. Each
//! file states its property, its name in the specification in `tla/`, and where it is evaluated.

use quorate_core::era::ERA_EPOCHS;
use quorate_core::geometry::{Added, VolumeGeometry};
use quorate_core::id::PgId;
use quorate_core::message::SealAnswer;
use quorate_core::recovery::{Choice, choose_under};
use quorate_core::rules::Rules;

use crate::intern::combine;
use crate::node::restored;
use crate::volume_spec::{Flaw, Volume};
use crate::witness::{Witness, Witnesses};
use crate::world::{MEMBERS, NO_VOTE, Slot, State, World};

pub mod changes;
pub mod completeness;
pub mod durability;
pub mod garbage;
pub mod geometry;
pub mod hostile;
pub mod membership;
pub mod monotone;
pub mod one_writer;
pub mod openable;
pub mod prefix;
pub mod progress;
pub mod reads;
pub mod recovery;

/// A safety property.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub enum Property {
    /// A segment's SCL is the end of its unbroken chain.
    Completeness,
    /// P1: every recovery, from any read quorum, finds every acknowledged commit.
    Durability,
    /// P7: no truncated record reappears, and no version that may be needed is discarded.
    Garbage,
    /// A new group receives no record until every recovery is certain to find the group.
    Geometry,
    /// Invalid messages from a peer are refused and change nothing.
    Hostile,
    /// P8: every step of a membership change can be completed or reverted.
    Membership,
    /// P5: the LSN acknowledged to clients never decreases.
    Monotone,
    /// P2: one writer at a time.
    OneWriter,
    /// No segment is sealed for a recovery whose history it could not install.
    Openable,
    /// P3: the recovered log is a prefix that ends at a consistency point.
    Prefix,
    /// A writer reports everything that is durable, and no more.
    Progress,
    /// P4: a read sees exactly what is acknowledged at its read point.
    Reads,
    /// P9: crashing and competing recoveries result in a single decision.
    Recovery,
}

impl Property {
    /// All properties.
    pub const ALL: [Self; 13] = [
        Self::Completeness,
        Self::Durability,
        Self::Garbage,
        Self::Geometry,
        Self::Hostile,
        Self::Membership,
        Self::Monotone,
        Self::OneWriter,
        Self::Openable,
        Self::Prefix,
        Self::Progress,
        Self::Reads,
        Self::Recovery,
    ];

    /// Returns the property's name and its number in the protocol.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Completeness => "completeness",
            Self::Durability => "P1 durability",
            Self::Garbage => "P7 garbage",
            Self::Geometry => "geometry",
            Self::Hostile => "bad input",
            Self::Membership => "P8 membership",
            Self::Monotone => "P5 monotone",
            Self::OneWriter => "P2 one writer",
            Self::Openable => "openable",
            Self::Prefix => "P3 prefix",
            Self::Progress => "progress",
            Self::Reads => "P4 reads",
            Self::Recovery => "P9 recovery",
        }
    }

    const fn of_flaw(flaw: Flaw) -> Self {
        match flaw {
            Flaw::Lost => Self::Durability,
            Flaw::LsnReused | Flaw::StaleAck => Self::OneWriter,
            Flaw::NotAPrefix => Self::Prefix,
            Flaw::StaleRead => Self::Reads,
            Flaw::WentBack => Self::Monotone,
        }
    }
}

/// Returns the first property that `state` violates.
pub(crate) fn broken<R: Rules>(world: &World<R>, state: &State) -> Option<Property> {
    if let Some(flaw) = state.flaw {
        return Some(Property::of_flaw(flaw));
    }
    world.witness_changes(state);
    if !world.configuration.features.is_empty() {
        world.witness_pairs(state);
    }
    let of_slots = (0..world.slots_count()).find_map(|index| world.slot(state, index).broken);
    let kept = || (!garbage::is_kept(world, state)).then_some(Property::Garbage);
    of_slots
        .or_else(|| of_quorums(world, state))
        .or_else(|| of_writers(world, state))
        .or_else(|| (!prefix::is_reachable(world, state)).then_some(Property::Prefix))
        .or_else(|| membership::broken(world, state))
        .or_else(|| geometry::broken(world, state))
        .or_else(kept)
        .or_else(|| reads::broken_of_reader(world, state))
}

/// Evaluates the properties of a single segment, once for each distinct one.
pub(crate) fn of_slot<R: Rules>(
    rules: R,
    slot: &Slot<R>,
    witnesses: &Witnesses,
) -> Option<Property> {
    let image = slot.segment.durable();
    match hostile::refusals(&slot.segment) {
        // A machine with a seeded bug may accept an invalid message. The other properties detect
        // the consequences.
        None if rules.is_strict() => return Some(Property::Hostile),
        None => {}
        Some(refusals) => {
            refusals.iter().for_each(|refusal| witnesses.saw(Witness::of_refusal(refusal)));
        }
    }
    if !garbage::holds(image) {
        return Some(Property::Garbage);
    }
    if !openable::holds(&slot.segment) {
        return Some(Property::Openable);
    }
    let is_restored = || !rules.is_strict() || restored(rules, image).as_ref() == Some(image);
    (!completeness::holds(image) || !is_restored()).then_some(Property::Completeness)
}

/// Evaluates the properties about what a recovery would find, once for each distinct set of
/// reports and abstract volume.
fn of_quorums<R: Rules>(world: &World<R>, state: &State) -> Option<Property> {
    let mut key = combine(world.seed, u64::from(state.volume));
    key = combine(key, world.next_epoch(state).counter() / ERA_EPOCHS);
    for group in 0..world.configuration.groups as usize {
        let mut reports = [u32::MAX; MEMBERS];
        for (position, report) in reports.iter_mut().enumerate().take(world.members()) {
            *report = world.slot(state, world.slot_index(group, position)).report;
        }
        if !world.configuration.has_changes() {
            reports.sort_unstable();
        }
        for report in reports {
            key = combine(key, u64::from(report));
        }
    }
    world.memos.quorums.get_or(key, || {
        let volume = world.volumes.get(state.volume);
        let mut groups = Vec::new();
        for group in 0..world.configuration.groups as usize {
            groups.push(if world.configuration.has_changes() {
                membership::answers(world, state, group)
            } else {
                read_quorums(world, state, group)
            });
        }
        let (first, rest) = groups.split_first()?;
        first.iter().find_map(|Seal { answers, added }| {
            // The seal must hold in exactly the groups that the first group reports.
            let geometry = world.configuration.geometry().grown(*added);
            let count = (geometry.groups_count() as usize).saturating_sub(1);
            let rest = rest.get(..count).unwrap_or(rest);
            over_products(rest, &mut answers.clone(), &mut |answers| {
                judge(world, volume, &geometry, answers)
            })
        })
    })
}

/// A set of responses that suffices to seal a group.
pub(crate) struct Seal<'a> {
    /// The responses that count.
    pub(crate) answers: Vec<(PgId, &'a SealAnswer)>,
    /// The number of added groups according to all the group's responses.
    pub(crate) added: Added,
}

fn judge<R: Rules>(
    world: &World<R>,
    volume: &Volume,
    geometry: &VolumeGeometry,
    answers: &[(PgId, &SealAnswer)],
) -> Option<Property> {
    let choice: Choice = choose_under(world.rules, geometry, answers);
    if !prefix::holds(volume, &choice) {
        return Some(Property::Prefix);
    }
    if !durability::holds(volume, &choice, &world.taken_back(&choice.found)) {
        return Some(Property::Durability);
    }
    let installed = world.number_of(choice.found.epoch());
    (!recovery::holds(volume, &choice, installed)).then_some(Property::Recovery)
}

/// Returns the reports of every smallest read quorum of a group.
fn read_quorums<'a, R: Rules>(world: &'a World<R>, state: &State, group: usize) -> Vec<Seal<'a>> {
    let quorums = world.configuration.quorums;
    let mut found: Vec<Vec<u32>> = Vec::new();
    for bits in 0u32..1 << quorums.members() {
        if bits.count_ones() as usize != quorums.read() {
            continue;
        }
        let members = (0..quorums.members()).filter(|position| bits & (1 << position) != 0);
        let mut reports: Vec<u32> = members
            .map(|position| world.slot(state, world.slot_index(group, position)).report)
            .collect();
        reports.sort_unstable();
        if !reports.contains(&NO_VOTE) && !found.contains(&reports) {
            found.push(reports);
        }
    }
    let id = (0..).map(PgId::new).nth(group).unwrap_or_default();
    let seal = |reports: Vec<u32>| {
        let answers: Vec<_> = reports.into_iter().map(|r| (id, world.reports.get(r))).collect();
        let added = world.geometry_of(&answers).added();
        Seal { answers, added }
    };
    found.into_iter().map(seal).collect()
}

/// Calls `judge` with one read quorum of each group, for every choice of them.
fn over_products<'a>(
    groups: &[Vec<Seal<'a>>],
    chosen: &mut Vec<(PgId, &'a SealAnswer)>,
    judge: &mut impl FnMut(&[(PgId, &'a SealAnswer)]) -> Option<Property>,
) -> Option<Property> {
    let Some((first, rest)) = groups.split_first() else { return judge(chosen) };
    for Seal { answers, added: _ } in first {
        let before = chosen.len();
        chosen.extend(answers);
        let broken = over_products(rest, chosen, judge);
        chosen.truncate(before);
        if broken.is_some() {
            return broken;
        }
    }
    None
}

/// Evaluates the properties of an open writer's acknowledgements and reads.
fn of_writers<R: Rules>(world: &World<R>, state: &State) -> Option<Property> {
    for (index, node) in world.started(state) {
        let Some(vdl) = node.machine.vdl() else { continue };
        let writer = state.writer(index);
        // One number for the pair, so that the keys below stay exact.
        let key = u64::from(writer) << 32 | u64::from(state.volume);
        let broken = world.memos.read.get_or(key, || {
            let volume = world.volumes.get(state.volume);
            (!progress::holds(&node.machine, volume, index, vdl)).then_some(Property::Progress)
        });
        if broken.is_some() {
            return broken;
        }
        let view = world.view(writer, state.volume);
        if let Some(broken) = reads::broken(world, state, index, view) {
            return Some(broken);
        }
    }
    None
}
