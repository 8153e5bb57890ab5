//! When returning freed space may push states out of the nodes' backtrack window.

use core::ops::RangeInclusive;

use quorate_core::lsn::Lsn;

use super::{DatabaseBug, Seeded};

/// Returns whether each state after `window_start`, up to `last`, is `archived`. The pages may have
/// been freed long before `last`, and an earlier mistake needs the window too.
#[must_use]
pub fn are_expendable(
    bug: Seeded,
    window_start: Lsn,
    last: Lsn,
    archived: Option<RangeInclusive<Lsn>>,
) -> bool {
    let is_archived = archived.is_some_and(|points| {
        (*points.start() <= window_start || bug == Some(DatabaseBug::EarlierGapIgnored))
            && (last <= *points.end() || bug == Some(DatabaseBug::ArchiveLagIgnored))
    });
    last <= window_start || is_archived
}

/// Returns whether the window may start at `start`. Only the window keeps the point of a clone
/// while that fails over.
#[must_use]
pub fn spares_pins(bug: Seeded, oldest_pin: Option<Lsn>, start: Lsn) -> bool {
    oldest_pin.is_none_or(|pin| pin >= start) || bug == Some(DatabaseBug::WindowPassesPin)
}
