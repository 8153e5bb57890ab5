//! The health of a cluster's database: its primary, its read replicas and its backtrack window.
//!
//! `/health`, `/metrics`, `quorate status`, `quorate top` and `quorate pg status` all get it from
//! a [`Monitor`].

use std::collections::{HashMap, VecDeque};
use std::error::Error;
use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use quorate_core::lsn::Lsn;
use quorate_mount::postgres::follower::Lag;
use quorate_mount::postgres::moments::{self, Moments};
use quorate_mount::postgres::{State, explanation};
use quorate_node::clock::{Clock, Moment};
use quorate_node::cluster::ClusterFile;
use quorate_node::config::file::WriterFile;
use serde::{Serialize, Serializer};

use crate::followers::{self, Followers};
use crate::mount::MOMENTS;
use crate::pgbacktrack::Point;
use crate::picture::{Mood, Picture, Verdict, WriterRow, examine};
use crate::place::{Place, Reach};
use crate::probe::{Prober, REPLY_TIMEOUT, Reply, Target, Vitals};
use crate::{pg, pgclone, pgreader};

/// The port of `quorate writer --postgres` in the systemd unit.
const DEFAULT_PORT: u16 = 5432;

/// A replica that is further behind degrades the cluster's status.
const LAG_MAX: Duration = Duration::from_secs(30);

/// How many WAL positions of the primary are remembered for a replica that has not replayed them.
const BACKLOG_MAX: usize = 4096;

/// The options of commands that monitor a cluster.
#[derive(Args, Debug)]
pub(crate) struct MonitorOptions {
    #[command(flatten)]
    pub(crate) reach: Reach,
    /// With --config: probe PostgreSQL at these addresses of `quorate writer --postgres`. The
    /// default is port 5432 of the active writer if the file has `postgres = true` under `[mount]`
    #[arg(long, value_name = "ADDRESS,...", value_delimiter = ',', requires = "config")]
    postgres: Vec<SocketAddr>,
}

impl MonitorOptions {
    /// Returns a monitor for the cluster that the options name.
    pub(crate) fn monitor(&self) -> Result<Monitor, Box<dyn Error>> {
        let file = self.reach.cluster()?;
        // Without a certificate every process would appear to be down.
        file.transport.check()?;
        if !self.postgres.is_empty() {
            return Ok(Monitor::new(Deployment::Remote(self.postgres.clone())));
        }
        if self.reach.own_cluster()?.is_some() {
            return Ok(Monitor::local(&self.reach.place.directory));
        }
        let config = self.reach.writer_file();
        if !WriterFile::mount(&config)?.is_some_and(|mount| mount.postgres) {
            return Ok(Monitor::new(Deployment::VolumeOnly));
        }
        // The file may belong to a writer of `quorate up`, which has no listener of its own.
        let directory = config.with_file_name("..");
        let cluster = ClusterFile::load(&directory).ok().flatten();
        if cluster.is_some_and(|it| it.postgres.is_some() && it.volume() == file.volume()) {
            return Ok(Monitor::new(Deployment::LocalByConfig(directory)));
        }
        let addresses = file.writers().map(|it| SocketAddr::new(it.address.ip(), DEFAULT_PORT));
        Ok(Monitor::new(Deployment::Remote(addresses.collect())))
    }
}

/// Where a monitor finds PostgreSQL.
#[derive(Debug)]
enum Deployment {
    /// No database is known.
    VolumeOnly,
    /// `quorate up` runs the cluster in this directory, with or without a database.
    Local(PathBuf),
    /// The same, but the cluster is described by a writer's configuration, without the database.
    LocalByConfig(PathBuf),
    /// The writers listen for PostgreSQL clients at these addresses.
    Remote(Vec<SocketAddr>),
}

/// The state of a PostgreSQL server.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum ServerState {
    Up,
    /// It runs, and all connection slots are in use.
    Saturated,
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
    pub(crate) const ALL: [Self; 7] = [
        Self::Up,
        Self::Saturated,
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
            Self::Starting => "is starting, recovering or stopping",
            Self::Failed => "fails to start",
            Self::Unresponsive => "is not responding",
            Self::Refusing => "refuses connections",
            Self::Down => "is down",
        }
    }
}

impl Serialize for ServerState {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

/// The health of one PostgreSQL server.
#[derive(Debug, Serialize)]
pub(crate) struct ServerHealth {
    pub(crate) state: ServerState,
    pub(crate) up: bool,
    /// What the probe found, if the server is not simply up.
    pub(crate) problem: Option<String>,
    /// Why the last start failed. It quotes the server log and settings, so it is not served over
    /// HTTP, which has no authentication.
    #[serde(skip)]
    pub(crate) start_error: Option<String>,
    #[serde(skip)]
    pub(crate) vitals: Option<Vitals>,
}

impl ServerHealth {
    fn new(state: ServerState, problem: Option<String>) -> Self {
        let up = matches!(state, ServerState::Up | ServerState::Saturated);
        Self { state, up, problem, start_error: None, vitals: None }
    }

    fn without_writer() -> Self {
        Self::new(ServerState::Down, Some("the volume has no active writer".into()))
    }

    /// Returns the health of a server that its supervisor has not opened to clients.
    fn closed(start_error: Option<String>) -> Self {
        if start_error.is_none() {
            return Self::new(ServerState::Starting, None);
        }
        let hint = "`quorate pg status` shows the error".into();
        Self { start_error, ..Self::new(ServerState::Failed, Some(hint)) }
    }

    fn probed(reply: &Reply) -> Self {
        match reply {
            Reply::Vitals(vitals) => {
                Self { vitals: Some(*vitals), ..Self::new(ServerState::Up, None) }
            }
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
            Reply::Unreachable(why) => Self::new(ServerState::Down, Some(why.clone())),
            Reply::Timeout => {
                let why = format!("it has not answered for {} s", REPLY_TIMEOUT.as_secs());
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
#[derive(Debug, Serialize)]
pub(crate) struct ReplicaHealth {
    pub(crate) name: String,
    #[serde(flatten)]
    pub(crate) server: ServerHealth,
    /// Whether it receives and replays the primary's WAL.
    pub(crate) streaming: bool,
    /// How much WAL it has yet to replay, if that is known.
    pub(crate) lag_bytes: Option<u64>,
    /// For how long it has had WAL to replay, if that is known.
    pub(crate) lag_ms: Option<u64>,
    /// Whether it is neither down, saturated, disconnected nor far behind.
    pub(crate) healthy: bool,
}

impl fmt::Display for ReplicaHealth {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "replica {} {}", self.name, self.server)?;
        if self.server.up {
            out.write_str(if self.streaming { ", streaming" } else { ", not streaming" })?;
        }
        let lag = self.lag_bytes.zip(self.lag_ms);
        lag.map_or(Ok(()), |(bytes, ms)| write!(out, ", lag {bytes} bytes, {ms} ms"))
    }
}

/// The health of a database.
#[derive(Debug, Serialize)]
pub(crate) struct DatabaseHealth {
    /// Where clients connect.
    pub(crate) address: SocketAddr,
    pub(crate) primary: ServerHealth,
    /// Whether this is an incomplete clone whose origin does not run, so that reads of uncopied
    /// pages wait.
    pub(crate) waits_for_origin: bool,
    pub(crate) replicas: Vec<ReplicaHealth>,
}

impl DatabaseHealth {
    /// Returns why the database does not serve clients, if it does not.
    pub(crate) fn outage(&self) -> Option<String> {
        if self.waits_for_origin {
            return Some("PostgreSQL waits for the origin of this clone, which is down".into());
        }
        (!self.primary.up).then(|| format!("PostgreSQL {}", self.primary.state.predicate()))
    }

    /// Returns the worse of the volume's verdict and the database's. If they are equally bad, the
    /// volume's is the more likely cause.
    fn verdict(&self, volume: Verdict) -> Verdict {
        let degraded = self.replicas.iter().filter(|replica| !replica.healthy).count();
        let (mood, words) = match (volume.mood, self.outage()) {
            (Mood::Bad, _) | (Mood::Warn, None) => return volume,
            (Mood::Good | Mood::Warn, Some(outage)) => (Mood::Bad, outage),
            (Mood::Good, None) if self.primary.state == ServerState::Saturated => {
                (Mood::Warn, format!("PostgreSQL {}", self.primary.state.predicate()))
            }
            (Mood::Good, None) if degraded > 0 => {
                let all = self.replicas.len();
                (Mood::Warn, format!("PostgreSQL is up, {degraded} of {all} replicas degraded"))
            }
            (Mood::Good, None) => (Mood::Good, "PostgreSQL is up, all nodes are up".into()),
        };
        Verdict { mood, words }
    }
}

/// How far a volume can be backtracked.
#[derive(Debug, Serialize)]
pub(crate) struct BacktrackWindow {
    /// The configured size of the window.
    pub(crate) window_lsns: u64,
    /// The distance from the VDL to the oldest point that is retained.
    pub(crate) available_lsns: u64,
    /// The age of the oldest restore point. Only a database of `quorate up` has that.
    pub(crate) available_seconds: Option<u64>,
}

impl fmt::Display for BacktrackWindow {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("backtrack window: ")?;
        if let Some(seconds) = self.available_seconds {
            write!(out, "{seconds} s, ")?;
        }
        write!(out, "{} LSNs ({} configured)", self.available_lsns, self.window_lsns)
    }
}

/// WAL positions of the primary that a replica has not replayed, and when each was first seen.
///
/// A replica only knows about WAL that it has received. With a stalled WAL sender or receiver it
/// reports no lag, so its position is also compared with the primary's.
#[derive(Debug, Default)]
struct Backlog(VecDeque<(u64, Moment)>);

impl Backlog {
    /// Returns a lower bound for how long the replica has been behind.
    fn update(&mut self, primary: u64, replayed: u64, now: Moment) -> Duration {
        // Positions beyond the primary's were discarded by a backtrack.
        self.0.retain(|(position, _)| replayed < *position && *position <= primary);
        let newest = self.0.back().map_or(replayed, |(position, _)| *position);
        if primary > newest && self.0.len() < BACKLOG_MAX {
            self.0.push_back((primary, now));
        }
        self.0.front().map_or(Duration::ZERO, |(_, seen)| now.since(*seen))
    }
}

/// Observes a cluster, once or repeatedly.
#[derive(Debug)]
pub(crate) struct Monitor {
    deployment: Deployment,
    clock: Clock,
    prober: Prober,
    /// By replica name.
    backlogs: HashMap<String, Backlog>,
}

impl Monitor {
    fn new(deployment: Deployment) -> Self {
        Self { deployment, clock: Clock::start(), prober: Prober::new(), backlogs: HashMap::new() }
    }

    /// Returns a monitor for the cluster that `quorate up` runs in `directory`.
    pub(crate) fn local(directory: &Path) -> Self {
        Self::new(Deployment::Local(directory.to_path_buf()))
    }

    /// Returns the status of the volume and its database. The database adds at most
    /// [`REPLY_TIMEOUT`] to the time that [`examine`] takes.
    pub(crate) fn observe(&mut self, file: &ClusterFile) -> Picture {
        let mut picture = examine(file);
        let local = match &self.deployment {
            Deployment::VolumeOnly => None,
            Deployment::Local(directory) => Some((file.clone(), directory.clone())),
            Deployment::LocalByConfig(directory) => {
                ClusterFile::load(directory).ok().flatten().map(|file| (file, directory.clone()))
            }
            Deployment::Remote(addresses) => {
                picture.postgres = remote_database(&mut self.prober, addresses, &picture.writer);
                None
            }
        };
        // A node discards what is below its base, so the highest base is the limit.
        let base = picture.nodes.iter().filter_map(|node| node.base).max();
        let mut oldest = None;
        if let Some((file, directory)) = local
            && let Some(address) = file.postgres
        {
            let database = self.local_database(&file, &directory, address, &picture.writer);
            picture.postgres = Some(database);
            oldest = base.and_then(|base| Moments::since(&directory.join(MOMENTS), Lsn::new(base)));
        }
        picture.oldest = oldest.map(Point::from);
        picture.backtrack = picture.writer.vdl.zip(base).map(|(vdl, base)| BacktrackWindow {
            window_lsns: file.backtrack_window_lsns,
            available_lsns: vdl.saturating_sub(oldest.map_or(base, |(_, lsn)| lsn.get())),
            available_seconds: oldest.map(|(time, _)| {
                (moments::now().saturating_sub(time) / 1000).max(0).unsigned_abs()
            }),
        });
        if let Some(database) = &picture.postgres {
            picture.verdict = database.verdict(picture.verdict);
        }
        picture
    }

    fn local_database(
        &mut self,
        file: &ClusterFile,
        directory: &Path,
        address: SocketAddr,
        writer: &WriterRow,
    ) -> DatabaseHealth {
        let sockets: Vec<PathBuf> = file.writers().map(|it| pg::sockets(file, &it.name)).collect();
        // The state file of a killed or fenced writer may still say that its server is open.
        let epoch = writer.epoch.as_ref().map(|epoch| epoch.counter);
        let current = State::last(&sockets).filter(|(it, _)| epoch.is_some_and(|e| it.epoch >= e));
        let primary = current
            .filter(|(state, _)| state.is_open)
            .map(|(_, sockets)| Target::Local { sockets: sockets.clone(), proxy: Some(address) });
        let names = Followers::load(directory).map_or_else(Vec::new, |it| it.names);
        let open: Vec<_> = names.iter().map(|name| followers::open(file, name)).collect();
        let replica = |sockets: &PathBuf| Target::Local { sockets: sockets.clone(), proxy: None };
        let targets: Vec<_> = open.iter().flatten().map(replica).chain(primary.clone()).collect();
        let replies = self.prober.probe(&targets, epoch.unwrap_or_default());
        let probed = |target: Option<Target>| replies.get(&target?).map(ServerHealth::probed);

        let primary = probed(primary).unwrap_or_else(|| match epoch {
            None => ServerHealth::without_writer(),
            Some(_) => ServerHealth::closed(current.and_then(|(_, it)| explanation(it))),
        });
        self.backlogs.retain(|name, _| names.contains(name));
        let replicas = names.into_iter().zip(&open).map(|(name, sockets)| {
            let server = probed(sockets.as_ref().map(replica))
                .unwrap_or_else(|| ServerHealth::closed(pgreader::problem(file, &name)));
            // The report of an unresponsive replica is out of date.
            let report = sockets.as_ref().filter(|_| server.up).and_then(|it| Lag::load(it));
            self.replica(name, server, report, primary.vitals)
        });
        let replicas = replicas.collect();
        let is_incomplete = current.is_some_and(|(_, it)| pgclone::progress(it).is_some());
        let waits_for_origin = is_incomplete && !origin_runs(directory);
        DatabaseHealth { address, primary, waits_for_origin, replicas }
    }

    fn replica(
        &mut self,
        name: String,
        server: ServerHealth,
        report: Option<Lag>,
        primary: Option<Vitals>,
    ) -> ReplicaHealth {
        let streaming = report.is_some_and(|report| report.is_following);
        let probed = server.vitals.map(|vitals| vitals.wal_position);
        let replayed = probed.max(report.map(|report| report.applied));
        let Lag { bytes, milliseconds, .. } = report.unwrap_or_default();
        let lag = match primary.zip(replayed) {
            Some((Vitals { wal_position, .. }, replayed)) => {
                let backlog = self.backlogs.entry(name.clone()).or_default();
                let behind = backlog.update(wal_position, replayed, self.clock.now()).as_millis();
                let behind = u64::try_from(behind).unwrap_or(u64::MAX);
                Some((bytes.max(wal_position.saturating_sub(replayed)), milliseconds.max(behind)))
            }
            None => streaming.then_some((bytes, milliseconds)),
        };
        let (lag_bytes, lag_ms) = lag.unzip();
        let is_behind = lag_ms.is_some_and(|ms| Duration::from_millis(ms) > LAG_MAX);
        let healthy = server.state == ServerState::Up && streaming && !is_behind;
        ReplicaHealth { name, server, streaming, lag_bytes, lag_ms, healthy }
    }
}

/// Probes the primary of writers that listen at `addresses`. Only the active writer listens.
fn remote_database(
    prober: &mut Prober,
    addresses: &[SocketAddr],
    writer: &WriterRow,
) -> Option<DatabaseHealth> {
    // A standby's machine may be unreachable, and must not delay the result.
    let mut candidates = addresses.to_vec();
    if addresses.iter().any(|address| address.ip() == writer.address.ip()) {
        candidates.retain(|address| address.ip() == writer.address.ip());
    }
    let (address, primary) = match &writer.epoch {
        None => (*candidates.first()?, ServerHealth::without_writer()),
        Some(epoch) => {
            let targets: Vec<Target> = candidates.iter().copied().map(Target::Remote).collect();
            let replies = prober.probe(&targets, epoch.counter);
            let probed = candidates.iter().filter_map(|address| {
                Some((*address, ServerHealth::probed(replies.get(&Target::Remote(*address))?)))
            });
            probed.min_by_key(|(_, it)| (!it.up, it.state == ServerState::Down))?
        }
    };
    Some(DatabaseHealth { address, primary, waits_for_origin: false, replicas: Vec::new() })
}

/// Returns whether the cluster runs from which the clone in `directory` was made.
fn origin_runs(directory: &Path) -> bool {
    pgclone::origin(directory).is_ok_and(|origin| {
        origin.is_none_or(|origin| Place { directory: origin.directory }.running().is_ok())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_is_the_age_of_the_oldest_position_not_replayed() {
        let mut backlog = Backlog::default();
        let mut lag = |primary, replayed, second| {
            backlog.update(primary, replayed, Moment::new(Duration::from_secs(second))).as_secs()
        };
        assert_eq!(lag(100, 100, 0), 0);
        assert_eq!(lag(200, 100, 3600), 0, "idle time is not lag");
        assert_eq!(lag(300, 100, 3610), 10);
        assert_eq!(lag(300, 200, 3625), 15);
        assert_eq!(lag(250, 200, 3630), 0, "a backtrack discarded position 300");
        assert_eq!(lag(250, 260, 3640), 0);
    }

    #[test]
    fn only_errors_that_affect_all_clients_count_as_an_outage() {
        let is_up = |code: &str| ServerHealth::probed(&Reply::Error(code.into())).up;
        assert_eq!(["28000", "3D000", "42501", "53300"].map(is_up), [true; 4]);
        assert_eq!(["57P03", "58P01", "53200", "XX001", ""].map(is_up), [false; 5]);
    }

    #[test]
    fn the_verdict_is_the_worse_of_volume_and_database() {
        let mood = |volume, state, waits_for_origin| {
            let database = DatabaseHealth {
                address: SocketAddr::from(([127, 0, 0, 1], DEFAULT_PORT)),
                primary: ServerHealth::new(state, None),
                waits_for_origin,
                replicas: Vec::new(),
            };
            database.verdict(Verdict { mood: volume, words: String::new() }).mood
        };
        assert_eq!(mood(Mood::Good, ServerState::Up, false), Mood::Good);
        assert_eq!(mood(Mood::Warn, ServerState::Up, false), Mood::Warn);
        assert_eq!(mood(Mood::Bad, ServerState::Up, false), Mood::Bad);
        assert_eq!(mood(Mood::Good, ServerState::Saturated, false), Mood::Warn);
        assert_eq!(mood(Mood::Warn, ServerState::Starting, false), Mood::Bad);
        assert_eq!(mood(Mood::Good, ServerState::Up, true), Mood::Bad);
    }
}
