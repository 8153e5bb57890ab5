//! Controls how glibc's allocator treats freed memory. It has no effect on other allocators.

/// Makes the allocator reuse the memory of gossip frames, which have up to 2 MiB. During a repair,
/// mapping and zeroing it for every frame costs more than TLS. The thresholds are fixed: by default
/// they grow with the arrays of a checkpoint, until each arena keeps up to 64 MiB (mallopt(3)).
pub fn keep_freed_memory() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        glibc::mallopt(glibc::M_MMAP_THRESHOLD, 3 << 20);
        glibc::mallopt(glibc::M_TRIM_THRESHOLD, 8 << 20);
    }
}

/// Returns free memory to the system (`malloc_trim(3)`). Each thread has an arena that retains its
/// peak size. Successive checkpoints use different arenas, so their memory would otherwise be
/// resident several times.
pub fn give_back_freed_memory() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    glibc::malloc_trim(0);
}

/// Makes each arena shrink as soon as a MiB at its end is free. [`give_back_freed_memory`] does not
/// reach that part, and by default it grows to tens of MiB.
pub fn shrink_eagerly() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        glibc::mallopt(glibc::M_TRIM_THRESHOLD, 1 << 20);
        // That also fixes this threshold, whose initial value would map every large buffer.
        glibc::mallopt(glibc::M_MMAP_THRESHOLD, 8 << 20);
    }
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod glibc {
    use std::ffi::c_int;

    pub(super) const M_TRIM_THRESHOLD: c_int = -1;
    pub(super) const M_MMAP_THRESHOLD: c_int = -3;

    // SAFETY: these are their signatures in `malloc.h`. They take any numbers, touch no memory that
    // is in use, and may be called by any thread.
    #[allow(unsafe_code, reason = "the standard library has no equivalent")]
    unsafe extern "C" {
        pub(super) safe fn malloc_trim(pad: usize) -> c_int;
        pub(super) safe fn mallopt(parameter: c_int, value: c_int) -> c_int;
    }
}
