//! Recognizes PostgreSQL's relation files, and keeps their pages whole.

use std::collections::HashSet;

use quorate_core::id::PageId;
use rustix::io::Errno;

use super::Files;
use crate::clients;
use crate::layout::{BLOCK_BYTES, Kind};
use crate::pages::Pages;
use crate::tree::{InodeStat, Tree};

/// The files that get special treatment. A file's first such name applies permanently.
#[derive(Debug, Default)]
pub(super) struct Relations {
    has_standard_pages: bool,
    files: HashSet<PageId>,
    /// The relation cache's init files, which every new backend reads. The kernel caches them. A
    /// failed write may leave that cache ahead of the volume, but a restart removes them.
    init_files: HashSet<PageId>,
}

impl Relations {
    pub(super) fn contains(&self, file: PageId) -> bool {
        self.files.contains(&file)
    }

    /// Returns whether `file` is a relation, each of whose pages is one page of the volume.
    pub(super) fn has_whole_pages(&self, file: PageId) -> bool {
        self.has_standard_pages && self.contains(file)
    }

    /// Forgets a file that no longer exists.
    pub(super) fn remove(&mut self, file: PageId) {
        self.files.remove(&file);
        self.init_files.remove(&file);
    }

    /// Classifies a `file` by its `name` in the directory `parent`.
    pub(super) fn add(&mut self, tree: &Tree, file: PageId, parent: PageId, name: &[u8]) {
        let set = match name {
            _ if is_relation_name(name) => &mut self.files,
            _ if name.starts_with(b"pg_internal.init") => &mut self.init_files,
            _ => return,
        };
        set.extend(data_directory(tree, parent).map(|_| file));
    }
}

/// Returns whether `name` is a file number, optionally with a fork and a segment number
/// (PostgreSQL manual, "Database File Layout").
pub fn is_relation_name(name: &[u8]) -> bool {
    let is_number = |part: &[u8]| !part.is_empty() && part.iter().all(u8::is_ascii_digit);
    let mut parts = name.splitn(2, |byte| *byte == b'.');
    let fork = parts.next().unwrap_or_default();
    let suffixes = [&b"_fsm"[..], b"_vm", b"_init"];
    let number = suffixes.iter().find_map(|suffix| fork.strip_suffix(*suffix)).unwrap_or(fork);
    is_number(number) && parts.all(is_number)
}

/// Returns the directory in which `directory` is `global`, `base/DATABASE` or
/// `pg_tblspc/SPACE/VERSION/DATABASE`, if it is one of those.
pub(super) fn data_directory(tree: &Tree, directory: PageId) -> Option<PageId> {
    let ancestors = std::iter::successors(Some(directory), |it| tree.parent(*it).ok());
    let (_, top) = [Some(&b"global"[..]), Some(b"base"), None, Some(super::SPACES_DIRECTORY)]
        .into_iter()
        .zip(ancestors)
        .find(|(name, ancestor)| name.is_some_and(|name| tree.is_named(*ancestor, name)))?;
    tree.parent(top).ok()
}

/// Returns the size and the inode of each file in a directory of relations.
pub(super) fn all(tree: &Tree) -> Vec<(u64, PageId)> {
    let is_among_relations =
        |file: &PageId| tree.home(*file).and_then(|it| data_directory(tree, it));
    let files = tree.regular_files().filter(|file| is_among_relations(file).is_some());
    files.filter_map(|file| Some((tree.size(file).ok()?, file))).collect()
}

impl<P: Pages> Files<P> {
    /// Declares that the pages of relation files have [`BLOCK_BYTES`] bytes.
    pub fn expect_standard_pages(&self) {
        self.lock().relations.has_standard_pages = true;
    }

    /// Looks a name up, and increments the kernel's lookup count of its inode.
    pub(crate) fn lookup(&self, parent: PageId, name: &[u8]) -> Result<InodeStat, Errno> {
        let found = self.look(|tree| tree.remember(tree.find(parent, name)?))?;
        self.classify(&found, parent, name);
        Ok(found)
    }

    pub(super) fn classify(&self, file: &InodeStat, parent: PageId, name: &[u8]) {
        if file.kind == Kind::File {
            let super::State { relations, tree, .. } = &mut *self.lock();
            relations.add(tree, file.inode, parent, name);
        }
    }

    /// Returns whether the kernel is to cache a file that is being opened.
    pub(crate) fn is_cached(&self, id: PageId) -> bool {
        let relations = &self.lock().relations;
        relations.has_standard_pages && relations.init_files.contains(&id)
    }

    /// Returns the part of `bytes` that `thread` may write to a file at `offset`.
    ///
    /// The kernel cuts a request short if its process is being killed. PostgreSQL runs without
    /// full-page writes, so half a page must never reach the log. Other programs, such as `dd`, do
    /// write parts of pages.
    pub(crate) fn whole_pages<'a>(
        &self,
        id: PageId,
        offset: u64,
        bytes: &'a [u8],
        thread: u32,
    ) -> Result<&'a [u8], Errno> {
        let is_aligned = offset.is_multiple_of(BLOCK_BYTES as u64);
        let (pages, rest) = bytes.split_at(bytes.len() / BLOCK_BYTES * BLOCK_BYTES);
        let is_guarded = || self.lock().relations.has_whole_pages(id);
        if (is_aligned && rest.is_empty()) || !is_guarded() || clients::is_other_program(thread) {
            return Ok(bytes);
        }
        Some(pages).filter(|pages| is_aligned && !pages.is_empty()).ok_or(Errno::INVAL)
    }
}
