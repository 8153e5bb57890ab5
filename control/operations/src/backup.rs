//! Operations on a backup: listing it, naming a restore point, restoring it and verifying it.

use std::time::Duration;
use std::{fs, thread};

use quorate_backup::Outline;
use quorate_backup::markers::{NamedSnapshot, SnapshotName};
use quorate_backup::repository::Repository;
use quorate_backup::settings::BackupSettings;
use quorate_core::lsn::Lsn;
use quorate_instance::copy::lease_holder;
use quorate_spec::archive::{self, RestoreSource};
use quorate_spec::locate::ClusterDir;
use quorate_spec::poll::{Notify, POLL_INTERVAL, notify_if_slow};
use quorate_spec::restore::{RestorePoint, WallTime};
use quorate_spec::{Result, bail, database, fault};
use quorate_volume::cluster_file::ClusterFile;
use serde::{Deserialize, Serialize};

use crate::progress::Percentage;

pub use self::verify::{Verified, VerifyOptions, verify};
pub use crate::target::ArchivedPoint;

mod verify;

/// The timeout of a request to the writer.
const WRITER_TIMEOUT: Duration = Duration::from_secs(5);

/// The output of `quorate backup list`.
#[derive(Debug, Serialize)]
pub struct Listing {
    /// The repository.
    pub location: String,
    /// The volume that it is the backup of.
    pub volume: String,
    /// Whether its pages are encrypted.
    pub is_encrypted: bool,
    /// The size of its layers.
    pub bytes: u64,
    /// The periods in which every second can be restored, oldest first.
    pub periods: Vec<RestorablePeriod>,
    /// The named snapshots, oldest first.
    pub snapshots: Vec<SnapshotReport>,
    /// Why the newest state or a snapshot cannot be restored, if so.
    pub problem: Option<String>,
}

/// A period in which every second can be restored.
#[derive(Debug, Serialize)]
pub struct RestorablePeriod {
    /// Its start.
    pub from: WallTime,
    /// Its end.
    pub until: WallTime,
}

/// A named snapshot.
#[derive(Debug, Deserialize, Serialize)]
pub struct SnapshotReport {
    /// Its name.
    pub name: SnapshotName,
    /// Its restore point.
    #[serde(flatten)]
    pub point: RestorePoint,
}

impl From<NamedSnapshot> for SnapshotReport {
    fn from(NamedSnapshot { lsn, time, name }: NamedSnapshot) -> Self {
        Self { name, point: (time, lsn).into() }
    }
}

/// Lists what the repository of `settings` can restore.
pub fn list(settings: &BackupSettings) -> Result<Listing> {
    let mut outline = Outline::load(Repository::browse(settings)?)?;
    let branches = outline.check_one_branch(None);
    // No time can be restored if there are several.
    let coverage = if branches.is_ok() { outline.catalog().coverage() } else { Vec::new() };
    let problem = branches.and_then(|()| outline.latest()).err();
    let repository = outline.repository();
    let catalog = outline.catalog();
    let snapshots = repository.snapshots()?;
    let problem = problem.or_else(|| outline.check_snapshots(&snapshots).err());
    let periods = coverage.into_iter().map(|period| RestorablePeriod {
        from: WallTime(period.first.time),
        until: WallTime(period.until),
    });
    Ok(Listing {
        location: repository.location().to_string(),
        volume: repository.volume().to_string(),
        is_encrypted: repository.is_encrypted(),
        bytes: catalog.bytes(),
        periods: periods.collect(),
        snapshots: snapshots.into_iter().map(Into::into).collect(),
        problem: problem.map(|error| error.to_string()),
    })
}

/// Gives the current state of the cluster in `dir` a name, which keeps it beyond the retention.
/// `record` gets the LSN of the snapshot before that exists.
pub fn create_snapshot(
    dir: &ClusterDir,
    name: SnapshotName,
    record: &dyn Fn(Lsn) -> Result<()>,
    is_cancelled: &dyn Fn() -> bool,
    notify: Notify<'_>,
) -> Result<SnapshotReport> {
    let (file, _) = database::running(dir)?;
    let policy = archive::require_policy(dir)?;
    let primary = dir.reports().require_primary()?;
    catch_up(dir, &file, is_cancelled, notify)?;
    let repository = Repository::browse(&policy.settings)?;
    repository.check_unused(&name)?;
    database::prepare_copy(dir, &primary, is_cancelled)?;
    let lsn = catch_up(dir, &file, is_cancelled, notify)?;
    let mut outline = Outline::load(repository)?;
    let point = outline.at_lsn(lsn)?;
    record(point.point.lsn)?;
    Ok(outline.create_snapshot(name, point)?.into())
}

/// Returns the snapshot called `name` of the cluster in `dir`, if there is one.
pub fn find_snapshot(dir: &ClusterDir, name: &SnapshotName) -> Result<Option<NamedSnapshot>> {
    let snapshots = Repository::browse(&archive::require_policy(dir)?.settings)?.snapshots()?;
    Ok(snapshots.into_iter().find(|snapshot| snapshot.name == *name))
}

/// Deletes the snapshot called `name` from the repository of `settings`.
pub fn delete_snapshot(settings: &BackupSettings, name: &SnapshotName) -> Result<SnapshotReport> {
    Ok(Repository::browse(settings)?.delete_snapshot(name)?.into())
}

/// Waits until the archive has a restore point with all commits so far, and returns its LSN.
pub(crate) fn catch_up(
    dir: &ClusterDir,
    file: &ClusterFile,
    is_cancelled: &dyn Fn() -> bool,
    notify: Notify<'_>,
) -> Result<Lsn> {
    let wanted = file.connect(WRITER_TIMEOUT)?.status()?.vdl.lsn();
    let mut shown = Percentage::new("archiving", notify);
    notify_if_slow(notify, "waiting for the archive to catch up", || {
        loop {
            let status = dir
                .reports()
                .archive()
                .ok_or_else(|| fault!(Unavailable, "the archiver is not running yet"))?;
            match (status.newest, status.problem) {
                (Some((_, lsn)), _) if lsn >= wanted => return Ok(lsn),
                (_, Some(problem)) => {
                    bail!(Unavailable, "{problem}");
                }
                _ if is_cancelled() => bail!(Cancelled, "the operation was cancelled"),
                _ => status.progress.into_iter().for_each(|it| shown.show(it.percent)),
            }
            thread::sleep(POLL_INTERVAL);
        }
    })
}

/// Sets up `into` as a new cluster that is restored from `point`. The caller then runs it.
pub fn prepare_restore(point: &ArchivedPoint, into: &ClusterDir) -> Result<()> {
    let lsn = point.point.point.lsn;
    // The new cluster's writer renews the lease, and releases it.
    let mut point = point.clone();
    let lease = point.protect(Some(lease_holder(into)))?;
    let prepared = point.open().and_then(|_| {
        fs::create_dir_all(&into.directory)?;
        let from = point.settings.clone();
        RestoreSource { to: Some(lsn.to_string()), snapshot: None, from }.save(&into.directory)
    });
    prepared.inspect_err(|_| lease.release())
}
