//! The actions of a model.

use std::fmt;

use quorate_core::id::Position;
use serde::{Deserialize, Serialize};

use crate::reader::ReaderStep;

/// One step of a model. Segments are identified by group and position, writers by their index in
/// epoch order.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub enum Action {
    /// A segment's response reaches its writer.
    Answer {
        /// Group of the segment.
        group: u8,
        /// Position of the segment.
        position: u8,
        /// The index among the segment's undelivered responses.
        index: u8,
    },
    /// A strict read arrives at an open writer.
    Ask {
        /// The writer.
        writer: u8,
    },
    /// An open writer locates a backtrack target, and the next writer starts a recovery to it.
    Backtrack {
        /// The writer that locates the target.
        writer: u8,
        /// The target LSN.
        target: u8,
    },
    /// A node moves old records from a segment's memory to its page store.
    Checkpoint {
        /// Group of the segment.
        group: u8,
        /// Position of the segment.
        position: u8,
    },
    /// A segment collects garbage up to its GC horizon.
    Collect {
        /// Group of the segment.
        group: u8,
        /// Position of the segment.
        position: u8,
    },
    /// A segment crashes and restarts.
    Crash {
        /// Group of the segment.
        group: u8,
        /// Position of the segment.
        position: u8,
        /// The number of unsynced writes that survive intact.
        survivors: u8,
        /// Whether the next write is torn.
        torn: bool,
    },
    /// A segment's log is damaged while it is down, and it restarts with the intact part.
    Damage {
        /// Group of the segment.
        group: u8,
        /// Position of the segment.
        position: u8,
        /// The number of records that remain, along with the history. `None` if nothing remains.
        kept: Option<u8>,
    },
    /// A message of a writer reaches a segment.
    Deliver {
        /// The writer.
        writer: u8,
        /// The index among the writer's sent messages, which are ordered by hash.
        message: u8,
        /// Group of the segment.
        group: u8,
        /// Position of the segment.
        position: u8,
    },
    /// An in-flight gossip response reaches a segment.
    Gossip {
        /// Group of the segment.
        group: u8,
        /// Position of the segment.
        position: u8,
    },
    /// The disk of a segment is lost, and an empty one takes its place.
    Lose {
        /// Group of the segment.
        group: u8,
        /// Position of the segment.
        position: u8,
    },
    /// An open writer publishes the VDL.
    Publish {
        /// The writer.
        writer: u8,
    },
    /// A segment pulls from another one.
    Pull {
        /// The group of both segments.
        group: u8,
        /// The position of the requester.
        into: u8,
        /// The position of the responder.
        from: u8,
    },
    /// A step that involves the reader.
    Reader(ReaderStep),
    /// The next writer starts its recovery.
    Recover,
    /// A writer retransmits whatever a segment may lack.
    Resend {
        /// The writer.
        writer: u8,
        /// Group of the segment.
        group: u8,
        /// Position of the segment.
        position: u8,
    },
    /// An open writer takes a step of a membership change.
    Step {
        /// The writer.
        writer: u8,
        /// The group.
        #[serde(default, skip_serializing_if = "is_first")]
        group: u8,
        /// The index into the configuration's membership steps.
        step: u8,
    },
    /// A write of a segment is synced and reported durable.
    Sync {
        /// Group of the segment.
        group: u8,
        /// Position of the segment.
        position: u8,
        /// The identifier of the in-flight write.
        index: u8,
    },
    /// An open writer writes a mini-transaction.
    Write {
        /// The writer.
        writer: u8,
        /// The index into the configuration's mini-transactions.
        mtr: u8,
    },
}

const fn is_first(group: &u8) -> bool {
    *group == 0
}

impl fmt::Display for Action {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |position: u8| {
            Position::new(usize::from(position)).map_or_else(String::new, |p| p.to_string())
        };
        let nth = |writer: u8| u32::from(writer).saturating_add(1);
        match *self {
            Self::Answer { group, position, index } => {
                write!(out, "response {index} of g{group}{} arrives", name(position))
            }
            Self::Ask { writer } => write!(out, "writer {} receives a strict read", nth(writer)),
            Self::Backtrack { writer, target } => {
                write!(
                    out,
                    "the next writer starts, backtracking to {target} as located by writer {}",
                    nth(writer)
                )
            }
            Self::Checkpoint { group, position } => {
                write!(out, "g{group}{} writes a checkpoint", name(position))
            }
            Self::Collect { group, position } => {
                write!(out, "g{group}{} discards old versions", name(position))
            }
            Self::Crash { group, position, survivors, torn } => {
                let tail = if torn { ", the next one torn" } else { "" };
                write!(out, "g{group}{} crashes, {survivors} writes survive{tail}", name(position))
            }
            Self::Damage { group, position, kept: Some(kept) } => {
                write!(out, "g{group}{} is damaged, {kept} records are left", name(position))
            }
            Self::Damage { group, position, kept: None } => {
                write!(out, "g{group}{} is damaged, nothing is left", name(position))
            }
            Self::Deliver { writer, message, group, position } => {
                let to = name(position);
                write!(out, "message {message} of writer {} reaches g{group}{to}", nth(writer))
            }
            Self::Gossip { group, position } => {
                write!(out, "the pull response reaches g{group}{}", name(position))
            }
            Self::Lose { group, position } => {
                write!(out, "g{group}{} loses its disk", name(position))
            }
            Self::Publish { writer } => write!(out, "writer {} publishes its VDL", nth(writer)),
            Self::Pull { group, into, from } => {
                write!(out, "g{group}{} pulls from {}", name(into), name(from))
            }
            Self::Reader(step) => step.fmt(out),
            Self::Recover => write!(out, "the next writer starts"),
            Self::Resend { writer, group, position } => {
                write!(out, "writer {} retransmits to g{group}{}", nth(writer), name(position))
            }
            Self::Step { writer, group, step } => {
                write!(out, "writer {} takes step {step} in g{group}", nth(writer))
            }
            Self::Sync { group, position, index } => {
                write!(out, "write {index} of g{group}{} is durable", name(position))
            }
            Self::Write { writer, mtr } => write!(out, "writer {} writes MTR {mtr}", nth(writer)),
        }
    }
}
