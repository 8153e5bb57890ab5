//! Advances an import from whatever state the volume records, and reports its progress.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quorate_decisions::cutover::Fence;
use quorate_plane::attendance::Permit;
use quorate_postgres::PostgresError;
use quorate_postgres::delivery::Delivery;
use quorate_postgres::import::{
    ConnectionString, ImportDecision, ImportRecord, Omissions, ReplayReport, SourceState,
};
use quorate_runtime::clock::Clock;
use quorate_spec::{Result, fault};

use super::Context;
use crate::control_socket::Confirm;
use crate::jobs::import::{ImportPhase, ImportStatus, SourceStatus, StartRequest};

mod following;

/// The time between two observations of the source while no client waits for the cut-over, and
/// the pause after a failed step.
const IDLE_POLL: Duration = Duration::from_millis(200);

const PAUSED: &str = "replay is paused, by a client or because the source has raised a limit such \
    as max_connections. Hint: call pg_wal_replay_resume(), after `quorate pg reset NAME --to \
    VALUE` for a limit";

/// What clients have asked of the import, and what it has done in this epoch.
#[derive(Debug, Default)]
pub(super) struct Importer {
    is_cancelled: AtomicBool,
    /// It is locked until a decision to finish is durable.
    finish: Mutex<Option<FinishClient>>,
    /// Held while the record is read, changed and written. It is locked before `finish`.
    record: Mutex<()>,
    progress: Mutex<Progress>,
}

/// A client that waits for the cut-over.
#[derive(Clone, Debug)]
struct FinishClient {
    /// Runs since its supervisor's last request. That allows only steps that can be undone.
    heard: Clock,
    /// The last checkpoint that the user has supplied.
    last_checkpoint: Option<String>,
    /// Whether the next request has to bring a permit.
    is_asked: bool,
    permit: Option<Permit>,
}

#[derive(Clone, Debug, Default)]
struct Progress {
    /// The bytes copied, and their expected total.
    copied: Option<(u64, u64)>,
    replay: Option<ReplayReport>,
    /// What the cut-over is comparing.
    comparing: Option<String>,
    /// Why the last step failed.
    problem: Option<String>,
    /// Why the last comparison with the source failed.
    unchecked: Option<String>,
    /// Why the cut-over that a client waits for has failed.
    refusal: Option<String>,
    /// Why the import was cancelled without a request.
    failure: Option<String>,
    /// What a cancelled import has left on the source.
    leftover: Option<String>,
}

/// Returns the record of an import whose end is not decided.
fn undecided(context: &Context) -> std::result::Result<Option<ImportRecord>, PostgresError> {
    Ok(ImportRecord::load(&context.database)?.filter(|record| record.decision.is_none()))
}

/// Writes a checkpoint on the source. It only shortens the pause, and the source may be stopping.
pub(super) fn checkpoint_source(context: &Context) -> Result<()> {
    if let Some(record) = ImportRecord::load(&context.database)?
        && let Err(error) = record.checkpoint_source(&context.database, &|| context.is_over())
    {
        tracing::warn!(%error, "no checkpoint on the source");
    }
    Ok(())
}

impl Importer {
    /// Checks the source, and makes the database read-only. Returns the turn under which to
    /// [drive](Self::drive) the import, or `None` if the same one is in progress.
    pub(super) fn begin<'a>(
        &self,
        context: &'a Context,
        request: &StartRequest,
        notify: &dyn Fn(&str),
    ) -> Result<Option<MutexGuard<'a, ()>>> {
        let (Context { database, server, volume, .. }, is_over) = (context, &|| context.is_over());
        let source = ConnectionString::parse(&request.source, request.password.as_deref())
            .map_err(|cause| {
                fault!(Invalid, "the source's connection string is invalid: {cause}")
            })?;
        let omissions = &Omissions {
            unlogged: request.skip_unlogged,
            view_rows: request.refresh_views,
            databases: request.skip_databases.clone(),
        };
        let is_same = |it: &ImportRecord| it.source.to_string() == source.to_string();
        if ImportRecord::load(database)?.is_some_and(|it| it.decision.is_none() && is_same(&it)) {
            let _record = self.record.lock();
            if let Some(mut record) = undecided(context)? {
                record.amend(database, source, omissions, is_over)?;
            }
            return Ok(None);
        }
        let turn = context.take_turn()?;
        notify(&format!("checking {source}"));
        let record = ImportRecord::plan(database, *volume, source, omissions, is_over)?;
        let (_hold, stopped) = server.stop(Delivery::Brief, is_over)?;
        stopped?;
        self.is_cancelled.store(false, Ordering::SeqCst);
        (*self.progress.lock(), *self.finish.lock()) = Default::default();
        record.begin(database)?;
        tracing::info!(source = %record.source, "import started");
        Ok(Some(turn))
    }

    pub(super) fn cancel(&self, context: &Context, confirm: Confirm<'_>) -> Result<()> {
        if undecided(context)?.is_some() && !self.is_cancelled.load(Ordering::SeqCst) {
            confirm()?;
            self.is_cancelled.store(true, Ordering::SeqCst);
        }
        Ok(())
    }

    pub(super) fn status(&self, context: &Context) -> Result<ImportStatus> {
        let database = &context.database;
        let record = ImportRecord::load(database)?;
        let Progress { copied, replay, comparing, problem, unchecked, failure, leftover, .. } =
            self.progress.lock().clone();
        let describe = |phase, record: ImportRecord| ImportStatus {
            phase,
            source: Some(record.source.to_string()),
            slot: Some(record.slot),
            notes: record.notes,
            ..ImportStatus::default()
        };
        let Some(record) = record else {
            let Some(record) = ImportRecord::finished(database)? else {
                let notes = leftover.into_iter().collect();
                return Ok(ImportStatus { problem: failure, notes, ..ImportStatus::default() });
            };
            return Ok(describe(ImportPhase::Finished, record));
        };
        let phase = match record.decision {
            Some(ImportDecision::Finish) => ImportPhase::Finishing,
            Some(ImportDecision::Cancel) => ImportPhase::Cancelling,
            // There is no data directory for a moment while the copy takes its place.
            None if record.is_copied(database).unwrap_or(false) => ImportPhase::Following,
            None => ImportPhase::Copying,
        };
        let (copied_bytes, total_bytes) = copied.filter(|_| phase == ImportPhase::Copying).unzip();
        let replay = replay.filter(|_| phase == ImportPhase::Following);
        let replay = replay.as_ref();
        let obstacles = record.obstacles().filter(|_| phase == ImportPhase::Following);
        let paused = replay.filter(|report| report.is_paused).map(|_| PAUSED.into());
        let is_running = self.is_source_running();
        let is_left = record.decision.is_none() && !self.is_awaited();
        let closed = record.reopening().filter(|_| is_left && (is_running || record.is_logical()));
        let problem = match (problem, closed) {
            (problem, None) => problem,
            (problem, Some(how)) => Some(format!(
                "{}an interrupted cut-over may have closed the source. If this lasts, {how}",
                problem.map(|problem| problem + "\n").unwrap_or_default()
            )),
        };
        Ok(ImportStatus {
            copied_bytes,
            total_bytes,
            source_status: replay.map(source_status),
            replayed_lsn: replay.map(|it| it.replayed.clone()),
            lag_bytes: replay.map(|it| it.lag_bytes),
            last_checkpoint: replay.and_then(|it| it.shutdown_checkpoint.clone()),
            comparing,
            is_source_fenced: matches!(record.fence(), Fence::Set(_)),
            problem: obstacles.or(problem).or(paused).or(unchecked.filter(|_| is_running)),
            ..describe(phase, record)
        })
    }

    /// Runs the import until it has ended, or this writer stops.
    pub(super) fn drive(&self, context: &Context) {
        while !context.is_over() && ImportRecord::exists(&context.database) {
            let problem = self.step(context).err().map(|error| error.to_string());
            let is_interrupted = context.is_over() || self.is_cancelled.load(Ordering::SeqCst);
            let earlier = std::mem::replace(&mut self.progress.lock().problem, problem.clone());
            if let Some(problem) = problem {
                if !is_interrupted && earlier.as_ref() != Some(&problem) {
                    tracing::warn!(%problem, "the import is stalled");
                }
                thread::sleep(IDLE_POLL);
            }
        }
    }

    fn step(&self, context: &Context) -> Result<()> {
        let Context { database, server, .. } = context;
        let Some(record) = ImportRecord::load(database)? else { return Ok(()) };
        let is_over = &|| context.is_over();
        let is_interrupted = &|| is_over() || self.is_cancelled.load(Ordering::SeqCst);
        match record.decision {
            Some(ImportDecision::Cancel) => return self.roll_back(context, &record),
            Some(ImportDecision::Finish) => {
                server.started(is_over)??;
                record.finish(database, is_over)?;
                tracing::info!("import finished");
                return Ok(());
            }
            None if self.is_cancelled.load(Ordering::SeqCst) => {
                return self.decide_to_cancel(context);
            }
            None if following::is_closed(&record) => {
                return Ok(self.reopen(context, is_interrupted)?);
            }
            None => {}
        }
        let started = server.started(is_interrupted)?;
        if record.is_copied(database)? {
            started?;
            return self.follow(context, &record, is_interrupted);
        }
        let on_progress = |copied, total| self.progress.lock().copied = Some((copied, total));
        let copy =
            || record.copy(database, is_interrupted, &on_progress).map_err(|it| it.to_string());
        match started.and_then(|()| copy()) {
            Ok(()) => {
                let _hold = server.stop(Delivery::Brief, is_over)?;
                database.settle()?;
            }
            Err(_) if is_interrupted() => {}
            Err(failure) => {
                tracing::warn!(%failure, "cancelling the import");
                self.progress.lock().failure = Some(failure);
                self.decide_to_cancel(context)?;
            }
        }
        Ok(())
    }

    fn decide_to_cancel(&self, context: &Context) -> Result<()> {
        let _record = self.record.lock();
        let Some(mut record) = undecided(context)? else { return Ok(()) };
        Ok(record.decide(&context.database, ImportDecision::Cancel)?)
    }

    fn roll_back(&self, context: &Context, record: &ImportRecord) -> Result<()> {
        let (Context { database, server, .. }, is_over) = (context, &|| context.is_over());
        // The standby is discarded or recovered, so its shutdown need not be clean.
        let stopped = server.stop(Delivery::Brief, is_over)?;
        database.settle()?;
        drop(stopped);
        if let Err(error) = record.drop_slot(database, is_over) {
            if is_over() {
                return Ok(());
            }
            self.progress.lock().leftover = Some(record.leftovers(&error));
        }
        record.forget(database)?;
        tracing::info!("import cancelled");
        Ok(())
    }
}

const fn source_status(report: &ReplayReport) -> SourceStatus {
    match (report.source, report.shutdown_checkpoint.is_some()) {
        (SourceState::Streaming, _) => SourceStatus::Streaming,
        (SourceState::Running, _) => SourceStatus::NotStreaming,
        (SourceState::Rejecting, _) => SourceStatus::Rejecting,
        (SourceState::Unreachable, false) => SourceStatus::Unreachable,
        (SourceState::Stopped, false) => SourceStatus::Down,
        (SourceState::Stopped, true) if report.is_confirmed => SourceStatus::Stopped,
        (SourceState::Stopped | SourceState::Unreachable, true) => SourceStatus::Unconfirmed,
    }
}
