//! One decoder under libFuzzer: the one that `QUORATE_DECODER` names when it is built. `fuzz/run`
//! builds and runs it.
#![no_main]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

use libfuzzer_sys::fuzz_target;
use quorate_node::decoders::MEMORY_BYTES_MAX;

/// Counts what is allocated now, and the most that ever was.
struct Counting;

// No decoder starts a thread.
thread_local! {
    static NOW: Cell<usize> = const { Cell::new(0) };
    static MOST: Cell<usize> = const { Cell::new(0) };
}

// SAFETY: every call goes to the system's allocator unchanged.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        NOW.set(NOW.get().saturating_add(layout.size()));
        MOST.set(MOST.get().max(NOW.get()));
        // SAFETY: as this function's own contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        NOW.set(NOW.get().saturating_sub(layout.size()));
        // SAFETY: as this function's own contract.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// Known to the compiler, so that the linker leaves out all that this decoder doesn't reach: for
/// each input, libFuzzer clears and reads the counters of everything that is there.
#[cfg(not(feature = "traces"))]
const TAKE: fn(&[u8]) -> bool = {
    use quorate_node::decoders::ALL;
    let mut index = 0;
    while !ALL[index].name.eq_ignore_ascii_case(env!("QUORATE_DECODER")) {
        index += 1;
        assert!(index < ALL.len(), "no decoder is called so");
    }
    ALL[index].take
};

#[cfg(feature = "traces")]
const TAKE: fn(&[u8]) -> bool = quorate_checks::trace::Trace::accepts;

fuzz_target!(|bytes: &[u8]| {
    let before = NOW.get();
    MOST.set(before);
    TAKE(bytes);
    let cost = MOST.get().saturating_sub(before);
    assert!(cost <= MEMORY_BYTES_MAX, "{cost} bytes were allocated at once");
});
