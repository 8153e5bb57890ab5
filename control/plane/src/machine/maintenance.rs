//! The periodic work on the cluster metadata, including the takeover of operations whose
//! supervisors are lost. It may wait for other machines, so one round runs at a time.

use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;

use super::{Effect, Machine, OperationState, Streak};
use crate::PlaneBug;

/// The pause between two rounds.
const INTERVAL: Duration = Duration::from_millis(500);

/// How long an update may be accepted but not known to be chosen, before this machine finishes it.
const UNFINISHED_MAX: Duration = Duration::from_secs(5);

/// How long a running node's log must be missing. Its directory may just be moved with it.
const MISSING_LOG_AFTER: Duration = Duration::from_secs(1);

/// A part of a round of maintenance.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Chore {
    /// Complete an update whose proposer has failed, so that all machines agree on its outcome.
    FinishUpdate,
    /// Create the machine's first disks, and the metadata once all six exist.
    Found,
    /// Add to the metadata what only this machine knows, and write its directory.
    Share,
    /// Take this operation over, unless it has another supervisor by now, or runs here.
    Adopt(OperationState),
}

/// What a round of maintenance has found on the machine's disks.
#[derive(Clone, Debug, Default)]
pub struct Findings {
    /// Whether a voter has accepted an update that is not known to be chosen.
    pub has_unfinished_update: bool,
    /// A running node whose log is gone.
    pub missing_log: Option<String>,
}

#[derive(Clone, Debug)]
pub(super) struct Maintenance {
    is_running: bool,
    /// The time since the last round has ended.
    since: Duration,
    unfinished: Streak,
    must_finish: bool,
    missing_log: Streak,
    /// The node to stop for that. The decision waits for the exits that arrive in the same round.
    must_stop: Option<String>,
}

impl Default for Maintenance {
    fn default() -> Self {
        let (unfinished, must_finish, missing_log, must_stop) = Default::default();
        Self { is_running: false, since: INTERVAL, unfinished, must_finish, missing_log, must_stop }
    }
}

impl Machine {
    pub(super) fn maintain(&mut self, elapsed: Duration, effects: &mut Vec<Effect>) {
        if let Some(node) = self.maintenance.must_stop.take() {
            self.stop_without_log(node, effects);
        }
        let own = &mut self.maintenance;
        own.since = own.since.saturating_add(elapsed);
        if own.is_running || own.since < INTERVAL || !self.view.own.is_admitted {
            return;
        }
        own.is_running = true;
        let finish = core::mem::take(&mut own.must_finish).then_some(Chore::FinishUpdate);
        let chores = self.view.cluster.as_ref().map_or(vec![Chore::Found], |cluster| {
            let orphans = cluster.operations.iter().filter(|operation| self.inherits(operation));
            [Chore::Share].into_iter().chain(orphans.cloned().map(Chore::Adopt)).collect()
        });
        effects.push(Effect::Maintain(finish.into_iter().chain(chores).collect()));
    }

    /// Returns whether `operation` is this machine's to end. That needs its database's writer.
    fn inherits(&self, operation: &OperationState) -> bool {
        let view = &self.view;
        let Some(database) = self.databases.get(&operation.database) else { return false };
        let is_halted = view.is_halted(&database.id) && self.bug != Some(PlaneBug::HaltedOrphans);
        let report = view.report(&operation.machine);
        let is_lost = report.is_none_or(|report| {
            report.process != operation.process && self.bug != Some(PlaneBug::RestartUnnoticed)
        });
        // Its own record has no task if the entry seemed to fail.
        !view.own.is_starting
            && (database.is_in_charge(view) || is_halted)
            && (is_lost || operation.process == view.spec.process)
    }

    pub(super) fn maintained(&mut self, findings: Findings) {
        let Findings { has_unfinished_update, missing_log } = findings;
        let own = &mut self.maintenance;
        let elapsed = core::mem::take(&mut own.since);
        own.is_running = false;
        own.must_finish = own.unfinished.has_lapsed(has_unfinished_update, elapsed, UNFINISHED_MAX);
        let is_gone = own.missing_log.has_lapsed(missing_log.is_some(), elapsed, MISSING_LOG_AFTER);
        own.must_stop = missing_log.filter(|_| is_gone);
    }
}
