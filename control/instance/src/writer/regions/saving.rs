//! Saves a region's state before a new primary region replaces it.

use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use quorate_backup::Outline;
use quorate_backup::archiver::{self, LiveVolume, VolumeReader};
use quorate_backup::layer::Point;
use quorate_backup::repository::Repository;
use quorate_backup::settings::{ArchivePolicy, BackupSettings, Location, RETENTION};
use quorate_core::lsn::Lsn;
use quorate_spec::regions::LostCommits;
use quorate_spec::{Result, bail};

use super::{RegionSetup, Shared};

/// The directory of a cluster that takes that state if no archive does.
const LOST_DIRECTORY: &str = "lost.commits";

/// How often the archive is asked whether it still has that state.
const WATCH_INTERVAL: Duration = Duration::from_secs(30);

impl Shared {
    /// Saves the state at `lsn` of a region that accepts no writes.
    pub(super) fn save_unmounted(&self, lsn: Lsn) -> Result<()> {
        let unmounted = self.unmounted.lock();
        let (volume, policy) = &*unmounted;
        if volume.strong_count() == 0 {
            bail!(Conflict, "this region is changing its role");
        }
        let reader = || -> VolumeReader {
            let volume = Weak::clone(volume);
            Box::new(move |act| volume.upgrade().iter().for_each(|volume| act(volume)))
        };
        self.save_lost_commits(&reader, lsn, policy.as_ref())
    }

    /// Saves the state at `lsn` in the archive of `policy`, or else in the cluster directory.
    pub(super) fn save_lost_commits(
        &self,
        reader: &dyn Fn() -> VolumeReader,
        lsn: Lsn,
        policy: Option<&ArchivePolicy>,
    ) -> Result<()> {
        let archived = policy.and_then(|policy| {
            let saved = self.save_state(reader, lsn, policy, archiver::flush);
            saved.inspect_err(|error| tracing::warn!(%error, "cannot archive the last state")).ok()
        });
        let directory = self.setup.directory.canonicalize()?.join(LOST_DIRECTORY);
        let settings = BackupSettings::new(Location::Directory(directory));
        let fallback = ArchivePolicy { settings, retention: RETENTION, budget: None };
        let save = || self.save_state(reader, lsn, &fallback, archiver::flush_private);
        let lost = archived.map_or_else(save, Ok)?;
        tracing::warn!(lost.repository, lost.snapshot, "last state saved");
        self.update(&self.changing.lock(), |list| {
            list.lost_commits = Some(lost);
            Ok(())
        })
    }

    /// Stops offering the saved state once its snapshot is deleted from the archive. Runs until the
    /// region is closed.
    pub(super) fn watch_saved_state(region: &Weak<Self>) {
        loop {
            thread::sleep(WATCH_INTERVAL);
            let Some(region) = region.upgrade().filter(|region| !region.is_closed()) else {
                return;
            };
            let Some(lost) = region.state().list.lost_commits.clone() else { continue };
            if region.is_deleted(&lost).unwrap_or(false) {
                // The next round tries again.
                let _ = region.update(&region.changing.lock(), |list| {
                    list.lost_commits.take_if(|current| *current == lost);
                    Ok(())
                });
            }
        }
    }

    fn is_deleted(&self, lost: &LostCommits) -> Result<bool> {
        let policy = self.setup.spec.archive_policy()?;
        let policy = policy.filter(|policy| policy.settings.url.to_string() == lost.repository);
        let Some(policy) = policy else { return Ok(false) };
        let snapshots = Repository::browse(&policy.settings)?.snapshots()?;
        Ok(snapshots.iter().all(|snapshot| snapshot.name.to_string() != lost.snapshot))
    }

    /// Archives the volume by `policy`, and names its state.
    fn save_state(
        &self,
        reader: &dyn Fn() -> VolumeReader,
        lsn: Lsn,
        policy: &ArchivePolicy,
        flush: fn(ArchivePolicy, LiveVolume) -> quorate_backup::Result<Point>,
    ) -> Result<LostCommits> {
        let RegionSetup { opened, access, listen, .. } = &self.setup;
        let live = LiveVolume {
            volume: reader(),
            changes: Arc::default(),
            start: lsn,
            start_time: quorate_backup::now(),
            epoch: opened.epoch,
            access: access.clone(),
            listen: *listen,
        };
        let lsn = flush(policy.clone(), live)?.lsn;
        let repository = Arc::new(Repository::open(&policy.settings)?);
        let name = format!("lost-{lsn}");
        // An earlier attempt may have failed after this step.
        if repository.snapshot(&name.parse()?).is_err() {
            let mut outline = Outline::load(Arc::clone(&repository))?;
            let point = outline.at_lsn(lsn)?;
            outline.create_snapshot(name.parse()?, point)?;
        }
        Ok(LostCommits { repository: repository.location().to_string(), snapshot: name })
    }
}
