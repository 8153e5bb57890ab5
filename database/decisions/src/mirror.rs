//! Decides which pages of a volume its local mirror holds, and where.
//!
//! The mirror's file is never trusted. An entry is the hash of a page's current contents, and a
//! read counts only if it has that hash. So one invariant keeps reads right: an entry is replaced
//! or dropped whenever its page changes. Where an entry was published to other processes, that
//! yields a *revocation*, which the caller must apply before the change takes effect.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use quorate_core::id::PageId;
use quorate_core::page_set::PageSet;

use super::{DatabaseBug, Seeded};

/// The hash of a page that is not in the mirror.
pub const ABSENT: u64 = 0;

/// Positions in the mirror's file, in pages, that other processes must no longer read.
pub type Revocations = Vec<Range<u64>>;

/// A page in the mirror.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct Entry {
    /// Its position in the file, in pages.
    pub position: u64,
    /// The hash of its contents.
    pub hash: u64,
}

/// The entries of `PAGES` adjacent pages, as a manifest lists them.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct ListedChunk<const PAGES: usize> {
    /// Its position in the file, in chunks.
    pub slot: usize,
    /// Its position in the volume, in chunks.
    pub number: u64,
    /// Shared, so that a listing copies little.
    pub hashes: Arc<[u64; PAGES]>,
}

#[derive(Clone, Debug, Eq, Hash, PartialEq)]
struct Chunk<const PAGES: usize> {
    listed: ListedChunk<PAGES>,
    /// A bit for each entry that came from a manifest, and may be outdated.
    doubtful: u128,
    /// A bit for each entry that other processes know.
    published: u128,
    is_used: bool,
}

/// The contents of a mirror whose chunks have `PAGES` pages, which is at most 128.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub struct MirrorTable<const PAGES: usize> {
    chunks: BTreeMap<u64, Chunk<PAGES>>,
    /// The slots without a chunk that may still take disk space.
    vacated: BTreeSet<usize>,
    /// Those that take none.
    holes: BTreeSet<usize>,
    /// The number of slots that have been used.
    end: usize,
    /// The most chunks.
    limit: usize,
    /// The clock: the number of the chunk that is inspected next for eviction.
    hand: u64,
    /// The pages that were refused since the hand last moved.
    refused: usize,
}

impl<const PAGES: usize> MirrorTable<PAGES> {
    /// Returns the table of a file of `end` slots. The `listed` entries are misses until
    /// [`Self::confirm`].
    pub fn open(bug: Seeded, end: usize, listed: Vec<ListedChunk<PAGES>>) -> Self {
        let mut table = Self { vacated: (0..end).collect(), end, ..Self::default() };
        let doubtful = if bug == Some(DatabaseBug::ManifestTrustedAtOnce) { 0 } else { u128::MAX };
        for listed in listed {
            if !table.chunks.contains_key(&listed.number) && table.vacated.remove(&listed.slot) {
                let chunk = Chunk { listed, doubtful, published: 0, is_used: false };
                table.chunks.insert(chunk.listed.number, chunk);
            }
        }
        table
    }

    /// Accepts the manifest's entries, except those of the pages that have `changed` since its
    /// point. Without that set, rejects all of them.
    pub fn confirm(&mut self, changed: Option<&PageSet>) {
        for (number, index) in changed.into_iter().flat_map(PageSet::iter).map(Self::locate) {
            self.chunks.get_mut(&number).into_iter().for_each(|chunk| chunk.reject(index));
        }
        for chunk in self.chunks.values_mut() {
            if changed.is_none() {
                (0..PAGES).for_each(|index| chunk.reject(index));
            }
            chunk.doubtful = 0;
        }
        let empty = self.chunks.extract_if(.., |_, chunk| chunk.is_empty());
        self.vacated.extend(empty.map(|(_, chunk)| chunk.listed.slot));
    }

    /// Lists the entries for a manifest, without those of the `unsettled` pages, whose last write
    /// may never become durable. Returns `None` while an earlier manifest is not confirmed.
    pub fn list(
        &self,
        bug: Seeded,
        unsettled: impl IntoIterator<Item = PageId>,
    ) -> Option<Vec<ListedChunk<PAGES>>> {
        let is_confirmed = self.chunks.values().all(|chunk| chunk.doubtful == 0);
        if !is_confirmed && bug != Some(DatabaseBug::DoubtfulEntryListed) {
            return None;
        }
        let mut listed = Vec::from_iter(self.chunks.values().map(|chunk| chunk.listed.clone()));
        for page in unsettled.into_iter().filter(|_| bug != Some(DatabaseBug::UnsettledPageListed))
        {
            let (number, index) = Self::locate(page);
            let found = listed.binary_search_by_key(&number, |chunk| chunk.number).ok();
            if let Some(chunk) = found.and_then(|found| listed.get_mut(found)) {
                chunk.set(index, ABSENT);
            }
        }
        Some(listed)
    }

    /// Returns the entry of a page.
    #[must_use]
    pub fn get(&self, page: PageId) -> Option<Entry> {
        let (number, index) = Self::locate(page);
        let chunk = self.chunks.get(&number).filter(|chunk| chunk.doubtful >> index & 1 == 0)?;
        let hash = *chunk.listed.hashes.get(index).filter(|hash| **hash != ABSENT)?;
        Some(Entry { position: chunk.position(index), hash })
    }

    /// Returns the entry of a page, which the caller passes on to other processes.
    pub fn publish(&mut self, page: PageId) -> Option<Entry> {
        let (entry, (number, index)) = (self.get(page)?, Self::locate(page));
        self.chunks.get_mut(&number)?.published |= 1 << index;
        Some(entry)
    }

    /// Returns the position at which a page is to be stored, unless the mirror refuses it.
    ///
    /// A full mirror refuses most pages of other chunks. If each evicted a chunk, random reads
    /// would leave every chunk nearly empty, and a scan would displace everything.
    pub fn admit(&mut self, page: PageId, revoked: &mut Revocations) -> Option<u64> {
        let (number, index) = Self::locate(page);
        if !self.chunks.contains_key(&number) {
            if self.is_full() {
                self.refused = (self.refused + 1) % PAGES.div_ceil(4);
                (self.refused == 0).then(|| self.advance_hand(revoked));
            }
            let slot = (!self.is_full()).then(|| self.take_slot())?;
            let listed = ListedChunk { slot, number, hashes: Arc::new([ABSENT; PAGES]) };
            self.chunks.insert(number, Chunk { listed, doubtful: 0, published: 0, is_used: false });
        }
        Some(self.chunks.get(&number)?.position(index))
    }

    /// Records the `hash` of a page's current contents, if its chunk is in the mirror.
    pub fn set(&mut self, page: PageId, hash: u64, revoked: &mut Revocations) {
        let (number, index) = Self::locate(page);
        if let Some(chunk) = self.chunks.get_mut(&number) {
            chunk.forget(index..index + 1, revoked);
            chunk.listed.set(index, hash);
        }
    }

    /// Drops the entries of `pages`, which are being changed.
    pub fn forget(&mut self, pages: Range<u64>, revoked: &mut Revocations) {
        let numbers = pages.start / PAGES as u64..pages.end.div_ceil(PAGES as u64);
        for (number, chunk) in self.chunks.range_mut(numbers) {
            let index = |page: u64| {
                let offset = page.saturating_sub(number * PAGES as u64);
                usize::try_from(offset).map_or(PAGES, |offset| offset.min(PAGES))
            };
            chunk.forget(index(pages.start)..index(pages.end), revoked);
        }
    }

    /// Drops the entries of `pages`, which are being freed, and the chunks that this empties.
    pub fn free(&mut self, pages: Range<u64>, revoked: &mut Revocations) {
        let numbers = pages.start / PAGES as u64..pages.end.div_ceil(PAGES as u64);
        self.forget(pages, revoked);
        let empty = self.chunks.extract_if(numbers, |_, chunk| chunk.is_empty());
        self.vacated.extend(empty.map(|(_, chunk)| chunk.listed.slot));
    }

    /// Spares the chunk of a page when the clock next reaches it.
    pub fn touch(&mut self, page: PageId) {
        if let Some(chunk) = self.chunks.get_mut(&Self::locate(page).0) {
            chunk.is_used = true;
        }
    }

    /// Evicts chunks until at most `limit` are left, and admits no more from now on.
    pub fn set_limit(&mut self, limit: usize, revoked: &mut Revocations) {
        self.limit = limit;
        while self.chunks.len() > limit {
            self.advance_hand(revoked);
        }
    }

    /// Returns the number of chunks.
    #[must_use]
    pub fn chunks(&self) -> usize {
        self.chunks.len()
    }

    /// Returns whether a further chunk would have to replace another.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.chunks.len() >= self.limit
    }

    /// Takes a slot whose disk space can be freed. It is not used before [`Self::add_hole`].
    pub fn take_vacated(&mut self) -> Option<usize> {
        self.vacated.pop_last()
    }

    /// Returns such a slot.
    pub fn add_hole(&mut self, slot: usize) {
        self.holes.insert(slot);
    }

    fn take_slot(&mut self) -> usize {
        self.vacated.pop_first().or_else(|| self.holes.pop_first()).unwrap_or_else(|| {
            self.end += 1;
            self.end - 1
        })
    }

    /// Evicts the chunk at the hand, unless it was used since the hand last passed it.
    fn advance_hand(&mut self, revoked: &mut Revocations) {
        let next = self.chunks.range(self.hand..).chain(&self.chunks).next();
        let Some(number) = next.map(|(number, _)| *number) else { return };
        self.hand = number + 1;
        let is_unused = |_: &u64, chunk: &mut Chunk<PAGES>| !core::mem::take(&mut chunk.is_used);
        for (_, mut chunk) in self.chunks.extract_if(number..=number, is_unused) {
            chunk.forget(0..PAGES, revoked);
            self.vacated.insert(chunk.listed.slot);
        }
    }

    /// Returns the number of a page's chunk, and its index there.
    fn locate(page: PageId) -> (u64, usize) {
        let index = usize::try_from(page.get() % PAGES as u64).unwrap_or_default();
        (page.get() / PAGES as u64, index)
    }
}

impl<const PAGES: usize> ListedChunk<PAGES> {
    fn set(&mut self, index: usize, hash: u64) {
        if self.hashes.get(index) != Some(&hash)
            && let Some(own) = Arc::make_mut(&mut self.hashes).get_mut(index)
        {
            *own = hash;
        }
    }
}

impl<const PAGES: usize> Chunk<PAGES> {
    const fn position(&self, index: usize) -> u64 {
        (self.listed.slot * PAGES + index) as u64
    }

    fn is_empty(&self) -> bool {
        self.listed.hashes.iter().all(|hash| *hash == ABSENT)
    }

    /// Drops an entry, unless that was made after the manifest had been opened.
    fn reject(&mut self, index: usize) {
        if self.doubtful >> index & 1 == 1 {
            self.listed.set(index, ABSENT);
        }
    }

    fn forget(&mut self, indexes: Range<usize>, revoked: &mut Revocations) {
        let mask = indexes.clone().fold(0, |mask, index| mask | 1 << index);
        if self.published & mask != 0 {
            revoked.push(self.position(indexes.start)..self.position(indexes.end));
        }
        self.published &= !mask;
        self.doubtful &= !mask;
        indexes.for_each(|index| self.listed.set(index, ABSENT));
    }
}
