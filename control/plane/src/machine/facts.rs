//! What a machine knows: its configuration, the metadata and its probes.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use super::DatabaseId;
use crate::healing::Grace;
use crate::register::Voter;

/// What does not change while a supervisor runs.
#[derive(Clone, Debug)]
pub struct Spec {
    /// The name of this machine.
    pub own: String,
    /// The random number of this process.
    pub process: u64,
    /// All machines, in the order of the configuration.
    pub machines: Vec<MachineSpec>,
    /// Whether a cluster's only machine has a second writer.
    pub has_standby: bool,
    /// Whether the writers run PostgreSQL.
    pub has_postgres: bool,
    /// When a node is replaced.
    pub grace: Grace,
    /// Whether the main database's first writer fences any active one.
    pub takes_over: bool,
    /// Whether the writers wait for [`Order::Release`](super::Order::Release).
    pub withholds_writers: bool,
}

/// A machine of the cluster.
#[derive(Clone, Debug)]
pub struct MachineSpec {
    /// Its name.
    pub name: String,
    /// The zones whose nodes it may run.
    pub zones: Vec<String>,
    /// How many nodes it is meant to have.
    pub nodes: usize,
    /// Whether it may run the primary.
    pub is_writer: bool,
    /// Among writers, the lowest number is promoted first.
    pub priority: u8,
}

impl Spec {
    /// Returns whether the cluster has no other machine.
    #[must_use]
    pub const fn is_alone(&self) -> bool {
        self.machines.len() == 1
    }

    pub(super) fn is_writer(&self) -> bool {
        self.machine(&self.own).is_some_and(|own| own.is_writer)
    }

    pub(super) fn machine(&self, name: &str) -> Option<&MachineSpec> {
        self.machines.iter().find(|machine| machine.name == name)
    }
}

/// The part of the cluster metadata that decisions depend on.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct ClusterState {
    /// The storage nodes.
    pub nodes: Vec<NodeState>,
    /// The databases, which share them.
    pub databases: BTreeMap<DatabaseId, DatabaseState>,
    /// The operations that have no result yet.
    pub operations: Vec<OperationState>,
    /// Whether automatic repair is paused.
    pub is_paused: bool,
}

/// What a database is meant to run.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct DatabaseState {
    /// Its read replicas.
    pub replicas: Vec<ReplicaState>,
    /// Whether no machine is to run it.
    pub is_halted: bool,
}

/// A running operation.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct OperationState {
    /// Its ID.
    pub id: String,
    /// The database whose primary's machine takes it over.
    pub database: DatabaseId,
    /// The machine that runs it.
    pub machine: String,
    /// The random number of the supervisor that does.
    pub process: u64,
}

/// A storage node.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct NodeState {
    /// Its name.
    pub name: String,
    /// That of its machine.
    pub machine: String,
    /// Its zone.
    pub zone: String,
    /// Its position in the first protection group.
    pub position: usize,
    /// It changes whenever a node of this name needs a new process.
    pub revision: u64,
    /// The ID of the only directory that it may run on.
    pub disk: Voter,
    /// Whether it is one of the six, and no replacement that is joining.
    pub is_voter: bool,
    /// Whether it belongs on another machine.
    pub must_leave: bool,
}

/// A read replica.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ReplicaState {
    /// Its name.
    pub name: String,
    /// That of its machine.
    pub machine: String,
}

/// The PostgreSQL server of a writer. The highest is the primary.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub struct ServerState {
    /// The epoch in which its writer has last opened the volume.
    pub epoch: u64,
    /// Whether it accepts connections.
    pub is_open: bool,
}

/// What is known of the postmaster of a machine's writer.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Postmaster {
    /// Whether there is one that is not suspended.
    pub is_running: bool,
    /// Whether it ignores a connection.
    pub is_hung: bool,
    /// Whether the writer has published why the server is not open.
    pub has_problem: bool,
    /// Whether an operation is running that handles a failed start itself.
    pub is_attended: bool,
}

/// What a machine has measured of itself.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Probes {
    /// The machines with whose memory it has compared its disks, once it has read those.
    pub checked: Option<BTreeSet<String>>,
    /// Whether the files that its processes read have been written.
    pub has_files: bool,
    /// Whether its data belongs to a founding.
    pub has_data: bool,
    /// The IDs of its usable node directories, by name. They are no older than `checked`.
    pub disks: BTreeMap<String, Voter>,
    /// The nodes that a process other than its supervisor's runs.
    pub elsewhere: Vec<String>,
    /// For how long a write to its data directory has not completed.
    pub disk_wait: Duration,
    /// Whether an effect on a process would have to wait.
    pub is_driver_stalled: bool,
    /// Whether a node's disk is full.
    pub is_disk_full: bool,
    /// Whether its runtime directory has no room for the sockets of a server.
    pub is_runtime_full: bool,
    /// Whether it runs a repair.
    pub is_repairing: bool,
    /// What it has measured of each database.
    pub databases: BTreeMap<DatabaseId, DatabaseProbes>,
}

/// What a machine has measured of one database.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct DatabaseProbes {
    /// Whether it lacks something that the database needs.
    pub is_incompatible: bool,
    /// Whether a replica here would miss rows that the primary finds.
    pub forbids_replicas: bool,
    /// The machine to which it is about to hand over the primary.
    pub successor: Option<String>,
    /// Its writer that has opened the volume last, and that writer's server.
    pub server: Option<(&'static str, ServerState)>,
    /// That server's postmaster.
    pub postmaster: Postmaster,
    /// The highest server, on any machine, that its endpoints know.
    pub routed: Option<ServerState>,
}
