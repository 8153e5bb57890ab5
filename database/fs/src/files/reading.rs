//! Reads file blocks from the cache, the mirror or the volume.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use quorate_core::id::PageId;
use quorate_preload::index::SPAN_BLOCKS;
use quorate_volume::volume::VolumeError;
use rustix::io::Errno;

use super::{Files, Reads, State, local, part, patch};
use crate::cache::{Block, Reading};
use crate::layout::BLOCK_BYTES;
use crate::pages::Pages;
use crate::tree::Tree;

/// The maximum number of blocks that read-ahead extends a request to.
const AHEAD_BLOCKS: u64 = 128;

/// How far ahead of a long scan its blocks are fetched in the background.
const BACKGROUND_BLOCKS: u64 = 4 * AHEAD_BLOCKS;

/// The length of a run from which it is taken for a scan.
const SCAN_BLOCKS: u64 = 16;

/// How long a thread waits for a block that another thread is fetching before it fetches it too.
const SHARED_MAX: Duration = Duration::from_secs(1);

/// The pause before a read that timed out is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Blocks by their pages.
type Blocks = HashMap<PageId, Block>;

/// The result of a read.
pub(crate) struct Read {
    pub(crate) bytes: Vec<u8>,
    is_scan: bool,
    /// The pages that a scan will soon need from the volume, for [`Files::fetch_pages`].
    pub(crate) upcoming: Vec<PageId>,
}

/// Returns the block that a page holds.
fn whole(bytes: &[u8]) -> Block {
    if bytes.len() == BLOCK_BYTES { Block::from(bytes) } else { patch(&[0; BLOCK_BYTES], 0, bytes) }
}

/// Returns the pages of those `blocks` that exist. Each is given by a file's path and a number.
fn pages_at(tree: &Tree, blocks: &[(String, u64)]) -> BTreeSet<PageId> {
    let page = |(path, block): &(String, u64)| {
        tree.pages_of(tree.resolve(path).ok()?, *block, 1).ok()?.pop()?
    };
    blocks.iter().filter_map(page).collect()
}

impl<P: Pages> Files<P> {
    /// Loads the pages that `wanted` returns, and calls `then` under the same lock that validated
    /// them. On a cache miss, the pages that `ahead` returns are fetched too. `file` is the file of
    /// a request; a prefetch has none, and is not retried.
    pub(super) fn with_blocks<T>(
        &self,
        file: Option<PageId>,
        ahead: impl Fn(&Tree) -> Vec<PageId>,
        wanted: impl Fn(&Tree) -> Result<Vec<PageId>, Errno>,
        then: impl FnOnce(&mut State, &Blocks) -> Result<T, Errno>,
    ) -> Result<T, Errno> {
        let mut state = self.lock();
        // Blocks from the previous iteration, which a small cache may already have evicted.
        let mut known = Blocks::new();
        let (mut is_first, mut reads_ahead) = (true, true);
        loop {
            let (mut here, mut missing) = (Blocks::new(), Vec::new());
            for page in wanted(&state.tree)? {
                match state.block(page).or_else(|| known.get(&page).map(Arc::clone)) {
                    Some(block) => {
                        here.insert(page, block);
                    }
                    None => missing.push(page),
                }
            }
            if missing.is_empty() {
                return then(&mut state, &here);
            }
            // Recovery and its prefetcher request the same blocks concurrently. Wait only in the
            // first iteration, when `known` is empty and so cannot become stale.
            let are_coming =
                |state: &mut State| missing.iter().all(|page| state.cache.is_being_read(*page));
            if std::mem::take(&mut is_first) && are_coming(&mut state) {
                self.fetched.wait_while_for(&mut state, are_coming, SHARED_MAX);
                continue;
            }
            let is_remote = missing.iter().any(|page| !self.is_mirrored(*page));
            let mut others = if reads_ahead && is_remote { ahead(&state.tree) } else { Vec::new() };
            others.retain(|page| !here.contains_key(page) && !missing.contains(page));
            others.retain(|it| !state.cache.is_being_read(*it) && state.block(*it).is_none());
            others.retain(|page| !self.is_mirrored(*page));
            let has_others = !others.is_empty();
            missing.extend(others);
            let held = Vec::from_iter(here.keys().map(|page| state.cache.start_reading(*page)));
            let fetching = Vec::from_iter(missing.iter().map(|it| state.cache.start_reading(*it)));
            let is_relation = file.is_none_or(|file| state.relations.contains(file));
            drop(state);
            let outcome = self.fetch(&missing, is_relation);
            state = self.lock();
            for reading @ Reading { page, .. } in held {
                if !state.cache.end_reading(reading, None) {
                    here.remove(&page);
                }
            }
            for reading @ Reading { page, .. } in fetching {
                let (block, hash) =
                    outcome.as_ref().ok().and_then(|it| it.get(&page)).cloned().unzip();
                if !state.cache.end_reading(reading, block.clone()) {
                    continue;
                }
                here.extend(block.map(|block| (page, block)));
                if let Some((mirror, hash)) = self.mirror().zip(hash.flatten())
                    && mirror.record(page, hash)
                {
                    state.cache.evict(page);
                }
            }
            self.fetched.notify_all();
            known = here;
            let Err(error) = outcome else { continue };
            if has_others && matches!(error, VolumeError::Damaged { .. }) {
                // The damaged page may be one that was only read ahead.
                reads_ahead = false;
                continue;
            }
            // The lock is released, so a write could make these stale.
            known.clear();
            drop(state);
            self.pause_before_retry(file, error)?;
            state = self.lock();
        }
    }

    pub(super) fn is_mirrored(&self, page: PageId) -> bool {
        self.mirror().is_some_and(|mirror| mirror.contains(page))
    }

    /// Reads `pages` from the mirror, or else from the volume. Those of a relation are then written
    /// to the mirror's file. Each page that is in that file is returned with its hash.
    fn fetch(
        &self,
        pages: &[PageId],
        is_relation: bool,
    ) -> Result<HashMap<PageId, (Block, Option<u64>)>, VolumeError> {
        let (mut found, mut remote) = (HashMap::new(), Vec::new());
        for page in pages {
            match self.mirror().and_then(|mirror| mirror.read(*page)) {
                Some((block, hash)) => _ = found.insert(*page, (block, Some(hash))),
                None => remote.push(*page),
            }
        }
        if remote.is_empty() {
            return Ok(found);
        }
        self.fetch_count.fetch_add(remote.len() as u64, Ordering::Relaxed);
        let blocks = Vec::from_iter(self.pages.read(&remote)?.into_iter().map(|it| whole(&it)));
        let mirror = self.mirror().filter(|_| is_relation);
        let hashes = mirror.map(|mirror| mirror.stage(remote.iter().copied().zip(&blocks)));
        let mut hashes = hashes.into_iter().flatten();
        found.extend(remote.into_iter().zip(blocks.into_iter().map(|it| (it, hashes.next()))));
        Ok(found)
    }

    /// Makes reads that time out wait until the volume responds, or fail again.
    pub(crate) fn retry_reads(&self, retries: bool) {
        self.retries_reads.store(retries, Ordering::Relaxed);
    }

    /// Returns the number of reads and retries. It grows while a reader progresses or waits.
    pub fn read_count(&self) -> u64 {
        self.read_count.load(Ordering::Relaxed)
    }

    /// Returns how many bytes have been requested from the volume because no cache had them.
    pub fn fetched_bytes(&self) -> u64 {
        self.fetch_count.load(Ordering::Relaxed).saturating_mul(BLOCK_BYTES as u64)
    }

    /// Returns when a read of `file` that failed with `error` is to be retried.
    fn pause_before_retry(&self, file: Option<PageId>, error: VolumeError) -> Result<(), Errno> {
        let errno = self.unread(error);
        let path = self.path(file.ok_or(errno)?);
        if self.failed().is_some() {
            return Err(errno);
        }
        let is_transient = matches!(error, VolumeError::TimedOut | VolumeError::Unavailable(_));
        if !is_transient || !self.retries_reads.load(Ordering::Relaxed) {
            return Err(self.report_fault(format!("cannot read {path} from the volume: {error}")));
        }
        tracing::warn!(path, "volume read timed out, retrying");
        self.read_count.fetch_add(1, Ordering::Relaxed);
        thread::sleep(RETRY_PAUSE);
        Ok(())
    }

    /// Returns the errno for a failed volume read.
    pub(super) fn unread(&self, error: VolumeError) -> Errno {
        // These errors are permanent, so later requests fail immediately.
        if matches!(error, VolumeError::Overtaken { .. } | VolumeError::Closed) {
            self.fail(error);
        }
        Errno::IO
    }

    /// Runs `act` on the file at `path`, and holds it as an open file is held. A file that is
    /// replaced or unlinked meanwhile keeps its contents, and no other file gets its inode.
    pub fn with_file<T>(&self, path: &str, act: impl FnOnce(PageId) -> T) -> Result<T, Errno> {
        let file = self.look(|tree| tree.remember(tree.resolve(path)?))?.inode;
        let outcome = act(file);
        self.forget(file, 1);
        Ok(outcome)
    }

    /// Reads up to `length` bytes of a file from `offset` on; fewer at its end.
    ///
    /// # Errors
    /// As [`Tree::pages_of`], and `EIO` when the volume can't be read.
    pub fn read(&self, id: PageId, offset: u64, length: usize) -> Result<Vec<u8>, Errno> {
        self.read_count.fetch_add(1, Ordering::Relaxed);
        self.poll(id, offset, length)
    }

    /// Like [`Self::read`], for a request of the kernel. The gates learn of it.
    pub(crate) fn read_for_process(
        &self,
        id: PageId,
        offset: u64,
        length: usize,
    ) -> Result<Read, Errno> {
        self.read_count.fetch_add(1, Ordering::Relaxed);
        let read = self.read_ahead(id, offset, length)?;
        self.admit(|gate| {
            gate.after_read(id, offset..offset + read.bytes.len() as u64, read.is_scan);
            Ok(())
        })?;
        Ok(read)
    }

    /// Like [`Self::read`], but [`Self::read_count`] does not take it for progress.
    pub fn poll(&self, id: PageId, offset: u64, length: usize) -> Result<Vec<u8>, Errno> {
        self.read_ahead(id, offset, length).map(|read| read.bytes)
    }

    /// Reads, and fetches the next blocks of a sequential reader.
    fn read_ahead(&self, id: PageId, offset: u64, length: usize) -> Result<Read, Errno> {
        if self.failed().is_some() {
            // Another writer may have made the cache stale.
            return Err(Errno::IO);
        }
        while self.reads == Reads::Strict
            && let Err(error) = self.pages.confirm()
        {
            self.pause_before_retry(Some(id), error)?;
        }
        self.require_lease()?;
        if let Some(path) = self.local(id) {
            let bytes = local::read(&path, offset, length)?;
            return Ok(Read { bytes, is_scan: false, upcoming: Vec::new() });
        }
        let range = |tree: &Tree| -> Result<(u64, u64, u64), Errno> {
            let size = tree.size(id)?;
            let length = size.saturating_sub(offset).min(length as u64);
            let first = offset / BLOCK_BYTES as u64;
            let behind = offset.saturating_add(length).div_ceil(BLOCK_BYTES as u64);
            Ok((length, first, behind.saturating_sub(first)))
        };
        let pages = |tree: &Tree| {
            let (_, first, count) = range(tree)?;
            tree.pages_of(id, first, count)
        };
        let wanted = |tree: &Tree| Ok(Vec::from_iter(pages(tree)?.into_iter().flatten()));
        // A short run may be sequential by chance, so read-ahead grows with its length.
        let run =
            if offset == 0 { Some(AHEAD_BLOCKS) } else { self.lock().next.pop(&(id, offset)) };
        let run = run.unwrap_or_default();
        // A large request is the kernel's own read-ahead.
        let ahead_count = |count| run.saturating_mul(4).min(AHEAD_BLOCKS.saturating_sub(count));
        let ahead = |tree: &Tree| {
            let (_, first, count) = range(tree).unwrap_or_default();
            let pages = tree.pages_of(id, first.saturating_add(count), ahead_count(count));
            pages.unwrap_or_default().into_iter().flatten().collect()
        };
        self.with_blocks(Some(id), ahead, wanted, |state, blocks| {
            let (length, first, count) = range(&state.tree)?;
            let (behind, is_scan) = (first + count, offset > 0 && run >= SCAN_BLOCKS);
            state.next.put((id, offset.saturating_add(length)), run.saturating_add(count));
            // A server that reads the mirror itself returns at the first block that is not there.
            let direct = self.publish_around(state, id, first..behind, ahead_count(count));
            if direct > 0 {
                state.next.put((id, (behind + direct) * BLOCK_BYTES as u64), run + count + direct);
            }
            if let Some(mirror) = self.mirror().filter(|_| !is_scan) {
                wanted(&state.tree)?.into_iter().for_each(|page| _ = mirror.touch(page));
            }
            let mut bytes = Vec::with_capacity(usize::try_from(length).unwrap_or_default());
            for (block, page) in (first..).zip(pages(&state.tree)?) {
                let (from, to) = part(block, offset, length);
                match page.and_then(|page| blocks.get(&page)) {
                    Some(block) => bytes.extend_from_slice(block.get(from..to).unwrap_or_default()),
                    None => bytes.resize(bytes.len().saturating_add(to.saturating_sub(from)), 0),
                }
            }
            let enters_span = first.next_multiple_of(SPAN_BLOCKS) < behind;
            let is_long_scan = is_scan && run >= AHEAD_BLOCKS && state.relations.contains(id);
            let upcoming = (is_long_scan && enters_span).then(|| self.upcoming(state, id, behind));
            let is_scan = is_scan || count > SCAN_BLOCKS;
            Ok(Read { bytes, is_scan, upcoming: upcoming.unwrap_or_default() })
        })
    }

    /// Returns the pages of a file, from block `first` on, that no cache has and no thread fetches.
    fn upcoming(&self, state: &mut State, file: PageId, first: u64) -> Vec<PageId> {
        let count = BACKGROUND_BLOCKS.min(state.cache.blocks() / 8);
        let count = ((first + count) / SPAN_BLOCKS * SPAN_BLOCKS).saturating_sub(first);
        let pages = state.tree.pages_of(file, first, count).unwrap_or_default();
        let pages = pages.into_iter().flatten().filter(|page| !self.is_mirrored(*page));
        pages.filter(|it| !state.cache.is_being_read(*it) && state.block(*it).is_none()).collect()
    }

    /// Brings `pages` into the mirror, or else into the cache. A page that cannot be read is
    /// reported when a process needs it.
    pub(crate) fn fetch_pages(&self, pages: &[PageId]) {
        let _ = self.with_blocks(None, |_| Vec::new(), |_| Ok(pages.to_vec()), |_, _| Ok(()));
    }

    /// Changes the cache's capacity, and frees the least recently used blocks beyond it.
    pub fn resize_cache(&self, bytes: usize) {
        let mut state = self.lock();
        state.cache.settle(self.journal.durable());
        state.cache.resize(bytes);
    }

    /// Returns the cache's capacity in blocks, excluding blocks that are not yet durable.
    pub fn cache_blocks(&self) -> u64 {
        self.lock().cache.blocks()
    }

    /// Prefetches blocks, each given by a file's path from the root and a block number. Blocks that
    /// cannot be fetched are skipped.
    pub fn prefetch(&self, wanted: &[(String, u64)]) {
        // The read that needs these blocks reports any error.
        let _ = self.try_prefetch(wanted);
    }

    /// Prefetches as [`Self::prefetch`] does, and also loads the mirrored blocks from their disk.
    /// Nothing limits those reads, so they are for a server that does not commit yet.
    pub fn prefetch_into_memory(&self, wanted: &[(String, u64)]) {
        if let Some(mirror) = self.mirror() {
            let pages = pages_at(&self.lock().tree, wanted);
            mirror.prefetch(pages.into_iter());
        }
        self.prefetch(wanted);
    }

    /// Prefetches as [`Self::prefetch`] does. Returns whether all blocks that exist were fetched.
    #[must_use]
    pub fn try_prefetch(&self, wanted: &[(String, u64)]) -> bool {
        let missing = |tree: &Tree| {
            let mut pages = pages_at(tree, wanted);
            pages.retain(|page| !self.mirror().is_some_and(|it| it.touch(*page)));
            Ok(Vec::from_iter(pages))
        };
        // A server then needs no request for them.
        let publish = |state: &mut State, _: &Blocks| {
            let is_run =
                |one: &(String, u64), next: &(String, u64)| one.1 + 1 == next.1 && one.0 == next.0;
            for run in wanted.chunk_by(is_run) {
                let Some((path, first)) = run.first() else { continue };
                let Ok(file) = state.tree.resolve(path) else { continue };
                self.publish(state, file, *first..first + run.len() as u64);
            }
            Ok(())
        };
        self.with_blocks(None, |_| Vec::new(), missing, publish).is_ok()
    }

    /// Evicts the durable blocks of a file, so that the next read goes to the volume.
    pub fn evict(&self, id: PageId) {
        let _ = self.ship(Some(id));
        let mut state = self.lock();
        let _ = self.flush(&mut state);
        state.cache.settle(self.journal.durable());
        let size = state.tree.show(id).map_or(0, |shown| shown.attributes.size);
        let pages = state.tree.pages_of(id, 0, size.div_ceil(BLOCK_BYTES as u64));
        pages.into_iter().flatten().flatten().for_each(|page| state.cache.evict(page));
    }
}
