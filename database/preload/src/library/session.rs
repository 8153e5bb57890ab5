//! Watches the input and the output of a backend, for [fresh reads](super::freshness).
//!
//! The input may be encrypted, so only its arrival counts. The output passes through a table of
//! PostgreSQL's, before any encryption. A session that needs neither gets the original table back.

use core::cell::UnsafeCell;
use core::ffi::{CStr, c_int};
use core::mem::MaybeUninit;
use core::sync::atomic::Ordering::Relaxed;
use core::sync::atomic::{AtomicBool, AtomicPtr, AtomicUsize};
use core::{ptr, slice};

use super::message::collect;
use super::postgres::{self, Output};
use super::rounds::{KEEPALIVE_BYTES, READ_INDEX, READS, Reads};
use super::{freshness, system};

/// The first bytes of a TLS record with application data. Its length follows.
const TLS_DATA: [u8; 3] = [23, 3, 3];

/// An error: its SQLSTATE, its message and its hint.
type Refusal = (&'static [u8; 5], &'static CStr, &'static str);

const LATE: Refusal = (
    b"40001",
    c"cannot confirm within quorate.read_timeout that this server has the latest commits",
    "Retry the transaction. To accept older data, set quorate.reads to 'eventual'.",
);

const CANCELLED: Refusal = (b"57014", c"canceling statement due to user request", "");

const CHANGED: Refusal = (
    b"25001",
    c"cannot change quorate.reads to 'fresh' after the snapshot has been taken",
    "Set it before the transaction's first query.",
);

const UNAVAILABLE: Refusal = (
    b"0A000",
    c"a replica in a secondary region cannot serve fresh reads",
    "Read in the primary region, or set quorate.reads to 'eventual'.",
);

const INVALID_READS: Refusal = (
    b"22023",
    c"invalid value for parameter \"quorate.reads\"",
    "Set it to 'fresh' or 'eventual'.",
);

const INVALID_TIMEOUT: Refusal = (
    b"22023",
    c"invalid value for parameter \"quorate.read_timeout\"",
    "Set it to a duration such as '5s' or '250ms'.",
);

struct OwnOutput(UnsafeCell<MaybeUninit<Output>>);

// SAFETY: it is written once, while the process has one thread.
unsafe impl Sync for OwnOutput {}

static OWN: OwnOutput = OwnOutput(UnsafeCell::new(MaybeUninit::uninit()));

static ORIGINAL: AtomicPtr<Output> = AtomicPtr::new(ptr::null_mut());

/// Whether the session has logged in, and waits for rounds.
static WAITS: AtomicBool = AtomicBool::new(false);

/// Whether it is the WAL sender of a replica that asks for rounds.
static ANSWERS: AtomicBool = AtomicBool::new(false);

/// The length of the TLS record whose header was the last input.
static RECORD_BYTES: AtomicUsize = AtomicUsize::new(0);

pub(crate) fn install() {
    let mut own = *postgres::output();
    ORIGINAL.store(ptr::from_ref(postgres::output()).cast_mut(), Relaxed);
    own.put = put;
    own.put_without_blocking = put_without_blocking;
    // SAFETY: this is the only write, and precedes every read.
    postgres::set_output(unsafe { (*OWN.0.get()).write(own) });
}

fn original() -> &'static Output {
    // SAFETY: `install` has stored a static reference, before it made its functions reachable.
    unsafe { &*ORIGINAL.load(Relaxed) }
}

/// # Safety
/// As for the C function.
#[unsafe(no_mangle)]
unsafe extern "C" fn recv(socket: c_int, buffer: *mut u8, room: usize, flags: c_int) -> isize {
    // SAFETY: these are the caller's arguments.
    let count = unsafe { system::recv(socket, buffer, room, flags) };
    if count > 0 && WAITS.load(Relaxed) && postgres::is_reading_message() {
        // SAFETY: the kernel has written so many bytes.
        let input = unsafe { slice::from_raw_parts(buffer, count.cast_unsigned()) };
        // OpenSSL reads a record's header first. The client had written all of the record by then.
        if RECORD_BYTES.swap(0, Relaxed) != room {
            if let Some(&[high, low]) = input.strip_prefix(&TLS_DATA) {
                RECORD_BYTES.store(u16::from_be_bytes([high, low]).into(), Relaxed);
            }
            freshness::after_input();
        }
    }
    count
}

/// # Safety
/// Unless `length` is zero, `start` must have so many bytes.
unsafe fn body<'a>(start: *const u8, length: usize) -> &'a [u8] {
    // SAFETY: as the caller has promised.
    if length == 0 { &[] } else { unsafe { slice::from_raw_parts(start, length) } }
}

fn send(kind: u8, body: &[u8]) -> c_int {
    // SAFETY: `body` is valid for its length.
    unsafe { (original().put)(kind, body.as_ptr(), body.len()) }
}

unsafe extern "C" fn put(kind: u8, start: *const u8, length: usize) -> c_int {
    // SAFETY: these are PostgreSQL's arguments.
    let body = unsafe { body(start, length) };
    if !WAITS.load(Relaxed) {
        if kind == b'Z' {
            after_login();
        }
        return send(kind, body);
    }
    match kind {
        b'E' if let Some(refusal) = refusal().filter(|_| may_be_due_to_old_data(body)) => {
            return send_error(refusal);
        }
        // The result of a function call, which has passed no hook.
        b'V' => before_execution(),
        b'C' | b'Z' => freshness::after_statement(),
        _ => {}
    }
    if (kind, body) == (b'Z', b"I") {
        freshness::after_transaction();
    }
    send(kind, body)
}

fn after_login() {
    if postgres::is_wal_sender() && postgres::setting(READ_INDEX).is_some() {
        ANSWERS.store(true, Relaxed);
    } else if !postgres::is_wal_sender() && freshness::applies() {
        WAITS.store(true, Relaxed);
        postgres::install_hooks();
    } else {
        postgres::set_output(original());
    }
}

fn refusal() -> Option<Refusal> {
    Some(match freshness::refusal()? {
        Reads::Invalid(name) if name == READS => INVALID_READS,
        Reads::Invalid(_) => INVALID_TIMEOUT,
        Reads::Unavailable => UNAVAILABLE,
        _ if freshness::has_skipped() => CHANGED,
        _ if freshness::was_cancelled() => CANCELLED,
        Reads::Fresh(_) | Reads::Eventual => LATE,
    })
}

/// Aborts a statement that would read old data.
pub(crate) fn before_execution() {
    if let Some((sqlstate, message, _)) = refusal() {
        postgres::raise(sqlstate, message);
    }
}

/// A table that has not arrived yet must not appear to be missing.
fn may_be_due_to_old_data(error: &[u8]) -> bool {
    let has = |field: &[u8]| error.split(|byte| *byte == 0).any(|own| own == field);
    has(b"VERROR") && !has(b"C57014")
}

fn send_error((sqlstate, message, hint): Refusal) -> c_int {
    let parts: [&[u8]; _] = [
        b"SERROR\0VERROR\0C",
        sqlstate,
        b"\0M",
        message.to_bytes(),
        b"\0H",
        hint.as_bytes(),
        b"\0\0",
    ];
    let bytes: [u8; 256] = collect(parts.iter().copied().flatten().copied());
    send(b'E', bytes.get(..parts.iter().map(|part| part.len()).sum()).unwrap_or(&bytes))
}

unsafe extern "C" fn put_without_blocking(kind: u8, start: *const u8, length: usize) {
    // SAFETY: these are PostgreSQL's arguments.
    let mut body = unsafe { body(start, length) };
    let answer: [u8; KEEPALIVE_BYTES + 8];
    // A physical WAL sender's own keepalives end with a request for a reply.
    if ANSWERS.load(Relaxed) && matches!((kind, body), (b'd', [b'k', .., 0])) {
        let end = postgres::durable_end().unwrap_or(u64::MAX);
        answer = collect(body.iter().copied().take(KEEPALIVE_BYTES).chain(end.to_be_bytes()));
        body = &answer;
    }
    // SAFETY: `body` is valid for its length.
    unsafe { (original().put_without_blocking)(kind, body.as_ptr(), body.len()) }
}
