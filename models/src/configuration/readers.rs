//! Configurations with readers or garbage collection.

use super::list::{SINGLE, SMALLEST};
use super::{Configuration, Scripted, Tier};

pub(super) const COLLECT_E2: Configuration = Configuration {
    name: "collect-e2",
    purpose: "garbage collection that one segment misses, and a recovery, on three segments \
        (W=2, R=2)",
    quorums: SMALLEST,
    epochs: 2,
    writes: 2,
    mtrs: &[&[0], &[1]],
    publish: true,
    collect: true,
    ..Configuration::EMPTY
};

/// Three versions of a page are committed. F has none.
pub(super) const COLLECT_SIX: Configuration = Configuration {
    name: "collect-six",
    purpose: "garbage collection that one of six segments misses, and a recovery",
    epochs: 2,
    writes: 3,
    collect: true,
    seals_stop: true,
    script: &[
        Scripted::Write { writer: 0, mtr: 0 },
        Scripted::Append { writer: 0, to: 0b01_1111 },
        Scripted::Write { writer: 0, mtr: 0 },
        Scripted::Append { writer: 0, to: 0b01_1111 },
        Scripted::Write { writer: 0, mtr: 0 },
        Scripted::Append { writer: 0, to: 0b01_1111 },
    ],
    ..Configuration::EMPTY
};

pub(super) const READER_SIX: Configuration = Configuration {
    name: "reader-six",
    purpose: "a reader that outlives its writer, on six segments",
    epochs: 2,
    gossip: false,
    attaches: 2,
    ..Configuration::EMPTY
};

pub(super) const COLLECT_HOLD: Configuration = Configuration {
    name: "collect-hold",
    purpose: "a hold retains old versions, on three segments (W=2, R=2)",
    quorums: SMALLEST,
    epochs: 2,
    writes: 2,
    publish: true,
    collect: true,
    hold: Some(3),
    gossip: false,
    ..Configuration::EMPTY
};

pub(super) const COLLECT_CHANGES: Configuration = Configuration {
    name: "collect-changes",
    purpose: "a backup lists changed pages whose versions are collected, on three segments",
    quorums: SMALLEST,
    writes: 3,
    mtrs: &[&[0], &[1]],
    allocation_max: 4,
    publish: true,
    collect: true,
    gossip: false,
    ..Configuration::EMPTY
};

pub(super) const READER_STREAM: Configuration = Configuration {
    name: "reader-stream",
    purpose: "a reader whose stream has gaps, duplicates and late pages, on three segments",
    quorums: SMALLEST,
    writes: 2,
    mtrs: &[&[0, 0]],
    allocation_max: 4,
    gossip: false,
    attaches: 2,
    ..Configuration::EMPTY
};

pub(super) const READER_E2: Configuration = Configuration {
    name: "reader-e2",
    purpose: "a reader that outlives its writer, on three segments (W=2, R=2)",
    quorums: SMALLEST,
    epochs: 2,
    writes: 2,
    gossip: false,
    attaches: 2,
    ..Configuration::EMPTY
};

pub(super) const READER_BACKTRACK: Configuration = Configuration {
    name: "reader-backtrack",
    purpose: "a reader during a backtrack, on three segments (W=2, R=2)",
    quorums: SMALLEST,
    epochs: 2,
    writes: 2,
    gossip: false,
    attaches: 2,
    backtracks: 1,
    ..Configuration::EMPTY
};

pub(super) const READER_ANNULLED: Configuration = Configuration {
    name: "reader-annulled",
    purpose: "a reader has redo that the next writer annuls, on one segment",
    quorums: SINGLE,
    epochs: 2,
    writes: 2,
    mtrs: &[&[0], &[1]],
    gossip: false,
    attaches: 2,
    ..Configuration::EMPTY
};

pub(super) const READER_GARBAGE: Configuration = Configuration {
    name: "reader-garbage",
    purpose: "garbage collection with a reader that may be expelled, on one segment",
    quorums: SINGLE,
    writes: 2,
    publish: true,
    gossip: false,
    collect: true,
    attaches: 2,
    in_order: true,
    expels: 1,
    ..Configuration::EMPTY
};

pub(super) const READER_GARBAGE_E2: Configuration = Configuration {
    name: "reader-garbage-e2",
    purpose: "a reader of a fenced writer, while the next writer advances the GC horizon",
    quorums: SMALLEST,
    epochs: 2,
    writes: 1,
    publish: true,
    gossip: false,
    seals_stop: true,
    collect: true,
    attaches: 2,
    in_order: true,
    ..Configuration::EMPTY
};

pub(super) const READER_IDLE: Configuration = Configuration {
    name: "reader-idle",
    purpose: "a reader of two groups of three, one of them idle, and a recovery",
    quorums: SMALLEST,
    groups: 2,
    epochs: 2,
    writes: 1,
    mtrs: &[&[0], &[0, 1]],
    gossip: false,
    seals_stop: true,
    attaches: 1,
    ..Configuration::EMPTY
};

pub(super) const READER_GARBAGE_THREE: Configuration = Configuration {
    name: "reader-garbage-three",
    purpose: "garbage collection with a reader that may be expelled, on three segments (W=2, \
        R=2)",
    tier: Tier::Full,
    quorums: SMALLEST,
    writes: 2,
    publish: true,
    gossip: false,
    collect: true,
    attaches: 2,
    caches: false,
    in_order: true,
    expels: 1,
    ..Configuration::EMPTY
};
