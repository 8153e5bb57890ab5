//! What the operator does in a forced rebuild. Each assumption about the operator has a seeded bug
//! that violates it.

use quorate_core::effect::WriterEffect;
use quorate_core::epoch::VolumeEpoch;
use quorate_core::id::{InstanceId, SegmentSet};
use quorate_core::membership::Membership;
use quorate_core::rules::Bug;
use quorate_core::rules::Rules;
use quorate_core::writer::Writer;

use crate::world::{State, World};

impl<R: Rules> World<R> {
    /// Returns the disks without which the writer `number` is forced to open, if it is.
    #[must_use]
    pub fn declared_lost(&self, number: u8) -> Option<SegmentSet> {
        let lost = SegmentSet::from_bits(self.configuration.forced);
        if self.configuration.is_forced(number) {
            return Some(lost);
        }
        let members = Membership::genesis(self.configuration.quorums).everyone();
        (!lost.is_empty() && self.rules.has(Bug::ForcedOnBothSides)).then(|| members.without(lost))
    }

    /// Returns a writer that is forced to open without the `lost` disks of the first groups.
    pub(crate) fn open_forced(
        &self,
        epoch: VolumeEpoch,
        lost: SegmentSet,
        effects: &mut Vec<WriterEffect>,
    ) -> Writer<R> {
        let group = (Membership::genesis(self.configuration.quorums), lost);
        let groups = vec![group; self.configuration.forced_groups.into()];
        Writer::open_forced(self.rules, epoch, self.configuration.geometry(), &groups, effects)
    }

    /// Returns whether clients can reach the writer `number`. Before a forced rebuild, the operator
    /// stops any writer that is cut off together with the lost disks.
    pub(crate) fn serves_clients(&self, state: &State, number: u8) -> bool {
        let mut later = number.saturating_add(1)..state.budget.writers;
        !later.any(|later| self.configuration.is_forced(later))
            || self.rules.has(Bug::ForcedBesideWriter)
    }

    /// Returns the epoch of an ordinary recovery that fences every writer of `state`.
    pub(crate) fn next_epoch(&self, state: &State) -> VolumeEpoch {
        let last = self.configuration.epoch(state.budget.writers.saturating_sub(1));
        last.next(InstanceId::new(u64::MAX)).unwrap_or(last)
    }
}
