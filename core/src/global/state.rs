//! What a region stores about the replication.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::{Anchor, Point, Term};
use crate::id::{PageId, RegionId};
use crate::lsn::Lsn;

/// The most anchors that a state keeps. They fit into a page with room to spare, and reach back a
/// billion LSNs with a gap of about their own age.
pub const ANCHORS_MAX: usize = 32;

/// How a secondary region's pages relate to those of the primary that it follows.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub enum Progress {
    /// All pages equal the primary's at this LSN.
    At(Lsn),
    /// Only some do, so the volume is not a state of the database.
    Copying {
        /// An LSN of the primary.
        lsn: Lsn,
        /// The pages below this one equal the primary's at that LSN.
        below: PageId,
    },
}

impl Progress {
    /// Nothing is known about any page.
    pub const NONE: Self = Self::Copying { lsn: Lsn::ZERO, below: PageId::new(0) };
}

/// A region's role in the global database.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub enum Role {
    /// The volume holds nothing, and follows the first primary that offers a session.
    Empty,
    /// The region accepts writes.
    Primary {
        /// Its generation.
        generation: u64,
    },
    /// The region was the primary, and accepts no more writes. It still sends what it has.
    HandingOver {
        /// Its generation.
        generation: u64,
        /// The region that is to take over.
        to: RegionId,
    },
    /// The region follows a primary.
    Secondary {
        /// The latest term that it has followed.
        source: Term,
        /// Its progress in that term.
        progress: Progress,
    },
}

/// The durable state of a region. The driver stores it in a page of the region's volume, as the
/// last record of the mini-transaction that makes it true. That page is not replicated.
#[derive(Clone, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub struct RegionState {
    /// The global database, which is named after its first region.
    pub database: RegionId,
    /// The region's role.
    pub role: Role,
    /// Earlier states of this volume, oldest first.
    #[serde(deserialize_with = "crate::list::deserialize_at_most::<_, _, ANCHORS_MAX>")]
    pub(super) anchors: Vec<Anchor>,
}

impl RegionState {
    /// Returns the state of a volume with data that has never stored one.
    #[must_use]
    pub const fn first(region: RegionId) -> Self {
        Self { database: region, role: Role::Primary { generation: 0 }, anchors: Vec::new() }
    }

    /// Returns the state of a volume without data.
    #[must_use]
    pub const fn empty(region: RegionId) -> Self {
        Self { database: region, role: Role::Empty, anchors: Vec::new() }
    }

    /// Returns the highest generation that the region has had or followed.
    #[must_use]
    pub const fn generation(&self) -> u64 {
        match self.role {
            Role::Empty => 0,
            Role::Primary { generation } | Role::HandingOver { generation, .. } => generation,
            Role::Secondary { source, .. } => source.generation,
        }
    }

    /// Returns the anchors, oldest first, given that this state was stored at `local`.
    pub fn anchors(&self, local: Lsn) -> impl DoubleEndedIterator<Item = Anchor> + '_ {
        let current = match self.role {
            Role::Secondary { source, progress: Progress::At(lsn) } => {
                Some(Anchor { point: Point { term: source, lsn }, local })
            }
            Role::Empty | Role::Primary { .. } | Role::HandingOver { .. } => None,
            Role::Secondary { progress: Progress::Copying { .. }, .. } => None,
        };
        self.anchors.iter().copied().chain(current)
    }

    /// Drops anchors down to `most`, which is at least one. The newest is kept, and the gaps
    /// between the others grow with their age. Dropping one only makes a later copy larger.
    pub(super) fn thin(&mut self, most: usize) {
        while self.anchors.len() > most.max(1) {
            let newest = self.anchors.last().map_or(Lsn::ZERO, |newest| newest.local);
            let locals = || self.anchors.iter().map(|anchor| anchor.local);
            let earlier = core::iter::once(Lsn::ZERO).chain(locals());
            // The gap that dropping an anchor would leave, relative to the age of that gap's end.
            let costs = earlier.zip(locals().skip(1)).map(|(before, after)| {
                (u128::from(after.since(before)) << 64) / (u128::from(newest.since(after)) + 1)
            });
            let cheapest = costs.enumerate().min_by_key(|(_, cost)| *cost);
            self.anchors.remove(cheapest.map_or(0, |(at, _)| at));
        }
    }
}
