//! Runs the primary, the archiver and the copy of a clone on a mounted volume.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use quorate_fs::Reclaimer;
use quorate_fs::layout::SUPERBLOCK;
use quorate_fs::mounting::Mounting;
use quorate_plane::SOUND;
use quorate_plane::stall_guard::StallGuard;
use quorate_postgres::fresh_reads::FreshReads;
use quorate_postgres::handoff::ClientAccess;
use quorate_postgres::memory::MemoryShare;
use quorate_postgres::pause::{Hold, Pauser};
use quorate_postgres::restore_points::RestorePoints;
use quorate_postgres::watchdog::{LEASE, Watchdog};
use quorate_postgres::{
    Launch, MountedDatabase, PORT, Reporter, ServerPaths, WalHistory, ownership,
    replication_settings,
};
use quorate_runtime::clock::{Timestamp, since_boot};
use quorate_spec::database::{self, PASSWORD_FILE};
use quorate_spec::instance::InstanceSpec;
use quorate_spec::locate::ClusterDir;
use quorate_spec::poll::POLL_INTERVAL;
use quorate_spec::restore::RESTORE_POINTS_FILE;
use quorate_spec::{Result, logs};
use quorate_volume::cluster_file::ClusterFile;
use quorate_volume::config_file::images_max;
use quorate_wire::consistency::Consistency;

use super::archiving::Archiving;
use super::coverage::ArchiveCoverage;
use super::mounted::Ending;
use super::opening::Epoch;
use super::operations::Operations;
use super::own_mirror;
use super::primary::Primary;
use super::regions::Regions;
use super::setup::MountSetup;
use crate::caches::MountCaches;
use crate::clients::ServerSite;
use crate::copy::{CopyMonitor, CopySource};
use crate::{mount, priority};

impl Epoch<'_> {
    /// Serves the mounted volume until the epoch ends.
    pub(super) fn serve_mounted(
        &self,
        mounting: Mounting,
        regions: &Regions,
        source: CopySource,
        is_rewound: bool,
    ) -> Result<Ending> {
        let Self { config, listen, programs, stop, opened, opened_at, link, reporter, .. } = *self;
        let (cluster, Self { origin, policy, .. }) = (self.cluster, self);
        let id = config.volume;
        let file = ClusterDir::new(cluster).file()?.filter(|it| it.volume() == id);
        let writers = file.as_ref().map(database::all_sockets).unwrap_or_default();
        let watchdog =
            programs.and_then(|_| mount::start_watchdog(&mounting, reporter.sockets(), &writers));
        self.watch_shutdown(&mounting, regions);
        self.start_mirror(&mounting);
        self.start_reclaimer(&mounting);
        let places = ServerPaths {
            files: mounting.at().to_path_buf(),
            reporter: reporter.clone(),
            log: self.setup.home.join(logs::POSTGRES_FILE),
            password: cluster.join(PASSWORD_FILE),
        };
        let is_over =
            || stop.is_over() || mounting.failed().is_some() || regions.change().is_some();
        let is_copy = origin.is_some() || source.restore.is_some();
        let mut copy = CopyMonitor::new(cluster, link, is_copy, source);
        let isolate =
            if is_copy { replication_settings::cut } else { replication_settings::upgrade };
        if let Some(programs) = programs
            && let Err(error) = ownership::adopt(programs, mounting.files())
                .and_then(|()| isolate(programs, &places.files, id))
            && mounting.failed().is_none()
        {
            return Err(error.into());
        }
        let points = cluster.join(RESTORE_POINTS_FILE);
        let mut restore_points = RestorePoints::open(&points)?;
        let start = opened.recovery_point.lsn();
        let reached = restore_points.last().filter(|(_, lsn)| *lsn == start);
        let start = (start, reached.map_or(opened_at, |(time, _)| time));
        let setup = policy.clone().map(|policy| (policy, config.access(), listen));
        let start = (!is_copy && !is_rewound).then_some(start);
        let mut archiving = Archiving::new(setup, start, id, (link, reporter), cluster);
        // A search by WAL position needs restore points whose positions only rise.
        let history = self.wal_history();
        let mut has_old_wal = programs.is_some() && history.is_restart_due(mounting.files());
        // Without the record of a backtrack, the return to its target would look like idle time.
        // So it would if this clock is behind the one of that record.
        let is_recorded = |(time, lsn)| {
            let left = RestorePoints::left(&points);
            left.iter().any(|range| range.above == lsn && (time..=opened_at).contains(&range.until))
        };
        let start = start.filter(|_| !has_old_wal || reached.is_some_and(is_recorded));
        let mut primary = self.primary(&mounting, regions, &places, file, watchdog.as_ref())?;
        copy.poll(&mounting, reporter)?;
        let mut awake = None;
        let mut has_points = false;
        // On this clock, the time before the first poll counts as a stall.
        let now = || since_boot().since(Timestamp::default());
        let mut guard = StallGuard::default();
        while !is_over() {
            // The replicas of other regions cannot resume a paused primary.
            awake = regions
                .has_others()
                .then(|| awake.or_else(|| Hold::request(&reporter.view()).ok().flatten()))
                .flatten();
            if let Some(primary) = primary.as_mut().filter(|_| copy.may_commit())
                && let Err(error) = primary.poll(mounting.files(), &is_over)
            {
                // A lost volume or a stop request is not a failure of PostgreSQL.
                if is_over() {
                    break;
                }
                return Err(error.into());
            }
            has_old_wal = has_old_wal && history.is_restart_due(mounting.files());
            // A clone has restore points only once it is fully copied. A failure to record one,
            // such as a full disk, leaves a gap and must not stop the database.
            if copy.poll(&mounting, reporter)? && !has_old_wal {
                let volume = mounting.files().pages().own().volume();
                let start = start.filter(|_| !has_points);
                has_points = true;
                let vdl = volume.vdl();
                let is_idle = restore_points.last().is_some_and(|(_, last)| last == vdl);
                let is_confirmed = || {
                    let read = volume.read(SUPERBLOCK, Consistency::Strict);
                    read.is_ok_and(|read| read.wait(LEASE).is_ok())
                };
                if guard.poll(SOUND, now()) || (is_idle && start.is_none()) {
                    let _ = restore_points.note(vdl);
                } else if is_confirmed() && guard.confirm(SOUND, now()) {
                    let _ = start.map(|(lsn, _)| restore_points.resume(opened_at, lsn));
                    let _ = restore_points.note(volume.vdl());
                }
                archiving.poll(&mounting);
            }
            primary.as_mut().map_or_else(|| thread::sleep(POLL_INTERVAL), Primary::wait);
        }
        let files = Arc::clone(mounting.files());
        let ending = self.close(mounting, regions, archiving, primary)?;
        own_mirror::save(&files);
        // Clients commit until PostgreSQL has stopped.
        if has_points && matches!(ending, Ending::Stopped) && files.failed().is_none() {
            let _ = restore_points.finish(files.pages().own().volume().vdl());
        }
        Ok(ending)
    }

    fn wal_history(&self) -> WalHistory {
        WalHistory::new(&self.setup.home, self.config.volume, self.opened.kept_since.counter())
    }

    /// Empties freed pages once the archive has the states that need them.
    fn start_reclaimer(&self, mounting: &Mounting) {
        let coverage = ArchiveCoverage::new(self.link, self.cluster.join(RESTORE_POINTS_FILE));
        let seconds = self.policy.as_ref().map_or(0, |policy| policy.retention.0);
        Reclaimer {
            files: Arc::downgrade(mounting.files()),
            window: self.config.backtrack_window,
            retention: Duration::from_secs(seconds.into()),
            archived: move || coverage.range(),
        }
        .start();
    }

    /// Prepares the primary, if the volume has a database.
    fn primary<'a>(
        &'a self,
        mounting: &Mounting,
        regions: &Regions,
        places: &'a ServerPaths,
        file: Option<ClusterFile>,
        watchdog: Option<&Watchdog>,
    ) -> Result<Option<Primary<'a>>> {
        let Self { setup, spec, opened, .. } = self;
        let Some(programs) = self.programs else { return Ok(None) };
        let id = self.config.volume;
        // The writers of a local cluster see each other's epochs.
        let needs_lease =
            file.as_ref().is_none_or(|file| file.machines.is_some()) || spec.has_other_machines;
        // Without an endpoint, the server is reached only through its socket.
        let own = setup.listener.as_ref().map(|(address, _)| *address);
        let port = own.or(file.and_then(|it| it.postgres)).map_or(PORT, |it| it.port());
        let access = self.set_up_clients(mounting, watchdog, needs_lease)?;
        let launch = Launch::new(opened.epoch.counter())
            .succeeding(self.clock)
            .with_port(port)
            .with_history(self.wal_history().with_region_failover(regions.has_failed_over()))
            .with_clients(access);
        let launch = launch.with_memory(MemoryShare::take(spec.settings.memory, id));
        let database = MountedDatabase::new(programs, places, mounting.files());
        let operations = Operations::start(database, id, places);
        let caches = MountCaches::new(mounting.files(), |pages, mib| {
            pages.own().volume().limit_images(images_max(mib));
        });
        let primary = Primary::new(self, programs, places, launch, caches, operations);
        Ok(Some(primary.with_pauser(start_pauser(spec, self.reporter))))
    }

    /// Starts the primary's lease too, if it has a direct port or `needs_lease` anyway.
    fn set_up_clients(
        &self,
        mounting: &Mounting,
        watchdog: Option<&Watchdog>,
        needs_lease: bool,
    ) -> Result<ClientAccess> {
        let MountSetup { settings, offset, certificates, listener, .. } = self.setup;
        let volume = self.config.volume;
        let files = Arc::downgrade(mounting.files());
        // A strict read succeeds only if a read quorum knows of no newer writer. Waiting for it
        // does not keep the volume open.
        let confirm = move || {
            let read = files.upgrade().and_then(|files| {
                files.pages().own().volume().read(SUPERBLOCK, Consistency::Strict).ok()
            });
            read.is_some_and(|read| read.wait(LEASE).is_ok())
        };
        let site = ServerSite {
            spec: &self.spec,
            settings,
            certificates,
            volume,
            offset: Some(*offset),
            own_listener: listener.as_ref().map(|(_, rules)| rules),
            reporter: self.reporter,
            watchdog,
        };
        let epoch = self.opened.epoch.counter();
        let reads = priority::raised(|| FreshReads::of_primary(epoch, confirm.clone()))?;
        let access = site.set_up(reads, confirm.clone())?;
        if needs_lease && access.direct.is_none() {
            let watchdog = watchdog.ok_or("the primary has no watchdog to enforce its lease")?;
            priority::raised(|| watchdog.require_lease(confirm))?;
        }
        Ok(access)
    }
}

/// Returns the pauser of a primary that is to pause. A failure only keeps the primary running.
fn start_pauser(spec: &InstanceSpec, reporter: &Reporter) -> Option<Pauser> {
    let start = || -> Result<Option<Pauser>> {
        let idle = spec.checked_settings()?.idle_time()?;
        Ok(idle.map(|idle| Pauser::start(reporter, idle)).transpose()?)
    };
    start().inspect_err(|error| tracing::warn!(%error, "the primary will not pause")).ok()?
}
