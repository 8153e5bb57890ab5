//! Loom tests of the journal and the clone copier, whose files are compiled here a second time.
#![allow(clippy::unwrap_used, clippy::duplicate_mod, unreachable_pub, dead_code)]

use std::cell::Cell;
use std::collections::BTreeMap;
use std::future::{Ready, poll_fn, ready};
use std::sync::{Arc, mpsc};
use std::task::{Poll, Waker};

use loom::sync::Mutex;
use loom::thread;
use quorate_core::id::PageId;
use quorate_volume::volume::VolumeError;

use crate::layout::{self, SUPERBLOCK};
use crate::overlay::Snapshot;
use crate::pages::{Pages, Sparse};
use crate::space::Extent;

mod barrier;
#[path = "copying.rs"]
mod copying;
#[path = "journal.rs"]
mod journal;

use copying::{BackgroundCopy, CloneError, Copying};
use journal::Journal;

mod sync {
    pub(super) use loom::sync::atomic::AtomicU64;
    pub(super) use loom::sync::{Condvar, Mutex, MutexGuard, RwLock};

    pub(super) fn keep_locked<'a, T>(
        mutex: &'a Mutex<T>,
        guard: MutexGuard<'a, T>,
    ) -> MutexGuard<'a, T> {
        if !super::IS_SEEDED.get() {
            return guard;
        }
        drop(guard);
        mutex.lock().unwrap()
    }
}

thread_local! {
    /// Loom runs all its threads on that of the test.
    static IS_SEEDED: Cell<bool> = const { Cell::new(false) };
    static OUTCOMES: Cell<[usize; 2]> = const { Cell::new([0; 2]) };
}

/// Asserts that `holds` is true in every interleaving, and with the seeded race only in some.
fn check(holds: fn() -> bool) {
    for is_seeded in [false, true] {
        IS_SEEDED.set(is_seeded);
        loom::model(move || {
            let has_passed = holds();
            let [passed, failed] = OUTCOMES.get();
            OUTCOMES.set(if has_passed { [passed + 1, failed] } else { [passed, failed + 1] });
        });
        let [passed, failed] = OUTCOMES.take();
        assert!(
            passed > 1 && (failed > 0) == is_seeded,
            "{is_seeded}: {passed} pass, {failed} fail"
        );
    }
}

type Outcome = Result<(), VolumeError>;

/// The outcome of all writes, and the waker of the oldest.
#[derive(Default)]
struct Quorum(Mutex<(Option<Outcome>, Option<Waker>)>);

impl Quorum {
    fn write(self: Arc<Self>) -> impl Future<Output = Outcome> + Unpin {
        poll_fn(move |context| {
            let (outcome, waker) = &mut *self.0.lock().unwrap();
            *waker = outcome.is_none().then(|| context.waker().clone());
            outcome.map_or(Poll::Pending, Poll::Ready)
        })
    }

    fn answer(&self, outcome: Outcome) {
        let (_, waker) = std::mem::replace(&mut *self.0.lock().unwrap(), (Some(outcome), None));
        waker.into_iter().for_each(Waker::wake);
    }
}

/// Two threads write and call `fsync`, while the volume's event loop reports `outcome`.
fn both_syncs_return(outcome: Outcome) -> bool {
    let journal = Journal::new();
    let quorum = Arc::<Quorum>::default();
    let (reply, replies) = mpsc::channel();
    let writers = [reply.clone(), reply].map(|reply| {
        let journal = Arc::clone(&journal);
        let write = Arc::clone(&quorum).write();
        thread::spawn(move || {
            journal.add(write);
            journal.when_durable(move |outcome| reply.send(outcome).unwrap());
        })
    });
    quorum.answer(outcome);
    writers.into_iter().for_each(|writer| writer.join().unwrap());
    replies.try_iter().eq([outcome; 2])
}

#[test]
fn every_fsync_returns_with_the_outcome_of_its_write() {
    check(|| both_syncs_return(Ok(())));
    check(|| both_syncs_return(Err(VolumeError::Closed)));
}

#[test]
fn a_blocked_fsync_is_woken() {
    for outcome in [Ok(()), Err(VolumeError::Closed)] {
        loom::model(move || {
            let journal = Journal::new();
            let quorum = Arc::<Quorum>::default();
            let write = Arc::clone(&quorum).write();
            thread::spawn(move || quorum.answer(outcome));
            journal.add(write);
            assert_eq!(journal.sync(), outcome);
        });
    }
}

#[derive(Debug, Default)]
struct MemoryVolume(Mutex<BTreeMap<PageId, Vec<u8>>>);

impl Pages for MemoryVolume {
    type Commit = Ready<Outcome>;

    fn write(&self, pages: Vec<(PageId, Vec<u8>)>) -> Result<Self::Commit, VolumeError> {
        self.0.lock().unwrap().extend(pages);
        Ok(ready(Ok(())))
    }

    fn is_new(&self) -> bool {
        true
    }

    fn count(&self) -> u64 {
        u64::MAX
    }

    fn grow(&self, count: u64, _: Vec<u8>) -> Result<u64, VolumeError> {
        Ok(count)
    }

    fn read(&self, pages: &[PageId]) -> Result<Vec<Vec<u8>>, VolumeError> {
        Ok(self.find(pages)?.into_iter().map(Option::unwrap_or_default).collect())
    }
}

impl Sparse for MemoryVolume {
    fn find(&self, pages: &[PageId]) -> Result<Vec<Option<Vec<u8>>>, VolumeError> {
        let own = self.0.lock().unwrap();
        Ok(pages.iter().map(|page| own.get(page).cloned()).collect())
    }
}

#[derive(Debug)]
struct Original;

impl Snapshot for Original {
    fn read(&self, pages: &[PageId]) -> Result<Vec<Vec<u8>>, VolumeError> {
        let read =
            |page: &PageId| if *page == SUPERBLOCK { layout::superblock() } else { b"old".into() };
        Ok(pages.iter().map(read).collect())
    }
}

#[test]
fn the_copier_of_a_clone_overwrites_no_write() {
    check(|| {
        let pages = [8, 9].map(PageId::new);
        let origin = crate::copying_tests::origin();
        let connect = |_: &_| Ok::<_, CloneError>((Original, 0));
        let clone =
            Arc::new(Copying::open(MemoryVolume::default(), Some(&origin), connect).unwrap());
        let copied = Arc::clone(&clone);
        let copier = thread::spawn(move || {
            let mut copy = BackgroundCopy::new(vec![Extent { start: 8, count: 2 }]);
            while copied.fill(&mut copy).unwrap() {}
        });
        clone.write(vec![(pages[0], b"new".into())]).unwrap().into_inner().unwrap();
        let during = clone.read(&pages).unwrap();
        copier.join().unwrap();
        during == [b"new", b"old"] && clone.read(&pages).unwrap() == during
    });
}
