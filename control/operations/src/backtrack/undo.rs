//! Archives the state that a backtrack leaves. A backtrack that cannot do so is refused, unless its
//! request waives the undo.

use std::net::SocketAddr;
use std::sync::Arc;

use quorate_backup::archiver::{self, LiveVolume};
use quorate_backup::layer::Point;
use quorate_backup::repository::Repository;
use quorate_backup::rewind::Rewind;
use quorate_backup::settings::ArchivePolicy;
use quorate_backup::status::Task;
use quorate_backup::{BackupError, Outline};
use quorate_core::id::PageId;
use quorate_core::lsn::Lsn;
use quorate_fs::layout::{self, SUPERBLOCK};
use quorate_fs::overlay::Snapshot;
use quorate_fs::pages::{MountedVolume, Pages};
use quorate_postgres::handled_backtrack;
use quorate_runtime::tls::Access;
use quorate_spec::fault::Fault;
use quorate_spec::locate::ClusterDir;
use quorate_spec::poll::{Notify, notify_if_slow};
use quorate_spec::{Result, archive, bail};
use quorate_volume::cluster_file::ClusterFile;
use quorate_volume::volume::VolumeError;

use crate::backup;
use crate::progress::Percentage;

/// A volume that this process has opened, and has not written yet.
#[derive(Debug)]
pub(super) struct FencedState(pub(super) Arc<MountedVolume>);

impl Snapshot for FencedState {
    fn read(&self, pages: &[PageId]) -> Result<Vec<Vec<u8>>, VolumeError> {
        self.0.read(pages)
    }
}

/// The archive that receives the state, unless the undo is waived.
#[derive(Debug)]
pub(super) struct Undo(Option<ArchivePolicy>);

impl Undo {
    /// Waits until the archiver has caught up, so that little is left for [`Self::save`].
    pub(super) fn prepare(
        dir: &ClusterDir,
        file: &ClusterFile,
        is_waived: bool,
        is_cancelled: &dyn Fn() -> bool,
        notify: Notify<'_>,
    ) -> Result<Self> {
        if is_waived {
            return Ok(Self(None));
        }
        let Some(policy) = archive::policy(dir)? else {
            bail!(Refused, "the backtrack could not be undone: the cluster has neither a backup \
                nor a backtrack history"; "add `--no-undo` to discard the later commits for good");
        };
        let is_archiving = dir
            .reports()
            .archive()
            .is_some_and(|status| status.progress.is_none_or(|it| it.task != Task::Backtrack));
        match is_archiving.then(|| backup::catch_up(dir, file, is_cancelled, notify)) {
            Some(Err(error)) if is_cancelled() => Err(error),
            Some(Err(error)) if policy.budget.is_none() => Err(refusal(&policy, error)),
            // The failure may be the writer's, or over. `check` and `save` try the history again.
            Some(_) | None => Ok(Self(Some(policy))),
        }
    }

    /// Checks that the archive can be written, and reads its copy of the pages that a backtrack to
    /// `target` is about to overwrite in the volume.
    pub(super) fn check(
        self,
        target: Lsn,
        is_cancelled: &dyn Fn() -> bool,
        notify: Notify<'_>,
    ) -> Result<Self> {
        let Some(policy) = &self.0 else { return Ok(self) };
        let mut shown = Percentage::new("checking the archived state for an undo", notify);
        let checked =
            Repository::open(&policy.settings).and_then(Outline::load).and_then(|mut outline| {
                outline.check_writable()?;
                let from =
                    outline.catalog().points().into_iter().rfind(|own| own.point.lsn <= target);
                let checked = outline.latest().and_then(|newest| {
                    let undo = Rewind { target: newest.point, from: from.map(|own| own.point) };
                    outline.prepare(undo)?.check(&mut |done, total| {
                        shown.show((done * 100 / total) as u64);
                        if is_cancelled() { Err(BackupError::Interrupted) } else { Ok(()) }
                    })
                });
                checked.inspect_err(|error| {
                    outline.repository().report_damage(outline.catalog(), error)
                })
            });
        match checked {
            // `save` makes the first restore point.
            Ok(()) | Err(BackupError::NoPoint(_)) => Ok(self),
            Err(error) if error.is_loss() => {
                bail!(Damaged, "the backtrack could not be undone: {error}";
                    "a new full copy starts within ten seconds, or with the next write. Retry \
                    after it, or add `--no-undo`")
            }
            Err(error @ BackupError::Interrupted) => Err(error.into()),
            Err(error) => Err(refusal(policy, error.into())),
        }
    }

    /// Fails for a clone or a restore with this `superblock` that has yet to copy pages. It may
    /// have commits of its own, and cannot be archived.
    pub(super) fn check_complete(&self, superblock: &[u8]) -> Result<()> {
        let is_complete =
            Rewind::pending(superblock).is_some() || layout::is_formatted(superblock) == Ok(true);
        if self.0.is_some() && !is_complete {
            bail!(Refused, "the backtrack could not be undone: the database is not fully copied";
                "wait until `quorate pg status` shows no copy in progress, or add `--no-undo`");
        }
        Ok(())
    }

    /// Archives `volume`, which this process has opened and serves at `listen`.
    pub(super) fn save(
        self,
        volume: &Arc<MountedVolume>,
        access: Access,
        listen: SocketAddr,
        notify: Notify<'_>,
    ) -> Result<Option<Point>> {
        let superblock = volume.read(&[SUPERBLOCK])?.concat();
        self.check_complete(&superblock)?;
        let Some(policy) = self.0 else { return Ok(None) };
        // No client has used such a state, and it would mislead a search by WAL position.
        let has_old_wal = || {
            let last = volume.volume().opened().kept_since.counter();
            let state = FencedState(Arc::clone(volume));
            last > 0 && handled_backtrack(state, access.volume).is_some_and(|epoch| epoch < last)
        };
        if Rewind::pending(&superblock).is_some() || has_old_wal() {
            notify("there is nothing to save: no client has connected since the last backtrack");
            return Ok(None);
        }
        let (opened, lent) = (*volume.volume().opened(), Arc::clone(volume));
        let live = LiveVolume {
            volume: Box::new(move |act| act(&lent)),
            changes: Arc::clone(volume.changes()),
            start: opened.recovery_point.lsn(),
            start_time: quorate_backup::now(),
            epoch: opened.epoch,
            access,
            listen,
        };
        let step = "archiving the current state, so that the backtrack can be undone";
        match notify_if_slow(notify, step, || archiver::flush(policy.clone(), live)) {
            Ok(point) => Ok(Some(point)),
            Err(error) => Err(refusal(&policy, error.into())),
        }
    }
}

/// Returns the error for a current state that cannot be archived.
fn refusal(policy: &ArchivePolicy, error: Fault) -> Fault {
    let archive = if policy.budget.is_some() { "backtrack history" } else { "backup" };
    let step = format!(
        "cannot save the current state in the {archive}, so the backtrack could not be undone"
    );
    let hint = Some(format!("repair the {archive}, or add `--no-undo`"));
    Fault { hint, ..error.context(step) }
}
