//! Decides a server's capacity from its load. It has no clock and no I/O: one step is one [`TICK`].
//!
//! Capacity rises in the step that shows a need. It falls only after [`WINDOW`] steps without one,
//! and then by a quarter at a time. The thresholds for falling are far enough below those for
//! rising that a steady load causes no oscillation. A [`Cooldown`] does the same for bursts, such
//! as those of autovacuum and checkpoints.

use std::collections::VecDeque;
use std::time::Duration;

use super::{Capacity, SizeRange};

/// The time between two steps.
pub(super) const TICK: Duration = Duration::from_millis(250);

/// The steps over which the load must be low before the capacity falls: 20 seconds.
const WINDOW: u32 = 80;

/// The steps between two reductions: 5 seconds.
const SPACING: u32 = 20;

/// A rise within this many steps of a reduction shows that the reduction was early: one minute.
const REGRET: u32 = 240;

/// The longest wait for a reduction: 320 seconds.
const COOLDOWN_MAX: u32 = 1280;

/// The steps without a rise after which the wait is the shortest again: half an hour.
const CALM: u32 = 7200;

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

/// Delays the reductions of one resource. Each early reduction quadruples the wait for the next.
#[derive(Clone, Copy, Debug)]
struct Cooldown {
    /// The steps until the next reduction.
    left: u32,
    /// The steps to wait after a need.
    wait: u32,
    /// The steps since the last change, and whether that was a reduction.
    changed: (u32, bool),
}

impl Cooldown {
    const NEW: Self = Self { left: WINDOW, wait: WINDOW, changed: (0, false) };

    /// Returns the capacity after a step that would change it from `current` to `wanted`.
    fn step(&mut self, current: u64, wanted: u64, is_needed: bool) -> u64 {
        let (age, was_reduction) = self.changed;
        self.left = self.left.saturating_sub(1);
        self.changed.0 = age.saturating_add(1);
        if wanted > current {
            if was_reduction && age < REGRET {
                self.wait = (self.wait * 4).min(COOLDOWN_MAX);
            } else if age > CALM {
                self.wait = WINDOW;
            }
            self.changed = (0, false);
        }
        if is_needed {
            self.left = self.wait;
        }
        if wanted < current {
            if self.left > 0 {
                return current;
            }
            (self.left, self.changed) = (SPACING, (0, true));
        }
        wanted
    }
}

/// The capacity, and what is remembered of the load.
#[derive(Clone, Debug)]
pub(super) struct Policy {
    pub(super) capacity: Capacity,
    /// The CPU use of the last [`WINDOW`] steps.
    recent: VecDeque<u64>,
    cpu: Cooldown,
    memory: Cooldown,
    /// The memory when the cache was last too small, and the highest mean CPU use since then.
    ///
    /// A full cache shows nothing about how much of it is needed, and shrinking it until misses
    /// occur would oscillate. So it shrinks only in proportion to the load.
    needed: (u64, u64),
}

impl Policy {
    pub(super) fn new(capacity: Capacity) -> Self {
        let (recent, needed) = (VecDeque::new(), (capacity.mib, 0));
        Self { capacity, recent, cpu: Cooldown::NEW, memory: Cooldown::NEW, needed }
    }

    /// Returns the state after one step with this `load`.
    pub(super) fn step(mut self, SizeRange { min, max }: SizeRange, load: Load) -> Self {
        if self.recent.len() == WINDOW as usize {
            self.recent.pop_front();
        }
        self.recent.push_back(load.millicpus);
        let (Capacity { millicpus, mib }, cpu, memory) =
            (self.capacity, self.wanted_cpu(load), self.wanted_memory(load));
        // A smaller maximum applies at once.
        let (millicpus, mib) = (millicpus.min(max.millicpus), mib.min(max.mib));
        self.capacity = Capacity {
            millicpus: self.cpu.step(millicpus, cpu.0.clamp(min.millicpus, max.millicpus), cpu.1),
            mib: self.memory.step(mib, memory.0.clamp(min.mib, max.mib), memory.1),
        };
        self.needed.0 = self.needed.0.min(max.mib);
        self
    }

    /// Returns the CPU capacity that suits the load, and whether the step shows a need.
    fn wanted_cpu(&self, Load { millicpus: used, .. }: Load) -> (u64, bool) {
        let current = self.capacity.millicpus;
        let peak = self.recent.iter().copied().max().unwrap_or_default();
        if used * 10 >= current * 9 {
            // A throttled server does not show how much more it would use.
            (current * 4, true)
        } else if used * 10 >= current * 7 {
            ((used * 2).next_multiple_of(50), true)
        } else if peak * 10 < current * 3 {
            (current * 3 / 4 / 10 * 10, false)
        } else {
            (current, false)
        }
    }

    /// Returns the memory that suits the load, and whether the step shows a need.
    fn wanted_memory(&mut self, load: Load) -> (u64, bool) {
        let (current, floor) = (self.capacity.mib, with_headroom(load.pinned_mib));
        let filled = with_headroom(load.used_mib.unwrap_or(current));
        let mean = self.recent.iter().sum::<u64>() / self.recent.len() as u64;
        let mean = mean.saturating_sub(IDLE_MILLICPUS);
        let is_missing = load.missed_kib > MISSED_KIB_MIN;
        if is_missing || floor > current {
            let next = current.max(floor).max(if is_missing { filled } else { 0 });
            self.needed = (next, mean);
            return (next, true);
        }
        self.needed.1 = self.needed.1.max(mean);
        let proportional = (self.needed.0 * mean).checked_div(self.needed.1).unwrap_or_default();
        if filled.min(proportional).max(floor) * 5 > current * 4 {
            return (current, false);
        }
        // Below the headroom of sessions, the next one would raise it again.
        let lowest = with_headroom(load.pinned_mib + HEADROOM_MIB / 3);
        (((current * 3 / 4).next_multiple_of(32)).max(lowest).min(current), false)
    }
}

#[cfg(test)]
mod tests;
