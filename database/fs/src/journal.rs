//! Tracks which writes are durable.

use std::collections::VecDeque;
use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

use quorate_volume::volume::VolumeError;

use super::sync::{Condvar, Mutex, MutexGuard, keep_locked};

/// The maximum number of writes in flight. Further writers block.
const WRITES_MAX: usize = 512;

/// The same for their pages: 64 MiB, which are in memory twice, and ahead of the next commit.
const PAGES_MAX: usize = 8192;

/// The sequence number of a write.
pub type Sequence = u64;

/// A callback that runs when writes become durable or fail.
struct Then(Box<dyn FnOnce(Result<(), VolumeError>) + Send>);

impl fmt::Debug for Then {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Then")
    }
}

/// The writes in flight. They become durable in the order in which they were added.
#[derive(Debug)]
pub struct Journal<C> {
    state: Mutex<State<C>>,
    moved: Condvar,
    /// Signalled when a write is deferred and none is in flight, and when the journal is closed.
    idle: Condvar,
}

#[derive(Debug)]
struct State<C> {
    /// Each with the number of its pages.
    in_flight: VecDeque<(C, usize)>,
    /// The sum of those numbers.
    pages: usize,
    /// Every write with a number up to this one is durable.
    durable: Sequence,
    /// Callbacks, each with the last write it waits for, in ascending order.
    waiting: VecDeque<(Sequence, Then)>,
    failed: Option<VolumeError>,
    /// Whether a write is deferred until none is in flight.
    is_put_off: bool,
    is_closed: bool,
}

impl<C> Journal<C>
where
    C: Future<Output = Result<(), VolumeError>> + Send + Unpin + 'static,
{
    /// Returns a journal without writes.
    #[must_use]
    pub fn new() -> Arc<Self> {
        let state = State {
            in_flight: VecDeque::new(),
            pages: 0,
            durable: 0,
            waiting: VecDeque::new(),
            failed: None,
            is_put_off: false,
            is_closed: false,
        };
        Arc::new(Self { state: Mutex::new(state), moved: Condvar::new(), idle: Condvar::new() })
    }

    /// Adds a write, and returns its number.
    pub fn add(self: &Arc<Self>, commit: C) -> Sequence {
        self.add_pages(commit, 1)
    }

    /// The same for a write of so many `pages`.
    pub(crate) fn add_pages(self: &Arc<Self>, commit: C, pages: usize) -> Sequence {
        let mut state = self.lock();
        state.pages += pages;
        state.in_flight.push_back((commit, pages));
        let number = state.last();
        let mut state = keep_locked(&self.state, state);
        // Only the first write is polled: no other can become durable before it.
        if state.in_flight.len() == 1 {
            self.advance(&mut state);
            Self::tell(state);
        }
        number
    }

    /// Returns the number that the next write will have.
    pub fn next(&self) -> Sequence {
        self.lock().last().saturating_add(1)
    }

    /// Defers a write if others are in flight, and returns whether it did. [`Self::wait_idle`]
    /// returns when they have completed.
    pub fn puts_off(&self) -> bool {
        let mut state = self.lock();
        state.is_put_off = !state.in_flight.is_empty();
        state.is_put_off
    }

    /// Defers a write, whether or not others are in flight.
    pub fn put_off(&self) {
        let mut state = self.lock();
        if !std::mem::replace(&mut state.is_put_off, true) && state.is_due() {
            self.idle.notify_all();
        }
    }

    /// Waits until a write is deferred and none is in flight. Returns `false` once the journal is
    /// closed.
    pub fn wait_idle(&self) -> bool {
        let mut state = self.lock();
        while !state.is_closed && !state.is_due() {
            state = self.idle.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        state.is_put_off = false;
        !state.is_closed
    }

    /// Closes the journal, which ends [`Self::wait_idle`].
    pub fn close(&self) {
        self.lock().is_closed = true;
        self.idle.notify_all();
    }

    /// Waits until there is room for another write.
    ///
    /// # Errors
    /// Returns the error that has stopped writes.
    pub fn wait_for_room(&self) -> Result<(), VolumeError> {
        self.wait_while(|state| state.in_flight.len() >= WRITES_MAX)
    }

    /// The same for a write of file contents, which is also limited by the pages in flight.
    pub(crate) fn wait_until_not_full(&self) -> Result<(), VolumeError> {
        self.wait_while(State::is_full)
    }

    pub(crate) fn is_full(&self) -> bool {
        self.lock().is_full()
    }

    fn wait_while(&self, is_blocked: fn(&State<C>) -> bool) -> Result<(), VolumeError> {
        let mut state = self.lock();
        while is_blocked(&state) && state.failed.is_none() {
            state = self.moved.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        state.failed.map_or(Ok(()), Err)
    }

    /// Waits until all writes added so far are durable.
    ///
    /// # Errors
    /// Fails if their durability can never be confirmed.
    pub fn sync(&self) -> Result<(), VolumeError> {
        let wanted = self.lock().last();
        self.sync_through(wanted)
    }

    /// The same for the writes up to number `wanted`.
    pub(crate) fn sync_through(&self, wanted: Sequence) -> Result<(), VolumeError> {
        let mut state = self.lock();
        loop {
            if let Some(outcome) = state.outcome(wanted) {
                return outcome;
            }
            state = self.moved.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Calls `then` once all writes added so far are durable or have failed. `then` must not block:
    /// it runs on the volume's event loop, which saves a thread wake-up.
    pub fn when_durable(&self, then: impl FnOnce(Result<(), VolumeError>) + Send + 'static) {
        let mut state = self.lock();
        let wanted = state.last();
        state.waiting.push_back((wanted, Then(Box::new(then))));
        Self::tell(state);
    }

    /// Runs the callbacks whose outcome is known.
    fn tell(mut state: MutexGuard<'_, State<C>>) {
        let mut due = Vec::new();
        while let Some((wanted, _)) = state.waiting.front()
            && let Some(outcome) = state.outcome(*wanted)
        {
            due.extend(state.waiting.pop_front().map(|(_, then)| (then, outcome)));
        }
        drop(state);
        for (Then(then), outcome) in due {
            then(outcome);
        }
    }

    /// Returns the number of the last durable write.
    pub fn durable(&self) -> Sequence {
        self.lock().durable
    }

    /// Returns the error that has permanently stopped writes, if any.
    pub fn failed(&self) -> Option<VolumeError> {
        self.lock().failed
    }

    /// Permanently stops writes with `error`.
    pub fn fail(&self, error: VolumeError) {
        let mut state = self.lock();
        state.failed.get_or_insert(error);
        self.moved.notify_all();
        Self::tell(state);
    }

    fn advance(self: &Arc<Self>, state: &mut State<C>) {
        let waker = Waker::from(Arc::clone(self));
        let mut context = Context::from_waker(&waker);
        while let Some((first, _)) = state.in_flight.front_mut() {
            match Pin::new(first).poll(&mut context) {
                Poll::Pending => break,
                // After a failed write, no later write counts as durable.
                Poll::Ready(Err(error)) => {
                    state.failed.get_or_insert(error);
                    state.pop();
                }
                Poll::Ready(Ok(())) => {
                    state.pop();
                    if state.failed.is_none() {
                        state.durable = state.durable.saturating_add(1);
                    }
                }
            }
        }
        self.moved.notify_all();
        if state.is_due() {
            self.idle.notify_all();
        }
    }

    fn lock(&self) -> MutexGuard<'_, State<C>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<C> State<C> {
    fn is_full(&self) -> bool {
        self.in_flight.len() >= WRITES_MAX || self.pages >= PAGES_MAX
    }

    fn pop(&mut self) {
        self.pages -= self.in_flight.pop_front().map_or(0, |(_, pages)| pages);
    }

    fn is_due(&self) -> bool {
        self.is_put_off && self.in_flight.is_empty()
    }

    fn last(&self) -> Sequence {
        self.durable.saturating_add(self.in_flight.len() as u64)
    }

    /// Returns the outcome of the writes up to `wanted`, or `None` if it is not known yet.
    fn outcome(&self, wanted: Sequence) -> Option<Result<(), VolumeError>> {
        // A failed write is no longer counted, so only `failed` records it.
        if let Some(error) = self.failed {
            return Some(Err(error));
        }
        (self.durable >= wanted).then_some(Ok(()))
    }
}

impl<C> Wake for Journal<C>
where
    C: Future<Output = Result<(), VolumeError>> + Send + Unpin + 'static,
{
    /// Called by the volume's event loop when the oldest write in flight completes.
    fn wake(self: Arc<Self>) {
        let mut state = self.lock();
        self.advance(&mut state);
        Self::tell(state);
    }
}
