//! The free-space allocator.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::id::PageId;

/// A range of consecutive pages.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Extent {
    /// The first page.
    pub start: u64,
    /// The number of pages.
    pub count: u64,
}

impl Extent {
    /// Returns the first page after the extent.
    #[must_use]
    pub const fn end(self) -> u64 {
        self.start.saturating_add(self.count)
    }

    /// Splits the extent after at most `count` pages.
    #[must_use]
    pub fn cut(self, count: u64) -> (Self, Self) {
        let count = count.min(self.count);
        let rest = Self {
            start: self.start.saturating_add(count),
            count: self.count.saturating_sub(count),
        };
        (Self { count, ..self }, rest)
    }

    /// Returns whether `page` is in one of the sorted `extents`.
    pub(crate) fn any_contains(extents: &[Self], page: PageId) -> bool {
        let next = extents.partition_point(|extent| extent.end() <= page.get());
        extents.get(next).is_some_and(|extent| extent.start <= page.get())
    }

    /// Returns its pages.
    pub fn pages(self) -> impl Iterator<Item = PageId> {
        (self.start..self.end()).map(PageId::new)
    }
}

/// The free pages of a volume, up to an end that moves as the volume grows.
#[derive(Clone, Debug, Default)]
pub struct Space {
    /// The length of each free extent, by its first page.
    free: BTreeMap<u64, u64>,
    /// The same extents by length, so that small gaps are filled first.
    by_count: BTreeSet<(u64, u64)>,
    pages: u64,
    end: u64,
    released: Option<Vec<Extent>>,
    /// The same, for the caches.
    freed: Vec<Extent>,
}

impl Space {
    /// Returns a volume of `end` pages, all of them free.
    #[must_use]
    pub fn new(end: u64) -> Self {
        let mut space = Self::default();
        space.grow(end);
        space
    }

    /// Adds the pages up to `end`.
    pub fn grow(&mut self, end: u64) {
        let added = Extent { start: self.end, count: end.saturating_sub(self.end) };
        self.end = self.end.max(end);
        self.give(added);
    }

    /// Returns the number of free pages.
    #[must_use]
    pub const fn free(&self) -> u64 {
        self.pages
    }

    /// Returns the pages that aren't free.
    pub fn used(&self) -> impl Iterator<Item = Extent> + '_ {
        let free = self.free.iter().map(|(start, count)| (*start, start.saturating_add(*count)));
        let mut start = 0;
        free.chain([(self.end, self.end)]).filter_map(move |(free, end)| {
            let used = Extent { start, count: free.saturating_sub(start) };
            start = end;
            (used.count > 0).then_some(used)
        })
    }

    pub(crate) fn unused(&self) -> impl Iterator<Item = Extent> + '_ {
        self.free.iter().map(|(start, count)| Extent { start: *start, count: *count })
    }

    /// Frees pages that have been written.
    pub(crate) fn release(&mut self, extent: Extent) {
        self.released.iter_mut().for_each(|released| released.push(extent));
        self.freed.push(extent);
        self.give(extent);
    }

    /// Returns what has been released since the last call. The caches must drop those pages.
    pub(crate) fn take_freed(&mut self) -> Vec<Extent> {
        std::mem::take(&mut self.freed)
    }

    /// Returns what has been released since the last call. The first one starts the recording.
    pub(crate) fn take_released(&mut self) -> Vec<Extent> {
        self.released.replace(Vec::new()).unwrap_or_default()
    }

    pub(crate) fn is_free(&self, page: PageId) -> bool {
        self.from(page.get()).is_some()
    }

    /// Returns the first page after the end of the volume.
    #[must_use]
    pub const fn end(&self) -> u64 {
        self.end
    }

    /// Allocates exactly these pages if all are free. Returns whether they were.
    pub fn claim(&mut self, wanted: Extent) -> bool {
        if wanted.count == 0 {
            return true;
        }
        let around = self.free.range(..=wanted.start).next_back();
        let Some((start, count)) = around.map(|(start, count)| (*start, *count)) else {
            return false;
        };
        let whole = Extent { start, count };
        if whole.end() < wanted.end() {
            return false;
        }
        self.remove(whole);
        let (before, rest) = whole.cut(wanted.start.saturating_sub(start));
        let (_, after) = rest.cut(wanted.count);
        self.insert(before);
        self.insert(after);
        true
    }

    /// Allocates up to `count` consecutive pages: at `near` if that page is free, otherwise from
    /// the smallest extent that fits, otherwise from the largest. Returns `None` if no page is
    /// free.
    pub fn take(&mut self, near: u64, count: u64) -> Option<Extent> {
        let count = count.max(1);
        let found = match self.from(near) {
            Some(found) => found,
            None => {
                let fitting = self.by_count.range((count, 0)..).next();
                let (count, start) = *fitting.or_else(|| self.by_count.last())?;
                Extent { start, count }
            }
        };
        let (taken, _) = found.cut(count);
        let is_free = self.claim(taken);
        debug_assert!(is_free, "a gap that was found is free");
        is_free.then_some(taken)
    }

    /// Returns the free pages from `page` on, if it is free.
    fn from(&self, page: u64) -> Option<Extent> {
        let (start, count) = self.free.range(..=page).next_back()?;
        let (_, rest) = Extent { start: *start, count: *count }.cut(page.saturating_sub(*start));
        (rest.count > 0).then_some(rest)
    }

    /// Frees pages.
    pub fn give(&mut self, given: Extent) {
        if given.count == 0 {
            return;
        }
        let mut whole = given;
        let before = self.free.range(..given.start).next_back();
        if let Some((start, count)) = before.map(|(start, count)| (*start, *count)) {
            let before = Extent { start, count };
            debug_assert!(before.end() <= given.start, "a page is freed twice");
            if before.end() == given.start {
                self.remove(before);
                whole = Extent { start, count: count.saturating_add(given.count) };
            }
        }
        let behind = self.free.get(&given.end()).copied();
        if let Some(count) = behind {
            self.remove(Extent { start: given.end(), count });
            whole.count = whole.count.saturating_add(count);
        }
        self.insert(whole);
    }

    fn insert(&mut self, Extent { start, count }: Extent) {
        if count > 0 {
            self.free.insert(start, count);
            self.by_count.insert((count, start));
            self.pages = self.pages.saturating_add(count);
        }
    }

    fn remove(&mut self, Extent { start, count }: Extent) {
        self.free.remove(&start);
        self.by_count.remove(&(count, start));
        self.pages = self.pages.saturating_sub(count);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use proptest::prelude::*;

    use super::*;

    const fn extent(start: u64, count: u64) -> Extent {
        Extent { start, count }
    }

    /// A file that is fragmented into single pages needs one read per page.
    #[test]
    fn allocation_prefers_consecutive_pages() {
        let mut space = Space::new(100);
        assert!(space.claim(extent(0, 10)));
        assert_eq!(space.take(10, 4), Some(extent(10, 4)));
        assert_eq!(space.take(14, 4), Some(extent(14, 4)));
        space.give(extent(2, 3));
        assert_eq!(space.take(0, 3), Some(extent(2, 3)));
        assert_eq!(space.take(0, 200), Some(extent(18, 82)));
        assert_eq!(space.take(0, 1), None);
        space.grow(101);
        assert_eq!(space.take(0, 2), Some(extent(100, 1)));
    }

    proptest! {
        /// A page that is allocated to two files is lost by one of them.
        #[test]
        fn no_page_is_allocated_twice(
            steps in prop::collection::vec((0..64u64, 1..9u64, any::<bool>()), 1..200)
        ) {
            let mut space = Space::new(64);
            let mut taken = BTreeSet::new();
            let mut extents = Vec::new();
            for (near, count, is_taking) in steps {
                if is_taking {
                    let found = space.take(near, count);
                    prop_assert_eq!(found.is_none(), taken.len() == 64);
                    for page in found.iter().flat_map(|extent| extent.pages()) {
                        prop_assert!(page.get() < 64 && taken.insert(page));
                    }
                    extents.extend(found);
                } else if !extents.is_empty() {
                    let given = extents.swap_remove(usize::try_from(near).unwrap() % extents.len());
                    given.pages().for_each(|page| { taken.remove(&page); });
                    space.give(given);
                }
                prop_assert_eq!(space.free(), 64 - taken.len() as u64);
                let gaps: u64 = space.free.values().sum();
                prop_assert_eq!(gaps, space.free());
                prop_assert_eq!(space.by_count.len(), space.free.len());
                let used = space.used().flat_map(Extent::pages);
                prop_assert!(used.eq(taken.iter().copied()));
            }
        }
    }
}
