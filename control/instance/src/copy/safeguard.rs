//! Keeps the state that a clone or a restore is copying, however long it is stopped.
//!
//! A pin on the origin's nodes ends seconds after its holder, and a lease in a repository after a
//! day. So the copy's writer creates a named snapshot before PostgreSQL starts, and deletes it when
//! it has all pages. Without one, PostgreSQL starts only then: a commit could otherwise be lost
//! with the pages below it.

use std::path::Path;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use quorate_backup::markers::SnapshotName;
use quorate_backup::repository::Repository;
use quorate_backup::settings::BackupSettings;
use quorate_fs::layout::Origin;
use quorate_runtime::config_file;
use quorate_spec::{Result, bail, fault};
use quorate_wire::config::VolumeId;

use crate::archived_point::ArchivedPoint;

/// The file in a clone's directory that names its origin's backup or backtrack history.
pub(super) const ARCHIVE_FILE: &str = "clone-archive.toml";

/// How long the deletion of the snapshot may delay the report that the copy is complete.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// The snapshot of an incomplete copy.
#[derive(Debug)]
pub struct Safeguard {
    pub(crate) point: ArchivedPoint,
    name: SnapshotName,
}

impl Safeguard {
    /// Records where the writers of the clone in `directory` are to create the snapshot.
    pub fn plan(directory: &Path, archive: &BackupSettings) -> Result<()> {
        let comment = "The archive that keeps this clone's origin until all pages are copied.";
        Ok(config_file::write(&directory.join(ARCHIVE_FILE), comment, archive)?)
    }

    /// Creates or finds the snapshot of the volume `copy`, which is restored from `point`.
    pub(crate) fn of_restore(point: &ArchivedPoint, copy: VolumeId) -> Option<Self> {
        Self::create(point.clone(), copy).inspect_err(log_absence).ok()
    }

    /// Does the same for the clone of `origin` in `directory`.
    pub(crate) fn of_clone(directory: &Path, origin: &Origin, copy: VolumeId) -> Option<Self> {
        let create = || {
            let settings = config_file::read_generated(&directory.join(ARCHIVE_FILE))?
                .ok_or_else(|| fault!(NotFound, "no archive of the origin has this state"))?;
            let repository = Arc::new(Repository::open(&settings)?);
            if repository.volume() != origin.volume {
                bail!(Invalid, "{} is not the archive of volume {}", settings.url, origin.volume);
            }
            Self::create(ArchivedPoint::resume(&settings, repository, origin.at)?, copy)
        };
        create().inspect_err(log_absence).ok()
    }

    fn create(mut point: ArchivedPoint, copy: VolumeId) -> Result<Self> {
        let name: SnapshotName = quorate_spec::clones::snapshot_name(copy).parse()?;
        let wanted = point.point;
        let existing = point.repository().snapshots()?.into_iter().find(|it| it.name == name);
        if existing.as_ref().is_none_or(|snapshot| snapshot.lsn != wanted.point.lsn) {
            // A restore that had written nothing may have chosen another point.
            existing.map(|_| point.repository().delete_snapshot(&name)).transpose()?;
            point.outline.create_snapshot(name.clone(), wanted)?;
        }
        Ok(Self { point, name })
    }

    /// Deletes the snapshot.
    pub(crate) fn release(self) {
        let (finished, done) = mpsc::channel::<()>();
        thread::spawn(move || {
            if let Err(error) = self.point.repository().delete_snapshot(&self.name) {
                tracing::warn!(name = %self.name, %error, "cannot delete the snapshot of the copy");
            }
            drop(finished);
        });
        let _ = done.recv_timeout(RELEASE_TIMEOUT);
    }
}

fn log_absence(error: &impl std::fmt::Display) {
    tracing::warn!(%error, "no snapshot protects the copy; PostgreSQL starts when it is complete");
}
