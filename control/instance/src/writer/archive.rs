//! What the active writer needs of an archive before it mounts its volume: it finishes a rewind,
//! and opens the backup that the volume is restored from.

use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use quorate_backup::markers::Lease;
use quorate_backup::repository::Repository;
use quorate_backup::rewind::{self, Rewind};
use quorate_backup::settings::ArchivePolicy;
use quorate_backup::snapshot::BackupSnapshot;
use quorate_backup::status::{ArchiveStatus, Progress, Task};
use quorate_backup::{BackupError, Outline};
use quorate_core::lsn::Lsn;
use quorate_fs::layout::{self, LayoutError, Origin, SUPERBLOCK};
use quorate_fs::pages::{MountedVolume, Pages};
use quorate_postgres::{Reporter, activity};
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_spec::archive::RestoreSource;
use quorate_spec::fault::Fault;
use quorate_spec::instance::InstanceSpec;
use quorate_spec::locate::ClusterDir;
use quorate_spec::poll::poll_until;
use quorate_spec::reports::SupervisorLink;
use quorate_spec::{Result, bail, process_work};
use quorate_volume::volume::VolumeError;
use quorate_wire::config::VolumeId;
use quorate_wire::consistency::Consistency;

use super::rollback::Rollback;
use crate::archived_point::ArchivedPoint;
use crate::copy::CopySource;
use crate::copy::safeguard::Safeguard;

/// The `directory` of an [`Origin`] that is a backup. That of a cluster is an absolute path.
const BACKUP: &str = "backup";

/// The pause before the repository is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// The timeout of one read.
const PAGE_TIMEOUT: Duration = Duration::from_secs(30);

/// The outcome of [`Unmounted::settle`].
pub(super) enum Settled {
    /// The volume can be mounted.
    Ready(Box<CopySource>),
    /// A rewind has been rolled back, which has ended the epoch.
    RolledBack,
}

/// The backup from which a volume still reads the pages that it lacks.
#[derive(Debug)]
pub(crate) struct Restore {
    pub(crate) origin: Origin,
    pub(crate) snapshot: Arc<BackupSnapshot>,
    pub(crate) lease: Lease,
    pub(crate) outline: Box<Outline>,
}

impl Restore {
    /// Opens `point` as the source `origin` of the cluster in `directory`.
    pub(super) fn open(mut point: ArchivedPoint, origin: Origin, directory: &Path) -> Result<Self> {
        let lease = point.protect(Some(crate::copy::lease_holder(&ClusterDir::new(directory))))?;
        let snapshot = Arc::new(point.open()?);
        tracing::info!(point = %point.restore_point(), from = %point.settings.url, "restoring");
        Ok(Self { origin, snapshot, lease, outline: Box::new(point.outline) })
    }
}

/// A volume that is open, and not mounted yet.
pub(super) struct Unmounted<'a> {
    pub(super) volume: &'a MountedVolume,
    pub(super) id: VolumeId,
    pub(super) policy: Option<&'a ArchivePolicy>,
    pub(super) cluster: &'a Path,
    pub(super) spec: &'a InstanceSpec,
    pub(super) link: &'a SupervisorLink,
    pub(super) reporter: &'a Reporter,
    pub(super) is_over: &'a dyn Fn() -> bool,
}

impl Unmounted<'_> {
    /// Finishes a rewind or rolls it back, and opens the backup of a restore. The database cannot
    /// start without either, so this retries until it succeeds, the volume fails, or `is_over`.
    pub(super) fn settle(&self) -> std::result::Result<Settled, VolumeError> {
        let volume = self.volume.volume();
        let mut reported = None;
        // Since when a rewind has not advanced, and how far it had come.
        let mut stall = (None, 0);
        volume.handle().keep_versions(true);
        while !(self.is_over)() {
            let superblock = self.volume.read(&[SUPERBLOCK])?.concat();
            volume.handle().keep_versions(rewind::keeps_versions(&superblock));
            // The archive's index is loaded before any page is read.
            let reading = activity::reading("applying the archive");
            let loading = || process_work::loading("writer", std::process::id());
            let progress = || format!("{}; {}", reading(), loading().unwrap_or_default());
            let failure = match Rewind::pending(&superblock) {
                None => match activity::publish_during(self.reporter, progress, || {
                    self.restore(&superblock)
                }) {
                    Ok(source) => {
                        reported.inspect(|_| self.reporter.explain(None));
                        return Ok(Settled::Ready(Box::new(source)));
                    }
                    Err(error) => Some(error.to_string()),
                },
                Some(rewind) => {
                    let rewritten = || self.rewind(rewind, &mut stall);
                    let Err(error) = activity::publish_during(self.reporter, progress, rewritten)
                    else {
                        continue;
                    };
                    let failing =
                        stall.0.get_or_insert_with(Clock::start).now().since(Timestamp::default());
                    self.publish(0, Some(error.to_string()));
                    match rewind::rolls_back(&error, failing)
                        .then(|| self.roll_back(rewind, &error))
                    {
                        Some(Ok(())) => return Ok(Settled::RolledBack),
                        Some(Err(refusal)) => Some(format!(
                            "cannot finish the backtrack: {error}. Nor can it be rolled back: \
                             {refusal}"
                        )),
                        None => None,
                    }
                }
            };
            if let Some(problem) = failure.filter(|_| !(self.is_over)()) {
                if reported.as_ref() != Some(&problem) {
                    tracing::error!(%problem, "the database cannot start");
                    self.reporter.explain(Some(&problem));
                }
                reported = Some(problem);
            }
            poll_until(RETRY_DELAY, self.is_over);
        }
        Err(VolumeError::Closed)
    }

    fn restore(&self, superblock: &[u8]) -> Result<CopySource> {
        let origin = match layout::is_formatted(superblock) {
            Err(LayoutError::Incomplete(origin)) if origin.directory == Path::new(BACKUP) => {
                Some(origin)
            }
            Ok(false) if self.volume.is_new() => self.check_no_backup().map(|()| None)?,
            Ok(_) | Err(_) => return Ok(CopySource::default()),
        };
        let restore = self.open_restore(origin);
        restore.map_err(|error| error.context("cannot restore from the backup"))
    }

    /// Fails if this empty volume has a backup, which means that its real disks are missing. An
    /// unreadable repository does not block a new database: the archiver reports it.
    fn check_no_backup(&self) -> Result<()> {
        let Some(policy) = self.policy.filter(|policy| policy.budget.is_none()) else {
            return Ok(());
        };
        let url = &policy.settings.url;
        let source = RestoreSource::load(self.cluster)?;
        if self.spec.checked_settings()?.secondary
            || source.as_ref().is_some_and(|source| source.from.url == *url)
        {
            return Ok(());
        }
        let has_backup = match Repository::browse(&policy.settings) {
            Ok(found) => found.volume() == self.id && !found.catalog()?.layers().is_empty(),
            Err(BackupError::NoRepository(_)) => false,
            // A repeated restore would serve old data, which is harder to notice than none.
            Err(error) if source.is_some() => {
                return Err(Fault::of(&error).context("cannot rule out a newer backup"));
            }
            Err(_) => false,
        };
        if has_backup {
            bail!(Refused, "the volume is empty, but {url} has a backup of it";
                "mount the real disks, or restore the backup. For a new database, back up to a \
                 new prefix");
        }
        Ok(())
    }

    /// Rewrites the pages. Resets the `stall` whenever it gets further than before.
    fn rewind(
        &self,
        rewind: Rewind,
        stall: &mut (Option<Clock>, usize),
    ) -> quorate_backup::Result<()> {
        let unconfigured = || BackupError::Settings("its archive is no longer configured".into());
        let repository =
            Arc::new(Repository::open(&self.policy.ok_or_else(unconfigured)?.settings)?);
        let holder = Some(repository.volume().get());
        let mut lease = Lease::take(&repository, rewind.target.lsn, holder);
        let mut outline = Outline::load(repository)?;
        outline.at_pin(rewind.target.lsn)?;
        let rewriter = outline.prepare(rewind)?;
        tracing::info!(target = %rewind.target.lsn, "rewriting pages for a backtrack");
        let volume = self.volume.volume();
        let writer = volume.opened().epoch.instance().get();
        let mut published = None;
        // Each page is written once, so no image would be a delta base.
        volume.limit_images(0);
        let rewritten =
            rewriter.run(self.volume, (writer, &|| volume.vdl()), &mut |done, total| {
                if done > stall.1 {
                    *stall = (None, done);
                }
                let percent = (done * 100 / total) as u64;
                if published.replace(percent) != Some(percent) {
                    lease.renew();
                    self.reporter.explain(None);
                    self.publish(percent, None);
                }
                if (self.is_over)() { Err(BackupError::Interrupted) } else { Ok(()) }
            });
        volume.limit_images(usize::MAX);
        rewritten?;
        // The repository may be slow to respond.
        thread::spawn(|| lease.release());
        self.link.update(|report| report.archive = None);
        Ok(())
    }

    fn publish(&self, percent: u64, problem: Option<String>) {
        let progress = Some(Progress { task: Task::Backtrack, percent });
        let status = self.policy.map(ArchiveStatus::of).unwrap_or_default();
        self.link
            .update(|report| report.archive = Some(ArchiveStatus { progress, problem, ..status }));
    }

    /// Backtracks the volume to before the superblock of `rewind` was written.
    fn roll_back(
        &self,
        rewind: Rewind,
        cause: &BackupError,
    ) -> std::result::Result<(), VolumeError> {
        tracing::error!(%cause, "cannot finish the backtrack; returning to the state before it");
        let volume = self.volume.volume();
        let written = volume.read(SUPERBLOCK, Consistency::Snapshot)?.wait(PAGE_TIMEOUT)?.lsn;
        let before = Lsn::new(written.unwrap_or_default().get().saturating_sub(1));
        match volume.backtrack(before, Duration::MAX) {
            Err(VolumeError::NoPoint { nearest }) => volume.backtrack(nearest, Duration::MAX)?,
            outcome => outcome?,
        };
        Rollback::record(self.cluster, rewind.target.lsn, &cause.to_string());
        // The lease would hold back retention for a day. The repository may be slow to respond.
        let settings = self.policy.map(|policy| policy.settings.clone());
        thread::spawn(move || {
            let repository = Arc::new(Repository::browse(&settings?).ok()?);
            let holder = Some(repository.volume().get());
            Lease::take(&repository, rewind.target.lsn, holder).release();
            Some(())
        });
        Ok(())
    }

    /// Opens the backup that `origin` names, or the one that a new volume is to be restored from.
    fn open_restore(&self, origin: Option<Origin>) -> Result<CopySource> {
        let Some(source) = RestoreSource::load(self.cluster)? else {
            let missing = "the restore is not complete, but its source is no longer configured";
            return origin.map_or(Ok(CopySource::default()), |_| Err(missing.into()));
        };
        let repository = Arc::new(Repository::open(&source.from)?);
        let volume = repository.volume();
        let point = match (&origin, source.target()?) {
            (Some(origin), _) if origin.volume != volume => {
                let url = &source.from.url;
                bail!(Invalid, "{url} is not the backup of volume {}", origin.volume);
            }
            (Some(origin), _) => ArchivedPoint::resume(&source.from, repository, origin.at)?,
            (None, target) if self.spec.has_other_machines => {
                ArchivedPoint::find(&source.from, target.as_ref())?
            }
            // `prepare_restore` has recorded a point that was already found.
            (None, target) => {
                ArchivedPoint::select(&source.from, Outline::load(repository)?, target.as_ref())?
            }
        };
        let origin = Origin { directory: BACKUP.into(), volume, at: point.point.point.lsn };
        let restore = Some(Restore::open(point.clone(), origin, self.cluster)?);
        Ok(CopySource { restore, safeguard: Safeguard::of_restore(&point, self.id) })
    }
}
