//! Performs the steps of a [`Cutover`].

use std::time::Duration;

use quorate_decisions::cutover::{Cutover, CutoverStep, Fence};

use super::logical::cutover::LogicalCutover;
use super::session::SourceSession;
use super::source::Source;
use super::{CONTROL_DATABASE, ImportRecord, RECORD, standby_signal};
use crate::mounted::refusal;
use crate::sql::after;
use crate::{MountedDatabase, PostgresError};

const APPLICATION: &str = "quorate cutover";

/// The timeout of each step whose work does not grow with the database.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);

/// What a cut-over leaves to its caller, which serializes the changes of the record.
pub trait CutoverHost {
    /// Repeats the checks of the source.
    ///
    /// # Errors
    /// Lists the obstacles.
    fn check(&self) -> Result<(), PostgresError>;

    /// Receives the table that is being compared, and `None` after the last.
    fn report(&self, table: Option<String>);

    /// Waits until the client has shown that it still wants the cut-over.
    ///
    /// # Errors
    /// [`PostgresError::Ended`] if it has left.
    fn confirm(&self) -> Result<(), PostgresError>;

    /// Durably decides to finish. This is the only commit point of a cut-over.
    ///
    /// # Errors
    /// [`PostgresError::Ended`] if the user no longer waits for that.
    fn decide(&self) -> Result<(), PostgresError>;
}

struct Attempt<'a> {
    record: &'a ImportRecord,
    database: &'a MountedDatabase,
    host: &'a dyn CutoverHost,
    control: Option<SourceSession>,
    logical: LogicalCutover<'a>,
    /// The end of the source's WAL when it was closed.
    closed_at: u64,
}

pub(super) fn failure(cause: impl Into<String>) -> PostgresError {
    refusal("cannot cut over", cause)
}

/// Opens a session with the database `name` that a later cut-over ends.
pub(super) fn connect(source: &Source<'_>, name: &str) -> Result<SourceSession, PostgresError> {
    SourceSession::open(source, &[("dbname", name), ("application_name", APPLICATION)])
}

impl ImportRecord {
    /// Returns whether the source is kept from accepting writes.
    #[must_use]
    pub const fn fence(&self) -> Fence {
        self.fence
    }

    /// Returns how the user makes the source accept writes again, if it may be closed.
    #[must_use]
    pub fn reopening(&self) -> Option<String> {
        (self.fence != Fence::Open).then(|| {
            if self.is_logical() {
                format!("run in {CONTROL_DATABASE}: {}", self.allow_connections(true))
            } else {
                standby_signal::REOPENING.into()
            }
        })
    }

    /// Undoes [`CutoverStep::Close`], through a `session` with [`CONTROL_DATABASE`].
    pub(super) fn reopen(
        &self,
        session: &mut SourceSession,
        is_over: &dyn Fn() -> bool,
    ) -> Result<(), PostgresError> {
        let statements = if self.is_logical() {
            self.allow_connections(true)
        } else {
            standby_signal::remove(&self.slot).join(";")
        };
        session.ask(&statements, is_over).map(drop)
    }

    /// Performs `steps`, up to the first that fails.
    ///
    /// # Errors
    /// Says why that step has failed.
    pub fn perform(
        &self,
        steps: Cutover,
        database: &MountedDatabase,
        host: &dyn CutoverHost,
        is_over: &dyn Fn() -> bool,
    ) -> Result<(), PostgresError> {
        use CutoverStep::{CatchUp, CheckSource, CompareRows};
        let connection = &self.connection(database)?;
        let programs = &database.programs()?;
        let logical = LogicalCutover::new(self, database, host);
        let mut attempt =
            Attempt { record: self, database, host, control: None, logical, closed_at: 0 };
        for step in steps {
            tracing::info!(?step, "cut-over");
            let has_expired = after(STEP_TIMEOUT);
            let is_late = || !matches!(step, CheckSource | CompareRows | CatchUp) && has_expired();
            let is_over = &|| is_over() || is_late();
            let source = Source { programs, connection, is_over };
            attempt.perform(step, &source).map_err(|error| {
                if is_late() { failure(format!("the step {step:?} has timed out")) } else { error }
            })?;
        }
        attempt.logical.unpublish();
        Ok(())
    }
}

impl Attempt<'_> {
    fn perform(&mut self, step: CutoverStep, source: &Source<'_>) -> Result<(), PostgresError> {
        let Self { record, database, host, control, logical, closed_at } = self;
        let is_over = source.is_over;
        let control = match control {
            Some(session) => session,
            None => control.insert(connect(source, CONTROL_DATABASE)?),
        };
        let record_fence = |fence| {
            let current = ImportRecord::load(database)?.ok_or(PostgresError::Ended)?;
            ImportRecord { fence, ..current }.save(database, RECORD)
        };
        match step {
            CutoverStep::Connect => {}
            CutoverStep::EndEarlierSessions => {
                let end = format!(
                    "select count(pg_terminate_backend(pid, 1000)) from pg_stat_activity where \
                     application_name = '{APPLICATION}' and pid <> pg_backend_pid() \
                     and usename = session_user"
                );
                while control.ask(&end, is_over)? != "0" {}
            }
            CutoverStep::CheckSource => logical.check_source(control, source)?,
            CutoverStep::CompareRows => logical.compare_rows(source)?,
            CutoverStep::CatchUp => logical.catch_up(control, is_over)?,
            CutoverStep::RecordClosed => record_fence(Fence::Unknown)?,
            CutoverStep::Close if record.is_logical() => {
                control.ask(&record.allow_connections(false), is_over)?;
            }
            CutoverStep::Close => {
                let system = record.system.cast_signed();
                let position = format!(
                    "select pg_current_wal_insert_lsn() - '0/0' from pg_control_system() \
                     where system_identifier = {system} and not pg_is_in_recovery()"
                );
                *closed_at = control.ask(&position, is_over)?.parse().map_err(|_| {
                    failure("the source has become a standby, or another database has replaced it")
                })?;
                control.ask(&standby_signal::create(&record.slot), is_over)?;
            }
            CutoverStep::RecordFenced => record_fence(Fence::Set(*closed_at))?,
            CutoverStep::Disconnect => logical.clients().disconnect(control, is_over)?,
            CutoverStep::AwaitCommits => logical.await_commits(control, is_over)?,
            CutoverStep::CheckStream => logical.check_streams(is_over)?,
            CutoverStep::CompareRest => logical.compare_rest(is_over)?,
            CutoverStep::CopySequences => logical.copy_sequences(is_over)?,
            CutoverStep::Decide => host.confirm().and_then(|()| host.decide())?,
            CutoverStep::Reopen => record.reopen(control, is_over)?,
            CutoverStep::RecordOpen => record_fence(Fence::Open)?,
        }
        Ok(())
    }
}
