//! Which states the archive has without a gap, so that the storage nodes no longer need them.

use std::cell::Cell;
use std::ops::RangeInclusive;
use std::path::PathBuf;

use quorate_backup::status::ArchiveStatus;
use quorate_core::lsn::Lsn;
use quorate_postgres::restore_points::{self, RestorePoints};
use quorate_spec::reports::SupervisorLink;

/// An archive that starts within this many milliseconds of its database has all its states.
const FIRST_COPY_MS: i64 = 10_000;

/// Follows the status that the archiver publishes.
pub(super) struct ArchiveCoverage {
    link: SupervisorLink,
    points: PathBuf,
    /// The time since which the archive is complete, and its LSN. The restore points are many.
    known: Cell<Option<(i64, Lsn)>>,
}

impl ArchiveCoverage {
    /// `points` is the file of the database's restore points.
    pub(super) fn new(link: &SupervisorLink, points: PathBuf) -> Self {
        Self { link: link.clone(), points, known: Cell::default() }
    }

    /// Returns the LSNs between which the archive has every state that is within its retention.
    pub(super) fn range(&self) -> Option<RangeInclusive<Lsn>> {
        let status = self.link.report().archive?;
        self.range_at(&status, restore_points::now())
    }

    fn range_at(&self, status: &ArchiveStatus, now: i64) -> Option<RangeInclusive<Lsn>> {
        let ((oldest, _), (_, newest)) = status.oldest.zip(status.newest)?;
        let since = status.gap.map_or(oldest, |(_, end)| end.max(oldest));
        if status.problem.is_some() {
            return None;
        }
        if since <= now.saturating_sub(i64::from(status.retention_seconds) * 1000) {
            return Some(Lsn::ZERO..=newest);
        }
        if self.known.get().is_none_or(|(known, _)| known != since) {
            let is_from_start = status.gap.is_none()
                && RestorePoints::since(&self.points, Lsn::ZERO)
                    .is_some_and(|(first, _)| since <= first.saturating_add(FIRST_COPY_MS));
            let first = RestorePoints::at(&self.points, since).map_or(newest, |(_, lsn)| lsn);
            self.known.set(Some((since, if is_from_start { Lsn::ZERO } else { first })));
        }
        self.known.get().map(|(_, first)| first..=newest)
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, io};

    use super::*;

    #[test]
    fn states_before_a_gap_or_a_new_start_count_only_once_they_have_expired() -> io::Result<()> {
        let time = |seconds: i64| 1_800_000_000_000 + seconds * 1000;
        let directory = tempfile::tempdir()?;
        let points = directory.path().join("points");
        let lines = [(0, 10), (100, 20), (200, 30), (300, 40)];
        fs::write(&points, lines.map(|(at, lsn)| format!("{} {lsn}\n", time(at))).concat())?;
        let coverage = ArchiveCoverage::new(&SupervisorLink::detached(), points);
        let start = |oldest, gap_end: Option<i64>, now| {
            let status = ArchiveStatus {
                retention_seconds: 1000,
                oldest: Some((time(oldest), Lsn::ZERO)),
                newest: Some((time(300), Lsn::new(40))),
                gap: gap_end.map(|end| (time(50), time(end))),
                ..ArchiveStatus::default()
            };
            coverage.range_at(&status, time(now)).map(|range| range.start().get())
        };
        assert_eq!(start(1, None, 300), Some(0), "it began with the database");
        assert_eq!(start(1, Some(200), 300), Some(30), "a gap");
        assert_eq!(start(100, None, 300), Some(20), "a new archive");
        assert_eq!(start(1, Some(200), 1200), Some(0), "the gap has left the retention");
        Ok(())
    }
}
