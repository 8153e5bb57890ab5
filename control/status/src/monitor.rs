//! Polls a cluster and its database. `/health`, `/metrics`, `quorate status`, `quorate top` and
//! `quorate pg status` all use a [`Monitor`].

use std::collections::{HashMap, VecDeque};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_core::lsn::Lsn;
use quorate_postgres::replica::Lag;
use quorate_postgres::restore_points::RestorePoints;
use quorate_postgres::{ServerReport, ServerView};
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_spec::locate::{self, ClusterDir};
use quorate_spec::regions::{RegionReport, RegionRole};
use quorate_spec::reports::Reports;
use quorate_spec::restore::{RESTORE_POINTS_FILE, RestorePoint};
use quorate_spec::{Result, clones, replicas};
use quorate_volume::cluster_file::ClusterFile;
use quorate_volume::config_file::WriterFile;

use crate::archive_status::ArchiveReport;
use crate::cluster_status::{ActiveWriter, ClusterStatus, examine};
use crate::hazards;
use crate::health::{
    BacktrackWindow, DatabaseHealth, ReplicaHealth, ServerHealth, ServerState, Severity, Verdict,
};
use crate::probe::{Prober, Target, Vitals};

/// The port of `quorate writer --postgres` in the systemd unit.
const DEFAULT_PORT: u16 = 5432;

/// How long the writer of a clone's origin on other machines may take to respond.
const ORIGIN_TIMEOUT: Duration = Duration::from_secs(1);

/// A replica that is further behind degrades the cluster's status.
const LAG_MAX: Duration = Duration::from_secs(30);

/// How many WAL positions of the primary are remembered for a replica that has not replayed them.
const BACKLOG_MAX: usize = 4096;

/// Where a monitor finds PostgreSQL.
#[derive(Debug)]
enum Deployment {
    /// No database is known.
    VolumeOnly,
    /// `quorate up` runs the cluster in this directory, with or without a database.
    Local(ClusterDir),
    /// The same, but the cluster is described by a writer's configuration, without the database.
    LocalByConfig(ClusterDir),
    /// The writers listen for PostgreSQL clients at these addresses.
    Remote(Vec<SocketAddr>),
}

/// WAL positions of the primary that a replica has not replayed, and when each was first seen.
///
/// A replica only knows about WAL that it has received. With a stalled WAL sender or receiver it
/// reports no lag, so its position is also compared with the primary's.
#[derive(Debug, Default)]
struct Backlog(VecDeque<(u64, Timestamp)>);

impl Backlog {
    /// Returns a lower bound for how long the replica has been behind.
    fn update(&mut self, primary: u64, replayed: u64, now: Timestamp) -> Duration {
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
pub struct Monitor {
    deployment: Deployment,
    clock: Clock,
    prober: Prober,
    /// By replica name.
    backlogs: HashMap<String, Backlog>,
}

impl Monitor {
    fn with(deployment: Deployment) -> Self {
        Self { deployment, clock: Clock::start(), prober: Prober::new(), backlogs: HashMap::new() }
    }

    /// Returns a monitor for `target`. It probes PostgreSQL at the addresses in `postgres`, or, if
    /// there are none, where the configuration says.
    ///
    /// # Errors
    /// The cluster is not running, or its configuration or certificates cannot be read.
    pub fn new(target: &locate::Target, postgres: &[SocketAddr]) -> Result<Self> {
        let file = target.cluster()?;
        // Without a certificate every process would appear to be down.
        file.transport.check()?;
        if !postgres.is_empty() {
            return Ok(Self::with(Deployment::Remote(postgres.to_vec())));
        }
        if target.own_cluster()?.is_some() {
            return Ok(Self::local(&target.dir));
        }
        let config = target.writer_file();
        if !WriterFile::mount(&config)?.is_some_and(|mount| mount.postgres) {
            return Ok(Self::with(Deployment::VolumeOnly));
        }
        // The file may belong to a writer of `quorate up`, which has no listener of its own.
        let dir = ClusterDir::new(config.with_file_name(".."));
        let cluster = dir.file().ok().flatten();
        if cluster.is_some_and(|it| it.postgres.is_some() && it.volume() == file.volume()) {
            return Ok(Self::with(Deployment::LocalByConfig(dir)));
        }
        let addresses = file.writers().map(|it| SocketAddr::new(it.address.ip(), DEFAULT_PORT));
        Ok(Self::with(Deployment::Remote(addresses.collect())))
    }

    /// Returns a monitor for the cluster in `dir`.
    #[must_use]
    pub fn local(dir: &ClusterDir) -> Self {
        Self::with(Deployment::Local(dir.clone()))
    }

    /// Returns the cluster's directory on this machine, if it has one.
    #[must_use]
    pub const fn dir(&self) -> Option<&ClusterDir> {
        match &self.deployment {
            Deployment::Local(dir) | Deployment::LocalByConfig(dir) => Some(dir),
            Deployment::VolumeOnly | Deployment::Remote(_) => None,
        }
    }

    /// Returns the status of the volume and its database. The database adds at most
    /// [`crate::probe::REPLY_TIMEOUT`] to the time that [`examine`] takes.
    pub fn observe(&mut self, file: &ClusterFile) -> ClusterStatus {
        let mut status = examine(file);
        let local = match &self.deployment {
            Deployment::VolumeOnly => None,
            Deployment::Local(dir) => Some((file.clone(), dir.clone())),
            Deployment::LocalByConfig(dir) => {
                dir.file().ok().flatten().map(|file| (file, dir.clone()))
            }
            Deployment::Remote(addresses) => {
                status.postgres = remote_database(&mut self.prober, addresses, &status.writer);
                None
            }
        };
        // A node discards what is below its base, so the highest base is the limit.
        let base = status.nodes.iter().filter_map(|node| node.base).max();
        let mut oldest = None;
        let mut archive_warning = None;
        let mut server_warnings = Vec::new();
        let expects_standby = file.all_writers().len() > 1 + usize::from(file.mount.is_some());
        if expects_standby && status.writer.up && !status.others.iter().any(|other| other.stands_by)
        {
            server_warnings.push("no standby writer is ready".into());
        }
        if let Some((file, dir)) = local
            && let Some(address) = file.postgres
        {
            let (reports, directory) = (dir.reports(), &dir.directory);
            let database = self.local_database(&dir, &file, &reports, address, &status.writer);
            let mut hazards = hazards::of_primary(&database.primary);
            // A machine checks its own certificates.
            let folder = file.transport.folder().filter(|_| file.machines.is_none());
            hazards.extend(folder.and_then(hazards::of_certificates));
            status.postgres = Some(database);
            oldest = base.and_then(|base| {
                RestorePoints::since(&directory.join(RESTORE_POINTS_FILE), Lsn::new(base))
            });
            let mut archive = reports.archive();
            archive_warning = archive.as_mut().and_then(|archive| archive.warnings.pop());
            status.archive = archive.map(Into::into);
            let last = reports.last_server().map(|server| server.report).unwrap_or_default();
            server_warnings.splice(..0, reports.findings.warnings.iter().cloned());
            server_warnings.extend(last.order_warning.clone());
            server_warnings.extend(last.configuration.warning().map(Into::into));
            server_warnings.extend(last.notice.iter().map(ToString::to_string));
            server_warnings.extend(hazards);
            status.region = reports.region().filter(|_| status.writer.up);
        }
        let archived = status.archive.as_ref().and_then(|archive| archive.oldest);
        let points = oldest.map(RestorePoint::from).into_iter().chain(archived);
        status.oldest = points.min_by_key(|point| point.time.0);
        status.backtrack = status.writer.vdl.zip(base).map(|(vdl, base)| BacktrackWindow {
            window_lsns: file.backtrack_window_lsns,
            available_lsns: vdl.saturating_sub(oldest.map_or(base, |(_, lsn)| lsn.get())),
            available_seconds: status.oldest.map(|oldest| oldest.seconds_ago),
        });
        let is_volume_up = status.verdict.severity != Severity::Bad;
        if let Some(database) = &status.postgres {
            status.verdict = database.verdict(status.verdict);
        }
        if let Some(region) = status.region.as_ref().filter(|_| is_volume_up) {
            status.verdict = region_verdict(region, status.verdict);
        }
        let degradation = status.archive.as_ref().and_then(ArchiveReport::degradation);
        if let Some(reason) = degradation.or(archive_warning.as_deref())
            && status.verdict.severity == Severity::Good
        {
            status.verdict =
                Verdict::new(Severity::Warn, format!("PostgreSQL is up, but {reason}"));
        }
        for warnings in server_warnings {
            let Verdict { severity, message } = status.verdict;
            let severity = if severity == Severity::Good { Severity::Warn } else { severity };
            status.verdict = Verdict::new(severity, format!("{message}; {warnings}"));
        }
        status
    }

    fn local_database(
        &mut self,
        dir: &ClusterDir,
        file: &ClusterFile,
        reports: &Reports,
        address: SocketAddr,
        writer: &ActiveWriter,
    ) -> DatabaseHealth {
        let directory = &dir.directory;
        // A frozen or partitioned writer may still report that its server is open.
        let epoch = writer.epoch.as_ref().map(|epoch| epoch.counter);
        let current =
            reports.last_server().filter(|last| epoch.is_some_and(|epoch| last.epoch() >= epoch));
        let report = current.as_ref().map(|server| Arc::clone(&server.report)).unwrap_or_default();
        let target = |server: &ServerView, proxy| Target::Local { server: server.address(), proxy };
        let primary = current.as_ref().filter(|_| report.is_started && !report.is_paused());
        let primary = primary.map(|server| target(server, Some(address)));
        let mut names = replicas::serving(file);
        names.extend(reports.reading_standbys());
        let open =
            names.iter().map(|name| reports.open_replica(name).filter(|_| !report.is_paused()));
        let open = Vec::from_iter(open);
        let replica = |server: &ServerView| target(server, None);
        let targets: Vec<_> = open.iter().flatten().map(replica).chain(primary.clone()).collect();
        let replies = self.prober.probe(&targets, epoch.unwrap_or_default());
        let probed = |target: Option<Target>| replies.get(&target?).map(ServerHealth::probed);

        // A pause that has begun meanwhile may have failed the probes.
        let pause = report.pause.and_then(|_| dir.reports().last_server()?.report.pause);
        let is_paused = report.is_paused() || pause.is_some_and(|now| Some(now) != report.pause);
        let probed = |target| if is_paused { Some(ServerHealth::paused()) } else { probed(target) };
        let mut primary = probed(primary).unwrap_or_else(|| match epoch {
            None => ServerHealth::without_writer(),
            Some(_) if reports.is_unknown => ServerHealth::without_supervisor(),
            Some(_) => ServerHealth::closed(report.problem.clone()),
        });
        primary.instance = report.instance.clone().filter(|_| report.is_open() && !is_paused);

        self.backlogs.retain(|name, _| names.contains(name));
        let replicas = names.into_iter().zip(&open).map(|(name, open)| {
            let mut server = probed(open.as_ref().map(replica))
                .unwrap_or_else(|| ServerHealth::closed(reports.replica_problem(&name)));
            let own = open.as_ref().map(|server| Arc::clone(&server.report)).unwrap_or_default();
            server.instance.clone_from(&own.instance);
            // The report of an unresponsive replica is out of date.
            let lag = own.lag.filter(|_| server.up);
            let has_notice = reports.replica_servers(&name).iter().any(|it| it.notice().is_some());
            let mut health = self.replica(name, server, lag, primary.vitals);
            health.healthy &= !has_notice;
            health
        });
        let replicas = replicas.collect();
        // A clone that is blocked during its start has not reported any progress yet.
        // One that reads the origin's archive reports no problem.
        let copy = current.as_ref().map(|_| reports.copy()).unwrap_or_default();
        let is_blocked = copy.progress().is_some() && copy.problem.is_some();
        let waits_for_origin = (is_blocked || !primary.up) && is_origin_down(directory);
        let backtrack_epoch = current.map(|_| report.kept_since);
        let ServerReport { stored_bytes, mirror_bytes, .. } = *report;
        DatabaseHealth {
            address,
            primary,
            waits_for_origin,
            replicas,
            pause,
            stored_bytes,
            mirror_bytes,
            backtrack_epoch,
            failover_time: Some(
                reports.failovers.last().map_or(0, |last| last.time_ms.unsigned_abs() / 1000),
            ),
        }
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
        let is_current = server.state == ServerState::Up && streaming && !is_behind;
        let healthy = is_current || server.state == ServerState::Paused;
        ReplicaHealth { name, server, streaming, lag_bytes, lag_ms, healthy }
    }
}

/// Returns the verdict of a cluster that is a `region`, given the one that ignores that.
fn region_verdict(region: &RegionReport, other: Verdict) -> Verdict {
    let is_primary = region.role == RegionRole::Primary;
    match (region.outage(), region.degradation(), other.severity) {
        (Some(outage), ..) => Verdict::new(Severity::Bad, outage),
        (None, Some(cause), _) if region.role == RegionRole::HandingOver => {
            Verdict::new(Severity::Bad, cause)
        }
        // A secondary region cannot do more without the primary, and its replicas serve reads.
        (None, Some(cause), _) if !is_primary => Verdict::new(Severity::Warn, cause),
        (None, Some(cause), Severity::Good) => {
            Verdict::new(Severity::Warn, format!("PostgreSQL is up, but {cause}"))
        }
        (None, None, Severity::Good) if !is_primary => {
            Verdict::new(Severity::Good, "secondary region, all nodes are up".into())
        }
        (None, ..) => other,
    }
}

/// Probes the primary of writers that listen at `addresses`. Only the active writer listens.
fn remote_database(
    prober: &mut Prober,
    addresses: &[SocketAddr],
    writer: &ActiveWriter,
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
    Some(DatabaseHealth {
        address,
        primary,
        waits_for_origin: false,
        replicas: Vec::new(),
        pause: None,
        stored_bytes: None,
        mirror_bytes: None,
        backtrack_epoch: None,
        failover_time: None,
    })
}

/// Returns whether `directory` holds an incomplete clone whose origin is not running.
fn is_origin_down(directory: &Path) -> bool {
    let is_down = |directory: PathBuf| {
        let dir = ClusterDir::new(directory);
        // A supervisor on this machine runs the origin, or the directory only describes it.
        let remote = dir.file().ok().flatten().filter(|file| file.machines.is_some());
        remote.map_or_else(|| dir.running().is_err(), |file| file.connect(ORIGIN_TIMEOUT).is_err())
    };
    clones::origin(directory).is_ok_and(|origin| origin.is_some_and(|it| is_down(it.directory)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_is_the_age_of_the_oldest_position_not_replayed() {
        let mut backlog = Backlog::default();
        let mut lag = |primary, replayed, second| {
            backlog.update(primary, replayed, Timestamp::new(Duration::from_secs(second))).as_secs()
        };
        assert_eq!(lag(100, 100, 0), 0);
        assert_eq!(lag(200, 100, 3600), 0, "idle time is not lag");
        assert_eq!(lag(300, 100, 3610), 10);
        assert_eq!(lag(300, 200, 3625), 15);
        assert_eq!(lag(250, 200, 3630), 0, "a backtrack discarded position 300");
        assert_eq!(lag(250, 260, 3640), 0);
    }
}
