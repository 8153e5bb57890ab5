//! Clones a database into a new cluster, which copies its pages in the background.

use std::path::Path;
use std::time::Duration;
use std::{fs, thread};

use quorate_backup::Outline;
use quorate_backup::repository::Repository;
use quorate_backup::settings::BackupSettings;
use quorate_core::lsn::Lsn;
use quorate_fs::layout::Origin;
use quorate_fs::pinned::Pinned;
use quorate_instance::copy::forget_source;
use quorate_instance::copy::safeguard::Safeguard;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_spec::database::{self, PASSWORD_FILE};
use quorate_spec::locate::ClusterDir;
use quorate_spec::poll::{Notify, POLL_INTERVAL};
use quorate_spec::reports::{CopyReport, Reports};
use quorate_spec::restore::{RESTORE_POINTS_FILE, RestoreTarget};
use quorate_spec::{Result, archive, bail, clones, fault};
use quorate_volume::cluster_file::{ClusterFile, Member};
use serde::{Deserialize, Serialize};

use crate::progress::Percentage;
use crate::target::{self, ArchivedPoint, Found};

pub(crate) mod history;
pub(crate) mod lease;

/// The timeout of requests to the source's writer.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a clone of the current state waits for the source's archive to have that.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(10);

/// The directory of a clone that describes its origin on other machines.
pub const REMOTE_ORIGIN: &str = "origin";

/// A milestone of a new clone.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum CloneEvent<'a> {
    /// The clone accepts connections.
    Open,
    /// The clone has copied all pages, and no longer depends on its source.
    Copied,
    /// A message about the progress, or about a problem.
    Notice(&'a str),
}

/// What a new clone needs to know about its source.
#[derive(Debug, Deserialize, Serialize)]
pub struct CloneSource {
    /// The LSN to clone, or `None` for the current state.
    pub lsn: Option<u64>,
    /// The repository that has this LSN, if the storage nodes no longer do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<BackupSettings>,
    /// The source's processes.
    pub cluster: ClusterFile,
    /// The writers of all its machines.
    pub writers: Vec<Member>,
}

/// Prepares the source for a clone at `target`, or of its current state.
pub fn prepare(
    source: &ClusterDir,
    target: Option<&RestoreTarget>,
    notify: Notify<'_>,
) -> Result<CloneSource> {
    let (file, _) = database::running(source)?;
    // The writer may have stopped serving a point that the nodes have not discarded yet.
    let is_served =
        |lsn| target::pin(&file, lsn).and_then(|_| target::Backtracks::of(&file)?.check_kept(lsn));
    let found = target.map(|it| target::find(it, &file, source, &is_served)).transpose()?;
    let (mut lsn, mut archive) = (None, None);
    if let Some(found) = found {
        let point;
        (lsn, point) = match found {
            Found::OnNodes(lsn) => {
                (Some(lsn), target::describe(&source.directory.join(RESTORE_POINTS_FILE), lsn))
            }
            Found::Archived(archived) => {
                archive = Some(archived.settings.clone());
                (Some(archived.point.point.lsn), archived.restore_point().to_string())
            }
        };
        notify(&format!("cloning the state of {point}"));
    } else {
        let primary = source.reports().require_primary()?;
        if let Some(copied) = source.reports().copy().progress() {
            bail!(Conflict,
                "the source is itself a clone, and has copied only {copied} % of its pages";
                "wait until it has finished");
        }
        database::prepare_copy(source, &primary, &|| false)?;
        // Only a restore point of the archive can become the clone's snapshot.
        if archive::policy(source)?.is_some() {
            let clock = Clock::start();
            let is_late = || clock.now() > Timestamp::new(ARCHIVE_TIMEOUT);
            lsn = crate::backup::catch_up(source, &file, &is_late, notify).ok();
        }
    }
    Ok(CloneSource { lsn: lsn.map(Lsn::get), archive, writers: file.all_writers(), cluster: file })
}

/// Fails unless `into` is empty or does not exist.
pub fn check_empty(into: &ClusterDir) -> Result<()> {
    let directory = &into.directory;
    if !directory.read_dir().is_ok_and(|mut entries| entries.next().is_some()) {
        return Ok(());
    }
    let mut hint = "choose another directory".to_string();
    if into.file().is_ok_and(|found| found.is_some()) {
        hint += &format!(", or start the cluster there with `{}`", into.command("up"));
    }
    bail!(Invalid, "{} is not empty", directory.display(); "{hint}")
}

/// Removes the files of a new clone whose cluster has not been created, so that its directory can
/// be used again.
pub fn abandon(into: &ClusterDir) {
    let directory = &into.directory;
    if !ClusterFile::path(directory).exists() {
        let _ = fs::remove_file(directory.join(PASSWORD_FILE));
        forget_source(directory);
        let _ = fs::remove_dir_all(directory.join(REMOTE_ORIGIN));
    }
}

/// Sets up `into` as a clone of the cluster that the directory `source` describes, at the `lsn` of
/// its [`CloneSource`]. `archive` is that cluster's backup or backtrack history.
///
/// The caller then runs the new cluster, with the number of pages per group that this returns. A
/// background thread passes the clone's milestones to `observe`.
pub fn create(
    source: &Path,
    archive: Option<&BackupSettings>,
    into: &ClusterDir,
    lsn: Option<u64>,
    observe: impl Fn(CloneEvent<'_>, &ClusterFile) + Send + Sync + 'static,
) -> Result<u64> {
    let file = ClusterDir::new(source)
        .file()?
        .ok_or_else(|| fault!(NotFound, "the source has no cluster.toml"))?;
    let (directory, client) = (into.directory.clone(), file.connect(SOURCE_TIMEOUT)?);
    let pinned = match lsn {
        Some(lsn) => Pinned::near(client, Lsn::new(lsn), &file.access(), SOURCE_TIMEOUT)?,
        None => Pinned::new(client, &file.access(), SOURCE_TIMEOUT)?,
    };
    crate::import::check_clone(&pinned)?;
    let (volume, at) = (file.volume(), pinned.point());
    let origin = Origin { directory: source.canonicalize()?, volume, at };
    fs::create_dir_all(&directory)?;
    // The clone has the same roles and passwords.
    fs::copy(source.join(PASSWORD_FILE), directory.join(PASSWORD_FILE))?;
    archive.map(|archive| Safeguard::plan(&directory, archive)).transpose()?;
    clones::register(&directory, &origin)?;
    watch(into, pinned, observe);
    Ok(file.group_pages)
}

/// Sets up `into` as a clone of the state at `lsn` in the repository `archive`, as [`create`] does.
/// `password` is the origin's password file.
pub fn create_from_archive(
    archive: &BackupSettings,
    lsn: Option<u64>,
    password: &Path,
    into: &ClusterDir,
    observe: impl Fn(CloneEvent<'_>, &ClusterFile) + Send + Sync + 'static,
) -> Result<()> {
    let target = lsn.map(|lsn| RestoreTarget::Lsn(Lsn::new(lsn)));
    // The origin has already found this point, so no full listing is needed.
    let outline = Outline::load(Repository::open(archive)?)?;
    let point = ArchivedPoint::select(archive, outline, target.as_ref())?;
    crate::backup::prepare_restore(&point, into)?;
    fs::copy(password, into.directory.join(PASSWORD_FILE))?;
    watch(into, (), observe);
    Ok(())
}

/// Passes the milestones of the new cluster in `dir` to `observe`, from a background thread. `held`
/// is kept until the cluster accepts connections, when its writer holds the source itself.
pub fn watch(
    dir: &ClusterDir,
    held: impl Send + 'static,
    observe: impl Fn(CloneEvent<'_>, &ClusterFile) + Send + Sync + 'static,
) {
    let dir = dir.clone();
    thread::spawn(move || {
        let file = loop {
            thread::sleep(POLL_INTERVAL);
            if let Ok(Some(file)) = dir.file() {
                break file;
            }
        };
        let notify = |message: &str| observe(CloneEvent::Notice(message), &file);
        let (mut held, mut shown, mut problem) =
            (Some(held), Percentage::new("copying", &notify), None);
        loop {
            let file = dir.file().ok().flatten().unwrap_or_else(|| file.clone());
            // After a failover, another writer finishes the copy.
            let reports = Reports::ask(&file);
            let copied =
                reports.instances.values().filter_map(|instance| instance.copy.percent).max();
            if held.is_some() && reports.primary().is_some() {
                held = None;
                observe(CloneEvent::Open, &file);
            }
            match copied {
                Some(CopyReport::COMPLETE) if held.is_none() => {
                    return observe(CloneEvent::Copied, &file);
                }
                copied => copied.into_iter().filter(|it| *it > 0).for_each(|it| shown.show(it)),
            }
            let found = reports.copy().problem.or_else(|| reports.problems().into_values().next());
            if let Some(found) = found.filter(|found| problem.as_ref() != Some(found)) {
                notify(&format!("error: {found}"));
                problem = Some(found);
            }
            thread::sleep(POLL_INTERVAL);
        }
    });
}
