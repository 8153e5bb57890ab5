//! Recognizes a repository into which that of another copy of the volume has been merged.
//!
//! Only a writer can tell which branch is its own. A reader must not choose.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use quorate_core::lsn::Lsn;

use super::selection::{CANDIDATES_MAX, shown};
use super::{Catalog, STEP_MS_MIN};
use crate::layer::{Kind, Layer};
use crate::{BackupError, Result};

impl Catalog {
    /// Fails if the restore points are on several branches, unless exactly one is at `lsn`. Named
    /// snapshots keep those at `pinned`.
    pub(crate) fn check_one_branch(&self, lsn: Option<Lsn>, pinned: &[Lsn]) -> Result<()> {
        let exact = self.layers.iter().filter(|layer| layer.kind == Kind::Exact);
        let mut points = Vec::from_iter(exact.filter(|layer| self.routes.contains_key(&layer.to)));
        points.dedup_by_key(|layer| layer.to);
        // A point that a later writer has archived again keeps its time.
        let named = points.iter().filter(|layer| Some(layer.to.lsn) == lsn);
        if BTreeSet::from_iter(named.map(|layer| layer.timing.last)).len() == 1 {
            return Ok(());
        }
        let mut ends = self.ends(&points);
        let is_in_order = |end: &&Layer| !is_out_of_order(&points, end, pinned);
        if !have_concurrent_writers(&points) && ends.iter().all(is_in_order) {
            return Ok(());
        }
        ends.sort_by_key(|end| Reverse(end.timing.last));
        let name = |end: &Layer| format!("{} with writer {:x}", shown(end.into()), end.to.writer);
        Err(BackupError::NoPoint(format!(
            "the backup has layers of several copies of the cluster, which end at {}. Hint: give \
             one of these LSNs as the target, or see \"Merged repositories\" in \
             docs/postgres/backup.md",
            Vec::from_iter(ends.into_iter().take(CANDIDATES_MAX).map(name)).join(", and at ")
        )))
    }

    /// Returns the `points` that nothing follows.
    fn ends<'a>(&self, points: &[&'a Layer]) -> Vec<&'a Layer> {
        let starts = BTreeSet::from_iter(self.layers.iter().map(|layer| layer.from));
        // After a backtrack or with a full copy, a layer does not start at the point before it.
        let jumps = self.layers.iter().filter(|layer| layer.timing.previous != layer.from.lsn);
        let left = BTreeSet::from_iter(jumps.map(|layer| layer.timing.previous));
        let is_end = |layer: &&Layer| !starts.contains(&layer.to) && !left.contains(&layer.to.lsn);
        points.iter().copied().filter(is_end).collect()
    }
}

/// Returns whether two writers have used the same range of LSNs, which those of one volume cannot.
fn have_concurrent_writers(points: &[&Layer]) -> bool {
    let mut by_writer = BTreeMap::<u64, Vec<&Layer>>::new();
    for layer in points {
        by_writer.entry(layer.to.writer).or_default().push(layer);
    }
    // After a backtrack, a writer's first point may lie among those that it has found. It counts
    // only beside writers that have started from the same point.
    let mut later = Vec::new();
    let mut by_start = BTreeMap::<Lsn, Vec<_>>::new();
    for layers in by_writer.values() {
        let ([first, second, ..], Some(last)) = (&layers[..], layers.last()) else { continue };
        later.push((second.to.lsn, last.to.lsn));
        if first.timing.previous == first.from.lsn {
            by_start.entry(first.from.lsn).or_default().push((first.to.lsn, last.to.lsn));
        }
    }
    by_start.into_values().chain([later]).any(|mut ranges| {
        ranges.sort_unstable();
        !ranges.is_sorted_by(|(_, last), (next, _)| last <= next)
    })
}

/// Returns whether no writer has continued from `end`, although it is later than the next point in
/// the log.
fn is_out_of_order(points: &[&Layer], end: &Layer, pinned: &[Lsn]) -> bool {
    let mut rivals = points.iter().filter(|layer| layer.to.lsn >= end.to.lsn && layer.to != end.to);
    let has_successor = |lsn| rivals.clone().any(|layer| layer.timing.previous == lsn);
    // The first point after a backtrack lies below the abandoned ones.
    if has_successor(end.to.lsn) || end.timing.previous > end.to.lsn {
        return false;
    }
    let Some(next) = rivals.clone().next() else { return false };
    // Unless the next point skips `end`, retention may have deleted the layers between the two.
    let is_skipped = (Lsn::new(1)..end.to.lsn).contains(&next.timing.previous);
    if !is_skipped && (next.to.writer == end.to.writer || pinned.contains(&end.to.lsn)) {
        return false;
    }
    // A single point may be the late upload of a fenced writer whose clock was ahead. It counts
    // only while a restore would prefer an older one.
    let is_single = !end.is_span() && has_successor(end.timing.previous);
    let rival = rivals.next_back().filter(|_| is_single).unwrap_or(next);
    rival.timing.last + STEP_MS_MIN < end.timing.last
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layer::{Point, Timing};

    /// Returns the layers of `writer` after `from`, to each LSN at a time in seconds.
    fn run(mut from: Point, writer: u64, points: &[(u64, i64)]) -> Vec<Layer> {
        let layer = |&(lsn, seconds): &(u64, i64)| {
            let to = Point { lsn: Lsn::new(lsn), writer };
            let timing = Timing { previous: from.lsn, first: seconds * 1000, last: seconds * 1000 };
            Layer::new(std::mem::replace(&mut from, to), to, timing)
        };
        points.iter().map(layer).collect()
    }

    /// Returns a catalog in which a second writer continues from LSN `start` of the first.
    fn continued(start: u64, points: &[(u64, i64)]) -> Catalog {
        let first = run(Point::EMPTY, 1, &[(10, 10), (20, 20), (30, 30), (40, 40)]);
        let second = run(Point { lsn: Lsn::new(start), writer: 1 }, 2, points);
        Catalog::new([first, second].concat(), None)
    }

    #[test]
    fn only_the_layers_of_another_copy_are_a_branch() {
        for (event, start, points, is_one) in [
            ("a failover", 40, [(45, 50), (90, 60)], true),
            ("a failover to a clock that is behind", 40, [(45, 1), (90, 2)], true),
            ("the same with a late upload", 30, [(45, 1), (90, 41)], true),
            ("a listing that lags", 10, [(45, 50), (90, 60)], true),
            ("layers that were put back", 10, [(40, 41), (90, 2)], true),
            ("a backtrack", 20, [(25, 50), (90, 60)], true),
            ("a copy with the same LSNs", 10, [(25, 50), (35, 60)], false),
            ("an older copy with higher LSNs", 20, [(80, 21), (90, 22)], false),
            ("an older copy beside one point", 30, [(80, 31), (90, 32)], false),
            ("an older copy with the same end", 30, [(35, 31), (40, 32)], false),
            ("a copy that ran at the same time", 20, [(80, 21), (90, 60)], false),
            ("strays without a chain", 15, [(25, 50), (35, 60)], true),
        ] {
            assert_eq!(
                continued(start, &points).check_one_branch(None, &[]).is_ok(),
                is_one,
                "{event}"
            );
        }
    }

    #[test]
    fn two_short_lived_copies_are_branches() {
        let start = Point { lsn: Lsn::new(40), writer: 1 };
        let mut layers = continued(40, &[(71, 50), (80, 51)]).layers;
        layers.extend(run(start, 3, &[(78, 60), (90, 61)]));
        assert!(Catalog::new(layers, None).check_one_branch(None, &[]).is_err());
    }

    #[test]
    fn a_later_base_is_a_branch_only_if_nothing_else_explains_its_time() {
        for (event, writer, times, pinned, is_one) in [
            ("an older copy", 2, [25, 26], None, false),
            ("a later clock step", 2, [50, 26], None, true),
            ("a clock step under one writer", 1, [25, 26], None, true),
            ("a clock step after a snapshot", 2, [25, 26], Some(Lsn::new(40)), true),
        ] {
            let mut layers = continued(40, &[]).layers;
            layers.extend(run(Point::EMPTY, writer, &[(80, times[0]), (90, times[1])]));
            let outcome = Catalog::new(layers, None).check_one_branch(None, pinned.as_slice());
            assert_eq!(outcome.is_ok(), is_one, "{event}");
        }
    }

    #[test]
    fn an_lsn_chooses_a_branch_if_only_that_has_a_point_there() {
        let catalog = continued(10, &[(25, 50), (30, 55), (35, 60)]);
        let is_clear = |lsn| catalog.check_one_branch(Some(Lsn::new(lsn)), &[]).is_ok();
        assert_eq!([10, 30, 35, 37, 40].map(is_clear), [true, false, true, false, true]);
    }
}
