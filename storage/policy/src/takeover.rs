//! What a standby must know before it suspects the active writer (protocol: standby).

use quorate_core::formula::Formula;
use quorate_core::id::SegmentSet;

use super::{Seeded, VolumeBug};

/// What the segments report to a standby.
#[derive(Clone, Copy, Debug)]
pub struct WriterEvidence {
    /// The segments that respond to the standby.
    pub answering: SegmentSet,
    /// Those of them that receive the writer's heartbeats.
    pub hearing: SegmentSet,
    /// Whether they have held a write for a long time that has not become durable.
    pub is_stalled: bool,
}

impl WriterEvidence {
    /// Returns whether the writer lacks a write quorum, and the standby has one.
    #[must_use]
    pub fn shows_failure(&self, bug: Seeded, quorums: &Formula) -> bool {
        // The writer may reach segments that the standby does not, unless its writes show
        // otherwise.
        let is_refuted = (self.is_stalled && bug != Some(VolumeBug::StallIgnored))
            || bug == Some(VolumeBug::UnreachableIsSilent);
        let unknown = quorums.members().without(self.answering);
        let possible = if is_refuted { self.hearing } else { self.hearing.or(unknown) };
        quorums.writes(self.answering, 0) && !quorums.writes(possible, 0)
    }
}
