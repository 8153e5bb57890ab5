//! Configurations with backtracks.

use super::list::{SINGLE, SMALL, SMALLEST};
use super::scripts::{FINISH, install, replace};
use super::{Configuration, Scripted, Tier};
use crate::feature::Feature;

pub(super) const BACKTRACK_SMALL: Configuration = Configuration {
    name: "backtrack-small",
    purpose: "a backtrack that is then undone, on four segments",
    quorums: SMALL,
    epochs: 3,
    writes: 1,
    backtracks: 2,
    ..Configuration::EMPTY
};

pub(super) const BACKTRACK_FORWARD: Configuration = Configuration {
    name: "backtrack-forward",
    purpose: "a backtrack that is then undone, with writes before and after",
    quorums: SMALLEST,
    epochs: 3,
    writes: 2,
    backtracks: 2,
    ..Configuration::EMPTY
};

pub(super) const BACKTRACK_LIMIT: Configuration = Configuration {
    name: "backtrack-limit",
    purpose: "a backtrack while the fenced writer is at its allocation limit",
    quorums: SMALLEST,
    epochs: 3,
    writes: 3,
    allocation_max: 1,
    backtracks: 1,
    ..Configuration::EMPTY
};

pub(super) const BACKTRACK_MTR: Configuration = Configuration {
    name: "backtrack-mtr",
    purpose: "a backtrack between two-record mini-transactions",
    quorums: SMALL,
    epochs: 2,
    writes: 2,
    mtrs: &[&[0, 1]],
    backtracks: 1,
    ..Configuration::EMPTY
};

pub(super) const BACKTRACK_E2: Configuration = Configuration {
    name: "backtrack-e2",
    purpose: "a backtrack on six segments",
    epochs: 2,
    writes: 2,
    backtracks: 1,
    ..Configuration::EMPTY
};

pub(super) const BACKTRACK_E3R2: Configuration = Configuration {
    name: "backtrack-e3r2",
    purpose: "a backtrack that is then undone, on four segments, with writes",
    tier: Tier::Full,
    quorums: SMALL,
    epochs: 3,
    writes: 2,
    backtracks: 2,
    gossip: false,
    ..Configuration::EMPTY
};

pub(super) const BACKTRACK_GROUPS: Configuration = Configuration {
    name: "backtrack-groups",
    purpose: "a backtrack of two groups with three segments each",
    tier: Tier::Full,
    quorums: SMALLEST,
    groups: 2,
    epochs: 2,
    writes: 2,
    mtrs: &[&[0], &[0, 1]],
    backtracks: 1,
    ..Configuration::EMPTY
};

pub(super) const BACKTRACK_STALE: Configuration = Configuration {
    name: "backtrack-stale",
    purpose: "a target is located before another backtrack, a write and a recovery, on one segment",
    quorums: SINGLE,
    epochs: 4,
    writes: 2,
    backtracks: 2,
    gossip: false,
    seals_stop: true,
    ..Configuration::EMPTY
};

/// Only A learns the first writer's GC horizon. The second writer has sealed B and C.
pub(super) const BACKTRACK_BASE: Configuration = Configuration {
    name: "backtrack-base",
    purpose: "a backtrack below the base that one segment has from an earlier writer, on three \
        segments (W=2, R=2)",
    quorums: SMALLEST,
    epochs: 3,
    writes: 2,
    backtracks: 1,
    collect: true,
    gossip: false,
    seals_stop: true,
    script: &[
        Scripted::Write { writer: 0, mtr: 0 },
        Scripted::Append { writer: 0, to: 0b111 },
        Scripted::Write { writer: 0, mtr: 0 },
        Scripted::Append { writer: 0, to: 0b001 },
        Scripted::Recover,
        Scripted::Seal { writer: 1, to: 0b110 },
    ],
    ..Configuration::EMPTY
};

pub(super) const BACKTRACK_DAMAGE: Configuration = Configuration {
    name: "backtrack-damage",
    purpose: "a log is damaged around a backtrack that fails or is undone, on three segments \
        (W=2, R=2)",
    features: &[Feature::Backtrack, Feature::Damage],
    quorums: SMALLEST,
    epochs: 3,
    writes: 1,
    backtracks: 2,
    damages: 1,
    seals_stop: true,
    ..Configuration::EMPTY
};

pub(super) const BACKTRACK_DAMAGES: Configuration = Configuration {
    name: "backtrack-damages",
    purpose: "logs are damaged twice around a backtrack that fails or is undone, on three segments \
        (W=2, R=2)",
    tier: Tier::Full,
    damages: 2,
    ..BACKTRACK_DAMAGE
};

/// The first commit is on A, B and C, and the second on B and C. A backtrack sets both aside, and
/// then D replaces C.
pub(super) const UNDO_REPLACED: Configuration = Configuration {
    name: "undo-replaced",
    purpose: "a backtrack is undone after a replacement, whose new member has set nothing aside",
    features: &[Feature::Backtrack, Feature::Replacement],
    quorums: SMALLEST,
    joining: 1,
    epochs: 4,
    writes: 2,
    backtracks: 2,
    seals_stop: true,
    steps: &[replace(2, 3), FINISH],
    steps_max: 2,
    roles: &[0, 0, 1, 2],
    script: &[
        Scripted::Write { writer: 0, mtr: 0 },
        Scripted::Append { writer: 0, to: 0b111 },
        Scripted::Write { writer: 0, mtr: 0 },
        Scripted::Append { writer: 0, to: 0b110 },
        Scripted::Backtrack { target: 0 },
        Scripted::Seal { writer: 1, to: 0b011 },
        install(1, 0b111),
        Scripted::Step { writer: 1, step: 0 },
        install(1, 0b1111),
        install(1, 0b1111),
        Scripted::Step { writer: 1, step: 1 },
        install(1, 0b1111),
        install(1, 0b1111),
    ],
    ..Configuration::EMPTY
};
