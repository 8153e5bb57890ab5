//! Chooses the zone and the machine of a replacement node.

use alloc::string::String;
use core::cmp::Reverse;

use super::{MachineSpec, NodeState, View};
use crate::{PlaneBug, Seeded};

const NODES_PER_ZONE: usize = 2;

/// No machine of this zone is reachable.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct NoRoom(pub String);

impl View {
    /// Returns the zone of the node at `position`, unless that has two others. A repair by version
    /// 0.1.0 could put a third node there, or give one of a local cluster no zone.
    #[must_use]
    pub fn successor_zone(&self, position: usize) -> Option<&str> {
        let old = self.nodes().find(|node| node.position == position)?;
        let voters = self.nodes().filter(|node| node.is_voter && node.zone == old.zone);
        let is_known = self.spec.machines.iter().any(|machine| machine.zones.contains(&old.zone));
        (voters.count() <= NODES_PER_ZONE && (is_known || !self.spec.is_alone()))
            .then_some(&old.zone)
    }

    /// Returns the machine and the zone for the successor of the node at position `old`. The
    /// machine on which an earlier successor has `failed` is avoided.
    pub fn place(
        &self,
        bug: Seeded,
        old: usize,
        failed: Option<&str>,
    ) -> Result<(&str, &str), NoRoom> {
        let others = || self.nodes().filter(|node| node.position != old && !self.is_lost(node));
        let zones = self.spec.machines.iter().flat_map(|machine| &machine.zones);
        let count = |zone: &&String| others().filter(|node| node.zone == **zone).count();
        let emptiest = || zones.min_by_key(count).map_or("", String::as_str);
        let zone = self.successor_zone(old).unwrap_or_else(emptiest);
        let old: Option<&NodeState> = self.nodes().find(|node| node.position == old);
        let rank = |machine: &MachineSpec| {
            let report = self.report(&machine.name).filter(|report| !report.is_leaving)?;
            // Whatever makes a node crash may be its machine's fault.
            let is_failing = old.is_some_and(|node| report.troubles.contains_key(&node.name));
            let hosted = others().filter(|node| node.machine == machine.name).count();
            let room = (machine.nodes.saturating_sub(hosted), Reverse(hosted));
            Some((!report.is_disk_full, failed != Some(&machine.name), !is_failing, room))
        };
        let is_in_zone = |machine: &&MachineSpec| {
            machine.zones.iter().any(|own| own == zone) || bug == Some(PlaneBug::ZoneIgnored)
        };
        let candidates = self.spec.machines.iter().filter(is_in_zone);
        let ranked = candidates.filter_map(|machine| Some((rank(machine)?, &*machine.name)));
        let best = ranked.max_by_key(|(rank, _)| *rank);
        best.map(|(_, machine)| (machine, zone)).ok_or_else(|| NoRoom(zone.into()))
    }
}
