//! Replaces `accept`, so that the postmaster takes clients at its hand-off socket.

use core::ffi::{c_int, c_uint};

use super::client;
use super::message::{Acceptance, DIRECTORY, LINK, Offer, collect};
use super::system::{self, Descriptor, PollFd};

/// How long the postmaster waits for an offer. An endpoint sends it right after connecting.
const OFFER_TIMEOUT_MS: c_int = 100;

/// Room for the path of a Unix socket, or for that of the link to it, as a C string.
type Path = [u8; 128];

/// # Safety
/// As for the C function.
#[unsafe(no_mangle)]
unsafe extern "C" fn accept(listener: c_int, address: *mut u8, length: *mut c_uint) -> c_int {
    let Some(link) = super::is_postgres().then(|| open_link(listener)).flatten() else {
        // SAFETY: these are the caller's arguments.
        return unsafe { system::accept(listener, address, length) };
    };
    client::release();
    // SAFETY: these are the caller's arguments. The address stands if no client is taken.
    let (room, accepted) = unsafe {
        (length.as_ref().copied(), system::accept4(listener, address, length, system::SOCK_CLOEXEC))
    };
    let Some(connection) = Descriptor::new(accepted) else { return accepted };
    let Some((offer, socket)) = take(&connection, &link) else { return closed_socket() };
    if let Some(room) = room {
        // SAFETY: `length` is valid, and gets back the room that the caller has stated.
        unsafe {
            length.write(room);
            system::store_address(offer.client, address, length);
        }
    }
    client::adopt(connection, socket, offer)
}

/// Returns the path of the link to `listener`, if that is a hand-off socket.
fn open_link(listener: c_int) -> Option<Path> {
    let mut name: Path = [0; _];
    let mut length = c_uint::try_from(name.len()).ok()?;
    // SAFETY: `name` has room for `length` bytes.
    (unsafe { system::getsockname(listener, name.as_mut_ptr(), &mut length) } == 0).then_some(())?;
    let path =
        name.strip_prefix(&system::AF_UNIX.to_ne_bytes())?.split(|byte| *byte == 0).next()?;
    let mut parts = path.rsplit(|byte| *byte == b'/');
    let file = parts.next().filter(|file| file.starts_with(b".s.PGSQL."))?;
    parts.next().filter(|directory| *directory == DIRECTORY.as_bytes())?;
    let link = path.strip_suffix(file)?.iter().chain(b"../../").chain(LINK.as_bytes());
    Some(collect(link.copied()))
}

/// Receives an offer and accepts it, unless this server must not or the endpoint has withdrawn it.
fn take(connection: &Descriptor, link: &Path) -> Option<(Offer, Option<Descriptor>)> {
    // These users can also log in as Quorate's role, so stating an address grants them nothing.
    let [_, user, _] = system::socket_option(connection.0, system::SO_PEERCRED)?;
    (user == 0 || user == system::geteuid()).then_some(())?;
    let (offer, socket) = receive(connection)?;
    // `statfs` always reaches the process that serves the data directory. While that is frozen or
    // gone, the client stays with the endpoint, and can wait for the next server.
    // SAFETY: both paths are C strings, and the buffer is larger than `struct statfs`.
    let is_open = unsafe {
        system::statfs(c".".as_ptr(), &mut [0; _]) == 0
            && system::access(link.as_ptr().cast(), 0) == 0
    };
    is_open.then_some(())?;
    let bytes = if socket.is_some() { Acceptance::default() } else { tcp_settings() }.encode();
    let flags = system::MSG_DONTWAIT | system::MSG_NOSIGNAL;
    // This fails once the endpoint has shut down its reading side, to try another server.
    // SAFETY: `bytes` is valid for its length.
    let sent = unsafe { system::send(connection.0, bytes.as_ptr(), bytes.len(), flags) };
    (sent == bytes.len().cast_signed()).then_some((offer, socket))
}

fn receive(connection: &Descriptor) -> Option<(Offer, Option<Descriptor>)> {
    let mut bytes = [0; Offer::BYTES];
    let mut polled = PollFd { descriptor: connection.0, events: system::POLLIN, returned: 0 };
    // SAFETY: the pointer is to one local variable.
    unsafe { system::poll(&mut polled, 1, OFFER_TIMEOUT_MS) };
    let (length, socket) = system::receive(connection.0, &mut bytes)?;
    Some((Offer::decode(bytes.get(..length)?)?, socket))
}

fn tcp_settings() -> Acceptance {
    let setting = |name| system::variable(name).unwrap_or_default().cast_unsigned();
    Acceptance {
        idle_seconds: setting(c"tcp_keepalives_idle"),
        interval_seconds: setting(c"tcp_keepalives_interval"),
        count: setting(c"tcp_keepalives_count"),
        user_timeout_milliseconds: setting(c"tcp_user_timeout"),
    }
}

/// Returns a connection that has ended without a byte, which PostgreSQL ignores. After an error of
/// `accept`, it would log that and pause.
fn closed_socket() -> c_int {
    let mut pair = [-1; 2];
    system::socketpair(system::AF_UNIX.into(), system::SOCK_STREAM, 0, &mut pair);
    let [own, peer] = pair;
    drop(Descriptor::new(peer));
    own
}
