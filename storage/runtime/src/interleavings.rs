//! Loom tests of the data structures that threads share.
//!
//! Their files are compiled a second time here, against loom's types. Each test runs two or three
//! threads without a preemption bound, and must explore more than one interleaving. The tests also
//! show that each weakened memory ordering, and each violation of a structure's usage rules, is
//! detected.
#![allow(clippy::unwrap_used, unreachable_pub, dead_code)]

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering as StdOrdering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use loom::sync::atomic::AtomicU64;
use loom::thread;
use quorate_core::lsn::Lsn;

mod sync {
    pub(crate) use std::sync::PoisonError;

    pub(crate) use loom::sync::atomic::{AtomicBool, AtomicU64, Ordering};
    pub(crate) use loom::sync::{Arc, Condvar, Mutex, MutexGuard};
}

#[path = "answer.rs"]
mod answer;
#[path = "frontier.rs"]
mod frontier;
#[path = "group_commit.rs"]
mod group_commit;
#[path = "mailbox.rs"]
mod mailbox;
mod relaxed_load;
mod relaxed_store;

/// Runs `body` in every interleaving, and returns their number.
fn explore(body: impl Fn() + Sync + Send + 'static) -> usize {
    let executions = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&executions);
    loom::model(move || {
        counted.fetch_add(1, StdOrdering::Relaxed);
        body();
    });
    executions.load(StdOrdering::Relaxed)
}

/// Asserts that `body` passes in every interleaving, and that there are several.
fn holds(body: impl Fn() + Sync + Send + 'static) {
    let executions = explore(body);
    println!("{executions} executions");
    assert!(executions > 1, "only one order was explored");
}

/// Asserts that `body` fails in some interleaving.
fn fails(body: impl Fn() + Sync + Send + 'static) {
    let outcome = catch_unwind(AssertUnwindSafe(|| explore(body)));
    assert!(outcome.is_err(), "no interleaving exposes the bug");
}

/// An auto-reset event: each ring releases one wait.
#[derive(Debug, Default)]
struct Bell {
    is_rung: loom::sync::Mutex<bool>,
    rung: loom::sync::Condvar,
}

impl Bell {
    fn ring(&self) {
        *self.is_rung.lock().unwrap() = true;
        self.rung.notify_one();
    }

    fn wait(&self) {
        let mut is_rung = self.is_rung.lock().unwrap();
        while !*is_rung {
            is_rung = self.rung.wait(is_rung).unwrap();
        }
        *is_rung = false;
    }
}

impl Wake for Bell {
    fn wake(self: Arc<Self>) {
        self.ring();
    }
}

mod mailboxes {
    use super::*;

    fn post(mailbox: &mailbox::Mailbox<u8>, bell: &Bell, letter: u8) -> bool {
        let posted = mailbox.post(letter);
        if posted == Ok(true) {
            bell.ring();
        }
        posted.is_ok()
    }

    /// Lets one thread post each of `letters`, and this one take them all.
    fn deliver(letters_max: usize, letters: &'static [&'static [u8]], trusts_doze: bool) {
        let mailbox = Arc::new(mailbox::Mailbox::new(letters_max));
        let bell = Arc::new(Bell::default());
        let posters: Vec<_> = letters
            .iter()
            .map(|letters| {
                let (mailbox, bell) = (Arc::clone(&mailbox), Arc::clone(&bell));
                thread::spawn(move || {
                    assert!(letters.iter().all(|letter| post(&mailbox, &bell, *letter)));
                })
            })
            .collect();
        let mut taken = VecDeque::new();
        let expected: usize = letters.iter().map(|letters| letters.len()).sum();
        loop {
            assert!(mailbox.take(usize::MAX, &mut taken));
            if taken.len() == expected {
                break;
            }
            if mailbox.doze() || !trusts_doze {
                bell.wait();
            }
        }
        for poster in posters {
            poster.join().unwrap();
        }
        let mut taken: Vec<u8> = taken.into();
        taken.sort_unstable();
        assert_eq!(taken, letters.concat());
    }

    /// A message left behind while the loop sleeps is a write that is never acknowledged.
    #[test]
    fn no_message_is_left_behind() {
        holds(|| deliver(4, &[&[1], &[2]], true));
    }

    /// A poster that waits for room must not wait for ever.
    #[test]
    fn a_full_mailbox_drains() {
        holds(|| deliver(1, &[&[1, 2]], true));
    }

    #[test]
    fn a_batch_that_exceeds_the_room_arrives_whole_and_in_order() {
        holds(|| {
            let mailbox = Arc::new(mailbox::Mailbox::new(2));
            let bell = Arc::new(Bell::default());
            let poster = {
                let (mailbox, bell) = (Arc::clone(&mailbox), Arc::clone(&bell));
                thread::spawn(move || {
                    let mut batch = 0..3_u8;
                    while !batch.is_empty() {
                        if mailbox.post_some(&mut batch).unwrap() {
                            bell.ring();
                        }
                    }
                })
            };
            let mut taken = VecDeque::new();
            while mailbox.take(usize::MAX, &mut taken) && taken.len() < 3 {
                assert!(mailbox.count() <= 2);
                if mailbox.doze() {
                    bell.wait();
                }
            }
            poster.join().unwrap();
            assert_eq!(taken, [0, 1, 2]);
        });
    }

    /// The first test has to be able to fail.
    #[test]
    fn a_loop_that_ignores_doze_loses_messages() {
        fails(|| deliver(4, &[&[1], &[2]], false));
    }

    /// A message is either received, or its sender gets an error.
    #[test]
    fn no_message_is_lost_to_a_closing_loop() {
        holds(|| {
            let mailbox = Arc::new(mailbox::Mailbox::new(4));
            let bell = Arc::new(Bell::default());
            let poster = {
                let (mailbox, bell) = (Arc::clone(&mailbox), Arc::clone(&bell));
                thread::spawn(move || post(&mailbox, &bell, 1))
            };
            mailbox.close();
            let is_posted = poster.join().unwrap();
            let mut taken = VecDeque::new();
            let more = mailbox.take(usize::MAX, &mut taken);
            assert!(!more, "a closed mailbox that is empty has no more");
            assert_eq!(is_posted, taken == [1]);
        });
    }

    /// A loop that is stopped while it is going to sleep must wake up.
    #[test]
    fn closing_wakes_the_loop() {
        holds(|| {
            let mailbox = Arc::new(mailbox::Mailbox::<u8>::new(4));
            let bell = Arc::new(Bell::default());
            let closer = {
                let (mailbox, bell) = (Arc::clone(&mailbox), Arc::clone(&bell));
                thread::spawn(move || {
                    if mailbox.close() {
                        bell.ring();
                    }
                })
            };
            while mailbox.take(usize::MAX, &mut VecDeque::new()) {
                if mailbox.doze() {
                    bell.wait();
                }
            }
            closer.join().unwrap();
        });
    }
}

mod answers {
    use super::*;

    /// A value that arrives while the receiver starts to wait must not be missed.
    #[test]
    fn a_waiting_thread_gets_its_answer() {
        holds(|| {
            let (promise, answer) = answer::answer();
            let loop_ = thread::spawn(move || promise.give(7));
            assert_eq!(answer.wait(Duration::MAX), answer::Outcome::Given(7));
            assert_eq!(
                answer.wait(Duration::MAX),
                answer::Outcome::Never,
                "the value is \
                returned only once"
            );
            loop_.join().unwrap();
        });
    }

    /// A loop that stops leaves no receiver waiting.
    #[test]
    fn a_dropped_promise_ends_the_wait() {
        holds(|| {
            let (promise, answer) = answer::answer::<u8>();
            let loop_ = thread::spawn(move || drop(promise));
            assert_eq!(answer.wait(Duration::MAX), answer::Outcome::Never);
            loop_.join().unwrap();
        });
    }

    /// A task that is not woken never polls again.
    #[test]
    fn a_waiting_task_is_woken() {
        holds(|| {
            let (promise, answer) = answer::answer();
            let loop_ = thread::spawn(move || promise.give(7));
            let bell = Arc::new(Bell::default());
            let waker = Waker::from(Arc::clone(&bell));
            let outcome = loop {
                match answer.poll(&Context::from_waker(&waker)) {
                    Poll::Ready(outcome) => break outcome,
                    Poll::Pending => bell.wait(),
                }
            };
            assert_eq!(outcome, answer::Outcome::Given(7));
            loop_.join().unwrap();
        });
    }
}

mod frontiers {
    use super::*;

    /// Builds a test for the module `$of`: a thread that sees a VDL also sees what the loop did
    /// before publishing it.
    macro_rules! publishes {
        ($of:ident) => {{
            || {
                let shared = Arc::new(($of::frontier::Frontier::new(), AtomicU64::new(0)));
                let publisher = {
                    let shared = Arc::clone(&shared);
                    thread::spawn(move || {
                        shared.1.store(5, StdOrdering::Relaxed);
                        shared.0.advance(Lsn::new(5));
                    })
                };
                if shared.0.vdl() == Lsn::new(5) {
                    assert_eq!(shared.1.load(StdOrdering::Relaxed), 5);
                }
                publisher.join().unwrap();
            }
        }};
    }

    /// Builds a test for the module `$of`: a thread that sees the fenced flag also sees the last
    /// VDL.
    macro_rules! overtakes {
        ($of:ident) => {{
            || {
                let frontier = Arc::new($of::frontier::Frontier::new());
                let publisher = {
                    let frontier = Arc::clone(&frontier);
                    thread::spawn(move || {
                        frontier.advance(Lsn::new(5));
                        frontier.overtake();
                    })
                };
                if frontier.is_overtaken() {
                    assert_eq!(frontier.vdl(), Lsn::new(5));
                }
                publisher.join().unwrap();
            }
        }};
    }

    /// A thread that sees a VDL goes on to use what the loop published with it.
    #[test]
    fn a_vdl_is_seen_with_what_came_before() {
        holds(publishes!(super));
        fails(publishes!(relaxed_store));
        fails(publishes!(relaxed_load));
    }

    /// A writer that knows that it is fenced must not report an older VDL than it reached.
    #[test]
    fn a_fenced_volume_is_seen_with_its_last_vdl() {
        holds(overtakes!(super));
        fails(overtakes!(relaxed_store));
        fails(overtakes!(relaxed_load));
    }
}

mod group_commits {
    use super::*;

    /// What a thread and a loop write, in the order of their writing.
    #[derive(Debug, Default)]
    struct Written {
        bytes: loom::sync::Mutex<Vec<u8>>,
        /// Whether a write is in progress.
        is_busy: loom::sync::atomic::AtomicBool,
    }

    impl Written {
        fn append(&self, group: &[Vec<u8>], through: u64) {
            let was_busy = self.is_busy.swap(true, StdOrdering::Relaxed);
            assert!(!was_busy, "two concurrent writes: groups can be reordered");
            let mut bytes = self.bytes.lock().unwrap();
            bytes.extend(group.concat());
            assert_eq!(bytes.len() as u64, through, "a number covers its bytes");
            drop(bytes);
            self.is_busy.store(false, StdOrdering::Relaxed);
        }
    }

    /// How the loop makes what it added durable.
    #[derive(Clone, Copy, Debug, Eq, PartialEq)]
    enum Commit {
        Claim,
        Forget,
        Offer,
        TakeAnyway,
    }

    /// Adds a frame for each of `commits` and commits it so, beside a thread that writes.
    fn write(commits: &'static [Commit]) {
        let group_commit = Arc::new(group_commit::GroupCommitBuffer::new());
        let written = Arc::new(Written::default());
        let writer = {
            let (group_commit, written) = (Arc::clone(&group_commit), Arc::clone(&written));
            thread::spawn(move || {
                let mut spare = Vec::new();
                while let Some(through) = group_commit.exchange(&mut spare) {
                    written.append(&spare, through);
                    group_commit.release();
                }
            })
        };
        let mut spare = Vec::new();
        for (number, commit) in (1..).zip(commits) {
            group_commit.add(b"x".to_vec(), number);
            match commit {
                Commit::Claim => {
                    if let group_commit::Claim::Mine(through) = group_commit.claim(&mut spare) {
                        written.append(&spare, through);
                        group_commit.release();
                    }
                }
                Commit::Forget => {}
                Commit::Offer => group_commit.offer(),
                Commit::TakeAnyway => {
                    group_commit.release();
                    if let group_commit::Claim::Mine(through) = group_commit.claim(&mut spare) {
                        written.append(&spare, through);
                        group_commit.release();
                    }
                }
            }
        }
        group_commit.close();
        writer.join().unwrap();
        assert_eq!(written.bytes.lock().unwrap().len(), commits.len());
    }

    /// Bytes that are lost, duplicated or reordered between the loop and the disk would still be
    /// acknowledged.
    #[test]
    fn every_frame_is_written_once_in_order() {
        holds(|| write(&[Commit::Offer, Commit::Claim]));
        holds(|| write(&[Commit::Claim, Commit::Offer, Commit::Claim]));
        holds(|| write(&[Commit::Offer, Commit::Offer]));
    }

    /// Uncommitted frames are written when the log is closed.
    #[test]
    fn closing_leaves_nothing_behind() {
        holds(|| write(&[Commit::Offer, Commit::Forget]));
    }

    /// The first test has to be able to fail.
    #[test]
    fn a_loop_that_does_not_wait_for_the_thread_is_detected() {
        fails(|| write(&[Commit::Offer, Commit::TakeAnyway]));
    }
}
