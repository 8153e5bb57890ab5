//! Finds the states that a time may mean, although clocks step in both directions.

use alloc::vec::Vec;

/// Returns the state at each occasion on which the clock passed `time`. `states` are in the order
/// of the log, each with a time at which it was the current one. `None` precedes them all.
///
/// The time is ambiguous if there are several.
pub fn meanings<T: PartialEq>(
    states: impl IntoIterator<Item = (i64, T)>,
    time: i64,
) -> Vec<Option<T>> {
    let mut found = Vec::new();
    let mut current = Some(None);
    for (at, state) in states {
        if at <= time {
            current = Some(Some(state));
        } else {
            found.extend(current.take());
        }
    }
    found.extend(current);
    found.dedup();
    found
}
