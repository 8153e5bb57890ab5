//! Configurations in which features meet. The segments are A, B, C and so on.

use quorate_core::membership::Step;

use super::Scripted::{Collect, Group, Pull, Recover, Seal, Settle, Write};
use super::list::{SMALL, SMALLEST};
use super::scripts::{FINISH, install, replace, step};
use super::splits::PAIR;
use super::{Configuration, DOWN, Scripted};
use crate::feature::Feature::{
    Backtrack, Batches, Collection, Cuts, Damage, Groups, Growth, Holds, Rebuild, Replacement,
};

const A: u8 = 0b001;
const AB: u8 = 0b011;
const ABC: u8 = 0b111;
const ALL: u8 = u8::MAX;

/// The base of the random search, which chooses its bounds.
pub(crate) const MIXED: Configuration = Configuration {
    name: "mixed",
    purpose: "one of several kinds of write, with every kind of retransmission; the base for \
        bounds that mix features",
    quorums: SMALLEST,
    mtrs: &[&[0], &[1], &[2], &[0, 1], &[1, 2], &[0, 0], &[0, 1, 2], &[0, 3, 6]],
    allocation_max: 3,
    publish: true,
    resend: true,
    any_order: true,
    symmetric: false,
    ..Configuration::EMPTY
};

const fn write(writer: u8) -> Scripted {
    Write { writer, mtr: 0 }
}

/// A volume with a past. Three batches are committed, of which the last segments have only the
/// first. A has collected up to the hold, at the second. The second writer is open.
const fn old(on: u8) -> [Scripted; 9] {
    [
        write(0),
        Settle { on: ALL },
        write(0),
        Settle { on },
        write(0),
        Settle { on },
        Collect { on: A },
        Recover,
        Settle { on },
    ]
}

/// The next recovery cuts its history.
const OLD: Configuration = Configuration {
    quorums: SMALLEST,
    epochs: 3,
    writes: 3,
    mtrs: &[&[0, 1]],
    batch: 2,
    collect: true,
    hold: Some(6),
    kept_ranges: 1,
    seals_stop: true,
    script: &old(AB),
    ..Configuration::EMPTY
};

pub(super) const OLD_BACKTRACK: Configuration = Configuration {
    name: "old-backtrack",
    purpose: "a backtrack of a volume with batches, a base, holds and a history to cut",
    features: &[Backtrack, Batches, Collection, Cuts, Holds],
    backtracks: 1,
    ..OLD
};

/// The second mini-transaction has the LSNs 4 and 5, and supersedes the first.
pub(super) const HOLD_IN_MTR: Configuration = Configuration {
    name: "hold-in-mtr",
    purpose: "a backtrack after garbage collection up to a hold within a mini-transaction",
    epochs: 2,
    mtrs: &[&[0], &[0, 1]],
    hold: Some(4),
    // The order of the responses matters, and they arrive by position.
    symmetric: false,
    backtracks: 1,
    script: &[
        write(0),
        Settle { on: ALL },
        Write { writer: 0, mtr: 1 },
        Settle { on: ALL },
        write(0),
        Settle { on: ALL },
    ],
    ..OLD
};

pub(super) const OLD_DAMAGE: Configuration = Configuration {
    name: "old-damage",
    purpose: "damage in a volume with batches, a base, holds and a history to cut",
    features: &[Damage, Batches, Collection, Cuts, Holds],
    damages: 1,
    ..OLD
};

/// D is to replace C, which is down.
pub(super) const OLD_CHANGE: Configuration = Configuration {
    name: "old-change",
    purpose: "a replacement in a volume with batches, a base, holds and a history to cut",
    features: &[Replacement, Batches, Collection, Cuts, Holds],
    joining: 1,
    steps: &[replace(2, 3), FINISH],
    steps_max: 2,
    roles: &[0, 0, DOWN, 1],
    ..OLD
};

/// B is the survivor that lags.
pub(super) const OLD_FORCED: Configuration = Configuration {
    name: "old-forced",
    purpose: "a forced rebuild of a volume with batches, a base, holds and a history to cut",
    features: &[Rebuild, Batches, Collection, Cuts, Holds],
    quorums: SMALL,
    forced: 0b1100,
    first_forced: 2,
    forced_writers: 1,
    roles: &[0, 0, 1, DOWN],
    script: &old(0b1101),
    ..OLD
};

/// Each group has one page, so a batch has two versions of it.
pub(super) const OLD_GROWTH: Configuration = Configuration {
    name: "old-growth",
    purpose: "growth of a volume with batches, a base, holds and a history to cut, on two segments",
    features: &[Growth, Groups, Batches, Collection, Cuts, Holds],
    quorums: PAIR,
    groups: 2,
    growing: 1,
    writes: 4,
    mtrs: &[&[0, 0], &[1]],
    gossip: false,
    steps: &[Step::Grow],
    steps_max: 1,
    ..OLD
};

/// The commit spans both groups, so one of them can be complete beyond the VDL.
pub(super) const GROUPS_CHANGE: Configuration = Configuration {
    name: "groups-change",
    purpose: "a replacement in one of two groups during a write to both, on three segments plus a \
        spare",
    features: &[Groups, Replacement],
    quorums: SMALLEST,
    groups: 2,
    mtrs: &[&[0, 1]],
    gossip: false,
    joining: 1,
    steps: &[replace(2, 3), FINISH],
    steps_max: 2,
    roles: &[0, 0, 1, 2],
    ..Configuration::EMPTY
};

/// Of four segments (W=3, R=2), C and D are declared lost, and return.
const FORCED: Configuration = Configuration {
    quorums: SMALL,
    epochs: 2,
    forced: 0b1100,
    forced_writers: 1,
    seals_stop: true,
    roles: &[0, 0, 1, 1],
    ..Configuration::EMPTY
};

/// The second group has lost no disk. The third writer has missed A, and its history has
/// reached C.
pub(super) const GROUPS_FORCED: Configuration = Configuration {
    name: "groups-forced",
    purpose: "the forced rebuild of one of two groups has reached one survivor when the lost disks \
        return and two writers recover",
    features: &[Groups, Rebuild],
    groups: 2,
    epochs: 4,
    writes: 2,
    mtrs: &[&[1], &[0]],
    gossip: false,
    roles: &[0, 0, 1, DOWN],
    script: &[
        write(0),
        Settle { on: ALL },
        Recover,
        Seal { writer: 1, to: AB },
        Group { group: 1 },
        Seal { writer: 1, to: ABC },
        Group { group: 0 },
        install(1, A),
        Recover,
        Seal { writer: 2, to: 0b1110 },
        Group { group: 1 },
        Seal { writer: 2, to: ABC },
        Group { group: 0 },
        install(2, 0b0100),
        Recover,
    ],
    ..FORCED
};

const GROWING: Configuration = Configuration {
    groups: 2,
    growing: 1,
    mtrs: &[&[1]],
    steps: &[Step::Grow],
    steps_max: 1,
    ..Configuration::EMPTY
};

pub(super) const GROWTH_DAMAGE: Configuration = Configuration {
    name: "growth-damage",
    purpose: "a log is damaged while a volume grows and another writer recovers, on two segments",
    features: &[Damage, Groups, Growth],
    quorums: PAIR,
    epochs: 2,
    damages: 1,
    seals_stop: true,
    ..GROWING
};

/// D is replacing C, and has caught up.
pub(super) const GROWTH_REPLACE: Configuration = Configuration {
    name: "growth-replace",
    purpose: "a volume grows while a replacement in its first group is finished, on three segments \
        plus a spare",
    features: &[Growth, Replacement],
    quorums: SMALLEST,
    joining: 1,
    writes: 2,
    mtrs: &[&[0], &[1]],
    gossip: false,
    steps: &[replace(2, 3), FINISH, Step::Grow],
    steps_scripted: 1,
    steps_max: 3,
    roles: &[0, 0, 1, 2],
    script: &[write(0), Settle { on: ALL }, step(0), Settle { on: ALL }, Pull { into: 3, from: 0 }],
    ..GROWING
};

pub(super) const GROWTH_FORCED: Configuration = Configuration {
    name: "growth-forced",
    purpose: "a forced rebuild of the first group while a volume grows, on four segments",
    features: &[Growth, Rebuild],
    groups: 2,
    growing: 1,
    mtrs: GROWING.mtrs,
    gossip: false,
    steps: GROWING.steps,
    steps_max: 1,
    roles: &[0, 0, 1, DOWN],
    ..FORCED
};

pub(super) const FORCED_BACKTRACK: Configuration = Configuration {
    name: "forced-backtrack",
    purpose: "a forced rebuild after a backtrack that may have failed, on four segments",
    features: &[Backtrack, Rebuild],
    epochs: 3,
    backtracks: 1,
    first_forced: 2,
    ..FORCED
};

pub(super) const FORCED_DAMAGE: Configuration = Configuration {
    name: "forced-damage",
    purpose: "a log is damaged around a forced rebuild, on four segments",
    features: &[Damage, Rebuild],
    damages: 1,
    ..FORCED
};

/// E is replacing D when B and C are declared lost.
pub(super) const FORCED_REPLACE: Configuration = Configuration {
    name: "forced-replace",
    purpose: "a forced rebuild while a replacement catches up, on four segments plus a spare",
    features: &[Rebuild, Replacement],
    joining: 1,
    steps: &[replace(3, 4), FINISH],
    steps_scripted: 1,
    steps_max: 2,
    forced: 0b0_0110,
    roles: &[0, 1, DOWN, 2, 3],
    script: &[write(0), Settle { on: ABC }, step(0), Settle { on: 0b1_0111 }],
    ..FORCED
};

/// A and B have a base of four pages, and C has nothing.
pub(super) const CHECKPOINT_TRANSFER: Configuration = Configuration {
    name: "checkpoint-transfer",
    purpose: "nodes release records to their page stores, and one stages a base from there during \
        a recovery, on three segments",
    epochs: 2,
    mtrs: &[&[0, 1], &[2, 3]],
    hold: None,
    kept_ranges: 0,
    checkpoints: true,
    script: &[
        write(0),
        Settle { on: AB },
        Write { writer: 0, mtr: 1 },
        Settle { on: AB },
        write(0),
        Settle { on: AB },
        Collect { on: AB },
    ],
    ..OLD
};
