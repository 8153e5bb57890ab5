//! The barrier of deferred writes against another shipper. Their file is compiled here a second
//! time, into a file system whose log is a list of pages.

use std::cell::RefCell;
use std::collections::HashMap;
use std::future::{Ready, ready};
use std::marker::PhantomData;
use std::sync::Arc;

use loom::sync::{Mutex, MutexGuard};
use loom::thread;
use quorate_core::id::PageId;
use rustix::io::Errno;

use self::deferring::{DeferredBlock, Deferring};
use super::{IS_SEEDED, Journal, Outcome, check};
use crate::cache::{Block, Cache, zeros};
use crate::files::{Syncs, now};
use crate::layout::{Kind, ROOT};
use crate::mirror::{Mirror, Unwritten};
use crate::pages::MountedVolume;
use crate::tree::{Changes, New, Ownership, Tree, Written};

#[path = "../files/deferring.rs"]
mod deferring;

const BATCH_PAGES: usize = 2;

mod relations {
    use super::{PageId, Tree};

    pub(super) struct All;

    impl All {
        pub(super) fn contains(&self, _: PageId) -> bool {
            true
        }

        pub(super) fn has_whole_pages(&self, _: PageId) -> bool {
            true
        }
    }

    pub(super) fn data_directory(_: &Tree, _: PageId) -> Option<PageId> {
        None
    }
}

thread_local! {
    /// The pages that each thread has taken, and will log after it has released the lock.
    static LATE: RefCell<HashMap<thread::ThreadId, Vec<PageId>>> = RefCell::default();
}

fn trimmed(_: &[u8]) -> Vec<u8> {
    Vec::new()
}

struct State {
    tree: Tree,
    cache: Cache,
    deferring: Deferring,
    relations: relations::All,
    log: Vec<PageId>,
}

struct Files<P> {
    state: Mutex<State>,
    journal: Arc<Journal<Ready<Outcome>>>,
    syncs: Syncs,
    pages: PhantomData<fn() -> P>,
}

impl<P> Files<P> {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    fn invalidate(&self, _: &mut State, _: impl Iterator<Item = PageId>) {}

    fn enqueue(
        &self,
        state: &mut State,
        pages: Vec<(PageId, Vec<u8>)>,
        _: Vec<(PageId, Block)>,
    ) -> Result<(), Errno> {
        let (pages, own) = (pages.into_iter().map(|(page, _)| page), thread::current().id());
        match IS_SEEDED.get() {
            true => LATE.with_borrow_mut(|late| late.entry(own).or_default().extend(pages)),
            false => state.log.extend(pages),
        }
        Ok(())
    }

    fn flush(&self, _: &mut State) -> Result<(), Errno> {
        self.journal.add(ready(Ok(())));
        Ok(())
    }

    fn mirror_shipped(&self, _: &mut State, _: Vec<(PageId, DeferredBlock)>) -> Unwritten {
        Unwritten::default()
    }

    /// A shipper calls this after it has released the lock.
    fn mirror(&self) -> Option<&Mirror> {
        if let Some(pages) = LATE.with_borrow_mut(|late| late.remove(&thread::current().id())) {
            self.lock().log.extend(pages);
        }
        None
    }
}

/// Returns whether three deferred pages precede the control file in the log.
fn pages_precede_the_control_file() -> bool {
    let (mut tree, _) = Tree::format(48, Ownership::default(), now());
    let path = [("data", Kind::Directory), ("global", Kind::Directory), ("pg_control", Kind::File)];
    let control = path.into_iter().fold(ROOT, |parent, (name, kind)| {
        let new = New { kind, mode: 0o700, owner: Ownership::default(), target: &[] };
        tree.create(parent, name.as_bytes(), new, now(), &mut Changes::default()).unwrap()
    });
    let (cache, deferring) = (Cache::new(1 << 20), Deferring::default());
    let state = State { tree, cache, deferring, relations: relations::All, log: Vec::new() };
    let (state, journal, pages) = (Mutex::new(state), Journal::new(), PhantomData);
    let files = Arc::new(Files::<MountedVolume> { state, journal, syncs: Syncs::Log, pages });
    let (relation, pages) = (PageId::new(40), [41, 42, 43].map(PageId::new));
    for (block, page) in (0..).zip(pages) {
        let written = Written { block, page, is_new: false };
        files.defer(&mut files.lock(), relation, &[&(written, zeros())]);
    }
    let shipper = thread::spawn({
        let files = Arc::clone(&files);
        move || files.ship(Some(relation)).unwrap()
    });
    files.ship_before_write(control).unwrap();
    let before = files.lock().log.clone();
    shipper.join().unwrap();
    pages.iter().all(|page| before.contains(page))
}

#[test]
fn a_barrier_waits_for_the_pages_that_another_thread_ships() {
    check(pages_precede_the_control_file);
}
