//! A backtrack that is about to change the volume, or may have: its record, and its outcome.

use std::cell::RefCell;
use std::collections::BTreeMap;

use quorate_backup::status::Task;
use quorate_core::lsn::Lsn;
use quorate_fs::layout::SUPERBLOCK;
use quorate_plane::SOUND;
use quorate_plane::operation::{Phase, Verdict, VolumeMark, judge};
use quorate_postgres::restore_points::{DiscardedRange, RestorePoints};
use quorate_spec::database::START_TIMEOUT;
use quorate_spec::fault::{Fault, FaultCode};
use quorate_spec::locate::ClusterDir;
use quorate_spec::poll::Notify;
use quorate_spec::restore::RESTORE_POINTS_FILE;
use quorate_spec::{Result, bail, fault, waiting};
use quorate_volume::cluster_file::ClusterFile;
use quorate_wire::consistency::Consistency;
use serde::{Deserialize, Serialize};

use super::{Backtracked, CONSEQUENCES, PAGE_TIMEOUT, UNCHANGED};

/// What a failure adds while pages may remain to be rewritten.
const UNFINISHED: &str = "\nThe next writer finishes rewriting the pages. If it cannot read the \
    archive, it rolls the backtrack back, and `quorate pg status` says so.";

/// What the journal has of a backtrack.
#[derive(Debug, Deserialize, Serialize)]
pub struct Attempt {
    pub(super) result: Backtracked,
    pub(super) mark: VolumeMark,
    /// The target, unless it is read from the archive.
    pub(super) on_nodes: Option<Lsn>,
    /// The end of the volume before the backtrack.
    pub(super) end: Lsn,
    /// When no writer but the backtrack ran, in Unix milliseconds.
    pub(super) time: i64,
    /// Whether an earlier backtrack was unfinished.
    pub(super) was_rewinding: bool,
}

/// Ends an `attempt` whose supervisor was lost in `phase`. Returns `None` if it had no effect.
pub fn resume(
    dir: &ClusterDir,
    phase: Phase,
    attempt: &Attempt,
    notify: Notify<'_>,
) -> Result<Option<Backtracked>> {
    let file = dir.running()?;
    let mut verdict = Verdict::Pending;
    let waited = waiting::for_primary(dir, notify, || {
        let is_archived = attempt.on_nodes.is_none();
        let judged =
            observe(dir, &file).map(|now| judge(SOUND, phase, is_archived, attempt.mark, now));
        verdict = judged.unwrap_or(Verdict::Pending);
        verdict != Verdict::Pending
    });
    waited.map_err(|stalled| {
        fault!(Interrupted,
            "the backtrack may have taken effect, and no writer responds: {stalled}";
            "see `quorate status`")
    })?;
    match verdict {
        Verdict::Pending | Verdict::Unchanged => Ok(None),
        Verdict::OnlyAnnulled => {
            bail!(
                RolledBack,
                "the backtrack was rolled back, because its supervisor was lost. \
                {UNCHANGED}, apart from the following.\n{CONSEQUENCES}"
            )
        }
        Verdict::Applied => {
            attempt.record_discarded(dir)?;
            notify(CONSEQUENCES);
            let result = attempt.await_primary(dir, &BTreeMap::new(), notify)?;
            Ok(Some(Backtracked { access: super::logins::settle(dir, None), ..result }))
        }
    }
}

/// Returns the volume as the active writer has opened it.
fn observe(dir: &ClusterDir, file: &ClusterFile) -> Option<VolumeMark> {
    let server = dir.reports().last_server()?;
    let mut client = file.connect(PAGE_TIMEOUT).ok()?;
    let superblock = client.read_now(SUPERBLOCK, Consistency::Snapshot).ok()?.lsn?.get();
    Some(VolumeMark { epoch: server.epoch(), kept_since: server.report.kept_since, superblock })
}

impl Attempt {
    /// Removes the restore points that it has discarded, and keeps those of later writers.
    fn record_discarded(&self, dir: &ClusterDir) -> Result<()> {
        let points = dir.directory.join(RESTORE_POINTS_FILE);
        let is_recorded = RestorePoints::left(&points).iter().any(|range| range.end == self.end);
        let Some(above) = self.on_nodes.filter(|_| !is_recorded) else { return Ok(()) };
        let first = RestorePoints::since(&points, Lsn::new(above.get() + 1));
        let from = first.map_or(self.time, |(time, _)| time.min(self.time));
        let range = DiscardedRange { from, until: self.time, above, end: self.end };
        Ok(RestorePoints::merge(&points, &range.line())?)
    }

    /// Returns the error of a backtrack that has taken effect.
    pub(super) fn fail(&self, failure: &Fault) -> Fault {
        let Backtracked { point, undo_lsn, .. } = &self.result;
        let undo = undo_lsn.map(|lsn| format!("\nThe state before the backtrack is LSN {lsn}."));
        let undo = undo.unwrap_or_default();
        let caveat = if self.on_nodes.is_none() { UNFINISHED } else { "" };
        let message = format!("backtracked to {point}, but {failure}{undo}{caveat}");
        Fault::new(failure.code, &message)
    }

    /// Waits until the next writer has started PostgreSQL. The `earlier` problems do not count.
    pub(super) fn await_primary(
        &self,
        dir: &ClusterDir,
        earlier: &BTreeMap<String, String>,
        notify: Notify<'_>,
    ) -> Result<Backtracked> {
        let failed = |failure: Fault| Err(self.fail(&failure));
        let is_open = || {
            dir.reports()
                .state()
                .is_some_and(|state| state.epoch > self.mark.epoch && state.is_open)
        };
        let problem = || dir.reports().new_problem(earlier);
        let obstacle = RefCell::new(None);
        let is_over = || {
            let rewinding = dir.reports().archive().filter(|status| {
                status.progress.is_some_and(|progress| progress.task == Task::Backtrack)
            });
            if let Some(cause) = rewinding.and_then(|status| status.problem) {
                obstacle.replace(Some(cause));
            }
            is_open() || dir.is_stopped() || problem().is_some()
        };
        let kept_since =
            || dir.reports().last_server().map_or(0, |server| server.report.kept_since);
        let progress = || {
            let rewriting = dir.reports().archive().and_then(|status| status.progress);
            let rewriting = rewriting.map(|done| format!("rewriting pages: {} %", done.percent));
            let parts = rewriting.into_iter().chain(obstacle.borrow().clone());
            let parts = parts.chain(dir.reports().progress());
            parts.reduce(|percentage, detail| format!("{percentage} ({detail})"))
        };
        if let Err(stalled) = waiting::while_progressing(START_TIMEOUT, notify, progress, is_over) {
            failed(
                fault!(Timeout, "PostgreSQL has not started: {stalled}"; "see `quorate pg status`"),
            )
        } else if dir.is_stopped() {
            failed(
                fault!(Stopped, "the cluster was stopped"; "start it with `{}`", dir.command("up")),
            )
        } else if is_open() && self.on_nodes.is_none() && kept_since() > self.mark.epoch {
            let cause = obstacle.take().unwrap_or_else(|| "the writer's log has the cause".into());
            let cause = Fault::new(FaultCode::Failed, &cause).cause;
            let outcome = match self.was_rewinding {
                true => "an earlier backtrack was unfinished too: see `quorate pg status`",
                false => "the database runs with all its earlier commits",
            };
            let point = &self.result.point;
            bail!(RolledBack, "the backtrack to {point} could not finish: {cause}. It was rolled \
                back, and {outcome}"; "repair the archive, and retry")
        } else if is_open() {
            Ok(self.result.clone())
        } else if let Some((_, why)) = problem() {
            failed(fault!(Failed, "PostgreSQL does not start: {why}"))
        } else {
            failed(fault!(Timeout, "PostgreSQL has not started yet"; "see `quorate pg status`"))
        }
    }
}
