//! What a machine knows: its configuration, the metadata, its probes and the others' reports.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use super::WRITER;
use crate::healing::{Grace, Trouble};
use crate::register::Voter;
use crate::standby::WriterState;
use crate::tenure::Fitness;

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
    /// Whether the first writer fences any active one.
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

    pub(super) fn machine(&self, name: &str) -> Option<&MachineSpec> {
        self.machines.iter().find(|machine| machine.name == name)
    }
}

/// The part of the cluster metadata that decisions depend on.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct ClusterState {
    /// The storage nodes.
    pub nodes: Vec<NodeState>,
    /// The read replicas.
    pub replicas: Vec<ReplicaState>,
    /// Whether no machine is to run PostgreSQL.
    pub is_halted: bool,
    /// Whether automatic repair is paused.
    pub is_paused: bool,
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
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Probes {
    /// Whether the reachable machines have been asked about its identity and its disks.
    pub is_admitted: bool,
    /// Whether the files that its processes read have been written.
    pub has_files: bool,
    /// Whether its data belongs to a founding.
    pub has_data: bool,
    /// The IDs of its usable node directories, by name.
    pub disks: BTreeMap<String, Voter>,
    /// The nodes that a process other than its supervisor's runs.
    pub elsewhere: Vec<String>,
    /// For how long a write to its data directory has not completed.
    pub disk_wait: Duration,
    /// Whether an effect on a process would have to wait.
    pub is_driver_stalled: bool,
    /// Whether a node's disk is full.
    pub is_disk_full: bool,
    /// Whether its runtime directory has no room for the state files of a server.
    pub is_runtime_full: bool,
    /// Whether it lacks something that the database needs.
    pub is_incompatible: bool,
    /// Whether a replica here would miss rows that the primary finds.
    pub forbids_replicas: bool,
    /// Whether it runs a repair.
    pub is_repairing: bool,
    /// The machine to which it is about to hand over the primary.
    pub successor: Option<String>,
    /// The slot of its writer that has opened the volume last.
    pub writer: &'static str,
    /// That writer's server.
    pub server: Option<ServerState>,
    /// That server's postmaster.
    pub postmaster: Postmaster,
    /// The highest server, on any machine, that its endpoints know.
    pub routed: Option<ServerState>,
}

impl Default for Probes {
    fn default() -> Self {
        Self {
            is_admitted: false,
            has_files: false,
            has_data: false,
            disks: BTreeMap::new(),
            elsewhere: Vec::new(),
            disk_wait: Duration::ZERO,
            is_driver_stalled: false,
            is_disk_full: false,
            is_runtime_full: false,
            is_incompatible: false,
            forbids_replicas: false,
            is_repairing: false,
            successor: None,
            writer: WRITER,
            server: None,
            postmaster: Postmaster::default(),
            routed: None,
        }
    }
}

/// What a machine publishes. Machines of adjacent versions exchange it, so every field has a
/// default, which is that of a healthy machine.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct MachineReport {
    /// The random number of its supervisor.
    pub process: u64,
    /// Those of the supervisors that it reaches, by machine.
    pub processes: BTreeMap<String, u64>,
    /// The machines that it cannot reach.
    pub unreachable: BTreeSet<String>,
    /// Whether its data belongs to a founding.
    pub has_data: bool,
    /// The IDs of its usable node directories, by name.
    pub disks: BTreeMap<String, Voter>,
    /// What is wrong with its nodes.
    pub troubles: BTreeMap<String, Trouble>,
    /// The state of its writer.
    pub writer: WriterState,
    /// That writer's server.
    pub server: Option<ServerState>,
    /// The epoch and the machine of the active writer, if it reaches that.
    pub primary: Option<(u64, String)>,
    /// The machine to which it is about to hand over the primary.
    pub successor: Option<String>,
    /// Whether it is starting its cluster, so that nothing is repaired or taken over yet.
    pub is_starting: bool,
    /// Whether it is shutting down.
    pub is_leaving: bool,
    /// Whether it runs a repair. The metadata has that only while it has a quorum.
    pub is_repairing: bool,
    /// The nodes that count as lost if its repair waits for them.
    pub abandoned: Vec<String>,
    /// Whether PostgreSQL has recently failed to start there.
    pub has_failed: bool,
    /// Whether it has not started there since it last failed to.
    pub last_start_failed: bool,
    /// Whether none of the machines that it reaches can connect to it.
    pub is_unreachable: bool,
    /// Whether the nodes that it reaches may be a quorum of another founding.
    pub is_outnumbered: bool,
    /// Whether its runtime directory has no room for the state files of a server.
    pub is_runtime_full: bool,
    /// Whether it lacks something that the database needs.
    pub is_incompatible: bool,
    /// Whether the machines that it reaches have no write quorum of disks.
    pub lacks_quorum: bool,
    /// Whether a node's disk is full.
    pub is_disk_full: bool,
    /// Whether its last write to its data directory has taken unusually long so far.
    pub is_disk_slow: bool,
    /// Whether it answers no request until that write completes.
    pub has_withdrawn: bool,
    /// Why its endpoints do not lead to the primary.
    pub cut_off: Option<String>,
}

impl MachineReport {
    /// Returns how well the machine would run the primary.
    #[must_use]
    pub const fn fitness(&self) -> Fitness {
        if self.has_failed || self.is_unreachable || self.is_runtime_full {
            Fitness::Failed
        } else if self.is_incompatible {
            Fitness::Incompatible
        } else {
            Fitness::Fit
        }
    }
}

/// What one machine hears of another.
#[derive(Clone, Debug, Eq, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "nearly all are reports")]
pub enum Contact {
    /// Nothing.
    Silent,
    /// That it runs with the data of another founding.
    Foreign,
    /// Its report.
    Reachable(MachineReport),
}
