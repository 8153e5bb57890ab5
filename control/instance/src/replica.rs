//! An instance as a read replica.
//!
//! A replica has no copy of the database. It mounts a snapshot of the volume, keeps later changes
//! in an overlay on its own disk, and replays the primary's WAL. When the overlay is too large, a
//! new server on a fresh snapshot replaces the current one, which keeps running until
//! its sessions have finished their transactions.

use std::path::Path;
use std::time::Duration;
use std::{fs, thread};

use parking_lot::Mutex;
use quorate_core::global::{Progress, Role};
use quorate_fs::files::{Reads, Syncs};
use quorate_fs::fuse::{KernelCache, Users};
use quorate_fs::layout::SUPERBLOCK;
use quorate_fs::mirror::{DIRECTORY as MIRROR_DIRECTORY, Mirror};
use quorate_fs::mounting::{MountOptions, Mounting};
use quorate_fs::overlay::{Overlay, Snapshot};
use quorate_fs::pinned::Pinned;
use quorate_fs::source::Source;
use quorate_postgres::fresh_reads::FreshReads;
use quorate_postgres::memory::MemoryShare;
use quorate_postgres::pause::Hold;
use quorate_postgres::replica::{self, ReadReplica, ReplicaOptions, Waiting};
use quorate_postgres::wal_relay::RelayGroup;
use quorate_postgres::working_set::WorkingSet;
use quorate_postgres::{PostgresError, Programs, ServerPaths, activity, ownership};
use quorate_regions::stored_role;
use quorate_runtime::allocator;
use quorate_runtime::clock::Clock;
use quorate_runtime::tls::FOLDER;
use quorate_spec::database::{self, PASSWORD_FILE};
use quorate_spec::direct::replica_offsets;
use quorate_spec::locate::ClusterDir;
use quorate_spec::poll::POLL_INTERVAL;
use quorate_spec::regions::region_of;
use quorate_spec::replicas::{MOUNT_POINT, ReplicaSet};
use quorate_spec::reports::SupervisorLink;
use quorate_spec::{Result, bail, fault};

use self::reports::SlotReports;
use self::server::{DISK_FULL, PrimaryLink, ReplicaServer, is_disk_full, is_outdated, is_running};
use self::slots::Slots;
use self::working_set::Publisher;
use crate::caches::MountCaches;
use crate::clients::ServerSite;
use crate::signals::{self, Polled, StopSignal};
use crate::{mount, priority};

mod reports;
mod server;
mod slots;
mod snapshot;
pub(crate) mod standby;
mod working_set;

/// The only refusal of a primary that lets a running replica continue: it was checked when it
/// started.
pub(crate) const UNCHECKED: &str = "the primary region has not sent its collation versions yet";

/// The timeout of requests to the writer.
const WRITER_TIMEOUT: Duration = Duration::from_secs(5);

/// The delay after a failed start.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The age of a pin, in LSNs, at which its server is replaced: half of what the writer retains.
/// Only a pin that cannot be moved gets so old.
pub const SNAPSHOT_AGE_MAX: u64 = quorate_volume::volume::PINNED_LSNS_MAX / 2;

/// One read replica.
#[derive(Debug)]
pub struct Replica<'a> {
    /// The cluster.
    pub dir: &'a ClusterDir,
    /// The name of its instance.
    pub name: &'a str,
    /// Its name in the primary's `synchronous_standby_names`.
    pub standby_name: &'a str,
    /// When its server is replaced, and how.
    pub limits: ReplicaLimits,
}

/// When the server of a replica is replaced, and how.
#[derive(Clone, Copy, Debug)]
pub struct ReplicaLimits {
    /// The size of the overlay at which it is replaced.
    pub overlay_bytes: u64,
    /// The age of the snapshot, in LSNs, at which it is replaced.
    pub snapshot_age: u64,
    /// How long a replaced server keeps its idle sessions.
    pub drain_grace: Duration,
}

impl ReplicaLimits {
    /// Those of a supervised instance.
    pub const DEFAULT: Self = Self {
        overlay_bytes: 8 << 30,
        snapshot_age: SNAPSHOT_AGE_MAX,
        drain_grace: Duration::from_secs(60),
    };
}

impl Replica<'_> {
    /// Runs an instance that is never a writer, until the process is asked to stop.
    pub fn run(&self, exit_with_parent: bool) -> Result<()> {
        let stop = signals::watch(exit_with_parent, Polled)?;
        if exit_with_parent {
            priority::start_session();
        }
        // Each start of a server allocates large buffers, which must return to the system.
        allocator::keep_freed_memory();
        let programs = Programs::find()?;
        let runtime = self.dir.running()?.mounts();
        let link = SupervisorLink::connect(&runtime, self.name)?;
        if link.await_spec(|| !stop.is_over()).is_some() {
            self.serve(&programs, &SlotReports::new(link, &runtime, self.name), &stop);
            // That of a standby remains, because it may be about to start the primary.
            WorkingSet::remove(&self.dir.directory.join(self.name));
        }
        Ok(())
    }

    /// Keeps a server running until `stop`.
    fn serve(&self, programs: &Programs, reports: &SlotReports, stop: &StopSignal) {
        let slots = Mutex::new(Slots::new(self.dir.directory.clone()));
        let publisher = Publisher::new(self.dir.directory.join(self.name));
        thread::scope(|scope| {
            scope.spawn(|| publisher.run(stop));
            // A start can wait for hours, and the running servers need supervision meanwhile.
            scope.spawn(|| {
                while !stop.is_over() {
                    slots.lock().poll(programs, self.limits, reports.is_draining());
                    thread::sleep(POLL_INTERVAL);
                }
            });
            let mut logged = None;
            // A server exits with the thread that started it, so this one starts them all.
            while !stop.is_over() {
                let is_draining = reports.is_draining();
                if is_draining && slots.lock().is_empty() {
                    // This shows the autoscaler that the replica can be removed.
                    reports.clean_up();
                }
                let vacancy = slots.lock().vacancy().filter(|_| !is_draining);
                let Some(slot) = vacancy else {
                    // The old server has recovered while its replacement failed.
                    if logged.take_if(|_| slots.lock().is_settled()).is_some() {
                        reports.clear_problems();
                    }
                    thread::sleep(POLL_INTERVAL);
                    continue;
                };
                match self.replace(programs, stop, &slots, &publisher, reports, slot) {
                    Ok(()) => {
                        logged = None;
                        reports.clear_problems();
                    }
                    Err(_) if stop.is_over() || reports.is_draining() => {}
                    Err(error) => {
                        let problem = Some(error.to_string());
                        if problem != logged {
                            tracing::warn!(%error, "cannot start the replica");
                        }
                        reports.fail(slot, problem.as_deref());
                        logged = problem;
                        thread::sleep(RETRY_DELAY);
                    }
                }
            }
        });
        drop(slots);
        reports.clean_up();
    }

    /// Starts a server in `slot`, and moves new connections to it.
    fn replace(
        &self,
        programs: &Programs,
        stop: &StopSignal,
        slots: &Mutex<Slots>,
        publisher: &Publisher,
        reports: &SlotReports,
        slot: usize,
    ) -> Result<()> {
        let relays = slots.lock().relays.clone();
        let (mut next, _hold) = self.start(programs, stop, publisher, reports, &relays, slot)?;
        // Close the old server first, so that no client sees data that the new one lacks.
        slots.lock().close_current();
        if let Err(error) = next.open(stop) {
            slots.lock().reopen_current()?;
            return Err(if next.is_disk_full() { DISK_FULL.into() } else { error.into() });
        }
        slots.lock().install(next);
        Ok(())
    }

    /// Starts a server on a fresh snapshot, in the slot with this `index`. The primary must not
    /// pause until that is open.
    fn start(
        &self,
        programs: &Programs,
        stop: &StopSignal,
        publisher: &Publisher,
        reports: &SlotReports,
        relays: &RelayGroup,
        index: usize,
    ) -> Result<(ReplicaServer, Option<Hold>)> {
        let (file, _) = database::running(self.dir)?;
        let writers = database::all_sockets(&file);
        let (link, reporter) = (&reports.link, reports.reporter(index));
        let slot = reporter.sockets().parent().unwrap_or(Path::new("")).to_path_buf();
        fs::create_dir_all(&slot)?;
        Waiting::Primary.publish(reporter);
        let leader = loop {
            let last = link.primary();
            // A writer publishes this before it opens.
            let refusal = last.as_ref().and_then(|last| last.report.replica_refusal.clone());
            let open = last.filter(|last| is_running(last) && !last.report.is_importing());
            if let Some(reason) = refusal.clone().filter(|why| why != UNCHECKED) {
                return Err(reason.into());
            }
            match open.filter(|_| refusal.is_none()) {
                Some(leader) => break leader,
                None if stop.is_over() || reports.is_draining() => {
                    return Err(PostgresError::Ended.into());
                }
                None => thread::sleep(POLL_INTERVAL),
            }
        };
        Waiting::Checkpoint.publish(reporter);
        let (clock, lineage) = (Clock::start(), leader.report.lineage.clone());
        let directory = self.dir.directory.canonicalize()?;
        let has_failed_over = || link.primary().is_some_and(|last| last.epoch() != leader.epoch());
        let is_abandoned = &|| stop.is_over() || has_failed_over();
        let hold = Hold::acquire(&leader, is_abandoned)?;
        // The snapshot must have the files for which a restart was ordered.
        let spec = link.spec().ok_or("the supervisor has sent no settings")?;
        reporter.update(|report| report.restarts = spec.replica_restarts);
        replica::prepare(&leader.address(), is_abandoned)?;
        Waiting::Replay.publish(reporter);
        let borrowed = Mirror::borrow(&directory.join(MIRROR_DIRECTORY), file.volume());
        // The thread that reads the snapshot inherits the priority, here and after a failover.
        let pin = || Pinned::new(file.connect(WRITER_TIMEOUT)?, &file.access(), WRITER_TIMEOUT);
        let pinned = priority::raised(pin)?;
        let (epoch, home) = (pinned.epoch(), directory.join(self.name));
        if epoch.counter() != leader.epoch() {
            bail!(Conflict, "a failover is in progress");
        }
        let role = stored_role(region_of(file.volume()), &pinned.read(&[SUPERBLOCK])?.concat())?;
        if matches!(role, Some(Role::Secondary { progress: Progress::Copying { .. }, .. })) {
            bail!(Unavailable, "this region is catching up with the primary region");
        }
        fs::create_dir_all(&home)?;
        let memory = MemoryShare::take(spec.settings.memory, file.volume());
        let options = MountOptions {
            volume: file.volume(),
            at: slot.join(MOUNT_POINT),
            cache_bytes: memory.cache_bytes(),
            syncs: Syncs::All,
            reads: Reads::Snapshot,
            keeping: KernelCache::All,
            owner: programs.owner(),
            users: Users::Server,
        };
        let point = (epoch, pinned.point());
        let source = Source::follow(pinned, file.volume(), directory.clone());
        let overlay = Overlay::new(source, &home)?;
        let progress = activity::reading("mounting the snapshot");
        let mounting = activity::publish_during(reporter, progress, || {
            priority::raised(|| Mounting::over(overlay, epoch, &options))
        })?;
        let places = ServerPaths {
            files: mounting.at().to_path_buf(),
            reporter: reporter.clone(),
            log: home.join("postgres.log"),
            password: directory.join(PASSWORD_FILE),
        };
        let files = mounting.files();
        if let Some(borrowed) = borrowed {
            crate::shared_mirror::lend(borrowed, files, point, file.clone());
        }
        ownership::adopt(programs, files)?;
        publisher.watch(files, &memory);
        priority::raised(|| snapshot::keep_pinned(files, link.clone()))?;
        snapshot::keep_sliding(files, &home, reporter)?;
        let is_remote = matches!(role, Some(Role::Secondary { .. }));
        let reads =
            if is_remote { FreshReads::of_remote_replica() } else { snapshot::fresh_reads(files) }?;
        let relay = priority::raised(|| relays.listen(programs, &slot, &reads))?;
        let is_over = || {
            stop.is_over()
                || is_outdated(files.pages().snapshot(), &leader)
                || relay.refusal().is_some()
                || link.primary().is_some_and(|last| reporter.report().is_replaced_by(&last.report))
        };
        let watchdog = mount::start_watchdog(&mounting, places.sockets(), &writers);
        let offset = replica_offsets(self.name).and_then(|offsets| offsets.get(index).copied());
        let site = ServerSite {
            spec: &spec,
            settings: &directory,
            certificates: &directory.join(FOLDER),
            volume: file.volume(),
            offset,
            own_listener: None,
            reporter,
            watchdog: watchdog.as_ref(),
        };
        // A replica serves without a writer. Its lease shows that this process is running.
        let access = site.set_up(reads, || true)?;
        let set = ReplicaSet::of(&file)
            .ok_or_else(|| fault!(Refused, "the cluster has no read-only endpoint"))?;
        let mut scaling = MountCaches::new(files, |_, _| ()).scaling(link, &spec, Some(self.name));
        // It must not acknowledge commits for a replica of the primary's region.
        let standby_name =
            format!("{}{}", self.standby_name, if is_remote { ".remote" } else { "" });
        let replica = ReplicaOptions::new(&standby_name, set.address.port())
            .of_instance(self.name)
            .in_cluster(&directory)
            .with_relay(&slot)
            .ahead_of_primary(spec.expects_restart)
            .with_clients(access)
            .with_memory(memory)
            .with_size((scaling.size)());
        let mut follower =
            ReadReplica::launch(programs, &places, files, leader.clone(), &replica, &is_over)
                .map_err(|error| match is_disk_full(files) {
                    true => DISK_FULL.into(),
                    false => relay.refusal().unwrap_or_else(|| error.to_string()),
                })?;
        follower.scale(scaling);
        let link = PrimaryLink { relay, supervisor: link.clone(), writers, lineage, is_remote };
        let server = ReplicaServer::new(
            follower,
            watchdog,
            mounting,
            (index, reporter.clone()),
            link,
            clock,
        );
        Ok((server, hold))
    }
}
