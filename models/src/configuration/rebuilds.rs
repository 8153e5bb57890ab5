//! Forced rebuilds in which the disks that were declared lost keep their data, and can return.

use quorate_core::era::ERA_EPOCHS;

use super::list::SMALL;
use super::scripts::{FINISH, install, replace, step};
use super::{Configuration, DOWN, Scripted};

impl Configuration {
    /// Returns whether the operator forces the writer `index` to open.
    pub(crate) fn is_forced(&self, index: u8) -> bool {
        let first = self.first_forced + u8::from(self.forced_tie);
        (first..self.first_forced + self.forced_writers).contains(&index)
    }

    /// Returns the epoch counter of the writer `index`. Each forced writer starts an era.
    pub(super) fn counter(&self, index: u8) -> u64 {
        match (index + 1).saturating_sub(self.first_forced).min(self.forced_writers) {
            0 => u64::from(index) + 1,
            _ if self.forced_tie => ERA_EPOCHS,
            eras => u64::from(eras) * ERA_EPOCHS + u64::from(index + 1 - self.first_forced - eras),
        }
    }
}

/// Of four segments (W=3, R=2), C and D are declared lost.
const TWO_DECLARED_LOST: Configuration = Configuration {
    quorums: SMALL,
    epochs: 3,
    forced: 0b1100,
    forced_writers: 1,
    roles: &[0, 0, 1, 1],
    ..Configuration::EMPTY
};

pub(super) const FORCED_RETURN: Configuration = Configuration {
    name: "forced-return",
    purpose: "disks that were declared lost return at any time, with a strict read and another \
        recovery, on four segments",
    strict_reads: 1,
    ..TWO_DECLARED_LOST
};

pub(super) const FORCED_SIX: Configuration = Configuration {
    name: "forced-six",
    purpose: "three of six disks are declared lost and return, and another writer recovers",
    epochs: 3,
    writes: 2,
    seals_stop: true,
    forced: 0b11_1000,
    forced_writers: 1,
    roles: &[0, 0, 0, 1, 1, 1],
    script: &[
        Scripted::Write { writer: 0, mtr: 0 },
        Scripted::Append { writer: 0, to: 0b11_1100 },
        Scripted::Recover,
        Scripted::Seal { writer: 1, to: 0b00_0111 },
    ],
    ..Configuration::EMPTY
};

pub(super) const FORCED_INTERRUPTED: Configuration = Configuration {
    name: "forced-interrupted",
    purpose: "a forced rebuild has reached one survivor when the lost disks return and two writers \
        recover, on four segments",
    epochs: 4,
    gossip: false,
    seals_stop: true,
    script: &[Scripted::Recover, Scripted::Seal { writer: 1, to: 0b0011 }, install(1, 0b0001)],
    ..TWO_DECLARED_LOST
};

pub(super) const FORCED_RETRIED: Configuration = Configuration {
    name: "forced-retried",
    purpose: "the operator repeats a forced rebuild at any point, on four segments",
    forced_writers: 2,
    ..TWO_DECLARED_LOST
};

pub(super) const FORCED_TIE: Configuration = Configuration {
    name: "forced-tie",
    purpose: "an ordinary recovery and a forced rebuild share an epoch counter, on four segments",
    forced_writers: 2,
    forced_tie: true,
    gossip: false,
    ..TWO_DECLARED_LOST
};

/// E is replacing D, and only C has received the step that finishes the change.
pub(super) const FORCED_CHANGE: Configuration = Configuration {
    name: "forced-change",
    purpose: "a disk that is declared lost has a membership step that the survivors may lack, on \
        four segments plus a spare",
    epochs: 2,
    joining: 1,
    gossip: false,
    seals_stop: true,
    steps: &[replace(3, 4), FINISH],
    steps_max: 2,
    forced: 0b0_0110,
    roles: &[0, DOWN, DOWN, 1, 2],
    script: &[step(0), install(0, 0b1_1111), install(0, 0b1_1111), step(1), install(0, 0b0_0100)],
    ..TWO_DECLARED_LOST
};
