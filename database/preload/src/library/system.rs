//! The declarations of the C library that the preload library uses.

use core::ffi::{CStr, c_char, c_int, c_uint, c_ulong, c_void};
use core::net::SocketAddr;
use core::ptr::{self, NonNull};
use core::sync::atomic::{AtomicPtr, Ordering};

use super::message::collect;

#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64", target_arch = "riscv64")))]
compile_error!("the preload library has the constants of Linux on x86-64, AArch64 and RISC-V only");

pub(crate) const AF_UNIX: u16 = 1;
pub(crate) const AF_INET: u16 = 2;
const AF_INET6: u16 = 10;
pub(crate) const SOCK_STREAM: c_int = 1;
pub(crate) const SOCK_CLOEXEC: c_int = 0x8_0000;
pub(crate) const SOL_SOCKET: c_int = 1;
pub(crate) const IPPROTO_TCP: c_int = 6;
pub(crate) const SO_PEERCRED: c_int = 17;
pub(crate) const SO_COOKIE: c_int = 57;
pub(crate) const SCM_RIGHTS: c_int = 1;
pub(crate) const MSG_CTRUNC: c_int = 0x8;
pub(crate) const MSG_DONTWAIT: c_int = 0x40;
pub(crate) const MSG_NOSIGNAL: c_int = 0x4000;
pub(crate) const MSG_CMSG_CLOEXEC: c_int = 0x4000_0000;
pub(crate) const POLLIN: i16 = 1;

#[repr(C)]
pub(crate) struct PollFd {
    pub(crate) descriptor: c_int,
    pub(crate) events: i16,
    pub(crate) returned: i16,
}

#[repr(C)]
pub(crate) struct IoVec {
    pub(crate) base: *mut u8,
    pub(crate) length: usize,
}

/// `struct msghdr`.
#[repr(C)]
pub(crate) struct MessageHeader {
    pub(crate) name: *mut c_void,
    pub(crate) name_length: c_uint,
    pub(crate) parts: *mut IoVec,
    pub(crate) part_count: usize,
    pub(crate) control: *mut ControlMessage,
    pub(crate) control_length: usize,
    pub(crate) flags: c_int,
}

/// `struct cmsghdr` with one descriptor.
#[derive(Default)]
#[repr(C)]
pub(crate) struct ControlMessage {
    pub(crate) length: usize,
    pub(crate) level: c_int,
    pub(crate) kind: c_int,
    pub(crate) descriptor: c_int,
}

impl ControlMessage {
    /// Its size without padding, which would have room for a second descriptor.
    pub(crate) const BYTES: usize = core::mem::offset_of!(Self, descriptor) + size_of::<c_int>();
}

#[link(name = "c")]
#[link(name = "dl")]
unsafe extern "C" {
    pub(crate) safe fn abort() -> !;
    pub(crate) safe fn geteuid() -> c_uint;
    pub(crate) safe fn socket(domain: c_int, kind: c_int, protocol: c_int) -> c_int;
    pub(crate) safe fn socketpair(
        domain: c_int,
        kind: c_int,
        _: c_int,
        _: &mut [c_int; 2],
    ) -> c_int;
    pub(crate) fn accept4(socket: c_int, _: *mut u8, _: *mut c_uint, flags: c_int) -> c_int;
    pub(crate) fn access(path: *const c_char, mode: c_int) -> c_int;
    fn close(descriptor: c_int) -> c_int;
    fn dlsym(handle: *mut c_void, name: *const c_char) -> *mut c_void;
    pub(crate) fn getenv(name: *const c_char) -> *mut c_char;
    pub(crate) fn poll(sockets: *mut PollFd, count: c_ulong, milliseconds: c_int) -> c_int;
    pub(crate) fn pthread_atfork(
        before: extern "C" fn(),
        in_parent: extern "C" fn(),
        in_child: extern "C" fn(),
    ) -> c_int;
    pub(crate) fn recvmsg(socket: c_int, message: *mut MessageHeader, flags: c_int) -> isize;
    pub(crate) fn send(socket: c_int, bytes: *const u8, length: usize, flags: c_int) -> isize;
    pub(crate) fn statfs(path: *const c_char, result: *mut [u64; 32]) -> c_int;
    pub(crate) fn unsetenv(name: *const c_char) -> c_int;
    pub(crate) fn write(descriptor: c_int, bytes: *const u8, length: usize) -> isize;
}

/// An open file, which is closed when this is dropped.
pub(crate) struct Descriptor(pub(crate) c_int);

impl Descriptor {
    /// Takes the result of a call that opens a file.
    pub(crate) fn new(result: c_int) -> Option<Self> {
        (result >= 0).then(|| Self(result))
    }

    pub(crate) fn into_raw(self) -> c_int {
        core::mem::ManuallyDrop::new(self).0
    }
}

impl Drop for Descriptor {
    fn drop(&mut self) {
        // SAFETY: this value owns the descriptor.
        unsafe { close(self.0) };
    }
}

/// Returns a global integer of PostgreSQL, if the program has one of this `name`.
pub(crate) fn variable(name: &CStr) -> Option<c_int> {
    // SAFETY: a null handle is RTLD_DEFAULT. Callers name only variables of type `int`, which only
    // this thread changes.
    unsafe { NonNull::new(dlsym(ptr::null_mut(), name.as_ptr())).map(|found| found.cast().read()) }
}

/// Defines a function that calls the one that this library has replaced.
macro_rules! original {
    ($name:ident = $symbol:literal, ($($argument:ident: $type:ty),*)) => {
        /// # Safety
        /// As for the C function.
        pub(crate) unsafe fn $name($($argument: $type),*) -> c_int {
            static ADDRESS: AtomicPtr<c_void> = AtomicPtr::new(ptr::null_mut());
            // SAFETY: the C library defines the symbol with this signature.
            unsafe {
                let function: unsafe extern "C" fn($($type),*) -> c_int =
                    core::mem::transmute(next_definition(&ADDRESS, $symbol));
                function($($argument),*)
            }
        }
    };
}

original!(accept = c"accept", (socket: c_int, address: *mut u8, length: *mut c_uint));
original!(getsockname = c"getsockname", (socket: c_int, address: *mut u8, length: *mut c_uint));
original!(getsockopt = c"getsockopt",
    (socket: c_int, level: c_int, name: c_int, value: *mut c_void, length: *mut c_uint));
original!(setsockopt = c"setsockopt",
    (socket: c_int, level: c_int, name: c_int, value: *const c_void, length: c_uint));

fn next_definition(cache: &AtomicPtr<c_void>, name: &CStr) -> NonNull<c_void> {
    const RTLD_NEXT: *mut c_void = ptr::without_provenance_mut(usize::MAX);
    NonNull::new(cache.load(Ordering::Relaxed)).unwrap_or_else(|| {
        // SAFETY: `name` is a C string.
        let found = unsafe { dlsym(RTLD_NEXT, name.as_ptr()) };
        cache.store(found, Ordering::Relaxed);
        NonNull::new(found).unwrap_or_else(|| abort())
    })
}

/// Returns an option of level `SOL_SOCKET` that consists of `N` 32-bit words.
pub(crate) fn socket_option<const N: usize>(socket: c_int, name: c_int) -> Option<[u32; N]> {
    let mut value = [0; N];
    let mut length = c_uint::try_from(size_of_val(&value)).ok()?;
    // SAFETY: `value` has room for `length` bytes.
    let result =
        unsafe { getsockopt(socket, SOL_SOCKET, name, value.as_mut_ptr().cast(), &mut length) };
    (result == 0).then_some(value)
}

/// Stores `address` as `accept` and `getsockname` do.
///
/// # Safety
/// Unless `target` is null, `length` must be valid, and `target` must have that many bytes.
pub(crate) unsafe fn store_address(address: SocketAddr, target: *mut u8, length: *mut c_uint) {
    let head = |family: u16| family.to_ne_bytes().into_iter().chain(address.port().to_be_bytes());
    let (bytes, size): ([u8; 28], c_uint) = match address {
        SocketAddr::V4(address) => (collect(head(AF_INET).chain(address.ip().octets())), 16),
        SocketAddr::V6(address) => {
            let with_ip = head(AF_INET6).chain([0; 4]).chain(address.ip().octets());
            (collect(with_ip.chain(address.scope_id().to_ne_bytes())), 28)
        }
    };
    if !target.is_null() {
        // SAFETY: at most the caller's length is written, and at most the size of `bytes`.
        unsafe { target.copy_from(bytes.as_ptr(), length.replace(size).min(size) as usize) };
    }
}
