//! The background work of an active writer: uploading its changes, and maintaining the repository.
//!
//! Nothing here is on the path of a commit. While the repository is unavailable, only the numbers
//! of the changed pages accumulate, and no page version is held for it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use std::{io, thread};

use quorate_runtime::clock::{Clock, Timestamp};

pub use self::live::{LiveVolume, VolumeReader};
use self::uploader::Uploader;
use crate::catalog::Catalog;
use crate::layer::Point;
use crate::repository::Repository;
use crate::settings::ArchivePolicy;
use crate::status::ArchiveStatus;
use crate::{BackupError, Result, lock};

mod first_copy;
mod housekeeper;
mod lineage;
mod live;
mod uploader;

/// How often a thread looks for work.
const POLL: Duration = Duration::from_millis(25);

/// The longest sleep of a thread, after which it notices a request to stop.
const IDLE_POLL: Duration = Duration::from_millis(200);

/// What the threads of an archiver share.
struct Shared {
    policy: ArchivePolicy,
    volume: LiveVolume,
    /// Set once the catalog has been listed.
    repository: OnceLock<Arc<Repository>>,
    catalog: Mutex<Catalog>,
    status: Mutex<ArchiveStatus>,
    /// Held while a layer is being uploaded.
    uploading: Mutex<()>,
    /// Whether the newest chain is unusable, so that the next layer must be a base.
    needs_base: AtomicBool,
    /// Whether the backtrack history has been given up for lack of space.
    is_suspended: AtomicBool,
    /// Whether changes are uploaded without waiting for their interval to end.
    is_draining: AtomicBool,
    is_stopped: AtomicBool,
}

impl Shared {
    fn new(policy: ArchivePolicy, volume: LiveVolume) -> Self {
        let status =
            ArchiveStatus { pending_since: Some(crate::now()), ..ArchiveStatus::of(&policy) };
        let (repository, catalog, uploading) = Default::default();
        let (needs_base, is_suspended, is_draining, is_stopped) = Default::default();
        Self {
            policy,
            volume,
            repository,
            catalog,
            status: Mutex::new(status),
            uploading,
            needs_base,
            is_suspended,
            is_draining,
            is_stopped,
        }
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
        change(&mut lock(&self.status));
    }

    /// Brings what the status says about the repository up to date.
    fn summarize(&self) {
        let catalog = lock(&self.catalog);
        let (oldest, gap) = catalog.extent();
        let (bytes, newest) = (catalog.bytes(), catalog.latest().ok());
        drop(catalog);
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
        let archiver = Self(Arc::new(Shared::new(policy, volume)));
        let spawn = |name: &str, run: fn(&Shared) -> Result<()>| {
            let shared = Arc::clone(&archiver.0);
            thread::Builder::new().name(name.into()).spawn(move || run(&shared))
        };
        spawn("archiver", |shared| Uploader::new(shared).run())?;
        spawn("retention", housekeeper::run)?;
        Ok(archiver)
    }

    /// Returns the current status.
    #[must_use]
    pub fn status(&self) -> ArchiveStatus {
        // In this order, a write that the uploader takes meanwhile is in one of the two.
        let waiting = self.0.volume.changes.oldest();
        let mut status = lock(&self.0.status).clone();
        status.pending_since = status.pending_since.or(waiting);
        status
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
    Uploader::new(&Shared::new(policy, volume)).flush()
}
