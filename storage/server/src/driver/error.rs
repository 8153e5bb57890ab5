//! The errors and log messages of a storage node.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use quorate_core::id::{PgId, SegmentId};
use quorate_core::record::Record;
use quorate_runtime::disk::{OpenError, ReadError, Replaced};
use quorate_runtime::env::{LogFileError, is_full};
use quorate_runtime::hosts;
use quorate_store::format;
use quorate_store::store::StoreError;
use quorate_wire::config::{ConfigError, FIRST};
use quorate_wire::error::WireError;
use quorate_wire::memory::Memory;

use crate::host::HostError;

/// Why a node cannot start or must stop. The message gives the failure, its cause and a remedy.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The segment stopped earlier because its disk permanently lost data.
    #[error(
        "cannot start the segment in {}: its disk counts as lost since it stopped with this \
         error: \"{words}\". Replace the node with `quorate repair`; the other copies have \
         its records. If the disk is healthy again, remove the file {DISK_LOST_NAME} from \
         that directory",
        .directory.display()
    )]
    DiskLost {
        /// The segment's directory.
        directory: PathBuf,
        /// The error message with which it stopped.
        words: String,
    },
    /// The node's segment manifest is damaged.
    #[error(
        "cannot read the segment manifest {}: it is damaged. It lists this node's segments in \
         the groups added by volume growth; without it, a segment whose log is missing could \
         restart empty. This disk counts as lost: replace the node with `quorate repair`",
        .path.display()
    )]
    Founded {
        /// The file.
        path: PathBuf,
    },
    /// The segment cannot continue.
    #[error(
        "the segment in {} stopped: {error}. The other copies are not affected. {}",
        .directory.display(),
        host_remedy(.error)
    )]
    Host {
        /// The segment's directory.
        directory: PathBuf,
        /// The cause.
        error: HostError,
    },
    /// The node cannot listen on its address.
    #[error(
        "cannot listen at {}: {error}. Stop the process that uses this address, or \
         change `listen` in this node's configuration and `peers` in that of the other \
         nodes",
        hosts::display(*.address)
    )]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The underlying I/O error.
        error: io::Error,
    },
    /// Another segment would exceed the node's memory limit.
    #[error(
        "another segment could exceed this node's memory limit of {limit_mib} MiB. Writes to \
         the new group wait; other writes continue. Raise `memory_mib` by 72 for each group \
         and restart the node"
    )]
    NoMemory {
        /// The limit, in MiB.
        limit_mib: u64,
    },
    /// The log's directory or files cannot be opened.
    #[error(
        "cannot use the directory {}: {error}. {}",
        .directory.display(),
        log_remedy(.error)
    )]
    Log {
        /// The segment's directory.
        directory: PathBuf,
        /// The cause.
        error: LogFileError,
    },
    /// A write or a sync of the log failed.
    #[error(
        "the segment in {} stopped: writing its log failed ({error}). {}",
        .directory.display(),
        failure_remedy(*.error)
    )]
    LogFailed {
        /// The segment's directory.
        directory: PathBuf,
        /// The kind of I/O error.
        error: io::ErrorKind,
    },
    /// The log's contents cannot be loaded.
    #[error("cannot open the log in {}: {error}. {}", .directory.display(), remedy(.error))]
    Open {
        /// The segment's directory.
        directory: PathBuf,
        /// The cause.
        error: OpenError,
    },
    /// The log is new, but the peers know a different log for the same segment.
    #[error(
        "the directory {} holds a new log, but its peers know a different log for segment \
         {segment}. This node lacks that log's promises and records, so it must not take its \
         place. If the directory is wrong or not mounted, correct that and restart the node; \
         if the disk is lost, replace the node with `quorate repair`",
        .directory.display(),
    )]
    OtherLog {
        /// The segment's directory.
        directory: PathBuf,
        /// The segment.
        segment: SegmentId,
    },
    /// A checkpoint failed.
    #[error(
        "the segment in {} stopped: its checkpoint failed: {error}. The other copies are not \
         affected. {}",
        .directory.display(),
        store_remedy(.error)
    )]
    Store {
        /// The segment's directory.
        directory: PathBuf,
        /// The cause.
        error: StoreError,
    },
    /// Polling for events or obtaining random bytes failed.
    #[error("operating system error: {0}. Restart the node")]
    System(#[from] io::Error),
    /// A message that this node made can't be encoded.
    #[error("cannot encode a message: {0}. This is a bug; please report it")]
    Wire(#[from] WireError),
}

/// The name of the file that marks a segment's disk as lost, and holds the reason.
pub(super) const DISK_LOST_NAME: &str = "disk-lost";

const fn is_store_lost(error: &StoreError) -> bool {
    !matches!(error, StoreError::Failed(_) | StoreError::OtherLog)
}

impl NodeError {
    /// Returns whether the node's data is lost or unusable, so that only replacing the node helps.
    #[must_use]
    pub fn needs_replacement(&self) -> bool {
        let Self::Open { error, .. } = self else {
            return matches!(self, Self::DiskLost { .. } | Self::Founded { .. })
                || self.is_disk_lost();
        };
        matches!(error, OpenError::Store(error) if is_store_lost(error))
            || matches!(
                error,
                OpenError::Header(format::HeaderError::Corrupt)
                    | OpenError::NotesLost
                    | OpenError::PayloadsLost { .. }
            )
    }

    /// Returns whether the cause is a full disk or an exceeded quota.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        matches!(self,
            Self::Log { error: LogFileError::Io(error), .. }
            | Self::Open { error: OpenError::Io(error), .. } if is_full(error.kind()))
            || matches!(self,
                Self::LogFailed { error, .. }
                | Self::Open { error: OpenError::Store(StoreError::Failed(error)), .. }
                | Self::Store { error: StoreError::Failed(error), .. } if is_full(*error))
    }

    /// Returns whether the segment has lost data that a restart would not recover. After a restart
    /// it would still claim to hold that data.
    pub(super) fn is_disk_lost(&self) -> bool {
        match self {
            Self::Host { error: HostError::Read(ReadError::Store(error)), .. }
            | Self::Store { error, .. } => is_store_lost(error),
            Self::Host { error, .. } => matches!(error, HostError::Read(ReadError::Lost { .. })),
            Self::Config(_)
            | Self::DiskLost { .. }
            | Self::Founded { .. }
            | Self::Listen { .. }
            | Self::Log { .. }
            | Self::LogFailed { .. }
            | Self::NoMemory { .. }
            | Self::Open { .. }
            | Self::OtherLog { .. }
            | Self::System(_)
            | Self::Wire(_) => false,
        }
    }
}

/// Returns the warning that there is no disk space for the next log file.
pub(super) fn cramped(directory: &Path, error: io::ErrorKind) -> String {
    format!(
        "the log in {} cannot grow ({error}). Free some disk space, or the segment will stop \
         accepting writes when its preallocated space runs out",
        directory.display()
    )
}

/// Returns the warning that there is no disk space for pending writes.
pub(super) fn full(directory: &Path) -> String {
    format!(
        "the disk of {} is full: the segment accepts no writes, and resumes automatically when \
         there is space. No acknowledged data is lost, and reads continue",
        directory.display()
    )
}

/// Returns the warning that there is no memory for more records.
pub(super) fn out_of_memory(directory: &Path, memory: Memory) -> String {
    format!(
        "the segment in {} accepts no writes: its node may need {} MiB of memory, and the \
         limit is {} MiB. No data is lost, and reads continue. Raise `memory_mib` and \
         restart the node, or lower the writer's `backtrack_window_lsns`",
        directory.display(),
        memory.needed.div_ceil(1 << 20),
        memory.limit.unwrap_or(0) >> 20
    )
}

/// Returns the warning that the segment has dropped records above a hole.
pub(super) fn shed(directory: &Path) -> String {
    format!(
        "the segment in {} ran out of room while catching up, and restarts the catch-up from \
         what it has acknowledged. No data is lost. If this recurs under a light write load, \
         raise `memory_mib`: the node needs room for its pages and for those that have \
         changed since",
        directory.display()
    )
}

/// Returns the message that disk space is available again.
pub(super) fn roomy(directory: &Path) -> String {
    format!("disk space is available again in {}: writes resumed", directory.display())
}

/// When a segment with a damaged log votes again.
const UNTIL_REPAIRED: &str = "It has no vote until its peers have repaired it. After a backtrack, \
    that may need a new write to the volume";

/// Returns the warning that a damaged log was replaced by its intact prefix.
pub(super) fn replaced(directory: &Path, replaced: &Replaced, has_vote: bool) -> String {
    let Replaced { damage, aside } = replaced;
    let consequence = if has_vote {
        "It still holds everything that it acknowledged, and keeps its vote"
    } else {
        UNTIL_REPAIRED
    };
    format!(
        "the log in {} was damaged at byte {} ({}). Its files were renamed to {aside}.*, and \
         the segment continues with the {} frames before the damage. {consequence}",
        directory.display(),
        damage.offset,
        damage.reason,
        damage.frames,
    )
}

/// Returns the warning that the log was damaged before an earlier start, and is not yet repaired.
pub(super) fn impaired(directory: &Path) -> String {
    format!(
        "the segment in {} lacks data that it may have acknowledged before its log was \
         damaged. {UNTIL_REPAIRED}",
        directory.display()
    )
}

/// Returns the message that the segment has regained what its damaged log had lost.
pub(super) fn repaired(directory: &Path) -> String {
    format!(
        "the segment in {} is repaired: it holds everything that it may have acknowledged, and \
         has its vote back",
        directory.display()
    )
}

/// Returns the warning that stored data is unreadable.
pub(super) fn decayed(directory: &Path, why: &dyn std::error::Error) -> String {
    format!(
        "the segment in {} has unreadable data: {why}. It is scrubbing the rest and requesting \
         copies from its peers",
        directory.display()
    )
}

/// Returns the warning that the node runs on files that would fail a restart.
pub(super) fn unsound(directory: &Path) -> String {
    format!(
        "a log file in {} is missing or truncated, or its header is damaged: this node may \
         fail to restart. Leave it running, and replace it with `quorate repair`",
        directory.display()
    )
}

/// Returns the message that `count` records were repaired from peers.
pub(super) fn mended(directory: &Path, count: u64) -> String {
    format!(
        "the segment in {} repaired {count} damaged records from its peers' copies. If this \
         recurs, replace its disk with `quorate repair`",
        directory.display()
    )
}

/// Returns the warning that no peer supplied a copy of `count` damaged records.
pub(super) fn unmended(directory: &Path, count: usize, first: &Record) -> String {
    format!(
        "the segment in {} found no copy of {count} damaged records (the first is {} at LSN \
         {}). It serves its other records and keeps retrying. Start the nodes that are down",
        directory.display(),
        first.page,
        first.lsn
    )
}

/// Returns the warning that the segment has been removed from its group.
pub(super) fn left(directory: &Path, segment: SegmentId, group: PgId) -> String {
    let remedy = if group == FIRST {
        "Stop this node when `quorate repair` has finished: it receives no more requests. Its \
         directory can be removed, and must not be reused for another node"
    } else {
        "The node's other segments are not affected: leave the directory in place while the \
         node runs"
    };
    format!(
        "segment {segment} in {} is no longer a member of {group}: it was replaced, or its \
         addition was rolled back. {remedy}",
        directory.display()
    )
}

fn host_remedy(error: &HostError) -> &'static str {
    match error {
        HostError::Read(ReadError::Lost { .. }) => DISK_LOST,
        HostError::Read(ReadError::Store(error)) => store_remedy(error),
        HostError::Read(
            ReadError::Damaged { .. } | ReadError::Io(_) | ReadError::Unknown { .. },
        )
        | HostError::Image(_)
        | HostError::Wire(_) => {
            "Restart the node: it sets a damaged log aside, and its peers repair it. If the \
             disk is lost, replace the node with `quorate repair`: in an empty directory it \
             would forget its promises"
        }
    }
}

/// The remedy for damage that a restart would not detect.
const DISK_LOST: &str = "This disk counts as lost: leave the node down, and replace it with \
    `quorate repair`; the other copies have its records. Nothing was removed from the \
    directory";

fn store_remedy(error: &StoreError) -> &'static str {
    match error {
        StoreError::Failed(error) if is_full(*error) => {
            "The disk is full: free some space, then start the node"
        }
        StoreError::Failed(_) => "Check the disk and the permissions, then start the node",
        StoreError::OtherLog => "Restore this segment's own page store to the directory of its log",
        StoreError::Copy { .. }
        | StoreError::Damaged
        | StoreError::Gone
        | StoreError::Image(_)
        | StoreError::Payload { .. } => DISK_LOST,
    }
}

fn failure_remedy(error: io::ErrorKind) -> &'static str {
    if is_full(error) {
        "The disk is full. No acknowledged data is lost: free some space, then start the node"
    } else {
        "Which writes are durable is unknown until the log is read again: check the disk, then \
         start the node"
    }
}

fn log_remedy(error: &LogFileError) -> &'static str {
    match error {
        LogFileError::Io(error) if is_full(error.kind()) => {
            "The disk is full: free some space, then start the node"
        }
        LogFileError::Io(_) => "Use a directory that this process can write to",
        LogFileError::FirstFileGone | LogFileError::Gone => {
            "A segment that has lost acknowledged data must not rejoin: restore the log, or \
             replace the node with `quorate repair`; the other copies have its records"
        }
        LogFileError::Locked => "Stop that process, or give this node its own directory",
    }
}

fn remedy(error: &OpenError) -> &'static str {
    match error {
        OpenError::Corrupt(_) => {
            "Disk damage cannot explain this: leave the node down, keep its log, and report a \
             bug; the other copies have its records"
        }
        OpenError::Header(format::HeaderError::Corrupt) => {
            "Leave the node down and keep its log for examination; the other copies have its \
             records. An emptied directory must not rejoin under its old identity: replace \
             the node with `quorate repair`"
        }
        OpenError::Header(format::HeaderError::NotALog) => {
            "Set `directory` to the directory \
            of a segment"
        }
        OpenError::Header(format::HeaderError::UnsupportedVersion { .. }) => {
            "Run the version of Quorate that wrote the log"
        }
        OpenError::PayloadsLost { .. } => DISK_LOST,
        OpenError::Store(error) => store_remedy(error),
        OpenError::NotesLost => {
            "This disk counts as lost: leave the node down, or replace the segment; its other \
             copies have its records. Nothing was changed in the directory"
        }
        OpenError::Io(error) if is_full(error.kind()) => {
            "The disk is full: free some space, then start the node"
        }
        OpenError::Io(_) => "Check the disk and the permissions",
        OpenError::OtherSegment { .. } => {
            "Set the node's own `directory`, or correct `volume`, `group`, `position` and \
             `incarnation`"
        }
        OpenError::OtherGeometry { .. } => {
            "Set `groups` and `group_pages` to the values that the volume was created with"
        }
    }
}
