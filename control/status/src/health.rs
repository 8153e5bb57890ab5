//! The health of a cluster's database: its primary, its read replicas and its backtrack window.

use std::fmt;
use std::net::SocketAddr;

use quorate_postgres::instance::InstanceStatus;
use quorate_postgres::pause::PauseState;
use quorate_runtime::hosts;
use serde::{Deserialize, Serialize};

use crate::probe::{REPLY_TIMEOUT, Reply, Vitals};

/// What the primary is called among the servers.
pub const PRIMARY: &str = "primary";

const NO_SUPERVISOR: &str = "its supervisor does not respond";

/// A one-line summary of a cluster's health.
#[derive(Debug, Deserialize, Serialize)]
pub struct Verdict {
    /// Whether an operator has to act.
    #[serde(rename = "mood")]
    pub severity: Severity,
    /// The summary.
    #[serde(rename = "words")]
    pub message: String,
}

impl Verdict {
    pub(crate) const fn new(severity: Severity, message: String) -> Self {
        Self { severity, message }
    }
}

/// The severity of a [`Verdict`].
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Everything is up.
    Good,
    /// Writes continue, with reduced redundancy or capacity.
    Warn,
    /// Writes are blocked, or the database is down.
    Bad,
}

/// The state of a PostgreSQL server.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ServerState {
    /// It serves clients.
    Up,
    /// It runs, and all connection slots are in use.
    Saturated,
    /// It was stopped for being idle, and starts for the next client.
    Paused,
    /// It is starting, recovering or stopping.
    Starting,
    /// Its last start failed, or it crashed soon after starting.
    Failed,
    /// It did not reply in time.
    Unresponsive,
    /// It replies to new sessions with an error.
    Refusing,
    /// Nothing listens, or the volume has no active writer.
    Down,
}

impl ServerState {
    pub(crate) const ALL: [Self; 8] = [
        Self::Up,
        Self::Saturated,
        Self::Paused,
        Self::Starting,
        Self::Failed,
        Self::Unresponsive,
        Self::Refusing,
        Self::Down,
    ];

    /// Returns its name in JSON and in metrics.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::Saturated => "saturated",
            Self::Paused => "paused",
            Self::Starting => "starting",
            Self::Failed => "failed",
            Self::Unresponsive => "unresponsive",
            Self::Refusing => "refusing",
            Self::Down => "down",
        }
    }

    const fn predicate(self) -> &'static str {
        match self {
            Self::Up => "is up",
            Self::Saturated => "has no free connection slot",
            Self::Paused => "is paused",
            Self::Starting => "is starting, recovering or stopping",
            Self::Failed => "fails to start",
            Self::Unresponsive => "is not responding",
            Self::Refusing => "refuses connections",
            Self::Down => "is down",
        }
    }
}

/// The health of one PostgreSQL server.
#[derive(Debug, Deserialize, Serialize)]
pub struct ServerHealth {
    /// Its state.
    pub state: ServerState,
    /// Whether it serves clients, even if only those that are connected already.
    pub up: bool,
    /// What the probe found, if the server is not simply up.
    pub problem: Option<String>,
    /// Its client sessions, if the probe could count them.
    pub connections: Option<u64>,
    /// The full version of PostgreSQL that it runs, if the probe could ask.
    #[serde(default)]
    pub version: Option<String>,
    /// Its capacity and its load, if it has a size.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance: Option<InstanceStatus>,
    /// Why the last start failed. It quotes the server log and settings, so it is not served over
    /// HTTP, which has no authentication.
    #[serde(skip)]
    start_error: Option<String>,
    #[serde(skip)]
    pub(crate) vitals: Option<Vitals>,
}

impl ServerHealth {
    fn new(state: ServerState, problem: Option<String>) -> Self {
        let up = matches!(state, ServerState::Up | ServerState::Saturated | ServerState::Paused);
        Self {
            state,
            up,
            problem,
            connections: None,
            version: None,
            instance: None,
            start_error: None,
            vitals: None,
        }
    }

    pub(crate) fn paused() -> Self {
        Self::new(ServerState::Paused, None)
    }

    pub(crate) fn without_writer() -> Self {
        Self::new(ServerState::Down, Some("the volume has no active writer".into()))
    }

    /// The supervisor has the endpoints, so their clients wait too.
    pub(crate) fn without_supervisor() -> Self {
        Self::new(ServerState::Unresponsive, Some(NO_SUPERVISOR.into()))
    }

    /// Returns whether it is [`Self::without_supervisor`].
    pub(crate) fn lacks_supervisor(&self) -> bool {
        self.problem.as_deref() == Some(NO_SUPERVISOR)
    }

    /// Returns the health of a server that its supervisor has not opened to clients.
    pub(crate) fn closed(start_error: Option<String>) -> Self {
        if start_error.is_none() {
            return Self::new(ServerState::Starting, None);
        }
        let hint = "`quorate pg status` shows the error".into();
        Self { start_error, ..Self::new(ServerState::Failed, Some(hint)) }
    }

    pub(crate) fn probed(reply: &Reply) -> Self {
        match reply {
            Reply::Vitals(vitals, version) => Self {
                version: Some(version.clone()),
                vitals: Some(*vitals),
                connections: Some(vitals.connections),
                ..Self::new(ServerState::Up, None)
            },
            Reply::Challenge => Self::new(ServerState::Up, None),
            Reply::Error(code) => {
                let state = match code.as_bytes() {
                    b"53300" => ServerState::Saturated,
                    // Authorization, a missing database or a missing privilege: the server works,
                    // and its configuration excludes the probe.
                    [b'2', b'8', ..] | [b'3', b'D', ..] | [b'4', b'2', ..] => ServerState::Up,
                    _ => ServerState::Refusing,
                };
                Self::new(state, Some(format!("the probe got SQLSTATE {code}")))
            }
            Reply::NoTls => {
                let why = "the listener is reachable but does not offer TLS, which the probe \
                           requires. Probe the address of `quorate writer --postgres`";
                Self::new(ServerState::Refusing, Some(why.into()))
            }
            Reply::Unreachable(why) => Self::new(ServerState::Down, Some(why.clone())),
            Reply::Timeout => {
                let why = format!("no response within {} s", REPLY_TIMEOUT.as_secs());
                Self::new(ServerState::Unresponsive, Some(why))
            }
        }
    }
}

impl fmt::Display for ServerHealth {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.state.predicate())?;
        let detail = self.start_error.as_ref().or(self.problem.as_ref());
        detail.map_or(Ok(()), |detail| write!(out, ": {detail}"))
    }
}

/// The health of a read replica.
#[derive(Debug, Deserialize, Serialize)]
pub struct ReplicaHealth {
    /// Its name in the cluster.
    pub name: String,
    /// The health of its server.
    #[serde(flatten)]
    pub server: ServerHealth,
    /// Whether it receives and replays the primary's WAL.
    pub streaming: bool,
    /// How much WAL it has yet to replay, if that is known.
    pub lag_bytes: Option<u64>,
    /// For how long it has had WAL to replay, if that is known.
    pub lag_ms: Option<u64>,
    /// Whether it is neither down, saturated, disconnected nor far behind.
    pub healthy: bool,
}

impl fmt::Display for ReplicaHealth {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "replica {} {}", self.name, self.server)?;
        if self.server.up && self.server.state != ServerState::Paused {
            out.write_str(if self.streaming { ", streaming" } else { ", not streaming" })?;
        }
        let lag = self.lag_bytes.zip(self.lag_ms);
        lag.map_or(Ok(()), |(bytes, ms)| write!(out, ", lag {bytes} bytes, {ms} ms"))
    }
}

/// The health of a database.
#[derive(Debug, Deserialize, Serialize)]
pub struct DatabaseHealth {
    /// Where clients connect.
    #[serde(with = "hosts::text")]
    pub address: SocketAddr,
    /// The primary.
    pub primary: ServerHealth,
    /// Whether this is an incomplete clone whose origin does not run, so that reads of uncopied
    /// pages wait.
    pub waits_for_origin: bool,
    /// The read replicas.
    pub replicas: Vec<ReplicaHealth>,
    /// The state of a primary that pauses when it is idle.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause: Option<PauseState>,
    /// The size of the database in one copy of the volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stored_bytes: Option<u64>,
    /// The size of the primary's mirror.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mirror_bytes: Option<u64>,
    /// The epoch of the last backtrack, or zero, if the primary has reported it.
    #[serde(skip)]
    pub(crate) backtrack_epoch: Option<u64>,
    /// The Unix time of the last failover, or zero, if a supervisor records them.
    #[serde(skip)]
    pub(crate) failover_time: Option<u64>,
}

impl DatabaseHealth {
    /// Returns `primary`, and the replicas by their names.
    pub(crate) fn servers(&self) -> impl Iterator<Item = (&str, &ServerHealth)> {
        let replicas = self.replicas.iter().map(|replica| (&*replica.name, &replica.server));
        [(PRIMARY, &self.primary)].into_iter().chain(replicas)
    }

    /// Returns the running servers that have a size.
    pub(crate) fn instances(&self) -> impl Iterator<Item = (&str, &InstanceStatus)> {
        self.servers().filter_map(|(name, it)| {
            Some((name, it.instance.as_ref().filter(|it| it.size.is_some())?))
        })
    }

    /// Puts the servers' start errors into their `problem`. Those quote the server log, so only an
    /// authenticated client may see them.
    pub fn reveal_start_errors(&mut self) {
        let replicas = self.replicas.iter_mut().map(|replica| &mut replica.server);
        for server in replicas.chain([&mut self.primary]) {
            server.problem = server.start_error.take().or(server.problem.take());
        }
    }

    /// Returns why the database does not serve clients, if it does not.
    #[must_use]
    pub fn outage(&self) -> Option<String> {
        if self.waits_for_origin {
            return Some(
                "PostgreSQL is waiting for the origin of this clone, which is down".into(),
            );
        }
        (!self.primary.up).then(|| format!("PostgreSQL {}", self.primary.state.predicate()))
    }

    /// Returns the worse of the volume's verdict and the database's. If they are equally bad, the
    /// volume's is the more likely cause.
    pub(crate) fn verdict(&self, volume: Verdict) -> Verdict {
        let degraded = self.replicas.iter().filter(|replica| !replica.healthy).count();
        let (severity, message) = match (volume.severity, self.outage()) {
            (Severity::Bad, _) | (Severity::Warn, None) => return volume,
            (Severity::Good | Severity::Warn, Some(outage)) => (Severity::Bad, outage),
            (Severity::Good, None) if self.primary.state == ServerState::Saturated => {
                (Severity::Warn, format!("PostgreSQL {}", self.primary.state.predicate()))
            }
            (Severity::Good, None) if degraded > 0 => {
                let all = self.replicas.len();
                (Severity::Warn, format!("PostgreSQL is up, {degraded} of {all} replicas degraded"))
            }
            (Severity::Good, None) => (
                Severity::Good,
                format!("PostgreSQL {}, all nodes are up", self.primary.state.predicate()),
            ),
        };
        Verdict { severity, message }
    }
}

/// How far a volume can be backtracked.
#[derive(Debug, Deserialize, Serialize)]
pub struct BacktrackWindow {
    /// The configured size of the window.
    pub window_lsns: u64,
    /// The distance from the VDL to the oldest point that is retained.
    pub available_lsns: u64,
    /// The age of the oldest restore point. Only a database of `quorate up` has that.
    pub available_seconds: Option<u64>,
}

impl fmt::Display for BacktrackWindow {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("backtrack window: ")?;
        if let Some(seconds) = self.available_seconds {
            write!(out, "{seconds} s, ")?;
        }
        write!(out, "{} LSNs on the nodes ({} configured)", self.available_lsns, self.window_lsns)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_that_affect_all_clients_count_as_an_outage() {
        let is_up = |code: &str| ServerHealth::probed(&Reply::Error(code.into())).up;
        assert_eq!(["28000", "3D000", "42501", "53300"].map(is_up), [true; 4]);
        assert_eq!(["57P03", "58P01", "53200", "XX001", ""].map(is_up), [false; 5]);
    }

    #[test]
    fn the_verdict_is_the_worse_of_volume_and_database() {
        let severity = |volume, state, waits_for_origin| {
            let database = DatabaseHealth {
                address: SocketAddr::from(([127, 0, 0, 1], 5432)),
                primary: ServerHealth::new(state, None),
                waits_for_origin,
                replicas: Vec::new(),
                pause: None,
                stored_bytes: None,
                mirror_bytes: None,
                backtrack_epoch: None,
                failover_time: None,
            };
            database.verdict(Verdict::new(volume, String::new())).severity
        };
        assert_eq!(severity(Severity::Good, ServerState::Up, false), Severity::Good);
        assert_eq!(severity(Severity::Warn, ServerState::Up, false), Severity::Warn);
        assert_eq!(severity(Severity::Bad, ServerState::Up, false), Severity::Bad);
        assert_eq!(severity(Severity::Good, ServerState::Saturated, false), Severity::Warn);
        assert_eq!(severity(Severity::Warn, ServerState::Starting, false), Severity::Bad);
        assert_eq!(severity(Severity::Good, ServerState::Up, true), Severity::Bad);
    }
}
