//! The declarations of the C library that the preload library uses.

use core::ffi::{CStr, c_char, c_int, c_long, c_uint, c_ulong, c_void};
use core::net::SocketAddr;
use core::ptr::{self, NonNull};
use core::sync::atomic::{AtomicPtr, AtomicU32, Ordering};
use core::time::Duration;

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
const SCM_RIGHTS: c_int = 1;
const MSG_CTRUNC: c_int = 0x8;
pub(crate) const MSG_DONTWAIT: c_int = 0x40;
pub(crate) const MSG_NOSIGNAL: c_int = 0x4000;
const MSG_CMSG_CLOEXEC: c_int = 0x4000_0000;
pub(crate) const POLLIN: i16 = 1;
const AT_EMPTY_PATH: c_int = 0x1000;
const AT_STATX_DONT_SYNC: c_int = 0x4000;
pub(crate) const STATX_INO: c_uint = 0x100;
pub(crate) const STATX_SIZE: c_uint = 0x200;
const PROT_READ_WRITE: c_int = 3;
const MAP_SHARED: c_int = 1;
pub(crate) const MADV_DONTDUMP: c_int = 16;
pub(crate) const SEEK_SET: c_int = 0;
pub(crate) const SEEK_END: c_int = 2;
pub(crate) const WILLNEED: c_int = 3;
const CLOCK_MONOTONIC: c_int = 1;
const SYS_FUTEX: c_long = if cfg!(target_arch = "x86_64") { 202 } else { 98 };
const FUTEX_WAKE: c_int = 1;
const FUTEX_WAIT_BITSET: c_int = 9;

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
struct MessageHeader {
    name: *mut c_void,
    name_length: c_uint,
    parts: *mut IoVec,
    part_count: usize,
    control: *mut ControlMessage,
    control_length: usize,
    flags: c_int,
}

/// `struct cmsghdr` with one descriptor.
#[derive(Default)]
#[repr(C)]
struct ControlMessage {
    length: usize,
    level: c_int,
    kind: c_int,
    descriptor: c_int,
}

impl ControlMessage {
    /// Its size without padding, which would have room for a second descriptor.
    const BYTES: usize = core::mem::offset_of!(Self, descriptor) + size_of::<c_int>();
}

/// `struct statx`.
#[derive(Default)]
#[repr(C)]
pub(crate) struct Statx {
    _head: [u64; 4],
    pub(crate) inode: u64,
    pub(crate) size: u64,
    _times: [u64; 11],
    major: u32,
    minor: u32,
    _rest: [u64; 14],
}

const _: () = assert!(size_of::<Statx>() == 256 && core::mem::offset_of!(Statx, major) == 136);

impl Statx {
    /// Returns the `fields` of an open file that the kernel knows. It sends no FUSE request.
    pub(crate) fn of(descriptor: c_int, fields: c_uint) -> Option<Self> {
        let (mut found, flags) = (Self::default(), AT_EMPTY_PATH | AT_STATX_DONT_SYNC);
        // SAFETY: the path is a C string.
        let result = unsafe { statx(descriptor, c"".as_ptr(), flags, fields, &mut found) };
        (result == 0).then_some(found)
    }

    pub(crate) fn device(&self) -> u64 {
        u64::from(self.major) << 32 | u64::from(self.minor)
    }
}

#[link(name = "c")]
#[link(name = "dl")]
unsafe extern "C" {
    pub(crate) safe fn abort() -> !;
    pub(crate) safe fn geteuid() -> c_uint;
    pub(crate) safe fn getpid() -> c_uint;
    pub(crate) safe fn socket(domain: c_int, kind: c_int, protocol: c_int) -> c_int;
    pub(crate) safe fn socketpair(
        domain: c_int,
        kind: c_int,
        _: c_int,
        _: &mut [c_int; 2],
    ) -> c_int;
    pub(crate) fn accept4(socket: c_int, _: *mut u8, _: *mut c_uint, flags: c_int) -> c_int;
    pub(crate) fn access(path: *const c_char, mode: c_int) -> c_int;
    safe fn clock_gettime(clock: c_int, time: &mut [u64; 2]) -> c_int;
    fn close(descriptor: c_int) -> c_int;
    fn dlsym(handle: *mut c_void, name: *const c_char) -> *mut c_void;
    pub(crate) fn getenv(name: *const c_char) -> *mut c_char;
    pub(crate) fn madvise(address: *mut c_void, length: usize, advice: c_int) -> c_int;
    fn mmap(
        address: *mut c_void,
        length: usize,
        protection: c_int,
        flags: c_int,
        descriptor: c_int,
        offset: i64,
    ) -> *mut c_void;
    pub(crate) fn open(path: *const c_char, flags: c_int, ...) -> c_int;
    pub(crate) fn poll(sockets: *mut PollFd, count: c_ulong, milliseconds: c_int) -> c_int;
    pub(crate) fn pthread_atfork(
        before: extern "C" fn(),
        in_parent: extern "C" fn(),
        in_child: extern "C" fn(),
    ) -> c_int;
    fn recvmsg(socket: c_int, message: *mut MessageHeader, flags: c_int) -> isize;
    pub(crate) fn send(socket: c_int, bytes: *const u8, length: usize, flags: c_int) -> isize;
    pub(crate) fn statfs(path: *const c_char, result: *mut [u64; 32]) -> c_int;
    fn statx(at: c_int, path: *const c_char, flags: c_int, _: c_uint, _: &mut Statx) -> c_int;
    fn syscall(number: c_long, ...) -> c_long;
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

    /// Maps all of a file that cannot shrink, for good. Returns its address and its size.
    pub(crate) fn map(&self) -> Option<(*mut c_void, usize)> {
        let bytes = usize::try_from(Statx::of(self.0, STATX_SIZE)?.size).ok()?;
        // SAFETY: this makes a new mapping.
        let address =
            unsafe { mmap(ptr::null_mut(), bytes, PROT_READ_WRITE, MAP_SHARED, self.0, 0) };
        (address.addr() != usize::MAX).then_some((address, bytes))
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

/// Returns the time of the monotonic clock.
pub(crate) fn now() -> Duration {
    let mut time = [0; 2];
    clock_gettime(CLOCK_MONOTONIC, &mut time);
    let [seconds, nanoseconds] = time;
    Duration::from_secs(seconds) + Duration::from_nanos(nanoseconds)
}

/// Sleeps while `word` is `expected`, until a wake with one of the `bits`, a signal or `deadline`.
pub(crate) fn futex_wait(word: &AtomicU32, expected: u32, bits: u32, deadline: Duration) {
    let time = [deadline.as_secs(), deadline.subsec_nanos().into()];
    let unused = ptr::null::<u32>();
    // SAFETY: the kernel only reads the word and the time.
    unsafe { syscall(SYS_FUTEX, word.as_ptr(), FUTEX_WAIT_BITSET, expected, &time, unused, bits) };
}

/// Wakes one process that sleeps on `word`.
pub(crate) fn futex_wake(word: &AtomicU32) {
    // SAFETY: the kernel uses only the word's address.
    unsafe { syscall(SYS_FUTEX, word.as_ptr(), FUTEX_WAKE, 1) };
}

/// Returns the address of a function or a variable of the program.
pub(crate) fn symbol(name: &CStr) -> Option<NonNull<c_void>> {
    // SAFETY: a null handle is RTLD_DEFAULT, and `name` is a C string.
    NonNull::new(unsafe { dlsym(ptr::null_mut(), name.as_ptr()) })
}

/// Returns a global integer of PostgreSQL, if the program has one of this `name`.
pub(crate) fn variable(name: &CStr) -> Option<c_int> {
    // SAFETY: callers name only variables of type `int`, which only this thread changes.
    symbol(name).map(|found| unsafe { found.cast().read() })
}

/// Defines a function that calls the one that this library has replaced.
macro_rules! original {
    ($name:ident = $symbol:literal, ($($argument:ident: $type:ty),*) -> $result:ty) => {
        /// # Safety
        /// As for the C function.
        pub(crate) unsafe fn $name($($argument: $type),*) -> $result {
            static ADDRESS: AtomicPtr<c_void> = AtomicPtr::new(ptr::null_mut());
            // SAFETY: the C library defines the symbol with this signature.
            unsafe {
                let function: unsafe extern "C" fn($($type),*) -> $result =
                    core::mem::transmute(next_definition(&ADDRESS, $symbol));
                function($($argument),*)
            }
        }
    };
}

original!(accept = c"accept", (socket: c_int, address: *mut u8, length: *mut c_uint) -> c_int);
original!(getsockname = c"getsockname",
    (socket: c_int, address: *mut u8, length: *mut c_uint) -> c_int);
original!(getsockopt = c"getsockopt",
    (socket: c_int, level: c_int, name: c_int, value: *mut c_void, length: *mut c_uint) -> c_int);
original!(setsockopt = c"setsockopt",
    (socket: c_int, level: c_int, name: c_int, value: *const c_void, length: c_uint) -> c_int);
original!(recv = c"recv", (socket: c_int, bytes: *mut u8, length: usize, flags: c_int) -> isize);
original!(lseek = c"lseek", (file: c_int, offset: i64, whence: c_int) -> i64);
original!(pread = c"pread", (file: c_int, bytes: *mut u8, length: usize, offset: i64) -> isize);
original!(preadv = c"preadv",
    (file: c_int, parts: *const IoVec, count: c_int, offset: i64) -> isize);
original!(posix_fadvise = c"posix_fadvise",
    (file: c_int, offset: i64, length: i64, advice: c_int) -> c_int);

fn next_definition(cache: &AtomicPtr<c_void>, name: &CStr) -> NonNull<c_void> {
    const RTLD_NEXT: *mut c_void = ptr::without_provenance_mut(usize::MAX);
    NonNull::new(cache.load(Ordering::Relaxed)).unwrap_or_else(|| {
        // SAFETY: `name` is a C string.
        let found = unsafe { dlsym(RTLD_NEXT, name.as_ptr()) };
        cache.store(found, Ordering::Relaxed);
        NonNull::new(found).unwrap_or_else(|| abort())
    })
}

/// Receives into `bytes` without waiting. Returns their number, and a descriptor if they have one.
pub(crate) fn receive(socket: c_int, bytes: &mut [u8]) -> Option<(usize, Option<Descriptor>)> {
    let mut part = IoVec { base: bytes.as_mut_ptr(), length: bytes.len() };
    let mut control = ControlMessage::default();
    let mut header = MessageHeader {
        name: ptr::null_mut(),
        name_length: 0,
        parts: &raw mut part,
        part_count: 1,
        control: &raw mut control,
        control_length: ControlMessage::BYTES,
        flags: 0,
    };
    // SAFETY: each pointer is to a local variable, which has the length that is stated with it.
    let length = unsafe { recvmsg(socket, &mut header, MSG_DONTWAIT | MSG_CMSG_CLOEXEC) };
    let has_descriptor = (control.level, control.kind) == (SOL_SOCKET, SCM_RIGHTS);
    let descriptor = has_descriptor.then(|| Descriptor(control.descriptor));
    // The kernel drops a descriptor that this process has no room for.
    (header.flags & MSG_CTRUNC == 0).then_some(())?;
    Some((usize::try_from(length).ok()?, descriptor))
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
