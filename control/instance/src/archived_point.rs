//! A restore point in a backup or a backtrack history.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use quorate_backup::markers::Lease;
use quorate_backup::repository::Repository;
use quorate_backup::settings::BackupSettings;
use quorate_backup::snapshot::BackupSnapshot;
use quorate_backup::{BackupError, Outline, catalog};
use quorate_core::lsn::Lsn;
use quorate_decisions::point_coverage::INEXACT_MS;
use quorate_postgres::restore_points::now;
use quorate_postgres::wal_search;
use quorate_spec::fault::Fault;
use quorate_spec::restore::{RestorePoint, RestoreTarget, WallTime};
use quorate_spec::{Result, bail, fault};

/// For how long after a time the archive may still confirm it: two heartbeats.
const CONFIRMATION_MS: i64 = 10_000;

/// How often the archive is read meanwhile.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// A restore point of an open repository.
#[derive(Clone, Debug)]
pub struct ArchivedPoint {
    /// Where the archive is.
    pub settings: BackupSettings,
    /// What it holds.
    pub outline: Outline,
    /// The restore point.
    pub point: catalog::RestorePoint,
}

/// Why no restore point was chosen.
enum Unchosen {
    /// The archive may be damaged.
    Archive(BackupError),
    Target(Fault),
}

impl From<BackupError> for Unchosen {
    fn from(error: BackupError) -> Self {
        Self::Archive(error)
    }
}

impl From<Fault> for Unchosen {
    fn from(fault: Fault) -> Self {
        Self::Target(fault)
    }
}

impl ArchivedPoint {
    /// Finds `target`, or the newest restore point, in the repository of `settings`.
    pub fn find(settings: &BackupSettings, target: Option<&RestoreTarget>) -> Result<Self> {
        let repository = Repository::open(settings)?;
        // Copies of a cluster reuse LSNs, and a stored catalog has only those of one.
        let is_lsn = matches!(target, Some(RestoreTarget::Lsn(_)));
        let outline = if is_lsn { Outline::list(repository)? } else { Outline::load(repository)? };
        Self::select(settings, outline, target)
    }

    /// Like [`Self::find`], in an `outline` that is already loaded.
    pub fn select(
        settings: &BackupSettings,
        mut outline: Outline,
        target: Option<&RestoreTarget>,
    ) -> Result<Self> {
        let point = Self::choose(&mut outline, target).map_err(|error| match error {
            Unchosen::Archive(error) => {
                outline.report_shared_damage(&error);
                error.into()
            }
            Unchosen::Target(fault) => fault,
        })?;
        Ok(Self { settings: settings.clone(), outline, point })
    }

    fn choose(
        outline: &mut Outline,
        target: Option<&RestoreTarget>,
    ) -> Result<catalog::RestorePoint, Unchosen> {
        let repository = Arc::clone(outline.repository());
        match target {
            // It has the time of its restore point too.
            Some(RestoreTarget::Snapshot(_)) => {}
            Some(RestoreTarget::Lsn(lsn)) => outline.check_one_branch(Some(*lsn))?,
            Some(_) | None => outline.check_one_branch(None)?,
        }
        Ok(match target {
            None => outline
                .latest()
                .inspect_err(|error| repository.report_damage(outline.catalog(), error))?,
            Some(RestoreTarget::Ago(seconds)) => Self::confirmed_at(outline, ago(*seconds))?,
            Some(RestoreTarget::Time(WallTime(time))) => Self::confirmed_at(outline, past(*time)?)?,
            Some(RestoreTarget::Lsn(lsn)) => outline.at_lsn(*lsn)?,
            Some(RestoreTarget::Snapshot(name)) => {
                outline.at_snapshot(&repository.snapshot(name)?)?
            }
            Some(target @ RestoreTarget::Wal(position)) => {
                let compare = |pages| -> Result<_> { Ok(wal_search::compare(pages, *position)?) };
                let (point, is_exact) = outline.search(compare)?.ok_or_else(|| too_old(target))?;
                if !is_exact {
                    outline.check_reaches(point.point, &target.to_string())?;
                }
                point
            }
        })
    }

    /// Returns the point for `time`, once the archive is confirmed up to there. A catalog
    /// allows for a heartbeat that is due, but uploads may have failed with it.
    fn confirmed_at(outline: &mut Outline, time: i64) -> Result<catalog::RestorePoint, Unchosen> {
        loop {
            let point = outline.at_time(time)?;
            let catalog = outline.catalog();
            let confirmed = catalog.coverage().last().map_or(point.time, |period| period.until);
            if catalog.latest().ok() != Some(point) || time <= confirmed + INEXACT_MS {
                return Ok(point);
            }
            if !(time..time + CONFIRMATION_MS).contains(&now()) {
                bail!(OutOfRange, "{} is after the end of the backup, which is complete up to {}",
                    WallTime(time), WallTime(confirmed);
                    "choose an earlier time, or retry once the backup has caught up");
            }
            thread::sleep(RELOAD_INTERVAL);
            *outline = Outline::load(Arc::clone(outline.repository()))?;
        }
    }

    /// Finds the restore point at `lsn` again, which a lease has kept.
    pub fn resume(
        settings: &BackupSettings,
        repository: Arc<Repository>,
        lsn: Lsn,
    ) -> Result<Self> {
        let mut outline = Outline::load(repository)?;
        outline.check_one_branch(Some(lsn))?;
        Ok(Self { settings: settings.clone(), point: outline.at_pin(lsn)?, outline })
    }

    /// Returns the restore point, for display.
    #[must_use]
    pub fn restore_point(&self) -> RestorePoint {
        (self.point.time, self.point.point.lsn).into()
    }

    /// Returns the open archive.
    pub const fn repository(&self) -> &Arc<Repository> {
        self.outline.repository()
    }

    /// Keeps retention from deleting what it needs.
    pub fn protect(&mut self, holder: Option<u64>) -> Result<Lease> {
        Ok(self.outline.protect(self.point.point, holder)?)
    }

    /// Asks the archiver for a new full copy if `error` means that the newest point is lost.
    pub fn report_damage(&self, error: &BackupError) {
        if self.outline.catalog().latest().ok() == Some(self.point) {
            self.repository().report_damage(self.outline.catalog(), error);
        } else {
            self.outline.report_shared_damage(error);
        }
    }

    /// Opens its pages. Fails if they cannot start a database of their own.
    pub fn open(&self) -> Result<BackupSnapshot> {
        let snapshot =
            self.outline.open(self.point.point).inspect_err(|error| self.report_damage(error))?;
        let checked = crate::jobs::import::check_archived(&snapshot, self.point.point.lsn);
        snapshot
            .problem()
            .inspect(|error| self.report_damage(error))
            .map_or(checked, |cause| Err(cause.into()))?;
        Ok(snapshot)
    }
}

/// Returns the error for a `target` before the oldest restore point.
#[must_use]
pub fn too_old(target: &RestoreTarget) -> Fault {
    fault!(OutOfRange, "{target} is before the oldest restore point")
}

/// Returns the time `seconds` ago, in Unix milliseconds.
#[must_use]
pub fn ago(seconds: u32) -> i64 {
    now() - i64::from(seconds) * 1000
}

/// Returns `time`, unless it is in the future.
pub fn past(time: i64) -> Result<i64> {
    let now = now();
    if time <= now {
        return Ok(time);
    }
    bail!(OutOfRange, "{} is in the future: the current time is {}", WallTime(time), WallTime(now))
}
