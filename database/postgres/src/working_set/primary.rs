//! The working set of a primary. It is stored in the volume, so the next primary finds it on any
//! machine.

use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::Duration;

use lru::LruCache;
use quorate_core::id::PageId;
use quorate_fs::files::{Files, Gate, WRITE_BYTES_MAX};
use quorate_fs::layout::{BLOCK_BYTES, Kind, ROOT};
use quorate_fs::pages::Pages;
use quorate_fs::tree::{New, Ownership};
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_wire::config::VolumeId;
use rustix::io::Errno;

use super::{FILE, ReadRecorder, WorkingSet, loading, parse};
use crate::storage::Storage;
use crate::{PostgresError, Programs, Server};

/// How often the recorded accesses are moved into the set.
const ABSORB_INTERVAL: Duration = Duration::from_secs(2);

/// The pause after a save doubles between these, because every version is archived.
const SAVE_INTERVAL_MIN: Duration = Duration::from_secs(10);
const SAVE_INTERVAL_MAX: Duration = Duration::from_secs(1800);

/// Fewer new extents than these 32 MiB are not worth a write.
const UNSAVED_MIN: usize = 512;

/// Longer sequential access is a scan or a bulk load, which would displace the set.
const SEQUENTIAL_BYTES_MAX: u64 = 8 << 20;

/// Access that is this close to the previous one is sequential. Concurrent read-ahead requests
/// arrive out of order.
const SEQUENTIAL_GAP_MAX: u64 = 1 << 20;

/// The number of files in which sequential access is detected at a time.
const RUNS_MAX: NonZeroUsize = NonZeroUsize::MIN.saturating_add(255);

/// The largest stored set. It must fit the smallest block cache.
const FILE_BYTES_MAX: usize = 4 << 20;

/// Records the random access of a server. A page that stays in its buffers is only ever written.
#[derive(Debug)]
struct AccessRecorder {
    extents: ReadRecorder,
    /// The end and the bytes of the latest run, by file and by whether it is a write.
    runs: Mutex<LruCache<(PageId, bool), (u64, u64)>>,
}

impl AccessRecorder {
    fn record(&self, file: PageId, is_write: bool, offset: u64, length: usize) {
        let mut runs = lock(&self.runs);
        let (end, bytes) = runs.get_or_insert_mut((file, is_write), || (0, 0));
        // A checkpoint writes in ascending order too, but with gaps.
        if end.abs_diff(offset) > if is_write { 0 } else { SEQUENTIAL_GAP_MAX } {
            *bytes = 0;
        }
        *end = offset.saturating_add(length as u64);
        *bytes = bytes.saturating_add(length as u64);
        if *bytes <= SEQUENTIAL_BYTES_MAX {
            self.extents.record(file, offset, length);
        }
    }
}

impl<P: Pages> Gate<P> for AccessRecorder {
    fn after_read(&self, file: PageId, offset: u64, length: usize) {
        self.record(file, false, offset, length);
    }

    fn before_write(
        &self,
        _: &Files<P>,
        file: PageId,
        offset: u64,
        bytes: &[u8],
    ) -> Result<(), Errno> {
        // A relation is extended with pages of zeros.
        if bytes.iter().take(32).any(|byte| *byte != 0) {
            self.record(file, true, offset, bytes.len());
        }
        Ok(())
    }
}

/// Keeps the stored working set up to date.
#[derive(Debug)]
pub struct PrimaryWorkingSet {
    volume: VolumeId,
    owner: Ownership,
    recorder: Arc<AccessRecorder>,
    set: Arc<Mutex<WorkingSet>>,
    clock: Clock,
    absorb_due: Timestamp,
    save_due: Timestamp,
    save_interval: Duration,
}

impl PrimaryWorkingSet {
    /// Starts to record what `server` uses. In the background, loads the set of the previous
    /// primary, and those of the replicas that have their directories in `cluster`.
    pub fn start<P: Pages>(
        programs: &Programs,
        server: &Server,
        files: &Arc<Files<P>>,
        volume: VolumeId,
        cluster: &Path,
    ) -> Self {
        let bytes = server.memory.map_or(0, |memory| memory.buffers_mib << 20);
        let runs = Mutex::new(LruCache::new(RUNS_MAX));
        let started = Self {
            volume,
            owner: programs.owner(),
            recorder: files.install(AccessRecorder { extents: ReadRecorder::default(), runs }),
            set: Arc::new(Mutex::new(WorkingSet::new(bytes))),
            clock: Clock::start(),
            absorb_due: Timestamp::default(),
            save_due: Timestamp::new(SAVE_INTERVAL_MIN),
            save_interval: SAVE_INTERVAL_MIN,
        };
        let set = Arc::clone(&started.set);
        let sockets = server.places.sockets.clone();
        let cluster = cluster.to_path_buf();
        let files = Arc::downgrade(files);
        let _ = thread::Builder::new().name("prefetch".into()).spawn(move || {
            log("the previous primary", inherit(&set, volume, &sockets, &files));
            log("the replicas", super::load(&cluster, &sockets, &files));
        });
        started
    }

    /// Stores the set if that is due. A server must be running, because nothing may be written
    /// after its shutdown.
    pub fn poll<P: Pages>(&mut self, files: &Files<P>) {
        let now = self.clock.now();
        if now < self.absorb_due {
            return;
        }
        self.absorb_due = now.after(ABSORB_INTERVAL);
        let mut set = lock(&self.set);
        set.absorb(&self.recorder.extents, files);
        if now < self.save_due || set.unsaved < UNSAVED_MIN {
            return;
        }
        self.save_due = now.after(self.save_interval);
        self.save_interval = (self.save_interval * 2).min(SAVE_INTERVAL_MAX);
        match store(files, self.owner, format!("{}{}", self.volume, set.text()).as_bytes()) {
            Ok(()) => set.unsaved = 0,
            Err(error) => tracing::warn!(%error, "cannot store the working set"),
        }
    }
}

/// Replaces the stored set. It reads no page, and does not wait until the write is durable.
fn store<P: Pages>(files: &Files<P>, owner: Ownership, text: &[u8]) -> Result<(), Errno> {
    let file = files.look(|tree| tree.resolve(FILE)).or_else(|_| {
        let new = New { kind: Kind::File, mode: 0o600, owner, target: &[] };
        let created = files.create(ROOT, FILE.as_bytes(), new).map(|created| created.inode);
        created.inspect(|file| files.forget(*file, 1))
    })?;
    files.resize(file, 0)?;
    let mut parts = (0..FILE_BYTES_MAX).step_by(WRITE_BYTES_MAX).zip(text.chunks(WRITE_BYTES_MAX));
    parts.try_for_each(|(offset, part)| files.write(file, offset as u64, part).map(drop))
}

/// Adds the stored set to `set`, and loads as much of it as that holds.
fn inherit<P: Pages>(
    set: &Mutex<WorkingSet>,
    volume: VolumeId,
    sockets: &Path,
    files: &Weak<Files<P>>,
) -> Result<u64, PostgresError> {
    let stored = files.upgrade().and_then(|files| read(&files)).unwrap_or_default();
    // A clone or a restored database has the set of its origin, and serves other queries.
    let text = stored.strip_prefix(&volume.to_string()).unwrap_or_default();
    let mut set = lock(set);
    let extents = Vec::from_iter(parse(text).take(set.extents.cap().get()));
    for (path, extent) in &extents {
        set.extents.put((Arc::from(*path), *extent), ());
    }
    drop(set);
    loading::load(extents.into_iter(), sockets, files)
}

fn read<P: Pages>(files: &Files<P>) -> Option<String> {
    let blocks = (0..FILE_BYTES_MAX / BLOCK_BYTES).map(|block| (FILE.to_string(), block as u64));
    // Unlike a read, a prefetch does not report a damaged page as a fault of the server.
    let is_readable = files.try_prefetch(&Vec::from_iter(blocks));
    String::from_utf8(is_readable.then(|| files.read_at(FILE, 0, FILE_BYTES_MAX))?.ok()?).ok()
}

fn log(source: &str, loaded: Result<u64, PostgresError>) {
    match loaded {
        Ok(0) | Err(PostgresError::Ended) => {}
        Ok(bytes) => tracing::info!(bytes, "working set of {source} loaded"),
        Err(error) => tracing::warn!(%error, "cannot load the working set of {source}"),
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
