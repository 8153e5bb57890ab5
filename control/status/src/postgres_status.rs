//! The status of the database of a local cluster.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use quorate_postgres::configuration::ConfigurationReport;
use quorate_postgres::instance::InstanceStatus;
use quorate_postgres::pause::PauseState;
use quorate_runtime::hosts;
use quorate_spec::compute::ComputeSettings;
use quorate_spec::database::{self, PASSWORD_FILE};
use quorate_spec::locate::ClusterDir;
use quorate_spec::regions::RegionReport;
use quorate_spec::reports::Reports;
use quorate_spec::restore::{RestorePoint, WallTime};
use quorate_spec::usage::{UsageLog, UsageReport};
use quorate_spec::{Result, fault};
use quorate_volume::cluster_file::ClusterFile;
use serde::{Deserialize, Serialize};

use crate::archive_status::ArchiveReport;
use crate::cluster_status::ClusterStatus;
use crate::direct_status::DirectStatus;
use crate::disk_use::disk_bytes;
use crate::health::{DatabaseHealth, ReplicaHealth, ServerState};
use crate::monitor::Monitor;
use crate::overview::Overview;

/// The output of `quorate pg status`.
#[derive(Debug, Deserialize, Serialize)]
pub struct PostgresStatus {
    /// Where clients connect.
    #[serde(with = "hosts::text")]
    pub address: SocketAddr,
    /// The file with the password.
    pub password: PathBuf,
    /// The writer process that has opened its server to clients, if any.
    pub server: Option<String>,
    /// Whether the primary answers.
    pub answers: bool,
    /// Whether the volume has a write quorum. Without one, commits wait.
    pub takes_writes: bool,
    /// Start-up errors, by writer process.
    pub problems: BTreeMap<String, String>,
    /// The state of PostgreSQL's configuration files.
    #[serde(default)]
    pub configuration: ConfigurationReport,
    /// The percentage of an incomplete clone that is copied.
    pub copied: Option<u64>,
    /// Why a restore cannot read its backup, if so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy_problem: Option<String>,
    /// The backup, or the backtrack history.
    pub archive: Option<ArchiveReport>,
    /// The oldest restore point.
    pub oldest: Option<RestorePoint>,
    /// The disk usage of the cluster directory.
    pub disk_bytes: u64,
    /// The read replicas.
    pub readers: Option<ReplicaList>,
    /// How clients reach the servers without an endpoint, if they can.
    pub direct: Option<DirectStatus>,
    /// Whether `quorate pg stop` has stopped the servers of all machines.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_stopped: bool,
    /// Whether an import is in progress, during which the primary refuses writes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_importing: bool,
    /// The state of a primary that pauses when it is idle.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause: Option<PauseState>,
    /// The configured sizes.
    #[serde(default)]
    pub compute: ComputeSettings,
    /// The capacity and the load of the primary, if it runs and has a size.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance: Option<InstanceStatus>,
    /// The capacity that the servers have had, if any has had a size.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub usage: Option<UsageReport>,
    /// The storage that the database uses.
    #[serde(default)]
    pub storage: StorageReport,
    /// The cluster's part in a global database.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<RegionReport>,
    /// Why the database does not serve clients, if it does not.
    pub outage: Option<String>,
    /// The top of the status.
    pub overview: Overview,
    /// When the cluster last read its archive back, and found it intact.
    pub archive_verified: Option<WallTime>,
    /// What needs attention in an archive whose newest state is restorable.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub archive_warnings: Vec<String>,
}

/// The storage of a database, by its purpose. A part that is unknown or turned off is `None`.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub struct StorageReport {
    /// Its files, including the WAL. Each storage node has a compressed copy.
    pub database_bytes: Option<u64>,
    /// The cache of its tables and indexes on the primary's machine.
    pub mirror_bytes: Option<u64>,
    /// The largest log of a storage node, which has the most recent history.
    pub node_log_bytes: Option<u64>,
    /// The backtrack history.
    pub history_bytes: Option<u64>,
    /// The backup.
    pub backup_bytes: Option<u64>,
}

impl StorageReport {
    fn of(status: &ClusterStatus) -> Self {
        let archived = |is_backup| {
            status.archive.as_ref().filter(|it| it.is_backup == is_backup).map(|it| it.bytes)
        };
        Self {
            database_bytes: status.postgres.as_ref().and_then(|database| database.stored_bytes),
            mirror_bytes: status.postgres.as_ref().and_then(|database| database.mirror_bytes),
            node_log_bytes: status.nodes.iter().filter_map(|node| node.log_bytes).max(),
            history_bytes: archived(false),
            backup_bytes: archived(true),
        }
    }
}

/// The output of `quorate pg reader list`.
#[derive(Debug, Deserialize, Serialize)]
pub struct ReplicaList {
    /// Where read-only clients connect.
    #[serde(with = "hosts::text")]
    pub address: SocketAddr,
    /// The replicas.
    pub servers: Vec<ReplicaReport>,
    /// The names of further replicas, which are removed after their last sessions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub draining: Vec<String>,
}

/// The status of a read replica.
#[derive(Debug, Deserialize, Serialize)]
pub struct ReplicaReport {
    /// Its name in the cluster.
    pub name: String,
    /// The machine that runs it, in a cluster of several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<String>,
    /// Whether it has been opened to clients.
    pub is_open: bool,
    /// Whether it answers.
    pub answers: bool,
    /// Whether it is paused with the primary.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_paused: bool,
    /// Whether it streams the primary's WAL.
    pub is_following: bool,
    /// The WAL that it has yet to replay. Zero if unknown.
    pub lag_bytes: u64,
    /// Its replication lag. Zero if unknown.
    pub lag_ms: u64,
    /// Why it fails to start or cannot keep its snapshot, if so.
    pub problem: Option<String>,
    /// What it is waiting for, if it or its replacement server is starting.
    pub waiting: Option<WaitReport>,
    /// Its capacity and its load, if it runs and has a size.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance: Option<InstanceStatus>,
}

/// What a starting replica is waiting for.
#[derive(Debug, Deserialize, Serialize)]
pub struct WaitReport {
    /// `machine`, `primary`, `checkpoint`, `replay` or `transactions`.
    pub reason: String,
    /// The sessions on the primary whose transactions may be the cause.
    pub pids: Vec<u32>,
    /// A description, with the remedy.
    pub message: String,
}

impl PostgresStatus {
    /// Probes the database of the cluster in `dir`.
    ///
    /// # Errors
    /// The cluster is not running, or has no database.
    pub fn collect(dir: &ClusterDir) -> Result<Self> {
        let (file, address) = database::running(dir)?;
        let directory = &dir.directory;
        let status = Monitor::local(dir).observe(&file);
        let reports = dir.reports();
        let health = status
            .postgres
            .as_ref()
            .ok_or_else(|| fault!(Refused, "this volume does not run PostgreSQL"))?;
        let overview = Overview::of(&status, Some(dir));
        let server = reports.primary().map(|primary| primary.writer);
        let storage = StorageReport::of(&status);
        let outage = match &server {
            Some(_) if !status.writer.takes_writes => Some(status.verdict.message),
            _ if health.waits_for_origin => Some(
                "this clone is waiting for its origin cluster, which is not running. Start the \
                 origin: pages that are not copied yet can only be read from it"
                    .into(),
            ),
            None => Some("no primary is accepting connections".into()),
            Some(_) if health.primary.up => None,
            Some(server) => {
                let hint = if health.primary.state == ServerState::Unresponsive {
                    ". It may be suspended (`kill -CONT` resumes it), or the machine overloaded"
                } else {
                    ""
                };
                Some(format!("the primary on `{server}` {}{hint}", health.primary))
            }
        };
        let known = reports.archive().unwrap_or_default();
        Ok(Self {
            address,
            password: directory.join(PASSWORD_FILE),
            copied: reports.copy().progress().filter(|_| server.is_some()),
            is_importing: server.is_some() && reports.is_importing(),
            answers: server.is_some() && health.primary.up,
            server,
            takes_writes: status.writer.takes_writes,
            problems: reports.problems(),
            copy_problem: reports.copy().problem,
            archive: status.archive,
            oldest: status.oldest,
            disk_bytes: disk_bytes(directory),
            readers: ReplicaList::new(&reports, &file, health),
            direct: DirectStatus::collect(&file, &reports),
            is_stopped: false,
            pause: health.pause,
            compute: dir.settings().map_or_default(|settings| settings.compute),
            instance: health.primary.instance.clone(),
            usage: UsageLog::load(directory).report(quorate_backup::now()),
            storage,
            outage: status.region.as_ref().and_then(RegionReport::outage).or(outage),
            region: status.region,
            overview,
            archive_verified: known.verified.map(WallTime),
            archive_warnings: known.warnings,
            configuration: reports
                .last_server()
                .map_or_default(|own| own.report.configuration.clone()),
        })
    }
}

impl ReplicaList {
    /// Probes the replicas of the cluster in `dir`. Returns `None` if it cannot have any.
    #[must_use]
    pub fn collect(file: &ClusterFile, dir: &ClusterDir) -> Option<Self> {
        let health = Monitor::local(dir).observe(file).postgres?;
        Self::new(&dir.reports(), file, &health)
    }

    fn new(reports: &Reports, file: &ClusterFile, database: &DatabaseHealth) -> Option<Self> {
        let report = |replica: &ReplicaHealth| ReplicaReport {
            name: replica.name.clone(),
            machine: None,
            is_open: replica.server.up || reports.open_replica(&replica.name).is_some(),
            answers: replica.server.up,
            is_paused: replica.server.state == ServerState::Paused,
            is_following: replica.streaming,
            lag_bytes: replica.lag_bytes.unwrap_or_default(),
            lag_ms: replica.lag_ms.unwrap_or_default(),
            problem: reports.replica_problem(&replica.name),
            instance: replica.server.instance.clone(),
            waiting: reports
                .replica_waiting(&replica.name)
                .filter(|_| replica.server.state != ServerState::Paused)
                .map(|waiting| WaitReport {
                    reason: waiting.reason().into(),
                    pids: waiting.pids().to_vec(),
                    message: waiting.to_string(),
                }),
        };
        let servers = database.replicas.iter().map(report).collect();
        Some(Self { address: file.read_only?, servers, draining: file.draining.clone() })
    }
}
