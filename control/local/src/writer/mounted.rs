//! A writer that mounts its volume, and optionally runs the PostgreSQL primary on it.

use std::cell::Cell;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::thread;

use procfs::ProcError;
use procfs::process::Process;
use quorate_backup::status::ArchiveStatus;
use quorate_cluster::database::{self, PASSWORD_FILE};
use quorate_cluster::database_settings::DatabaseSettings;
use quorate_cluster::direct::writer_offset;
use quorate_cluster::locate::ClusterDir;
use quorate_cluster::poll::{IDLE_INTERVAL, POLL_INTERVAL};
use quorate_cluster::restore::RESTORE_POINTS_FILE;
use quorate_cluster::{Result, archive, clones, database_settings};
use quorate_fs::copying::{CloneError, Copying};
use quorate_fs::files::{Files, FilesError, Reads, Syncs};
use quorate_fs::fuse::{KernelCache, Users};
use quorate_fs::internal::Reclaimer;
use quorate_fs::layout::{Origin, SUPERBLOCK};
use quorate_fs::mounting::{self, MountError, MountOptions, Mounting, WritableVolume};
use quorate_fs::pages::MountedVolume;
use quorate_fs::source::{Source, SourceError};
use quorate_postgres::direct::DirectListener;
use quorate_postgres::internal::activity;
use quorate_postgres::pause::{Hold, Pauser};
use quorate_postgres::restore_points::RestorePoints;
use quorate_postgres::shutdown::{self, ShutdownReport};
use quorate_postgres::watchdog::{LEASE, Watchdog};
use quorate_postgres::{
    Launch, MountedDatabase, PORT, Programs, SOCKETS, ServerPaths, WalHistory, explain, ownership,
    replication_settings, temporary,
};
use quorate_volume::cluster_file::ClusterFile;
use quorate_volume::config_file::{MountFile, images_max};
use quorate_volume::volume::{Volume, VolumeConfig, VolumeError};
use quorate_volume::writer::WriterError;
use quorate_wire::config::VolumeId;
use quorate_wire::consistency::Consistency;

use super::archive::{Restore, Settled, Unmounted};
use super::archiving::Archiving;
use super::operations::Operations;
use super::primary::Primary;
use super::regions::{self, Change, RegionSetup, Regions};
use super::{WriterOptions, log_opened, return_to_standby};
use crate::caches::MountCaches;
use crate::clone::CopyMonitor;
use crate::direct::DirectServer;
use crate::signals::{self, Polled, StopSignal};
use crate::{mount, priority};

/// How often binding this process's previous address is retried: for ten seconds.
const LISTEN_RETRIES: u32 = 500;

/// How an epoch has ended.
#[derive(Debug)]
pub(super) enum Ending {
    /// This process must stop.
    Stopped,
    /// This writer has lost the volume.
    Lost(VolumeError),
    /// The region's role has changed, which takes a new epoch.
    Reopen,
}

/// Opens, mounts and serves the volume, and returns to standby whenever it is lost.
pub(super) fn serve(
    mut config: VolumeConfig,
    listen: SocketAddr,
    mount: &MountFile,
    options: &WriterOptions,
) -> Result<()> {
    quorate_fs::timeouts::check()?;
    let stop = signals::watch(options.exit_with_parent, Polled)?;
    if options.exit_with_parent {
        priority::start_session();
    }
    let programs = mount.postgres.then(Programs::find).transpose()?;
    // Clean up after a predecessor that was killed.
    mount::release_stuck(config.volume);
    temporary::tidy(&mount.at);
    for (at, pid) in mounting::mounts(config.volume).unwrap_or_default() {
        if at == mount.at && matches!(Process::new(pid.cast_signed()), Err(ProcError::NotFound(_)))
        {
            // If this fails, mounting tries again.
            let _ = mounting::unmount(&at);
        }
    }
    // After the volume is lost, the previous listener may stay open for a moment.
    let mut retries = 0;
    loop {
        let ending = match mount::open_volume(config.clone(), listen, &stop) {
            Ok(None) => Ending::Stopped,
            Ok(Some(volume)) => {
                log_opened(&config, listen, volume.opened());
                retries = LISTEN_RETRIES;
                serve_epoch((&config, listen), volume, mount, options, programs.as_ref(), &stop)?
            }
            Err(WriterError::Volume(error)) => Ending::Lost(error),
            Err(WriterError::Listen { .. }) if retries > 0 => {
                retries -= 1;
                thread::sleep(POLL_INTERVAL);
                continue;
            }
            Err(error) => return Err(error.into()),
        };
        match ending {
            Ending::Stopped => return Ok(()),
            Ending::Reopen if stop.is_over() => return Ok(()),
            Ending::Lost(error) => return_to_standby(&mut config, error)?,
            Ending::Reopen => config.takes_over = true,
        }
    }
}

/// Waits until this process is asked to stop, and then keeps the shutdown from waiting forever.
fn supervise_shutdown(
    files: &Weak<Files<WritableVolume>>,
    stop: &StopSignal,
    report: Option<&ShutdownReport>,
    is_contested: impl Fn() -> bool,
) {
    while !stop.wait(IDLE_INTERVAL) {
        if files.strong_count() == 0 {
            return;
        }
    }
    if !stop.is_orphaned() && !is_contested() {
        shutdown::supervise(files, report);
    } else if let Some(files) = files.upgrade() {
        // The nodes exit with a parent that was killed, and a contested region commits nothing.
        files.fail(VolumeError::TimedOut);
    }
}

/// Returns the cause if a mount failed because this writer lost its volume.
const fn lost_volume(error: &MountError) -> Option<VolumeError> {
    // The superblock is first read through the clone layer, whether or not this is a clone. Its
    // other volume errors may be those of the origin.
    if let MountError::Files(FilesError::Volume(lost))
    | MountError::Clone(SourceError::Clone(CloneError::Volume(
        lost @ VolumeError::Overtaken { .. },
    ))) = error
    {
        return Some(*lost);
    }
    None
}

fn mount_options(volume: VolumeId, mount: &MountFile, programs: Option<&Programs>) -> MountOptions {
    MountOptions {
        volume,
        at: mount.at.clone(),
        cache_bytes: mount.cache_mib.saturating_mul(1 << 20),
        syncs: if mount.postgres { Syncs::Log } else { Syncs::All },
        reads: Reads::Snapshot,
        keeping: KernelCache::Nothing,
        owner: programs.map_or_else(|| mounting::owner(&mount.at), Programs::owner),
        users: if mount.postgres { Users::Server } else { Users::Programs },
    }
}

/// Mounts a volume. Pages that it lacks come from the backup of `restore`, or else from `origin`.
fn mount_volume(
    volume: MountedVolume,
    origin: Option<&Origin>,
    restore: Option<&Restore>,
    options: &MountOptions,
) -> std::result::Result<Mounting, MountError> {
    let first = restore.map(|restore| &restore.origin).or(origin);
    let pages = Copying::open(volume, first, |origin| match restore {
        Some(Restore { snapshot, .. }) => {
            Ok((Source::archived(origin.clone(), Arc::clone(snapshot) as _), snapshot.end()))
        }
        None => Source::resume(origin, first),
    })?;
    Mounting::copying(pages, options)
}

/// Serves an open volume until its epoch ends.
fn serve_epoch(
    (config, listen): (&VolumeConfig, SocketAddr),
    volume: Volume,
    mount: &MountFile,
    writer: &WriterOptions,
    programs: Option<&Programs>,
    stop: &Arc<StopSignal>,
) -> Result<Ending> {
    let (id, opened_at) = (config.volume, quorate_backup::now());
    let options = mount_options(id, mount, programs);
    let opened = *volume.opened();
    let (epoch, kept_since) = (opened.epoch.counter(), opened.kept_since.counter());
    let (home, cluster) = (writer.home(), writer.home().join(".."));
    let origin = clones::origin(&cluster)?;
    let sockets = mount.at.with_file_name(SOCKETS);
    if mount.postgres {
        // A killed server may have left a state file that says it accepts connections.
        quorate_postgres::expect(&sockets, epoch, kept_since);
    }
    let (settings, offset) = find_settings(writer)?;
    // A mistake in the settings must not prevent a failover.
    let policy =
        archive::policy(&settings).inspect_err(|error| tracing::error!(%error, "cannot archive"));
    let policy = policy.ok().flatten().filter(|_| mount.postgres);
    ArchiveStatus::withdraw(&sockets);
    ShutdownReport::reset(&sockets);
    let volume = MountedVolume::new(volume);
    let is_over = &|| stop.is_over();
    let unmounted = Unmounted {
        volume: &volume,
        policy: policy.as_ref(),
        cluster: &cluster,
        sockets: &sockets,
        is_over,
    };
    let restore = match unmounted.settle() {
        Ok(Settled::Ready(restore)) => restore,
        Ok(Settled::RolledBack) => return Ok(Ending::Reopen),
        Err(_) if stop.is_over() => return Ok(Ending::Stopped),
        Err(lost) => return Ok(Ending::Lost(lost)),
    };
    let setup = RegionSetup {
        volume: volume.volume().handle().clone(),
        opened,
        access: config.access(),
        listen,
        offset,
        directory: settings.clone(),
        sockets: sockets.clone(),
        has_postgres: mount.postgres,
    };
    let regions = match Regions::start(setup, &volume) {
        Err(_) if let Some(lost) = volume.volume().handle().fenced() => {
            return Ok(Ending::Lost(lost));
        }
        started => started.inspect_err(|error| explain(&sockets, Some(&error.to_string())))?,
    };
    let report = programs.map(|_| ShutdownReport::new(home, &sockets, epoch));
    if !regions.is_primary() {
        let volume = Arc::new(volume);
        let programs = programs.ok_or(mount::SECONDARY)?;
        let ending = regions::follow(&regions, (&volume, policy), programs, stop)?;
        report.iter().for_each(|report| report.finish(None));
        drop(regions);
        return Ok(ending);
    }
    let volume = volume.with_gate(regions.gate());
    let is_rewound = volume.changes().oldest().is_some();
    let open = || mount_volume(volume, origin.as_ref(), restore.as_ref(), &options);
    let progress = activity::reading("mounting the volume");
    let mounting = match activity::publish_during(&sockets, progress, || priority::raised(open)) {
        // Another writer may have opened the volume in the meantime.
        Err(error) if let Some(lost) = lost_volume(&error) => return Ok(Ending::Lost(lost)),
        mounted => mounted.inspect_err(|error| explain(&sockets, Some(&error.to_string())))?,
    };
    let file = ClusterFile::load(&cluster)?.filter(|it| it.volume() == id);
    let writers = file.as_ref().map(database::all_sockets).unwrap_or_default();
    let watchdog = programs.and_then(|_| mount::start_watchdog(&mounting, &sockets, &writers));
    let (files, watched) = (Arc::downgrade(mounting.files()), Arc::clone(stop));
    let reported = report.clone();
    let probe = regions.contest_probe();
    thread::spawn(move || supervise_shutdown(&files, &watched, reported.as_ref(), probe));
    let published = sockets.clone();
    // The end of the last gap, and the first restore point that was seen after it.
    let resumed = Cell::new(None);
    let archived = move |since| {
        let status = ArchiveStatus::load(&published).filter(|it| it.problem.is_none())?;
        let (oldest, newest) = (status.oldest?.1, status.newest?.1);
        let end = status.gap.map(|(_, end)| end).filter(|end| *end >= since);
        let known = resumed.get().filter(|(known, _)| Some(*known) == end);
        resumed.set(known.or(end.map(|end| (end, newest))));
        Some(resumed.get().map_or(oldest, |(_, first)| oldest.max(first))..=newest)
    };
    let (files, window) = (Arc::downgrade(mounting.files()), config.backtrack_window);
    Reclaimer { files, window, archived }.start();
    let places = ServerPaths {
        files: mounting.at().to_path_buf(),
        sockets,
        log: home.join("postgres.log"),
        password: cluster.join(PASSWORD_FILE),
    };
    let is_over = || stop.is_over() || mounting.failed().is_some() || regions.change().is_some();
    let is_copy = origin.is_some() || restore.is_some();
    let mut copy = CopyMonitor::new(&cluster, &places.sockets, is_copy, restore);
    let isolate = if is_copy { replication_settings::cut } else { replication_settings::upgrade };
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
    let mut archiving = Archiving::new(setup, start, id, &places, &cluster);
    // The writers of a local cluster see each other's state files.
    let needs_lease = file.is_none() || ClusterDir::new(&cluster).is_machine();
    // Without an endpoint, the server is reached only through its socket.
    let port = writer.postgres.or(file.and_then(|it| it.postgres)).map_or(PORT, |it| it.port());
    let direct = match programs {
        Some(_) => {
            set_up_direct(writer, id, &mounting, &places.sockets, watchdog.as_ref(), needs_lease)?
        }
        None => None,
    };
    let history = WalHistory::new(home, id, kept_since);
    let launch = Launch::new(epoch).with_port(port).with_history(history).with_direct(direct);
    let mut primary = programs.map(|programs| {
        let launch = launch.with_memory(database_settings::memory_share(&settings, id));
        let database = MountedDatabase::new(programs, &places, mounting.files());
        let operations = Operations::start(database, id, &places);
        let caches = MountCaches::new(mounting.files(), |pages, mib| {
            pages.own().volume().limit_images(images_max(mib));
        });
        Primary::new(programs, &places, [&cluster, &settings], id, launch, caches, operations)
            .with_pauser(start_pauser(&settings, &places.sockets))
    });
    copy.poll(&mounting, &places.sockets)?;
    let mut awake = None;
    while !is_over() {
        // The replicas of other regions cannot resume a paused primary.
        awake = regions.has_others().then(|| awake.or_else(|| hold(&places.sockets))).flatten();
        if let Some(primary) = &mut primary
            && let Err(error) = primary.poll(mounting.files(), &is_over)
        {
            // A lost volume or a stop request is not a failure of PostgreSQL.
            if is_over() {
                break;
            }
            return Err(error.into());
        }
        // A clone has restore points only once it is fully copied. A failure to record one, such
        // as a full disk, must not stop the database.
        if copy.poll(&mounting, &places.sockets)? {
            let _ = restore_points.note(mounting.files().pages().own().volume().vdl());
            archiving.poll(&mounting);
        }
        primary.as_mut().map_or_else(|| thread::sleep(POLL_INTERVAL), Primary::wait);
    }
    let files = Arc::clone(mounting.files());
    match regions.change().filter(|_| !stop.is_over()) {
        Some(change @ (Change::StepDown(_) | Change::Contested)) => {
            files.fail(VolumeError::Closed);
            drop((primary, archiving));
            let _ = mounting.end();
            ArchiveStatus::withdraw(&places.sockets);
            let Change::StepDown(offer) = change else { return Ok(regions.ending()) };
            return Ok(regions::step_down(&regions, &offer, &files, policy.as_ref(), stop));
        }
        Some(Change::HandOver(to)) if mounting.failed().is_none() => {
            if let Some(Err(error)) = primary.map(|primary| primary.stop(&|| false)) {
                tracing::warn!(%error, "the next start of PostgreSQL is a crash recovery");
            }
            let ending = regions::hand_over(&regions, to, || mounting.end());
            archiving.finish();
            return Ok(ending);
        }
        Some(_) | None => {}
    }
    if stop.is_over() && regions.contest_probe()() {
        // No checkpoint would pass the gate.
        files.fail(VolumeError::Closed);
        drop(primary);
        let _ = mounting.end();
        report.iter().for_each(|report| report.finish(None));
        return Ok(Ending::Stopped);
    }
    if let Some(error) = mounting.failed().filter(|_| !stop.is_orphaned()) {
        // Kill PostgreSQL first: its buffers may be stale.
        drop(primary);
        // The next writer reports its own problems.
        explain(&places.sockets, None);
        if stop.is_over() {
            // The requested shutdown was not clean, so this process must not exit with success.
            return Err(error.into());
        }
        return Ok(Ending::Lost(error));
    }
    if stop.is_orphaned() {
        // This is equivalent to a power failure, which committed transactions survive.
        drop(primary);
        files.fail(VolumeError::Closed);
        let _ = mounting.end();
        return Ok(Ending::Stopped);
    }
    let is_final = || report.as_ref().is_some_and(ShutdownReport::is_final);
    let stopped = primary.map_or(Ok(None), |primary| primary.stop(&is_final));
    let synced = mounting.end();
    let waits = || report.as_ref().is_some_and(ShutdownReport::awaits_archive);
    let mut lacks = Vec::from_iter(stopped.iter().flatten().cloned());
    if synced.is_ok() && waits() {
        lacks.extend(archiving.drain(&waits).map(|lack| format!("its backup {lack}")));
    } else {
        archiving.finish();
    }
    let outcome: Result<()> = stopped.map_err(Into::into).and_then(|_| {
        synced.map_err(|error| files.failed().map_or_else(|| error.into(), Into::into))
    });
    let outcome = outcome.map_err(|error| match regions.awaited() {
        Some(name) => format!("region `{name}` has a bound on loss, and is not streaming").into(),
        None => error,
    });
    match (report, &outcome) {
        (Some(report), Ok(())) if !lacks.is_empty() => {
            report.finish_unarchived(&lacks.join(", and "))
        }
        (Some(report), ..) => {
            report.finish(outcome.as_ref().err().map(ToString::to_string).as_deref())
        }
        (None, ..) => {}
    }
    outcome.map(|()| Ending::Stopped)
}

fn hold(sockets: &Path) -> Option<Hold> {
    Hold::request(sockets).ok().flatten()
}

/// Returns the pauser of a primary that is to pause. A failure only keeps the primary running.
fn start_pauser(settings: &Path, sockets: &Path) -> Option<Pauser> {
    let start = || -> Result<Option<Pauser>> {
        let idle = DatabaseSettings::active(settings)?.idle_time()?;
        Ok(idle.map(|idle| Pauser::start(sockets, idle)).transpose()?)
    };
    start().inspect_err(|error| tracing::warn!(%error, "the primary will not pause")).ok()?
}

/// Returns the directory of a writer's database settings, and the offset of its direct port.
fn find_settings(writer: &WriterOptions) -> Result<(PathBuf, u64)> {
    let home = Path::new(".").join(writer.home()).canonicalize()?;
    // The writers of a cluster directory share its file, and so need different ports.
    Ok(match home.parent().zip(home.file_name()) {
        Some((cluster, name)) if !home.join(database_settings::FILE).exists() => {
            (cluster.to_path_buf(), writer_offset(&name.to_string_lossy()))
        }
        Some(_) | None => (home, 0),
    })
}

/// Returns the primary's listener if the direct path is on. Starts its lease then, or if it
/// `needs_lease` anyway.
fn set_up_direct(
    writer: &WriterOptions,
    volume: VolumeId,
    mounting: &Mounting,
    sockets: &Path,
    watchdog: Option<&Watchdog>,
    needs_lease: bool,
) -> Result<Option<DirectListener>> {
    let (settings, offset) = find_settings(writer)?;
    let settings = &settings;
    let certificates = &writer.certificates()?;
    let files = Arc::downgrade(mounting.files());
    // A strict read succeeds only if a read quorum knows of no newer writer. Waiting for it does
    // not keep the volume open.
    let confirm = move || {
        let read = files.upgrade().and_then(|files| {
            files.pages().own().volume().read(SUPERBLOCK, Consistency::Strict).ok()
        });
        read.is_some_and(|read| read.wait(LEASE).is_ok())
    };
    let server = DirectServer { settings, certificates, volume, offset, sockets, watchdog };
    let listener = server.set_up(confirm.clone());
    if needs_lease && listener.is_none() {
        let watchdog = watchdog.ok_or("the primary has no watchdog to enforce its lease")?;
        priority::raised(|| watchdog.require_lease(confirm))?;
    }
    Ok(listener)
}

#[cfg(test)]
mod tests {
    use quorate_core::epoch::VolumeEpoch;

    use super::*;

    /// Otherwise the supervisor would restart the writer, which would fence its successor.
    #[test]
    fn fencing_during_a_mount_is_recognized_in_every_layer() {
        let fenced = VolumeError::Overtaken { by: VolumeEpoch::ZERO };
        let in_clone = |error| MountError::Clone(CloneError::Volume(error).into());
        assert_eq!(lost_volume(&MountError::Files(fenced.into())), Some(fenced));
        assert_eq!(lost_volume(&in_clone(fenced)), Some(fenced));
        assert_eq!(lost_volume(&in_clone(VolumeError::TimedOut)), None);
    }
}
