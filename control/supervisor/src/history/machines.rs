//! The cluster, as the service of the history sees it.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use quorate_backup::{HistoryMachines, HistoryView};
use quorate_decisions::custody::{Placement, Roster, ZONES_MIN};
use quorate_spec::archive::HISTORY;

use crate::config::Machine;
use crate::context::Context;
use crate::metadata::Metadata;

/// The directory of the copy on a machine named `history`, whose writer has the usual one.
const OTHER_DIRECTORY: &str = "history.copy";

pub(super) struct Machines(pub(super) Arc<Context>);

/// Returns where the copies belong: on each machine that has storage nodes, or is to get some.
fn placement(context: &Context, metadata: &Metadata) -> Placement<String> {
    let machines = &context.config.machines;
    let has_node = |machine: &Machine| metadata.nodes.iter().any(|it| it.machine == machine.name);
    let holders = machines.iter().filter(|machine| machine.nodes > 0 || has_node(machine));
    // A local cluster that grows has its commits on one machine too, until a node has moved.
    let node_machines = BTreeSet::from_iter(metadata.nodes.iter().map(|node| &node.machine));
    Placement {
        holders: holders.map(|machine| (machine.name.clone(), machine.zone.clone())).collect(),
        zones: ZONES_MIN.min(node_machines.len()),
    }
}

impl HistoryMachines for Machines {
    fn own(&self) -> &str {
        &self.0.own.name
    }

    fn directory(&self) -> io::Result<PathBuf> {
        if !self.0.is_admitted() {
            return Err(io::Error::other("the machine is starting"));
        }
        let name = if self.own() == HISTORY { OTHER_DIRECTORY } else { HISTORY };
        Ok(self.0.disks.root()?.join(name))
    }

    fn socket(&self, machine: &str) -> PathBuf {
        super::socket(&self.0, machine)
    }

    fn is_reachable(&self, machine: &str) -> bool {
        self.0.is_reachable(machine)
    }

    fn detour(&self, machine: &str) -> Option<String> {
        let mut others = self.0.others().into_iter();
        others
            .find(|state| state.report.processes.contains_key(machine))
            .map(|state| state.name.clone())
    }

    fn lacks_quorum(&self, machine: &str) -> bool {
        self.0.state_of(machine).is_some_and(|state| state.report.lacks_quorum)
    }

    /// Prefers the machine that is the last to become the primary's. One loss then interrupts the
    /// primary or the keeper, but not both.
    fn is_preferred(&self) -> bool {
        let Some(HistoryView { placement, .. }) = self.view() else { return false };
        let is_able = |machine: &&Machine| {
            placement.holders.contains_key(&machine.name)
                && self.0.state_of(&machine.name).is_some_and(|state| {
                    let report = &state.report;
                    state.condition.can_copy_history && !report.lacks_quorum && !report.is_leaving
                })
        };
        let able = self.0.config.machines.iter().filter(is_able);
        let last = able.clone().max_by_key(|it| (!it.is_writer, it.priority, &it.name));
        placement.is_met_by(able.map(|machine| &machine.name))
            && last.is_some_and(|machine| machine.name == self.own())
    }

    fn view(&self) -> Option<HistoryView> {
        let context = &*self.0;
        let entry = context.store.chosen().filter(|_| context.is_admitted())?;
        Some(HistoryView {
            founding: entry.value.founding?,
            roster: entry.value.roster(),
            placement: placement(context, &entry.value),
            machines: context.config.machines.iter().map(|it| it.name.clone()).collect(),
        })
    }

    fn update(&self, change: &dyn Fn(&mut Roster<String>)) -> io::Result<Roster<String>> {
        let roster_of = |metadata: &Metadata| {
            metadata.roster().unwrap_or_else(|| Roster::new(self.own().to_owned()))
        };
        let updated = self.0.update(&|metadata| {
            let mut roster = roster_of(metadata);
            change(&mut roster);
            metadata.set_roster(roster);
        });
        updated.map(|metadata| roster_of(&metadata)).map_err(io::Error::other)
    }
}
