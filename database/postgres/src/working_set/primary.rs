//! The working set of a primary. It is stored in the volume, so the next primary finds it on any
//! machine.

use std::num::NonZeroUsize;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use lru::LruCache;
use parking_lot::Mutex;
use quorate_core::id::PageId;
use quorate_fs::files::{Files, Gate, WRITE_BYTES_MAX};
use quorate_fs::layout::{BLOCK_BYTES, Kind, ROOT};
use quorate_fs::pages::Pages;
use quorate_fs::tree::{New, Ownership};
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_wire::config::VolumeId;
use rustix::io::Errno;

use super::{FILE, ReadRecorder, WorkingSet, loading, of_replicas, parse};
use crate::storage::Storage;
use crate::{Programs, Server};

/// How often the recorded accesses are moved into the set.
const ABSORB_INTERVAL: Duration = Duration::from_secs(2);

/// The pause after a save doubles between these, because every version is archived.
const SAVE_INTERVAL_MIN: Duration = Duration::from_secs(10);
const SAVE_INTERVAL_MAX: Duration = Duration::from_secs(1800);

/// A set of fewer extents than these 32 MiB is not worth storing.
const EXTENTS_MIN: usize = 512;

/// A longer run of writes belongs to a bulk load. That would displace the set, as a scan would.
const RUN_BYTES_MAX: u64 = 8 << 20;

/// The number of files in which runs are detected at a time.
const RUNS_MAX: NonZeroUsize = NonZeroUsize::MIN.saturating_add(255);

/// The largest stored set. It must fit the smallest block cache.
const FILE_BYTES_MAX: usize = 4 << 20;

/// Records the random access of a server. A page that stays in its buffers is only ever written.
#[derive(Debug)]
struct AccessRecorder {
    extents: ReadRecorder,
    /// The latest run of adjacent writes in each file.
    runs: Mutex<LruCache<PageId, Range<u64>>>,
}

impl<P: Pages> Gate<P> for AccessRecorder {
    fn after_read(&self, file: PageId, bytes: Range<u64>, is_scan: bool) {
        if !is_scan {
            self.extents.record(file, bytes);
        }
    }

    fn before_write(
        &self,
        _: &Files<P>,
        file: PageId,
        offset: u64,
        bytes: &[u8],
    ) -> Result<(), Errno> {
        // A relation is extended with pages of zeros.
        if bytes.iter().take(32).all(|byte| *byte == 0) {
            return Ok(());
        }
        let mut runs = self.runs.lock();
        let start = runs.get(&file).filter(|run| run.end == offset).map_or(offset, |run| run.start);
        runs.put(file, start..offset.saturating_add(bytes.len() as u64));
        if offset - start < RUN_BYTES_MAX {
            self.extents.record(file, offset..offset + bytes.len() as u64);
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
    /// The last write, which waits while the volume has no write quorum.
    saving: Option<JoinHandle<()>>,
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
            saving: None,
        };
        let set = Arc::clone(&started.set);
        let cluster = cluster.to_path_buf();
        let files = Arc::downgrade(files);
        let _ = thread::Builder::new().name("prefetch".into()).spawn(move || {
            if let Some(bytes) = inherit(&set, volume, &of_replicas(&cluster), &files) {
                tracing::info!(bytes, "working set loaded");
            }
        });
        started
    }

    /// Starts to store the set if that is due.
    pub fn poll<P: Pages>(&mut self, files: &Arc<Files<P>>) {
        let now = self.clock.now();
        if now < self.absorb_due {
            return;
        }
        self.absorb_due = now.after(ABSORB_INTERVAL);
        let mut set = self.set.lock();
        set.absorb(&self.recorder.extents, files);
        let is_saving = self.saving.as_ref().is_some_and(|thread| !thread.is_finished());
        if is_saving || now < self.save_due || set.unsaved == 0 || set.extents.len() < EXTENTS_MIN {
            return;
        }
        self.save_due = now.after(self.save_interval);
        self.save_interval = (self.save_interval * 2).min(SAVE_INTERVAL_MAX);
        set.unsaved = 0;
        let text = format!("{}{}", self.volume, set.text());
        let files = Arc::clone(files);
        let owner = self.owner;
        let save = move || {
            if let Err(error) = store(&files, owner, text.as_bytes()) {
                tracing::warn!(%error, "cannot store the working set");
            }
        };
        self.saving = thread::Builder::new().name("working-set".into()).spawn(save).ok();
    }

    /// Waits for the last write, which must precede the final sync of the files.
    pub fn finish(self) {
        let _ = self.saving.map(JoinHandle::join);
    }
}

/// Replaces the stored set. It reads no page, and does not wait until the write is durable.
fn store<P: Pages>(files: &Files<P>, owner: Ownership, text: &[u8]) -> Result<(), Errno> {
    // A hint must neither grow the volume nor take its last pages.
    if files.look(|tree| Ok(tree.free()))? < (2 * FILE_BYTES_MAX / BLOCK_BYTES) as u64 {
        return Ok(());
    }
    if files.look(|tree| tree.resolve(FILE)).is_err() {
        let new = New { kind: Kind::File, mode: 0o600, owner, target: &[] };
        files.forget(files.create(ROOT, FILE.as_bytes(), new)?.inode, 1);
    }
    let mut parts = (0..FILE_BYTES_MAX).step_by(WRITE_BYTES_MAX).zip(text.chunks(WRITE_BYTES_MAX));
    files.with_file(FILE, |file| {
        files.resize(file, 0)?;
        parts.try_for_each(|(offset, part)| files.write(file, offset as u64, part).map(drop))
    })?
}

/// Adds the stored set to `set`, and loads as much of it as that holds, with those of `replicas`.
/// Returns the size of all that, unless it is empty.
fn inherit<P: Pages>(
    set: &Mutex<WorkingSet>,
    volume: VolumeId,
    replicas: &str,
    files: &Weak<Files<P>>,
) -> Option<u64> {
    let text = stored(&*files.upgrade()?, volume).unwrap_or_default();
    let mut set = set.lock();
    let extents = Vec::from_iter(parse(&text).take(set.extents.cap().get()));
    for (path, extent) in &extents {
        set.extents.put((Arc::from(*path), *extent), ());
    }
    drop(set);
    loading::load(extents.into_iter().chain(parse(replicas)), files)
}

/// Returns the lines of the set that the primary of `volume` has stored.
pub(super) fn stored<P: Pages>(files: &Files<P>, volume: VolumeId) -> Option<String> {
    let blocks = (0..FILE_BYTES_MAX / BLOCK_BYTES).map(|block| (FILE.to_string(), block as u64));
    // Unlike a read, a prefetch does not report a damaged page as a fault of the server.
    let is_readable = files.try_prefetch(&Vec::from_iter(blocks));
    let bytes = is_readable.then(|| files.read_at(FILE, 0, FILE_BYTES_MAX))?.ok()?;
    // A clone or a restored database has the set of its origin, and serves other queries.
    Some(str::from_utf8(&bytes).ok()?.strip_prefix(&volume.to_string())?.into())
}
