//! Returns the writer's free memory to the system. Its caches are filled by different threads over
//! time, and the allocator's arena of each would keep its peak size.

use std::time::Duration;

use procfs::process::Process;
use quorate_runtime::allocator;
use quorate_runtime::clock::Timestamp;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The growth after which it trims. Trimming blocks allocations, so a steady process is spared.
const GROWTH_BYTES: u64 = 64 << 20;

#[derive(Debug, Default)]
pub(super) struct HeapTrimmer {
    due: Timestamp,
    /// The lowest resident size since the last trim.
    resident: u64,
}

impl HeapTrimmer {
    pub(super) fn poll(&mut self, now: Timestamp) {
        if now < self.due {
            return;
        }
        self.due = now.after(POLL_INTERVAL);
        let resident = resident_bytes();
        self.resident = self.resident.min(resident);
        if resident - self.resident >= GROWTH_BYTES {
            allocator::give_back_freed_memory();
            self.resident = resident_bytes();
        }
    }
}

fn resident_bytes() -> u64 {
    let memory = Process::myself().and_then(|process| process.statm());
    memory.map_or(0, |memory| memory.resident * procfs::page_size())
}
