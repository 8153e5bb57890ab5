//! Background maintenance of a segment: idle marks, garbage collection and memory accounting.

use std::time::Duration;

use quorate_core::rules::Rules;
use quorate_runtime::allocator;
use quorate_runtime::clock::Timestamp;
use quorate_runtime::env::Environment;
use quorate_wire::memory::Memory;

use super::{Node, NodeError, error};
use crate::usage::Usage;

/// How long after its last write an idle segment marks its log as durable.
pub(super) const MARK_AFTER: Duration = Duration::from_millis(50);

/// The minimum interval between low-memory warnings.
const WARN_EVERY: Duration = Duration::from_secs(600);

/// How far the GC horizon advances before a segment collects: far enough to amortize the write.
pub(super) const COLLECT_LSNS: u64 = 4096;

/// A collection scans all records, so it waits until the horizon has passed this fraction of them,
/// or of the remaining room. Each record is then scanned only a few times, however many there are.
const COLLECT_SHARE: u64 = 4;

/// The collection interval of a segment with few records.
const COLLECT_EVERY: Duration = Duration::from_secs(1);

/// The interval grows by [`COLLECT_EVERY`] per this many records.
const COLLECT_RECORDS: u64 = 16 << 10;

/// Returns how far the GC horizon must be above the base to trigger a collection, for a segment
/// with `records` records and `room` for more. `random` adds jitter: the six segments of a group
/// hold the same records, and should not collect at the same time.
fn collect_after(records: u64, room: u64, random: u64) -> u64 {
    let least = (records.min(room) / COLLECT_SHARE).max(COLLECT_LSNS);
    least.saturating_sub(random % (least / 2))
}

/// Returns the interval at which a segment with `records` records collects smaller amounts.
fn collect_every(records: u64) -> Duration {
    let more = u32::try_from(records / COLLECT_RECORDS).unwrap_or(u32::MAX);
    COLLECT_EVERY.saturating_mul(more.saturating_add(1))
}

/// Returns how long a segment keeps what a checkpoint would free. Each saves all its `records`.
pub(super) fn checkpoint_every(records: usize) -> Duration {
    Duration::from_secs((10 + records as u64 / 5000).min(60))
}

impl<E: Environment, R: Rules> Node<E, R> {
    /// Discards versions that no read can need, if there are enough of them or the interval has
    /// passed.
    pub(super) fn collect(&mut self, now: Timestamp) -> Result<(), NodeError> {
        let garbage = self.host.garbage();
        let is_tight = garbage >= self.host.memory().room().max(COLLECT_LSNS);
        if is_tight || garbage >= self.collect_after || (garbage > 0 && self.collect_at <= now) {
            let records = self.host.durable().records().len() as u64;
            self.collect_after = collect_after(records, self.host.log_room(), self.env.random()?);
            self.collect_at = now.after(collect_every(records));
            let collected = self.host.collect(&mut self.outgoing);
            self.check(collected)?;
        }
        Ok(())
    }

    /// Publishes this segment's usage to the node-wide counters, and updates its view of the free
    /// memory.
    pub(super) fn account(&mut self, now: Timestamp) {
        let damaged = self.scrubbing.scrubber.damaged().count() as u64;
        self.share.set(Usage {
            damaged,
            mended: self.scrubbing.mended,
            unsound: self.scrubbing.is_unsound.into(),
            behind: (self.host.is_far_behind() && !self.shedding.is_yielding()).into(),
            bytes: self.host.needs(),
        });
        let memory = Memory::of(self.share.total().bytes, self.config.memory_bytes);
        self.host.set_memory(memory);
        if memory.is_full() && self.warn_at <= now {
            self.warn_at = now.after(WARN_EVERY);
            self.env.warn(&error::out_of_memory(&self.config.directory, memory));
        }
    }

    /// Returns free memory to the system before a checkpoint, if the node has a memory limit.
    pub(super) fn spare_memory(&self) {
        if self.config.memory_bytes.is_some() {
            allocator::give_back_freed_memory();
        }
    }

    /// Appends a mark when a segment becomes idle after writing.
    pub(super) fn mark(&mut self, now: Timestamp) -> Result<(), NodeError> {
        let submitted = self.host.submitted();
        if self.wrote.0 != submitted {
            self.wrote = (submitted, now);
        }
        if self.is_mark_due() && now.since(self.wrote.1) >= MARK_AFTER {
            let marked = self.host.mark();
            self.check(marked)?;
            self.marked = self.host.submitted();
        }
        Ok(())
    }

    pub(super) fn is_mark_due(&self) -> bool {
        let submitted = self.host.submitted();
        submitted > self.marked && submitted == self.host.settled()
    }

    /// If `why` is a permanent data loss, marks the disk as lost, so that the segment does not
    /// restart.
    pub(super) fn give_up_disk(&mut self, why: NodeError) -> NodeError {
        if why.is_disk_lost() {
            let words = why.to_string();
            // If even this write fails, the next start fails anyway.
            let directory = &self.config.directory;
            let _ = self.env.keep(directory, error::DISK_LOST_NAME, words.as_bytes());
        }
        why
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A segment that scans all its records to discard a few does nothing else once it has many,
    /// and six that do so at once stall a volume.
    #[test]
    fn garbage_collection_cost_per_record_is_bounded() {
        let room = u64::MAX;
        for records in [0, 100, 8192, 100_000, 10_000_000] {
            let most = (records / 4).max(4096);
            assert_eq!(collect_after(records, room, 0), most);
            let spread: Vec<u64> =
                (0..1000).map(|n| collect_after(records, room, n * (most / 7))).collect();
            assert!(spread.iter().all(|after| (most / 2..=most).contains(after)));
            assert!(spread.iter().any(|after| *after < most - most / 3), "{records}");
        }
        // Garbage must not fill a log.
        assert_eq!(collect_after(10_000_000, 100_000, 0), 25_000);
        assert_eq!(collect_after(10_000_000, 0, 0), 4096);
        assert_eq!(collect_every(100), COLLECT_EVERY);
        assert_eq!(collect_every(10 << 14), COLLECT_EVERY * 11);
    }
}
