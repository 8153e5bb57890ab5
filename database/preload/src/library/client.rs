//! The client that the postmaster has just accepted, or that a backend serves.
//!
//! Its socket must look like the TCP connection of the offer, even if it is a Unix socket that
//! relays that connection. PostgreSQL refuses TLS on a Unix socket, and applies `local` rules.

use core::ffi::{c_int, c_uint, c_void};
use core::sync::atomic::Ordering::Relaxed;
use core::sync::atomic::{AtomicBool, AtomicI32, AtomicU8, AtomicU32};

use super::message::{Offer, collect};
use super::system::{self, Descriptor};

const NONE: c_int = -1;

/// The descriptor that PostgreSQL has for the client.
static SOCKET: AtomicI32 = AtomicI32::new(NONE);

/// The kernel's identifier of that socket.
static COOKIE: [AtomicU32; 2] = [const { AtomicU32::new(0) }; _];

static OFFER: [AtomicU8; Offer::BYTES] = [const { AtomicU8::new(0) }; _];

/// The connection on which the socket has arrived, unless it is that socket itself. The backend
/// keeps it open, so that the endpoint sees it exit.
static CONNECTION: AtomicI32 = AtomicI32::new(NONE);

/// Whether this process is the client's backend, or a child of that.
static IS_BACKEND: AtomicBool = AtomicBool::new(false);

/// Records a new client, and returns its descriptor for PostgreSQL.
pub(crate) fn adopt(connection: Descriptor, socket: Option<Descriptor>, offer: Offer) -> c_int {
    let (socket, connection) = match socket {
        Some(socket) => (socket.into_raw(), connection.into_raw()),
        None => (connection.into_raw(), NONE),
    };
    COOKIE.iter().zip(cookie(socket)).for_each(|(word, value)| word.store(value, Relaxed));
    OFFER.iter().zip(offer.encode()).for_each(|(byte, value)| byte.store(value, Relaxed));
    CONNECTION.store(connection, Relaxed);
    SOCKET.store(socket, Relaxed);
    socket
}

/// Runs before a fork. A client that the postmaster has dropped must not pass to another child.
pub(crate) extern "C" fn check() {
    if !is_client(SOCKET.load(Relaxed)) {
        release();
    }
}

/// Makes the postmaster forget the client. Runs after a fork.
pub(crate) extern "C" fn release() {
    if !IS_BACKEND.load(Relaxed) {
        SOCKET.store(NONE, Relaxed);
        drop(Descriptor::new(CONNECTION.swap(NONE, Relaxed)));
    }
}

/// Runs in the child of a fork.
pub(crate) extern "C" fn keep() {
    if !IS_BACKEND.swap(true, Relaxed) && SOCKET.load(Relaxed) != NONE {
        super::freshness::await_login();
    }
}

fn cookie(socket: c_int) -> [u32; 2] {
    system::socket_option(socket, system::SO_COOKIE).unwrap_or_default()
}

/// The number alone could belong to another file by now.
fn is_client(socket: c_int) -> bool {
    socket != NONE
        && socket == SOCKET.load(Relaxed)
        && cookie(socket) == COOKIE.each_ref().map(|word| word.load(Relaxed))
}

fn is_relayed_tcp(socket: c_int, level: c_int) -> bool {
    level == system::IPPROTO_TCP && CONNECTION.load(Relaxed) == NONE && is_client(socket)
}

/// # Safety
/// As for the C function.
#[unsafe(no_mangle)]
unsafe extern "C" fn getsockname(socket: c_int, address: *mut u8, length: *mut c_uint) -> c_int {
    let bytes: [u8; Offer::BYTES] = collect(OFFER.iter().map(|byte| byte.load(Relaxed)));
    // SAFETY: these are the caller's arguments.
    unsafe {
        let Some(offer) = Offer::decode(&bytes).filter(|_| is_client(socket)) else {
            return system::getsockname(socket, address, length);
        };
        system::store_address(offer.endpoint, address, length);
    }
    0
}

/// The endpoint applies the TCP settings of a relayed client.
///
/// # Safety
/// As for the C function.
#[unsafe(no_mangle)]
unsafe extern "C" fn setsockopt(
    socket: c_int,
    level: c_int,
    name: c_int,
    value: *const c_void,
    length: c_uint,
) -> c_int {
    if is_relayed_tcp(socket, level) {
        return 0;
    }
    // SAFETY: these are the caller's arguments.
    unsafe { system::setsockopt(socket, level, name, value, length) }
}

/// PostgreSQL reads a TCP setting only to learn the system's default, which any new socket has.
///
/// # Safety
/// As for the C function.
#[unsafe(no_mangle)]
unsafe extern "C" fn getsockopt(
    socket: c_int,
    level: c_int,
    name: c_int,
    value: *mut c_void,
    length: *mut c_uint,
) -> c_int {
    let new = || Descriptor::new(system::socket(system::AF_INET.into(), system::SOCK_STREAM, 0));
    let substitute = is_relayed_tcp(socket, level).then(new).flatten();
    let socket = substitute.as_ref().map_or(socket, |substitute| substitute.0);
    // SAFETY: the pointers are the caller's.
    unsafe { system::getsockopt(socket, level, name, value, length) }
}
