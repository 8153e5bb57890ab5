//! Orderly shutdown of a writer that serves files: it waits while there is progress, and tells the
//! command that requested it whether PostgreSQL stopped cleanly.
//!
//! The writer keeps a heartbeat file next to its sockets while it shuts down. It then records the
//! outcome in the file `shutdown` of its directory, as `EPOCH clean`, `EPOCH forced REASON` or
//! `EPOCH unarchived REASON`.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{fs, thread};

use quorate_fs::files::Files;
use quorate_fs::pages::Pages;
use quorate_fs::timeouts;
use quorate_runtime::stall::StallTimer;
use quorate_runtime::state_file;
use quorate_volume::cluster_file::ClusterFile;
use quorate_volume::volume::VolumeError;

use crate::watchdog::Epochs;
use crate::{Reporter, SOCKETS, State};

pub(super) const HEARTBEAT: &str = "stopping";

const OUTCOME: &str = "shutdown";

/// The file next to a writer's sockets that says that it has no successor, so that its shutdown
/// waits for the backup.
pub(super) const FINAL: &str = "shutdown.final";

/// The file next to them that ends that wait.
pub(super) const BRIEF: &str = "shutdown.brief";

/// The outcome of a clean shutdown that has left the last uploads to a successor.
const HANDOVER: &str = "clean handover";

const POLL: Duration = Duration::from_millis(20);

/// Returns the progress of a shutdown.
pub(super) fn progress(durable_writes: u64) -> String {
    format!("shutting down: {durable_writes} durable writes")
}

/// The writer's side of a shutdown.
#[derive(Clone, Debug)]
pub struct ShutdownReport {
    /// The writer's directory.
    home: PathBuf,
    reporter: Reporter,
    epoch: u64,
    /// Whether the volume is closed, and the last commits are being archived.
    is_archiving: Arc<AtomicBool>,
}

impl ShutdownReport {
    /// Returns the report of the writer of `epoch`, with the directory `home` and the server of
    /// `reporter`.
    #[must_use]
    pub fn new(home: &Path, reporter: &Reporter, epoch: u64) -> Self {
        let is_archiving = Arc::default();
        Self { home: home.to_path_buf(), reporter: reporter.clone(), epoch, is_archiving }
    }

    /// Removes the requests for an earlier shutdown of the server at `sockets`.
    pub fn reset(sockets: &Path) {
        for name in [FINAL, BRIEF] {
            let _ = fs::remove_file(sockets.with_file_name(name));
        }
    }

    /// Returns whether the shutdown is to wait for the backup, which has timeouts of its own.
    #[must_use]
    pub fn awaits_archive(&self) -> bool {
        self.is_archiving.store(true, Ordering::Relaxed);
        self.is_final()
    }

    /// Returns whether no writer follows, and the requester wants everything delivered.
    #[must_use]
    pub fn is_final(&self) -> bool {
        self.reporter.sockets().with_file_name(FINAL).exists()
            && !self.reporter.sockets().with_file_name(BRIEF).exists()
    }

    /// Records that the shutdown was clean, but that the backup or a consumer lacks commits.
    pub fn finish_unarchived(&self, reason: &str) {
        self.record(&format!("unarchived {reason}"));
    }

    /// Records that the shutdown was clean, or else the reason.
    pub fn finish(&self, forced: Option<&str>) {
        let clean =
            if self.reporter.sockets().with_file_name(FINAL).exists() { "clean" } else { HANDOVER };
        self.record(&forced.map_or_else(|| clean.into(), |reason| format!("forced {reason}")));
    }

    fn record(&self, outcome: &str) {
        // A missing record counts as a forced shutdown.
        let _ = state_file::publish(&self.home.join(OUTCOME), format!("{} {outcome}", self.epoch));
    }
}

/// Watches a shutdown until `files` are dropped. If no write becomes durable for the shutdown
/// timeout, fails the files: without a write quorum their users would wait forever.
pub fn supervise<P: Pages>(files: &Weak<Files<P>>, report: Option<&ShutdownReport>) {
    let mut stall = StallTimer::new(timeouts::shutdown());
    let mut published = None;
    for beat in 0_u64.. {
        let Some(files) = files.upgrade().filter(|files| files.failed().is_none()) else { return };
        if report.is_some_and(|report| report.is_archiving.load(Ordering::Relaxed)) {
            stall.restart();
        }
        // Sending WAL to consumers writes nothing.
        let now = report.and_then(|report| report.reporter.report().progress());
        if std::mem::replace(&mut published, now).is_some_and(|last| Some(last) != published) {
            stall.restart();
        }
        if let Err(stalled) = stall.check(Some(progress(files.durable_writes()))) {
            tracing::error!(%stalled, "shutdown forced");
            report.inspect(|report| report.finish(Some(&stalled.to_string())));
            return files.fail(VolumeError::TimedOut);
        }
        drop(files);
        if let Some(report) = report {
            let _ =
                fs::write(report.reporter.sockets().with_file_name(HEARTBEAT), beat.to_string());
        }
        thread::sleep(POLL);
    }
}

/// PostgreSQL stopped without a shutdown checkpoint.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error(
    "the shutdown of PostgreSQL was forced: {reason}. Committed transactions are safe, but its \
     next start is a crash recovery, which empties unlogged tables"
)]
pub struct ForcedShutdown {
    reason: String,
}

/// The requester's side of a shutdown. Create it before making the request.
#[derive(Debug)]
pub struct ShutdownWatch {
    /// Each writer's directory and socket directory.
    writers: Vec<(PathBuf, PathBuf)>,
    epoch: u64,
    /// Whether a server was open, so that its writer records an outcome.
    expects_outcome: bool,
    heartbeats: Vec<String>,
}

impl ShutdownWatch {
    /// Starts watching the writers of the cluster in `directory` on this machine. `last` is the
    /// state of their last primary.
    #[must_use]
    pub fn new(file: &ClusterFile, directory: &Path, last: Option<State>) -> Self {
        let writers = file.writers().map(|writer| {
            (directory.join(&writer.name), file.files_of(&writer.name).with_file_name(SOCKETS))
        });
        let writers = Vec::from_iter(writers);
        // A supervisor that is frozen or has just exited reports no state.
        let stored =
            || Epochs::newest(writers.iter().map(|(_, sockets)| sockets)).map(|last| last.epoch);
        let epoch = last.map(|state| state.epoch).or_else(stored).unwrap_or(u64::MAX);
        let expects_outcome = last.is_some_and(|state| state.is_open);
        let mut watch = Self { writers, epoch, expects_outcome, heartbeats: Vec::new() };
        watch.is_progressing();
        watch
    }

    /// Tells the writers that none will follow them, so that they wait for the backup.
    pub fn set_final(&self) {
        self.mark(FINAL, true);
    }

    /// Tells the writers not to wait for the backup even so, or withdraws that.
    pub fn set_brief(&self, is_brief: bool) {
        self.mark(BRIEF, is_brief);
    }

    /// Returns whether the writers were told that.
    #[must_use]
    pub fn is_brief(&self) -> bool {
        self.writers.iter().any(|(_, sockets)| sockets.with_file_name(BRIEF).exists())
    }

    fn mark(&self, name: &str, is_set: bool) {
        for (_, sockets) in &self.writers {
            let path = sockets.with_file_name(name);
            // A writer that has never run has no directory there.
            let _ = if is_set { fs::write(path, "") } else { fs::remove_file(path) };
        }
    }

    /// Returns whether a writer has been shutting down, without stalling, since the last call.
    pub fn is_progressing(&mut self) -> bool {
        let read = |(_, sockets): &(PathBuf, PathBuf)| {
            fs::read_to_string(sockets.with_file_name(HEARTBEAT)).unwrap_or_default()
        };
        let now: Vec<String> = self.writers.iter().map(read).collect();
        std::mem::replace(&mut self.heartbeats, now) != self.heartbeats
    }

    /// Returns whether the outcome is known.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        !self.expects_outcome || !self.outcomes().is_empty()
    }

    /// Checks that the shutdown was clean.
    ///
    /// # Errors
    /// [`ForcedShutdown`] when it was forced, or the writer did not confirm it.
    pub fn verdict(&self) -> Result<(), ForcedShutdown> {
        let reason = match self.outcomes().iter().find_map(|it| it.strip_prefix("forced ")) {
            Some(reason) => reason.to_string(),
            None if self.is_finished() => return Ok(()),
            None => "its writer was killed or stopped responding".into(),
        };
        Err(ForcedShutdown { reason })
    }

    /// Checks that the backup and the WAL's consumers have every commit, unless the stop was brief.
    ///
    /// # Errors
    /// Which of them lacks what.
    pub fn check_archived(&self) -> Result<(), String> {
        let outcomes = self.outcomes();
        let Some(reason) = outcomes.iter().find_map(|line| line.strip_prefix("unarchived ")) else {
            return Ok(());
        };
        let advice = if reason.contains(". Hint: ") { "The" } else { "Hint: the" };
        Err(format!(
            "the database has stopped cleanly and its data is kept, but {reason}. {advice} next \
             start sends the rest, unless that cause remains"
        ))
    }

    /// Returns whether a writer has stopped that knew that none would follow it.
    #[must_use]
    pub fn was_final(&self) -> bool {
        self.outcomes().iter().any(|outcome| outcome != HANDOVER)
    }

    fn outcomes(&self) -> Vec<String> {
        let outcomes = self.writers.iter().filter_map(|(home, _)| {
            let record = fs::read_to_string(home.join(OUTCOME)).ok()?;
            let (epoch, outcome) = record.split_once(' ')?;
            (epoch.parse::<u64>().ok()? >= self.epoch).then(|| outcome.to_string())
        });
        outcomes.collect()
    }
}
