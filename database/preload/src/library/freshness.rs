//! Holds a session's transactions until the server shows every commit that preceded them.
//!
//! Any input may hold the start of a transaction, so each one must be followed by a round before
//! the next first snapshot. A statement without that round is refused.

use core::cell::Cell;
use core::ptr;
use core::sync::atomic::Ordering::{Relaxed, SeqCst};
use core::sync::atomic::{AtomicBool, AtomicPtr, AtomicU32};
use core::time::Duration;

use super::postgres;
use super::rounds::{self, READER_SESSION, REMOTE_REPLICA, REPLICA, Reads, Rounds};
use super::system::{self, Descriptor};

/// How long a session waits whose settings are not known yet: at its login, and before a reload.
const UNCERTAIN_WAIT: Duration = Duration::from_millis(250);

/// How often a waiting session looks for an interrupt whose signal has come just before its sleep.
const INTERRUPT_POLL: Duration = Duration::from_millis(100);

static ROUNDS: AtomicPtr<Rounds> = AtomicPtr::new(ptr::null_mut());

/// Whether no round has followed the last input.
static IS_OWED: AtomicBool = AtomicBool::new(false);

/// Whether the current snapshot was taken without its round.
static IS_STALE: AtomicBool = AtomicBool::new(false);

/// Whether this request has not waited, because the session's reads were eventual.
static HAS_SKIPPED: AtomicBool = AtomicBool::new(false);

/// Whether a cancel request has ended the last wait.
static WAS_CANCELLED: AtomicBool = AtomicBool::new(false);

/// Whether a wait of this transaction has failed. Until that round is granted, it waits no more.
static HAS_TIMED_OUT: AtomicBool = AtomicBool::new(false);

/// The round of the last wait.
static AWAITED: AtomicU32 = AtomicU32::new(0);

pub(crate) fn attach(file: &Descriptor) -> Option<()> {
    let (address, _) = file.map().filter(|(_, bytes)| *bytes >= size_of::<Rounds>())?;
    ROUNDS.store(address.cast(), Relaxed);
    Some(())
}

fn shared() -> Option<&'static Rounds> {
    // SAFETY: `attach` has mapped the words, and they are never unmapped.
    unsafe { ROUNDS.load(Relaxed).as_ref() }
}

fn role() -> Option<u32> {
    shared().map(|rounds| rounds.role.load(Relaxed))
}

fn reads() -> Reads {
    match Reads::of(postgres::setting) {
        Reads::Fresh(_) if role() == Some(REMOTE_REPLICA) => Reads::Unavailable,
        reads => reads,
    }
}

/// Returns whether the replay waits for a page of this session, or by `search` for a lock of it.
fn blocks_replay(search: u32) -> bool {
    postgres::pins_awaited_buffer()
        || shared().is_some_and(|words| words.is_blocker(system::getpid(), search))
}

/// Returns whether this session, which has just logged in, is one that waits.
pub(crate) fn applies() -> bool {
    role().is_some_and(|role| role != 0 || postgres::setting(READER_SESSION).is_some())
}

/// Runs in a new backend, before PostgreSQL's own code.
pub(crate) fn await_login() {
    if role() == Some(REPLICA) {
        await_round(UNCERTAIN_WAIT, || false);
    }
}

/// Runs after input has been read from the client, and before PostgreSQL sees it.
pub(crate) fn after_input() {
    IS_OWED.store(true, Relaxed);
    HAS_SKIPPED.store(false, Relaxed);
    if !postgres::has_snapshot() || postgres::is_read_committed() {
        let may_change = postgres::is_reload_pending() && role() != Some(REMOTE_REPLICA);
        before_snapshot(match reads() {
            Reads::Eventual if may_change => Reads::Fresh(UNCERTAIN_WAIT),
            reads => reads,
        });
    }
}

/// Runs at the end of a statement. The input that has been read may continue with a transaction.
pub(crate) fn after_statement() {
    let may_catch_up = HAS_SKIPPED.load(Relaxed) && postgres::is_read_committed();
    if IS_OWED.load(Relaxed) && (!postgres::has_snapshot() || may_catch_up) {
        before_snapshot(reads());
    }
}

/// Runs when the session is outside a transaction, and ready for the next request.
pub(crate) fn after_transaction() {
    HAS_TIMED_OUT.store(false, Relaxed);
}

fn before_snapshot(reads: Reads) {
    HAS_SKIPPED.store(reads == Reads::Eventual, Relaxed);
    // An interrupt may end the wait with an error.
    let was_stale = IS_STALE.swap(reads != Reads::Eventual, Relaxed);
    let Reads::Fresh(timeout) = reads else { return };
    // PostgreSQL ignores a cancel request that has arrived while the session was idle.
    let was_cancelled = postgres::is_cancelled();
    let is_yielding = Cell::new(false);
    let search = shared().map_or(0, Rounds::next_search);
    let is_over = || {
        // The replay may itself be waiting for this process, as for `DROP DATABASE`.
        postgres::set_waiting(true);
        postgres::check_for_interrupts();
        // It may also be waiting for this transaction, which must then be allowed to finish.
        is_yielding.set(postgres::has_snapshot() && blocks_replay(search));
        WAS_CANCELLED.store(postgres::is_cancelled() && !was_cancelled, Relaxed);
        is_yielding.get() || WAS_CANCELLED.load(Relaxed)
    };
    IS_OWED.store(false, Relaxed);
    WAS_CANCELLED.store(false, Relaxed);
    let granted = shared().map_or(0, |words| words.granted.load(SeqCst));
    let is_futile =
        HAS_TIMED_OUT.load(Relaxed) && !rounds::is_granted(AWAITED.load(Relaxed), granted);
    let is_granted = !is_futile && await_round(timeout, is_over);
    postgres::set_waiting(false);
    if !is_granted && is_yielding.get() {
        IS_OWED.store(true, Relaxed);
        IS_STALE.store(was_stale, Relaxed);
    } else {
        HAS_TIMED_OUT.store(!is_granted, Relaxed);
        IS_STALE.store(!is_granted, Relaxed);
    }
}

/// Returns the session's settings, if they forbid it to read now.
pub(crate) fn refusal() -> Option<Reads> {
    let reads = (IS_STALE.load(Relaxed) || has_skipped()).then(reads);
    reads.filter(|reads| *reads != Reads::Eventual)
}

pub(crate) fn has_skipped() -> bool {
    HAS_SKIPPED.load(Relaxed)
}

pub(crate) fn was_cancelled() -> bool {
    WAS_CANCELLED.load(Relaxed)
}

/// Returns whether a round that begins after this call is granted in time.
fn await_round(timeout: Duration, is_over: impl Fn() -> bool) -> bool {
    let Some(words) = shared() else { return false };
    let (round, must_ring) = words.request();
    AWAITED.store(round, Relaxed);
    if must_ring {
        words.bell.fetch_add(1, SeqCst);
        system::futex_wake(&words.bell);
    }
    let deadline = system::now().saturating_add(timeout);
    loop {
        let (granted, now) = (words.granted.load(SeqCst), system::now());
        if rounds::is_granted(round, granted) {
            return true;
        }
        if now >= deadline || is_over() {
            return false;
        }
        let until = deadline.min(now + INTERRUPT_POLL);
        system::futex_wait(&words.granted, granted, rounds::bit(round), until);
    }
}
