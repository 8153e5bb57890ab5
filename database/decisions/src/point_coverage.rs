//! Decides whether a restore point on the storage nodes stands for a later time.
//!
//! The absence of later points shows nothing: a full disk, a power loss or a lost machine drops
//! them. Only another reading of the same LSN shows that nothing was committed in between.

use super::{DatabaseBug, Seeded};

/// For this many milliseconds, a point needs no such reading.
pub const INEXACT_MS: i64 = 1000;

/// Returns whether `point` has all commits up to [`INEXACT_MS`] before `time`. It and the
/// `readings` are a time and the LSN of the volume then. `backtracks` are times.
pub fn covers<L: PartialEq>(
    bug: Seeded,
    point: &(i64, L),
    time: i64,
    readings: &[(i64, L)],
    backtracks: &[i64],
) -> bool {
    let needed = time.saturating_sub(INEXACT_MS);
    // Only a backtrack returns the volume to an LSN that it has left.
    let has_stayed = |until: i64| {
        !backtracks.iter().any(|backtrack| (point.0..=until).contains(backtrack))
            || bug == Some(DatabaseBug::ReturnIsIdleness)
    };
    needed <= point.0
        || bug == Some(DatabaseBug::SilenceIsIdleness)
        || readings.iter().any(|(at, lsn)| *lsn == point.1 && *at >= needed && has_stayed(*at))
}
