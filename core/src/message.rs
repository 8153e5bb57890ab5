//! The messages between state machines. Machines never import one another and share only these
//! types.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::consistency::{GarbageFloor, ReadPoint, Scl, Vdl};
use crate::epoch::VolumeEpoch;
use crate::geometry::{Added, VolumeGeometry};
use crate::id::{Incarnation, PageId, PgId, Position, Positions, ReaderId, Ticket};
use crate::lsn::Lsn;
use crate::membership::Membership;
use crate::record::Record;
use crate::refusal::Refusal;
use crate::truncation::History;

/// The sender or recipient of a segment's message.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
pub enum Peer {
    /// A reader.
    Reader(ReaderId),
    /// The segment at this position of the same group.
    Segment(Position),
    /// The writer of this epoch.
    Writer(VolumeEpoch),
}

/// A batch of one group's records (protocol: write path).
#[derive(Clone, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub struct Append {
    /// The writer's epoch.
    pub epoch: VolumeEpoch,
    /// The group.
    pub group: PgId,
    /// The writer's VDL when it sent this.
    pub vdl: Vdl,
    /// The writer's GC horizon when it sent this. Never above its VDL, and valid only in this epoch
    /// (pitfall 46).
    pub floor: GarbageFloor,
    /// The records, in ascending LSN order. Empty if the message only publishes the VDL.
    #[serde(deserialize_with = "crate::list::deserialize")]
    pub records: Vec<Record>,
}

/// Asks a segment to promise an epoch and report its state (protocol: recovery, seal).
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub struct Seal {
    /// The epoch to promise.
    pub epoch: VolumeEpoch,
    /// The group.
    pub group: PgId,
    /// Set on a repeated seal if the segment missed a backtrack to this point, which is below the
    /// VDL that it reported. The segment then also reports its last record at the point.
    pub at: Option<Lsn>,
}

/// Installs the history that a recovery chose, together with a membership of the same epoch: either
/// the one that the recovery adopted or the active writer's next step (protocol: recovery, install;
/// and membership).
#[derive(Clone, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub struct Install {
    /// The group.
    pub group: PgId,
    /// The history; its epoch is the writer's.
    pub history: History,
    /// The group's last record at or below the recovery point, zero for none.
    pub end: Lsn,
    /// If the newest range is a backtrack, the group's last record on the branch that it sets
    /// aside.
    pub tip: Option<Lsn>,
    /// The membership, whose volume epoch is the writer's. Installed atomically with the history
    /// (pitfall 67).
    pub membership: Membership,
}

/// Asks for the group's last record at a consistency point (protocol: backtrack).
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub struct Locate {
    /// The writer's epoch.
    pub epoch: VolumeEpoch,
    /// The group.
    pub group: PgId,
    /// Echoed in the response.
    pub ticket: Ticket,
    /// The point to locate.
    pub target: Lsn,
    /// The group's last LSN at or below the VDL. The segment's SCL must have reached it. For a
    /// point on a set-aside branch, it is the last LSN at that point once the writer knows it, and
    /// the set-aside records must reach it.
    pub needed: Lsn,
}

/// The end of a group's log at a given point.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub struct Place {
    /// The last record at or below the point, zero for none.
    pub end: Lsn,
    /// The last consistency point among the records at or below it, zero for none.
    pub cpl: Lsn,
    /// The group's last record on the branch that a backtrack set aside, if any.
    pub tip: Option<Lsn>,
}

/// A read of one page at a read point (protocol: reads).
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub struct Read {
    /// The writer's epoch.
    pub epoch: VolumeEpoch,
    /// The group.
    pub group: PgId,
    /// Echoed in the response.
    pub ticket: Ticket,
    /// The page.
    pub page: PageId,
    /// The read point.
    pub read_point: ReadPoint,
    /// The group's last LSN at or below the read point. The segment's SCL must have reached it
    /// (pitfall 42).
    pub needed: Lsn,
}

/// Asks whether the segment has promised a higher epoch (protocol: strict reads).
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub struct Confirm {
    /// The writer's epoch.
    pub epoch: VolumeEpoch,
    /// The group.
    pub group: PgId,
    /// Echoed in the response.
    pub ticket: Ticket,
}

/// A segment's request to a peer for missing records (protocol: gossip).
#[derive(Clone, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub struct Pull {
    /// The group.
    pub group: PgId,
    /// The epoch of the requester's history.
    pub history: VolumeEpoch,
    /// The requester's SCL.
    pub scl: Scl,
    /// The base that the requester is copying page by page, or zero.
    pub base: Lsn,
    /// While it copies a base: the LSN up to which it has received all that base's versions.
    pub through: Lsn,
    /// The first records above its SCL that it already holds. A list longer than a batch is
    /// refused.
    #[serde(deserialize_with = "crate::list::deserialize")]
    pub beyond: Vec<Lsn>,
}

/// The response to a [`Pull`]: records, and the history under which they are valid.
#[derive(Clone, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub struct Pulled {
    /// The group.
    pub group: PgId,
    /// The responder's history.
    pub history: History,
    /// The group's last record that the history's newest range retains, or zero.
    pub end: Lsn,
    /// The group's last record on the branch that a backtrack set aside, if the responder knows
    /// one.
    pub tip: Option<Lsn>,
    /// The responder's membership, which has the history's epoch.
    pub membership: Membership,
    /// The highest VDL that the responder knows.
    pub vdl: Vdl,
    /// The responder's base if it is above the requester's SCL, otherwise zero. At or below it,
    /// `records` contains only the newest version of each page.
    pub base: Lsn,
    /// Where `base` is not zero, the records begin above this LSN.
    pub after: Lsn,
    /// The records that the requester lacks, in ascending LSN order.
    #[serde(deserialize_with = "crate::list::deserialize")]
    pub records: Vec<Record>,
}

/// A message to a segment.
#[derive(Clone, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub enum ToSegment {
    /// A batch of records from a writer.
    Append(Append),
    /// A peer refuses a pull because its history is older than the requester's.
    Behind {
        /// The group.
        group: PgId,
        /// Epoch of that segment's history.
        history: VolumeEpoch,
    },
    /// A writer checks that it has not been fenced.
    Confirm(Confirm),
    /// A writer installs its history.
    Install(Install),
    /// A writer asks for the group's last record at a point.
    Locate(Locate),
    /// A peer requests missing records.
    Pull(Pull),
    /// A peer responds to a pull.
    Pulled(Pulled),
    /// A writer reads a page.
    Read(Read),
    /// A recovering writer seals the segment.
    Seal(Seal),
}

/// A segment's report to the recovery that sealed it.
#[derive(Clone, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub struct SealAnswer {
    /// The volume's geometry and limits.
    pub geometry: VolumeGeometry,
    /// The segment's history.
    pub history: History,
    /// The segment's incarnation.
    pub incarnation: Incarnation,
    /// The segment's latest membership.
    pub membership: Membership,
    /// The segment's SCL under that history.
    pub scl: Scl,
    /// The highest VDL that the segment knows.
    pub vdl: Vdl,
    /// The segment's records above `vdl`, and its last record at or below `vdl`, in LSN order.
    #[serde(deserialize_with = "crate::list::deserialize")]
    pub records: Vec<Record>,
    /// The point that the seal asked about, and the last record of the segment's chain at or below
    /// it.
    pub anchor: Option<(Lsn, Lsn)>,
    /// What the segment would report without the latest backtrack, while that can still be undone.
    pub aside: Option<Aside>,
}

/// A segment's report as if it had not applied the latest backtrack. A recovery may discard an
/// unfinished backtrack, and must then count the records that this segment set aside.
#[derive(Clone, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub struct Aside {
    /// The segment's SCL, including the set-aside records.
    pub scl: Scl,
    /// The highest VDL that it knew before the backtrack.
    pub vdl: Vdl,
    /// Its records above `vdl`, and its last record at or below `vdl`, in LSN order.
    #[serde(deserialize_with = "crate::list::deserialize")]
    pub records: Vec<Record>,
}

/// A message to a writer. The driver identifies the sending group and segment.
#[expect(clippy::large_enum_variant, reason = "a box would be an allocation for each message")]
#[derive(Clone, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub enum ToWriter {
    /// Everything up to `scl` is durable, under the history of `epoch`.
    Ack {
        /// The epoch that the segment has promised and whose history it has (pitfall 28).
        epoch: VolumeEpoch,
        /// The segment's incarnation (pitfall 29).
        incarnation: Incarnation,
        /// The number of the segment's membership within `epoch`.
        number: u32,
        /// The segment complete LSN.
        scl: Scl,
    },
    /// No higher epoch than `epoch` has been promised.
    Confirmed {
        /// The epoch of the request.
        epoch: VolumeEpoch,
        /// The segment's incarnation.
        incarnation: Incarnation,
        /// The request's ticket.
        ticket: Ticket,
    },
    /// The response to a [`Locate`].
    Located {
        /// The epoch of the request.
        epoch: VolumeEpoch,
        /// The segment's incarnation.
        incarnation: Incarnation,
        /// The request's ticket.
        ticket: Ticket,
        /// The end of the group's log at the requested point.
        place: Place,
    },
    /// The page's last record at or below the read point, `None` for a page never written.
    Read {
        /// The epoch of the read.
        epoch: VolumeEpoch,
        /// The read's ticket.
        ticket: Ticket,
        /// The page.
        page: PageId,
        /// The read point.
        read_point: ReadPoint,
        /// The record. The driver sends its payload with the message.
        version: Option<Record>,
    },
    /// The request is refused.
    Refused {
        /// The epoch of the request.
        epoch: VolumeEpoch,
        /// The request's ticket, if it had one.
        ticket: Option<Ticket>,
        /// The reason.
        refusal: Refusal,
    },
    /// The segment has promised `epoch` and reports its state.
    Sealed {
        /// The epoch promised.
        epoch: VolumeEpoch,
        /// The segment's state.
        answer: SealAnswer,
    },
}

/// A message to a reader, from the writer that it follows or from a segment that it reads.
#[derive(Clone, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub enum ToReader {
    /// A segment's answer: the page's last record at or below the read point.
    Read {
        /// The epoch of the read.
        epoch: VolumeEpoch,
        /// The read's ticket.
        ticket: Ticket,
        /// The page.
        page: PageId,
        /// The read point.
        read_point: ReadPoint,
        /// The record, or `None` for a page never written. The driver sends its payload with the
        /// message.
        version: Option<Record>,
    },
    /// The writer's redo, and its VDL.
    Redo(Redo),
    /// A segment's refusal of a read.
    Refused {
        /// The epoch of the read.
        epoch: VolumeEpoch,
        /// The read's ticket.
        ticket: Ticket,
        /// The reason.
        refusal: Refusal,
    },
    /// The SCLs of a group's segments. This is only a routing hint: each segment checks for itself
    /// whether it can serve a read.
    Standing {
        /// The writer's epoch.
        epoch: VolumeEpoch,
        /// The group.
        group: PgId,
        /// Each position's SCL as known to the writer, or `None` if the position is not a member.
        scls: Positions<Option<Lsn>>,
    },
    /// The writer has registered this reader and starts a stream to it.
    Start(Start),
}

/// The start of a stream, which acknowledges the reader's registration (pitfall 44).
#[derive(Clone, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub struct Start {
    /// The writer's epoch.
    pub epoch: VolumeEpoch,
    /// Identifies the stream. A writer's session numbers increase.
    pub session: u64,
    /// The VDL at which the stream begins.
    pub vdl: Vdl,
    /// All versions needed by reads at or above this point are retained.
    pub floor: ReadPoint,
    /// Each group's last record at or below `vdl` (pitfall 42).
    #[serde(deserialize_with = "crate::list::deserialize")]
    pub ends: Vec<Lsn>,
}

/// One message of a stream (pitfall 50).
#[derive(Clone, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub struct Redo {
    /// The writer's epoch.
    pub epoch: VolumeEpoch,
    /// The stream's session number.
    pub session: u64,
    /// The message's sequence number in its stream, consecutive from zero.
    pub number: u64,
    /// The writer's VDL.
    pub vdl: Vdl,
    /// The number of groups added to the volume. A new group is announced before its first record.
    pub added: Added,
    /// The records that follow those of the previous message. They may be above the VDL.
    #[serde(deserialize_with = "crate::list::deserialize")]
    pub records: Vec<Record>,
}

/// A message from a reader to the writer that it follows. The driver identifies the sender.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub enum FromReader {
    /// Registers the reader and requests a new stream.
    Attach {
        /// The lowest read point that it wants to keep using, or `None` if it has never read.
        floor: Option<ReadPoint>,
    },
    /// Unregisters the reader.
    Detach,
    /// The reader has no active read below `floor`.
    Release {
        /// The epoch of the writer that registered the reader.
        epoch: VolumeEpoch,
        /// The lowest active read point.
        floor: ReadPoint,
    },
}
