//! Writes and truncates files.

use std::os::unix::fs::FileExt;
use std::sync::Arc;

use quorate_core::id::PageId;
use rustix::io::Errno;

use super::{Files, LOG_DIRECTORY, State, WRITE_BYTES_MAX, now, part, patch, trimmed};
use crate::cache::{Block, zeros};
use crate::layout::BLOCK_BYTES;
use crate::pages::Pages;
use crate::tree::{Changes, Tree, Written};

impl<P: Pages> Files<P> {
    /// Writes bytes to a file in one mini-transaction, and returns the number written. The write is
    /// short if it exceeds [`WRITE_BYTES_MAX`] or the volume runs out of space.
    ///
    /// # Errors
    /// As [`Tree::reserve`], and `EIO` if the volume can no longer be written.
    pub fn write(&self, id: PageId, offset: u64, bytes: &[u8]) -> Result<usize, Errno> {
        let bytes = bytes.get(..WRITE_BYTES_MAX).unwrap_or(bytes);
        if bytes.is_empty() {
            return Ok(0);
        }
        if let Some(path) = self.local(id) {
            return self.change_local(id, &path, |file| file.write_at(bytes, offset));
        }
        self.ship_before_write(id)?;
        self.journal.wait_until_not_full().map_err(|_| Errno::IO)?;
        let length = bytes.len() as u64;
        let first = offset / BLOCK_BYTES as u64;
        let last = offset.saturating_add(length).saturating_sub(1) / BLOCK_BYTES as u64;
        let is_whole = |block| part(block, offset, length) == (0, BLOCK_BYTES);
        let wanted = |tree: &Tree| {
            let mut pages = Vec::new();
            for block in [first, last].into_iter().filter(|block| !is_whole(*block)) {
                pages.extend(tree.pages_of(id, block, 1)?.into_iter().flatten());
            }
            Ok(pages)
        };
        self.with_room(|| {
            self.with_blocks(
                Some(id),
                |_| Vec::new(),
                wanted,
                |state, before| {
                    let (written, has_grown) =
                        state.tree.reserve(id, (offset, length), true, now())?;
                    let mut blocks = Vec::with_capacity(written.len());
                    let mut rest = bytes;
                    for written @ Written { block, page, is_new } in written {
                        let (from, to) = part(block, offset, length);
                        let (own, others) = rest.split_at(to.saturating_sub(from).min(rest.len()));
                        rest = others;
                        let image = if own.len() == BLOCK_BYTES {
                            Block::from(own)
                        } else {
                            let before = before.get(&page).filter(|_| !is_new);
                            patch(&before.map_or_else(zeros, Arc::clone), from, own)
                        };
                        blocks.push((written, image));
                    }
                    self.submit_blocks(state, id, has_grown, &blocks)?;
                    Ok(bytes.len().saturating_sub(rest.len()))
                },
            )
        })
    }

    /// Truncates or extends a file.
    ///
    /// # Errors
    /// As [`Tree::resize`], and `EIO` if the volume can no longer be written.
    pub fn resize(&self, id: PageId, size: u64) -> Result<(), Errno> {
        if let Some(path) = self.local(id) {
            return self.change_local(id, &path, |file| file.set_len(size));
        }
        let last = size / BLOCK_BYTES as u64;
        let (_, kept) = part(last, 0, size);
        let page = |tree: &Tree| -> Result<Option<PageId>, Errno> {
            let is_cut = kept > 0 && size < tree.show(id)?.attributes.size;
            Ok(if is_cut { tree.pages_of(id, last, 1)?.into_iter().flatten().next() } else { None })
        };
        let wanted = |tree: &Tree| Ok(page(tree)?.into_iter().collect());
        self.with_room(|| {
            self.with_blocks(
                Some(id),
                |_| Vec::new(),
                wanted,
                |state, before| {
                    let page = page(&state.tree)?;
                    let mut changes = Changes::default();
                    state.tree.resize(id, size, now(), &mut changes)?;
                    let mut blocks = Vec::new();
                    // Zero the tail, so that it reads as zeros if the file is extended again.
                    if let Some(page) = page
                        && let Some(kept) = before.get(&page).and_then(|block| block.get(..kept))
                    {
                        let image = patch(&zeros(), 0, kept);
                        changes.put(page, trimmed(&image));
                        blocks.push((page, image));
                    }
                    self.submit(state, changes, blocks)
                },
            )
        })
    }

    /// Defers or logs the new contents of `blocks`. If the file `has_grown`, its inode is logged in
    /// one mini-transaction with the new pages.
    pub(super) fn submit_blocks(
        &self,
        state: &mut State,
        id: PageId,
        has_grown: bool,
        blocks: &[(Written, Block)],
    ) -> Result<(), Errno> {
        let defers = self.defers(state, id);
        // A new page is logged empty anyway.
        let is_deferred =
            |(it, block): &&(Written, Block)| defers && !(it.is_new && **block == [0; BLOCK_BYTES]);
        let (deferred, logged): (Vec<_>, Vec<_>) = blocks.iter().partition(is_deferred);
        let mut changes = Changes::default();
        if has_grown {
            state.tree.save(id, &mut changes);
        }
        let new = deferred.iter().filter(|(it, _)| it.is_new);
        new.for_each(|(it, _)| changes.put(it.page, Vec::new()));
        let logged = Vec::from_iter(logged.iter().map(|(it, block)| (it.page, Arc::clone(block))));
        logged.iter().for_each(|(page, block)| changes.put(*page, trimmed(block)));
        if state.tree.is_in(id, LOG_DIRECTORY) {
            self.collect(state, changes, logged)?;
            self.flush_if_idle(state)?;
        } else if has_grown || !logged.is_empty() {
            self.submit(state, changes, logged)?;
        }
        if !deferred.is_empty() {
            self.defer(state, id, &deferred);
        }
        Ok(())
    }
}
