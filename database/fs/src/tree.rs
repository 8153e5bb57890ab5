//! The file system's metadata: names, attributes and block maps.
//!
//! All of it is in memory. Each operation yields the pages it changed, which must be written as one
//! mini-transaction. This module has no I/O and no clock.

use std::collections::{BTreeMap, HashMap};

use quorate_core::id::PageId;
use rustix::io::Errno;

use crate::blocks::BlockMap;
use crate::directory::Directory;
use crate::layout::{
    self, Attributes, Blocks, Kind, LayoutError, ROOT, Run, SUPERBLOCK, StoredEntry, StoredInode,
    Time, Times,
};
use crate::space::{Extent, Space};

mod contents;
mod names;
mod xattrs;

pub use contents::{Setting, Written};
pub use names::New;
pub use xattrs::Xattrs;

/// The maximum number of pages reserved at once for a growing file, to keep it contiguous.
const WINDOW_PAGES_MAX: u64 = 1024;

/// Pages to be written together.
#[derive(Clone, Debug, Default)]
pub struct Changes {
    pages: Vec<(PageId, Vec<u8>)>,
}

impl Changes {
    /// Adds a page, replacing any earlier version of it.
    pub fn put(&mut self, page: PageId, bytes: Vec<u8>) {
        match self.pages.iter_mut().find(|(other, _)| *other == page) {
            Some((_, before)) => *before = bytes,
            None => self.pages.push((page, bytes)),
        }
    }

    /// Returns the pages.
    #[must_use]
    pub fn into_pages(self) -> Vec<(PageId, Vec<u8>)> {
        self.pages
    }

    /// Returns whether nothing is to be written.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.pages.is_empty()
    }
}

/// The owner of an inode.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Ownership {
    /// The user.
    pub user: u32,
    /// The group.
    pub group: u32,
}

/// The metadata of all files in a volume.
#[derive(Debug)]
pub struct Tree {
    inodes: HashMap<PageId, Inode>,
    pub(crate) space: Space,
}

#[derive(Debug)]
struct Inode {
    kind: Kind,
    attributes: Attributes,
    blocks: BlockMap,
    target: Vec<u8>,
    directory: Option<Directory>,
    /// The directory in which it was most recently linked.
    home: PageId,
    /// The kernel's lookup count.
    lookups: u64,
    /// Free pages reserved for its next blocks.
    window: Extent,
    /// Whether its times have changed since it was written.
    is_stale: bool,
    /// Whether its last link has been removed.
    is_removed: bool,
}

impl Inode {
    fn new(kind: Kind, attributes: Attributes, home: PageId) -> Self {
        let directory = (kind == Kind::Directory).then(|| Directory::new(home));
        let (blocks, target, window) = (BlockMap::default(), Vec::new(), Extent::default());
        Self {
            kind,
            attributes,
            blocks,
            target,
            directory,
            home,
            lookups: 0,
            window,
            is_stale: false,
            is_removed: false,
        }
    }

    fn stored(&self) -> StoredInode {
        StoredInode {
            kind: self.kind,
            attributes: self.attributes,
            blocks: self.blocks.stored(),
            target: self.target.clone(),
        }
    }
}

/// The metadata of an inode, as `stat` reports it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct InodeStat {
    /// Its number.
    pub inode: PageId,
    /// Its type.
    pub kind: Kind,
    /// Its attributes. A directory's link count and size are computed.
    pub attributes: Attributes,
    /// The number of allocated blocks.
    pub blocks: u64,
}

/// A function that reads a batch of pages, and returns `None` if that fails.
pub type Reading<'a> = &'a mut dyn FnMut(&[PageId]) -> Option<Vec<Vec<u8>>>;

/// An error in loading the metadata.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum LoadError {
    /// The volume holds no file system, or a damaged one.
    #[error(transparent)]
    Layout(#[from] LayoutError),
    /// Pages can't be read.
    #[error("cannot read the file system's metadata from the volume")]
    Unread,
}

const fn damaged(page: PageId, problem: &'static str) -> LoadError {
    LoadError::Layout(LayoutError::Damaged { page, problem })
}

impl Tree {
    /// Creates an empty tree for a volume of `pages` pages. Returns it with the pages to write.
    #[must_use]
    pub fn format(pages: u64, owner: Ownership, now: Time) -> (Self, Changes) {
        let mut space = Space::new(pages);
        for page in [SUPERBLOCK, ROOT] {
            space.claim(Extent { start: page.get(), count: 1 });
        }
        let times = Times { accessed: now, modified: now, changed: now };
        let Ownership { user, group } = owner;
        let attributes = Attributes { mode: 0o700, user, group, times, ..Attributes::default() };
        let root = Inode::new(Kind::Directory, attributes, ROOT);
        let mut tree = Self { inodes: HashMap::from([(ROOT, root)]), space };
        let mut changes = Changes::default();
        changes.put(SUPERBLOCK, layout::superblock());
        tree.save(ROOT, &mut changes);
        (tree, changes)
    }

    /// Reads the tree of a volume of `pages` pages, level by level. Returns `None` if the volume is
    /// not formatted.
    ///
    /// # Errors
    /// Returns [`LoadError`] if the volume holds something else, or an inconsistent file system.
    pub fn load(pages: u64, read: Reading<'_>) -> Result<Option<Self>, LoadError> {
        let superblock = read(&[SUPERBLOCK]).and_then(|mut all| all.pop());
        if !layout::is_formatted(&superblock.ok_or(LoadError::Unread)?)? {
            return Ok(None);
        }
        let mut space = Space::new(pages);
        let is_free = space.claim(Extent { start: SUPERBLOCK.get(), count: 1 });
        debug_assert!(is_free, "no page is allocated yet");
        let mut tree = Self { inodes: HashMap::new(), space };
        let mut found = BTreeMap::from([(ROOT, ROOT)]);
        while !found.is_empty() {
            found = tree.load_level(&found, read)?;
        }
        tree.count_names()?;
        Ok(Some(tree))
    }

    /// Returns whether the root directory of a volume has an entry `name`, and reads nothing else.
    ///
    /// # Errors
    /// Returns [`LoadError`] if that directory cannot be read.
    pub fn has_root_entry(pages: u64, read: Reading<'_>, name: &str) -> Result<bool, LoadError> {
        let mut tree = Self { inodes: HashMap::new(), space: Space::new(pages) };
        tree.load_level(&BTreeMap::from([(ROOT, ROOT)]), read)?;
        Ok(tree.find(ROOT, name.as_bytes()).is_ok())
    }

    /// Checks each inode's link count against the directory entries, and counts subdirectories.
    fn count_names(&mut self) -> Result<(), LoadError> {
        let mut names: HashMap<PageId, u32> = HashMap::new();
        for directory in self.inodes.values().filter_map(|inode| inode.directory.as_ref()) {
            for inode in directory.inodes() {
                let count = names.entry(inode).or_default();
                *count = count.saturating_add(1);
            }
        }
        let mut directories: HashMap<PageId, u32> = HashMap::new();
        for (page, inode) in &self.inodes {
            let expected = match inode.kind {
                Kind::Directory if *page == ROOT => 0,
                Kind::Directory => {
                    let count = directories.entry(inode.home).or_default();
                    *count = count.saturating_add(1);
                    1
                }
                Kind::File | Kind::Pipe | Kind::Socket | Kind::Symlink => inode.attributes.links,
            };
            if names.get(page).copied().unwrap_or_default() != expected {
                return Err(damaged(
                    *page,
                    "the inode's link count does not match its directory \
                    entries",
                ));
            }
        }
        for (page, count) in directories {
            if let Some(directory) =
                self.inodes.get_mut(&page).and_then(|inode| inode.directory.as_mut())
            {
                directory.directories = count;
            }
        }
        Ok(())
    }

    /// Reads the inodes of one level, each with the directory that names it, and returns those of
    /// the next.
    fn load_level(
        &mut self,
        found: &BTreeMap<PageId, PageId>,
        read: Reading<'_>,
    ) -> Result<BTreeMap<PageId, PageId>, LoadError> {
        let pages: Vec<PageId> = found.keys().copied().collect();
        let bytes = read(&pages).ok_or(LoadError::Unread)?;
        let mut directories = Vec::new();
        for ((page, home), bytes) in found.iter().zip(bytes) {
            let stored: StoredInode = layout::decode(*page, &bytes)?;
            let mut inode = Inode::new(stored.kind, stored.attributes, *home);
            inode.target = stored.target;
            inode.blocks = match stored.blocks {
                Blocks::Here(runs) => BlockMap::here(runs),
                Blocks::Elsewhere(leaves) => {
                    let bytes = read(&leaves).ok_or(LoadError::Unread)?;
                    let runs = leaves.iter().zip(bytes).map(|(leaf, bytes)| {
                        Ok((*leaf, layout::decode::<Vec<Run>>(*leaf, &bytes)?))
                    });
                    BlockMap::elsewhere(runs.collect::<Result<Vec<_>, LayoutError>>()?)
                }
            };
            if !inode.blocks.is_sound() {
                return Err(damaged(*page, "the inode's block map is unordered or too large"));
            }
            let own = Extent { start: page.get(), count: 1 };
            for extent in inode.blocks.pages().chain([own]) {
                if !self.space.claim(extent) {
                    return Err(damaged(
                        *page,
                        "the inode uses a page that is already in use or \
                        outside the volume",
                    ));
                }
            }
            if inode.kind == Kind::Directory {
                directories.push(*page);
            }
            self.inodes.insert(*page, inode);
        }
        let mut next = BTreeMap::new();
        for page in directories {
            self.load_entries(page, read, &mut next)?;
        }
        Ok(next)
    }

    /// Reads the entries of a directory, and adds what hasn't been read yet to `next`.
    fn load_entries(
        &mut self,
        page: PageId,
        read: Reading<'_>,
        next: &mut BTreeMap<PageId, PageId>,
    ) -> Result<(), LoadError> {
        let Some(inode) = self.inodes.get(&page) else { return Ok(()) };
        let blocks = (0..inode.blocks.count()).map(|block| inode.blocks.page_of(block));
        let blocks: Option<Vec<PageId>> = blocks.collect();
        let blocks = blocks.ok_or(damaged(page, "a directory has a hole"))?;
        let bytes = read(&blocks).ok_or(LoadError::Unread)?;
        let mut found = Vec::new();
        let Some(directory) = self.inodes.get_mut(&page).and_then(|inode| inode.directory.as_mut())
        else {
            return Ok(());
        };
        for (block, bytes) in blocks.iter().zip(bytes) {
            let entries: Vec<StoredEntry> = layout::decode(*block, &bytes)?;
            found.extend(entries.iter().map(|entry| entry.inode));
            if !directory.load(entries) {
                return Err(damaged(*block, "a directory entry has a duplicate or invalid name"));
            }
        }
        for inode in found {
            // Skip additional hard links to a file that is already loaded.
            if !self.inodes.contains_key(&inode) {
                next.entry(inode).or_insert(page);
            }
        }
        Ok(())
    }

    /// Returns the number of free pages.
    #[must_use]
    pub const fn free(&self) -> u64 {
        self.space.free()
    }

    /// Returns the pages that are in use or reserved for a growing file.
    #[must_use]
    pub fn used(&self) -> Vec<Extent> {
        self.space.used().collect()
    }

    /// Returns the number of pages that the volume has now.
    #[must_use]
    pub const fn pages(&self) -> u64 {
        self.space.end()
    }

    /// Returns the number of inodes.
    #[must_use]
    pub fn files(&self) -> u64 {
        self.inodes.len() as u64
    }

    /// Extends the free space after the volume has grown to `pages` pages.
    pub fn grow(&mut self, pages: u64) {
        self.space.grow(pages);
    }

    fn get(&self, inode: PageId) -> Result<&Inode, Errno> {
        self.inodes.get(&inode).ok_or(Errno::STALE)
    }

    fn get_mut(&mut self, inode: PageId) -> Result<&mut Inode, Errno> {
        self.inodes.get_mut(&inode).ok_or(Errno::STALE)
    }

    fn directory(&self, inode: PageId) -> Result<&Directory, Errno> {
        self.get(inode)?.directory.as_ref().ok_or(Errno::NOTDIR)
    }

    fn directory_mut(&mut self, inode: PageId) -> Result<&mut Directory, Errno> {
        self.get_mut(inode)?.directory.as_mut().ok_or(Errno::NOTDIR)
    }

    /// Returns the metadata of an inode.
    ///
    /// # Errors
    /// `ESTALE` if there is none.
    pub fn show(&self, id: PageId) -> Result<InodeStat, Errno> {
        let inode = self.get(id)?;
        let mut attributes = inode.attributes;
        if let Some(directory) = &inode.directory {
            let links = directory.directories.saturating_add(2);
            attributes.links = if inode.is_removed { 0 } else { links };
            attributes.size = inode.blocks.count().saturating_mul(layout::BLOCK_BYTES as u64);
        }
        Ok(InodeStat { inode: id, kind: inode.kind, attributes, blocks: inode.blocks.count() })
    }

    /// Returns the size of a file, without counting its blocks as [`Self::show`] does.
    pub(crate) fn size(&self, id: PageId) -> Result<u64, Errno> {
        Ok(self.get(id)?.attributes.size)
    }

    /// Increments the kernel's lookup count of an inode, and returns its metadata.
    ///
    /// # Errors
    /// `ESTALE` if there is none.
    pub fn remember(&mut self, id: PageId) -> Result<InodeStat, Errno> {
        let inode = self.get_mut(id)?;
        inode.lookups = inode.lookups.saturating_add(1);
        self.show(id)
    }

    pub(crate) fn regular_files(&self) -> impl Iterator<Item = PageId> {
        self.inodes.iter().filter(|(_, inode)| inode.kind == Kind::File).map(|(id, _)| *id)
    }

    /// Returns the files that the kernel has looked up.
    pub(crate) fn remembered_files(&self) -> Vec<PageId> {
        let is_known = |inode: &Inode| inode.kind == Kind::File && inode.lookups > 0;
        self.inodes.iter().filter(|(_, inode)| is_known(inode)).map(|(id, _)| *id).collect()
    }

    /// Subtracts `count` from the kernel's lookup count of an inode. An unlinked inode is freed
    /// when the count reaches zero.
    pub fn forget(&mut self, id: PageId, count: u64) {
        if let Ok(inode) = self.get_mut(id) {
            inode.lookups = inode.lookups.saturating_sub(count);
        }
        self.collect(id);
    }

    /// Frees the pages of an inode if it is unlinked and the kernel has forgotten it.
    fn collect(&mut self, id: PageId) {
        let is_gone = |inode: &Inode| inode.lookups == 0 && inode.is_removed;
        if self.inodes.get(&id).is_some_and(is_gone)
            && let Some(inode) = self.inodes.remove(&id)
        {
            let own = Extent { start: id.get(), count: 1 };
            inode.blocks.pages().chain([own]).for_each(|extent| self.space.release(extent));
            self.space.give(inode.window);
        }
    }

    /// Adds an inode and its changed leaves to `changes`.
    pub(crate) fn save(&mut self, id: PageId, changes: &mut Changes) {
        let Some(inode) = self.inodes.get_mut(&id) else { return };
        let bytes = layout::encode(&inode.stored());
        assert!(bytes.is_some(), "an inode has room in its page");
        changes.put(id, bytes.unwrap_or_default());
        for (leaf, runs) in inode.blocks.take_changed() {
            let bytes = layout::encode(runs);
            assert!(bytes.is_some(), "a leaf has room in its page");
            changes.put(leaf, bytes.unwrap_or_default());
        }
        inode.is_stale = false;
    }

    /// Allocates a page for an inode, close to its directory.
    fn take_page(&mut self, near: PageId) -> Result<PageId, Errno> {
        let taken = self.take(near.get(), 1)?;
        Ok(PageId::new(taken.start))
    }

    fn take(&mut self, near: u64, count: u64) -> Result<Extent, Errno> {
        if let Some(taken) = self.space.take(near, count) {
            return Ok(taken);
        }
        // Out of space: release the reservations of all files.
        for inode in self.inodes.values_mut() {
            self.space.give(std::mem::take(&mut inode.window));
        }
        self.space.take(near, count).ok_or(Errno::NOSPC)
    }

    /// Allocates pages for `count` unallocated blocks, from `block` on.
    fn allocate(&mut self, id: PageId, block: u64, count: u64) -> Result<(), Errno> {
        let inode = self.get_mut(id)?;
        let held = inode.blocks.count();
        let near = inode.blocks.page_behind(block).unwrap_or(id.get().saturating_add(1));
        let mut window = std::mem::take(&mut inode.window);
        let mut taken = Vec::new();
        let outcome = self.take_blocks(near, count, held, &mut window, &mut taken);
        let spare = outcome.and_then(|()| self.take_spare(id, block, taken.len()));
        let inode = self.get_mut(id)?;
        inode.window = window;
        let mut spare = match spare {
            Ok(spare) => spare,
            Err(error) => {
                taken.into_iter().for_each(|extent| self.space.give(extent));
                return Err(error);
            }
        };
        let mut block = block;
        for Extent { start, count } in taken {
            inode.blocks.add(Run { block, page: PageId::new(start), count }, &mut spare);
            block = block.saturating_add(count);
        }
        self.give_pages(spare);
        Ok(())
    }

    /// Allocates `count` pages for an inode that has `held`, from its reservation first.
    fn take_blocks(
        &mut self,
        mut near: u64,
        count: u64,
        held: u64,
        window: &mut Extent,
        taken: &mut Vec<Extent>,
    ) -> Result<(), Errno> {
        let mut left = count;
        while left > 0 {
            if window.count == 0 {
                *window = self.take(near, left.max(held.min(WINDOW_PAGES_MAX)))?;
            }
            let (extent, rest) = window.cut(left);
            (near, *window) = (extent.end(), rest);
            left = left.saturating_sub(extent.count);
            taken.push(extent);
        }
        Ok(())
    }

    /// Takes the pages that the leaves of an inode may need for `runs` more runs.
    fn take_spare(&mut self, id: PageId, block: u64, runs: usize) -> Result<Vec<PageId>, Errno> {
        let count = self.get(id)?.blocks.spare(block, runs).ok_or(Errno::FBIG)?;
        let mut spare = Vec::new();
        while spare.len() < count {
            match self.take_page(id) {
                Ok(page) => spare.push(page),
                Err(error) => {
                    self.give_pages(spare);
                    return Err(error);
                }
            }
        }
        Ok(spare)
    }

    fn give_pages(&mut self, pages: Vec<PageId>) {
        for page in pages {
            self.space.give(Extent { start: page.get(), count: 1 });
        }
    }
}
