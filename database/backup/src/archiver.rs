//! The background work of an active writer: uploading its changes, and maintaining the repository.
//!
//! Nothing here is on the path of a commit. While the repository is unavailable, only the numbers
//! of the changed pages accumulate, and no page version is held for it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{io, thread};

use parking_lot::Mutex;
use quorate_core::lsn::Lsn;
use quorate_runtime::clock::{Clock, Timestamp};

pub use self::lineage::has_continued_from;
pub use self::live::{LiveVolume, VolumeReader};
use self::uploader::Uploader;
use crate::archive::Archive;
use crate::layer::{Layer, Point};
use crate::repository::KnownRepository;
use crate::repository::heartbeat::Upkeep;
use crate::settings::ArchivePolicy;
use crate::status::{ArchiveStatus, Task};
use crate::units::instant;
use crate::{BackupError, Result, elapsed};

mod attachment;
mod first_copy;
mod heartbeats;
mod housekeeper;
mod idleness;
pub(crate) mod lineage;
mod live;
mod uploader;
mod verifier;

/// How often a thread looks for work.
const POLL: Duration = Duration::from_millis(25);

/// The longest sleep of a thread, after which it notices a request to stop.
const IDLE_POLL: Duration = Duration::from_millis(200);

/// For how long a clean stop waits for uploads that fail.
const DRAIN_FAILURE_TIMEOUT: Duration = Duration::from_secs(3);

/// For how long it waits for the next object, whose request may hang.
const DRAIN_STALL_TIMEOUT: Duration = Duration::from_secs(120);

/// For how long it waits for a full copy, which may take hours, or for a backtrack history.
const DRAIN_OPTIONAL_TIMEOUT: Duration = Duration::from_secs(10);

const REPORTED_DAMAGE: &str = "the newest state has been found damaged";

/// What may keep the newest state from being restorable. The status shows the first that does.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Activity {
    /// The backtrack history has been given up for lack of space.
    Suspension,
    Upload,
    Heartbeat,
    /// The newest chain is damaged, and no new base is complete yet.
    Verification,
}

/// The subject of a warning about a replaced chain.
const REPLACED: &str = "restore points from before the last full copy";

/// What needs attention although the newest state is restorable.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Warning {
    Clock,
    Verification,
    Key,
}

/// What the threads of an archiver share.
struct Shared {
    policy: ArchivePolicy,
    /// Whether the repository is in the cluster's own directory, where no copy of it can write.
    is_private: bool,
    volume: LiveVolume,
    /// The last one that this writer has attached to. It may be stale.
    archive: Mutex<Option<Arc<Archive>>>,
    known: Mutex<Option<KnownRepository>>,
    /// How far the previous writer's clock may have come, if that was ahead of this one.
    previous_clock: Option<i64>,
    upkeep: Mutex<Upkeep>,
    status: Mutex<ArchiveStatus>,
    problems: Mutex<BTreeMap<Activity, String>>,
    warnings: Mutex<BTreeMap<Warning, String>>,
    /// Held while a layer is being uploaded.
    uploading: Mutex<()>,
    /// Whether the newest chain is unusable, so that the next layer must be a base.
    needs_base: AtomicBool,
    /// The VDL when this writer last began to replace a damaged chain.
    replaced_at: Mutex<Lsn>,
    /// Whether the backtrack history has been given up for lack of space.
    is_suspended: AtomicBool,
    /// Whether changes are uploaded without waiting for their interval to end.
    is_draining: AtomicBool,
    /// Whether the uploader has had nothing to do since then.
    is_drained: AtomicBool,
    is_stopped: AtomicBool,
}

impl Shared {
    fn new(policy: ArchivePolicy, volume: LiveVolume, known: Option<KnownRepository>) -> Self {
        let status =
            ArchiveStatus { pending_since: Some(crate::now()), ..ArchiveStatus::of(&policy) };
        Self {
            is_private: policy.budget.is_some(),
            policy,
            volume,
            archive: Mutex::default(),
            known: Mutex::new(known),
            previous_clock: None,
            upkeep: Mutex::default(),
            status: Mutex::new(status),
            problems: Mutex::default(),
            warnings: Mutex::default(),
            uploading: Mutex::default(),
            needs_base: AtomicBool::default(),
            replaced_at: Mutex::default(),
            is_suspended: AtomicBool::default(),
            is_draining: AtomicBool::default(),
            is_drained: AtomicBool::default(),
            is_stopped: AtomicBool::default(),
        }
    }

    /// Returns the archive, unless this writer must attach to the repository first.
    fn archive(&self) -> Option<Arc<Archive>> {
        self.archive.lock().clone().filter(|archive| !archive.is_stale())
    }

    /// Fails unless work on `archive` is still wanted.
    fn proceed_with(&self, archive: &Archive) -> Result<()> {
        if archive.is_stale() || self.is_suspended.load(Ordering::Relaxed) {
            return Err(BackupError::Interrupted);
        }
        self.proceed()
    }

    fn proceed(&self) -> Result<()> {
        if self.is_stopped.load(Ordering::Relaxed) { Err(BackupError::Interrupted) } else { Ok(()) }
    }

    fn pause(&self, duration: Duration) -> Result<()> {
        let clock = Clock::start();
        while clock.now() < Timestamp::new(duration) {
            self.proceed()?;
            thread::sleep(Timestamp::new(duration).since(clock.now()).min(IDLE_POLL));
        }
        self.proceed()
    }

    fn update(&self, change: impl FnOnce(&mut ArchiveStatus)) {
        change(&mut self.status.lock());
    }

    /// Publishes why `activity` fails, if it does, and logs each change of that.
    fn report(&self, activity: Activity, error: Option<&dyn std::fmt::Display>) {
        let mut problems = self.problems.lock();
        let had_failed = !problems.is_empty();
        match error {
            Some(error) => problems.insert(activity, error.to_string()),
            None => problems.remove(&activity),
        };
        match (had_failed, problems.values().next()) {
            (false, Some(error)) => {
                tracing::warn!(%error, "archiving has failed; commits continue")
            }
            (true, None) => tracing::info!("archiving has resumed"),
            (false, None) | (true, Some(_)) => {}
        }
    }

    fn has_failed(&self, activity: Activity) -> bool {
        self.problems.lock().contains_key(&activity)
    }

    fn warn(&self, kind: Warning, text: Option<String>) {
        let mut warnings = self.warnings.lock();
        match text {
            Some(warning) if !warnings.contains_key(&kind) => {
                tracing::warn!(warning, "the archive needs attention");
                warnings.insert(kind, warning)
            }
            Some(warning) => warnings.insert(kind, warning),
            None => warnings.remove(&kind),
        };
    }

    /// Starts a new full copy because of `loss`, unless one is running for that reason.
    fn replace_chain(&self, archive: &Archive, loss: &dyn std::fmt::Display) {
        if !self.has_failed(Activity::Verification) {
            tracing::error!(%loss, "objects of the backup are lost; starting a new full copy");
            let problem = format!("{loss}. A new full copy will replace it");
            self.report(Activity::Verification, Some(&problem));
            let newest = archive.newest().map_or(Lsn::ZERO, |newest| newest.lsn);
            self.upkeep.lock().suspect(newest);
            let newest = self.volume.vdl().unwrap_or(newest);
            *self.replaced_at.lock() = newest;
            // The housekeeper repeats a failure.
            let _ = archive.repository.record_damage(newest);
            self.needs_base.store(true, Ordering::Relaxed);
        }
    }

    /// Returns whether a full copy has begun since a report of damage at `lsn`.
    fn has_replaced(&self, archive: &Archive, lsn: Lsn) -> bool {
        let is_newer = |layer: &Layer| layer.is_base() && layer.to.lsn > lsn;
        let has_newer_base = archive.state().catalog.layers().iter().any(is_newer);
        has_newer_base || lsn <= *self.replaced_at.lock()
    }

    /// Reports no restore point, because the repository may not be the one that had them.
    fn withdraw_points(&self) {
        self.update(|it| {
            (it.oldest, it.newest, it.gap) = (None, None, None);
            it.pending_since.get_or_insert_with(crate::now);
        });
    }

    /// Brings what the status says about the repository up to date.
    fn summarize(&self, archive: &Archive) {
        let state = archive.state();
        let (oldest, gap) = state.catalog.extent();
        let (bytes, newest) = (state.catalog.bytes(), state.catalog.latest().ok());
        drop(state);
        let [oldest, newest] = [oldest, newest].map(|it| it.map(|it| (it.time, it.point.lsn)));
        self.update(|it| (it.bytes, it.oldest, it.newest, it.gap) = (bytes, oldest, newest, gap));
    }
}

/// A running archiver. Dropping it stops it, without waiting for a request in flight: every layer
/// describes a state that was durable, whichever writer uploads it.
pub struct Archiver(Arc<Shared>);

impl Archiver {
    /// Starts to archive `volume`.
    pub fn start(policy: ArchivePolicy, volume: LiveVolume) -> io::Result<Self> {
        Self::resume(policy, volume, None, 0)
    }

    /// Like [`Self::start`], for a volume that may have been archived to a `known` repository.
    /// `previous_clock` is the latest time that the previous writer's clock may have shown.
    pub fn resume(
        policy: ArchivePolicy,
        volume: LiveVolume,
        known: Option<KnownRepository>,
        previous_clock: i64,
    ) -> io::Result<Self> {
        let mut shared = Shared::new(policy, volume, known);
        shared.previous_clock = Some(previous_clock).filter(|time| *time > crate::now());
        let archiver = Self(Arc::new(shared));
        let spawn = |name: &str, run: fn(&Shared) -> Result<()>| {
            let shared = Arc::clone(&archiver.0);
            thread::Builder::new().name(name.into()).spawn(move || run(&shared))
        };
        spawn("archiver", |shared| Uploader::new(shared).run())?;
        spawn("heartbeat", heartbeats::run)?;
        spawn("retention", housekeeper::run)?;
        spawn("verifier", verifier::run)?;
        Ok(archiver)
    }

    /// Returns the current status.
    #[must_use]
    pub fn status(&self) -> ArchiveStatus {
        // In this order, a write that the uploader takes meanwhile is in one of the two.
        let waiting = self.0.volume.changes.oldest();
        let mut status = self.0.status.lock().clone();
        status.pending_since = status.pending_since.or(waiting);
        status.problem = self.0.problems.lock().values().next().cloned();
        let Upkeep { verified, damaged, .. } = *self.0.upkeep.lock();
        let mut warnings = self.0.warnings.lock().clone();
        if status.oldest.zip(damaged).is_some_and(|((_, oldest), damaged)| oldest <= damaged) {
            // The verification adds the cause once it has reached the damage.
            warnings.entry(Warning::Verification).or_insert(format!("{REPLACED} may be lost"));
        }
        ArchiveStatus { verified, warnings: warnings.into_values().collect(), ..status }
    }

    /// Returns the repository of a backup, once this or an earlier writer has attached to it.
    #[must_use]
    pub fn known_repository(&self) -> Option<KnownRepository> {
        self.0.known.lock().clone()
    }

    /// Uploads the last changes of a volume that is no longer written, for as long as that makes
    /// progress and `is_wanted`. Returns what the archive lacks then.
    #[must_use]
    pub fn drain(&self, is_wanted: &dyn Fn() -> bool) -> Option<String> {
        let shared = &*self.0;
        shared.is_draining.store(true, Ordering::Relaxed);
        let started = Clock::start();
        let mut working = started;
        let mut advanced = (started, None);
        let mut may_wait = || {
            let progress =
                shared.archive().map(|own| own.repository.progress.load(Ordering::Relaxed));
            if progress > advanced.1 {
                advanced = (Clock::start(), progress);
            }
            thread::sleep(POLL / 5);
            is_wanted() && elapsed(advanced.0) < DRAIN_STALL_TIMEOUT
        };
        while !shared.is_drained.load(Ordering::Acquire)
            && elapsed(working) < DRAIN_FAILURE_TIMEOUT
            && may_wait()
        {
            let status = self.status();
            let is_copying = status.progress.is_some_and(|own| own.task == Task::FullCopy);
            let is_optional = !status.is_backup || is_copying || status.newest.is_none();
            if is_optional && elapsed(started) > DRAIN_OPTIONAL_TIMEOUT {
                break;
            }
            if !shared.has_failed(Activity::Upload) {
                working = Clock::start();
            }
        }
        let status = self.status();
        if status.pending_since.is_none() && !shared.has_failed(Activity::Verification) {
            let Some(archive) = shared.archive() else {
                let cause = status.problem.unwrap_or_else(|| "it has been replaced".into());
                return Some(format!("may be incomplete: {cause}"));
            };
            // No stop waits for a backtrack history that is failing.
            if shared.is_private && status.problem.is_some() {
                return None;
            }
            let shared = Arc::clone(&self.0);
            let beat = thread::spawn(move || {
                heartbeats::beat(&shared, &archive)?;
                if !shared.is_private {
                    archive.repository.check_key(&shared.policy.settings)?;
                    if let Some(other) = archive.check_restorable()? {
                        let problem = "is from a copy of this cluster, and a restore would use it";
                        return Err(BackupError::Damaged { object: other.name(), problem });
                    }
                }
                // The housekeeper may not have seen a recent report.
                let damage = archive.repository.damage()?;
                Ok::<_, BackupError>(damage.is_some_and(|lsn| !shared.has_replaced(&archive, lsn)))
            });
            while !beat.is_finished() && may_wait() {}
            let cause = match beat.is_finished().then(|| beat.join()) {
                Some(Ok(Ok(is_damaged))) => is_damaged.then_some(REPORTED_DAMAGE)?.into(),
                Some(Ok(Err(error))) => error.to_string(),
                Some(Err(_)) | None => "it does not respond".into(),
            };
            return Some(format!("may be incomplete: {cause}"));
        }
        let cause = status.problem.map(|problem| format!(": {problem}")).unwrap_or_default();
        Some(match status.newest {
            Some((time, _)) => format!("lacks the commits after {}{cause}", instant(time)),
            None => format!("has no restore point of this run{cause}"),
        })
    }

    /// Uploads the last changes of a volume that is no longer written, for at most `timeout`. The
    /// next writer uploads the rest.
    pub fn finish(self, timeout: Duration) {
        self.0.is_draining.store(true, Ordering::Relaxed);
        let clock = Clock::start();
        let is_busy =
            |status: ArchiveStatus| status.pending_since.is_some() && status.problem.is_none();
        while is_busy(self.status()) && clock.now() < Timestamp::new(timeout) {
            thread::sleep(POLL / 5);
        }
    }
}

impl Drop for Archiver {
    fn drop(&mut self) {
        self.0.is_stopped.store(true, Ordering::Relaxed);
    }
}

/// Archives the state of a `volume` that is not being written, and returns its restore point.
pub fn flush(policy: ArchivePolicy, volume: LiveVolume) -> Result<Point> {
    Uploader::new(&Shared::new(policy, volume, None)).flush()
}

/// [`flush`] to a repository in the cluster's own directory.
pub fn flush_private(policy: ArchivePolicy, volume: LiveVolume) -> Result<Point> {
    Uploader::new(&Shared { is_private: true, ..Shared::new(policy, volume, None) }).flush()
}
