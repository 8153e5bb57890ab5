//! Imports a running PostgreSQL server into a cluster whose database is empty.
//!
//! The active writer does the work, and the next one resumes it after a failover. These functions
//! ask it and wait, so they must run on its machine. Each can be repeated.

use std::thread;
use std::time::Duration;

use quorate_core::lsn::Lsn;
use quorate_fs::pinned::Pinned;
use quorate_instance::control_socket::{self, Confirm, Request, unconfirmed};
use quorate_instance::jobs::import::{check_archived, inside_import};
use quorate_postgres::import::{ReplayReport, is_in_progress_at};
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_spec::locate::ClusterDir;
use quorate_spec::poll::{Notify, POLL_INTERVAL};
use quorate_spec::{Result, bail, database, waiting};
use quorate_volume::cluster_file::ClusterFile;
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub use quorate_instance::jobs::import::{ImportPhase, ImportStatus, SourceStatus, StartRequest};

/// The lag below which the user is asked to stop the source.
const CAUGHT_UP_BYTES: u64 = 1 << 20;

/// How often a request is repeated because its writer was lost.
const ATTEMPTS_MAX: u32 = 5;

/// The time between two queries of a copy's progress.
const COPY_POLL: Duration = Duration::from_millis(100);

/// For how many of those a started copy is expected to begin streaming.
const STREAM_POLLS: u32 = 100;

/// The least time between two progress messages.
const NOTICE_INTERVAL: Duration = Duration::from_secs(1);

/// The timeout of the reads that look for an import at a past point.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Cuts over to the copy once the source has been stopped.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "ImportFinishRequest")]
pub struct FinishRequest {
    /// How long to wait for the source to stop, or for a logical copy to catch up. The comparison
    /// of its rows does not count.
    pub timeout_seconds: u32,
    /// The "Latest checkpoint location" that `pg_controldata` prints for the stopped source. It is
    /// needed only if Quorate did not observe the shutdown.
    pub last_checkpoint: Option<String>,
}

impl FinishRequest {
    /// The default of `timeout_seconds`.
    pub const TIMEOUT_SECONDS: u32 = 600;
}

impl Default for FinishRequest {
    fn default() -> Self {
        Self { timeout_seconds: Self::TIMEOUT_SECONDS, last_checkpoint: None }
    }
}

/// Cancels an import.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema, Serialize)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ImportCancelRequest")]
pub struct CancelRequest {}

/// Asks for the state of an import.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema, Serialize)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ImportStatusRequest")]
pub struct StatusRequest {}

/// Passes on progress messages that are new, and not too frequent.
struct Notices<'a> {
    notify: Notify<'a>,
    clock: Clock,
    due: Timestamp,
    last: String,
}

impl<'a> Notices<'a> {
    fn new(notify: Notify<'a>) -> Self {
        let clock = Clock::start();
        Self { notify, clock, due: clock.now().after(NOTICE_INTERVAL), last: String::new() }
    }

    fn show(&mut self, status: &ImportStatus) {
        let problem = status.problem.as_ref().map(|it| format!(" ({it})")).unwrap_or_default();
        let message = format!("{status}{problem}");
        if self.clock.now() >= self.due && message != self.last {
            (self.notify)(&message);
            (self.due, self.last) = (self.clock.now().after(NOTICE_INTERVAL), message);
        }
    }
}

fn call(dir: &ClusterDir, request: &Request, notify: Notify<'_>) -> Result<ImportStatus> {
    ask(dir, request, &unconfirmed, notify)
}

fn ask<T: DeserializeOwned>(
    dir: &ClusterDir,
    request: &Request,
    confirm: Confirm<'_>,
    notify: Notify<'_>,
) -> Result<T> {
    for _ in 0..ATTEMPTS_MAX {
        if let Some(status) = control_socket::call(dir, request, confirm, notify)? {
            return Ok(status);
        }
        thread::sleep(COPY_POLL);
    }
    bail!(Unavailable, "the active writer does not answer"; "see `{}`", dir.command("status"))
}

/// Returns the state of the import.
pub fn status(dir: &ClusterDir, _: &StatusRequest, notify: Notify<'_>) -> Result<ImportStatus> {
    call(dir, &Request::ImportStatus, notify)
}

/// Checks and copies the source, and returns when the copy follows it. If the copy fails, the
/// import is cancelled. An import of the same source that is in progress is waited for.
pub fn start(dir: &ClusterDir, request: &StartRequest, notify: Notify<'_>) -> Result<ImportStatus> {
    await_copy(dir, call(dir, &Request::StartImport(request.clone()), notify)?, notify)
}

/// Ends [`start`] for a client that was lost. Returns `None` if no import is in progress.
pub fn resume_start(dir: &ClusterDir, notify: Notify<'_>) -> Result<Option<ImportStatus>> {
    let status = call(dir, &Request::ImportStatus, notify)?;
    let is_over = matches!(status.phase, ImportPhase::Idle | ImportPhase::Finished);
    (!is_over).then(|| await_copy(dir, status, notify)).transpose()
}

/// Returns whether the cut-over is decided. If not, no earlier request can decide it any more.
pub fn is_finishing(dir: &ClusterDir, notify: Notify<'_>) -> Result<bool> {
    let phase = call(dir, &Request::HoldImport, notify)?.phase;
    Ok(matches!(phase, ImportPhase::Finishing | ImportPhase::Finished))
}

/// Returns whether no import continues.
pub fn is_cancelled(dir: &ClusterDir, notify: Notify<'_>) -> Result<bool> {
    let phase = call(dir, &Request::ImportStatus, notify)?.phase;
    Ok(matches!(phase, ImportPhase::Cancelling | ImportPhase::Idle))
}

fn await_copy(
    dir: &ClusterDir,
    mut status: ImportStatus,
    notify: Notify<'_>,
) -> Result<ImportStatus> {
    database::running(dir)?;
    let mut notices = Notices::new(notify);
    let mut polls_left = STREAM_POLLS;
    loop {
        match status.phase {
            ImportPhase::Idle => {
                let problem = status.problem.unwrap_or_else(|| "the import was cancelled".into());
                let notes: String = status.notes.iter().map(|note| format!("\n{note}")).collect();
                bail!(Failed, "{problem}\nThe previous database is restored{notes}");
            }
            ImportPhase::Following if status.source_status.is_none() && polls_left > 0 => {
                polls_left -= u32::from(status.problem.is_some());
                if let Some(problem) = dir.reports().problems().into_values().next() {
                    let hint = format!("`{}` gives up", dir.command("pg import cancel"));
                    bail!(Failed, "the copy does not start: {problem}\nHint: {hint}");
                }
            }
            ImportPhase::Following
                if status.source_status == Some(SourceStatus::NotStreaming) && polls_left > 0 =>
            {
                polls_left -= 1;
            }
            ImportPhase::Following | ImportPhase::Finishing | ImportPhase::Finished => {
                return Ok(status);
            }
            ImportPhase::Copying | ImportPhase::Cancelling => {}
        }
        notices.show(&status);
        thread::sleep(COPY_POLL);
        status = call(dir, &Request::ImportStatus, notify)?;
    }
}

/// Makes the source's next start read-only, and waits until the user has stopped it and its last
/// WAL record is replayed. Then promotes the copy, and returns when it accepts writes. A logical
/// import compares all rows instead, and closes the source itself.
pub fn finish(
    dir: &ClusterDir,
    request: &FinishRequest,
    confirm: Confirm<'_>,
    is_cancelled: &dyn Fn() -> bool,
    notify: Notify<'_>,
) -> Result<ImportStatus> {
    let FinishRequest { timeout_seconds, last_checkpoint } = request.clone();
    if let Some(given) = last_checkpoint.as_ref().filter(|it| !ReplayReport::is_position(it)) {
        bail!(Invalid, "`{given}` is not a WAL position, such as 0/3000028");
    }
    let mut clock = Clock::start();
    let mut notices = Notices::new(notify);
    let deadline = Timestamp::new(Duration::from_secs(timeout_seconds.into()));
    let (mut has_checkpointed, mut has_prompted) = (false, false);
    let needs_stop: bool = ask(dir, &Request::PrepareFinish, &unconfirmed, notify)?;
    let mut request = Request::FinishImport { last_checkpoint };
    loop {
        let is_late =
            matches!(request, Request::HoldImport) || clock.now() > deadline || is_cancelled();
        if is_late {
            // This withdraws any permit, so the answer is final.
            request = Request::HoldImport;
        }
        let status: ImportStatus = ask(dir, &request, confirm, notify)?;
        let is_streaming = needs_stop && status.source_status == Some(SourceStatus::Streaming);
        let may_stop = is_streaming && status.is_source_fenced;
        // A source that was only restarted is opened, and then fenced again.
        has_prompted &= status.is_source_fenced;
        if status.comparing.is_some() {
            clock = Clock::start();
        }
        match status.phase {
            ImportPhase::Finished => return Ok(status),
            ImportPhase::Idle | ImportPhase::Cancelling => {
                bail!(Refused, "cannot finish the import: {status}");
            }
            ImportPhase::Finishing if is_late && status.problem.is_some() => {
                let problem = status.problem.unwrap_or_default();
                bail!(Failed, "the cut-over fails, and is being retried: {problem}");
            }
            ImportPhase::Copying | ImportPhase::Following if is_late && is_cancelled() => {
                bail!(
                    Cancelled,
                    "the cut-over was cancelled, or its client has left. The import \
                    continues, {status}"
                );
            }
            ImportPhase::Copying | ImportPhase::Following if is_late => {
                let cause = if needs_stop {
                    "the source is not known to have stopped"
                } else {
                    "the copy has not caught up"
                };
                let cause = format!("{cause} after {timeout_seconds} s");
                bail!(Timeout, "{cause}. The import continues, {status}");
            }
            ImportPhase::Following if is_streaming && !has_checkpointed => {
                has_checkpointed = true;
                notify("writing a checkpoint on the source, so that its shutdown is short");
                call(dir, &Request::CheckpointSource, notify)?;
            }
            ImportPhase::Following if may_stop && has_prompted => {}
            ImportPhase::Following if may_stop && status.lag_bytes < Some(CAUGHT_UP_BYTES) => {
                has_prompted = true;
                notify("the copy has caught up. Stop the source now: `pg_ctl stop -m fast`");
            }
            ImportPhase::Copying | ImportPhase::Following | ImportPhase::Finishing => {
                notices.show(&status);
            }
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Restores the previous database, and drops the replication slot on the source.
pub fn cancel(
    dir: &ClusterDir,
    _: &CancelRequest,
    confirm: Confirm<'_>,
    notify: Notify<'_>,
) -> Result<ImportStatus> {
    let (mut notices, mut was_in_progress) = (Notices::new(notify), false);
    loop {
        let status: ImportStatus = ask(dir, &Request::CancelImport, confirm, notify)?;
        match status.phase {
            ImportPhase::Idle => {
                waiting::until_open(dir, notify)?;
                if was_in_progress {
                    notify("the import is cancelled, and the previous database runs again");
                }
                return Ok(status);
            }
            ImportPhase::Finishing | ImportPhase::Finished => {
                bail!(Refused, "it is too late to cancel: {status}");
            }
            ImportPhase::Copying | ImportPhase::Following | ImportPhase::Cancelling => {
                was_in_progress = true;
                notices.show(&status);
            }
        }
        thread::sleep(COPY_POLL);
    }
}

/// Fails if an import is in progress, or was at `target`. A backtrack does not rewind the source.
pub fn check_backtrack(dir: &ClusterDir, file: &ClusterFile, target: Option<Lsn>) -> Result<()> {
    if dir.reports().is_importing() {
        bail!(Conflict, "cannot backtrack during an import"; "finish or cancel it");
    }
    let Some(target) = target else { return Ok(()) };
    // A point that cannot be pinned or read is for the backtrack to report.
    let pin = |client| Pinned::near(client, target, &file.access(), READ_TIMEOUT);
    let pinned = file.connect(READ_TIMEOUT).and_then(pin);
    if pinned.is_ok_and(|pinned| is_in_progress_at(&pinned).unwrap_or(false)) {
        return Err(inside_import(target));
    }
    Ok(())
}

/// Fails if `snapshot` is of a point inside an import. A clone of it would follow the source too.
pub fn check_clone(snapshot: &Pinned) -> Result<()> {
    check_archived(snapshot, snapshot.point())
}
