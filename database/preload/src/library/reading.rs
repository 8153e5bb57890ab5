//! Replaces `pread` and its relatives, so that relation files are read from the writer's mirror.
//!
//! After any doubt, the original call is made. It reaches the writer, which has the same data.

use core::ffi::{c_int, c_void};
use core::sync::atomic::{AtomicI32, AtomicPtr, AtomicU64, AtomicUsize, Ordering};
use core::{ptr, slice};

use super::index::{BLOCK_BYTES, Layout, Shared};
use super::system::{self, Descriptor, IoVec, Statx};

const BLOCK: u64 = BLOCK_BYTES as u64;

static MIRROR: AtomicI32 = AtomicI32::new(-1);
static INDEX: AtomicPtr<AtomicU64> = AtomicPtr::new(ptr::null_mut());
static INDEX_WORDS: AtomicUsize = AtomicUsize::new(0);

/// The sum of the file and the block at which this process would continue a scan.
static NEXT: AtomicU64 = AtomicU64::new(0);

/// Starts to read from the `mirror`.
pub(crate) fn attach(mirror: Descriptor, index: &Descriptor) -> Option<()> {
    let (address, bytes) = index.map()?;
    // SAFETY: that is the new mapping. A core dump would allocate all of it.
    unsafe { system::madvise(address, bytes, system::MADV_DONTDUMP) };
    MIRROR.store(Descriptor::into_raw(mirror), Ordering::Relaxed);
    INDEX_WORDS.store(bytes / size_of::<u64>(), Ordering::Relaxed);
    INDEX.store(address.cast(), Ordering::Release);
    Some(())
}

/// A file of the writer's mount.
struct MirroredFile {
    words: &'static [AtomicU64],
    inode: u64,
    size: u64,
}

impl MirroredFile {
    /// Identifies the file in every call. A table of descriptors would be wrong after one `close`
    /// that the library has not seen. Returns the block that starts at `offset`, too.
    fn find(descriptor: c_int, offset: i64) -> Option<(Self, Layout, u64)> {
        let offset = u64::try_from(offset).ok().filter(|offset| offset.is_multiple_of(BLOCK))?;
        let index = ptr::NonNull::new(INDEX.load(Ordering::Acquire))?;
        let count = INDEX_WORDS.load(Ordering::Relaxed);
        // SAFETY: `attach` has mapped so many words, and they are never unmapped.
        let words = unsafe { slice::from_raw_parts(index.as_ptr(), count) };
        let found = Statx::of(descriptor, system::STATX_INO | system::STATX_SIZE)?;
        let file = Self { words, inode: found.inode, size: found.size };
        let layout = Layout::of(&file);
        (layout.device == found.device()).then_some((file, layout, offset / BLOCK))
    }

    fn at(&self, address: u64) -> Option<&AtomicU64> {
        self.words.get(usize::try_from(address).ok()?)
    }
}

impl Shared for MirroredFile {
    fn word(&self, address: u64) -> u64 {
        self.at(address).map_or(0, |word| word.load(Ordering::Acquire))
    }

    fn set_bits(&self, address: u64, bits: u64) {
        self.at(address).map(|word| word.fetch_or(bits, Ordering::Relaxed));
    }

    fn read(&self, position: u64, buffer: &mut [u8]) -> bool {
        let (mirror, offset) = (MIRROR.load(Ordering::Relaxed), (position * BLOCK).cast_signed());
        // SAFETY: `buffer` is valid for its length.
        let count = unsafe { system::pread(mirror, buffer.as_mut_ptr(), buffer.len(), offset) };
        count == buffer.len().cast_signed()
    }
}

/// Fills all `parts` from the mirror, and returns their length.
///
/// # Safety
/// Each part must be writable for its length.
unsafe fn read(descriptor: c_int, parts: &[IoVec], offset: i64) -> Option<isize> {
    let is_blocks = |part: &IoVec| part.length > 0 && part.length.is_multiple_of(BLOCK_BYTES);
    (!parts.is_empty() && parts.iter().all(is_blocks)).then_some(())?;
    let (file, layout, first) = MirroredFile::find(descriptor, offset)?;
    let mut block = first;
    for part in parts {
        // SAFETY: as the caller has promised. Only what the kernel has written is read.
        let buffer = unsafe { slice::from_raw_parts_mut(part.base, part.length) };
        layout.read(&file, file.inode, block, buffer)?;
        block += (part.length / BLOCK_BYTES) as u64;
    }
    if NEXT.swap(file.inode + block, Ordering::Relaxed) != file.inode + first {
        layout.mark_used(&file, file.inode, first);
    }
    isize::try_from((block - first) * BLOCK).ok()
}

/// Makes the kernel prefetch a range from the mirror. Fails at the first block that is not there.
fn prefetch(descriptor: c_int, offset: i64, length: i64) -> Option<()> {
    let count = u64::try_from(length).ok().filter(|length| *length > 0)?.div_ceil(BLOCK);
    let (file, layout, first) = MirroredFile::find(descriptor, offset)?;
    (first..first + count).try_for_each(|block| {
        let start = (layout.position(&file, file.inode, block)? * BLOCK).cast_signed();
        let mirror = MIRROR.load(Ordering::Relaxed);
        // SAFETY: the call takes no pointer.
        unsafe { system::posix_fadvise(mirror, start, BLOCK.cast_signed(), system::WILLNEED) };
        Some(())
    })
}

/// Returns the size of a file of the writer's mount. Every change of it passes through the kernel,
/// which would nevertheless ask the writer after each write.
fn size(descriptor: c_int) -> Option<i64> {
    let (file, ..) = MirroredFile::find(descriptor, 0)?;
    file.size.try_into().ok()
}

/// Defines the functions under these names. Programs use either, as they were compiled.
macro_rules! replace {
    ($pread:ident, $preadv:ident, $fadvise:ident, $lseek:ident) => {
        /// # Safety
        /// As for the C function.
        #[unsafe(no_mangle)]
        unsafe extern "C" fn $pread(
            file: c_int,
            base: *mut c_void,
            length: usize,
            at: i64,
        ) -> isize {
            // SAFETY: these are the caller's arguments.
            unsafe {
                read(file, &[IoVec { base: base.cast(), length }], at)
                    .unwrap_or_else(|| system::pread(file, base.cast(), length, at))
            }
        }

        /// # Safety
        /// As for the C function.
        #[unsafe(no_mangle)]
        unsafe extern "C" fn $preadv(
            file: c_int,
            all: *const IoVec,
            count: c_int,
            at: i64,
        ) -> isize {
            let length = usize::try_from(count).ok().filter(|_| !all.is_null());
            // SAFETY: these are the caller's arguments.
            unsafe {
                length
                    .and_then(|length| read(file, slice::from_raw_parts(all, length), at))
                    .unwrap_or_else(|| system::preadv(file, all, count, at))
            }
        }

        #[unsafe(no_mangle)]
        extern "C" fn $fadvise(file: c_int, at: i64, length: i64, advice: c_int) -> c_int {
            if advice == system::WILLNEED && prefetch(file, at, length).is_some() {
                return 0;
            }
            // SAFETY: the call takes no pointer.
            unsafe { system::posix_fadvise(file, at, length, advice) }
        }

        #[unsafe(no_mangle)]
        extern "C" fn $lseek(file: c_int, offset: i64, whence: c_int) -> i64 {
            let end = (offset == 0 && whence == system::SEEK_END).then(|| size(file)).flatten();
            let (offset, whence) = end.map_or((offset, whence), |end| (end, system::SEEK_SET));
            // SAFETY: the call takes no pointer.
            unsafe { system::lseek(file, offset, whence) }
        }
    };
}

replace!(pread, preadv, posix_fadvise, lseek);
replace!(pread64, preadv64, posix_fadvise64, lseek64);
