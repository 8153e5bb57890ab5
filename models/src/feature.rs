//! The features of the protocol, and the pairs of them that a search has seen in one state.

use std::sync::atomic::{AtomicU16, Ordering};

use quorate_core::epoch::VolumeEpoch;
use quorate_core::image::SegmentImage;
use quorate_core::lsn::Lsn;
use quorate_core::message::ToSegment;
use quorate_core::rules::Rules;
use quorate_core::truncation::TruncationRange;
use quorate_core::writer::Writer;

use crate::world::{Sent, State, World};

/// A feature, with what a state must have to show it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Feature {
    /// A segment's history has a backtrack.
    Backtrack,
    /// A writer has sent several records in one message.
    Batches,
    /// A segment has a base.
    Collection,
    /// A segment's history is cut.
    Cuts,
    /// A segment is damaged, and not yet repaired.
    Damage,
    /// A group other than the first has records.
    Groups,
    /// An added group has records.
    Growth,
    /// A writer's GC horizon is at a hold, below its VDL.
    Holds,
    /// A segment has the membership of a forced rebuild.
    Rebuild,
    /// A spare has joined its group, and has caught up with a record.
    Replacement,
}

impl Feature {
    /// All features.
    pub const ALL: [Self; 10] = [
        Self::Backtrack,
        Self::Batches,
        Self::Collection,
        Self::Cuts,
        Self::Damage,
        Self::Groups,
        Self::Growth,
        Self::Holds,
        Self::Rebuild,
        Self::Replacement,
    ];

    const fn bit(self, is_shown: bool) -> u16 {
        (is_shown as u16) << self as u16
    }

    /// Returns each pair of the `features`.
    pub fn pairs(features: &[Self]) -> impl Iterator<Item = [Self; 2]> {
        let later = move |(index, first): (usize, &Self)| {
            Vec::from_iter(features.iter().skip(index + 1).map(|second| [*first, *second]))
        };
        features.iter().enumerate().flat_map(later)
    }
}

/// For each feature, those that a state has shown beside it.
#[derive(Debug, Default)]
pub(crate) struct SeenPairs([AtomicU16; Feature::ALL.len()]);

impl<R: Rules> World<R> {
    pub(crate) fn features_of_segment(&self, image: &SegmentImage) -> u16 {
        let configuration = &self.configuration;
        let (group, membership) = (image.group().get(), image.membership());
        let has_records = image.scl().lsn() > Lsn::ZERO;
        let spares = membership.everyone().iter().filter(|at| !configuration.quorums.has(*at));
        let has_joined = image.incarnation().get() > 0 && spares.count() > 0;
        Feature::Backtrack.bit(image.history().ranges().iter().any(TruncationRange::is_backtrack))
            | Feature::Collection.bit(image.base() > Lsn::ZERO)
            | Feature::Cuts.bit(image.history().cut() > VolumeEpoch::ZERO)
            | Feature::Damage.bit(image.floor().is_some())
            | Feature::Groups.bit(has_records && group > 0)
            | Feature::Growth
                .bit(has_records && group + configuration.growing >= configuration.groups)
            | Feature::Rebuild.bit(membership.is_forced())
            | Feature::Replacement.bit(has_records && has_joined)
    }

    pub(crate) fn features_of_writer(&self, writer: &Writer<R>, sent: &[Sent]) -> u16 {
        let is_batch =
            |sent: &Sent| matches!(&sent.message, ToSegment::Append(own) if own.records.len() > 1);
        let floor = writer.floor().map(|floor| floor.lsn());
        let is_held = floor.is_some()
            && floor == self.configuration.hold.map(Lsn::new)
            && floor < writer.vdl().map(|vdl| vdl.lsn());
        Feature::Batches.bit(sent.iter().any(is_batch)) | Feature::Holds.bit(is_held)
    }

    /// Records the pairs that `state` shows.
    pub(crate) fn witness_pairs(&self, state: &State) {
        let slots = (0..self.slots_count()).map(|index| self.slot(state, index).features);
        let writers = self.started(state).map(|(_, node)| node.features);
        let shown = slots.chain(writers).fold(0, |all, own| all | own);
        for (feature, seen) in Feature::ALL.into_iter().zip(&self.pairs_seen.0) {
            if shown & feature.bit(true) != 0 && shown & !seen.load(Ordering::Relaxed) != 0 {
                seen.fetch_or(shown, Ordering::Relaxed);
            }
        }
    }

    /// Returns whether a state that was checked has shown both features.
    #[must_use]
    pub fn has_seen(&self, [first, second]: [Feature; 2]) -> bool {
        let seen = self.pairs_seen.0.get(first as usize);
        seen.is_some_and(|seen| seen.load(Ordering::Relaxed) & second.bit(true) != 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::configuration::ALL;

    /// The search of each of those is vacuous unless one state shows both.
    #[test]
    fn every_pair_has_a_configuration() {
        let has_none = |pair: &[Feature; 2]| {
            !ALL.iter().any(|own| pair.iter().all(|feature| own.features.contains(feature)))
        };
        let missing = Vec::from_iter(Feature::pairs(&Feature::ALL).filter(has_none));
        assert!(missing.is_empty(), "{missing:?}");
    }
}
