//! The shared library that runs inside PostgreSQL. It neither allocates nor locks.
//!
//! It replaces a few functions of the C library, so that the postmaster accepts an endpoint's
//! client as if it had connected over TCP, relation files are read from the writer's mirror, and
//! reads on a replica are fresh. In other programs it changes nothing.
#![no_std]

#[path = "library/client.rs"]
mod client;
#[path = "library/freshness.rs"]
mod freshness;
#[path = "library/handoff.rs"]
mod handoff;
#[allow(dead_code, reason = "the rest is for the writer")]
mod index;
#[allow(dead_code, reason = "the rest is for the endpoints")]
mod message;
#[path = "library/postgres.rs"]
mod postgres;
#[path = "library/reading.rs"]
mod reading;
#[allow(dead_code, reason = "the rest is for the instance")]
mod rounds;
#[path = "library/session.rs"]
mod session;
#[path = "library/system.rs"]
mod system;

use core::ffi::CStr;
use core::sync::atomic::{AtomicBool, Ordering};

use message::Attachment;

static IS_POSTGRES: AtomicBool = AtomicBool::new(false);

#[used]
// SAFETY: the loader calls each entry of this section as a C function.
#[unsafe(link_section = ".init_array")]
static CONSTRUCTOR: extern "C" fn() = start;

extern "C" fn start() {
    // `setpriv` or a wrapper script may run first, and must pass the library on.
    if system::variable(c"PostmasterPid").is_none() {
        return;
    }
    hide();
    if postgres::resolve().is_none() || attach().is_none() {
        // Without its rounds, a replica would serve old rows.
        system::abort();
    }
    session::install();
    // SAFETY: the handlers only make system calls, and the library is never unloaded.
    if unsafe { system::pthread_atfork(client::check, client::release, client::keep) } != 0 {
        return;
    }
    IS_POSTGRES.store(true, Ordering::Relaxed);
    // SAFETY: both arguments are valid for their lengths.
    unsafe {
        if !system::getenv(message::PROBE_VARIABLE.as_ptr()).is_null() {
            system::write(1, message::LOADED.as_ptr(), message::LOADED.len());
        }
    }
}

/// Takes the files that the instance has sent to the standard input.
fn attach() -> Option<()> {
    let mut files = [const { None }; 3];
    let mut kind = [0];
    while let Some((_, Some(file))) = system::receive(0, &mut kind) {
        *files.get_mut(usize::from(kind[0]))? = Some(file);
    }
    if files.iter().any(Option::is_some) {
        drop(system::Descriptor(0));
        // SAFETY: the path is a C string. The file gets the lowest free descriptor.
        unsafe { system::open(c"/dev/null".as_ptr(), 0) };
    }
    let mut take = |kind: Attachment| files.get_mut(kind as usize)?.take();
    if let Some((mirror, index)) = take(Attachment::Mirror).zip(take(Attachment::Index)) {
        reading::attach(mirror, &index);
    }
    take(Attachment::Rounds).map_or(Some(()), |rounds| freshness::attach(&rounds))
}

/// Keeps the library from the server's children, such as `archive_command`. It is the last entry of
/// `LD_PRELOAD`, and names an inherited descriptor.
fn hide() {
    const NAME: &CStr = c"LD_PRELOAD";
    // SAFETY: the process has one thread, and the value is a writable C string. It is changed only
    // after the last use of `list`, and within its length.
    unsafe {
        let value = system::getenv(NAME.as_ptr());
        if value.is_null() {
            return;
        }
        let list = CStr::from_ptr(value).to_bytes();
        let own = list.rsplit(|byte| *byte == b':').next().unwrap_or_default();
        let number = own.strip_prefix(b"/proc/self/fd/").and_then(|text| str::from_utf8(text).ok());
        let Some(descriptor) = number.and_then(|text| text.parse().ok()) else { return };
        drop(system::Descriptor(descriptor));
        match (list.len() - own.len()).checked_sub(1) {
            Some(separator) => value.add(separator).write(0),
            None => _ = system::unsetenv(NAME.as_ptr()),
        }
    }
}

fn is_postgres() -> bool {
    IS_POSTGRES.load(Ordering::Relaxed)
}

#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    system::abort()
}
