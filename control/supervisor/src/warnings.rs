//! The faults of all machines that the status of the volume does not show.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_runtime::clock::{Timestamp, since_boot};
use quorate_spec::free_space;
use quorate_spec::reports::MachineFindings;

use crate::context::Context;
use crate::peers::MachineState;
use crate::{compatibility, history};

/// How long the settings of machines may differ in the same way, between two steps of a rolling
/// restart.
const DRIFT_AFTER: Duration = Duration::from_secs(120);

/// Collects them for the status.
#[derive(Debug, Default)]
pub(crate) struct Warnings {
    /// Since when each other machine has had other settings.
    drift: BTreeMap<String, Timestamp>,
}

impl Warnings {
    pub(crate) fn publish(&mut self, context: &Context) {
        let machines = context.config.machines.iter();
        let states = Vec::from_iter(machines.filter_map(|machine| context.state_of(&machine.name)));
        let free = states.iter().flat_map(|state| state.condition.free_space.clone()).collect();
        let history = history::status(context);
        let mut all: Vec<String> =
            context.expected_peers().filter_map(|peer| peer.warning()).collect();
        all.extend(states.iter().filter_map(|state| self.lasting_drift(context, state)));
        all.extend(history.iter().filter_map(|status| status.warning.clone()));
        let misplaced = context.store.chosen().map_or(0, |entry| entry.value.misplaced().count());
        if misplaced > 0 {
            all.push(format!("{misplaced} of the copies have yet to move to other machines"));
        }
        all.extend(states.iter().flat_map(|state| of_machine(context, state)));
        context.board.set_findings(MachineFindings {
            warnings: all,
            history: history.map(|status| status.line),
            free_bytes: free_space::of_quorum(free),
        });
    }

    fn lasting_drift(&mut self, context: &Context, other: &MachineState) -> Option<String> {
        let Some(keys) = context.condition.lock().settings.differences(&other.condition.settings)
        else {
            self.drift.remove(&other.name);
            return None;
        };
        let since = *self.drift.entry(other.name.clone()).or_insert_with(since_boot);
        (since_boot().since(since) >= DRIFT_AFTER).then(|| {
            format!(
                "quorate.toml on `{}` and on `{}` differs in {keys}",
                context.own.name, other.name
            )
        })
    }
}

fn of_machine(context: &Context, state: &MachineState) -> Vec<String> {
    let MachineState { name, condition, report, .. } = state;
    let mut warnings = condition.disk_warnings.clone();
    warnings.extend(condition.expiry.iter().map(|expiry| format!("on `{name}`, {expiry}")));
    if condition.is_disk_full() {
        warnings.push(format!("the data disk of `{name}` is full"));
    }
    if report.is_runtime_full {
        warnings.push(format!("`{name}` cannot start a server: its runtime directory is full"));
    }
    let what = if condition.sorts_differently { "the primary or a replica" } else { "the primary" };
    if condition.incompatibility.is_none() && compatibility::forbids_replicas(context, name) {
        warnings.push(format!(
            "`{name}` cannot run a replica: its glibc or ICU differs from the primary's"
        ));
    }
    let incompatibility = condition.incompatibility.iter();
    warnings.extend(incompatibility.map(|why| format!("`{name}` cannot run {what}: {why}")));
    warnings
        .extend(report.main().cut_off.iter().map(|why| format!("`{name}` refuses clients: {why}")));
    warnings
}
