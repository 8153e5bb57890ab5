//! Names for the states of a global database, and the search for one that two regions share.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::{ANCHORS_MAX, Progress};
use crate::epoch::VolumeEpoch;
use crate::id::{PageId, RegionId};
use crate::lsn::Lsn;
use crate::record::Record;
use crate::rules::{Bug, Rules};
use crate::truncation::History;

/// The time for which one writer of one region is the primary. Within a term, the log is linear.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
pub struct Term {
    /// Rises with every promotion of a region.
    pub generation: u64,
    /// The primary region.
    pub region: RegionId,
    /// The epoch of its writer.
    pub epoch: VolumeEpoch,
}

/// A durable state of the database. An LSN alone names none, because each volume has its own
/// (pitfall 60).
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
pub struct Point {
    /// The term in which the state was durable.
    pub term: Term,
    /// A consistency point of that term's volume.
    pub lsn: Lsn,
}

/// Records that a region's volume had the pages of `point` at its own LSN `local`.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub struct Anchor {
    /// The state of the database.
    pub point: Point,
    /// A consistency point of this region's volume.
    pub local: Lsn,
}

/// The states that a region's volume has passed through.
#[derive(Clone, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub struct Lineage {
    /// The region.
    pub region: RegionId,
    /// The history of its volume, which covers its own terms.
    pub history: History,
    /// The VDL of its volume.
    pub vdl: Lsn,
    /// Some states of other terms, oldest first.
    #[serde(deserialize_with = "crate::list::deserialize_at_most::<_, _, { ANCHORS_MAX + 1 }>")]
    pub anchors: Vec<Anchor>,
}

/// The first message of a session, from the primary region.
#[derive(Clone, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub struct Offer {
    /// The global database.
    pub database: RegionId,
    /// The primary's generation.
    pub generation: u64,
    /// The primary's lineage.
    pub lineage: Lineage,
}

/// The answer to an [`Offer`]: where both volumes start to look for pages that may differ.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub struct Plan {
    /// The source lists its changes above this LSN.
    pub source: Lsn,
    /// The target lists its changes above this LSN.
    pub target: Lsn,
    /// An interrupted copy has already made the pages below this one equal...
    copied_below: PageId,
    /// ...to those of the source at this LSN.
    copied_at: Lsn,
}

impl Lineage {
    /// Returns an LSN of this volume above which it has a record of every page that differs from
    /// `point`, or `None` if it has not passed through that state.
    fn local<R: Rules>(&self, rules: R, point: Point) -> Option<Lsn> {
        if point.term.region == self.region {
            return self.has_written(rules, point).then_some(point.lsn);
        }
        let reaches = |it: &Anchor| it.point.term == point.term && it.point.lsn >= point.lsn;
        let at = self.anchors.iter().position(reaches)?;
        let first = self.anchors.get(at)?;
        if first.point == point || rules.has(Bug::AnchorPastCommonPoint) {
            return Some(first.local);
        }
        // The volume passed the point somewhere between two anchors.
        let before = at.checked_sub(1).and_then(|before| self.anchors.get(before));
        Some(before.map_or(Lsn::ZERO, |before| before.local))
    }

    /// Returns whether `point` is a state of this region's own log that no backtrack has undone.
    fn has_written<R: Rules>(&self, rules: R, Point { term, lsn }: Point) -> bool {
        // A volume that was reverted to an older copy has ended that epoch earlier.
        let next = self.history.ranges().iter().find(|range| range.epoch() > term.epoch);
        let is_reached = next.is_none_or(|next| lsn <= next.after());
        let is_kept = (is_reached && self.history.lowered(lsn, term.epoch) == lsn)
            || rules.has(Bug::CommonPointIgnoresBacktrack);
        let has_epoch = self.history.since_cut().iter().any(|range| range.epoch() == term.epoch);
        term.region == self.region && has_epoch && is_kept && lsn <= self.vdl
    }
}

impl Offer {
    /// Returns the term of the writer that made the offer.
    #[must_use]
    pub fn term(&self) -> Term {
        let Lineage { region, history, .. } = &self.lineage;
        Term { generation: self.generation, region: *region, epoch: history.epoch() }
    }
}

impl Plan {
    /// Starts at the latest common state. Without one that is the empty volume, so every page is
    /// copied. The target has `progress` in the term `followed`.
    pub(super) fn new<R: Rules>(
        rules: R,
        source: &Lineage,
        target: &Lineage,
        (followed, progress): (Term, Progress),
    ) -> Self {
        let points = source.anchors.iter().chain(&target.anchors).map(|anchor| anchor.point);
        let common = points.filter_map(|it| source.local(rules, it).zip(target.local(rules, it)));
        let (of_source, of_target) = common.max().unwrap_or_default();
        let (copied_at, copied_below) = match progress {
            Progress::Copying { lsn, below }
                if source.has_written(rules, Point { term: followed, lsn }) =>
            {
                (lsn, below)
            }
            Progress::At(_) | Progress::Copying { .. } => (Lsn::ZERO, PageId::new(0)),
        };
        Self { source: of_source, target: of_target, copied_below, copied_at }
    }

    /// Returns whether the page of a `record` among the source's changes must be copied.
    #[must_use]
    pub fn needs_of_source<R: Rules>(&self, rules: R, record: &Record) -> bool {
        let is_later = record.lsn > self.copied_at && !rules.has(Bug::ResumeIgnoresLaterWrites);
        record.page >= self.copied_below || is_later
    }

    /// Returns whether the page of a `record` among the target's changes must be copied.
    #[must_use]
    pub fn needs_of_target<R: Rules>(&self, rules: R, record: &Record) -> bool {
        record.page >= self.copied_below && !rules.has(Bug::RejoinKeepsOwnWrites)
    }
}
