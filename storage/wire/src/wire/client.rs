//! The messages between clients and a writer or reader process.
//!
//! A client tags each request with a ticket of its choice, and gets one reply per request, in any
//! order. Pages are sent unencoded in the frame's payload, each with a checksum in the envelope.

use std::time::Duration;

use quorate_core::consistency::{ReadPoint, Vcl, Vdl};
use quorate_core::epoch::VolumeEpoch;
use quorate_core::geometry::VolumeGeometry;
use quorate_core::id::{PageId, PgId, Position, SEGMENTS_MAX, Ticket};
use quorate_core::list;
use quorate_core::lsn::Lsn;
use quorate_core::membership::Step;
use serde::{Deserialize, Serialize};

use super::members::{Stepped, VolumeMembers};
use crate::consistency::{Committed, Consistency, PointError};
use crate::payload::{PAGE_BYTES_MAX, PayloadError};
use crate::placement::SegmentAddress;

/// The maximum number of pages in a client's write, so that they fit in one frame.
pub const WRITE_PAGES_MAX: usize = 1024;

/// The maximum number of protection groups in a volume.
const GROUPS_MAX: usize = crate::config::GROUPS_MAX as usize;

const _: () = assert!(WRITE_PAGES_MAX * PAGE_BYTES_MAX <= super::PAYLOAD_BYTES_MAX);

/// A page whose bytes are part of the frame's payload.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct PageSum {
    /// The page.
    pub page: PageId,
    /// How many bytes it has.
    pub length: u32,
    /// The CRC-32C over the page's number and its bytes.
    pub checksum: u32,
}

impl PageSum {
    /// Returns the length and checksum of `bytes` as the contents of `page`, or `None` if they
    /// exceed [`PAGE_BYTES_MAX`].
    #[must_use]
    pub fn describe(page: PageId, bytes: &[u8]) -> Option<Self> {
        if bytes.len() > PAGE_BYTES_MAX {
            return None;
        }
        let length = u32::try_from(bytes.len()).ok()?;
        let checksum = crc32c::crc32c_append(crc32c::crc32c(&page.get().to_le_bytes()), bytes);
        Some(Self { page, length, checksum })
    }
}

/// Checks that `bytes` are exactly those of `pages`, in order.
///
/// # Errors
/// [`PayloadError`] describes the mismatch.
pub(super) fn check(pages: &[PageSum], bytes: &[u8]) -> Result<(), PayloadError> {
    let announced: u64 = pages.iter().map(|page| u64::from(page.length)).sum();
    let found = bytes.len() as u64;
    if announced != found {
        return Err(PayloadError::Length { announced, found });
    }
    for (page, own) in cut(pages, bytes) {
        if PageSum::describe(page.page, own) != Some(*page) {
            return Err(PayloadError::Page { page: page.page });
        }
    }
    Ok(())
}

/// Splits a frame's payload `bytes` into the contents of `pages`.
pub fn cut<'a>(
    pages: &'a [PageSum],
    bytes: &'a [u8],
) -> impl Iterator<Item = (&'a PageSum, &'a [u8])> {
    pages.iter().scan(bytes, |rest, page| {
        let length = usize::try_from(page.length).unwrap_or(usize::MAX);
        let (own, others) = rest.split_at_checked(length)?;
        *rest = others;
        Some((page, own))
    })
}

/// A client's request.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ClientRequest {
    /// The client's ID for the request, which the reply echoes.
    pub ticket: Ticket,
    /// The operation.
    pub question: Question,
}

/// The operations that a client can request.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum Question {
    /// Read a page.
    Read {
        /// The page.
        page: PageId,
        /// The consistency level.
        consistency: Consistency,
    },
    /// Return the status of the process.
    Status,
    /// Write pages as one mini-transaction. The reply is sent when it is durable.
    Write {
        /// The pages.
        #[serde(deserialize_with = "list::deserialize")]
        pages: Vec<PageSum>,
    },
    /// Return the members of the volume's groups, and any change in progress.
    Members,
    /// Perform a step of a membership change.
    Step {
        /// The group.
        group: PgId,
        /// The step.
        step: Step,
        /// The addresses of the segments that join in this step.
        #[serde(deserialize_with = "list::deserialize_at_most::<_, _, SEGMENTS_MAX>")]
        seats: Vec<SegmentAddress>,
    },
    /// Backtrack to a consistency point, or undo a backtrack.
    Backtrack {
        /// The point.
        target: Lsn,
    },
    /// Pin the current state while this client is connected. The point in the reply stays readable
    /// while the volume advances.
    Pin,
    /// Pin an earlier consistency point, as far back as a backtrack could reach. The reply holds
    /// the VDL.
    PinAt {
        /// The point.
        target: Lsn,
    },
    /// Check that the volume still has everything that was durable in an epoch. The reply holds the
    /// VDL, or is a refusal if the volume has been backtracked since.
    Keeps {
        /// The epoch.
        epoch: VolumeEpoch,
    },
}

/// The answer to one request.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ClientReply {
    /// The request's ticket.
    pub ticket: Ticket,
    /// The answer.
    pub answer: Answer,
}

/// The result of a client's request.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum Answer {
    /// The requested page.
    Page {
        /// The page and its bytes; without bytes if it was never written.
        page: PageSum,
        /// The page reflects all commits at or below this point.
        read_point: ReadPoint,
        /// The LSN of its last record, `None` for a page never written.
        lsn: Option<Lsn>,
    },
    /// The status of a reader process.
    Reader(ReaderStatus),
    /// The request is refused.
    Refused(ClientRefusal),
    /// The status of a writer process.
    Status(Box<WriterStatus>),
    /// The write is durable.
    Written(Committed),
    /// The members of the volume's groups.
    Members(VolumeMembers),
    /// The result of a membership step.
    Stepped(Stepped),
    /// The volume is open at the backtrack target, or the point is pinned.
    Opened {
        /// The epoch.
        epoch: VolumeEpoch,
        /// The point.
        recovery_point: Vdl,
    },
}

/// Why a writer or reader process refuses a client's request.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize, thiserror::Error)]
pub enum ClientRefusal {
    /// The segments reject a write of this size.
    #[error("the segments rejected a write of this size; its outcome is unknown")]
    BatchRefused,
    /// A page is beyond the maximum size of the volume.
    #[error(
        "{page} is out of range: at its maximum size this volume ends before page {pages}. \
         Write lower pages, or copy the data to a new volume with larger groups \
         (`group_pages`)"
    )]
    BeyondVolume {
        /// The page.
        page: PageId,
        /// The maximum number of pages.
        pages: u64,
    },
    /// A write without pages.
    #[error("a write needs at least one page")]
    Empty,
    /// The segments' logs hold as many records as the volume's limits allow.
    #[error(
        "the volume is full: its segments have reached the record limit. The outcome of the \
         write is unknown; reads continue. Copy the data to a new volume"
    )]
    LogFull,
    /// Too few segments responded in time to locate a point.
    #[error(
        "timed out locating that LSN: too few segments responded. The volume is unchanged. \
         Backtracking needs four segments of every group; undoing a backtrack needs four that \
         held the undone writes. Start the stopped nodes and retry"
    )]
    NotLocated,
    /// The target LSN is not a consistency point.
    #[error(
        "no mini-transaction ends at that LSN: the nearest consistency point below it is \
         {nearest}"
    )]
    NoPoint {
        /// The nearest consistency point below it.
        nearest: Lsn,
    },
    /// The LSN space is exhausted, or the history has no room for the opening of a backtrack.
    #[error(
        "the volume has used up its LSNs or its history of openings: copy the data to a new volume"
    )]
    OutOfLsns,
    /// The writer has been fenced. A write in flight may or may not be part of the volume.
    #[error(
        "this writer was fenced: the writer of epoch {by} has taken over the volume. Connect \
         to that writer instead"
    )]
    Overtaken {
        /// The epoch of the newer writer.
        by: VolumeEpoch,
    },
    /// A page is too large, or the write has too many pages.
    #[error(
        "the write is too large: the limits are 8192 bytes per page and 1024 pages per \
             write"
    )]
    Oversized,
    /// The read point is invalid.
    #[error(transparent)]
    Point(#[from] PointError),
    /// The point is past the end of the volume, and not on an abandoned branch that can be
    /// restored.
    #[error(
        "that LSN is not part of the volume: it is past the end, between two epochs, or on an \
         abandoned branch. A backtrack can be undone only until the next write"
    )]
    PointAhead,
    /// The point is below the GC horizon.
    #[error(
        "that LSN has been garbage-collected: the backtrack window begins at LSN {floor} (set \
         by the writer's `backtrack_window_lsns`)"
    )]
    PointDiscarded {
        /// The lowest point that is still available.
        floor: Lsn,
    },
    /// A reader received a request that only the writer can serve.
    #[error(
        "this is a reader: it only serves reads at its own read point, optionally after \
         waiting for a minimum LSN. Send other requests to the writer"
    )]
    Reader,
    /// The writer is stopping. A write in flight may or may not take effect.
    #[error(
        "the writer is stopping; the outcome of in-flight writes is unknown. Retry when a \
             writer is active"
    )]
    Stopped,
    /// No segment could answer a read in time.
    #[error(
        "the read timed out: the segments that have the page are down, have only damaged \
         copies, or have discarded the required version after this reader's lease expired. \
         Retry, or read from the writer"
    )]
    Unanswered,
    /// The volume has been backtracked, or a backtrack is in progress.
    #[error(
        "the volume was backtracked or is being backtracked; an in-flight write may or may not \
         have survived. Read the current state and retry"
    )]
    WentElsewhere,
    /// The writer process has mounted the volume. (Variants from here on are in the order of their
    /// addition, which preserves the wire encoding of the others.)
    #[error(
        "the volume is mounted, so its pages belong to the file system. Modify the files \
         instead, or unmount it first"
    )]
    Mounted,
    /// No intact copy of a page is left.
    #[error(
        "every copy of {page} is damaged: all segments of its group are up, and none can read \
         it. Other pages are not affected. Overwrite the page, or backtrack to before it was \
         written"
    )]
    Damaged {
        /// The page.
        page: PageId,
    },
    /// The write was waiting for a new group, and too many writes were queued. It has no effect.
    #[error(
        "nothing was written: the volume must grow first, too few nodes have created the new \
         group, and too many writes are waiting. Start the nodes that are down, and check \
         the logs of the others for the cause, such as a low `memory_mib`"
    )]
    NotGrown,
}

/// The handshake response of a writer or reader process.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ClientWelcome {
    /// The volume's geometry and limits.
    pub geometry: VolumeGeometry,
    /// The writer's epoch.
    pub epoch: VolumeEpoch,
}

/// The status of a reader process.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct ReaderStatus {
    /// The epoch of the writer that registered it.
    pub epoch: VolumeEpoch,
    /// Its reads see every commit at or under this point.
    pub vdl: Vdl,
    /// The lowest point at which it still reads.
    pub floor: ReadPoint,
    /// Whether its redo stream is running without a gap, as far as it knows.
    pub is_following: bool,
    /// The number of redo streams that have started.
    pub streams: u64,
    /// The number of cached pages.
    pub pages: u64,
    /// The number of reads in flight.
    pub reads_under_way: u64,
}

/// The status of a writer process.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct WriterStatus {
    /// Its epoch.
    pub epoch: VolumeEpoch,
    /// The point at which it opened the volume, which then held exactly the commits at or below it.
    pub recovery_point: Vdl,
    /// The VCL: every record at or below it has reached its write quorum.
    pub vcl: Vcl,
    /// The VDL: commits at or below it are acknowledged.
    pub vdl: Vdl,
    /// The last LSN allocated.
    pub tail: Lsn,
    /// How many more LSNs may be allocated before the VDL advances.
    pub allowance: u64,
    /// The protection groups, by number. On the wire, a group without segments follows them while
    /// growth is stalled. The volume's client removes it.
    #[serde(deserialize_with = "list::deserialize_at_most::<_, _, GROUPS_MAX>")]
    pub groups: Vec<GroupStatus>,
    /// How many clients are connected.
    pub connections: u64,
    /// The number of writes in flight.
    pub writes_under_way: u64,
    /// The number of queued writes.
    pub writes_waiting: u64,
    /// The number of reads in flight.
    pub reads_under_way: u64,
    /// The number of reads that were also sent to a second segment because the first was slow.
    pub reads_hedged: u64,
    /// The number of reads that were also sent to a slow segment to measure its latency.
    pub reads_probed: u64,
    /// Payload bytes that are not durable yet.
    pub bytes_under_way: u64,
    /// Its counters since it opened the volume.
    pub totals: Totals,
}

/// The number of buckets in the commit latency histogram of [`Totals`]. The last one starts above
/// four seconds.
pub const WAITS: usize = 24;

/// A writer's counters since it opened the volume.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct Totals {
    /// Mini-transactions acknowledged.
    pub commits: u64,
    /// Page writes in those mini-transactions.
    pub pages: u64,
    /// The total size of those pages, in bytes.
    pub bytes: u64,
    /// Bytes sent to the segments, summed over all copies.
    pub sent: u64,
    /// Reads requested by clients.
    pub reads: u64,
    /// The sum of all commit latencies, from LSN allocation to acknowledgement, in microseconds.
    pub waited_us: u64,
    /// The commit latency histogram. Bucket i counts latencies from 2^(i-1) up to, but excluding,
    /// 2^i microseconds. The last bucket also counts all longer ones.
    pub waits: [u64; WAITS],
}

impl Totals {
    /// Counts a commit with the latency `took`.
    pub fn committed(&mut self, took: Duration) {
        let took = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.commits = self.commits.saturating_add(1);
        self.waited_us = self.waited_us.saturating_add(took);
        let kind = (u64::BITS.saturating_sub(took.leading_zeros()) as usize).min(WAITS - 1);
        if let Some(count) = self.waits.get_mut(kind) {
            *count = count.saturating_add(1);
        }
    }

    /// Returns a commit latency quantile, given in thousandths, or `None` without commits. The
    /// result is a bucket's upper bound, which is at most twice the true value.
    #[must_use]
    pub fn wait(&self, of_thousand: u64) -> Option<Duration> {
        let wanted = self.commits.saturating_mul(of_thousand).div_ceil(1000).max(1);
        let mut count = 0u64;
        let kind = self.waits.iter().position(|of_kind| {
            count = count.saturating_add(*of_kind);
            count >= wanted
        })?;
        Some(Duration::from_micros(1 << kind))
    }
}

/// The status of a protection group, as seen by its writer.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct GroupStatus {
    /// The group.
    pub group: PgId,
    /// The PGCL: the group's records at or below it have reached their write quorum.
    pub pgcl: Lsn,
    /// The segments, by position.
    #[serde(deserialize_with = "list::deserialize_at_most::<_, _, SEGMENTS_MAX>")]
    pub segments: Vec<SegmentView>,
}

/// A segment as its writer sees it.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct SegmentView {
    /// Its position.
    pub position: Position,
    /// Whether there is a connection to it.
    pub is_up: bool,
    /// The SCL that it has acknowledged to this writer.
    pub scl: Option<Lsn>,
    /// How many LSNs its SCL is behind the group's PGCL.
    pub behind: u64,
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::error::WireError;
    use crate::wire::{Envelope, decode, encode};

    fn write(pages: &[(u64, &[u8])]) -> Envelope {
        let pages = pages
            .iter()
            .map(|(page, bytes)| PageSum::describe(PageId::new(*page), bytes).unwrap())
            .collect();
        let question = Question::Write { pages };
        Envelope::FromClient(ClientRequest { ticket: Ticket::new(1), question })
    }

    /// Bytes that were lost, changed or swapped in transit must not become a page.
    #[test]
    fn pages_are_accepted_only_with_matching_bytes() {
        let write = write(&[(1, b"one"), (2, b"two")]);
        let carried = |bytes: &[&[u8]]| decode(&encode(&write, bytes).unwrap()).map(|_| ());
        assert_eq!(carried(&[b"one", b"two"]), Ok(()));
        let page = |page| Err(WireError::Payload(PayloadError::Page { page: PageId::new(page) }));
        assert_eq!(carried(&[b"one", b"twO"]), page(2));
        assert_eq!(carried(&[b"two", b"one"]), page(1));
        let length = PayloadError::Length { announced: 6, found: 5 };
        assert_eq!(carried(&[b"one", b"tw"]), Err(length.into()));
    }

    /// An oversized page must be refused before it is stored.
    #[test]
    fn an_oversized_page_has_no_checksum() {
        assert!(PageSum::describe(PageId::new(0), &[0; PAGE_BYTES_MAX]).is_some());
        assert_eq!(PageSum::describe(PageId::new(0), &[0; PAGE_BYTES_MAX + 1]), None);
    }
}
