//! What an operator reads first: the verdict, what to do about it, and the main facts.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;

use quorate_backup::units;
use quorate_core::quorum::QuorumSet;
use quorate_postgres::USER;
use quorate_runtime::hosts;
use quorate_spec::locate::ClusterDir;
use quorate_spec::reports::Failover;
use quorate_spec::restore::{rounded_age, wal_position};
use quorate_spec::{free_space, started_backup};
use quorate_volume::cluster_file::ClusterFile;
use quorate_wire::memory::Memory;
use serde::{Deserialize, Serialize};

use crate::cluster_status::{ClusterStatus, NodeStatus};
use crate::health::{DatabaseHealth, PRIMARY, ServerState, Severity};
use crate::openings;

/// How many finished operations are shown, and how many failovers.
const OPERATIONS_MAX: usize = 3;

/// The advice if there is no better one.
const SEE_LOGS: &str = "If this lasts, see `quorate logs`";

/// The top of every status. It is served without authentication, so it quotes no log or request.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Overview {
    /// `healthy`, `degraded` or `down`.
    pub health: String,
    /// Why.
    pub reason: String,
    /// What to do, unless the cluster is healthy.
    pub advice: Option<String>,
    /// The version of Quorate that has produced this.
    pub version: Option<String>,
    /// The major version of PostgreSQL.
    pub postgres_version: Option<u32>,
    /// The full version of each server that responds: `primary`, and the replicas by their names.
    pub server_versions: BTreeMap<String, String>,
    /// For how long the primary has been running.
    pub uptime_seconds: Option<u64>,
    /// The WAL position that it has flushed.
    pub wal_position: Option<String>,
    /// Its commits and rollbacks, since its statistics were last reset.
    pub transactions: Option<u64>,
    /// A libpq connection string.
    pub connection: Option<String>,
    /// The size of the database in one copy of the volume.
    pub database_bytes: Option<u64>,
    /// How much more each node of a write quorum can store.
    pub free_bytes_per_node: Option<u64>,
    /// The state of the backup, or that there is none.
    pub backup: Option<String>,
    /// The state of the backtrack history, if it stands in for a backup.
    pub history: Option<String>,
    /// The settings that change with the next start of the primary.
    pub pending_restart: Vec<String>,
    /// The last failovers, newest first.
    pub failovers: Vec<Failover>,
    /// The running and the last operations, newest first.
    pub operations: Vec<OperationSummary>,
}

/// An operation of the admin API, without its request and its result.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct OperationSummary {
    kind: String,
    state: String,
    code: Option<String>,
    started_ms: Option<i64>,
}

impl Overview {
    /// Summarizes `status`. Some facts need the cluster's `dir` on this machine.
    #[must_use]
    pub fn of(status: &ClusterStatus, dir: Option<&ClusterDir>) -> Self {
        let database = status.postgres.as_ref();
        let vitals = database.and_then(|database| database.primary.vitals);
        let backup = status.archive.as_ref().filter(|archive| archive.is_backup);
        let mut overview = Self {
            health: match status.verdict.severity {
                Severity::Good => "healthy".into(),
                Severity::Warn => "degraded".into(),
                Severity::Bad => "down".into(),
            },
            reason: status.verdict.message.clone(),
            advice: (status.verdict.severity != Severity::Good).then(|| advice(status)),
            server_versions: (database.into_iter().flat_map(DatabaseHealth::servers))
                .filter_map(|(name, server)| Some((name.into(), server.version.clone()?)))
                .collect(),
            uptime_seconds: vitals.map(|own| (own.time_ms / 1000).saturating_sub(own.start_time)),
            wal_position: vitals.map(|vitals| wal_position(vitals.wal_position)),
            transactions: vitals.map(|vitals| vitals.transactions),
            database_bytes: database.and_then(|database| database.stored_bytes),
            backup: backup.map(|backup| format!("{} ({})", backup.state(), backup.location)),
            history: status.archive.as_ref().filter(|archive| !archive.is_backup).map(|history| {
                let reach = history.oldest.map(|oldest| rounded_age(oldest.seconds_ago));
                let state =
                    if history.problem.is_some() { "failing".into() } else { history.state() };
                state + &reach.map(|age| format!(", reaches back {age}")).unwrap_or_default()
            }),
            ..Self::default()
        };
        if let Some(dir) = dir
            && let Ok(Some(file)) = dir.file()
        {
            overview.add_local_facts(dir, &file);
        }
        overview
    }

    fn add_local_facts(&mut self, dir: &ClusterDir, file: &ClusterFile) {
        self.version = Some(env!("CARGO_PKG_VERSION").into());
        self.free_bytes_per_node = free_space::per_node(dir, file);
        let Some(address) = file.postgres else { return };
        let hosts = file.all_writers().into_iter().map(|writer| host(writer.address));
        let mut hosts = Vec::from_iter(hosts);
        hosts.dedup();
        let hosts = hosts.join(",");
        self.connection = Some(format!("host={hosts} port={} user={USER}", address.port()));
        let reports = dir.reports();
        let history = self.history.take().into_iter().chain(reports.findings.history.clone());
        self.history = history.reduce(|state, place| format!("{state}, {place}"));
        let primary = reports.last_server().map(|server| server.report).unwrap_or_default();
        self.postgres_version = primary.major();
        self.failovers = reports.failovers.iter().rev().cloned().collect();
        self.pending_restart.clone_from(&primary.configuration.pending_restart);
        if primary.configuration.warning().is_some() && self.advice.as_deref() == Some(SEE_LOGS) {
            self.advice = Some("`quorate pg status` shows the cause".into());
        }
        self.backup.get_or_insert_with(|| match started_backup::load(&dir.directory) {
            Some(backup) => format!("not running ({})", backup.url),
            None => "none is configured".into(),
        });
    }

    /// Explains why no machine is meant to run PostgreSQL.
    pub fn set_down(&mut self, reason: &str, advice: &str) {
        self.health = "down".into();
        self.reason = reason.into();
        self.advice = Some(advice.into());
    }

    /// Keeps the operations of interest among `all`, which are oldest first.
    pub fn set_operations(&mut self, all: Vec<OperationSummary>) {
        let shown =
            all.into_iter().rev().enumerate().filter(|(index, operation)| {
                *index < OPERATIONS_MAX || operation.state == "running"
            });
        self.operations = shown.map(|(_, operation)| operation).collect();
    }

    /// Returns the verdict in one line.
    #[must_use]
    pub fn headline(&self) -> String {
        format!("{}: {}", self.health.to_uppercase(), self.reason)
    }

    /// Returns the facts that are known, each with its label.
    #[must_use]
    pub fn facts(&self) -> Vec<(&'static str, String)> {
        let join = |parts: Vec<Option<String>>| {
            parts.into_iter().flatten().reduce(|first, second| format!("{first}, {second}"))
        };
        let release = self.server_versions.get(PRIMARY).cloned();
        let others = self.server_versions.iter().filter(|(_, own)| Some(*own) != release.as_ref());
        let others = join(others.map(|(name, own)| Some(format!("{own} on {name}"))).collect());
        let release = release.or(self.postgres_version.map(|major| major.to_string()));
        let failover = |own: &Failover| Some(format!("to {} ({})", own.writer, ago(own.time_ms)));
        let failovers = join(self.failovers.iter().take(OPERATIONS_MAX).map(failover).collect());
        let version = join(vec![
            self.version.as_ref().map(|version| format!("Quorate {version}")),
            release.map(|release| format!("PostgreSQL {release}")),
            others,
            self.uptime_seconds.map(|seconds| format!("up {}", rounded_age(seconds))),
            self.wal_position.as_ref().map(|position| format!("WAL at {position}")),
        ]);
        let disk = join(vec![
            self.database_bytes.map(|bytes| format!("{} of data", units::size(bytes))),
            self.free_bytes_per_node.map(|bytes| format!("{} free per node", units::size(bytes))),
        ]);
        let operations = join(self.operations.iter().map(|one| Some(one.to_string())).collect());
        let pending = join(self.pending_restart.iter().cloned().map(Some).collect());
        let facts = [
            ("Version", version),
            ("Connect", self.connection.clone()),
            ("Disk", disk),
            ("Backup", self.backup.clone()),
            ("History", self.history.clone()),
            ("Pending", pending.map(|names| format!("a restart, for {names}"))),
            ("Failovers", failovers),
            ("Operations", operations),
        ];
        facts.into_iter().filter_map(|(label, text)| Some((label, text?))).collect()
    }
}

/// Returns the host name or the IP address that `address` stands for.
fn host(address: SocketAddr) -> String {
    let shown = hosts::display(address);
    shown.rsplit_once(':').map_or("", |(host, _)| host).trim_matches(['[', ']']).into()
}

/// Returns the first thing to do about a cluster that is not healthy.
fn advice(status: &ClusterStatus) -> String {
    let node = |has: fn(&NodeStatus) -> bool| {
        status.nodes.iter().find(|node| has(node)).map(|node| &node.name)
    };
    let database = status.postgres.as_ref();
    let primary = database.map(|database| &database.primary);
    let mut replicas = database.into_iter().flat_map(|database| &database.replicas);
    let is_up = status.verdict.severity != Severity::Bad;
    let down = Vec::from_iter(status.nodes.iter().filter(|node| !node.up).map(|it| &*it.name));
    let (up, down) = (status.nodes.len() - down.len(), down.join(", "));
    if status.outdated.is_some() {
        "Add the missing members to the configuration file".into()
    } else if let Some(name) = node(|node| node.is_full == Some(true)) {
        format!("Free space on the disk of {name}")
    } else if let Some(name) = node(|node| node.memory.is_some_and(Memory::is_full)) {
        format!("Raise the `memory_mib` of {name}")
    } else if up < QuorumSet::AURORA.write() {
        format!("Bring back {down}. If disks are lost for good: `quorate repair --lost NODE...`")
    } else if openings::problem(&status.nodes).is_some() {
        format!("See {}", openings::ADVICE)
    } else if status.region.iter().any(|region| region.outage().or(region.degradation()).is_some())
    {
        "See `quorate region status`".into()
    } else if database.is_some_and(|database| database.waits_for_origin) {
        "Start the cluster that this one was cloned from".into()
    } else if !status.writer.takes_writes {
        "A failover takes seconds. If this lasts, see `quorate logs`".into()
    } else if primary.is_some_and(|primary| primary.lacks_supervisor()) {
        "The supervisor, which has the endpoints, does not respond. Resume or restart it".into()
    } else if !is_up {
        "If this lasts, see `quorate logs --postgres`".into()
    } else if status.repairs_paused && !down.is_empty() {
        format!("Repairs are paused. Bring back {down}, or run `quorate repair --resume`")
    } else if !status.repairs.is_empty() {
        "A node is being replaced. If that has stopped, `quorate repair` resumes it".into()
    } else if up == QuorumSet::AURORA.write() && !down.is_empty() {
        format!("One more failure stops writes. Bring back {down}, or replace what is lost")
    } else if let Some(name) =
        node(|node| !node.up || node.scrub.is_some_and(|scrub| scrub.is_unsound))
    {
        format!("Check the machine and the log of {name}, or run `quorate repair {name}`")
    } else if node(|node| node.scrub.is_some_and(|scrub| scrub.damaged > 0)).is_some() {
        "Run `quorate scrub`".into()
    } else if primary.is_some_and(|primary| primary.state == ServerState::Saturated) {
        "Close idle sessions, or raise `max_connections`".into()
    } else if let Some(replica) = replicas.find(|replica| !replica.healthy) {
        format!("See `quorate pg reader list` and `quorate logs {}`", replica.name)
    } else if let Some(archive) = status.archive.as_ref().filter(|it| it.degradation().is_some()) {
        match archive.is_backup {
            true => match &archive.problem {
                Some(problem) => format!("The backup reports: {problem}"),
                None => "If this lasts, check the backup's repository and credentials".into(),
            },
            false => "`quorate pg status` shows the cause".into(),
        }
    } else {
        SEE_LOGS.into()
    }
}

impl fmt::Display for OperationSummary {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_rolled_back = self.code.as_deref() == Some("rolled_back");
        let state = if is_rolled_back { "rolled back" } else { &self.state };
        let kind = self.kind.replace("pause_", "pause or resume ").replace('_', " ");
        write!(out, "{kind} {state}")?;
        self.started_ms.map_or(Ok(()), |started| write!(out, " ({})", ago(started)))
    }
}

fn ago(time_ms: i64) -> String {
    format!("{} ago", rounded_age((quorate_backup::now() - time_ms).max(0).unsigned_abs() / 1000))
}

impl fmt::Display for Overview {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "{}", self.headline())?;
        self.advice.iter().try_for_each(|advice| writeln!(out, "{advice}"))?;
        self.facts().iter().try_for_each(|(label, text)| writeln!(out, "  {label:<11} {text}"))
    }
}
