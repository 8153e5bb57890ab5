//! The functions and variables of PostgreSQL that the library uses. Each has had its type since
//! version 14, and none has a structure that depends on the version.

use core::ffi::{CStr, c_char, c_int, c_void};
use core::mem::transmute;
use core::ptr;
use core::sync::atomic::AtomicPtr;
use core::sync::atomic::Ordering::Relaxed;

use super::system;

/// The level `ERROR`.
const ERROR: c_int = 21;

/// `XACT_READ_COMMITTED`.
const READ_COMMITTED: c_int = 1;

/// `PG_WAIT_EXTENSION`.
const WAIT_EVENT: u32 = 0x0700_0000;

type Word = usize;

/// `ExecutorStart_hook_type`.
type StartQuery = unsafe extern "C" fn(Word, c_int);

/// `ProcessUtility_hook_type`.
type RunUtility = unsafe extern "C" fn(Word, Word, bool, c_int, Word, Word, Word, Word);

/// `PQcommMethods`: the functions by which a process sends messages to its client.
#[derive(Clone, Copy)]
#[repr(C)]
pub(crate) struct Output {
    _buffering: [*const c_void; 4],
    pub(crate) put: unsafe extern "C" fn(u8, *const u8, usize) -> c_int,
    pub(crate) put_without_blocking: unsafe extern "C" fn(u8, *const u8, usize),
}

/// Defines a function that returns each symbol's address, and [`resolve`].
macro_rules! symbols {
    ($($name:ident = $symbol:literal: $type:ty,)*) => {
        #[allow(non_camel_case_types)]
        enum Symbol { $($name,)* }

        const NAMES: &[&CStr] = &[$($symbol,)*];

        $(fn $name() -> $type {
            let address = ADDRESSES.get(Symbol::$name as usize).map(|it| it.load(Relaxed));
            // SAFETY: `resolve` has found the symbol, which has this type.
            unsafe { transmute::<*mut c_void, $type>(address.unwrap_or_default()) }
        })*
    };
}

symbols! {
    methods = c"PqCommMethods": *mut *const Output,
    first_snapshot_set = c"FirstSnapshotSet": *const bool,
    active_snapshot_set = c"ActiveSnapshotSet": extern "C" fn() -> bool,
    is_aborted = c"IsAbortedTransactionBlockState": extern "C" fn() -> bool,
    delays_recovery = c"HoldingBufferPinThatDelaysRecovery": extern "C" fn() -> bool,
    query_hook = c"ExecutorStart_hook": *mut Option<StartQuery>,
    standard_query = c"standard_ExecutorStart": StartQuery,
    utility_hook = c"ProcessUtility_hook": *mut Option<RunUtility>,
    standard_utility = c"standard_ProcessUtility": RunUtility,
    wait_event = c"my_wait_event_info": *const *mut u32,
    idle_timeout_pending = c"IdleSessionTimeoutPending": *mut c_int,
    open_timeout_pending = c"IdleInTransactionSessionTimeoutPending": *mut c_int,
    isolation = c"XactIsoLevel": *const c_int,
    am_walsender = c"am_walsender": *const bool,
    interrupt_pending = c"InterruptPending": *const c_int,
    cancel_pending = c"QueryCancelPending": *const c_int,
    reload_pending = c"ConfigReloadPending": *const c_int,
    process_interrupts = c"ProcessInterrupts": extern "C" fn(),
    reading_message = c"pq_is_reading_msg": extern "C" fn() -> bool,
    in_recovery = c"RecoveryInProgress": extern "C" fn() -> bool,
    flush_position = c"GetFlushRecPtr": extern "C" fn(Option<&mut u32>) -> u64,
    option = c"GetConfigOption": unsafe extern "C" fn(*const c_char, bool, bool) -> *const c_char,
    errstart = c"errstart": unsafe extern "C" fn(c_int, *const c_char) -> bool,
    errcode = c"errcode": extern "C" fn(c_int) -> c_int,
    errmsg = c"errmsg_internal": unsafe extern "C" fn(*const c_char, ...) -> c_int,
    errfinish = c"errfinish": unsafe extern "C" fn(*const c_char, c_int, *const c_char),
}

static ADDRESSES: [AtomicPtr<c_void>; NAMES.len()] = [const { AtomicPtr::new(ptr::null_mut()) }; _];

/// Finds the symbols. No other function of this module may be called unless this has succeeded.
pub(crate) fn resolve() -> Option<()> {
    for (name, address) in NAMES.iter().zip(&ADDRESSES) {
        address.store(system::symbol(name)?.as_ptr(), Relaxed);
    }
    Some(())
}

fn read<T>(variable: *const T) -> T {
    // SAFETY: it is a variable of PostgreSQL, which only this thread and its signal handlers write.
    unsafe { variable.read_volatile() }
}

pub(crate) fn output() -> &'static Output {
    // SAFETY: every table is a static variable.
    unsafe { &*read(methods()) }
}

pub(crate) fn set_output(output: &'static Output) {
    // SAFETY: only this thread uses the variable.
    unsafe { methods().write(output) }
}

/// The hooks that ours have displaced.
static NEXT_HOOKS: [AtomicPtr<c_void>; 2] = [const { AtomicPtr::new(ptr::null_mut()) }; _];

/// Calls [`super::session::before_execution`] before each query, and each command that reads data.
pub(crate) fn install_hooks() {
    unsafe extern "C" fn query(description: Word, flags: c_int) {
        super::session::before_execution();
        // SAFETY: `install_hooks` has stored a function of this type.
        unsafe {
            let next = transmute::<*mut c_void, StartQuery>(NEXT_HOOKS[0].load(Relaxed));
            next(description, flags);
        }
    }

    unsafe extern "C" fn utility(
        statement: Word,
        text: Word,
        is_read_only: bool,
        context: c_int,
        parameters: Word,
        environment: Word,
        receiver: Word,
        completion: Word,
    ) {
        // The commands that control transactions and settings run without a snapshot, unless
        // an error has left one behind.
        if active_snapshot_set()() && !is_aborted()() {
            super::session::before_execution();
        }
        // SAFETY: `install_hooks` has stored a function of this type.
        unsafe {
            let next = transmute::<*mut c_void, RunUtility>(NEXT_HOOKS[1].load(Relaxed));
            next(
                statement,
                text,
                is_read_only,
                context,
                parameters,
                environment,
                receiver,
                completion,
            );
        }
    }

    // SAFETY: only this thread uses the variables.
    let (next_query, next_utility) =
        unsafe { (query_hook().replace(Some(query)), utility_hook().replace(Some(utility))) };
    NEXT_HOOKS[0].store(next_query.unwrap_or(standard_query()) as *mut c_void, Relaxed);
    NEXT_HOOKS[1].store(next_utility.unwrap_or(standard_utility()) as *mut c_void, Relaxed);
}

/// Shows in `pg_stat_activity` whether the session waits. PostgreSQL takes it for idle meanwhile,
/// so this also withdraws the timeouts of idle sessions.
pub(crate) fn set_waiting(is_waiting: bool) {
    // SAFETY: only this thread and its signal handlers write these, and the pointer is never null.
    unsafe {
        read(wait_event()).write_volatile(if is_waiting { WAIT_EVENT } else { 0 });
        idle_timeout_pending().write_volatile(0);
        open_timeout_pending().write_volatile(0);
    }
}

/// Returns whether the transaction has taken a snapshot.
pub(crate) fn has_snapshot() -> bool {
    read(first_snapshot_set())
}

/// Returns whether each statement of the transaction takes its own snapshot.
pub(crate) fn is_read_committed() -> bool {
    read(isolation()) <= READ_COMMITTED
}

/// Returns whether the replay waits to clean a page that this process, with a cursor, has pinned.
pub(crate) fn pins_awaited_buffer() -> bool {
    delays_recovery()()
}

pub(crate) fn is_wal_sender() -> bool {
    read(am_walsender())
}

/// Returns whether the process is reading a message of its client.
pub(crate) fn is_reading_message() -> bool {
    reading_message()()
}

pub(crate) fn is_cancelled() -> bool {
    read(cancel_pending()) != 0
}

/// Returns whether the configuration is read again before the next request runs.
pub(crate) fn is_reload_pending() -> bool {
    read(reload_pending()) != 0
}

/// `CHECK_FOR_INTERRUPTS`. It may not return, so no caller may hold a value with a destructor.
pub(crate) fn check_for_interrupts() {
    if read(interrupt_pending()) != 0 {
        process_interrupts()();
    }
}

/// Returns the end of the durable WAL, which is unknown during a recovery.
pub(crate) fn durable_end() -> Option<u64> {
    (!in_recovery()()).then(|| flush_position()(None))
}

/// Returns the text of a custom setting. It is valid until the next statement.
pub(crate) fn setting<'a>(name: &CStr) -> Option<&'a [u8]> {
    // SAFETY: the argument is a C string, and so is the result unless it is null.
    unsafe { option()(name.as_ptr(), true, false).as_ref().map(|it| CStr::from_ptr(it).to_bytes()) }
}

/// Aborts the statement, as `ereport(ERROR)` does. No caller may hold a value with a destructor.
pub(crate) fn raise(sqlstate: &[u8; 5], message: &CStr) {
    let code = sqlstate.iter().rev().fold(0, |code, digit| code << 6 | c_int::from(digit - b'0'));
    // SAFETY: each pointer is null where that is allowed, or a static C string.
    unsafe {
        if errstart()(ERROR, ptr::null()) {
            errcode()(code);
            errmsg()(c"%s".as_ptr(), message.as_ptr());
            errfinish()(c"quorate".as_ptr(), 0, c"fresh reads".as_ptr());
        }
    }
}
