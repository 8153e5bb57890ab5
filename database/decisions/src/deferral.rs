//! Decides when the deferred writes of relation files enter the volume's log.
//!
//! A deferred page is in memory. Three rules make every prefix of the log a state that a power
//! failure could leave on a disk, and one that an archive can restore:
//!
//! 1. A [`Barrier`] ships everything in its scope that was deferred before it.
//! 2. A page that is freed or logged otherwise is dropped. It would overwrite its next contents.
//! 3. An allocation is never deferred: the inode is logged together with the new page, which is
//!    empty if its contents wait. The page still has those of another file, and an archive omits
//!    a page that no logged inode names.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::Range;

use quorate_core::id::PageId;

use super::{DatabaseBug, Seeded};

/// The writes that were deferred before some time.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct Barrier {
    /// Of one file, or of all.
    file: Option<PageId>,
    before: u64,
}

#[derive(Clone, Debug, Eq, Hash, PartialEq)]
struct Dirty<T> {
    file: PageId,
    /// The number of its first deferred write.
    since: u64,
    contents: T,
}

/// The deferred pages, each with contents `T`.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct Deferred<T> {
    pages: BTreeMap<PageId, Dirty<T>>,
    by_age: BTreeMap<u64, PageId>,
    by_file: BTreeSet<(PageId, u64)>,
    next: u64,
}

impl<T> Default for Deferred<T> {
    fn default() -> Self {
        let (pages, by_age, by_file) = Default::default();
        Self { pages, by_age, by_file, next: 0 }
    }
}

impl<T> Deferred<T> {
    /// Defers a write of a `page` of `file`, whose allocation has been logged.
    pub fn write(&mut self, bug: Seeded, file: PageId, page: PageId, contents: T) {
        let earlier = self.remove(page).filter(|_| bug != Some(DatabaseBug::RewriteEscapesBarrier));
        let since = earlier.map_or_else(|| self.number(), |earlier| earlier.since);
        self.by_age.insert(since, page);
        self.by_file.insert((file, since));
        self.pages.insert(page, Dirty { file, since, contents });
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

    /// Returns whether `file` has at least `count` of them.
    #[must_use]
    pub fn has_pages(&self, file: PageId, count: usize) -> bool {
        self.by_file.range((file, 0)..=(file, u64::MAX)).take(count).count() == count
    }

    /// Drops the writes of `pages`, which have been freed.
    pub fn free(&mut self, pages: Range<PageId>) {
        let freed = Vec::from_iter(self.pages.range(pages).map(|(page, _)| *page));
        freed.into_iter().for_each(|page| _ = self.remove(page));
    }

    /// Drops the write of a `page` that is about to be logged otherwise.
    pub fn before_logging(&mut self, bug: Seeded, page: PageId) {
        if bug != Some(DatabaseBug::ReplacedPageStaysDeferred) {
            self.remove(page);
        }
    }

    /// Returns a barrier for what is deferred now, of one `file` or of all.
    #[must_use]
    pub const fn barrier(&self, file: Option<PageId>) -> Barrier {
        Barrier { file, before: self.next }
    }

    /// Returns whether nothing is left to ship for `barrier`.
    #[must_use]
    pub fn has_passed(&self, barrier: Barrier) -> bool {
        self.oldest(barrier).is_none()
    }

    /// Takes the next page that `barrier` waits for, with its contents.
    pub fn ship(&mut self, barrier: Barrier) -> Option<(PageId, T)> {
        let page = self.oldest(barrier)?;
        Some((page, self.remove(page)?.contents))
    }

    fn oldest(&self, Barrier { file, before }: Barrier) -> Option<PageId> {
        let since = match file {
            Some(file) => self.by_file.range((file, 0)..(file, before)).next()?.1,
            None => *self.by_age.range(..before).next()?.0,
        };
        self.by_age.get(&since).copied()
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
