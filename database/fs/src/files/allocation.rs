//! Allocates the blocks of a file, punches holes into it, and empties freed pages.

use std::sync::Arc;

use quorate_core::id::PageId;
use rustix::fs::FallocateFlags;
use rustix::io::Errno;

use super::{BATCH_PAGES, Files, now, part, patch, trimmed};
use crate::cache::zeros;
use crate::layout::BLOCK_BYTES;
use crate::pages::Pages;
use crate::space::Extent;
use crate::tree::{Changes, Tree};

const BLOCK: u64 = BLOCK_BYTES as u64;

impl<P: Pages> Files<P> {
    /// Does what `fallocate(2)` does. A large allocation takes several mini-transactions, and stops
    /// with `EINTR` between them once `is_interrupted`.
    ///
    /// # Errors
    /// `EOPNOTSUPP` for modes that move data, and as [`Self::write`].
    pub fn fallocate(
        &self,
        id: PageId,
        (offset, length): (u64, u64),
        mode: FallocateFlags,
        is_interrupted: impl Fn() -> bool,
    ) -> Result<(), Errno> {
        let clears = FallocateFlags::PUNCH_HOLE | FallocateFlags::ZERO_RANGE;
        if !(clears | FallocateFlags::KEEP_SIZE).contains(mode) {
            return Err(Errno::OPNOTSUPP);
        }
        if let Some(path) = self.local(id) {
            let allocate = |file: &_| Ok(rustix::fs::fallocate(file, mode, offset, length)?);
            return self.change_local(id, &path, allocate);
        }
        let end = offset.checked_add(length).ok_or(Errno::FBIG)?;
        let allocates = !mode.contains(FallocateFlags::PUNCH_HOLE);
        if allocates {
            // Refuse at once what would fill the volume and then fail.
            let held = self.show(id)?.blocks;
            let used = self.look(|tree| Ok(tree.pages().saturating_sub(tree.free())))?;
            if (length / BLOCK).saturating_sub(held) > self.pages.count_max().saturating_sub(used) {
                return Err(Errno::NOSPC);
            }
        }
        if mode.intersects(clears) {
            self.punch(id, offset, length)?;
        }
        let grows = !mode.contains(FallocateFlags::KEEP_SIZE);
        let mut at = offset;
        while allocates && at < end {
            if at > offset && is_interrupted() {
                return Err(Errno::INTR);
            }
            let length = (end - at).min(BATCH_PAGES as u64 * BLOCK);
            at = self.with_room(|| self.allocate(id, at, length, grows))?;
        }
        Ok(())
    }

    /// Returns the pages that were freed since the last call.
    pub(crate) fn take_freed(&self) -> Vec<Extent> {
        self.lock().tree.space.take_released()
    }

    /// Empties those of `pages` that are free, and returns their number. Under the lock, that write
    /// follows the change that freed them, and precedes any reuse.
    pub(crate) fn discard(&self, pages: &[PageId]) -> Result<u64, Errno> {
        self.change(|tree, _, changes| {
            let free = pages.iter().filter(|page| tree.space.is_free(**page));
            free.clone().for_each(|page| changes.put(*page, Vec::new()));
            Ok(free.count() as u64)
        })
    }

    /// Allocates the holes in a range. Returns the offset up to which there was room.
    fn allocate(&self, id: PageId, offset: u64, length: u64, grows: bool) -> Result<u64, Errno> {
        let mut state = self.lock();
        let (blocks, has_grown) = state.tree.reserve(id, (offset, length), grows, now())?;
        let end = blocks.last().map_or(u64::MAX, |last| (last.block + 1).saturating_mul(BLOCK));
        // A free page still has the contents of the file that it last belonged to.
        let zeros = zeros();
        let new = blocks.iter().filter(|it| it.is_new).map(|it| (*it, Arc::clone(&zeros)));
        self.submit_blocks(&mut state, id, has_grown, &Vec::from_iter(new))?;
        Ok(end)
    }

    /// Frees the whole blocks in a range and zeroes the rest of it, in one mini-transaction.
    fn punch(&self, id: PageId, offset: u64, length: u64) -> Result<(), Errno> {
        let end = offset.saturating_add(length);
        let edges = |tree: &Tree| -> Result<Vec<(u64, PageId)>, Errno> {
            let mut blocks = vec![offset / BLOCK, end.saturating_sub(1) / BLOCK];
            blocks.dedup();
            blocks.retain(|block| part(*block, offset, length) != (0, BLOCK_BYTES));
            let mut edges = Vec::new();
            for block in blocks {
                edges.extend(
                    tree.pages_of(id, block, 1)?.into_iter().flatten().map(|it| (block, it)),
                );
            }
            Ok(edges)
        };
        let wanted = |tree: &Tree| Ok(edges(tree)?.into_iter().map(|(_, page)| page).collect());
        self.with_room(|| {
            self.with_blocks(
                Some(id),
                |_| Vec::new(),
                wanted,
                |state, before| {
                    let (edges, mut changes) = (edges(&state.tree)?, Changes::default());
                    let whole = offset.div_ceil(BLOCK)..end / BLOCK;
                    state.tree.punch(id, whole, now(), &mut changes)?;
                    let mut blocks = Vec::new();
                    for (block, page) in edges {
                        let Some(before) = before.get(&page) else { continue };
                        let (from, to) = part(block, offset, length);
                        let image = patch(before, from, &vec![0; to - from]);
                        changes.put(page, trimmed(&image));
                        blocks.push((page, image));
                    }
                    self.submit(state, changes, blocks)
                },
            )
        })
    }
}
