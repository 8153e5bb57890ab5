//! The shared library that runs inside PostgreSQL. It neither allocates nor locks.
//!
//! It replaces a few functions of the C library, so that the postmaster accepts an endpoint's
//! client as if it had connected over TCP, and so that relation files are read from the writer's
//! mirror. In other programs it changes nothing.
#![no_std]

#[path = "library/client.rs"]
mod client;
#[path = "library/handoff.rs"]
mod handoff;
#[allow(dead_code, reason = "the rest is for the writer")]
mod index;
#[allow(dead_code, reason = "the rest is for the endpoints")]
mod message;
#[path = "library/reading.rs"]
mod reading;
#[path = "library/system.rs"]
mod system;

use core::ffi::CStr;
use core::sync::atomic::{AtomicBool, Ordering};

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
    reading::attach();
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
