//! Times that occur twice among the restore points, because a clock was set back, or because the
//! primary moved to a machine with a slower clock.

use std::path::Path;

use quorate_core::lsn::Lsn;
use quorate_decisions::clock_steps::meanings;

/// The first and the last restore point that a time may mean.
#[derive(Debug, Eq, PartialEq)]
pub struct Ambiguity {
    /// The last point before the clock first passed the time. It has no later write.
    pub first: Option<Lsn>,
    /// The last point before it did so for the last time.
    pub last: Lsn,
}

/// Returns the meanings of `time` in the restore point file at `path`, if it has several.
#[must_use]
pub fn ambiguity(path: &Path, time: i64) -> Option<Ambiguity> {
    among(&super::read(path), time)
}

fn among(points: &[(i64, Lsn)], time: i64) -> Option<Ambiguity> {
    let [first, .., Some(last)] = meanings(points.iter().copied(), time)[..] else { return None };
    Some(Ambiguity { first, last })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_times_that_a_clock_has_repeated_are_ambiguous() {
        let points = [(10, 1), (30, 2), (50, 3), (20, 4), (40, 5), (60, 6)];
        let points = points.map(|(time, lsn)| (time, Lsn::new(lsn)));
        let twice = Ambiguity { first: Some(Lsn::new(2)), last: Lsn::new(5) };
        assert_eq!(
            [5, 15, 45, 55].map(|time| among(&points, time)),
            [None, None, Some(twice), None]
        );
    }
}
