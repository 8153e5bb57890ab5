//! The state of a cluster's backup, or of its backtrack history.

use std::fmt;

use quorate_backup::status::{ArchiveStatus, Progress, Task};
use quorate_backup::units::{self, Period};
use quorate_spec::restore::{RestorePoint, WallTime, rounded_age};
use serde::{Deserialize, Serialize};

/// A backup that is further behind degrades the cluster's status.
const LAG_SECONDS_MAX: u64 = 60;

/// The state of the archive.
#[derive(Debug, Deserialize, Serialize)]
pub struct ArchiveReport {
    /// Whether it is a backup, and not the backtrack history.
    pub is_backup: bool,
    /// The repository.
    pub location: String,
    /// The configured retention or backtrack window.
    pub retention_seconds: u32,
    /// The disk budget of the backtrack history.
    pub budget_bytes: Option<u64>,
    /// Whether that budget has shortened the window.
    pub is_shortened: bool,
    /// The size of the repository.
    pub bytes: u64,
    /// The oldest restore point.
    pub oldest: Option<RestorePoint>,
    /// The newest restore point.
    pub newest: Option<RestorePoint>,
    /// The age of the oldest write that no restore point has yet.
    pub lag_seconds: u64,
    /// The start and the end of the last period without a restore point.
    pub last_gap: Option<[WallTime; 2]>,
    /// The progress of a long task.
    pub progress: Option<Progress>,
    /// Why nothing is being archived, if so.
    pub problem: Option<String>,
    /// Why expired layers are not being deleted, if so.
    pub retention_problem: Option<String>,
}

impl From<ArchiveStatus> for ArchiveReport {
    fn from(status: ArchiveStatus) -> Self {
        let lag = status.pending_since.map_or(0, |since| quorate_backup::now() - since);
        Self {
            is_backup: status.is_backup,
            location: status.location,
            retention_seconds: status.retention_seconds,
            budget_bytes: status.budget_bytes,
            is_shortened: status.is_shortened,
            bytes: status.bytes,
            oldest: status.oldest.map(Into::into),
            newest: status.newest.map(Into::into),
            lag_seconds: (lag / 1000).max(0).unsigned_abs(),
            last_gap: status.gap.map(|(from, until)| [WallTime(from), WallTime(until)]),
            progress: status.progress,
            problem: status.problem,
            retention_problem: status.retention_problem,
        }
    }
}

impl ArchiveReport {
    /// Returns why the archive needs attention, if it does.
    #[must_use]
    pub fn degradation(&self) -> Option<&'static str> {
        if !self.is_backup {
            return self.problem.as_ref().map(|_| "the backtrack history is failing");
        }
        let reasons = [
            (self.problem.is_some(), "the backup is failing"),
            (self.newest.is_none(), "the backup has no known restore point yet"),
            (self.lag_seconds > LAG_SECONDS_MAX, "the backup is behind"),
        ];
        reasons.into_iter().find_map(|(applies, reason)| applies.then_some(reason))
    }

    pub(crate) fn state(&self) -> String {
        match (self.progress, self.newest) {
            (Some(Progress { task: Task::Backtrack, percent }), _) => {
                format!("a backtrack is rewriting pages, {percent} % done")
            }
            (Some(Progress { task: Task::FullCopy, percent }), _) => {
                format!("full copy {percent} % done")
            }
            (_, None) if self.problem.is_some() => "not running".into(),
            (_, None) => "no restore point".into(),
            (_, Some(_)) if self.lag_seconds <= 2 && self.problem.is_some() => "failing".into(),
            (_, Some(_)) if self.lag_seconds <= 2 => "up to date".into(),
            (_, Some(_)) => format!("{} behind", rounded_age(self.lag_seconds)),
        }
    }

    /// Returns a line for each problem.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let window = Period(self.retention_seconds);
        let shortened = (self.is_shortened && self.problem.is_none()).then(|| {
            format!("the disk budget has shortened the backtrack window to less than {window}")
        });
        let retention = self
            .retention_problem
            .as_ref()
            .map(|it| format!("expired layers are not deleted: {it}"));
        [self.problem.clone(), retention, shortened].into_iter().flatten().collect()
    }
}

impl fmt::Display for ArchiveReport {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_backup {
            write!(out, "backup to {}: {}", self.location, self.state())?;
        } else {
            write!(out, "backtrack history: {}", self.state())?;
        }
        if let Some(oldest) = self.oldest {
            let period = Period(self.retention_seconds);
            let size = units::size(self.bytes);
            write!(out, ", covers {} of {period}, {size}", rounded_age(oldest.seconds_ago))?;
        }
        self.budget_bytes.map_or(Ok(()), |budget| write!(out, " (budget {})", units::size(budget)))
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::lsn::Lsn;

    use super::*;

    #[test]
    fn an_idle_backup_that_fails_is_not_called_up_to_date() {
        let state = |problem| {
            let newest = Some((1, Lsn::new(1)));
            ArchiveReport::from(ArchiveStatus { newest, problem, ..ArchiveStatus::default() })
                .state()
        };
        assert_ne!(state(Some("it is missing".into())), state(None));
    }

    #[test]
    fn a_backup_is_degraded_until_it_can_be_restored() {
        let is_degraded = |is_backup, newest| {
            let status = ArchiveStatus { is_backup, newest, ..ArchiveStatus::default() };
            ArchiveReport::from(status).degradation().is_some()
        };
        assert!(is_degraded(true, None));
        assert!(!is_degraded(true, Some((1, Lsn::new(1)))));
        assert!(!is_degraded(false, None));
    }
}
