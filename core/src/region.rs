//! Cross-region replication: progress, synchronous commit and promotion (protocol: regions).
//!
//! A [`crate::relay::Relay`] feeds a secondary region's volume. Positions in different regions are
//! compared by epoch and LSN, never by LSN alone, because regions that diverge use the same LSNs
//! for different records (pitfall 60).
// The test harness would warn about each unit test of a deprecated module.
#![cfg_attr(not(test), deprecated(note = "no process uses it; see `quorate_core::global`"))]
#![allow(deprecated, reason = "this is the deprecated code")]

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::consistency::Vdl;
use crate::epoch::VolumeEpoch;
use crate::id::InstanceId;
use crate::lsn::Lsn;
use crate::rules::{Bug, Rules, Sound};

/// A consistency point in the log of one epoch.
#[derive(
    Clone, Copy, Debug, Default, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize,
)]
pub struct RegionPoint {
    /// The epoch of the history under which the point was reached.
    pub epoch: VolumeEpoch,
    /// The LSN up to which the region has every record on a write quorum.
    pub vdl: Vdl,
}

/// Returns the epoch with which `instance` opens the volume of a region being promoted. `heard` is
/// the highest epoch that the region's segments have seen. Returns `None` if the epochs are
/// exhausted.
///
/// A promoted region's epochs are above all that the demoted region's writers can use, because
/// [`VolumeEpoch::next`] stays within a region (pitfall 60).
#[must_use]
pub fn promoted<R: Rules>(
    rules: R,
    heard: VolumeEpoch,
    instance: InstanceId,
) -> Option<VolumeEpoch> {
    if rules.has(Bug::PromoteInSameRegion) {
        return heard.next(instance);
    }
    heard.promoted(instance)
}

/// Returns whether a planned switchover may open the secondary region's volume, which has `reached`
/// a point. A writer with a promoted epoch must have opened at `fence` in the old region; it
/// allocates nothing, and a relay follows it.
///
/// From then on the old region acknowledges nothing from an older epoch, and everything
/// acknowledged earlier is at or below `fence`. The next epoch, with the same region epoch, then
/// opens in the new region.
#[must_use]
pub fn is_drained<R: Rules>(rules: R, fence: RegionPoint, reached: RegionPoint) -> bool {
    let is_there = reached.epoch == fence.epoch && reached.vdl >= fence.vdl;
    is_there || rules.has(Bug::SwitchBeforeDrained)
}

/// An input of a gate.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum GateInput {
    /// Commits at or below this point are durable in the primary region.
    Durable(Vdl),
    /// A relay reported the secondary region's progress. Late, duplicate and reordered reports are
    /// safe.
    Reached(RegionPoint),
}

/// A notification from a gate to its driver.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum GateReport {
    /// Commits at or below this LSN are durable in both regions and can be acknowledged.
    Released {
        /// The LSN.
        upto: Lsn,
    },
}

/// Delays one writer's commit acknowledgements until a secondary region also has the commits, for
/// volumes that must survive the loss of a region without data loss. A gate has no durable state;
/// each writer gets a new one.
///
/// A report counts only for its own epoch, because a truncated log may have higher LSNs than the
/// log that replaces it (pitfall 61).
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct Gate<R: Rules = Sound> {
    rules: R,
    epoch: VolumeEpoch,
    durable: Lsn,
    /// Never decreases.
    reached: Lsn,
}

impl Gate {
    /// Returns the gate of the writer of `epoch`.
    #[must_use]
    pub const fn new(epoch: VolumeEpoch) -> Self {
        Self::new_under(Sound, epoch)
    }
}

impl<R: Rules> Gate<R> {
    /// [`Gate::new`] under `rules`.
    #[must_use]
    pub const fn new_under(rules: R, epoch: VolumeEpoch) -> Self {
        Self { rules, epoch, durable: Lsn::ZERO, reached: Lsn::ZERO }
    }

    /// Processes one input and appends the resulting reports to `reports`.
    pub fn step(&mut self, input: GateInput, reports: &mut Vec<GateReport>) {
        let before = self.released();
        match input {
            GateInput::Durable(vdl) => self.durable = self.durable.max(vdl.lsn()),
            GateInput::Reached(point) => {
                if point.epoch == self.epoch || self.rules.has(Bug::GateCountsOtherEpochs) {
                    self.reached = self.reached.max(point.vdl.lsn());
                }
            }
        }
        if self.released() > before {
            reports.push(GateReport::Released { upto: self.released() });
        }
    }

    /// Returns the LSN up to which commits are durable in both regions.
    #[must_use]
    pub fn released(&self) -> Lsn {
        self.durable.min(self.reached)
    }

    /// Returns the epoch of the writer whose commits wait here.
    #[must_use]
    pub const fn epoch(&self) -> VolumeEpoch {
        self.epoch
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn epoch(counter: u64) -> VolumeEpoch {
        VolumeEpoch::new(counter, InstanceId::new(1))
    }

    const fn point(counter: u64, lsn: u64) -> RegionPoint {
        RegionPoint { epoch: epoch(counter), vdl: Vdl::stated(Lsn::new(lsn)) }
    }

    /// A commit must not be acknowledged before the secondary region has it.
    #[test]
    fn a_commit_waits_for_a_report_of_its_own_epoch() {
        let (mut gate, mut reports) = (Gate::new(epoch(2)), Vec::new());
        gate.step(GateInput::Durable(point(2, 7).vdl), &mut reports);
        gate.step(GateInput::Reached(point(1, 9)), &mut reports);
        gate.step(GateInput::Reached(point(3, 9)), &mut reports);
        assert!(reports.is_empty() && gate.released() == Lsn::ZERO);
        gate.step(GateInput::Reached(point(2, 6)), &mut reports);
        // A stale report does not lower the released LSN.
        gate.step(GateInput::Reached(point(2, 4)), &mut reports);
        assert_eq!(reports, [GateReport::Released { upto: Lsn::new(6) }]);
        gate.step(GateInput::Reached(point(2, 9)), &mut reports);
        assert_eq!(gate.released(), Lsn::new(7));
    }

    /// A planned switchover must not leave commits behind.
    #[test]
    fn switchover_waits_for_the_secondary_region_to_catch_up() {
        assert!(!is_drained(Sound, point(3, 7), point(3, 6)));
        assert!(!is_drained(Sound, point(3, 7), point(2, 8)));
        assert!(is_drained(Sound, point(3, 7), point(3, 7)));
    }
}
