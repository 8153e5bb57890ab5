//! Write-through caching of PostgreSQL's relation files in the kernel's page cache.
//!
//! The kernel may split one `write` call into several requests, at any byte. PostgreSQL runs
//! without full-page writes, so a page must reach the log whole. The start of a page, a *fragment*,
//! is therefore held in memory until the next request completes it. The kernel locks the file for
//! the whole call, so a file has at most one fragment.
//!
//! A write that fails, or whose process is killed, can leave the kernel's cache ahead of the log,
//! even if no request ever arrived. A recovery would find such a page up to date, and not redo it.
//! So the cache is dropped before a server starts, unless it resumes from a clean pause.

use std::borrow::Cow;
use std::collections::{HashMap, VecDeque};
use std::io;
use std::ops::Range;
use std::time::Duration;

use fuser::{INodeNo, Notifier};
use quorate_core::id::PageId;
use quorate_runtime::clock::{Clock, Timestamp};
use rustix::io::Errno;

use super::Files;
use crate::clients;
use crate::layout::{BLOCK_BYTES, Kind};
use crate::pages::Pages;
use crate::tree::{InodeStat, Tree};

/// How many failed read-ahead requests are remembered: more than can be in flight.
const FAILED_READS_MAX: usize = 256;

/// How long they are remembered: longer than the kernel's second request takes to fail.
const FAILED_READ_AGE_MAX: Duration = Duration::from_secs(120);

/// The files that the kernel may cache.
#[derive(Debug, Default)]
pub(super) struct PageCache {
    is_enabled: bool,
    /// Drops the kernel's cache of a file, if the files are mounted.
    kernel: Option<Notifier>,
    files: HashMap<PageId, CachedFile>,
    /// The most recent first.
    failed_reads: VecDeque<(PageId, Range<u64>, Clock)>,
}

#[derive(Debug)]
struct CachedFile {
    /// Whether it consists of pages. Otherwise split writes do it no harm.
    is_relation: bool,
    fragment: Option<Fragment>,
}

/// The start of a page whose write is in progress.
#[derive(Clone, Debug)]
struct Fragment {
    thread: u32,
    offset: u64,
    bytes: Vec<u8>,
}

impl PageCache {
    /// Forgets a file that no longer exists.
    pub(super) fn remove(&mut self, id: PageId) {
        self.files.remove(&id);
    }

    /// Drops the fragment of a file, whose write is known to be over.
    pub(super) fn abandon_fragment(&mut self, id: PageId) {
        if let Some(file) = self.files.get_mut(&id) {
            file.fragment = None;
        }
    }

    fn fragment(&self, id: PageId) -> Option<&Fragment> {
        self.files.get(&id)?.fragment.as_ref()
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

/// Returns whether `directory` is `global`, `base/DATABASE` or `pg_tblspc/SPACE/VERSION/DATABASE`.
fn holds_relations(tree: &Tree, directory: PageId) -> bool {
    let mut ancestors = std::iter::successors(Some(directory), |it| tree.parent(*it).ok());
    [Some(&b"global"[..]), Some(b"base"), None, Some(super::SPACES_DIRECTORY)]
        .into_iter()
        .zip(&mut ancestors)
        .any(|(name, ancestor)| name.is_some_and(|name| tree.is_named(ancestor, name)))
}

impl<P: Pages> Files<P> {
    /// Lets the kernel cache the relation files that are opened from now on. Their pages must have
    /// [`BLOCK_BYTES`] bytes, and [`Self::drop_kernel_cache`] must precede every recovery.
    pub fn cache_relations(&self) {
        self.lock().page_cache.is_enabled = true;
    }

    pub(crate) fn attach_kernel(&self, kernel: Notifier) {
        self.lock().page_cache.kernel = Some(kernel);
    }

    /// Drops what the kernel has cached of the relation files. No server may be running.
    ///
    /// # Errors
    /// If the kernel refuses. No server may start on this mount then.
    pub fn drop_kernel_cache(&self) -> io::Result<()> {
        self.shrink_kernel_cache(0)
    }

    /// Drops the kernel's cache, except that of the smallest files, up to `kept_bytes` in total.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn shrink_kernel_cache(&self, kept_bytes: u64) -> io::Result<()> {
        let mut state = self.lock();
        let PageCache { is_enabled, kernel, files, .. } = &mut state.page_cache;
        files.values_mut().for_each(|file| file.fragment = None);
        let Some(kernel) = kernel.clone().filter(|_| *is_enabled) else { return Ok(()) };
        let size = |id| state.tree.show(id).map_or(u64::MAX, |shown| shown.attributes.size);
        let mut files: Vec<_> = state.page_cache.files.keys().map(|id| (size(*id), *id)).collect();
        // The kernel waits for reads in flight, which need the lock.
        drop(state);
        files.sort_unstable();
        let mut total = 0_u64;
        let mut dropped = files.into_iter().skip_while(|(size, _)| {
            total = total.saturating_add(*size);
            total < kept_bytes
        });
        dropped.try_for_each(|(_, id)| kernel.inval_inode(INodeNo(id.get()), 0, 0))
    }

    /// Drops the kernel's cache of all files, including pages that programs have mapped.
    pub(super) fn drop_all_contents(&self) {
        let state = self.lock();
        let (kernel, files) = (state.page_cache.kernel.clone(), state.tree.remembered_files());
        // The kernel waits for reads in flight, which need the lock.
        drop(state);
        let Some(kernel) = kernel else { return };
        for id in files {
            // The kernel may have forgotten it meanwhile.
            let _ = kernel.inval_inode(INodeNo(id.get()), 0, 0);
        }
    }

    /// Looks a name up, and increments the kernel's lookup count of its inode.
    pub(crate) fn lookup(&self, parent: PageId, name: &[u8]) -> Result<InodeStat, Errno> {
        let found = self.look(|tree| tree.remember(tree.find(parent, name)?))?;
        self.classify(&found, parent, name);
        Ok(found)
    }

    /// Decides by a file's name whether it may be cached. The first such name applies permanently.
    pub(super) fn classify(&self, file: &InodeStat, parent: PageId, name: &[u8]) {
        let is_relation = is_relation_name(name);
        // Every new backend reads the relation cache's init files, which a restart removes.
        if file.kind == Kind::File && (is_relation || name.starts_with(b"pg_internal.init")) {
            let mut state = self.lock();
            if holds_relations(&state.tree, parent) {
                let new = CachedFile { is_relation, fragment: None };
                state.page_cache.files.entry(file.inode).or_insert(new);
            }
        }
    }

    /// Returns whether the kernel is to cache a file that is being opened.
    pub(crate) fn is_cached(&self, id: PageId) -> bool {
        let cache = &self.lock().page_cache;
        cache.is_enabled && cache.files.contains_key(&id)
    }

    /// Handles a request of `thread` to write to a cached file. Returns the number of bytes taken.
    pub(crate) fn write_through(
        &self,
        id: PageId,
        offset: u64,
        bytes: &[u8],
        thread: u32,
    ) -> Result<usize, Errno> {
        let (is_relation, earlier) = {
            let cache = &mut self.lock().page_cache;
            let continues = |it: &&Fragment| {
                it.thread == thread && it.offset.saturating_add(it.bytes.len() as u64) == offset
            };
            // It stays in place for concurrent reads, until its page is written.
            let earlier = cache.fragment(id).filter(continues).cloned();
            if earlier.is_none() {
                cache.abandon_fragment(id);
            }
            (cache.files.get(&id).is_some_and(|file| file.is_relation), earlier)
        };
        let is_aligned = offset.is_multiple_of(BLOCK_BYTES as u64);
        let is_whole = is_aligned && bytes.len().is_multiple_of(BLOCK_BYTES);
        let (start, joined) = match earlier {
            Some(it) => (it.offset, Cow::Owned([&it.bytes, bytes].concat())),
            // Other programs, such as `dd`, do write parts of pages.
            None if is_whole || !is_relation || clients::is_other_program(thread) => {
                let written = self.write(id, offset, bytes)?;
                self.leave_to_kernel(id, offset, written);
                return Ok(written);
            }
            None if is_aligned => (offset, Cow::Borrowed(bytes)),
            None => {
                let path = self.path(id);
                return Err(self.report_fault(format!(
                    "refusing to write part of a page of {path}, at offset {offset}"
                )));
            }
        };
        let (pages, rest) = joined.split_at(joined.len() / BLOCK_BYTES * BLOCK_BYTES);
        let written = self.write(id, start, pages)?;
        let rest = if written == pages.len() { rest } else { &[] };
        let offset = start.saturating_add(written as u64);
        if let Some(file) = self.lock().page_cache.files.get_mut(&id) {
            file.fragment =
                (!rest.is_empty()).then(|| Fragment { thread, offset, bytes: rest.to_vec() });
        }
        Ok((written + rest.len()).saturating_sub(joined.len() - bytes.len()))
    }

    /// Reads for the kernel's cache. That includes a fragment: the kernel would otherwise combine
    /// the old start of the page with its new end.
    pub(crate) fn read_through(
        &self,
        id: PageId,
        offset: u64,
        length: usize,
    ) -> Result<Vec<u8>, Errno> {
        // In this order, because the write may complete at any time.
        let fragment = self.lock().page_cache.fragment(id).cloned();
        let mut bytes = self.read(id, offset, length)?;
        self.leave_to_kernel(id, offset, bytes.len());
        let Some(fragment) = fragment else { return Ok(bytes) };
        let within = |at: u64| usize::try_from(at).unwrap_or(usize::MAX);
        let from = within(fragment.offset.saturating_sub(offset));
        let skipped = within(offset.saturating_sub(fragment.offset));
        for (index, byte) in (from..length).zip(fragment.bytes.into_iter().skip(skipped)) {
            // The write may be extending the file.
            bytes.resize(bytes.len().max(index + 1), 0);
            bytes.get_mut(index).into_iter().for_each(|own| *own = byte);
        }
        Ok(bytes)
    }

    /// Evicts the whole blocks in a range that the kernel has now cached.
    fn leave_to_kernel(&self, id: PageId, offset: u64, length: usize) {
        let first = offset.div_ceil(BLOCK_BYTES as u64);
        let behind = offset.saturating_add(length as u64) / BLOCK_BYTES as u64;
        let mut state = self.lock();
        let pages = state.tree.pages_of(id, first, behind.saturating_sub(first));
        pages.into_iter().flatten().flatten().for_each(|page| state.cache.evict(page));
    }

    /// Returns whether a failed read for the kernel's cache was only a read-ahead, whose error no
    /// process sees. The kernel then asks again for the part that a process does need.
    pub(crate) fn was_read_ahead(&self, id: PageId, offset: u64, length: usize) -> bool {
        let range = offset..offset.saturating_add(length as u64);
        let failed = &mut self.lock().page_cache.failed_reads;
        failed.retain(|(.., since)| since.now() < Timestamp::new(FAILED_READ_AGE_MAX));
        let covers = |(file, earlier, _): &(PageId, Range<u64>, Clock)| {
            *file == id && earlier.start <= range.start && range.end <= earlier.end
        };
        if length <= BLOCK_BYTES || failed.iter().any(covers) {
            return false;
        }
        failed.truncate(FAILED_READS_MAX - 1);
        failed.push_front((id, range, Clock::start()));
        true
    }
}
