//! Configurations with long or competing histories. The segments are A, B, C and so on.

use super::Scripted::{Append, Backtrack, Pull, Recover, Seal, Write};
use super::list::{SMALL, SMALLEST};
use super::scripts::install;
use super::{Configuration, DOWN, Granularity, Scripted, Tier};

const A: u8 = 0b001;
const AB: u8 = 0b011;
const ABC: u8 = 0b111;
const ABD: u8 = 0b1011;
const C: u8 = 0b100;

/// The LSN of the first record.
const FIRST: u8 = 3;

const fn write(writer: u8) -> Scripted {
    Write { writer, mtr: 0 }
}

/// Only the range of the second writer annuls the record that C has.
const C_SLEEPS: &[Scripted] = &[
    write(0),
    Append { writer: 0, to: C },
    Recover,
    Seal { writer: 1, to: AB },
    install(1, AB),
    write(1),
    Append { writer: 1, to: AB },
    Recover,
    Seal { writer: 2, to: AB },
    install(2, AB),
    write(2),
    Append { writer: 2, to: A },
];

pub(super) const CUT_SLEEPER: Configuration = Configuration {
    name: "cut-sleeper",
    purpose: "a history is cut while a segment sleeps with an annulled record",
    quorums: SMALLEST,
    epochs: 4,
    writes: 3,
    seals_stop: true,
    kept_ranges: 1,
    script: C_SLEEPS.split_at(9).0,
    ..Configuration::EMPTY
};

pub(super) const CUT_COMPETING: Configuration = Configuration {
    name: "cut-competing",
    purpose: "two competing recoveries cut the history at different epochs",
    tier: Tier::Full,
    epochs: 5,
    script: C_SLEEPS,
    ..CUT_SLEEPER
};

pub(super) const CUT_DAMAGE: Configuration = Configuration {
    name: "cut-damage",
    purpose: "damage sets a segment back to before a cut, with garbage collection",
    damages: 1,
    collect: true,
    script: C_SLEEPS,
    ..CUT_SLEEPER
};

/// C knows that the first record is durable, and misses the backtrack to before it.
pub(super) const CUT_BACKTRACK: Configuration = Configuration {
    name: "cut-backtrack",
    purpose: "a segment sleeps through a backtrack and a cut, and another backtrack may follow",
    backtracks: 2,
    script: &[
        write(0),
        Append { writer: 0, to: ABC },
        write(0),
        Append { writer: 0, to: C },
        Backtrack { target: 0 },
        Seal { writer: 1, to: AB },
        install(1, AB),
        Recover,
        Seal { writer: 2, to: AB },
        install(2, AB),
        write(2),
    ],
    ..CUT_SLEEPER
};

pub(super) const CUT_UNDO: Configuration = Configuration {
    name: "cut-undo",
    purpose: "a backtrack to before a cut, and its undo",
    tier: Tier::Full,
    epochs: 5,
    backtracks: 2,
    gossip: false,
    script: C_SLEEPS,
    ..CUT_SLEEPER
};

pub(super) const UNDO_ABANDONED: Configuration = Configuration {
    name: "undo-abandoned",
    purpose: "the undo of a backtrack reaches one segment, and the next recovery misses it",
    backtracks: 2,
    script: &[
        write(0),
        Append { writer: 0, to: ABC },
        write(0),
        Append { writer: 0, to: C },
        Backtrack { target: 0 },
        Seal { writer: 1, to: AB },
        install(1, ABC),
        Backtrack { target: FIRST },
        Seal { writer: 2, to: AB },
    ],
    kept_ranges: 0,
    ..CUT_SLEEPER
};

/// The second writer annuls the first record, and the third keeps it.
pub(super) const BASE_COMPETING: Configuration = Configuration {
    name: "base-competing",
    purpose: "a segment copies a base while the history of a failed recovery reaches it",
    granularity: Granularity::Split,
    epochs: 3,
    mtrs: &[&[0], &[1]],
    collect: true,
    quorums: SMALL,
    roles: &[0, DOWN, 1, DOWN],
    kept_ranges: 0,
    script: &[
        Write { writer: 0, mtr: 1 },
        Append { writer: 0, to: 0b1100 },
        Recover,
        Seal { writer: 1, to: AB },
        Recover,
        Seal { writer: 2, to: 0b1001 },
        install(2, ABD),
        Pull { into: 0, from: 3 },
        Pull { into: 1, from: 3 },
        install(2, AB),
        write(2),
        Append { writer: 2, to: ABD },
        write(2),
        Append { writer: 2, to: A },
    ],
    ..CUT_SLEEPER
};
