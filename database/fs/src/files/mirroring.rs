//! Keeps the [mirror](crate::mirror) of a file system equal to its relation files.

use std::io;
use std::ops::Range;
use std::os::fd::OwnedFd;

use quorate_core::id::PageId;
use quorate_preload::index::{SPAN_BLOCKS, USAGE_BLOCKS};

use super::{Files, State};
use crate::cache::Block;
use crate::layout::BLOCK_BYTES;
use crate::mirror::{Mirror, Stamp, Unwritten};
use crate::pages::Pages;
use crate::tree::Written;

const BLOCK: u64 = BLOCK_BYTES as u64;

/// How many of the ranges that servers have used are looked up under one hold of the lock.
const USED_AT_ONCE: usize = 1024;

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
            pages.flatten().flatten().for_each(|page| mirror.touch(page));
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
        let unsettled = state.cache.unsettled().chain(state.deferring.writes.pages());
        let (stamp, chunks) = (durable(), mirror.list(unsettled));
        drop(state);
        chunks.map_or(Ok(()), |chunks| mirror.save(stamp, chunks))
    }

    /// Enters the `blocks` that were just written to a relation `file`. The caller writes them
    /// to the mirror's file after it has released the lock.
    pub(super) fn mirror_written(
        &self,
        state: &mut State,
        file: PageId,
        blocks: &[(Written, Block)],
    ) -> Unwritten {
        let mut unwritten = Unwritten::default();
        let Some(mirror) = self.mirror().filter(|_| state.relations.contains(file)) else {
            return unwritten;
        };
        // A relation is extended with zeros, which are overwritten before they are read.
        for (Written { page, .. }, block) in
            blocks.iter().filter(|(_, block)| **block != [0; BLOCK_BYTES])
        {
            if mirror.insert(*page, block, &mut unwritten) {
                state.cache.evict(*page);
            }
        }
        if let Some((first, _)) = blocks.first().filter(|_| !unwritten.is_empty()) {
            self.publish(state, file, first.block..first.block + blocks.len() as u64);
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
    fn publish(&self, state: &State, file: PageId, blocks: Range<u64>) -> Vec<bool> {
        let Some(mirror) = self.mirror().filter(|_| state.relations.contains(file)) else {
            return Vec::new();
        };
        // A read of an incomplete block is short.
        let end = state.tree.size(file).map_or(0, |size| size / BLOCK).min(blocks.end);
        let pages = state.tree.pages_of(file, blocks.start, end.saturating_sub(blocks.start));
        mirror.publish(file, blocks.start, &pages.unwrap_or_default())
    }
}
