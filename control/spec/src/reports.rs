//! What the instances of a cluster report, and how that reaches the supervisor and the commands.
//!
//! An instance has a [`SupervisorLink`] to its machine's supervisor, which keeps the newest reports
//! of all machines on a [`Board`]. Other code gets a snapshot, the [`Reports`].

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_backup::status::ArchiveStatus;
use quorate_plane::machine::DatabaseId;
use quorate_postgres::replica::Waiting;
use quorate_postgres::{SOCKETS, ServerReport, ServerView, State};
use quorate_proxy::Routes;
use quorate_volume::cluster_file::ClusterFile;
use serde::{Deserialize, Serialize};

use crate::instance::InstanceSpec;
use crate::regions::RegionReport;
use crate::{Result, fault, replicas};

mod board;
mod channel;
mod link;
#[cfg(test)]
mod tests;

pub use board::Board;
pub use link::SupervisorLink;

pub(crate) const NO_PRIMARY: &str = "no primary accepts connections. Hint: see `quorate pg status`";

/// The state of an instance: a process that runs PostgreSQL servers. Machines of adjacent versions
/// exchange it, so every field has a default.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
pub struct InstanceReport {
    /// The database that it serves.
    pub database: DatabaseId,
    /// Its server as the active writer, if it has been that.
    pub writer: Option<ServerReport>,
    /// Its servers as a read replica. A replacement starts while its predecessor is running.
    pub replicas: [Option<ServerReport>; 2],
    /// Whether it is a standby writer that is meant to run those.
    pub is_reading_standby: bool,
    /// Whether it is a standby writer whose mirror has yet to get the working sets.
    pub is_warming: bool,
    /// The active writer's archiver.
    pub archive: Option<ArchiveStatus>,
    /// The active writer's region, if the database has several.
    pub region: Option<RegionReport>,
    /// The active writer's copy of a clone or a restore.
    pub copy: CopyReport,
}

/// The progress of a clone or a restore.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct CopyReport {
    /// The percentage of pages that are copied.
    pub percent: Option<u64>,
    /// Their number. One percent of a large volume takes longer than a shutdown waits for progress.
    pub pages: u64,
    /// Why a restore cannot read its backup.
    pub problem: Option<String>,
}

impl CopyReport {
    /// The percentage of a complete copy.
    pub const COMPLETE: u64 = 100;

    /// Returns the percentage while the copy is in progress.
    #[must_use]
    pub fn progress(&self) -> Option<u64> {
        self.percent.filter(|percent| *percent < Self::COMPLETE)
    }
}

/// What a supervisor knows of the machines, and the status of the volume does not show.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct MachineFindings {
    /// Their faults.
    pub warnings: Vec<String>,
    /// Where the backtrack history is, and what has shortened it.
    pub history: Option<String>,
    /// How many bytes a write quorum of their nodes can still store.
    pub free_bytes: Option<u64>,
}

/// A start of the primary after the last one was lost.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Failover {
    /// When it began, in Unix milliseconds.
    pub time_ms: i64,
    /// The writer of the new primary.
    pub writer: String,
    /// Its epoch.
    pub epoch: u64,
}

/// The reports of a database's instances at one moment, as one machine has them.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
pub struct Reports {
    /// That database.
    pub database: DatabaseId,
    /// Its last failovers, oldest first.
    pub failovers: Vec<Failover>,
    /// By the instance's name.
    pub instances: BTreeMap<String, InstanceReport>,
    /// What the instances run with, once the supervisor knows its cluster.
    pub spec: Option<InstanceSpec>,
    /// The supervisor's own findings.
    pub findings: MachineFindings,
    /// Whether the supervisor has not responded, so that nothing is known.
    #[serde(skip)]
    pub is_unknown: bool,
    /// The directory of all mounts and sockets.
    #[serde(skip)]
    runtime: PathBuf,
}

/// A primary that accepts connections, or is paused.
#[derive(Clone, Debug)]
pub struct Primary {
    /// The name of its writer.
    pub writer: String,
    /// Its server.
    pub server: ServerView,
}

/// Returns the socket directory of the server that the instance `name` runs as the active writer.
#[must_use]
pub fn writer_sockets(runtime: &Path, name: &str) -> PathBuf {
    runtime.join(name).join(SOCKETS)
}

fn view(sockets: PathBuf, report: &ServerReport) -> ServerView {
    ServerView { sockets, report: Arc::new(report.clone()) }
}

impl InstanceReport {
    /// Returns the state of its server as the active writer.
    #[must_use]
    pub fn state(&self) -> Option<State> {
        self.writer.as_ref()?.state()
    }

    /// Returns what remains once its process is gone or unreachable.
    #[must_use]
    pub fn closed(mut self) -> Option<Self> {
        (self.replicas, self.is_reading_standby, self.is_warming) = Default::default();
        self.writer.as_mut()?.close();
        Some(self)
    }
}

impl Reports {
    fn without_instances(&self) -> Self {
        Self {
            failovers: self.failovers.clone(),
            database: self.database.clone(),
            instances: BTreeMap::new(),
            spec: self.spec.clone(),
            findings: self.findings.clone(),
            is_unknown: self.is_unknown,
            runtime: self.runtime.clone(),
        }
    }

    /// Returns the instance that has opened the volume last, and its name. Its server is the
    /// primary, whatever frozen or partitioned ones still report.
    #[must_use]
    pub fn active(&self) -> Option<(&str, &InstanceReport)> {
        let writers = self.instances.iter().filter(|(_, instance)| instance.state().is_some());
        writers.max_by_key(|(_, instance)| instance.state()).map(|(name, last)| (&**name, last))
    }

    /// Returns the state of that server.
    #[must_use]
    pub fn state(&self) -> Option<State> {
        self.active()?.1.state()
    }

    /// Returns the state of the last primary of the machine that has the cluster `file`.
    #[must_use]
    pub fn own_state(&self, file: &ClusterFile) -> Option<State> {
        file.writers().filter_map(|writer| self.instances.get(&writer.name)?.state()).max()
    }

    /// Returns the active instance's server, whether or not it is open.
    #[must_use]
    pub fn last_server(&self) -> Option<ServerView> {
        self.writer(self.active()?.0)
    }

    /// Returns the server that the instance `name` has run as the active writer.
    #[must_use]
    pub fn writer(&self, name: &str) -> Option<ServerView> {
        Some(view(writer_sockets(&self.runtime, name), self.instances.get(name)?.writer.as_ref()?))
    }

    /// Returns the primary, if it is open.
    #[must_use]
    pub fn primary(&self) -> Option<Primary> {
        let (name, _) = self.active()?;
        let server = self.writer(name).filter(|server| server.report.is_open())?;
        Some(Primary { writer: name.into(), server })
    }

    /// [`Self::primary`], or an error if there is none.
    pub fn require_primary(&self) -> Result<Primary> {
        self.primary().ok_or_else(|| fault!(Unavailable, "{NO_PRIMARY}"))
    }

    /// Returns the epoch and the writer of [`Self::primary`].
    #[must_use]
    pub fn primary_with_epoch(&self) -> Option<(u64, String)> {
        self.primary().map(|primary| (primary.server.epoch(), primary.writer))
    }

    /// Returns whether the last primary belongs to an unfinished import.
    #[must_use]
    pub fn is_importing(&self) -> bool {
        self.last_server().is_some_and(|server| server.report.is_importing())
    }

    /// Returns the progress of the active writer in starting or stopping the primary.
    #[must_use]
    pub fn progress(&self) -> Option<String> {
        self.active()?.1.writer.as_ref()?.progress()
    }

    /// Returns, by writer name, why PostgreSQL failed to run there.
    #[must_use]
    pub fn problems(&self) -> BTreeMap<String, String> {
        let problem = |(name, instance): (&String, &InstanceReport)| {
            Some((name.clone(), instance.writer.as_ref()?.problem.clone()?))
        };
        self.instances.iter().filter_map(problem).collect()
    }

    /// Returns an entry of [`Self::problems`] that is not among the `earlier` ones.
    #[must_use]
    pub fn new_problem(&self, earlier: &BTreeMap<String, String>) -> Option<(String, String)> {
        self.problems().into_iter().find(|(writer, why)| earlier.get(writer) != Some(why))
    }

    /// Returns the status of the active writer's archiver.
    #[must_use]
    pub fn archive(&self) -> Option<ArchiveStatus> {
        self.active()?.1.archive.clone()
    }

    /// Returns the progress of the active writer's copy.
    #[must_use]
    pub fn copy(&self) -> CopyReport {
        self.active().map(|(_, instance)| instance.copy.clone()).unwrap_or_default()
    }

    /// Returns the status of the cluster's region. A cluster without regions has none, and neither
    /// has one whose writer is only starting.
    #[must_use]
    pub fn region(&self) -> Option<RegionReport> {
        let (_, instance) = self.active()?;
        let epoch = instance.state()?.epoch;
        instance.region.clone().filter(|region| region.epoch == epoch)
    }

    /// Returns the names of the standby writers that serve reads.
    pub fn reading_standbys(&self) -> impl Iterator<Item = String> {
        let standbys = self.instances.iter().filter(|(_, instance)| instance.is_reading_standby);
        standbys.map(|(name, _)| name.clone())
    }

    /// Returns the servers of the read replica `name` that are starting, running or stopping.
    #[must_use]
    pub fn replica_servers(&self, name: &str) -> Vec<ServerView> {
        let slots = replicas::slots(&self.runtime.join(replicas::HOME), name);
        let reports = self.instances.get(name).into_iter().flat_map(|instance| &instance.replicas);
        let server = |(slot, report): (PathBuf, &Option<_>)| {
            Some(view(slot.join(SOCKETS), report.as_ref()?))
        };
        slots.into_iter().zip(reports).filter_map(server).collect()
    }

    /// Returns the server of a replica that accepts connections.
    #[must_use]
    pub fn open_replica(&self, name: &str) -> Option<ServerView> {
        self.replica_servers(name).into_iter().find(|server| server.report.is_open())
    }

    /// Returns what a replica is waiting for, if it or its replacement server is starting.
    #[must_use]
    pub fn replica_waiting(&self, name: &str) -> Option<Waiting> {
        self.replica_servers(name).iter().find_map(|server| server.report.waiting.clone())
    }

    /// Returns why a replica fails to start, gets no new clients or cannot keep its snapshot.
    #[must_use]
    pub fn replica_problem(&self, name: &str) -> Option<String> {
        let servers = self.replica_servers(name);
        let mut notices = Vec::from_iter(servers.iter().filter_map(ServerView::notice));
        notices.dedup();
        let failure = servers.iter().find_map(|server| server.report.problem.clone());
        let problems = Vec::from_iter(notices.into_iter().chain(failure));
        (!problems.is_empty()).then(|| problems.join("; "))
    }

    /// Returns the routing table of the endpoints.
    #[must_use]
    pub fn routes(&self) -> Routes {
        let servers = self.instances.keys().flat_map(|name| self.replica_servers(name));
        let replicas = servers.filter(|server| server.report.epoch.is_some()).collect();
        Routes { primary: self.last_server(), replicas }
    }
}
