//! What machines tell each other.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::{DatabaseId, ServerState};
use crate::healing::Trouble;
use crate::register::Voter;
use crate::standby::WriterState;
use crate::tenure::Fitness;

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
    /// Whether the others have checked its identity and its disks. It neither votes nor starts a
    /// process before.
    pub is_admitted: bool,
    /// Whether its data belongs to a founding.
    pub has_data: bool,
    /// The IDs of its usable node directories, by name.
    pub disks: BTreeMap<String, Voter>,
    /// What is wrong with its nodes.
    pub troubles: BTreeMap<String, Trouble>,
    /// Whether it is starting its cluster, so that nothing is repaired or taken over yet.
    pub is_starting: bool,
    /// Whether it is shutting down.
    pub is_leaving: bool,
    /// Whether it runs a repair. The metadata has that only while it has a quorum.
    pub is_repairing: bool,
    /// The nodes that count as lost if its repair waits for them.
    pub abandoned: Vec<String>,
    /// Whether none of the machines that it reaches can connect to it.
    pub is_unreachable: bool,
    /// Whether the nodes that it reaches may be a quorum of another founding.
    pub is_outnumbered: bool,
    /// Whether its runtime directory has no room for the sockets of a server.
    pub is_runtime_full: bool,
    /// Whether the machines that it reaches have no write quorum of disks.
    pub lacks_quorum: bool,
    /// Whether a node's disk is full.
    pub is_disk_full: bool,
    /// Whether its last write to its data directory has taken unusually long so far.
    pub is_disk_slow: bool,
    /// Whether it answers no request until that write completes.
    pub has_withdrawn: bool,
    /// Its share of each database.
    pub databases: BTreeMap<DatabaseId, DatabaseReport>,
}

/// What a machine publishes about one database.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct DatabaseReport {
    /// The state of its writer.
    pub writer: WriterState,
    /// That writer's server.
    pub server: Option<ServerState>,
    /// The epoch and the machine of the active writer, if it reaches that.
    pub primary: Option<(u64, String)>,
    /// The machine to which it is about to hand over the primary.
    pub successor: Option<String>,
    /// Whether PostgreSQL has recently failed to start there.
    pub has_failed: bool,
    /// Whether it has not started there since it last failed to.
    pub last_start_failed: bool,
    /// Whether it lacks something that the database needs.
    pub is_incompatible: bool,
    /// Why its endpoints do not lead to the primary.
    pub cut_off: Option<String>,
}

/// That of a machine that does not know the database yet.
static UNKNOWN: DatabaseReport = DatabaseReport {
    writer: WriterState::Unavailable,
    server: None,
    primary: None,
    successor: None,
    has_failed: false,
    last_start_failed: false,
    is_incompatible: false,
    cut_off: None,
};

impl MachineReport {
    /// Returns its share of the database `id`.
    #[must_use]
    pub fn database(&self, id: &DatabaseId) -> &DatabaseReport {
        self.databases.get(id).unwrap_or(&UNKNOWN)
    }

    /// Returns that of the main database.
    #[must_use]
    pub fn main(&self) -> &DatabaseReport {
        self.database(&DatabaseId::MAIN)
    }

    /// Returns how well the machine would run the primary of the database `id`.
    #[must_use]
    pub fn fitness(&self, id: &DatabaseId) -> Fitness {
        let database = self.database(id);
        if database.has_failed || self.is_unreachable || self.is_runtime_full {
            Fitness::Failed
        } else if database.is_incompatible {
            Fitness::Incompatible
        } else {
            Fitness::Fit
        }
    }
}

/// What one machine hears of another.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Contact {
    /// Nothing.
    Silent,
    /// That it runs with the data of another founding.
    Foreign,
    /// Its report.
    Reachable(MachineReport),
}
