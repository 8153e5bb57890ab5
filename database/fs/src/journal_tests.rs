//! Tests of the journal on one thread.
use std::collections::VecDeque;
use std::future::{Ready, ready};
use std::pin::Pin;
use std::sync::{Arc, mpsc};
use std::task::{Context, Poll, Wake};

use quorate_volume::volume::VolumeError;

use crate::journal::*;

/// A write whose outcome the test sets, without waking the journal.
struct Write(mpsc::Receiver<Result<(), VolumeError>>);

impl Future for Write {
    type Output = Result<(), VolumeError>;

    fn poll(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.try_recv().map_or(Poll::Pending, Poll::Ready)
    }
}

/// A waiter is notified when its write is durable, and not before. It is also notified of a
/// failure, or it would wait forever.
#[test]
fn a_waiter_receives_the_outcome_of_its_write() {
    let journal = Journal::<Write>::new();
    let (heard, hears) = mpsc::channel();
    let wait = |name| {
        let heard = heard.clone();
        journal.when_durable(move |outcome| {
            let _ = heard.send((name, outcome));
        });
    };
    let write = || {
        let (end, write) = mpsc::channel();
        journal.add(Write(write));
        end
    };
    let told = || hears.try_iter().collect::<Vec<_>>();
    wait("nothing");
    assert_eq!(told(), [("nothing", Ok(()))]);
    let first = write();
    wait("first");
    let second = write();
    wait("second");
    wait("second again");
    let third = write();
    wait("third");
    assert!(second.send(Ok(())).is_ok());
    Arc::clone(&journal).wake();
    assert_eq!(told(), []);
    assert!(first.send(Ok(())).is_ok());
    Arc::clone(&journal).wake();
    assert_eq!(told(), [("first", Ok(())), ("second", Ok(())), ("second again", Ok(()))]);
    assert!(third.send(Err(VolumeError::Closed)).is_ok());
    Arc::clone(&journal).wake();
    assert_eq!(told(), [("third", Err(VolumeError::Closed))]);

    let journal = Journal::<Write>::new();
    let (_end, write) = mpsc::channel();
    journal.add(Write(write));
    journal.when_durable(move |outcome| {
        let _ = heard.send(("lost", outcome));
    });
    journal.fail(VolumeError::Closed);
    assert_eq!(told(), [("lost", Err(VolumeError::Closed))]);
}

/// A sync after a failed write must not report success: a database would acknowledge lost data.
#[test]
fn nothing_is_durable_after_a_write_that_failed() {
    let journal = Journal::<Ready<Result<(), VolumeError>>>::new();
    journal.add(ready(Ok(())));
    assert_eq!(journal.sync(), Ok(()));
    journal.add(ready(Err(VolumeError::Closed)));
    assert_eq!(journal.sync(), Err(VolumeError::Closed));
}

/// A bulk load that outruns the nodes would otherwise queue a gigabyte.
#[test]
fn few_large_writes_fill_the_journal_until_they_are_durable() {
    let journal = Journal::new();
    let mut ends = VecDeque::new();
    while !journal.is_full() {
        let (end, write) = mpsc::channel();
        journal.add_pages(Write(write), 128);
        ends.push_back(end);
    }
    assert_eq!(ends.len(), 64);
    assert!(ends.front().is_some_and(|end| end.send(Ok(())).is_ok()));
    Arc::clone(&journal).wake();
    assert!(!journal.is_full());
}
