//! When returning freed space may push states out of the nodes' backtrack window.

use core::ops::RangeInclusive;

use quorate_core::lsn::Lsn;

use super::{PlaneBug, Seeded};

/// Returns whether each of `states` is `archived`, or is not after `window_start` anyway.
#[must_use]
pub fn are_expendable(
    bug: Seeded,
    states: RangeInclusive<Lsn>,
    window_start: Lsn,
    archived: Option<RangeInclusive<Lsn>>,
) -> bool {
    let (first, last) = states.into_inner();
    let is_archived = archived.is_some_and(|points| {
        let has_start = *points.start() <= first.max(window_start)
            || (bug == Some(PlaneBug::OnlyFirstStateKept) && first <= window_start);
        has_start && (last <= *points.end() || bug == Some(PlaneBug::ArchiveLagIgnored))
    });
    last <= window_start || is_archived
}

/// Returns whether the window may start at `start`. Only the window keeps the point of a clone
/// while that fails over.
#[must_use]
pub fn spares_pins(bug: Seeded, oldest_pin: Option<Lsn>, start: Lsn) -> bool {
    oldest_pin.is_none_or(|pin| pin >= start) || bug == Some(PlaneBug::WindowPassesPin)
}
