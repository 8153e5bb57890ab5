//! Grants the rounds for which a server's sessions wait, and keeps the lease that they need.
//!
//! A replica's [relay](crate::wal_relay) asks the questions. A primary has every commit of its
//! epoch, so its own rounds need only the lease.

use std::os::fd::{AsFd, BorrowedFd};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{fmt, io, thread};

use parking_lot::Mutex;
use quorate_decisions::SOUND;
use quorate_decisions::read_index::{LEASE, ReadIndex};
use quorate_fs::files::lease_clock;
use quorate_preload::SharedRounds;
use quorate_preload::rounds::{REMOTE_REPLICA, REPLICA};

/// How often the lease is renewed. One renewal may be late without delaying a read.
const RENEW_INTERVAL: Duration = Duration::from_millis(LEASE.subsec_millis() as u64 / 3);

/// For how long after the last round that continues.
const RENEW_FOR: Duration = Duration::from_secs(10);

/// Returns whether the writer of an epoch had no successor when it was called.
type Confirm = Box<dyn Fn(u64) -> bool + Send + Sync>;

/// The rounds of one server. Its threads end when the last clone is dropped.
#[derive(Clone)]
pub struct FreshReads(Arc<Shared>);

struct Shared {
    rounds: Arc<SharedRounds>,
    confirm: Confirm,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    index: ReadIndex,
    /// The epoch whose lease a thread is renewing, and until when.
    renewal: Option<(u64, Duration)>,
}

impl fmt::Debug for FreshReads {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_tuple("FreshReads").field(&**self.0.rounds).finish()
    }
}

impl AsFd for FreshReads {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.rounds.as_fd()
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.rounds.ring();
    }
}

impl FreshReads {
    fn new(confirm: Confirm) -> io::Result<Self> {
        let rounds = Arc::new(SharedRounds::new()?);
        Ok(Self(Arc::new(Shared { rounds, confirm, state: Mutex::default() })))
    }

    /// Returns those of a read replica's server. `confirm` checks that the writer of an epoch had
    /// no successor when it was called.
    pub fn of_replica(confirm: impl Fn(u64) -> bool + Send + Sync + 'static) -> io::Result<Self> {
        let reads = Self::new(Box::new(confirm))?;
        reads.0.rounds.role.store(REPLICA, Ordering::SeqCst);
        Ok(reads)
    }

    /// Returns those of a replica in a secondary region, which keeps serving reads while it is cut
    /// off. It has no rounds, and refuses the sessions that ask for fresh reads.
    pub fn of_remote_replica() -> io::Result<Self> {
        let reads = Self::new(Box::new(|_| false))?;
        reads.0.rounds.role.store(REMOTE_REPLICA, Ordering::SeqCst);
        Ok(reads)
    }

    /// Returns whether its sessions can wait for rounds.
    pub(crate) fn has_rounds(&self) -> bool {
        self.0.rounds.role.load(Ordering::SeqCst) != REMOTE_REPLICA
    }

    /// Starts those of the primary of `epoch`, for the sessions of the reader endpoint.
    pub fn of_primary(
        epoch: u64,
        confirm: impl Fn() -> bool + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let reads = Self::new(Box::new(move |_| confirm()))?;
        reads.on_demand(move |reads| {
            while reads.is_wanted() && reads.ask(epoch) {
                reads.update(|index| {
                    index.answer(0);
                    index.receive(SOUND, 0, 0);
                });
            }
        })?;
        Ok(reads)
    }

    /// Starts a thread that calls `ask` whenever a session may need a round.
    pub(crate) fn on_demand(&self, ask: impl Fn(&Self) + Send + 'static) -> io::Result<()> {
        let (rounds, shared) = (Arc::clone(&self.0.rounds), Arc::downgrade(&self.0));
        let serve = move || rounds.serve(|| shared.upgrade().map(|own| ask(&Self(own))).is_some());
        thread::Builder::new().name("rounds".into()).spawn(serve).map(drop)
    }

    /// Publishes the sessions for whose locks the replay waits. They stop waiting for it.
    pub(crate) fn find_blockers(&self, search: impl FnOnce() -> Vec<u32>) {
        self.0.rounds.find_blockers(search);
        self.0.rounds.wake_sessions();
    }

    /// Returns whether a session needs another round.
    pub(crate) fn is_wanted(&self) -> bool {
        self.0.rounds.is_wanted()
    }

    /// Begins a round, unless a question is in flight. The caller then asks the primary of `epoch`.
    pub(crate) fn ask(&self, epoch: u64) -> bool {
        let (mut state, now) = (self.0.state.lock(), lease_clock());
        let Some(round) = state.index.ask(epoch, now) else { return false };
        self.0.rounds.begin(round);
        let earlier = state.renewal.replace((epoch, now + RENEW_FOR));
        // The thread of an earlier epoch may wait for a lost machine.
        if earlier.is_none_or(|(renewed, _)| renewed != epoch) {
            let shared = Arc::downgrade(&self.0);
            let renewing = thread::Builder::new().name("read-lease".into());
            if renewing.spawn(move || renew(&shared, epoch)).is_err() {
                state.renewal = None;
            }
        }
        true
    }

    /// Makes a `change`, and grants the rounds that it completes.
    pub(crate) fn update(&self, change: impl FnOnce(&mut ReadIndex)) {
        let index = &mut self.0.state.lock().index;
        change(index);
        self.0.rounds.grant(index.grant(SOUND));
    }
}

fn renew(shared: &Weak<Shared>, epoch: u64) {
    while let Some(reads) = shared.upgrade().map(FreshReads) {
        let started = lease_clock();
        let is_confirmed = (reads.0.confirm)(epoch);
        if is_confirmed {
            reads.update(|index| index.confirm(epoch, started));
        }
        let mut state = reads.0.state.lock();
        // After a failure, a session without a time limit may still be waiting.
        state.renewal.take_if(|(own, until)| *own == epoch && is_confirmed && *until <= started);
        if state.renewal.is_none_or(|(current, _)| current != epoch) {
            return;
        }
        drop(state);
        drop(reads);
        thread::sleep((started + RENEW_INTERVAL).saturating_sub(lease_clock()));
    }
}
