//! The steps of a global database.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::action::Action;

/// A session, from a writer of one region to another region. Regions are numbered from zero.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
pub struct Link {
    /// The source region.
    pub from: u8,
    /// Its writer.
    pub writer: u8,
    /// The target region.
    pub to: u8,
}

/// One step. One that names only a region is taken by its newest open writer.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub enum Step {
    /// A step within a region's volume.
    Volume(u8, Action),
    /// A client writes one mini-transaction.
    Write {
        /// The region.
        region: u8,
        /// Its writer.
        writer: u8,
        /// The pages, as a bit mask from the first page of the database.
        pages: u8,
    },
    /// The source offers a session, which replaces the link's previous one.
    Connect(Link),
    /// The target steps down for the offer or, if it is a secondary, follows it.
    Accept(Link),
    /// The source reads the first missing page.
    Read(Link),
    /// The source queues the page that it has read, or reads and queues one.
    Copy(Link),
    /// The source's queue overflows.
    Shed(Link),
    /// The target writes the next batch.
    Ship {
        /// The session.
        link: Link,
        /// Whether the batch joins everything that is queued.
        is_joined: bool,
    },
    /// An operator starts a failover to this region.
    Promote(u8),
    /// The region that is being promoted restores its next page.
    Restore(u8),
    /// An operator starts a switchover from the first region to the second.
    HandOver(u8, u8),
    /// The handover of this region reaches its successor.
    TakeOver(u8),
}

pub(super) fn name(region: u8) -> char {
    char::from(b'P'.saturating_add(region))
}

impl fmt::Display for Link {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} (writer {}) -> {}", name(self.from), self.writer + 1, name(self.to))
    }
}

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Volume(region, action) => write!(out, "{}: {action}", name(region)),
            Self::Write { region, writer, pages } => {
                write!(out, "{}: a client of writer {} writes", name(region), writer + 1)?;
                let mut written = (0..8).filter(|bit| pages & (1 << bit) != 0);
                written.try_for_each(|bit| write!(out, " page {}", bit + 1))
            }
            Self::Connect(link) => write!(out, "{link}: the source offers a session"),
            Self::Accept(link) => write!(out, "{link}: the target accepts the offer"),
            Self::Read(link) => write!(out, "{link}: the source reads a missing page"),
            Self::Copy(link) => write!(out, "{link}: the source queues a missing page"),
            Self::Shed(link) => write!(out, "{link}: the queue overflows"),
            Self::Ship { link, is_joined } => {
                let what = if is_joined { "all queued batches" } else { "the next batch" };
                write!(out, "{link}: the target writes {what}")
            }
            Self::Promote(region) => write!(out, "{}: a failover starts", name(region)),
            Self::Restore(region) => write!(out, "{}: the failover continues", name(region)),
            Self::HandOver(from, to) => {
                write!(out, "{}: a switchover to {} starts", name(from), name(to))
            }
            Self::TakeOver(from) => write!(out, "{}: its successor takes over", name(from)),
        }
    }
}
