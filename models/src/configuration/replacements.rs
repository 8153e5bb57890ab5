//! Configurations in which the search itself finishes a node replacement.

use super::list::SMALL;
use super::scripts::{FINISH, FINISH_NEWER, install, replace, step};
use super::{Configuration, DOWN, Scripted};

/// The zone of E and F is down. A commit is on A to D, and the empty G has begun to replace F.
pub(super) const REPLACE_SIX: Configuration = Configuration {
    name: "replace-six",
    purpose: "a replacement catches up and is finished during a write and a writer crash, on six \
        segments plus a spare, with one zone down",
    joining: 1,
    epochs: 2,
    writes: 2,
    seals_stop: true,
    steps: &[replace(5, 6), FINISH],
    steps_scripted: 1,
    steps_max: 2,
    roles: &[0, 0, 0, 0, DOWN, DOWN, 1],
    script: &[
        Scripted::Write { writer: 0, mtr: 0 },
        Scripted::Append { writer: 0, to: 0b000_1111 },
        step(0),
        install(0, 0b100_1111),
        install(0, 0b100_1111),
    ],
    ..Configuration::EMPTY
};

/// E is replacing D, and F is replacing C.
pub(super) const REPLACE_TWO: Configuration = Configuration {
    name: "replace-two",
    purpose: "either of two concurrent replacements is finished during a write, on four segments \
        plus two spares",
    quorums: SMALL,
    joining: 2,
    gossip: false,
    steps: &[replace(3, 4), replace(2, 5), FINISH, FINISH_NEWER],
    steps_scripted: 2,
    steps_max: 3,
    roles: &[0, 0, 1, DOWN, 2, 3],
    script: &[
        step(0),
        install(0, 0b11_0111),
        install(0, 0b11_0111),
        step(1),
        install(0, 0b11_0111),
        install(0, 0b11_0111),
    ],
    ..Configuration::EMPTY
};
