//! Contents and attributes of inodes.

use std::ops::Range;

use quorate_core::id::PageId;
use rustix::io::Errno;

use super::{Changes, Tree};
use crate::layout::{BLOCK_BYTES, Kind, Time};

/// The maximum file size: the largest offset that system calls can express.
const FILE_BYTES_MAX: u64 = i64::MAX as u64;

/// A block that is to be written.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Written {
    /// Its block number in the file.
    pub block: u64,
    /// Its page.
    pub page: PageId,
    /// Whether the block was a hole, which reads as zeros whatever the page contains.
    pub is_new: bool,
}

/// Attributes that are to be set.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Setting {
    /// Permissions.
    pub mode: Option<u16>,
    /// The user.
    pub user: Option<u32>,
    /// The group.
    pub group: Option<u32>,
    /// When it was last read.
    pub accessed: Option<Time>,
    /// When its contents last changed.
    pub modified: Option<Time>,
}

impl Tree {
    /// Returns the pages of `count` blocks of a file from `first` on, with `None` for holes.
    ///
    /// # Errors
    /// `EISDIR` for a directory, `EINVAL` for others that aren't files.
    pub fn pages_of(
        &self,
        id: PageId,
        first: u64,
        count: u64,
    ) -> Result<Vec<Option<PageId>>, Errno> {
        self.check_file(id)?;
        let blocks = &self.get(id)?.blocks;
        Ok((first..first.saturating_add(count)).map(|block| blocks.page_of(block)).collect())
    }

    fn check_file(&self, id: PageId) -> Result<(), Errno> {
        match self.get(id)?.kind {
            Kind::File => Ok(()),
            Kind::Directory => Err(Errno::ISDIR),
            Kind::Pipe | Kind::Socket | Kind::Symlink => Err(Errno::INVAL),
        }
    }

    /// Prepares a write of `length` bytes, at least one, at `offset`, and returns its blocks.
    /// Trailing blocks are omitted if the volume has no space for them. The file keeps its size
    /// unless it `grows`. Also returns whether its inode has to be logged with the blocks.
    ///
    /// # Errors
    /// `EFBIG`, `ENOSPC`, and as [`Tree::pages_of`].
    pub fn reserve(
        &mut self,
        id: PageId,
        (offset, length): (u64, u64),
        grows: bool,
        now: Time,
    ) -> Result<(Vec<Written>, bool), Errno> {
        self.check_file(id)?;
        let end = offset.checked_add(length).filter(|end| *end <= FILE_BYTES_MAX);
        let end = end.ok_or(Errno::FBIG)?;
        let first = offset / BLOCK_BYTES as u64;
        let behind = end.div_ceil(BLOCK_BYTES as u64);
        let before = self.pages_of(id, first, behind.saturating_sub(first))?;
        let mut missing = Ok(());
        let mut block = first;
        for gap in before.chunk_by(|page, next| page.is_some() == next.is_some()) {
            let count = gap.len() as u64;
            if gap.first().is_some_and(Option::is_none) {
                missing = self.allocate(id, block, count);
            }
            if missing.is_err() {
                break;
            }
            block = block.saturating_add(count);
        }
        // If allocation fails, the blocks before the failure are still written.
        if block == first {
            missing?;
        }
        let end = if grows { end.min(block.saturating_mul(BLOCK_BYTES as u64)) } else { 0 };
        let inode = self.get_mut(id)?;
        let is_larger = end > inode.attributes.size;
        inode.attributes.size = inode.attributes.size.max(end);
        inode.attributes.times.modified = now;
        inode.attributes.times.changed = now;
        inode.is_stale = true;
        let written = (first..block).zip(&before).filter_map(|(block, before)| {
            let page = inode.blocks.page_of(block)?;
            Some(Written { block, page, is_new: before.is_none() })
        });
        let written: Vec<Written> = written.collect();
        let has_grown = is_larger || written.iter().any(|written| written.is_new);
        Ok((written, has_grown))
    }

    /// Truncates or extends a file. An extension reads as zeros, provided that the caller has
    /// zeroed the tail of the last block.
    ///
    /// # Errors
    /// `EFBIG`, and as [`Tree::pages_of`].
    pub fn resize(
        &mut self,
        id: PageId,
        size: u64,
        now: Time,
        changes: &mut Changes,
    ) -> Result<(), Errno> {
        self.check_file(id)?;
        if size > FILE_BYTES_MAX {
            return Err(Errno::FBIG);
        }
        let inode = self.get_mut(id)?;
        let freed = inode.blocks.cut(size.div_ceil(BLOCK_BYTES as u64));
        let window = std::mem::take(&mut inode.window);
        inode.attributes.size = size;
        inode.attributes.times.modified = now;
        inode.attributes.times.changed = now;
        freed.into_iter().for_each(|extent| self.space.release(extent));
        self.space.give(window);
        self.save(id, changes);
        Ok(())
    }

    /// Turns `blocks` of a file into a hole.
    pub(crate) fn punch(
        &mut self,
        id: PageId,
        blocks: Range<u64>,
        now: Time,
        changes: &mut Changes,
    ) -> Result<(), Errno> {
        self.check_file(id)?;
        // The hole may split a run in two.
        let mut spare = self.take_spare(id, blocks.start, 1)?;
        let inode = self.get_mut(id)?;
        let freed = inode.blocks.remove(blocks, &mut spare);
        inode.attributes.times.modified = now;
        inode.attributes.times.changed = now;
        freed.into_iter().for_each(|extent| self.space.release(extent));
        self.give_pages(spare);
        self.save(id, changes);
        Ok(())
    }

    /// Sets attributes.
    ///
    /// # Errors
    /// `ESTALE` if there is no such inode.
    pub fn set(
        &mut self,
        id: PageId,
        setting: Setting,
        now: Time,
        changes: &mut Changes,
    ) -> Result<(), Errno> {
        let attributes = &mut self.get_mut(id)?.attributes;
        let Setting { mode, user, group, accessed, modified } = setting;
        attributes.mode = mode.unwrap_or(attributes.mode);
        attributes.user = user.unwrap_or(attributes.user);
        attributes.group = group.unwrap_or(attributes.group);
        attributes.times.accessed = accessed.unwrap_or(attributes.times.accessed);
        attributes.times.modified = modified.unwrap_or(attributes.times.modified);
        attributes.times.changed = now;
        self.save(id, changes);
        Ok(())
    }

    /// Returns what a symbolic link points to.
    ///
    /// # Errors
    /// `EINVAL` if it isn't one.
    pub fn target(&self, id: PageId) -> Result<&[u8], Errno> {
        let inode = self.get(id)?;
        if inode.kind == Kind::Symlink { Ok(&inode.target) } else { Err(Errno::INVAL) }
    }

    /// Adds an inode to `changes` if its timestamps have changed since it was last written.
    pub fn save_times(&mut self, id: PageId, changes: &mut Changes) {
        if self.get(id).is_ok_and(|inode| inode.is_stale && !inode.is_removed) {
            self.save(id, changes);
        }
    }

    /// Returns the inodes whose times have changed since they were written.
    #[must_use]
    pub fn stale(&self) -> Vec<PageId> {
        let stale = self.inodes.iter().filter(|(_, inode)| inode.is_stale && !inode.is_removed);
        stale.map(|(id, _)| *id).collect()
    }
}
