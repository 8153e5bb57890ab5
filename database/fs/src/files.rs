//! The file system of an open volume, shared between threads.
//!
//! Each modifying operation is contained in one mini-transaction, and operations are logged in the
//! order in which they took effect. Recovery therefore always finds a point-in-time state of the
//! file system, except that the writes of a database's relation files are deferred.
//!
//! While a write is in flight, operations that no caller waits for are batched with later ones:
//! writing several pages costs the six nodes little more than writing one. For the same reason, a
//! database's changes outside its WAL wait briefly for its next commit.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock, Weak};
use std::thread;
use std::time::Duration;

use lru::LruCache;
use parking_lot::{Condvar, Mutex, MutexGuard, RwLock};
use quorate_core::id::PageId;
use quorate_decisions::SOUND;
use quorate_volume::volume::VolumeError;
use rustix::io::Errno;

pub(crate) use self::deferring::ship_in_background;
pub use self::gate::Gate;
pub(crate) use self::interrupts::PendingSyncs;
pub use self::lease::{LEASE, RENEW_INTERVAL, lease_clock};
pub(crate) use self::reading::Read;
pub use self::relations::is_relation_name;
use crate::cache::{Block, Cache};
use crate::journal::Journal;
use crate::layout::{BLOCK_BYTES, Kind, LayoutError, Time};
use crate::mirror::Mirror;
use crate::pages::Pages;
use crate::tree::{Changes, InodeStat, LoadError, New, Ownership, Setting, Tree};

mod allocation;
mod deferring;
mod gate;
mod interrupts;
mod kernel_cache;
mod lease;
mod local;
mod mirroring;
mod reading;
mod relations;
#[cfg(test)]
mod tests;
mod writing;

/// The maximum size of one write, because mini-transactions are bounded.
pub const WRITE_BYTES_MAX: usize = 1 << 20;

/// The maximum number of read positions tracked to detect sequential reads.
const READERS_MAX: NonZeroUsize = NonZeroUsize::MIN.saturating_add(4095);

/// The maximum number of pages batched before they are written: half a megabyte.
const BATCH_PAGES: usize = 64;

/// How long a database's non-WAL writes wait to be batched with a commit.
const LINGER: Duration = Duration::from_millis(10);

/// The maximum number of inodes whose timestamps are written at once.
const TIMES_AT_ONCE: usize = 64;

/// PostgreSQL's WAL directory, inside its data directory.
const LOG_DIRECTORY: &[u8] = b"pg_wal";

/// PostgreSQL's tablespace directory.
const SPACES_DIRECTORY: &[u8] = b"pg_tblspc";

/// What `fsync` waits for.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum Syncs {
    /// Waits until all earlier writes are durable.
    #[default]
    All,
    /// Waits only for PostgreSQL's WAL files and for directories. PostgreSQL syncs a directory to
    /// complete changes that are not WAL-logged, such as settings and replication slots. It syncs
    /// other files only to order writes, and the volume preserves that order anyway.
    Log,
}

/// The consistency of file reads.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum Reads {
    /// Serves cached data without waiting. The mount's owner stops its users when it is fenced.
    #[default]
    Snapshot,
    /// Serves it for [`LEASE`] after a read quorum has confirmed that there is no newer writer.
    Leased,
    /// Also waits for such a confirmation in each read of a file.
    Strict,
}

/// An error in opening the file system.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum FilesError {
    /// The volume holds no file system, or a damaged one.
    #[error(transparent)]
    Load(#[from] LoadError),
    /// The volume can't be read or written.
    #[error(transparent)]
    Volume(#[from] VolumeError),
}

/// The files of an open volume.
#[derive(Debug)]
pub struct Files<P: Pages> {
    pages: P,
    journal: Arc<Journal<P::Commit>>,
    state: Mutex<State>,
    /// Signalled when a fetch from the volume completes or fails.
    fetched: Condvar,
    syncs: Syncs,
    reads: Reads,
    lease: lease::Lease,
    /// Whether a read that times out is retried, instead of failing.
    retries_reads: AtomicBool,
    /// Counts reads and their retries.
    read_count: AtomicU64,
    /// Counts the blocks that missed the cache.
    fetch_count: AtomicU64,
    /// Why a request last failed with `EIO`.
    fault: Mutex<Option<String>>,
    gates: RwLock<Vec<Weak<dyn Gate<P>>>>,
    pending_syncs: Arc<PendingSyncs>,
    mirror: OnceLock<Mirror>,
}

#[derive(Debug)]
struct State {
    tree: Tree,
    cache: Cache,
    deferring: deferring::Deferring,
    local: local::Local,
    relations: relations::Relations,
    kernel: kernel_cache::KernelState,
    /// The latest contents of pages that have changed but have not been written yet.
    batch: BTreeMap<PageId, Vec<u8>>,
    /// The file and offset at which each sequential reader will continue, with the number of blocks
    /// it has read. One file can have several readers, such as PostgreSQL's parallel workers.
    next: LruCache<(PageId, u64), u64>,
}

impl State {
    /// Returns the current contents of a page, if they are in memory.
    fn block(&mut self, page: PageId) -> Option<Block> {
        let deferred = self.deferring.writes.get(page).map(|block| Arc::clone(&block.contents));
        deferred.or_else(|| self.cache.get(page))
    }
}

/// Returns the wall-clock time.
#[must_use]
pub fn now() -> Time {
    // Through the C library, as PostgreSQL reads it, so that libfaketime shifts both.
    let time = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    Time { seconds: time.as_secs().cast_signed(), nanoseconds: time.subsec_nanos() }
}

/// Returns `block` without its trailing zeros. A page shorter than a block reads as zero-padded.
fn trimmed(block: &[u8]) -> Vec<u8> {
    // Comparing whole chunks is vectorized. WAL pages and new table pages are mostly zeros.
    let mut rest = block;
    while let Some((before, last)) = rest.split_last_chunk::<64>()
        && *last == [0; 64]
    {
        rest = before;
    }
    let length = rest.iter().rposition(|byte| *byte != 0).map_or(0, |last| last.saturating_add(1));
    rest.get(..length).unwrap_or_default().to_vec()
}

/// Returns the start and end, within `block`, of the `length` bytes at file offset `offset`.
fn part(block: u64, offset: u64, length: u64) -> (usize, usize) {
    let start = block.saturating_mul(BLOCK_BYTES as u64);
    let of_block = |at: u64| {
        usize::try_from(at.saturating_sub(start)).map_or(BLOCK_BYTES, |at| at.min(BLOCK_BYTES))
    };
    (of_block(offset), of_block(offset.saturating_add(length)))
}

impl<P: Pages> Files<P> {
    /// Loads the file system of a volume, or formats a new volume with a root owned by `owner`. Up
    /// to `cache_bytes` of blocks are cached in memory.
    ///
    /// # Errors
    /// Returns [`FilesError`] if the volume holds something else or cannot be read.
    pub fn open(
        pages: P,
        cache_bytes: usize,
        syncs: Syncs,
        owner: Ownership,
    ) -> Result<Self, FilesError> {
        let count = pages.count();
        let mut failed = None;
        let loaded = Tree::load(count, &mut |wanted| {
            pages.read(wanted).map_err(|error| failed = Some(error)).ok()
        });
        if let Some(error) = failed {
            return Err(error.into());
        }
        let journal = Journal::new();
        let tree = match loaded? {
            Some(tree) => tree,
            // The volume has data but no superblock.
            None if !pages.is_new() => return Err(LoadError::from(LayoutError::Foreign).into()),
            None => {
                let (tree, changes) = Tree::format(count, owner, now());
                journal.add(pages.write(changes.into_pages())?);
                journal.sync()?;
                tree
            }
        };
        let state = Mutex::new(State {
            tree,
            cache: Cache::new(cache_bytes),
            deferring: deferring::Deferring::default(),
            local: local::Local::default(),
            relations: relations::Relations::default(),
            kernel: kernel_cache::KernelState::default(),
            batch: BTreeMap::new(),
            next: LruCache::new(READERS_MAX),
        });
        Ok(Self {
            pages,
            journal,
            state,
            fetched: Condvar::new(),
            syncs,
            reads: Reads::default(),
            lease: lease::Lease::default(),
            retries_reads: AtomicBool::new(false),
            read_count: AtomicU64::new(0),
            fetch_count: AtomicU64::new(0),
            fault: Mutex::default(),
            gates: RwLock::default(),
            pending_syncs: Arc::default(),
            mirror: OnceLock::new(),
        })
    }

    /// Sets the consistency of reads.
    #[must_use]
    pub const fn with_reads(mut self, reads: Reads) -> Self {
        self.reads = reads;
        self
    }

    /// Returns the volume's pages.
    pub const fn pages(&self) -> &P {
        &self.pages
    }

    pub(crate) const fn pending_syncs(&self) -> &Arc<PendingSyncs> {
        &self.pending_syncs
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Returns the error that has permanently stopped writes, if any.
    pub fn failed(&self) -> Option<VolumeError> {
        self.journal.failed()
    }

    /// Fails all current and future waits with `error`.
    pub fn fail(&self, error: VolumeError) {
        self.journal.fail(error);
    }

    /// Returns the number of durable writes. It grows while writing makes progress.
    pub fn durable_writes(&self) -> u64 {
        self.journal.durable()
    }

    /// Records why a request fails, and returns the error for it.
    pub fn report_fault(&self, reason: String) -> Errno {
        tracing::error!(reason, "file system request failed");
        *self.fault.lock() = Some(reason);
        Errno::IO
    }

    /// Returns the reason that was last recorded.
    pub fn fault(&self) -> Option<String> {
        self.fault.lock().clone()
    }

    /// Returns the reason that was last recorded, and clears it.
    pub fn take_fault(&self) -> Option<String> {
        self.fault.lock().take()
    }

    /// Runs `look` on the tree, under the lock.
    ///
    /// # Errors
    /// Returns the error of `look`.
    pub fn look<T>(&self, look: impl FnOnce(&mut Tree) -> Result<T, Errno>) -> Result<T, Errno> {
        look(&mut self.lock().tree)
    }

    /// Returns an inode.
    ///
    /// # Errors
    /// `ESTALE` if there is none.
    pub fn show(&self, id: PageId) -> Result<InodeStat, Errno> {
        self.lock().tree.show(id)
    }

    /// Changes the tree, in one mini-transaction.
    ///
    /// # Errors
    /// Returns the error of `change`, or `EIO` if the volume can no longer be written.
    pub fn change<T>(
        &self,
        change: impl Fn(&mut Tree, Time, &mut Changes) -> Result<T, Errno>,
    ) -> Result<T, Errno> {
        self.with_room(|| {
            let mut state = self.lock();
            let mut changes = Changes::default();
            let done = change(&mut state.tree, now(), &mut changes)?;
            self.submit(&mut state, changes, Vec::new())?;
            Ok(done)
        })
    }

    /// Creates an inode and increments its kernel lookup count.
    ///
    /// # Errors
    /// As [`Tree::create`].
    pub fn create(&self, parent: PageId, name: &[u8], new: New<'_>) -> Result<InodeStat, Errno> {
        let created = self.change(|tree, now, changes| {
            // A tablespace behind a symlink is not on the volume, so a failover would lose it.
            let is_elsewhere = new.kind == Kind::Symlink && tree.is_named(parent, SPACES_DIRECTORY);
            if self.syncs == Syncs::Log && is_elsewhere {
                return Err(Errno::PERM);
            }
            let id = tree.create(parent, name, new, now, changes)?;
            tree.remember(id)
        })?;
        if new.kind == Kind::File {
            self.place(created.inode, parent, name);
            self.classify(&created, parent, name);
        }
        Ok(created)
    }

    /// Runs `act` once the journal has room for another write, and retries it after growing the
    /// volume if it runs out of space.
    fn with_room<T>(&self, mut act: impl FnMut() -> Result<T, Errno>) -> Result<T, Errno> {
        let mut exhausted = None;
        loop {
            // Wait outside the lock, so that reads continue.
            self.journal.wait_for_room().map_err(|_| Errno::IO)?;
            let outcome = act();
            if !matches!(outcome, Err(Errno::NOSPC)) {
                return outcome;
            }
            let before = {
                let mut state = self.lock();
                // Earlier writes must precede the growth in the log.
                self.flush(&mut state)?;
                state.tree.pages()
            };
            // Another thread may have grown the volume since the attempt.
            if exhausted.replace(before) != Some(before) {
                continue;
            }
            let pages = self.pages.grow(before, Vec::new());
            let pages = pages
                .map_err(|error| self.report_fault(format!("cannot grow the volume: {error}")))?;
            if pages <= before {
                return outcome;
            }
            self.lock().tree.grow(pages);
        }
    }

    /// Adds changes to the batch. Those of a database wait briefly for its next commit.
    fn submit(
        &self,
        state: &mut State,
        changes: Changes,
        blocks: Vec<(PageId, Block)>,
    ) -> Result<(), Errno> {
        self.collect(state, changes, blocks)?;
        if self.syncs == Syncs::All {
            return self.flush_if_idle(state);
        }
        self.journal.put_off();
        Ok(())
    }

    /// Writes the batch now, or else once no write is in flight.
    fn flush_if_idle(&self, state: &mut State) -> Result<(), Errno> {
        if !state.batch.is_empty() && !self.journal.puts_off() {
            self.flush(state)?;
        }
        state.cache.settle(self.journal.durable());
        Ok(())
    }

    /// Adds changes to the batch, and writes it only if it is full. Runs under the lock, so that
    /// the log has the changes in order.
    fn collect(
        &self,
        state: &mut State,
        changes: Changes,
        blocks: Vec<(PageId, Block)>,
    ) -> Result<(), Errno> {
        let pages = changes.into_pages();
        self.invalidate(state, pages.iter().map(|(page, _)| *page));
        pages.iter().for_each(|(page, _)| state.deferring.writes.before_logging(SOUND, *page));
        self.enqueue(state, pages, blocks)
    }

    /// Drops the pages that have been freed from the deferred writes and the mirror, and from the
    /// latter also those that are being `changed`. Every change passes here, under the lock.
    fn invalidate(&self, state: &mut State, changed: impl Iterator<Item = PageId>) {
        let freed = state.tree.space.take_freed();
        for extent in &freed {
            let pages = PageId::new(extent.start)..PageId::new(extent.end());
            state.deferring.writes.free(pages);
        }
        if let Some(mirror) = self.mirror() {
            mirror.forget(changed, freed.iter().map(|extent| extent.start..extent.end()));
        }
    }

    /// Adds `pages` to the batch together, and keeps their `blocks` until they are durable.
    fn enqueue(
        &self,
        state: &mut State,
        pages: Vec<(PageId, Vec<u8>)>,
        blocks: Vec<(PageId, Block)>,
    ) -> Result<(), Errno> {
        if state.batch.len().saturating_add(pages.len()) > BATCH_PAGES {
            self.flush(state)?;
        }
        state.batch.extend(pages);
        // All writes happen under the lock, so this number stays valid.
        let number = self.journal.next();
        for (page, block) in blocks {
            state.cache.write(page, block, number);
        }
        if state.batch.len() >= BATCH_PAGES {
            self.flush(state)?;
        }
        state.cache.settle(self.journal.durable());
        Ok(())
    }

    /// Writes the batch in one mini-transaction.
    fn flush(&self, state: &mut State) -> Result<(), Errno> {
        if state.batch.is_empty() {
            return Ok(());
        }
        // The owner of a failed file system may already be writing to the volume itself.
        self.failed().is_none().ok_or(Errno::IO)?;
        let count = state.batch.len();
        match self.pages.write(std::mem::take(&mut state.batch).into_iter().collect()) {
            Ok(commit) => {
                self.journal.add_pages(commit, count);
                Ok(())
            }
            Err(error) => {
                // The in-memory state is now permanently ahead of the volume.
                self.journal.fail(error);
                Err(Errno::IO)
            }
        }
    }

    /// Sets attributes.
    ///
    /// # Errors
    /// As [`Tree::set`].
    pub fn set(&self, id: PageId, setting: Setting) -> Result<(), Errno> {
        self.change(|tree, now, changes| tree.set(id, setting, now, changes))
    }

    /// Calls `then` once the writes to a file are durable, as far as [`Syncs`] requires. Timestamps
    /// are included unless `is_data_only`. `then` receives `EIO` if durability can never be
    /// confirmed.
    ///
    /// No thread blocks unless the file has a batch of deferred writes, so reads continue however
    /// many syncs wait for a write quorum.
    pub fn sync(
        &self,
        id: PageId,
        is_data_only: bool,
        then: impl FnOnce(Result<(), Errno>) + Send + 'static,
    ) {
        match self.begin_sync(id, is_data_only) {
            Ok(true) => {
                self.journal.when_durable(|outcome| then(outcome.map_err(|_| Errno::IO)));
            }
            Ok(false) => then(Ok(())),
            Err(error) => then(Err(error)),
        }
    }

    /// Writes what a sync is to make durable. Returns whether there is something to wait for.
    fn begin_sync(&self, id: PageId, is_data_only: bool) -> Result<bool, Errno> {
        self.ship(Some(id))?;
        let is_promise = |tree: &Tree| {
            tree.is_in(id, LOG_DIRECTORY)
                || tree.show(id).is_ok_and(|it| it.kind == Kind::Directory)
        };
        if self.syncs == Syncs::Log && !is_promise(&self.lock().tree) {
            let state = &mut *self.lock();
            // A reader that pins the volume after a checkpoint must find the checkpoint there.
            if !state.relations.contains(id) {
                self.flush(state)?;
            }
            return self.failed().map_or(Ok(false), |_| Err(Errno::IO));
        }
        if !is_data_only {
            self.change(|tree, _, changes| {
                tree.save_times(id, changes);
                Ok(())
            })?;
        }
        self.flush(&mut self.lock())?;
        Ok(true)
    }

    /// Waits until all changes are durable, including timestamps.
    ///
    /// # Errors
    /// `EIO` if durability can never be confirmed.
    pub fn sync_all(&self) -> Result<(), Errno> {
        self.ship(None)?;
        let stale = self.lock().tree.stale();
        for some in stale.chunks(TIMES_AT_ONCE) {
            self.change(|tree, _, changes| {
                some.iter().for_each(|id| tree.save_times(*id, changes));
                Ok(())
            })?;
        }
        self.flush(&mut self.lock())?;
        self.journal.sync().map_err(|_| Errno::IO)
    }
}

impl<P: Pages> Drop for Files<P> {
    fn drop(&mut self) {
        self.journal.close();
    }
}

/// Writes deferred changes when no write is in flight and no database commit has flushed them. Runs
/// until `files` is dropped.
pub(crate) fn write_late<P: Pages>(files: &Weak<Files<P>>) {
    let found = files.upgrade().map(|files| (Arc::clone(&files.journal), files.syncs));
    let Some((journal, syncs)) = found else { return };
    while journal.wait_idle() {
        if syncs == Syncs::Log {
            let next = journal.next();
            thread::sleep(LINGER);
            if journal.next() != next {
                continue;
            }
        }
        let Some(files) = files.upgrade() else { return };
        // The next write or sync reports a failure.
        let _ = files.flush(&mut files.lock());
    }
}

/// Returns `block` with `bytes` at `from`.
fn patch(block: &[u8], from: usize, bytes: &[u8]) -> Block {
    let mut patched: Block = Arc::from(block);
    let to = from.saturating_add(bytes.len());
    // The block is not shared yet.
    let own = Arc::get_mut(&mut patched).and_then(|block| block.get_mut(from..to));
    assert!(own.is_some(), "the patched range lies within the block");
    if let Some(own) = own {
        own.copy_from_slice(bytes);
    }
    patched
}
