//! The cluster as one machine sees it.

use alloc::collections::BTreeMap;
use alloc::string::String;

use super::{
    ClusterState, Contact, DatabaseId, DatabaseState, MachineReport, NodeState, ReplicaState, Spec,
};
use crate::Seeded;
use crate::founding::Census;
use crate::healing::Trouble;

/// A snapshot of what one machine knows about all.
#[derive(Clone, Debug)]
pub struct View {
    /// The configuration.
    pub spec: Spec,
    /// The metadata, once it is known.
    pub cluster: Option<ClusterState>,
    /// The machine's own report.
    pub own: MachineReport,
    /// The other machines, by name. One that is missing is silent.
    pub peers: BTreeMap<String, Contact>,
}

/// Returns whether the `others` find another process than `process` under the machine's `name`, and
/// none finds this one. That is also so for a moment after a restart. Until the machine
/// `is_admitted`, one of them is enough, because they may have different addresses for it.
pub fn is_disputed<'a>(
    name: &str,
    process: u64,
    is_admitted: bool,
    others: impl Iterator<Item = &'a MachineReport> + Clone,
) -> bool {
    let mut found = others.filter_map(|report| report.processes.get(name));
    let is_other = |found: &u64| *found != process;
    found.clone().any(is_other) && (!is_admitted || found.all(is_other))
}

impl View {
    /// Returns the other machines that are reachable.
    pub(super) fn others(&self) -> impl Iterator<Item = (&str, &MachineReport)> + Clone {
        self.peers.keys().filter_map(|name| Some((&**name, self.report(name)?)))
    }

    pub(super) fn reports(&self) -> impl Iterator<Item = &MachineReport> + Clone {
        self.others().map(|(_, report)| report)
    }

    /// Returns the report of a machine, if it is this one or is reachable.
    pub(super) fn report(&self, name: &str) -> Option<&MachineReport> {
        match self.peers.get(name) {
            Some(Contact::Reachable(report)) => Some(report),
            Some(Contact::Silent | Contact::Foreign) | None => {
                (name == self.spec.own).then_some(&self.own)
            }
        }
    }

    pub(super) fn is_disputed(&self) -> bool {
        is_disputed(&self.spec.own, self.spec.process, self.own.is_admitted, self.reports())
    }

    pub(super) fn is_reachable(&self, name: &str) -> bool {
        self.report(name).is_some()
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = &NodeState> + Clone {
        self.cluster.iter().flat_map(|cluster| &cluster.nodes)
    }

    fn database(&self, id: &DatabaseId) -> Option<&DatabaseState> {
        self.cluster.as_ref()?.databases.get(id)
    }

    pub(super) fn replicas(
        &self,
        id: &DatabaseId,
    ) -> impl Iterator<Item = &ReplicaState> + use<'_> {
        self.database(id).into_iter().flat_map(|database| &database.replicas)
    }

    pub(super) fn is_halted(&self, id: &DatabaseId) -> bool {
        self.database(id).is_some_and(|database| database.is_halted)
    }

    /// Returns whether the machine of `node` is reachable, and does not have the node's disk. A
    /// cluster's only machine finds that out when it starts the node.
    #[must_use]
    pub fn is_lost(&self, node: &NodeState) -> bool {
        self.report(&node.machine).is_some_and(|report| match self.spec.is_alone() {
            true => report.troubles.get(&node.name) == Some(&Trouble::DiskLost),
            false => report.disks.get(&node.name) != Some(&node.disk),
        })
    }

    /// Returns whether at most half of the nodes are on reachable machines, and `count`.
    pub(super) fn lacks_majority(&self, counts: impl Fn(&NodeState) -> bool) -> bool {
        let voters = self.nodes().filter(|node| node.is_voter);
        let near = voters.clone().filter(|node| self.is_reachable(&node.machine) && counts(node));
        2 * near.count() <= voters.count()
    }

    /// Returns whether the nodes that this machine reaches may be a quorum of another founding.
    #[must_use]
    pub fn is_outnumbered(&self, bug: Seeded) -> bool {
        let mut census = Census::default();
        for node in self.nodes().filter(|node| node.is_voter) {
            if self.peers.get(&node.machine) == Some(&Contact::Foreign) {
                census.foreign += 1;
            } else if self.is_reachable(&node.machine) {
                census.own += 1;
            } else {
                census.silent += 1;
            }
        }
        census.is_outnumbered(bug)
    }
}
