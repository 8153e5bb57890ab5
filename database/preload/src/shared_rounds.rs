//! The instance's side of a server's [`Rounds`].

use std::io;
use std::num::NonZeroU32;
use std::ops::Deref;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::ptr;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicPtr, Ordering};

use rustix::fs::{MemfdFlags, SealFlags};
use rustix::mm::{self, MapFlags, ProtFlags};
use rustix::thread::futex::{self, Flags};

use crate::rounds::{Rounds, bit};

/// A mapping of the words, and the file by which a server maps them too.
#[derive(Debug)]
pub struct SharedRounds {
    file: OwnedFd,
    address: AtomicPtr<Rounds>,
}

#[expect(unsafe_code, reason = "a futex that two processes share needs a mapping")]
impl SharedRounds {
    /// Creates the words, all zero.
    pub fn new() -> io::Result<Self> {
        let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
        let file = rustix::fs::memfd_create("quorate-rounds", flags)?;
        rustix::fs::ftruncate(&file, size_of::<Rounds>() as u64)?;
        rustix::fs::fcntl_add_seals(&file, SealFlags::SHRINK | SealFlags::SEAL)?;
        let access = ProtFlags::READ | ProtFlags::WRITE;
        // SAFETY: this makes a new mapping.
        let address = unsafe {
            mm::mmap(ptr::null_mut(), size_of::<Rounds>(), access, MapFlags::SHARED, &file, 0)?
        };
        Ok(Self { file, address: AtomicPtr::new(address.cast()) })
    }

    fn words(&self) -> &Rounds {
        // SAFETY: the mapping is aligned, lasts as long as `self`, and its file cannot shrink. It
        // has only atomic integers, so no write of another process makes it invalid.
        unsafe { &*self.address.load(Ordering::Relaxed) }
    }

    fn unmap(&mut self) {
        // SAFETY: `new` has made this mapping, and no reference to it is left.
        let _ = unsafe { mm::munmap(self.address.get_mut().cast(), size_of::<Rounds>()) };
    }
}

impl SharedRounds {
    /// Grants all rounds up to `last`, and wakes their sessions.
    pub fn grant(&self, last: u32) {
        let count = last.wrapping_sub(self.granted.swap(last, SeqCst)).min(u32::BITS);
        let bits = (0..count).fold(0, |bits, back| bits | bit(last.wrapping_sub(back)));
        if let Some(bits) = NonZeroU32::new(bits) {
            let _ = futex::wake_bitset(&self.granted, Flags::empty(), u32::MAX >> 1, bits);
        }
    }

    /// Makes every waiting session look again whether it must still wait.
    pub fn wake_sessions(&self) {
        let _ = futex::wake(&self.granted, Flags::empty(), u32::MAX >> 1);
    }

    /// Calls `work` at once and after each ring of the bell, until it returns false.
    pub fn serve(&self, mut work: impl FnMut() -> bool) {
        loop {
            let rings = self.bell.load(SeqCst);
            if !work() {
                return;
            }
            let _ = futex::wait(&self.bell, Flags::empty(), rings, None);
        }
    }

    /// Rings the bell.
    pub fn ring(&self) {
        self.bell.fetch_add(1, SeqCst);
        let _ = futex::wake(&self.bell, Flags::empty(), 1);
    }
}

impl Deref for SharedRounds {
    type Target = Rounds;

    fn deref(&self) -> &Rounds {
        self.words()
    }
}

impl AsFd for SharedRounds {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

impl Drop for SharedRounds {
    fn drop(&mut self) {
        self.unmap();
    }
}
