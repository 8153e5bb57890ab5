//! The block cache. Blocks that are not yet durable always stay in memory, because no segment would
//! return them. Durable blocks are kept in an LRU cache.

use std::collections::{HashMap, HashSet, VecDeque};
use std::num::NonZeroUsize;
use std::sync::Arc;

use lru::LruCache;
use quorate_core::id::PageId;

use crate::journal::Sequence;
use crate::layout::BLOCK_BYTES;

/// The full contents of a block.
pub type Block = Arc<[u8]>;

/// Returns a block of zeros.
#[must_use]
pub fn zeros() -> Block {
    Arc::from([0; BLOCK_BYTES])
}

/// The block cache.
#[derive(Debug)]
pub struct Cache {
    /// The last version of pages whose last write isn't durable yet.
    pending: HashMap<PageId, (Sequence, Block)>,
    /// The pending writes, in sequence order.
    order: VecDeque<(Sequence, PageId)>,
    /// The pending pages that are dropped once they are durable.
    unwanted: HashSet<PageId>,
    clean: LruCache<PageId, Block>,
    /// Pages in use outside the lock, each with its number of readers and of writes meanwhile.
    reading: HashMap<PageId, (usize, u64)>,
}

/// One thread's use of a page outside the lock.
#[derive(Debug)]
#[must_use]
pub struct Reading {
    /// The page.
    pub page: PageId,
    /// Its number of writes at the start.
    writes: u64,
}

impl Cache {
    /// Creates an empty cache with room for `bytes` of durable blocks, and for at least one block.
    #[must_use]
    pub fn new(bytes: usize) -> Self {
        let blocks = NonZeroUsize::new(bytes / BLOCK_BYTES).unwrap_or(NonZeroUsize::MIN);
        Self {
            pending: HashMap::new(),
            order: VecDeque::new(),
            unwanted: HashSet::new(),
            clean: LruCache::new(blocks),
            reading: HashMap::new(),
        }
    }

    /// Returns the capacity for durable blocks.
    pub fn blocks(&self) -> u64 {
        self.clean.cap().get() as u64
    }

    /// Returns a block if it is cached.
    pub fn get(&mut self, page: PageId) -> Option<Block> {
        let pending = self.pending.get(&page).map(|(_, block)| block);
        pending.or_else(|| self.clean.get(&page)).map(Arc::clone)
    }

    /// Stores a block that belongs to the write with sequence number `number`.
    pub fn write(&mut self, page: PageId, block: Block, number: Sequence) {
        self.supersede(page);
        self.pending.insert(page, (number, block));
        self.order.push_back((number, page));
    }

    /// Records that a page has new contents, which the caller keeps.
    pub(crate) fn supersede(&mut self, page: PageId) {
        self.clean.pop(&page);
        if let Some((_, writes)) = self.reading.get_mut(&page) {
            *writes += 1;
        }
    }

    /// Drops a block, as soon as it is durable.
    pub(crate) fn evict(&mut self, page: PageId) {
        if self.pending.contains_key(&page) {
            self.unwanted.insert(page);
        } else {
            self.clean.pop(&page);
        }
    }

    /// Changes the room for durable blocks to `bytes`.
    pub(crate) fn resize(&mut self, bytes: usize) {
        self.clean.resize(NonZeroUsize::new(bytes / BLOCK_BYTES).unwrap_or(NonZeroUsize::MIN));
    }

    /// Marks all writes up to and including `durable` as durable.
    pub fn settle(&mut self, durable: Sequence) {
        while let Some((number, page)) = self.order.front().copied()
            && number <= durable
        {
            self.order.pop_front();
            if self.pending.get(&page).is_some_and(|(last, _)| *last == number)
                && let Some((_, block)) = self.pending.remove(&page)
                && !self.unwanted.remove(&page)
            {
                self.clean.put(page, block);
            }
        }
    }

    /// Returns the pages whose last write is not durable.
    pub(crate) fn unsettled(&self) -> impl Iterator<Item = PageId> {
        self.pending.keys().copied()
    }

    /// Returns whether a thread is fetching or holding `page` outside the lock.
    pub fn is_being_read(&self, page: PageId) -> bool {
        self.reading.contains_key(&page)
    }

    /// Records that a thread is fetching or holding `page` outside the lock.
    pub fn start_reading(&mut self, page: PageId) -> Reading {
        let (readers, writes) = self.reading.entry(page).or_default();
        *readers = readers.saturating_add(1);
        Reading { page, writes: *writes }
    }

    /// Ends a read and caches its block, unless a concurrent write may have made it stale. Returns
    /// whether the block is current.
    pub fn end_reading(&mut self, reading: Reading, block: Option<Block>) -> bool {
        let page = reading.page;
        let Some((readers, writes)) = self.reading.get_mut(&page) else { return false };
        *readers = readers.saturating_sub(1);
        let (is_last, is_old) = (*readers == 0, *writes != reading.writes);
        if is_last {
            self.reading.remove(&page);
        }
        if let Some(block) = block
            && !is_old
        {
            self.clean.put(page, block);
        }
        !is_old
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn block(byte: u8) -> Block {
        Arc::from([byte; BLOCK_BYTES])
    }

    /// A block that is evicted before it is durable would be read back in its old version.
    #[test]
    fn pending_blocks_are_not_evicted() {
        let (first, second) = (PageId::new(1), PageId::new(2));
        let mut cache = Cache::new(BLOCK_BYTES);
        cache.write(first, block(1), 1);
        cache.write(second, block(2), 2);
        cache.write(first, block(3), 3);
        cache.settle(1);
        assert_eq!(cache.get(first), Some(block(3)));
        assert_eq!(cache.get(second), Some(block(2)));
        cache.settle(3);
        assert_eq!((cache.get(first), cache.get(second)), (Some(block(3)), None));
    }

    /// A read that started before a write returns the old version.
    #[test]
    fn an_old_version_does_not_replace_a_new_one() {
        let page = PageId::new(1);
        let mut cache = Cache::new(BLOCK_BYTES);
        let readings = [(); 2].map(|()| cache.start_reading(page));
        cache.write(page, block(2), 1);
        cache.settle(1);
        cache.write(PageId::new(2), block(9), 2);
        cache.settle(2);
        assert_eq!(cache.get(page), None);
        for reading in readings {
            assert!(!cache.end_reading(reading, Some(block(1))));
            assert_eq!(cache.get(page), None);
        }
        let reading = cache.start_reading(page);
        assert!(cache.end_reading(reading, Some(block(2))));
        assert_eq!(cache.get(page), Some(block(2)));
    }

    /// Two readers that restart in turn would otherwise reject each other's reads forever.
    #[test]
    fn a_read_that_starts_after_a_write_counts_beside_one_that_started_before() {
        let page = PageId::new(1);
        let mut cache = Cache::new(BLOCK_BYTES);
        let before = cache.start_reading(page);
        cache.supersede(page);
        let after = cache.start_reading(page);
        assert!(cache.end_reading(after, Some(block(2))));
        assert!(!cache.end_reading(before, Some(block(1))));
        assert_eq!(cache.get(page), Some(block(2)));
    }
}
