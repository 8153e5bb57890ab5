//! Times for which the restore point file lacks points.

use std::path::Path;

use quorate_core::lsn::Lsn;
use quorate_decisions::SOUND;
use quorate_decisions::point_coverage::covers;

use super::{RestorePoints, now, read};

/// Returns whether `point` of the file at `path` is known to stand for the later `time`. `vdl` is
/// the current end of the volume.
#[must_use]
pub fn point_covers(path: &Path, point: (i64, Lsn), time: i64, vdl: Option<Lsn>) -> bool {
    let mut readings = read(path);
    readings.extend(vdl.map(|vdl| (now(), vdl)));
    let backtracks = Vec::from_iter(RestorePoints::left(path).iter().map(|range| range.until));
    covers(SOUND, &point, time, &readings, &backtracks)
}

#[cfg(test)]
mod tests {
    use std::{fs, io};

    use super::*;

    const fn at(seconds: i64) -> i64 {
        1_700_000_000_000 + seconds * 1000
    }

    fn find(path: &Path, seconds: i64) -> Option<u64> {
        let point = RestorePoints::at(path, at(seconds))?;
        point_covers(path, point, at(seconds), None).then_some(point.1.get())
    }

    #[test]
    fn idle_time_is_covered_and_lost_points_leave_a_gap() -> io::Result<()> {
        let temporary = tempfile::tempdir()?;
        let path = temporary.path().join("points.txt");
        let mut points = RestorePoints::open(&path)?;
        for (seconds, lsn) in [(0, 10), (9, 10), (10, 20)] {
            points.note_at(at(seconds), Lsn::new(lsn))?;
        }
        // One write is cut short within its LSN, and the next ones fail.
        let torn = format!("{}{} 3", fs::read_to_string(&path)?, at(12));
        fs::remove_file(&path).and_then(|()| fs::create_dir(&path))?;
        assert!([12, 19].iter().all(|time| points.note_at(at(*time), Lsn::new(30)).is_err()));
        fs::remove_dir(&path).and_then(|()| fs::write(&path, torn))?;
        assert_eq!(find(&path, 12), None);
        points.note_at(at(20), Lsn::new(30))?;
        let found = [5, 10, 12, 15, 20, 25].map(|seconds| find(&path, seconds));
        assert_eq!(found, [Some(10), Some(20), None, None, Some(30), None]);
        assert_eq!(RestorePoints::of(&path, Lsn::new(10)), Some((at(0), Lsn::new(10))));
        Ok(())
    }

    #[test]
    fn downtime_is_covered_only_if_the_last_commit_has_a_point() -> io::Result<()> {
        for (recovered, expected) in [(10, Some(10)), (11, None)] {
            let temporary = tempfile::tempdir()?;
            let path = temporary.path().join("points.txt");
            RestorePoints::open(&path)?.note_at(at(0), Lsn::new(10))?;
            RestorePoints::open(&path)?.resume(at(100), Lsn::new(recovered))?;
            assert_eq!([find(&path, 50), find(&path, 110)], [expected, Some(recovered)]);
        }
        Ok(())
    }
}
