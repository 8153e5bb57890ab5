//! What the active writer does with an archive: it finishes a rewind, reads the backup that its
//! volume is restored from, and runs the archiver.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_backup::BackupError;
use quorate_backup::archiver::{Archiver, LiveVolume};
use quorate_backup::markers::Lease;
use quorate_backup::repository::Repository;
use quorate_backup::rewind::Rewind;
use quorate_backup::settings::ArchivePolicy;
use quorate_backup::snapshot::BackupSnapshot;
use quorate_backup::status::{ArchiveStatus, Progress, Task};
use quorate_cluster::Result;
use quorate_cluster::archive::RestoreSource;
use quorate_cluster::internal::process_work;
use quorate_cluster::locate::ClusterDir;
use quorate_cluster::poll::poll_until;
use quorate_cluster::restore::RestoreTarget;
use quorate_core::lsn::Lsn;
use quorate_fs::layout::{self, LayoutError, Origin, SUPERBLOCK};
use quorate_fs::mounting::Mounting;
use quorate_fs::pages::{MountedVolume, Pages};
use quorate_postgres::explain;
use quorate_postgres::internal::activity;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_runtime::tls::Access;
use quorate_volume::volume::VolumeError;

use crate::backup;
use crate::target::ArchivedPoint;

/// The `directory` of an [`Origin`] that is a backup. That of a cluster is an absolute path.
const BACKUP: &str = "backup";

/// The pause before the repository is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// How often the archiver's status is published.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(200);

/// How long a stopping writer uploads its last changes. A switchover waits for that.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// The backup from which a volume still reads the pages that it lacks.
#[derive(Debug)]
pub(crate) struct Restore {
    pub(crate) origin: Origin,
    pub(crate) snapshot: Arc<BackupSnapshot>,
    pub(crate) lease: Lease,
}

/// A volume that is open, and not mounted yet.
pub(super) struct Unmounted<'a> {
    pub(super) volume: &'a MountedVolume,
    pub(super) policy: Option<&'a ArchivePolicy>,
    pub(super) cluster: &'a Path,
    pub(super) sockets: &'a Path,
    pub(super) is_over: &'a dyn Fn() -> bool,
}

impl Unmounted<'_> {
    /// Finishes a rewind, and opens the backup of a restore. The database cannot start without
    /// either, so this retries until it succeeds, the volume fails, or `is_over`.
    pub(super) fn settle(&self) -> std::result::Result<Option<Restore>, VolumeError> {
        let mut reported = None;
        while !(self.is_over)() {
            let superblock = self.volume.read(&[SUPERBLOCK])?.concat();
            // The archive's index is loaded before any page is read.
            let reading = activity::reading("applying the archive");
            let loading = || process_work::loading("writer", std::process::id());
            let progress = || format!("{}; {}", reading(), loading().unwrap_or_default());
            match activity::publish_during(self.sockets, progress, || self.attempt(&superblock)) {
                Ok(restore) => {
                    reported.inspect(|_| explain(self.sockets, None));
                    return Ok(restore);
                }
                Err(_) if (self.is_over)() => break,
                Err(error) => {
                    let problem = error.to_string();
                    if reported.as_ref() != Some(&problem) {
                        tracing::error!(%problem, "the database cannot start");
                        explain(self.sockets, Some(&problem));
                    }
                    reported = Some(problem);
                }
            }
            poll_until(RETRY_DELAY, self.is_over);
        }
        Err(VolumeError::Closed)
    }

    fn attempt(&self, superblock: &[u8]) -> Result<Option<Restore>> {
        if let Some(rewind) = Rewind::pending(superblock) {
            let finished = self.rewind(rewind);
            return finished
                .map(|()| None)
                .map_err(|it| format!("cannot finish the backtrack: {it}").into());
        }
        let origin = match layout::is_formatted(superblock) {
            Err(LayoutError::Incomplete(origin)) if origin.directory == Path::new(BACKUP) => {
                Some(origin)
            }
            Ok(false) if self.volume.is_new() => None,
            Ok(_) | Err(_) => return Ok(None),
        };
        let restore = self.open_restore(origin);
        restore.map_err(|error| format!("cannot restore from the backup: {error}").into())
    }

    fn rewind(&self, rewind: Rewind) -> Result<()> {
        let policy =
            self.policy.ok_or("its archive is no longer configured. Hint: restore the setting")?;
        let repository = Arc::new(Repository::open(&policy.settings)?);
        let mut lease =
            Lease::take(&repository, rewind.target.lsn, Some(repository.volume().get()));
        let rewriter = rewind.prepare(&repository, &repository.catalog()?)?;
        tracing::info!(target = %rewind.target.lsn, "rewriting pages for a backtrack");
        let (volume, mut published) = (self.volume.volume(), None);
        let writer = volume.opened().epoch.instance().get();
        rewriter.run(self.volume, (writer, &|| volume.vdl()), &mut |done, total| {
            let progress =
                Some(Progress { task: Task::Backtrack, percent: (done * 100 / total) as u64 });
            if std::mem::replace(&mut published, progress) != progress {
                lease.renew();
                explain(self.sockets, None);
                let _ =
                    ArchiveStatus { progress, ..ArchiveStatus::of(policy) }.publish(self.sockets);
            }
            if (self.is_over)() { Err(BackupError::Interrupted) } else { Ok(()) }
        })?;
        lease.release();
        ArchiveStatus::withdraw(self.sockets);
        Ok(())
    }

    /// Opens the backup that `origin` names, or the one that a new volume is to be restored from.
    fn open_restore(&self, origin: Option<Origin>) -> Result<Option<Restore>> {
        let Some(source) = RestoreSource::load(self.cluster)? else {
            let missing = "the restore is not complete, but its source is no longer configured";
            return origin.map_or(Ok(None), |_| Err(missing.into()));
        };
        let target = origin.as_ref().map(|origin| Ok(Some(RestoreTarget::Lsn(origin.at))));
        let point =
            ArchivedPoint::find(&source.from, target.unwrap_or_else(|| source.target())?.as_ref())?;
        let (volume, at) = (point.repository.volume(), point.point.point.lsn);
        let found = Origin { directory: BACKUP.into(), volume, at };
        if let Some(origin) = origin.filter(|origin| *origin != found) {
            let (url, volume, at) = (&source.from.url, origin.volume, origin.at);
            return Err(format!("{url} does not have LSN {at} of volume {volume}").into());
        }
        let holder = backup::lease_holder(&ClusterDir::new(self.cluster));
        let lease = Lease::take(&point.repository, at, Some(holder));
        let snapshot = Arc::new(point.open()?);
        tracing::info!(point = %point.restore_point(), from = %source.from.url, "restoring");
        Ok(Some(Restore { origin: found, snapshot, lease }))
    }
}

/// The archiver of one epoch, and the publication of its status.
pub(super) struct Archiving<'a> {
    /// What it needs to start, until it has.
    waiting: Option<(ArchivePolicy, Access, SocketAddr)>,
    /// The recovery point and its time, unless the change log is incomplete from there on.
    start: Option<(Lsn, i64)>,
    archiver: Option<Archiver>,
    sockets: &'a Path,
    published: (Clock, Option<ArchiveStatus>),
}

impl<'a> Archiving<'a> {
    pub(super) fn new(
        setup: Option<(ArchivePolicy, Access, SocketAddr)>,
        start: Option<(Lsn, i64)>,
        sockets: &'a Path,
    ) -> Self {
        Self { waiting: setup, start, archiver: None, sockets, published: (Clock::start(), None) }
    }

    /// Starts the archiver unless it runs, and publishes its status. The volume must have all its
    /// pages.
    pub(super) fn poll(&mut self, mounting: &Mounting) {
        if let Some((policy, access, listen)) = self.waiting.take() {
            let (volume, files) =
                (mounting.files().pages().own(), Arc::downgrade(mounting.files()));
            let (start, start_time) = self.start.unwrap_or_else(|| {
                let logged = volume.changes().take_all().map_or(Lsn::ZERO, |it| it.end);
                (logged.max(volume.volume().vdl()), quorate_backup::now())
            });
            let live = LiveVolume {
                volume: Box::new(move |act| {
                    files.upgrade().iter().for_each(|it| act(it.pages().own()))
                }),
                changes: Arc::clone(volume.changes()),
                start,
                start_time,
                epoch: volume.volume().opened().epoch,
                access,
                listen,
            };
            let started = Archiver::start(policy, live);
            self.archiver = started
                .inspect_err(|error| tracing::error!(%error, "cannot start the archiver"))
                .ok();
        }
        let (since, published) = &mut self.published;
        if let Some(archiver) = &self.archiver
            && (published.is_none() || since.now() >= Timestamp::new(PUBLISH_INTERVAL))
        {
            *since = Clock::start();
            let status = archiver.status();
            if published.as_ref() != Some(&status) && status.publish(self.sockets).is_ok() {
                *published = Some(status);
            }
        }
    }

    /// Uploads the last changes of a volume that is no longer written.
    pub(super) fn finish(self) {
        self.archiver.into_iter().for_each(|archiver| archiver.finish(DRAIN_TIMEOUT));
    }
}
