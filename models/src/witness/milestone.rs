//! Further witnesses. `Witness` is released as an exhaustive type, so it cannot gain variants.

use quorate_core::id::{PgId, SegmentSet};
use quorate_core::membership::Membership;
use quorate_core::rules::Rules;

use crate::world::{State, World};

/// A situation that some configurations must reach.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Milestone {
    /// A gossip response carried several records.
    BatchGossiped,
    /// A segment stored several records in one write.
    BatchStored,
    /// The later of two concurrent changes was finished first.
    NewerChangeFinished,
    /// A writer opened on the survivors of a forced rebuild.
    Rebuilt,
    /// Such a writer acknowledged a new commit.
    RebuiltAndWritten,
    /// Then the retired disks, with their data, all promised a higher epoch.
    RetiredDisksSealed,
    /// A replacement was finished and settled.
    Replaced,
    /// That happened under a later writer, after the first had acknowledged every write.
    ReplacedAfterCrash,
    /// A stale segment with records adopted a shortened history.
    StaleSegmentReturned,
}

impl<R: Rules> World<R> {
    /// Records the milestones of membership changes that `state` shows.
    pub(crate) fn record_milestones(&self, state: &State) {
        if !self.configuration.has_changes() {
            return;
        }
        let epochs = &self.volumes.get(state.volume).epochs;
        let original = Membership::genesis(self.configuration.quorums).everyone();
        let is_all_committed = epochs.first().is_some_and(|first| {
            let committed =
                first.log.iter().filter(|record| record.cpl && record.lsn <= first.told);
            committed.count() == usize::from(self.configuration.writes)
        });
        for ((number, node), log) in self.started(state).zip(epochs) {
            let Some(standing) = node.machine.standing(PgId::new(0)) else { continue };
            let membership = standing.membership;
            let is_replaced = standing.is_settled
                && membership.epoch().number > 0
                && membership.quorums().as_single().is_some()
                && !membership.everyone().is_within(original);
            let has_crashed = number > 0 && is_all_committed;
            self.witnesses.reached_if(is_replaced, Milestone::Replaced);
            self.witnesses.reached_if(is_replaced && has_crashed, Milestone::ReplacedAfterCrash);

            if !membership.is_forced() {
                continue;
            }
            let has_written = log.base < Some(log.told);
            let are_sealed = SegmentSet::from_bits(self.configuration.forced).iter().all(|lost| {
                let image = self.slot(state, lost.index()).slot.segment.durable();
                !image.membership().is_forced()
                    && image.incarnation().get() == 0
                    && image.promised() > node.machine.epoch()
            });
            self.witnesses.reached_if(true, Milestone::Rebuilt);
            self.witnesses.reached_if(has_written, Milestone::RebuiltAndWritten);
            self.witnesses.reached_if(has_written && are_sealed, Milestone::RetiredDisksSealed);
        }
    }
}
