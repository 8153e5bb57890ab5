//! Split configurations, in which delivery, sync and response are separate steps. A segment can
//! then have several writes in flight, and one may invalidate the assumptions of another.

use quorate_core::quorum::QuorumSet;

use super::list::SMALLEST;
use super::scripts::{FINISH, REVERT, replace};
use super::{Configuration, Granularity, Scripted, Tier, growth};

/// The smallest group that can gossip: a write needs both segments, and a recovery needs either.
pub(super) const PAIR: QuorumSet = match QuorumSet::new(2, 2, 1) {
    Ok(quorums) => quorums,
    Err(_) => QuorumSet::AURORA,
};

const APART: Configuration = Configuration {
    granularity: Granularity::Split,
    quorums: PAIR,
    epochs: 2,
    writes: 1,
    ..Configuration::EMPTY
};

pub(super) const BACKTRACK_SPLIT: Configuration = Configuration {
    name: "backtrack-split",
    purpose: "a backtrack with split steps, on two segments (pitfall 72)",
    writes: 2,
    backtracks: 1,
    ..APART
};

pub(super) const BACKTRACK_SPLIT_AGAIN: Configuration = Configuration {
    name: "backtrack-split-again",
    purpose: "a backtrack that is then undone, with split steps, on two segments",
    tier: Tier::Full,
    epochs: 3,
    backtracks: 2,
    ..APART
};

pub(super) const BACKTRACK_CRASH: Configuration = Configuration {
    name: "backtrack-crash",
    purpose: "a backtrack while a segment crashes, on two segments",
    backtracks: 1,
    crashes: 1,
    ..APART
};

pub(super) const BACKTRACK_COLLECT: Configuration = Configuration {
    name: "backtrack-collect",
    purpose: "a backtrack during garbage collection, with split steps",
    tier: Tier::Full,
    writes: 2,
    publish: true,
    collect: true,
    backtracks: 1,
    ..APART
};

pub(super) const COLLECT_SPLIT: Configuration = Configuration {
    name: "collect-split",
    purpose: "garbage collection while another writer recovers, with split steps",
    tier: Tier::Full,
    writes: 2,
    publish: true,
    collect: true,
    ..APART
};

pub(super) const BASE_REFUSED: Configuration = Configuration {
    name: "base-refused",
    purpose: "a segment with a full write queue refuses part of a base, on three segments",
    quorums: SMALLEST,
    epochs: 1,
    writes: 3,
    mtrs: &[&[0], &[1]],
    collect: true,
    script: &[
        Scripted::Write { writer: 0, mtr: 0 },
        Scripted::Append { writer: 0, to: 0b011 },
        Scripted::Write { writer: 0, mtr: 1 },
        Scripted::Append { writer: 0, to: 0b011 },
        Scripted::Write { writer: 0, mtr: 1 },
        Scripted::Append { writer: 0, to: 0b011 },
    ],
    ..APART
};

pub(super) const DAMAGE_SPLIT: Configuration = Configuration {
    name: "damage-split",
    purpose: "a damaged segment is repaired from its only peer, with split steps",
    damages: 1,
    ..APART
};

pub(super) const CHANGE_SPLIT: Configuration = Configuration {
    name: "change-split",
    purpose: "a member replacement starts during a recovery, with split steps and no records, \
        on two segments plus a spare",
    writes: 0,
    gossip: false,
    joining: 1,
    steps: &[replace(1, 2)],
    steps_max: 1,
    roles: &[0, 1, 2],
    ..APART
};

pub(super) const CHANGE_SPLIT_ENDS: Configuration = Configuration {
    name: "change-split-ends",
    purpose: "a replacement is finished or reverted, with split steps, on two segments plus a \
        spare",
    epochs: 1,
    writes: 1,
    steps: &[replace(1, 2), FINISH, REVERT],
    steps_max: 2,
    ..CHANGE_SPLIT
};

pub(super) const CHANGE_SPLIT_GOSSIP: Configuration = Configuration {
    name: "change-split-gossip",
    purpose: "a member replacement starts during gossip, with split steps",
    tier: Tier::Full,
    gossip: true,
    epochs: 1,
    writes: 1,
    ..CHANGE_SPLIT
};

pub(super) const GROWTH_SPLIT: Configuration = Configuration {
    name: "growth-split",
    purpose: "a volume grows while another writer recovers, with split steps",
    tier: Tier::Full,
    granularity: Granularity::Split,
    quorums: PAIR,
    epochs: 2,
    mtrs: &[&[1]],
    ..growth::GROWING
};
