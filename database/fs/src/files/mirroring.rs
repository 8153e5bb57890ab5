//! Keeps the [mirror](crate::mirror) of a file system equal to its relation files.

use std::io;
use std::ops::Range;
use std::os::fd::OwnedFd;

use quorate_core::id::PageId;
use quorate_preload::index::{SPAN_BLOCKS, USAGE_BLOCKS};

use super::deferring::DeferredBlock;
use super::{Files, State, relations};
use crate::layout::BLOCK_BYTES;
use crate::mirror::{Mirror, Stamp, Unwritten};
use crate::pages::Pages;

const BLOCK: u64 = BLOCK_BYTES as u64;

/// How many of the ranges that servers have used are looked up under one hold of the lock.
const USED_AT_ONCE: usize = 1024;

/// How many pages are fetched at once to fill the mirror.
const FILLED_AT_ONCE: usize = 512;

impl<P: Pages> Files<P> {
    /// Keeps relation pages in `mirror` from now on. No write may be in flight.
    pub fn attach_mirror(&self, mirror: Mirror) {
        let _ = self.mirror.set(mirror);
    }

    /// Returns the mirror.
    pub fn mirror(&self) -> Option<&Mirror> {
        self.mirror.get()
    }

    /// Returns the descriptors with which a server reads the mirror, if there is one. `device` has
    /// the major and the minor number of this mount.
    ///
    /// # Errors
    /// If the index cannot be created.
    pub fn share_mirror(&self, (major, minor): (u32, u32)) -> io::Result<Option<[OwnedFd; 2]>> {
        let device = u64::from(major) << 32 | u64::from(minor);
        self.mirror().map(|mirror| mirror.share(device)).transpose()
    }

    /// Reports what servers have read directly to the gates, and to the mirror's clock. Then
    /// [maintains](Mirror::maintain) the mirror.
    pub fn maintain_mirror(&self) {
        let Some(mirror) = self.mirror() else { return };
        for used in mirror.take_used().chunks(USED_AT_ONCE) {
            let state = self.lock();
            let pages = used.iter().flat_map(|(file, block)| state.tree.pages_of(*file, *block, 1));
            pages.flatten().flatten().for_each(|page| _ = mirror.touch(page));
            drop(state);
            let _ = self.admit(|gate| {
                for (file, block) in used {
                    gate.after_read(*file, block * BLOCK..(block + USAGE_BLOCKS) * BLOCK, false);
                }
                Ok(())
            });
        }
        mirror.maintain();
    }

    /// Fetches the relation files into the mirror, the smallest first, until that is full or the
    /// time `is_over`.
    pub fn fill_mirror(&self, is_over: &dyn Fn() -> bool) {
        let Some(mirror) = self.mirror() else { return };
        let mut files = relations::all(&self.lock().tree);
        files.sort_unstable();
        let spans = files.into_iter().flat_map(|(size, file)| {
            (0..size.div_ceil(SPAN_BLOCKS * BLOCK)).map(move |span| (file, span * SPAN_BLOCKS))
        });
        let pages = spans.flat_map(|(file, first)| {
            self.lock().tree.pages_of(file, first, SPAN_BLOCKS).unwrap_or_default()
        });
        let mut missing = pages.flatten().filter(|page| !mirror.contains(*page)).peekable();
        while !mirror.is_full() && !is_over() && missing.peek().is_some() {
            self.fetch_pages(&Vec::from_iter(missing.by_ref().take(FILLED_AT_ONCE)));
        }
    }

    /// Writes the mirror's manifest, unless its earlier one is not confirmed yet. `durable` returns
    /// a point that is durable, and not below any write that has completed.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn save_mirror(&self, durable: impl FnOnce() -> Stamp) -> io::Result<()> {
        let Some(mirror) = self.mirror() else { return Ok(()) };
        let mut state = self.lock();
        // After a failure, some changes are in the tree alone.
        if self.failed().is_some() {
            return Ok(());
        }
        state.cache.settle(self.journal.durable());
        // A deferred page is not in the mirror.
        let (stamp, chunks) = (durable(), mirror.list(state.cache.unsettled()));
        drop(state);
        chunks.map_or(Ok(()), |chunks| mirror.save(stamp, chunks))
    }

    /// Enters the blocks that have just been shipped. The caller writes them to the mirror's file
    /// after it has released the lock.
    pub(super) fn mirror_shipped(
        &self,
        state: &mut State,
        mut shipped: Vec<(PageId, DeferredBlock)>,
    ) -> Unwritten {
        let mut unwritten = Unwritten::default();
        let Some(mirror) = self.mirror() else { return unwritten };
        shipped.retain(|(page, it)| mirror.insert(*page, &it.contents, &mut unwritten));
        shipped.iter().for_each(|(page, _)| state.cache.evict(*page));
        let is_run = |(_, one): &(_, DeferredBlock), (_, next): &(_, DeferredBlock)| {
            (one.file, one.number + 1) == (next.file, next.number)
        };
        for run in shipped.chunk_by(is_run) {
            let Some((_, DeferredBlock { file, number, .. })) = run.first() else { continue };
            self.publish(state, *file, *number..number + run.len() as u64);
        }
        unwritten
    }

    /// Publishes the spans of the `blocks` that a server has had to ask for, and so many blocks
    /// `ahead`. Returns how many after `blocks` it can now read without a gap.
    pub(super) fn publish_around(
        &self,
        state: &State,
        file: PageId,
        blocks: Range<u64>,
        ahead: u64,
    ) -> u64 {
        let first = blocks.start / SPAN_BLOCKS * SPAN_BLOCKS;
        let end = (blocks.end + ahead).next_multiple_of(SPAN_BLOCKS);
        let published = (first..).zip(self.publish(state, file, first..end));
        let following = published.skip_while(|(block, _)| *block < blocks.end);
        following.take_while(|(_, is_published)| *is_published).count() as u64
    }

    /// Lets servers read those `blocks` of a relation `file` directly that are in the mirror.
    /// Returns for each whether they can.
    pub(super) fn publish(&self, state: &State, file: PageId, blocks: Range<u64>) -> Vec<bool> {
        let Some(mirror) = self.mirror().filter(|_| state.relations.contains(file)) else {
            return Vec::new();
        };
        // A read of an incomplete block is short.
        let end = state.tree.size(file).map_or(0, |size| size / BLOCK).min(blocks.end);
        let pages = state.tree.pages_of(file, blocks.start, end.saturating_sub(blocks.start));
        mirror.publish(file, blocks.start, &pages.unwrap_or_default())
    }
}
