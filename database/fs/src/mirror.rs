//! The mirror: a cache of relation pages on the local disk, which a server reads directly.
//!
//! Its file is never synced and never trusted. Each read is checked against a hash in memory, so a
//! torn, lost or foreign write only costs a read from the volume. That includes the writes of a
//! fenced writer that still has the file open.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use quorate_core::id::PageId;
use quorate_core::page_set::PageSet;
use quorate_decisions::SOUND;
use quorate_decisions::mirror::{ListedChunk, MirrorTable, Revocations};
use quorate_preload::index::Seed;
use quorate_runtime::env::real::random;
use quorate_wire::config::VolumeId;

use self::budget::Budget;
pub use self::budget::{InvalidMirrorSize, check_size};
use self::manifest::Manifest;
pub use self::manifest::Stamp;
use self::medium::Medium;
use self::publishing::Publisher;
use crate::cache::{Block, zeros};
use crate::layout::BLOCK_BYTES;

mod budget;
#[cfg(test)]
mod interleavings;
mod manifest;
mod medium;
mod publishing;

/// The name of a mirror's directory.
pub const DIRECTORY: &str = "mirror";

/// The name of its index in the memory map of a server.
pub const INDEX_NAME: &str = "quorate-mirror-index";

const PAGES_FILE: &str = "pages";

/// The number of adjacent pages of the volume that are stored and evicted together.
const CHUNK_PAGES: usize = 128;
const CHUNK_BYTES: u64 = (CHUNK_PAGES * BLOCK_BYTES) as u64;

const BLOCK: u64 = BLOCK_BYTES as u64;

/// Blocks that are yet to be written to the file, each with its position.
#[derive(Debug, Default)]
#[must_use]
pub(crate) struct Unwritten(Vec<(u64, Block)>);

/// The mirror of one volume.
#[derive(Debug)]
pub struct Mirror {
    directory: PathBuf,
    volume: VolumeId,
    seed: Seed,
    file: Box<dyn Medium>,
    is_borrowed: bool,
    budget: Budget,
    state: Mutex<State>,
    /// The number of failed reads and writes.
    errors: AtomicU64,
}

#[derive(Debug)]
struct State {
    table: MirrorTable<CHUNK_PAGES>,
    /// The index of the mount's servers, once one has been started.
    publisher: Option<Publisher>,
}

impl State {
    /// Changes the table, and applies the revocations that follow.
    fn change<T>(
        &mut self,
        change: impl FnOnce(&mut MirrorTable<CHUNK_PAGES>, &mut Revocations) -> T,
    ) -> T {
        let mut revoked = Revocations::new();
        let outcome = change(&mut self.table, &mut revoked);
        if let Some(publisher) = &self.publisher {
            revoked.into_iter().for_each(|positions| publisher.revoke(positions));
        }
        outcome
    }
}

/// Empties the mirror in `directory` if its disk is nearly full. An owner shrinks it before that,
/// but a machine that runs no writer has none. Returns whether it did.
///
/// # Errors
/// If there is no mirror, or its files cannot be changed.
pub fn empty_if_in_the_way(directory: &Path) -> io::Result<bool> {
    let file = File::options().write(true).open(directory.join(PAGES_FILE))?;
    let is_in_the_way = budget::is_in_the_way(&file)?;
    if is_in_the_way {
        file.set_len(0)?;
    }
    Ok(is_in_the_way)
}

/// Returns the length of a mirror's file, in chunks.
fn slots(file: &File) -> io::Result<usize> {
    usize::try_from(file.metadata()?.len().div_ceil(CHUNK_BYTES)).map_err(io::Error::other)
}

impl Mirror {
    /// Opens or creates the mirror of `volume` in `directory`. If it has contents, returns the
    /// point at which they were current. They are misses until [`Self::confirm`].
    ///
    /// # Errors
    /// If its file cannot be opened.
    pub fn open(directory: &Path, volume: VolumeId) -> io::Result<(Self, Option<Stamp>)> {
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let file = options.open(directory.join(PAGES_FILE))?;
        let budget = Budget::of(&file)?;
        let most = budget.chunks_max() as u64 * CHUNK_BYTES;
        if file.metadata()?.len() > most {
            file.set_len(most)?;
        }
        let (seed, stamp, chunks) = match Manifest::load(directory, volume) {
            Some(Manifest { seed, stamp, chunks, .. }) => (seed, Some(stamp), chunks),
            None => (Seed([random()?, random()?]), None, Vec::new()),
        };
        let table = MirrorTable::open(SOUND, slots(&file)?, chunks);
        let mirror = Self::over(Box::new(file), (directory, volume), seed, budget, table);
        mirror.apply_budget();
        Ok((mirror, stamp))
    }

    /// Opens the mirror of another process for reading, if it has contents of `volume`. Returns it
    /// with their point, as [`Self::open`] does. The pages that its owner replaces become misses.
    #[must_use]
    pub fn borrow(directory: &Path, volume: VolumeId) -> Option<(Self, Stamp)> {
        let file = File::open(directory.join(PAGES_FILE)).ok()?;
        let Manifest { seed, stamp, chunks, .. } = Manifest::load(directory, volume)?;
        let table = MirrorTable::open(SOUND, slots(&file).ok()?, chunks);
        let mirror = Self::over(Box::new(file), (directory, volume), seed, Budget::fixed(0), table);
        Some((Self { is_borrowed: true, ..mirror }, stamp))
    }

    fn over(
        file: Box<dyn Medium>,
        (directory, volume): (&Path, VolumeId),
        seed: Seed,
        budget: Budget,
        table: MirrorTable<CHUNK_PAGES>,
    ) -> Self {
        let state = Mutex::new(State { table, publisher: None });
        let (directory, errors) = (directory.into(), AtomicU64::new(0));
        Self { directory, volume, seed, file, is_borrowed: false, budget, state, errors }
    }

    /// Starts to use the contents that were found, except the pages that have `changed` since their
    /// stamp. Without that set, discards them.
    pub fn confirm(&self, changed: Option<&PageSet>) {
        self.state.lock().table.confirm(changed);
    }

    /// Returns the disk space that it may take with its present contents.
    pub fn bytes(&self) -> u64 {
        self.state.lock().table.chunks() as u64 * CHUNK_BYTES
    }

    /// Returns whether further pages would replace others.
    pub fn is_full(&self) -> bool {
        self.state.lock().table.is_full()
    }

    /// Returns whether it refuses pages only because its disk is too full, or fails.
    pub fn lacks_space(&self) -> bool {
        let table = &self.state.lock().table;
        table.is_full() && table.chunks() < self.budget.chunks_max()
    }

    /// Adapts its size to the free disk space, and frees that of dropped chunks. Call this about
    /// once a second, from one thread.
    pub fn maintain(&self) {
        self.apply_budget();
        loop {
            let Some(slot) = self.state.lock().table.take_vacated() else { return };
            let start = slot as u64 * CHUNK_BYTES;
            self.count(&self.file.punch(start..start + CHUNK_BYTES));
            self.state.lock().table.add_hole(slot);
        }
    }

    fn apply_budget(&self) {
        let limit = self.budget.chunks(self.errors.swap(0, Ordering::Relaxed));
        let state = &mut *self.state.lock();
        state.change(|table, revoked| table.set_limit(limit, revoked));
        state.publisher.iter_mut().for_each(|publisher| publisher.prune(state.table.chunks()));
    }

    /// Returns whether an operation on the file has succeeded.
    fn count(&self, outcome: &io::Result<()>) -> bool {
        // A file that was truncated or replaced is no fault of the disk.
        if outcome.as_ref().is_err_and(|error| error.kind() != io::ErrorKind::UnexpectedEof) {
            self.errors.fetch_add(1, Ordering::Relaxed);
        }
        outcome.is_ok()
    }

    pub(crate) fn contains(&self, page: PageId) -> bool {
        self.state.lock().table.get(page).is_some()
    }

    /// Returns the contents that a page has had at some time during the call, and their hash.
    pub(crate) fn read(&self, page: PageId) -> Option<(Block, u64)> {
        let entry = self.state.lock().table.get(page)?;
        let mut block = zeros();
        let outcome = self.file.read(entry.position * BLOCK, Arc::get_mut(&mut block)?);
        (self.count(&outcome) && self.seed.hash(&block) == entry.hash)
            .then_some((block, entry.hash))
    }

    /// Writes pages that were read from the volume to the file, and returns their hashes. Those
    /// that are still current afterwards are to be [recorded](Self::record).
    pub(crate) fn stage<'a>(&self, pages: impl Iterator<Item = (PageId, &'a Block)>) -> Vec<u64> {
        let (mut unwritten, mut hashes) = (Unwritten::default(), Vec::new());
        for (page, block) in pages.filter(|_| !self.is_borrowed) {
            let position = self.state.lock().change(|table, revoked| table.admit(page, revoked));
            unwritten.0.extend(position.map(|position| (position, Arc::clone(block))));
            hashes.push(self.seed.hash(block));
        }
        self.write(&unwritten);
        hashes
    }

    /// Records the hash of a page's current contents. Returns whether the mirror has the page.
    pub(crate) fn record(&self, page: PageId, hash: u64) -> bool {
        self.state.lock().change(|table, revoked| {
            if table.get(page).is_none_or(|entry| entry.hash != hash) {
                table.set(page, hash, revoked);
            }
            table.get(page).is_some()
        })
    }

    /// Records the new contents of a page, and adds them to `unwritten` if the mirror takes them.
    pub(crate) fn insert(&self, page: PageId, block: &Block, unwritten: &mut Unwritten) -> bool {
        let position = self.state.lock().change(|table, revoked| table.admit(page, revoked));
        unwritten.0.extend(position.map(|position| (position, Arc::clone(block))));
        position.is_some() && self.record(page, self.seed.hash(block))
    }

    pub(crate) fn write(&self, unwritten: &Unwritten) {
        for run in unwritten.0.chunk_by(|(one, _), (next, _)| one + 1 == *next) {
            self.count(&match run {
                [] => Ok(()),
                [(position, block)] => self.file.write(position * BLOCK, block),
                [(position, _), ..] => {
                    let blocks = Vec::from_iter(run.iter().map(|(_, block)| &**block));
                    self.file.write(position * BLOCK, &blocks.concat())
                }
            });
        }
    }

    /// Drops the pages that are being `changed`, and those that were `freed`.
    pub(crate) fn forget(
        &self,
        changed: impl Iterator<Item = PageId>,
        freed: impl Iterator<Item = Range<u64>>,
    ) {
        self.state.lock().change(|table, revoked| {
            freed.for_each(|pages| table.free(pages, revoked));
            changed.for_each(|page| table.forget(page.get()..page.get() + 1, revoked));
        });
    }

    /// Records that a page is in use. Returns whether the mirror has it.
    pub(crate) fn touch(&self, page: PageId) -> bool {
        let table = &mut self.state.lock().table;
        table.touch(page);
        table.get(page).is_some()
    }

    /// Makes the kernel load those of `pages` that the mirror has.
    pub(crate) fn prefetch(&self, pages: impl Iterator<Item = PageId>) {
        let entries = pages.filter_map(|page| self.state.lock().table.get(page));
        let positions = Vec::from_iter(entries.map(|entry| entry.position));
        for run in positions.chunk_by(|one, next| one + 1 == *next) {
            let Some(first) = run.first() else { continue };
            self.file.prefetch(first * BLOCK..(first + run.len() as u64) * BLOCK);
        }
    }

    /// Lets servers read the blocks of `file` from `first` on, which are in these `pages`. The file
    /// must keep those during the call. Returns for each whether it is in the mirror.
    pub(crate) fn publish(&self, file: PageId, first: u64, pages: &[Option<PageId>]) -> Vec<bool> {
        let State { table, publisher: Some(publisher) } = &mut *self.state.lock() else {
            return Vec::new();
        };
        let entries = Vec::from_iter(pages.iter().map(|page| table.publish((*page)?)));
        publisher.publish(file.get(), first, &entries);
        entries.iter().map(Option::is_some).collect()
    }

    /// Returns the files and the first blocks of the ranges that servers have read directly since
    /// the last call, other than by scans.
    pub(crate) fn take_used(&self) -> Vec<(PageId, u64)> {
        self.state.lock().publisher.as_ref().map(Publisher::take_used).unwrap_or_default()
    }

    /// Returns the descriptors of the file and of the index, for a server on the mount `device`.
    pub(crate) fn share(&self, device: u64) -> io::Result<[OwnedFd; 2]> {
        let publisher = &mut self.state.lock().publisher;
        let publisher = match publisher {
            Some(publisher) => publisher,
            None => {
                let layout = publishing::layout(device, self.seed, self.budget.chunks_max());
                publisher.insert(Publisher::new(layout, medium::shared_memory(&layout)?)?)
            }
        };
        Ok([self.file.share(false)?, publisher.share()?])
    }

    /// Lists its contents, without the `unsettled` pages, unless they are not confirmed yet.
    pub(crate) fn list(
        &self,
        unsettled: impl IntoIterator<Item = PageId>,
    ) -> Option<Vec<ListedChunk<CHUNK_PAGES>>> {
        self.state.lock().table.list(SOUND, unsettled)
    }

    /// Replaces the manifest by `chunks`, which were current at `stamp`.
    pub(crate) fn save(
        &self,
        stamp: Stamp,
        chunks: Vec<ListedChunk<CHUNK_PAGES>>,
    ) -> io::Result<()> {
        // Without the file, the next owner would take its pages for present.
        fs::metadata(self.directory.join(PAGES_FILE))?;
        Manifest { volume: self.volume, seed: self.seed, stamp, chunks }.save(&self.directory)
    }
}
