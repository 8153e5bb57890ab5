//! Clones. A clone starts as a snapshot of a source volume, and becomes independent once it has a
//! copy of every page.
//!
//! ```text
//! a page is asked for --> here? --> no: as it was in the other volume
//! a page is written   --> here, from now on
//! meanwhile           --> what isn't here is copied, one part after the other
//! ```
//!
//! The superblock names the source until the copy is complete. Any process that opens the clone
//! therefore knows that pages are missing, even after a backtrack.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};

use quorate_core::id::PageId;
use quorate_decisions::SOUND;
use quorate_decisions::sliding::{self, SlideStep};
use quorate_volume::volume::VolumeError;

use super::sync::{AtomicU64, Mutex, MutexGuard, RwLock, keep_locked};
use crate::journal::Journal;
use crate::layout::{self, LayoutError, Origin, SUPERBLOCK};
use crate::overlay::Snapshot;
use crate::pages::{Pages, Sparse};
use crate::space::Extent;

/// The number of pages copied in one mini-transaction.
const PAGES_AT_ONCE: u64 = 64;

/// The maximum number of such mini-transactions in flight.
const WRITES_MAX: u64 = 4;

/// An error in creating or opening a clone.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum CloneError {
    /// The source has no valid file system, or is itself an incomplete clone.
    #[error("cannot clone the source volume: {0}")]
    Layout(#[from] LayoutError),
    /// The source volume is empty.
    #[error("cannot clone the source volume: it has no file system")]
    Empty,
    /// The path of the source's cluster directory is too long or is not valid Unicode.
    #[error(
        "cannot clone the source volume: the path of its cluster directory is too long or \
             is not valid Unicode. Hint: move the directory"
    )]
    Name,
    /// The clone cannot grow to the number of pages that the source has.
    #[error("cannot grow the clone to the size of the source volume")]
    NoRoom,
    /// A volume can't be read or written.
    #[error(transparent)]
    Volume(#[from] VolumeError),
}

/// The pages of a volume that may be a clone.
#[derive(Debug)]
pub struct Copying<P, S> {
    own: P,
    /// The source of pages that have not been copied yet. `None` once the copy is complete.
    source: RwLock<Option<Arc<S>>>,
    here: Mutex<PresentPages>,
    copied: AtomicU64,
    to_copy: AtomicU64,
    /// The number of pages read from the source on demand.
    missed: AtomicU64,
    /// How often the origin has moved.
    slides: AtomicU64,
}

/// The set of pages that the clone itself holds.
#[derive(Debug, Default)]
struct PresentPages {
    /// A bit for each page.
    words: Vec<u64>,
    /// Whether the clone may hold other pages too, because an earlier process wrote to it.
    are_others: bool,
}

impl PresentPages {
    fn place(page: PageId) -> (usize, u64) {
        let (word, bit) = (page.get() / 64, page.get() % 64);
        (usize::try_from(word).unwrap_or(usize::MAX), 1 << bit)
    }

    fn has(&self, page: PageId) -> bool {
        let (word, bit) = Self::place(page);
        self.words.get(word).is_some_and(|word| word & bit != 0)
    }

    fn insert(&mut self, page: PageId) {
        let (index, bit) = Self::place(page);
        if index >= self.words.len() {
            self.words.resize(index.saturating_add(1), 0);
        }
        if let Some(word) = self.words.get_mut(index) {
            *word |= bit;
        }
    }
}

/// The state of a clone's background copy.
#[derive(Debug)]
pub struct BackgroundCopy<P: Pages> {
    left: VecDeque<Extent>,
    /// The number of pages that are left or being copied.
    remaining: u64,
    /// The pages being copied.
    pages: Vec<PageId>,
    journal: Arc<Journal<P::Commit>>,
    writes: u64,
}

impl<P: Pages> BackgroundCopy<P> {
    /// Creates a task that copies the missing pages among `used`.
    #[must_use]
    pub fn new(used: Vec<Extent>) -> Self {
        let remaining = used.iter().map(|extent| extent.count).sum();
        let (left, pages, journal) = (used.into(), Vec::new(), Journal::new());
        Self { left, remaining, pages, journal, writes: 0 }
    }

    /// Selects the next batch of pages, unless the current one has not been copied yet.
    fn next(&mut self) {
        if !self.pages.is_empty() {
            return;
        }
        while let Some(first) = self.left.pop_front() {
            let (now, later) = first.cut(PAGES_AT_ONCE.saturating_sub(self.pages.len() as u64));
            self.pages.extend(now.pages());
            if later.count > 0 {
                self.left.push_front(later);
                break;
            }
        }
    }
}

impl<P: Sparse, S: Snapshot> Copying<P, S> {
    /// Opens the volume `own`. If it has never been written and `origin` is given, it becomes a
    /// clone of `origin`. `connect` opens a clone's source, and also returns the number of pages
    /// that the clone must have.
    ///
    /// # Errors
    /// Returns [`CloneError`] if the clone cannot be created or opened.
    pub fn open<E: From<CloneError>>(
        own: P,
        origin: Option<&Origin>,
        connect: impl FnOnce(&Origin) -> Result<(S, u64), E>,
    ) -> Result<Self, E> {
        let found = own.find(&[SUPERBLOCK]).map_err(CloneError::from)?.pop().flatten();
        let is_new = found.is_none();
        let origin = match (&found, origin) {
            (None, Some(origin)) if own.is_new() => Some(origin.clone()),
            (None, _) => None,
            // Loading the file system reports any other problem with the superblock.
            (Some(superblock), _) => match layout::is_formatted(superblock) {
                Err(LayoutError::Incomplete(origin)) => Some(origin),
                Ok(_) | Err(_) => None,
            },
        };
        let Some(origin) = origin else {
            return Ok(Self::over(own, None, PresentPages::default()));
        };
        let (source, pages) = connect(&origin)?;
        let here = PresentPages { words: Vec::new(), are_others: !is_new };
        let clone = Self::over(own, Some(Arc::new(source)), here);
        clone.begin(&origin, pages, is_new)?;
        Ok(clone)
    }

    fn over(own: P, source: Option<Arc<S>>, here: PresentPages) -> Self {
        let [copied, to_copy, missed, slides] = [0; 4].map(AtomicU64::new);
        Self {
            own,
            source: RwLock::new(source),
            here: Mutex::new(here),
            copied,
            to_copy,
            missed,
            slides,
        }
    }

    /// Records the origin in the superblock, and grows the clone to `pages` pages.
    fn begin(&self, origin: &Origin, pages: u64, is_new: bool) -> Result<(), CloneError> {
        let Some(source) = self.source() else { return Ok(()) };
        let read = |page| Ok::<_, VolumeError>(source.read(&[page])?.pop().unwrap_or_default());
        if is_new {
            if !layout::is_formatted(&read(SUPERBLOCK)?)? {
                return Err(CloneError::Empty);
            }
            let superblock = layout::incomplete(origin).ok_or(CloneError::Name)?;
            self.settle(vec![(SUPERBLOCK, superblock)])?;
        }
        loop {
            let before = self.own.count();
            if before >= pages {
                return Ok(());
            }
            // Growing writes a page, which is then no longer read from the source.
            let page = PageId::new(before);
            let first = read(page)?;
            self.here().insert(page);
            if self.own.grow(before, first)? <= before {
                return Err(CloneError::NoRoom);
            }
        }
    }

    /// Writes pages, and waits until they are durable.
    fn settle(&self, pages: Vec<(PageId, Vec<u8>)>) -> Result<(), VolumeError> {
        let journal = Journal::new();
        journal.add(self.own.write(pages)?);
        journal.sync()
    }

    /// Copies the next batch of pages. Returns `false` once the copy is complete and durable.
    ///
    /// # Errors
    /// Fails if either volume cannot be read or written. The call can be retried.
    pub fn fill(&self, filling: &mut BackgroundCopy<P>) -> Result<bool, VolumeError> {
        let Some(source) = self.source() else { return Ok(false) };
        filling.next();
        let count = filling.pages.len() as u64;
        let copied = self.copied.load(Ordering::Relaxed);
        self.to_copy.store(copied.saturating_add(filling.remaining), Ordering::Relaxed);
        if count == 0 {
            filling.journal.sync()?;
            self.settle(vec![(SUPERBLOCK, layout::superblock())])?;
            *self.source.write().unwrap_or_else(PoisonError::into_inner) = None;
            // A reader that obtained the source just now must still try the clone first.
            *self.here() = PresentPages { words: Vec::new(), are_others: true };
            return Ok(false);
        }
        // An empty page reads the same as a missing one.
        self.copy(&source, &filling.pages.clone(), |bytes| !bytes.is_empty(), filling)?;
        filling.pages.clear();
        filling.remaining -= count;
        self.copied.fetch_add(count, Ordering::Relaxed);
        Ok(true)
    }

    /// Durably copies the pages that have `changed` in the source. Then makes the `target` its
    /// origin, and returns whether it did.
    pub(crate) fn slide(
        &self,
        filling: &mut BackgroundCopy<P>,
        changed: &[PageId],
        target: &Origin,
    ) -> Result<bool, VolumeError> {
        let Some(source) = self.source() else { return Ok(false) };
        let Some(superblock) = layout::incomplete(target) else { return Ok(false) };
        for step in sliding::steps(SOUND) {
            match step {
                SlideStep::Copy => {
                    for pages in changed.chunks(usize::try_from(PAGES_AT_ONCE).unwrap_or(1)) {
                        self.copy(&source, pages, |_| true, filling)?;
                    }
                    filling.journal.sync()?;
                }
                SlideStep::Record => self.settle(vec![(SUPERBLOCK, superblock.clone())])?,
            }
        }
        self.slides.fetch_add(1, Ordering::SeqCst);
        Ok(true)
    }

    /// Copies those of `pages` that the clone lacks, if their contents are needed.
    fn copy(
        &self,
        source: &S,
        pages: &[PageId],
        is_needed: fn(&[u8]) -> bool,
        filling: &mut BackgroundCopy<P>,
    ) -> Result<(), VolumeError> {
        let lacking = self.lacking(pages)?;
        let copies = source.read(&lacking)?;
        let mut copies: Vec<(PageId, Vec<u8>)> = lacking.into_iter().zip(copies).collect();
        // The lock prevents writes between the presence check and the copy.
        let mut here = self.here();
        copies.retain(|(page, bytes)| !here.has(*page) && is_needed(bytes));
        here = keep_locked(&self.here, here);
        if !copies.is_empty() {
            copies.iter().for_each(|(page, _)| here.insert(*page));
            filling.journal.add(self.own.write(copies)?);
            filling.writes = filling.writes.saturating_add(1);
        }
        drop(here);
        if filling.writes.is_multiple_of(WRITES_MAX) {
            filling.journal.sync()?;
        }
        Ok(())
    }

    /// Reads pages from the clone, falling back to the snapshot in `source`.
    pub(crate) fn read_over(
        &self,
        source: &S,
        pages: &[PageId],
    ) -> Result<Vec<Vec<u8>>, VolumeError> {
        let slides = self.slides.load(Ordering::SeqCst);
        let (known, are_others): (Vec<bool>, bool) = {
            let here = self.here();
            (pages.iter().map(|page| here.has(*page)).collect(), here.are_others)
        };
        let is_asked = |known: &bool| *known || are_others;
        let own = pages.iter().zip(&known).filter(|(_, known)| is_asked(known));
        let mut own = self.own.find(&own.map(|(page, _)| *page).collect::<Vec<_>>())?.into_iter();
        let found = known.iter().map(|known| if is_asked(known) { own.next()? } else { None });
        let mut read: Vec<Option<Vec<u8>>> = found.collect();
        // A page whose write is not yet durable still has the source's contents.
        let lacking = pages.iter().zip(&read).filter(|(_, found)| found.is_none());
        let lacking: Vec<PageId> = lacking.map(|(page, _)| *page).collect();
        self.missed.fetch_add(lacking.len() as u64, Ordering::Relaxed);
        let mut others = source.read(&lacking)?.into_iter();
        // The source may have moved on, after these pages were copied.
        let has_moved = self.slides.load(Ordering::SeqCst) != slides;
        let mut copies = self.own.find(if has_moved { &lacking } else { &[] })?.into_iter();
        for (page, found) in pages.iter().zip(&mut read) {
            if found.is_none() {
                *found = copies.next().flatten().or(others.next());
            }
            if *page == SUPERBLOCK {
                *found = Some(layout::superblock());
            }
        }
        Ok(read.into_iter().map(Option::unwrap_or_default).collect())
    }

    /// Returns those of `pages` that the clone may lack. It always has the superblock.
    fn lacking(&self, pages: &[PageId]) -> Result<Vec<PageId>, VolumeError> {
        let (mut lacking, are_others) = {
            let here = self.here();
            let lacking = pages.iter().copied();
            let lacking = lacking.filter(|page| *page != SUPERBLOCK && !here.has(*page));
            (lacking.collect::<Vec<_>>(), here.are_others)
        };
        if are_others {
            let found = self.own.find(&lacking)?;
            let mut found = found.into_iter();
            lacking.retain(|_| found.next().flatten().is_none());
        }
        Ok(lacking)
    }
}

impl<P, S> Copying<P, S> {
    /// Returns the underlying volume.
    pub const fn own(&self) -> &P {
        &self.own
    }

    /// Returns the source, or `None` if no pages remain to be copied.
    pub fn source(&self) -> Option<Arc<S>> {
        self.source.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the number of pages processed and the total, or `None` if no pages remain to be
    /// copied.
    pub fn progress(&self) -> Option<(u64, u64)> {
        let progress = [&self.copied, &self.to_copy].map(|pages| pages.load(Ordering::Relaxed));
        self.source().map(|_| progress.into())
    }

    /// Returns the number of pages that were read from the source on demand.
    pub fn missed(&self) -> u64 {
        self.missed.load(Ordering::Relaxed)
    }

    fn here(&self) -> MutexGuard<'_, PresentPages> {
        self.here.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<P: Sparse, S: Snapshot> Pages for Copying<P, S> {
    type Commit = P::Commit;

    fn write(&self, pages: Vec<(PageId, Vec<u8>)>) -> Result<Self::Commit, VolumeError> {
        if self.source().is_none() {
            return self.own.write(pages);
        }
        let mut here = self.here();
        pages.iter().for_each(|(page, _)| here.insert(*page));
        self.own.write(pages)
    }

    fn is_new(&self) -> bool {
        self.own.is_new() && self.source().is_none()
    }

    fn count(&self) -> u64 {
        self.own.count()
    }

    fn count_max(&self) -> u64 {
        self.own.count_max()
    }

    fn grow(&self, count: u64, first: Vec<u8>) -> Result<u64, VolumeError> {
        self.own.grow(count, first)
    }

    fn confirm(&self) -> Result<(), VolumeError> {
        self.own.confirm()
    }

    fn read(&self, pages: &[PageId]) -> Result<Vec<Vec<u8>>, VolumeError> {
        let Some(source) = self.source() else { return self.own.read(pages) };
        self.read_over(&source, pages)
    }
}
