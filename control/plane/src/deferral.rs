//! Decides when the deferred writes of relation files enter the volume's log.
//!
//! A deferred page is in memory. If its file has grown, the inode is deferred with it. Three rules
//! make every prefix of the log a state that a power failure could leave on a disk:
//!
//! 1. A [`Barrier`] ships everything in its scope that was deferred before it.
//! 2. A page that is logged otherwise is dropped. It would overwrite its next contents.
//! 3. An inode is logged only after each of its new pages, even if that is logged empty. A reused
//!    page still has the contents of another file.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::Range;

use quorate_core::id::PageId;

use super::{PlaneBug, Seeded};

/// The writes that were deferred before some time.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct Barrier {
    /// Of one file, or of all.
    file: Option<PageId>,
    before: u64,
}

/// What is to be logged next.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Shipment<T> {
    /// A page, with its contents.
    Page(PageId, T),
    /// The inode of a file, after [`Deferred::before_logging`].
    Inode(PageId),
}

#[derive(Clone, Debug, Eq, Hash, PartialEq)]
struct Dirty<T> {
    file: PageId,
    /// The number of its first deferred write.
    since: u64,
    /// Whether it has not been logged since its allocation.
    is_new: bool,
    contents: T,
}

/// The deferred pages, each with contents `T`.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct Deferred<T> {
    pages: BTreeMap<PageId, Dirty<T>>,
    by_age: BTreeMap<u64, PageId>,
    by_file: BTreeSet<(PageId, u64)>,
    /// The files whose inodes are deferred, each with the number of the first such write.
    grown: BTreeMap<PageId, u64>,
    next: u64,
}

impl<T> Default for Deferred<T> {
    fn default() -> Self {
        let (pages, by_age, by_file, grown) = Default::default();
        Self { pages, by_age, by_file, grown, next: 0 }
    }
}

impl<T> Deferred<T> {
    /// Defers a write of a `page` of `file`. It `is_new` if the write has allocated it.
    pub fn write(
        &mut self,
        bug: Seeded,
        file: PageId,
        (page, is_new): (PageId, bool),
        contents: T,
    ) {
        let earlier = self.remove(page);
        let is_new = is_new || earlier.as_ref().is_some_and(|earlier| earlier.is_new);
        let earlier = earlier.filter(|_| bug != Some(PlaneBug::RewriteEscapesBarrier));
        let since = earlier.map_or_else(|| self.number(), |earlier| earlier.since);
        self.by_age.insert(since, page);
        self.by_file.insert((file, since));
        self.pages.insert(page, Dirty { file, since, is_new, contents });
    }

    /// Defers the inode of a file whose size or blocks such a write has changed.
    pub fn grow(&mut self, file: PageId) {
        let since = self.number();
        self.grown.entry(file).or_insert(since);
    }

    /// Returns the contents of a deferred page.
    #[must_use]
    pub fn get(&self, page: PageId) -> Option<&T> {
        self.pages.get(&page).map(|dirty| &dirty.contents)
    }

    /// Returns the deferred pages.
    pub fn pages(&self) -> impl ExactSizeIterator<Item = PageId> {
        self.pages.keys().copied()
    }

    /// Returns those of one `file`.
    pub fn pages_of(&self, file: PageId) -> impl Iterator<Item = PageId> {
        let own = self.by_file.range((file, 0)..=(file, u64::MAX));
        own.filter_map(|(_, since)| self.by_age.get(since).copied())
    }

    /// Drops the writes of `pages`, which have been freed.
    pub fn free(&mut self, pages: Range<PageId>) {
        let freed = Vec::from_iter(self.pages.range(pages.clone()).map(|(page, _)| *page));
        freed.into_iter().for_each(|page| _ = self.remove(page));
        self.grown.extract_if(pages, |_, _| true).for_each(drop);
    }

    /// Takes a `page` that is about to be logged otherwise. If that is a deferred inode, returns
    /// the pages that must be logged empty first. They stay deferred.
    pub fn before_logging(&mut self, bug: Seeded, page: PageId) -> Vec<PageId> {
        if bug != Some(PlaneBug::ReplacedPageStaysDeferred) {
            self.remove(page);
        }
        if self.grown.remove(&page).is_none() || bug == Some(PlaneBug::NewPageNotEmptied) {
            return Vec::new();
        }
        let mut own = Vec::from_iter(self.pages_of(page));
        own.retain(|page| {
            self.pages.get_mut(page).is_some_and(|dirty| core::mem::take(&mut dirty.is_new))
        });
        own
    }

    /// Returns a barrier for what is deferred now, of one `file` or of all.
    #[must_use]
    pub const fn barrier(&self, file: Option<PageId>) -> Barrier {
        Barrier { file, before: self.next }
    }

    /// Returns whether nothing is left to ship for `barrier`.
    #[must_use]
    pub fn has_passed(&self, barrier: Barrier) -> bool {
        self.oldest(barrier).is_none() && self.grown_before(barrier).next().is_none()
    }

    /// Takes the next write that `barrier` waits for.
    pub fn ship(&mut self, bug: Seeded, barrier: Barrier) -> Option<Shipment<T>> {
        self.ship_page(barrier).or_else(|| {
            let file = self.grown_before(barrier).next();
            file.filter(|_| bug != Some(PlaneBug::BarrierSkipsInodes)).map(Shipment::Inode)
        })
    }

    /// The same where no process waits. The inode of a file that is still being written stays, to
    /// spare its newest pages a second record.
    pub fn ship_at_leisure(&mut self, barrier: Barrier) -> Option<Shipment<T>> {
        self.ship_page(barrier).or_else(|| {
            let is_shipped = |file: &PageId| self.oldest(self.barrier(Some(*file))).is_none();
            self.grown_before(barrier).find(is_shipped).map(Shipment::Inode)
        })
    }

    fn ship_page(&mut self, barrier: Barrier) -> Option<Shipment<T>> {
        let page = self.oldest(barrier)?;
        Some(Shipment::Page(page, self.remove(page)?.contents))
    }

    fn oldest(&self, Barrier { file, before }: Barrier) -> Option<PageId> {
        let since = match file {
            Some(file) => self.by_file.range((file, 0)..(file, before)).next()?.1,
            None => *self.by_age.range(..before).next()?.0,
        };
        self.by_age.get(&since).copied()
    }

    fn grown_before(&self, Barrier { file, before }: Barrier) -> impl Iterator<Item = PageId> {
        let files = file.map_or(PageId::new(0)..=PageId::new(u64::MAX), |file| file..=file);
        self.grown.range(files).filter(move |(_, since)| **since < before).map(|(file, _)| *file)
    }

    fn remove(&mut self, page: PageId) -> Option<Dirty<T>> {
        let dirty = self.pages.remove(&page)?;
        self.by_age.remove(&dirty.since);
        self.by_file.remove(&(dirty.file, dirty.since));
        Some(dirty)
    }

    const fn number(&mut self) -> u64 {
        self.next += 1;
        self.next - 1
    }
}
