//! Relates the points of a repository to the history of the volume.

use std::collections::BTreeSet;

use quorate_core::lsn::Lsn;
use quorate_core::truncation::{History, TruncationRange};

use crate::catalog::Catalog;
use crate::layer::{Kind, Layer, Point};

/// Returns the writers in `history`.
pub(super) fn writers(history: &History) -> BTreeSet<u64> {
    history.ranges().iter().map(|range| range.epoch().instance().get()).collect()
}

/// Returns the writers in `history`, and those of the `layers` that a cut may have removed from it.
/// A copy that branched so long ago cannot attach, or has been rejected already. A writer with any
/// layer after the cut is no ancestor, or the history would have it.
pub(crate) fn possible_writers(history: &History, layers: &[Layer]) -> BTreeSet<u64> {
    let writers_of = |is_old: bool| -> BTreeSet<u64> {
        let ends = layers.iter().map(|layer| layer.to);
        let ends = ends.filter(|end| history.may_have_forgotten(end.lsn) == is_old);
        ends.map(|end| end.writer).collect()
    };
    &(&writers_of(true) - &writers_of(false)) | &writers(history)
}

/// Returns whether an ancestor has written `layer` after the volume of `history` parted from it.
pub(crate) fn is_other_branch(history: &History, layer: &Layer) -> bool {
    let lineage = Lineage { history, end: Lsn::new(u64::MAX) };
    layer.kind != Kind::Link && lineage.has_diverged(&[layer.to], true)
}

/// Returns whether the volume of `history`, which is at `end`, has been at `point`, and has only
/// moved forward since. Its log then lists every page that differs between the two.
#[must_use]
pub fn has_continued_from(history: &History, point: Point, end: Lsn) -> bool {
    let lineage = Lineage { history, end };
    point.lsn <= end && lineage.has_had(point) && !lineage.is_backtracked_since(point)
}

/// The openings and backtracks of a volume.
pub(super) struct Lineage<'a> {
    pub(super) history: &'a History,
    /// The end of the volume.
    pub(super) end: Lsn,
}

impl Lineage<'_> {
    /// Returns the openings after that of the writer that archived `point`.
    fn after(&self, point: Point) -> Option<&[TruncationRange]> {
        let is_own = |range: &TruncationRange| range.epoch().instance().get() == point.writer;
        // A writer's attempts to open the volume may alternate with another's. One that backtracks
        // has two epochs, and archives in the first.
        let has_reached = |it: &TruncationRange| {
            is_own(it)
                && !it.is_backtrack()
                && (point.lsn == it.after() || point.lsn > it.through())
        };
        let ranges = self.history.since_cut();
        let first = || ranges.iter().position(is_own);
        let own = ranges.iter().rposition(has_reached).or_else(first)?;
        let later = ranges.get(own..)?;
        let failed = later.iter().take_while(|it| is_own(it) && !it.is_backtrack()).count();
        later.get(failed.max(1)..)
    }

    /// Returns whether the volume was ever at `point`.
    fn has_had(&self, point: Point) -> bool {
        self.after(point).is_some_and(|later| match later.first() {
            Some(next) => next.is_backtrack() || point.lsn <= next.after(),
            None => point.lsn <= self.end,
        })
    }

    /// Returns whether any of the `required` points of a repository is another copy's.
    ///
    /// A shortened history may be unable to tell. The volume then keeps only a repository that
    /// `is_private`. It finds no [`Self::head`] there, and is copied in full.
    pub(super) fn has_diverged(&self, required: &[Point], is_private: bool) -> bool {
        let is_excused = |point| {
            is_private && self.after(point).is_none() && self.history.may_have_forgotten(point.lsn)
        };
        required.iter().any(|point| !self.has_had(*point) && !is_excused(*point))
    }

    pub(super) fn is_backtracked_since(&self, point: Point) -> bool {
        self.after(point).is_none_or(|later| later.iter().any(TruncationRange::is_backtrack))
    }

    /// Returns the newest layer that the volume's current state descends from.
    pub(super) fn head(&self, catalog: &Catalog) -> Option<Layer> {
        // The volume is copied again if its chain is damaged, and a backtrack must not return to
        // that chain. A later rebase may have replaced the copy.
        let newest_base = catalog.layers().iter().rfind(|layer| layer.is_base());
        let copy = catalog.layers().iter().rfind(|layer| layer.is_base() && layer.level == 0);
        let oldest_base = copy.map_or(Lsn::ZERO, |copy| copy.to.lsn);
        let is_usable = |layer: &&Layer| {
            let mut backtracks = self.history.ranges().iter().filter(|range| range.is_backtrack());
            let lsn = layer.to.lsn;
            catalog.base_of(layer.to).is_some_and(|base| base >= oldest_base)
                && newest_base.is_none_or(|base| lsn >= base.to.lsn)
                && !backtracks.any(|range| range.after() < lsn && lsn <= range.through())
                && self.has_had(layer.to)
                // A fuzzy layer may have versions that the backtrack has undone.
                && !(layer.kind == Kind::Fuzzy && self.is_backtracked_since(layer.to))
                && catalog.chain(layer.to).is_ok()
        };
        catalog.layers().iter().rfind(is_usable).copied()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use quorate_core::epoch::VolumeEpoch;
    use quorate_core::id::InstanceId;
    use quorate_core::rules::Sound;

    use super::*;
    use crate::bugs::SOUND;
    use crate::layer::{BASE_LEVEL, Timing};
    use crate::ownership::required_points;

    fn history(ranges: &[TruncationRange]) -> History {
        ranges.iter().fold(History::new(), |history, range| history.with(*range))
    }

    #[test]
    fn a_point_from_before_a_cut_is_not_continued_and_is_foreign_in_a_shared_repository() {
        let ranges = [1, 2, 3, 4, 5].map(|writer| {
            let epoch = VolumeEpoch::new(writer, InstanceId::new(writer));
            TruncationRange::new(epoch, Lsn::new(writer * 10), Lsn::new(writer * 10 + 5)).unwrap()
        });
        let history = history(&ranges).shortened(Sound, 1);
        let lineage = Lineage { history: &history, end: Lsn::new(70) };
        // A copy has continued the first epoch, whose range is kept, beyond its end here.
        for (writer, lsn, is_head, has_diverged) in [
            (1, 25, false, false),
            (2, 30, false, false),
            (4, 50, true, false),
            (9, 60, false, true),
        ] {
            let point = Point { lsn: Lsn::new(lsn), writer };
            let catalog =
                Catalog::new(vec![Layer::new(Point::EMPTY, point, Timing::default())], None);
            assert_eq!(lineage.head(&catalog).is_some(), is_head, "{writer}");
            assert_eq!(lineage.has_diverged(&[point], true), has_diverged, "{writer}");
            assert_eq!(lineage.has_diverged(&[point], false), !is_head, "{writer}");
        }
    }

    #[test]
    fn a_chain_that_a_full_copy_has_replaced_is_not_continued() {
        let epoch = VolumeEpoch::new(1, InstanceId::new(1));
        let ranges = [TruncationRange::new(epoch, Lsn::ZERO, Lsn::new(5)).unwrap()];
        let lineage = Lineage { history: &history(&ranges), end: Lsn::new(40) };
        let point = |lsn| Point { lsn: Lsn::new(lsn), writer: 1 };
        let layer = |from, to| Layer::new(from, point(to), Timing::default());
        let link = Layer { kind: Kind::Link, ..layer(point(10), 30) };
        // A rebase says nothing about the earlier base.
        for (level, head) in [(0, 20), (BASE_LEVEL, 30)] {
            let second = Layer { level, ..layer(Point::EMPTY, 20) };
            let catalog = Catalog::new(vec![layer(Point::EMPTY, 10), second, link], None);
            assert_eq!(lineage.head(&catalog).unwrap().to, point(head));
            let before = Lineage { history: &history(&ranges), end: Lsn::new(15) };
            assert_eq!(before.head(&catalog), None);
        }
    }

    #[test]
    fn a_failed_opening_does_not_hide_the_points_of_a_later_one() {
        let opening = |(counter, writer, after)| {
            let epoch = VolumeEpoch::new(counter, InstanceId::new(writer));
            TruncationRange::new(epoch, Lsn::new(after), Lsn::new(after + 5)).unwrap()
        };
        let ranges = [(1, 1, 0), (2, 2, 10), (3, 3, 20), (4, 2, 30), (5, 4, 50)].map(opening);
        let lineage = Lineage { history: &history(&ranges), end: Lsn::new(60) };
        let has_had = |lsn| lineage.has_had(Point { lsn: Lsn::new(lsn), writer: 2 });
        assert_eq!([30, 40, 50, 51].map(has_had), [true, true, true, false]);
    }

    #[test]
    fn a_copy_does_not_take_over_the_repository_by_rewinding() {
        let opening = |counter, writer, after| {
            let epoch = VolumeEpoch::new(counter, InstanceId::new(writer));
            TruncationRange::new(epoch, Lsn::new(after), Lsn::new(after + 5)).unwrap()
        };
        let point = |lsn, writer| Point { lsn: Lsn::new(lsn), writer };
        let layer = |from, to| Layer::new(from, to, Timing::default());
        let (shared, own) = (point(10, 1), point(20, 2));
        let link = Layer { kind: Kind::Link, ..layer(shared, point(30, 3)) };
        let catalog =
            Catalog::new(vec![layer(Point::EMPTY, shared), layer(shared, own), link], None);
        for (writer, has_diverged) in [(2, false), (3, true)] {
            let ranges = [opening(1, 1, 0), opening(2, writer, 10)];
            let lineage = Lineage { history: &history(&ranges), end: Lsn::new(40) };
            let required = required_points(SOUND, &catalog, &[1, writer].into(), Some(writer));
            assert_eq!(lineage.has_diverged(&required, true), has_diverged);
        }
    }
}
