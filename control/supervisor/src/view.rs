//! The configuration, the metadata and the reports, as the decisions in `quorate_plane` take them.

use quorate_api::operation::{Record, State};
use quorate_plane::machine::{
    ClusterState, DatabaseId, DatabaseState, MachineSpec, NodeState, OperationState, ReplicaState,
    Spec, View,
};
use quorate_volume::cluster_file::NAMES;

use crate::config::{ClusterConfig, Machine};
use crate::context::Context;
use crate::metadata::{Metadata, Node, Replica};
use crate::stored;

impl Metadata {
    pub(crate) fn state(&self, config: &ClusterConfig) -> ClusterState {
        let node = |node: &Node| NodeState {
            name: node.name.clone(),
            machine: node.machine.clone(),
            zone: node.zone.clone(),
            position: node.position,
            // A replacement may have the name of a lost node whose directory was removed.
            revision: u64::from(node.revision) << 40
                | stored::disk(node.position, node.incarnation),
            disk: node.disk,
            is_voter: node.is_voter,
            must_leave: self.misplaced().any(|misplaced| misplaced == node),
        };
        let replica = |Replica { name, machine, .. }: &Replica| ReplicaState {
            name: name.clone(),
            machine: machine.clone(),
        };
        let operation = |record: &Record| OperationState {
            id: record.operation.id.clone(),
            database: record.database().clone(),
            machine: record.operation.machine.clone(),
            process: record.process,
        };
        let running = self.operations.iter().filter(|it| it.operation.state == State::Running);
        let main = DatabaseState {
            replicas: self.replicas.iter().map(replica).collect(),
            is_halted: self.halt(config).is_some(),
        };
        ClusterState {
            nodes: self.nodes.iter().map(node).collect(),
            databases: [(DatabaseId::MAIN, main)].into(),
            operations: running.map(operation).collect(),
            is_paused: self.repairs_paused,
        }
    }
}

impl Context {
    pub(crate) fn spec(&self) -> Spec {
        let config = &self.config;
        let zones = |machine: &Machine| match config.is_alone() {
            true => NAMES.iter().map(|(_, zone)| zone.to_string()).collect(),
            false if machine.nodes > 0 || config.repair.spares.contains(&machine.name) => {
                vec![machine.zone.clone()]
            }
            false => Vec::new(),
        };
        let machine = |machine: &Machine| MachineSpec {
            name: machine.name.clone(),
            zones: zones(machine),
            nodes: machine.nodes,
            is_writer: machine.is_writer,
            priority: machine.priority,
        };
        Spec {
            own: self.own.name.clone(),
            process: self.process,
            machines: config.machines.iter().map(machine).collect(),
            has_standby: config.standby_port.is_some(),
            has_postgres: config.has_postgres,
            grace: config.repair.grace,
            takes_over: false,
            withholds_writers: false,
        }
    }

    /// Returns the cluster as this machine sees it now.
    pub(crate) fn view(&self) -> View {
        View {
            spec: self.spec(),
            cluster: self.store.chosen().map(|entry| entry.value.state(&self.config)),
            own: self.published.report(),
            peers: self.peers.iter().map(|peer| (peer.name.clone(), peer.contact())).collect(),
        }
    }

    /// Returns whether the machine of the node `name` is reachable, and does not have its disk.
    pub(crate) fn is_lost(&self, name: &str) -> bool {
        let view = self.view();
        let mut nodes = view.cluster.iter().flat_map(|cluster| &cluster.nodes);
        nodes.any(|node| node.name == name && view.is_lost(node))
    }
}
