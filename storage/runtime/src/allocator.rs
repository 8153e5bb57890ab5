//! Controls how glibc's allocator treats freed memory. It has no effect on other allocators.

use quorate_wire::wire::PAYLOAD_BYTES_MAX;

/// Makes the allocator reuse the memory of large frames. During a repair, mapping and zeroing it
/// for every frame costs more than TLS. glibc retains twice the size of the largest block that has
/// been freed (mallopt(3), `M_MMAP_THRESHOLD`).
pub fn keep_freed_memory() {
    drop(std::hint::black_box(Vec::<u8>::with_capacity(PAYLOAD_BYTES_MAX)));
}

/// Returns all free memory to the system (`malloc_trim(3)`). Each thread has an arena that retains
/// its peak size. Successive checkpoints use different arenas, so their memory would otherwise be
/// resident several times.
pub fn give_back_freed_memory() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        // SAFETY: this is its signature in `malloc.h`. It takes any number, touches no memory that
        // is in use, and may be called by any thread.
        #[allow(unsafe_code, reason = "the standard library has no equivalent")]
        unsafe extern "C" {
            safe fn malloc_trim(pad: usize) -> std::ffi::c_int;
        }
        malloc_trim(0);
    }
}
