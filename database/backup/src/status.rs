//! What an archiver reports about itself.

use quorate_core::lsn::Lsn;
use serde::{Deserialize, Serialize};

use crate::settings::ArchivePolicy;

/// The status of the active writer's archiver. Times are in Unix milliseconds.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct ArchiveStatus {
    /// The repository.
    pub location: String,
    /// Whether the repository is a backup, and not the cluster's own backtrack history.
    pub is_backup: bool,
    /// The configured retention.
    pub retention_seconds: u32,
    /// The disk budget of the backtrack history.
    pub budget_bytes: Option<u64>,
    /// Whether the budget has made the history shorter than the retention.
    pub is_shortened: bool,
    /// The size of the repository.
    pub bytes: u64,
    /// The time and the LSN of the oldest restore point.
    pub oldest: Option<(i64, Lsn)>,
    /// The time and the LSN of the newest restore point.
    pub newest: Option<(i64, Lsn)>,
    /// The last period in which there is no restore point.
    pub gap: Option<(i64, i64)>,
    /// The time of the oldest write that no restore point has yet.
    pub pending_since: Option<i64>,
    /// The progress of a long task.
    pub progress: Option<Progress>,
    /// Why nothing is being archived, if so.
    pub problem: Option<String>,
    /// Why layers are not being merged or deleted, if so.
    pub retention_problem: Option<String>,
    /// When the archive was last read back.
    pub verified: Option<i64>,
    /// What needs attention, although the newest state is restorable.
    pub warnings: Vec<String>,
}

/// The progress of a long task.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Progress {
    /// The task.
    pub task: Task,
    /// The percentage of its pages that is done.
    pub percent: u64,
}

/// A task that may take long.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Task {
    /// The first full copy.
    FullCopy,
    /// The copy of a backlog.
    CatchUp,
    /// A backtrack that rewrites pages.
    Backtrack,
}

impl ArchiveStatus {
    /// Returns the status of an archiver that has not looked at its repository yet.
    #[must_use]
    pub fn of(policy: &ArchivePolicy) -> Self {
        Self {
            location: policy.settings.url.to_string(),
            is_backup: policy.budget.is_none(),
            retention_seconds: policy.retention.0,
            ..Self::default()
        }
    }
}
