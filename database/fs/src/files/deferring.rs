//! Defers the writes of a database's relation files, and ships them to the volume later.
//!
//! A page that is written several times in a row is then logged once, and a commit does not queue
//! behind a checkpoint's pages. [`quorate_decisions::deferral`] has the rules. The pages stay in
//! memory until they are shipped, and enter the mirror only then, so that no fault of that can lose
//! one.

use std::collections::VecDeque;
use std::sync::Weak;
use std::thread::{self, Thread};
use std::time::Duration;

use quorate_core::id::PageId;
use quorate_decisions::SOUND;
use quorate_decisions::deferral::{Barrier, Deferred};
use rustix::io::Errno;

use super::{BATCH_PAGES, Files, State, Syncs, relations, trimmed};
use crate::cache::Block;
use crate::journal::Sequence;
use crate::pages::Pages;
use crate::tree::Written;

/// The data directory of the database that servers run on. `initdb`, `pg_upgrade` and imports build
/// theirs elsewhere, without syncs, and rely on the order of all writes.
const DATA_DIRECTORY: &str = "data";

const CONTROL_FILE: &str = "data/global/pg_control";

/// A page is shipped after between one and two of these.
const AGE: Duration = Duration::from_millis(500);

/// Or when so many later ones are deferred.
const KEPT_PAGES: u64 = 3072;

/// The most batches of shipped pages in flight. A commit waits behind them.
const BATCHES_MAX: usize = 4;

/// How long the idle shipper sleeps before it checks whether the files still exist.
const IDLE: Duration = Duration::from_secs(5);

/// A block of a file.
#[derive(Clone, Debug)]
pub(super) struct DeferredBlock {
    pub(super) file: PageId,
    pub(super) number: u64,
    pub(super) contents: Block,
}

#[derive(Debug, Default)]
pub(super) struct Deferring {
    pub(super) writes: Deferred<DeferredBlock>,
    /// The last batches that were shipped.
    batches: VecDeque<Sequence>,
    /// The background thread, while it is idle.
    idle_shipper: Option<Thread>,
}

impl State {
    /// It is found by its path in each write, because a file may get that name by a rename.
    fn control_file(&self) -> Option<PageId> {
        self.tree.resolve(CONTROL_FILE).ok()
    }

    fn needs_barrier(&self, written: PageId) -> bool {
        let writes = &self.deferring.writes;
        !writes.has_passed(writes.barrier(None)) && self.control_file() == Some(written)
    }

    /// The deferred pages may take half as much memory as the cache.
    fn needs_room(&self, written: PageId) -> bool {
        self.deferring.writes.pages().len() as u64 > self.cache.blocks() / 2
            && self.relations.contains(written)
    }
}

impl<P: Pages> Files<P> {
    /// Returns whether the writes of a file are deferred.
    pub(super) fn defers(&self, state: &State, file: PageId) -> bool {
        let tree = &state.tree;
        let data = || relations::data_directory(tree, tree.home(file)?);
        self.syncs == Syncs::Log
            && state.relations.has_whole_pages(file)
            && data().is_some_and(|data| tree.resolve(DATA_DIRECTORY) == Ok(data))
            && state.control_file().is_some()
    }

    /// Defers the writes of `blocks`, whose allocation has been logged.
    pub(super) fn defer(&self, state: &mut State, file: PageId, blocks: &[&(Written, Block)]) {
        self.invalidate(state, blocks.iter().map(|(written, _)| written.page));
        for (Written { block: number, page, .. }, contents) in blocks {
            state.cache.supersede(*page);
            let block = DeferredBlock { file, number: *number, contents: contents.clone() };
            state.deferring.writes.write(SOUND, file, *page, block);
        }
        state.deferring.idle_shipper.take().inspect(Thread::unpark);
    }

    /// Returns whether a write of `file` would wait for the volume.
    pub(crate) fn is_write_blocked(&self, file: PageId) -> bool {
        let state = self.lock();
        self.journal.is_full() || state.needs_room(file) || state.needs_barrier(file)
    }

    /// Returns whether a sync of `file` may wait for the volume.
    pub(crate) fn is_sync_blocked(&self, file: PageId) -> bool {
        self.lock().deferring.writes.has_pages(file, BATCH_PAGES)
    }

    /// Returns whether one `file`, or any, has deferred writes.
    fn has_deferred(&self, file: Option<PageId>) -> bool {
        let writes = &self.lock().deferring.writes;
        !writes.has_passed(writes.barrier(file))
    }

    /// Ships what must precede a write of `file`.
    ///
    /// Recovery starts at the checkpoint that `pg_control` names, so all earlier pages must precede
    /// it. Syncs do not suffice. PostgreSQL syncs neither a page that a crashed server has written,
    /// nor an unlogged index whose build spans a checkpoint.
    pub(super) fn ship_before_write(&self, file: PageId) -> Result<(), Errno> {
        let state = self.lock();
        let (needs_room, needs_barrier) = (state.needs_room(file), state.needs_barrier(file));
        let barrier = state.deferring.writes.barrier(None);
        drop(state);
        while needs_room && self.ship_batch(barrier)? && self.lock().needs_room(file) {}
        if needs_barrier { self.ship(None) } else { Ok(()) }
    }

    /// Adds to the log all that is deferred now, of one `file` or of all.
    pub(crate) fn ship(&self, file: Option<PageId>) -> Result<(), Errno> {
        let barrier = self.lock().deferring.writes.barrier(file);
        while self.ship_batch(barrier)? {}
        Ok(())
    }

    /// Ships up to a batch of what `barrier` waits for. Returns whether there may be more, after it
    /// has waited for room for that.
    fn ship_batch(&self, barrier: Barrier) -> Result<bool, Errno> {
        let mut guard = self.lock();
        let (state, mut shipped) = (&mut *guard, Vec::new());
        while shipped.len() < BATCH_PAGES
            && let Some((page, block)) = state.deferring.writes.ship(barrier)
        {
            let (image, kept) = (trimmed(&block.contents), block.contents.clone());
            self.enqueue(state, vec![(page, image)], vec![(page, kept)])?;
            shipped.push((page, block));
        }
        let count = shipped.len();
        let unwritten = self.mirror_shipped(state, shipped);
        let mut awaited = None;
        if count == BATCH_PAGES {
            self.flush(state)?;
            let batches = &mut state.deferring.batches;
            batches.push_back(self.journal.next() - 1);
            awaited = (batches.len() >= BATCHES_MAX).then(|| batches.pop_front()).flatten();
        } else if count > 0 {
            self.journal.put_off();
        }
        drop(guard);
        self.mirror().inspect(|mirror| mirror.write(&unwritten));
        awaited.map_or(Ok(()), |batch| self.journal.sync_through(batch)).map_err(|_| Errno::IO)?;
        Ok(count == BATCH_PAGES)
    }
}

/// Ships the pages that have been deferred for long enough, until `files` is dropped or has failed.
pub(crate) fn ship_in_background<P: Pages>(weak: &Weak<Files<P>>) -> Option<()> {
    /// How often the number of pages is checked for each [`AGE`].
    const POLLS: u32 = 25;
    let barrier = || Some(weak.upgrade()?.lock().deferring.writes.barrier(None));
    let ship = |barrier| weak.upgrade()?.ship_batch(barrier).ok();
    let is_filling = || {
        let files = weak.upgrade()?;
        let state = files.lock();
        Some(state.deferring.writes.pages().len() as u64 > KEPT_PAGES.min(state.cache.blocks() / 4))
    };
    loop {
        let files = weak.upgrade()?;
        files.lock().deferring.idle_shipper = Some(thread::current());
        let is_idle = !files.has_deferred(None);
        drop(files);
        if is_idle {
            thread::park_timeout(IDLE);
            continue;
        }
        let aged = barrier()?;
        for _ in 0..POLLS {
            thread::sleep(AGE / POLLS);
            while is_filling()? && ship(barrier()?)? {}
        }
        while ship(aged)? {}
    }
}
