//! Memory accounting, which keeps a node within its limit.
//!
//! Payloads are on disk. What grows is the index of the records in the log. A node therefore
//! computes the worst-case usage of its segments, during checkpoints, and refuses records beyond
//! the limit. Writes then wait, as on a full disk, and reads continue. An out-of-memory kill would
//! not help, because the process would need as much memory after a restart.
//!
//! The sizes below are upper bounds, which `quorate bench memory` checks against resident memory.

use serde::{Deserialize, Serialize};

/// The lowest allowed memory limit of a node, in MiB.
pub const LIMIT_MIB_MIN: u32 = 128;

/// The program itself, and connections that have not completed their handshake.
const PROCESS_BYTES: u64 = 16 << 20;

/// An empty segment: its page store cache, its connections, frames in flight, and the allocator's
/// arenas for its threads.
const SEGMENT_BYTES: u64 = 56 << 20;

/// A record, indexed by LSN and by page, and the copies that a checkpoint makes of it.
const RECORD_BYTES: u64 = 384;

/// The index entry of a payload's log extent.
const PLACE_BYTES: u64 = 48;

/// A newly arrived record, with its extents.
const NEW_BYTES: u64 = RECORD_BYTES + 2 * PLACE_BYTES;

/// The number of a segment's queues that can be full at once: frames for the disk, their block
/// buffer, and responses for two connections.
const QUEUES: u64 = 4;

/// The capacity of a queue, with and without a memory limit.
const QUEUE_BYTES_LIMITED: u64 = 4 << 20;
const QUEUE_BYTES: u64 = 32 << 20;

/// Memory reserved for records from peers, which a recovery may wait for. A writer's records cannot
/// use it.
const RESERVE_BYTES: u64 = 8 << 20;

/// The memory usage and limit of a node, across all its segments.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct Memory {
    /// The worst-case usage for the data held, in bytes. Resident memory is usually lower.
    pub needed: u64,
    /// The limit in bytes, if any.
    pub limit: Option<u64>,
}

impl Memory {
    /// Returns the usage of a node whose segments need `segments` bytes in total.
    pub const fn of(segments: u64, limit: Option<u64>) -> Self {
        Self { needed: segments.saturating_add(PROCESS_BYTES + RESERVE_BYTES), limit }
    }

    /// Returns the bytes needed by a segment with this many records and payload extents.
    pub const fn of_segment(records: u64, places: u64) -> u64 {
        let index =
            records.saturating_mul(RECORD_BYTES).saturating_add(places.saturating_mul(PLACE_BYTES));
        index.saturating_add(SEGMENT_BYTES + QUEUES * QUEUE_BYTES_LIMITED)
    }

    /// Accounts for `records` new records.
    pub const fn take(&mut self, records: usize) {
        self.needed = self.needed.saturating_add(NEW_BYTES.saturating_mul(records as u64));
    }

    /// Returns the limit on the bytes queued for the disk, and for each inbound connection.
    pub const fn queue_bytes(self) -> u64 {
        if self.limit.is_some() { QUEUE_BYTES_LIMITED } else { QUEUE_BYTES }
    }

    /// Returns how many more records from a writer fit.
    pub fn room(self) -> u64 {
        self.limit.map_or(u64::MAX, |limit| limit.saturating_sub(self.needed) / NEW_BYTES)
    }

    /// Returns whether the node refuses records from a writer for lack of memory.
    #[must_use]
    pub fn is_full(self) -> bool {
        self.room() == 0
    }

    /// Returns whether it also refuses records from peers.
    pub fn is_exhausted(self) -> bool {
        self.limit.is_some_and(|limit| self.needed >= limit.saturating_add(RESERVE_BYTES))
    }
}
