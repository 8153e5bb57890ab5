//! How an incomplete clone moves its pin forward in its origin, and where it may pin again.

use quorate_core::lsn::Lsn;

use super::{DatabaseBug, Seeded};

/// One durable step. The clone reads at the new point after the last.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum SlideStep {
    /// Copies, from the old point, the missing pages that have changed up to the new one.
    Copy,
    /// Records the new point, at which the next writer of the clone pins.
    Record,
}

/// Returns the steps of a slide, in their order.
#[must_use]
pub fn steps(bug: Seeded) -> [SlideStep; 2] {
    if bug == Some(DatabaseBug::SlideRecordedFirst) {
        return [SlideStep::Record, SlideStep::Copy];
    }
    [SlideStep::Copy, SlideStep::Record]
}

/// Returns whether a clone of the point `first`, which has slid to `last`, can read at `point`.
#[must_use]
pub fn can_read_at(bug: Seeded, point: Lsn, (first, last): (Lsn, Lsn)) -> bool {
    let lowest = if bug == Some(DatabaseBug::OnlyLastPointPinned) { last } else { first };
    (lowest <= point || bug == Some(DatabaseBug::PinsBeforeClone)) && point <= last
}
