//! How far the primary's clock has come. An idle volume gets no restore points, so only this tells
//! the next primary that its own clock repeats some times.

use std::io::Write;
use std::path::Path;
use std::{fs, io};

const EXTENSION: &str = "seen";

/// How much further it may have come: it is stored every second, and then copied to other machines.
const LAG_MS_MAX: i64 = 2000;

/// Returns the last time of the previous primary, for one whose clock shows `now`. If that is
/// behind, the result is an upper bound.
pub(super) fn inherited(path: &Path, now: i64) -> i64 {
    let seen = load_last_seen(path).unwrap_or_default();
    if seen > now { seen.saturating_add(LAG_MS_MAX) } else { seen }
}

/// Returns that time for the restore point file at `path`, in Unix milliseconds.
#[must_use]
pub fn load_last_seen(path: &Path) -> Option<i64> {
    fs::read_to_string(path.with_extension(EXTENSION)).ok()?.parse().ok()
}

/// Stores it in place, which needs no free space and no flush.
pub fn store_last_seen(path: &Path, time: i64) -> io::Result<()> {
    let mut options = fs::OpenOptions::new();
    options.create(true).write(true).truncate(false);
    options.open(path.with_extension(EXTENSION))?.write_all(format!("{time:020}").as_bytes())
}

#[cfg(test)]
mod tests {
    use quorate_core::lsn::Lsn;

    use super::*;
    use crate::internal::ambiguity;
    use crate::restore_points::RestorePoints;

    #[test]
    fn the_idle_time_of_one_primary_is_ambiguous_if_the_next_repeats_it() -> io::Result<()> {
        let directory = std::env::temp_dir().join(format!("quorate-seen-{}", std::process::id()));
        fs::create_dir_all(&directory)?;
        let path = directory.join("points.txt");
        let at = |seconds: i64| 1_700_000_000_000 + seconds * 1000;
        let mut first = RestorePoints::open(&path)?;
        first.note_at(at(0), Lsn::new(1))?;
        first.note_at(at(60), Lsn::new(1))?;
        assert_eq!([20, 61].map(|now| inherited(&path, at(now))), [at(62), at(60)]);
        RestorePoints::open(&path)?.note_at(at(20), Lsn::new(2))?;
        let ambiguous = [10, 40, 70].map(|time| ambiguity(&path, at(time)).is_some());
        assert_eq!(ambiguous, [false, true, false]);
        fs::remove_dir_all(directory)
    }
}
