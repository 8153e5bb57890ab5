//! Polls a cluster and its database. `/health`, `/metrics`, `quorate status`, `quorate top` and
//! `quorate pg status` all use a [`Monitor`].

use std::collections::{HashMap, VecDeque};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_cluster::locate::{self, ClusterDir};
use quorate_cluster::regions::{RegionReport, RegionRole};
use quorate_cluster::replicas::{self, ReplicaSet};
use quorate_cluster::restore::{RESTORE_POINTS_FILE, RestorePoint};
use quorate_cluster::{Result, archive, clones, database, warnings};
use quorate_core::lsn::Lsn;
use quorate_postgres::instance::{self, InstanceStatus};
use quorate_postgres::pause::PauseState;
use quorate_postgres::replica::Lag;
use quorate_postgres::restore_points::RestorePoints;
use quorate_postgres::server_notice::ServerNotice;
use quorate_postgres::state::kept_since;
use quorate_postgres::{State, explanation, text_order};
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_volume::cluster_file::ClusterFile;
use quorate_volume::config_file::WriterFile;

use crate::archive_status::ArchiveReport;
use crate::cluster_status::{ActiveWriter, ClusterStatus, examine};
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
    Local(PathBuf),
    /// The same, but the cluster is described by a writer's configuration, without the database.
    LocalByConfig(PathBuf),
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
            return Ok(Self::local(&target.dir.directory));
        }
        let config = target.writer_file();
        if !WriterFile::mount(&config)?.is_some_and(|mount| mount.postgres) {
            return Ok(Self::with(Deployment::VolumeOnly));
        }
        // The file may belong to a writer of `quorate up`, which has no listener of its own.
        let directory = config.with_file_name("..");
        let cluster = ClusterFile::load(&directory).ok().flatten();
        if cluster.is_some_and(|it| it.postgres.is_some() && it.volume() == file.volume()) {
            return Ok(Self::with(Deployment::LocalByConfig(directory)));
        }
        let addresses = file.writers().map(|it| SocketAddr::new(it.address.ip(), DEFAULT_PORT));
        Ok(Self::with(Deployment::Remote(addresses.collect())))
    }

    /// Returns a monitor for the cluster that `quorate up` runs in `directory`.
    #[must_use]
    pub fn local(directory: &Path) -> Self {
        Self::with(Deployment::Local(directory.to_path_buf()))
    }

    /// Returns the cluster's directory on this machine, if it has one.
    #[must_use]
    pub fn directory(&self) -> Option<&Path> {
        match &self.deployment {
            Deployment::Local(directory) | Deployment::LocalByConfig(directory) => Some(directory),
            Deployment::VolumeOnly | Deployment::Remote(_) => None,
        }
    }

    /// Returns the status of the volume and its database. The database adds at most
    /// [`crate::probe::REPLY_TIMEOUT`] to the time that [`examine`] takes.
    pub fn observe(&mut self, file: &ClusterFile) -> ClusterStatus {
        let mut status = examine(file);
        let local = match &self.deployment {
            Deployment::VolumeOnly => None,
            Deployment::Local(directory) => Some((file.clone(), directory.clone())),
            Deployment::LocalByConfig(directory) => {
                ClusterFile::load(directory).ok().flatten().map(|file| (file, directory.clone()))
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
        if let Some((file, directory)) = local
            && let Some(address) = file.postgres
        {
            let database = self.local_database(&file, &directory, address, &status.writer);
            status.postgres = Some(database);
            oldest = base.and_then(|base| {
                RestorePoints::since(&directory.join(RESTORE_POINTS_FILE), Lsn::new(base))
            });
            let mut archive = archive::status(&file);
            archive_warning = archive.as_mut().and_then(|archive| archive.warnings.pop());
            status.archive = archive.map(Into::into);
            let writers = database::all_sockets(&file);
            server_warnings.extend(text_order::load_warning(&writers));
            server_warnings
                .extend(ReplicaSet::read(&directory).err().map(|error| error.to_string()));
            let notice = State::last(&writers).and_then(|(_, sockets)| ServerNotice::load(sockets));
            server_warnings.extend(notice.iter().map(ToString::to_string));
            status.region = RegionReport::load(&file).filter(|_| status.writer.up);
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
        for warnings in warnings::load(file.volume()).into_iter().chain(server_warnings) {
            let Verdict { severity, message } = status.verdict;
            let severity = if severity == Severity::Good { Severity::Warn } else { severity };
            status.verdict = Verdict::new(severity, format!("{message}; {warnings}"));
        }
        status
    }

    fn local_database(
        &mut self,
        file: &ClusterFile,
        directory: &Path,
        address: SocketAddr,
        writer: &ActiveWriter,
    ) -> DatabaseHealth {
        let sockets = database::all_sockets(file);
        // The state file of a killed or fenced writer may still say that its server is open.
        let epoch = writer.epoch.as_ref().map(|epoch| epoch.counter);
        let current = State::last(&sockets).filter(|(it, _)| epoch.is_some_and(|e| it.epoch >= e));
        let pause = || current.and_then(|(_, sockets)| PauseState::load(sockets));
        let before = pause();
        let was_paused = before.is_some_and(|it| it.is_paused);
        let primary = current
            .filter(|(state, _)| state.is_open && !was_paused)
            .map(|(_, sockets)| Target::Local { sockets: sockets.clone(), proxy: Some(address) });
        let mut names = ReplicaSet::load(directory).map_or_else(Vec::new, |it| it.names);
        names.retain(|name| !replicas::is_draining(directory, name));
        let open: Vec<_> =
            names.iter().map(|name| replicas::open(file, name).filter(|_| !was_paused)).collect();
        let replica = |sockets: &PathBuf| Target::Local { sockets: sockets.clone(), proxy: None };
        let targets: Vec<_> = open.iter().flatten().map(replica).chain(primary.clone()).collect();
        let replies = self.prober.probe(&targets, epoch.unwrap_or_default());
        let probed = |target: Option<Target>| replies.get(&target?).map(ServerHealth::probed);
        // A pause that has begun meanwhile may have failed the probes.
        let pause = pause();
        let is_paused = was_paused || pause.is_some_and(|it| it.is_paused);
        let is_paused = is_paused || before.zip(pause).is_some_and(|(old, new)| old != new);
        let probed = |target| if is_paused { Some(ServerHealth::paused()) } else { probed(target) };

        let mut primary = probed(primary).unwrap_or_else(|| match epoch {
            None => ServerHealth::without_writer(),
            Some(_) => ServerHealth::closed(current.and_then(|(_, it)| explanation(it))),
        });
        let running = current.filter(|(state, _)| state.is_open && !is_paused);
        primary.instance = running.and_then(|(_, sockets)| InstanceStatus::load(sockets));
        self.backlogs.retain(|name, _| names.contains(name));
        let replicas = names.into_iter().zip(&open).map(|(name, sockets)| {
            let mut server = probed(sockets.as_ref().map(replica))
                .unwrap_or_else(|| ServerHealth::closed(replicas::problem(file, &name)));
            server.instance = sockets.as_deref().and_then(InstanceStatus::load);
            // The report of an unresponsive replica is out of date.
            let report = sockets.as_ref().filter(|_| server.up).and_then(|it| Lag::load(it));
            let mut health = self.replica(name, server, report, primary.vitals);
            health.healthy &= sockets.as_deref().and_then(ServerNotice::load).is_none();
            health
        });
        let replicas = replicas.collect();
        let is_incomplete = current.is_some_and(|(_, it)| clones::progress(it).is_some());
        // A clone that is blocked during its start has not reported any progress yet.
        // One that reads the origin's archive reports no problem.
        let is_blocked = current.is_some_and(|(_, sockets)| clones::problem(sockets).is_some());
        let waits_for_origin =
            ((is_incomplete && is_blocked) || !primary.up) && is_origin_down(directory);
        let backtrack_epoch = current.map(|(_, sockets)| kept_since(sockets));
        let [stored_bytes, mirror_bytes] = [instance::STORED_FILE, instance::MIRRORED_FILE]
            .map(|file| current.and_then(|(_, sockets)| instance::published_bytes(sockets, file)));
        DatabaseHealth {
            address,
            primary,
            waits_for_origin,
            replicas,
            pause,
            stored_bytes,
            mirror_bytes,
            backtrack_epoch,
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
    })
}

/// Returns whether `directory` holds an incomplete clone whose origin is not running.
fn is_origin_down(directory: &Path) -> bool {
    let is_down = |directory| {
        let dir = ClusterDir { directory };
        let responds = |file: ClusterFile| file.connect(ORIGIN_TIMEOUT).is_ok();
        let file = || ClusterFile::load(&dir.directory).ok().flatten();
        if dir.is_machine() { !file().is_some_and(responds) } else { dir.running().is_err() }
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
