//! Configurations in which a volume grows.

use quorate_core::membership::Step;

use super::list::SMALLEST;
use super::scripts::replace;
use super::{Configuration, Scripted};
use crate::feature::Feature;

const GROW: &[Step] = &[Step::Grow];

/// A volume of one group that can add a second.
pub(super) const GROWING: Configuration = Configuration {
    groups: 2,
    growing: 1,
    writes: 1,
    gossip: false,
    steps: GROW,
    steps_max: 1,
    ..Configuration::EMPTY
};

pub(super) const GROWTH_WRITE: Configuration = Configuration {
    name: "growth-write",
    purpose: "a second group of six is added during writes, with mini-transactions across both",
    mtrs: &[&[1], &[0, 1]],
    ..GROWING
};

pub(super) const GROWTH_E2: Configuration = Configuration {
    name: "growth-e2",
    purpose: "a volume grows while another writer recovers, on three segments (W=2, R=2)",
    quorums: SMALLEST,
    epochs: 2,
    mtrs: &[&[1], &[0, 1]],
    ..GROWING
};

/// The new group has the history, but in the first group only A knows of it. A second writer has
/// sealed B and C.
const HALF_MADE: &[Scripted] = &[
    Scripted::Step { writer: 0, step: 0 },
    Scripted::Group { group: 1 },
    Scripted::Install { writer: 0, to: 0b011 },
    Scripted::Group { group: 0 },
    Scripted::Install { writer: 0, to: 0b001 },
    Scripted::Recover,
    Scripted::Seal { writer: 1, to: 0b110 },
];

pub(super) const GROWTH_E3: Configuration = Configuration {
    name: "growth-e3",
    purpose: "the second writer misses a partially added group and the third finds it, while \
        all writers keep running (pitfall 55)",
    quorums: SMALLEST,
    epochs: 3,
    mtrs: &[&[1]],
    seals_stop: true,
    steps_max: 2,
    script: HALF_MADE,
    ..GROWING
};

/// The second group has been added, and all segments know of it.
const GROWN: &[Scripted] = &[
    Scripted::Step { writer: 0, step: 0 },
    Scripted::Group { group: 1 },
    Scripted::Install { writer: 0, to: 0b111 },
    Scripted::Group { group: 0 },
    Scripted::Install { writer: 0, to: 0b111 },
    Scripted::Install { writer: 0, to: 0b111 },
];

pub(super) const GROWTH_NUMBER: Configuration = Configuration {
    name: "growth-number",
    purpose: "a third group is added by the first writer or, after numbers reset, by the next",
    quorums: SMALLEST,
    groups: 3,
    growing: 2,
    epochs: 2,
    mtrs: &[&[2]],
    seals_stop: true,
    steps_max: 2,
    script: GROWN,
    ..GROWING
};

/// A record of the second group is in flight to C, which has received nothing yet.
const WRITTEN_UNHEARD: &[Scripted] = &[
    Scripted::Step { writer: 0, step: 0 },
    Scripted::Group { group: 1 },
    Scripted::Install { writer: 0, to: 0b011 },
    Scripted::Group { group: 0 },
    Scripted::Install { writer: 0, to: 0b111 },
    Scripted::Install { writer: 0, to: 0b111 },
    Scripted::Write { writer: 0, mtr: 0 },
];

pub(super) const GROWTH_FRESH: Configuration = Configuration {
    name: "growth-fresh",
    purpose: "a segment of a new group receives an old writer's records after the next writer \
        has written to that group",
    quorums: SMALLEST,
    epochs: 2,
    writes: 2,
    mtrs: &[&[1]],
    seals_stop: true,
    gossip: true,
    script: WRITTEN_UNHEARD,
    ..GROWING
};

/// The joint membership of ABC and ABD is settled everywhere when the second group is added. A and
/// B know of that group, and A has one of its records.
const JOINT_AND_GROWN: &[Scripted] = &[
    Scripted::Step { writer: 0, step: 1 },
    Scripted::Install { writer: 0, to: 0b1111 },
    Scripted::Install { writer: 0, to: 0b1111 },
    Scripted::Step { writer: 0, step: 0 },
    Scripted::Group { group: 1 },
    Scripted::Install { writer: 0, to: 0b0111 },
    Scripted::Group { group: 0 },
    Scripted::Install { writer: 0, to: 0b0011 },
    Scripted::Write { writer: 0, mtr: 0 },
    Scripted::Group { group: 1 },
    Scripted::Append { writer: 0, to: 0b0001 },
];

pub(super) const GROWTH_CHANGE: Configuration = Configuration {
    name: "growth-change",
    purpose: "a volume grows during a member replacement in its first group and a recovery, on \
        three segments plus a spare",
    quorums: SMALLEST,
    joining: 1,
    epochs: 2,
    mtrs: &[&[1]],
    seals_stop: true,
    steps: &[Step::Grow, replace(2, 3)],
    steps_max: 2,
    roles: &[0, 0, 1, 2],
    script: JOINT_AND_GROWN,
    ..GROWING
};

pub(super) const GROWTH_READER: Configuration = Configuration {
    name: "growth-reader",
    purpose: "a reader of a growing volume, on three segments (W=2, R=2)",
    quorums: SMALLEST,
    mtrs: &[&[1]],
    attaches: 1,
    ..GROWING
};

/// A commit is on all three segments, and the second group has the history.
const COMMIT_AND_FOUND: &[Scripted] = &[
    Scripted::Write { writer: 0, mtr: 0 },
    Scripted::Append { writer: 0, to: 0b111 },
    Scripted::Step { writer: 0, step: 0 },
    Scripted::Group { group: 1 },
    Scripted::Install { writer: 0, to: 0b111 },
];

pub(super) const GROWTH_BACKTRACK: Configuration = Configuration {
    name: "growth-backtrack",
    purpose: "a backtrack to before the second group was added, on three segments",
    features: &[Feature::Backtrack, Feature::Groups, Feature::Growth],
    quorums: SMALLEST,
    epochs: 2,
    writes: 2,
    mtrs: &[&[0], &[1]],
    seals_stop: true,
    backtracks: 1,
    script: COMMIT_AND_FOUND,
    ..GROWING
};
