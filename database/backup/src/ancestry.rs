//! Decides whether the restore points of a repository are all from one copy of the volume.
//!
//! The openings of one volume form a sequence, and each shows where the writer before it ended. A
//! writer records that sequence before its first upload. A point that a record does not account for
//! was never a state of that writer's volume.

use std::cmp::Reverse;
use std::collections::HashMap;

use quorate_core::epoch::VolumeEpoch;
use quorate_core::lsn::Lsn;
use quorate_core::truncation::{History, TruncationRange};
use serde::{Deserialize, Serialize};

use crate::bugs::{Bug, Seeded};
use crate::layer::Point;

/// The most openings of a record, which then takes about a megabyte.
const OPENINGS_MAX: usize = 12_000;

#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
struct Opening {
    epoch: VolumeEpoch,
    /// Where the epoch before it ended.
    found: Lsn,
}

/// The openings of a volume, up to that of the writer that has recorded them.
#[derive(Clone, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
pub(crate) struct Ancestry {
    /// The writers of the points up to here are unknown, and count as ancestors.
    forgotten: Lsn,
    /// Oldest first.
    openings: Vec<Opening>,
}

impl Opening {
    fn new(bug: Seeded, range: &TruncationRange) -> Self {
        // The states that a backtrack has left are still this volume's.
        let tip = History::new().with(*range).branch().map(|branch| branch.tip());
        let tip = tip.filter(|_| bug != Some(Bug::BacktrackEndsAtTarget));
        Self { epoch: range.epoch(), found: tip.unwrap_or(range.after()) }
    }
}

impl Ancestry {
    /// Returns the ancestry of a volume with `history`. What a cut has removed from that is taken
    /// from the `earlier` records: two volumes that share an opening share all before it.
    pub(crate) fn new(bug: Seeded, history: &History, earlier: &[Self]) -> Self {
        let own = Vec::from_iter(history.since_cut().iter().map(|range| Opening::new(bug, range)));
        let inherited = own.iter().enumerate().rev().find_map(|(index, shared)| {
            let later = own.get(index + 1..)?;
            // A cut also drops later openings that have written nothing. They may have uploaded.
            let idle = later.first().filter(|_| bug != Some(Bug::IdleWritersForgotten));
            let prefixes = earlier.iter().filter_map(|record| record.through(shared, idle));
            let mut ancestry =
                prefixes.min_by_key(|own| (own.forgotten, Reverse(own.openings.len())))?;
            ancestry.openings.extend(later);
            Some(ancestry)
        });
        let inherited = inherited.filter(|_| bug != Some(Bug::AncestryNotInherited));
        let ancestry = inherited.unwrap_or_else(|| {
            let end_of_cut = own.get(1).map(|second| second.found);
            let forgotten = end_of_cut.filter(|end| history.may_have_forgotten(*end));
            Self { forgotten: forgotten.unwrap_or_default(), openings: own }
        });
        ancestry.bounded(OPENINGS_MAX)
    }

    /// Returns it up to `shared`, and then for as long as the volume was where `next` has found it.
    fn through(&self, shared: &Opening, next: Option<&Opening>) -> Option<Self> {
        let count = self.openings.iter().rposition(|own| own == shared)? + 1;
        let (earlier, later) = self.openings.split_at_checked(count)?;
        let is_idle = |own: &&Opening| next.is_some_and(|next| next.found == own.found);
        let openings = earlier.iter().chain(later.iter().take_while(is_idle));
        Some(Self { forgotten: self.forgotten, openings: openings.copied().collect() })
    }

    fn bounded(mut self, limit: usize) -> Self {
        let excess = self.openings.len().saturating_sub(limit);
        let ends = self.openings.iter().skip(1).take(excess).map(|next| next.found);
        self.forgotten = ends.fold(self.forgotten, Lsn::max);
        self.openings.drain(..excess);
        self
    }

    /// Returns a test of whether the volume was ever at a point.
    fn past(&self, bug: Seeded) -> impl Fn(&Point) -> bool + use<> {
        let unlimited = Lsn::new(u64::MAX);
        let successors = self.openings.iter().skip(1).map(|next| next.found);
        let mut ends = HashMap::<u64, Lsn>::new();
        for (opening, found) in self.openings.iter().zip(successors.chain([unlimited])) {
            let end = ends.entry(opening.epoch.instance().get()).or_default();
            *end = if bug == Some(Bug::EndsIgnored) { unlimited } else { found.max(*end) };
        }
        let forgotten = self.forgotten;
        move |point| {
            point.lsn <= ends.get(&point.writer).map_or(forgotten, |end| forgotten.max(*end))
        }
    }
}

/// Returns the last point of each copy if the `points` are from several, and otherwise
/// nothing. Without `records`, no copy can be told from another.
pub(crate) fn rival_ends(bug: Seeded, records: &[Ancestry], points: &[Point]) -> Vec<Point> {
    let pasts = Vec::from_iter(records.iter().map(|record| record.past(bug)));
    if pasts.is_empty() || pasts.iter().any(|has_had| points.iter().all(has_had)) {
        return Vec::new();
    }
    // A backtrack lowers the LSN, but not the epoch.
    let epochs = records.iter().flat_map(|record| &record.openings).map(|opening| opening.epoch);
    let epochs = HashMap::<_, _>::from_iter(epochs.map(|epoch| (epoch.instance().get(), epoch)));
    let mut points = points.to_vec();
    points.sort_unstable_by_key(|point| (epochs.get(&point.writer), *point));
    let mut ends = Vec::<Point>::new();
    for point in points.iter().rev() {
        let precedes = |end: &Point| {
            end.writer == point.writer || pasts.iter().any(|has_had| has_had(end) && has_had(point))
        };
        if !ends.iter().any(precedes) {
            ends.push(*point);
        }
    }
    ends
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bugs::SOUND;
    use crate::tests::opened_by;

    fn point(lsn: u64, writer: u64) -> Point {
        Point { lsn: Lsn::new(lsn), writer }
    }

    #[test]
    fn a_bounded_record_keeps_the_points_of_the_writers_that_it_drops() {
        let has_had = Ancestry::new(SOUND, &opened_by(1..6), &[]).bounded(2).past(SOUND);
        let own = [point(20, 1), point(40, 3), point(50, 4), point(99, 5)];
        assert!(own.iter().all(&has_had));
        assert!(![point(41, 3), point(51, 4), point(45, 9)].iter().any(has_had));
    }

    #[test]
    fn a_writer_without_a_record_is_another_copy_unless_there_is_none() {
        let points = [point(20, 1), point(26, 9), point(27, 2), point(28, 9)];
        let record = Ancestry::new(SOUND, &opened_by(1..3), &[]);
        assert_eq!(rival_ends(SOUND, &[record], &points), [point(27, 2), point(28, 9)]);
        assert_eq!(rival_ends(SOUND, &[], &points), []);
    }

    #[test]
    fn the_golden_record_is_read_whole() -> serde_json::Result<()> {
        let record: Ancestry = serde_json::from_str(include_str!("../golden/ancestry.json"))?;
        assert_eq!(record, Ancestry::new(SOUND, &opened_by(1..3), &[]));
        Ok(())
    }
}
