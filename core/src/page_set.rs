//! A compact set of pages.

use alloc::collections::BTreeMap;

use crate::id::PageId;

/// A set of pages, as a sparse bitmap.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub struct PageSet {
    words: BTreeMap<u64, u64>,
    count: u64,
}

impl PageSet {
    /// Adds a page.
    pub fn insert(&mut self, page: PageId) {
        self.add(page.get() / 64, 1 << (page.get() % 64));
    }

    /// Removes a page, and returns whether the set had it.
    pub fn remove(&mut self, page: PageId) -> bool {
        let (index, bit) = (page.get() / 64, 1 << (page.get() % 64));
        let Some(word) = self.words.get_mut(&index).filter(|word| **word & bit != 0) else {
            return false;
        };
        *word &= !bit;
        if *word == 0 {
            self.words.remove(&index);
        }
        self.count -= 1;
        true
    }

    /// Adds all pages of `other`.
    pub fn merge(&mut self, other: &Self) {
        other.words.iter().for_each(|(index, bits)| self.add(*index, *bits));
    }

    fn add(&mut self, index: u64, bits: u64) {
        let word = self.words.entry(index).or_default();
        self.count += u64::from((bits & !*word).count_ones());
        *word |= bits;
    }

    /// Returns whether the set has `page`.
    #[must_use]
    pub fn contains(&self, page: PageId) -> bool {
        self.words.get(&(page.get() / 64)).is_some_and(|word| word >> (page.get() % 64) & 1 == 1)
    }

    /// Returns the number of pages.
    #[must_use]
    pub const fn count(&self) -> u64 {
        self.count
    }

    /// Returns the pages in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = PageId> {
        self.words.iter().flat_map(|(index, word)| {
            let bits = (0..64).filter(move |bit| word >> bit & 1 == 1);
            bits.map(move |bit| PageId::new(index * 64 + bit))
        })
    }
}

impl Extend<PageId> for PageSet {
    fn extend<I: IntoIterator<Item = PageId>>(&mut self, pages: I) {
        pages.into_iter().for_each(|page| self.insert(page));
    }
}

impl FromIterator<PageId> for PageSet {
    fn from_iter<I: IntoIterator<Item = PageId>>(pages: I) -> Self {
        let mut set = Self::default();
        set.extend(pages);
        set
    }
}
