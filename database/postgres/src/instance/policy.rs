//! Decides a server's capacity from its load. It has no clock and no I/O: one step is one [`TICK`].
//!
//! Capacity rises in the step that shows a need. It falls only after [`WINDOW`] steps without one,
//! and then by a quarter at a time. The thresholds for falling are far enough below those for
//! rising that a step down does not cause a step up.

use std::collections::VecDeque;
use std::time::Duration;

use super::{Capacity, SizeRange};

/// The time between two steps.
pub(super) const TICK: Duration = Duration::from_millis(250);

/// The steps over which the load must be low before the capacity falls: 20 seconds.
const WINDOW: usize = 80;

/// The steps between two reductions: 5 seconds.
const SPACING: u32 = 20;

/// Reading more than this from storage in one step shows that the cache is too small: 2 MiB/s.
const MISSED_KIB_MIN: u64 = 512;

/// The least memory that is kept free for sessions that start or grow within one step.
const HEADROOM_MIB: u64 = 96;

/// The CPU use of a server without clients, which counts as no load.
const IDLE_MILLICPUS: u64 = 10;

/// The load during one step.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Load {
    pub(super) millicpus: u64,
    /// The memory that the kernel cannot reclaim: shared buffers and sessions.
    pub(super) pinned_mib: u64,
    /// That and the kernel's cache, if a cgroup accounts for it.
    pub(super) used_mib: Option<u64>,
    /// What was read from storage because no cache had it.
    pub(super) missed_kib: u64,
}

/// Returns the capacity for `mib` of memory in use.
pub(super) fn with_headroom(mib: u64) -> u64 {
    (mib + HEADROOM_MIB.max(mib / 8)).next_multiple_of(32)
}

/// The capacity, and what is remembered of the load.
#[derive(Clone, Debug)]
pub(super) struct Policy {
    pub(super) capacity: Capacity,
    /// The CPU use of the last [`WINDOW`] steps.
    recent: VecDeque<u64>,
    /// The steps until the CPU may be reduced.
    cpu_delay: u32,
    /// The steps until the memory may be reduced.
    memory_delay: u32,
    /// The memory when the cache was last too small, and the highest mean CPU use since then.
    ///
    /// A full cache shows nothing about how much of it is needed, and shrinking it until misses
    /// occur would oscillate. So it shrinks only in proportion to the load.
    needed: (u64, u64),
}

impl Policy {
    pub(super) fn new(capacity: Capacity) -> Self {
        let (recent, needed) = (VecDeque::new(), (capacity.mib, 0));
        Self { capacity, recent, cpu_delay: 0, memory_delay: 0, needed }
    }

    /// Returns the state after one step with this `load`.
    pub(super) fn step(mut self, SizeRange { min, max }: SizeRange, load: Load) -> Self {
        if self.recent.len() == WINDOW {
            self.recent.pop_front();
        }
        self.recent.push_back(load.millicpus);
        self.capacity = Capacity {
            millicpus: self.cpu(load).clamp(min.millicpus, max.millicpus),
            mib: self.memory(load).clamp(min.mib, max.mib),
        };
        self.needed.0 = self.needed.0.min(max.mib);
        self
    }

    fn cpu(&mut self, Load { millicpus: used, .. }: Load) -> u64 {
        let current = self.capacity.millicpus;
        let peak = self.recent.iter().copied().max().unwrap_or_default();
        self.cpu_delay = self.cpu_delay.saturating_sub(1);
        if used * 10 >= current * 9 {
            // A throttled server does not show how much more it would use.
            current * 4
        } else if used * 10 >= current * 7 {
            (used * 2).next_multiple_of(50)
        } else if peak * 10 < current * 3 && self.cpu_delay == 0 && self.recent.len() == WINDOW {
            self.cpu_delay = SPACING;
            current * 3 / 4 / 10 * 10
        } else {
            current
        }
    }

    fn memory(&mut self, load: Load) -> u64 {
        let (current, floor) = (self.capacity.mib, with_headroom(load.pinned_mib));
        let filled = with_headroom(load.used_mib.unwrap_or(current));
        let mean = self.recent.iter().sum::<u64>() / self.recent.len() as u64;
        let mean = mean.saturating_sub(IDLE_MILLICPUS);
        let is_missing = load.missed_kib > MISSED_KIB_MIN;
        if is_missing || floor > current {
            let next = current.max(floor).max(if is_missing { filled } else { 0 });
            (self.needed, self.memory_delay) = ((next, mean), SPACING * 4);
            return next;
        }
        self.needed.1 = self.needed.1.max(mean);
        self.memory_delay = self.memory_delay.saturating_sub(1);
        let proportional = (self.needed.0 * mean).checked_div(self.needed.1).unwrap_or_default();
        let worth = filled.min(proportional).max(floor);
        if self.memory_delay > 0 || self.recent.len() < WINDOW || worth * 5 > current * 4 {
            return current;
        }
        self.memory_delay = SPACING;
        // Below the headroom of sessions, the next one would raise it again.
        (current * 3 / 4 / 32 * 32)
            .max(with_headroom(load.pinned_mib + HEADROOM_MIB / 3))
            .min(current)
    }
}
