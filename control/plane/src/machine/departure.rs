//! When a machine shuts down, and what it waits for then.

use alloc::vec::Vec;
use core::time::Duration;

use super::{Effect, Machine, MachineReport, Streak};
use crate::PlaneBug;

/// How long the other machines may take to learn that this one is shutting down.
const NOTICE_TIME: Duration = Duration::from_millis(300);

/// How long it waits for them to check what they lack.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(15);

/// How long the storage nodes wait for the stalled shutdown of a primary on another machine.
const LINGER_MAX: Duration = Duration::from_secs(60);

/// How long the other machines may take to find this process in place of its predecessor.
const DISPUTED_MAX: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Departure {
    /// The time since the shutdown began, up to [`PREPARE_TIMEOUT`].
    age: Duration,
    is_prepared: bool,
    /// For how long the primary's shutdown has made no progress. It stays at [`LINGER_MAX`].
    stalled: Duration,
    disputed: Streak,
    is_duplicate: bool,
}

impl Departure {
    pub(super) fn pass(&mut self, elapsed: Duration) {
        self.age = (self.age + elapsed).min(PREPARE_TIMEOUT);
        self.stalled = (self.stalled + elapsed).min(LINGER_MAX);
    }

    pub(super) const fn set_prepared(&mut self) {
        self.is_prepared = true;
    }

    pub(super) fn note_progress(&mut self) {
        if self.stalled < LINGER_MAX {
            self.stalled = Duration::ZERO;
        }
    }

    pub(super) const fn is_duplicate(&self) -> bool {
        self.is_duplicate
    }
}

impl Machine {
    pub(super) fn depart(&mut self, is_duplicate: bool, effects: &mut Vec<Effect>) {
        if !core::mem::replace(&mut self.view.own.is_leaving, true) {
            self.departure.is_duplicate = is_duplicate;
            effects.push(Effect::Depart);
        }
    }

    /// Returns whether the processes are to stop now.
    pub(super) fn advance_departure(
        &mut self,
        elapsed: Duration,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let Self { view, departure, .. } = self;
        if !view.own.is_leaving {
            if departure.disputed.has_lasted(view.is_disputed(), elapsed, DISPUTED_MAX) {
                self.depart(true, effects);
            }
            return false;
        }
        // A mount of the volume needs the nodes for as long as it takes to sync.
        if view.spec.is_alone() {
            return departure.is_prepared;
        }
        departure.age >= if departure.is_prepared { NOTICE_TIME } else { PREPARE_TIMEOUT }
    }

    /// Returns whether the storage nodes are to wait for a primary on another machine.
    pub(super) fn lingers(&self) -> bool {
        let runs_writer =
            |other: &MachineReport| other.databases.values().any(|own| own.writer.is_running());
        self.view.own.is_leaving
            && self.departure.stalled < LINGER_MAX
            && self.view.reports().any(|other| other.is_leaving && runs_writer(other))
            && self.bug != Some(PlaneBug::NodesLeaveFirst)
    }
}
