//! A writer's copy of the pages of a clone or a restore.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, thread};

use quorate_fs::mounting::Mounting;
use quorate_postgres::Reporter;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_spec::Result;
use quorate_spec::archive::RESTORE_FILE;
use quorate_spec::clones::ORIGIN_FILE;
use quorate_spec::locate::ClusterDir;
use quorate_spec::reports::{CopyReport, SupervisorLink};

use self::safeguard::{ARCHIVE_FILE, Safeguard};
use crate::writer::archive::Restore;

pub mod safeguard;

/// How often a writer publishes the progress of the copy.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// What the writer of a clone or a restore holds of its source.
#[derive(Debug, Default)]
pub(crate) struct CopySource {
    /// The archive that is being copied, unless the pages come from a running origin.
    pub(crate) restore: Option<Restore>,
    pub(crate) safeguard: Option<Safeguard>,
}

/// Publishes the progress and the problems of a clone's copy, in the clone's active writer.
#[derive(Debug)]
pub(crate) struct CopyMonitor<'a> {
    cluster: &'a Path,
    link: &'a SupervisorLink,
    /// Whether the completion of a copy is still to be published.
    is_clone: bool,
    clock: Clock,
    /// When the progress is published next.
    due: Timestamp,
    /// The problem that was last published.
    problem: Option<String>,
    source: CopySource,
}

impl<'a> CopyMonitor<'a> {
    pub(crate) fn new(
        cluster: &'a Path,
        link: &'a SupervisorLink,
        is_clone: bool,
        source: CopySource,
    ) -> Self {
        if let Some(restore) = &source.restore {
            // In a thread of its own, because a start that waits for the backup blocks the writer.
            let (snapshot, link) = (Arc::downgrade(&restore.snapshot), link.clone());
            let outline = restore.outline.clone();
            thread::spawn(move || {
                let mut published = None;
                while let Some(problem) = snapshot.upgrade().map(|snapshot| snapshot.problem()) {
                    if problem != published {
                        link.update(|report| {
                            report.copy.problem = problem.as_ref().map(ToString::to_string)
                        });
                        problem.iter().for_each(|error| outline.report_shared_damage(error));
                        published = problem;
                    }
                    thread::sleep(PROGRESS_INTERVAL);
                }
                link.update(|report| report.copy.problem = None);
            });
        }
        let (clock, due) = (Clock::start(), Timestamp::default());
        Self { cluster, link, is_clone, clock, due, problem: None, source }
    }

    /// Returns whether a commit would survive any interruption of the copy.
    pub(crate) const fn may_commit(&self) -> bool {
        !self.is_clone || self.source.safeguard.is_some()
    }

    /// Returns whether the volume has all its pages. Fails if the copy can never finish.
    pub(crate) fn poll(&mut self, mounting: &Mounting, reporter: &Reporter) -> Result<bool> {
        let pages = mounting.files().pages();
        let (Some(source), Some((copied, all))) = (pages.source(), pages.progress()) else {
            if std::mem::take(&mut self.is_clone) {
                tracing::info!("the clone is fully copied");
                let CopySource { restore, safeguard } = std::mem::take(&mut self.source);
                // The repository may be slow to respond.
                restore.map(|restore| thread::spawn(|| restore.lease.release()));
                safeguard.into_iter().for_each(Safeguard::release);
                reporter.update(|report| report.activity = None);
                self.link.update(|report| report.copy.percent = Some(CopyReport::COMPLETE));
                forget_source(self.cluster);
            }
            return Ok(true);
        };
        self.is_clone = true;
        if self.clock.now() < self.due {
            return Ok(false);
        }
        self.due = self.clock.now().after(PROGRESS_INTERVAL);
        self.source.restore.iter_mut().for_each(|restore| restore.lease.renew());
        let percent = copied.saturating_mul(CopyReport::COMPLETE) / all.max(1);
        self.link.update(|report| {
            report.copy.percent = Some(percent.min(CopyReport::COMPLETE - 1));
            report.copy.pages = copied;
        });
        if !self.may_commit() {
            let activity = format!("copying before the start: {copied} of {all} pages");
            reporter.update(|report| report.activity = Some(activity));
        }
        let problem = source.problem();
        if let Some(problem) = problem.as_ref().filter(|problem| problem.is_final()) {
            reporter.explain(Some(&problem.to_string()));
            return Err(problem.to_string().into());
        }
        let problem = problem.map(|problem| problem.to_string());
        if problem != self.problem {
            reporter.explain(problem.as_deref());
            problem.iter().for_each(|problem| tracing::warn!(%problem, "the copy is stalled"));
            self.problem = problem;
        }
        Ok(false)
    }
}

/// Removes the files that name the source of the cluster in `directory`.
pub fn forget_source(directory: &Path) {
    for file in [ORIGIN_FILE, ARCHIVE_FILE, RESTORE_FILE] {
        let _ = fs::remove_file(directory.join(file));
    }
}

/// Returns a number that identifies the restore into `dir`, across its restarts.
#[must_use]
pub fn lease_holder(dir: &ClusterDir) -> u64 {
    use std::hash::{DefaultHasher, Hash, Hasher};
    let mut hasher = DefaultHasher::new();
    // The directory may not exist yet.
    let path = std::path::absolute(&dir.directory).unwrap_or_default();
    let real = path.ancestors().find_map(|existing| {
        Some(existing.canonicalize().ok()?.join(path.strip_prefix(existing).ok()?))
    });
    (real, rustix::system::uname().nodename()).hash(&mut hasher);
    hasher.finish()
}
