//! Replacements in progress, as the membership of a protection group shows them.

use quorate_core::formula::Half;
use quorate_core::id::{SegmentId, SegmentSet};
use quorate_core::membership::Membership;
use quorate_policy::replacement;

/// The replacement of one member by another.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Change {
    /// The member that leaves.
    pub old: SegmentId,
    /// The member that joins.
    pub new: SegmentId,
}

/// Returns whether the segments `available` can keep a group going without a forced recovery. Until
/// a step is settled, that also takes a write quorum of the membership before it.
#[must_use]
pub fn has_quorum(membership: &Membership, available: SegmentSet) -> bool {
    membership.quorums().writes(available, 0) && membership.before().writes(available, 0)
}

/// Returns the replacement in progress. If there are two, returns the newer one.
#[must_use]
pub fn in_flight(membership: &Membership) -> Option<(Half, Change)> {
    replacement::in_flight(membership).map(|(half, (old, new))| (half, Change { old, new }))
}
