//! Plans the replacement of one segment of a group. Each step follows from the group's membership,
//! so any process can continue what another has begun.

use quorate_core::formula::Half;
use quorate_core::id::{Incarnation, Position, SEGMENTS_MAX, SegmentId};
use quorate_core::membership::Membership;

use super::{Seeded, VolumeBug};

/// The segment that leaves, and the one that joins.
pub type Swap = (SegmentId, SegmentId);

/// Returns the replacement in progress. If there are two, returns the newer one.
#[must_use]
pub fn in_flight(membership: &Membership) -> Option<(Half, Swap)> {
    let id = |position| SegmentId { position, incarnation: membership.incarnation(position) };
    let (half, before, after) = match membership.quorums().terms() {
        [before, after] => (Half::Older, before, after),
        [before, _, after, _] => (Half::Newer, before, after),
        _ => return None,
    };
    let old = before.members().without(after.members()).iter().next()?;
    let new = after.members().without(before.members()).iter().next()?;
    Some((half, (id(old), id(new))))
}

/// The next step of a replacement.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Plan {
    /// The last step is not on a write quorum yet, and may still be lost.
    Wait,
    /// Choose a replacement node, report it to [`Replacement::begin`], and propose it.
    Begin,
    /// Keep the replacement node running, and propose the last step.
    Finish(Half, Swap),
    /// Propose to drop the replacement node.
    Revert(Half, Swap),
    /// The quorum set is changing its shape, for example to the survivors of a disaster.
    Reshape,
    /// It is complete. Nodes outside the membership can be retired.
    Replaced(Swap),
    /// It is reverted, if there was one. Nodes outside the membership can be retired.
    Reverted(Option<Swap>),
}

/// A replacement, as one process remembers it.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
pub struct Replacement {
    /// The member that must leave, unless any will do.
    old: Option<Position>,
    /// The change that is in progress or about to be proposed.
    swap: Option<Swap>,
    /// The last replacement disk that was lost.
    lost: Option<SegmentId>,
}

impl Replacement {
    /// Returns the replacement of the member at `old`, or of any.
    #[must_use]
    pub const fn new(old: Option<Position>) -> Self {
        Self { old, swap: None, lost: None }
    }

    /// Returns the next step. With `reverts`, that leads back to the earlier members.
    pub fn plan(
        &mut self,
        bug: Seeded,
        membership: &Membership,
        is_settled: bool,
        reverts: bool,
    ) -> Plan {
        if !is_settled && bug != Some(VolumeBug::RetiresBeforeSettled) {
            return Plan::Wait;
        }
        if let Some((half, swap)) = in_flight(membership) {
            self.swap = Some(swap);
            let is_lost = self.lost == Some(swap.1) && bug != Some(VolumeBug::LostSuccessorKept);
            let step = if reverts || is_lost { Plan::Revert } else { Plan::Finish };
            return step(half, swap);
        }
        if membership.quorums().as_single().is_none() {
            return Plan::Reshape;
        }
        let is_complete = |(old, new): &Swap| {
            membership.quorums().members().contains(new.position)
                && membership.knows(new.position, new.incarnation)
                // Otherwise an earlier change has completed, and the requested one comes next.
                && (self.old.is_none_or(|wanted| wanted == old.position)
                    || bug == Some(VolumeBug::AnyChangeCompletes))
        };
        match self.swap.filter(is_complete) {
            Some(swap) => Plan::Replaced(swap),
            None if reverts => Plan::Reverted(self.swap),
            None => Plan::Begin,
        }
    }

    /// Returns an identity for the replacement node. A lost disk must never return under its own.
    #[must_use]
    pub fn successor(&self, membership: &Membership) -> Option<SegmentId> {
        let members = membership.quorums().members();
        let position = Position::first(SEGMENTS_MAX).find(|free| !members.contains(*free))?;
        let lost = self.lost.map_or(0, |lost| lost.incarnation.get());
        let highest = membership.incarnation(position).get().max(lost);
        Some(SegmentId { position, incarnation: Incarnation::new(highest.saturating_add(1)) })
    }

    /// Records the change that is about to be proposed.
    pub const fn begin(&mut self, swap: Swap) {
        self.swap = Some(swap);
    }

    /// Records that the disk of the replacement node `new` is lost.
    pub const fn lose(&mut self, new: SegmentId) {
        self.lost = Some(new);
    }
}
