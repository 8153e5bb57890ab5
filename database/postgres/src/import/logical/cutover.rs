//! Performs the steps of a logical import's [`Cutover`].

use std::thread;
use std::time::Duration;

use postgres_protocol::escape::escape_literal;
use quorate_plane::internal::SOUND;
use quorate_plane::internal::cutover::{Cutover, CutoverStep};
use quorate_runtime::internal::stall::StallTimer;

use super::link::{COMPARISON_TIME, Link};
use super::{CONTROL_DATABASE, set_limits};
use crate::import::session::SourceSession;
use crate::import::source::Source;
use crate::import::{ImportRecord, RECORD};
use crate::mounted::refusal;
use crate::sql::{Session, after};
use crate::{MountedDatabase, PostgresError, SERVER_POLL};

const APPLICATION: &str = "quorate cutover";

/// The source is closed only once the copy confirms a commit within this time.
const CAUGHT_UP: Duration = Duration::from_millis(1500);

/// The timeout of each step while the source may be closed, and of a copy that stands still.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);

/// How often a cut-over that waits checks the progress of the copy.
const PROGRESS_POLL: Duration = Duration::from_secs(2);

/// How long the removal of the publications may delay the first write.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(1);

/// What a cut-over leaves to its caller, which serializes the changes of the record.
pub trait CutoverHost {
    /// Compares the source with the copy again, and fails with the obstacles.
    fn check(&self) -> Result<(), PostgresError>;

    /// Durably decides to finish, unless the user no longer waits for that.
    fn decide(&self) -> Result<(), PostgresError>;
}

struct Attempt<'a> {
    record: &'a ImportRecord,
    database: &'a MountedDatabase,
    host: &'a dyn CutoverHost,
    control: Option<SourceSession>,
    links: Vec<Link>,
    /// The names of the imported databases, as a list of literals.
    names: String,
}

fn failure(cause: impl Into<String>) -> PostgresError {
    refusal("cannot cut over", cause)
}

impl ImportRecord {
    /// Returns whether an interrupted cut-over may have left the source closed.
    #[doc(hidden)]
    #[must_use]
    pub fn may_have_closed_source(&self) -> bool {
        self.reopening().is_some()
    }

    /// Cuts a logical import over, or reopens its source if that may be closed.
    #[doc(hidden)]
    pub fn cut_over(
        &self,
        database: &MountedDatabase,
        host: &dyn CutoverHost,
        is_over: &dyn Fn() -> bool,
    ) -> Result<(), PostgresError> {
        let programs = &database.programs()?;
        let names = Vec::from_iter(self.subscriptions().map(|(name, _)| escape_literal(name)));
        let names = names.join(",");
        let mut attempt =
            Attempt { record: self, database, host, control: None, links: Vec::new(), names };
        for step in Cutover::begin(SOUND, self.may_have_closed_source()) {
            tracing::info!(?step, "cut-over");
            let has_expired = after(STEP_TIMEOUT);
            let is_late = || step != CutoverStep::CatchUp && has_expired();
            let is_over = &|| is_over() || is_late();
            let source = Source { programs, connection: &self.source, is_over };
            attempt.perform(step, &source).map_err(|error| {
                if is_late() { failure(format!("the step {step:?} has timed out")) } else { error }
            })?;
        }
        let is_late = &after(CLEANUP_TIMEOUT);
        for link in &mut attempt.links {
            // A publication without a slot costs nothing.
            let _ = link.source.ask(&format!("drop publication {}", self.slot), is_late);
        }
        Ok(())
    }
}

fn connect(source: &Source<'_>, name: &str) -> Result<SourceSession, PostgresError> {
    SourceSession::open(source, &[("dbname", name), ("application_name", APPLICATION)])
}

impl Attempt<'_> {
    fn ask(&mut self, statement: &str, source: &Source<'_>) -> Result<String, PostgresError> {
        self.control.as_mut().ok_or(PostgresError::Ended)?.ask(statement, source.is_over)
    }

    fn perform(&mut self, step: CutoverStep, source: &Source<'_>) -> Result<(), PostgresError> {
        match step {
            CutoverStep::Connect => self.control = Some(connect(source, CONTROL_DATABASE)?),
            CutoverStep::EndEarlierSessions => {
                let end = format!(
                    "select count(pg_terminate_backend(pid, 1000)) from pg_stat_activity where \
                     application_name = '{APPLICATION}' and pid <> pg_backend_pid() \
                     and usename = session_user"
                );
                while self.ask(&end, source)? != "0" {}
            }
            CutoverStep::CatchUp => self.catch_up(source)?,
            CutoverStep::RecordClosed => self.record_limits(true, source)?,
            CutoverStep::Close => {
                let closed = self.record.subscriptions().map(|(name, _)| (name, &0));
                self.ask(&set_limits(closed), source)?;
            }
            CutoverStep::Disconnect => self.disconnect(source)?,
            CutoverStep::AwaitCommits => self.await_commits(source)?,
            CutoverStep::Compare => self.compare(source.is_over)?,
            CutoverStep::CopySequences => {
                self.links.iter_mut().try_for_each(|link| link.copy_sequences(source.is_over))?;
            }
            CutoverStep::Decide => self.host.decide()?,
            CutoverStep::Reopen => {
                self.ask(&self.record.reopening().unwrap_or_default(), source)?;
            }
            CutoverStep::RecordOpen => self.record_limits(false, source)?,
        }
        Ok(())
    }

    fn record_limits(&mut self, is_closed: bool, source: &Source<'_>) -> Result<(), PostgresError> {
        let query = format!(
            "select json_object_agg(datname, datconnlimit) from pg_database where datname in ({})",
            self.names
        );
        let current = crate::import::source::parse(&self.ask(&query, source)?)?;
        let mut record = ImportRecord::load(self.database)?.ok_or(PostgresError::Ended)?;
        let limits = &mut record.logical.get_or_insert_default().limits;
        *limits = limits.take().or(current).filter(|_| is_closed);
        record.save(self.database, RECORD)
    }

    /// Selects the sessions that may write. Only a privileged role sees their `backend_type`.
    fn clients(&self) -> String {
        format!(
            "from pg_stat_activity join pg_roles on oid = usesysid where datname in ({})
              and application_name not in ('{APPLICATION}', 'pg_cron scheduler')
              and usename not in ('rdsadmin', 'cloudsqladmin', 'azuresu')
              and pid not in (select pid from pg_stat_replication)",
            self.names
        )
    }

    /// Fails if something can commit although the source is closed.
    fn check_clients(&mut self, source: &Source<'_>) -> Result<(), PostgresError> {
        let query = format!(
            "select string_agg(name, ', ') from (
              select format('%s (pid %s)', usename, pid) {} and (rolsuper
                or not pg_has_role(oid, 'usage') and not pg_has_role('pg_signal_backend', 'usage'))
              union all select 'subscription ' || subname from pg_subscription
                join pg_database d on d.oid = subdbid where subenabled and datname in ({})
            ) writers (name)",
            self.clients(),
            self.names
        );
        match self.ask(&query, source)?.as_str() {
            "" => Ok(()),
            names => Err(failure(format!(
                "the role cannot stop these writers on the source: {names}. Hint: end them, or \
                 grant it pg_signal_backend for those that are no superusers"
            ))),
        }
    }

    fn catch_up(&mut self, source: &Source<'_>) -> Result<(), PostgresError> {
        self.approach(source)?;
        for (name, _) in self.record.subscriptions() {
            let copy = Session::connect_to(&self.database.places.sockets, name, source.is_over)?;
            self.links.push(Link::new(connect(source, name)?, copy, source.is_over)?);
        }
        self.host.check()?;
        self.approach(source)?;
        self.check_clients(source)
    }

    fn compare(&mut self, is_over: &dyn Fn() -> bool) -> Result<(), PostgresError> {
        for link in &mut self.links {
            if link.has_new_schema(is_over)? {
                return Err(failure("DDL has just run on the source. Hint: try again"));
            }
        }
        let mut left = COMPARISON_TIME;
        for (link, (name, _)) in self.links.iter_mut().zip(self.record.subscriptions()) {
            if let Some(table) = link.differing_table(&mut left, is_over)? {
                return Err(failure(format!(
                    "the copy of {table} in database {name} has other rows than the source. Hint: \
                     cancel the import, give the table a primary key, and start again"
                )));
            }
        }
        Ok(())
    }

    /// Waits until the copy is close behind.
    fn approach(&mut self, source: &Source<'_>) -> Result<(), PostgresError> {
        loop {
            let is_slow = after(CAUGHT_UP);
            self.await_commits(source)?;
            if !is_slow() {
                return Ok(());
            }
        }
    }

    fn disconnect(&mut self, source: &Source<'_>) -> Result<(), PostgresError> {
        // A session that is starting locks its database, until it is in `pg_stat_activity`.
        let starting = format!(
            "select coalesce(array_agg(pid), '{{}}') from pg_locks join pg_database on oid = objid \
             where classid = 'pg_database'::regclass and datname in ({})",
            self.names
        );
        // Those that start later are refused.
        let pids = escape_literal(&self.ask(&starting, source)?);
        let end = format!("select count(pg_terminate_backend(pid)) {}", self.clients());
        loop {
            self.check_clients(source)?;
            let is_starting =
                self.ask(&format!("{starting} and pid = any({pids})"), source)? != "{}";
            if self.ask(&end, source)? == "0" && !is_starting {
                break;
            }
            thread::sleep(SERVER_POLL);
        }
        let prepared =
            format!("select gid from pg_prepared_xacts where database in ({})", self.names);
        match self.ask(&prepared, source)?.replace('\n', ", ").as_str() {
            "" => Ok(()),
            names => Err(failure(format!(
                "the source has prepared transactions: {names}. Hint: finish them"
            ))),
        }
    }

    /// Waits until all commits so far are durable in the copy.
    fn await_commits(&mut self, source: &Source<'_>) -> Result<(), PostgresError> {
        // This commit also flushes the asynchronous ones before it.
        let end = self.ask("select pg_logical_emit_message(true, 'quorate', '')", source)?;
        let query = format!(
            "select count(*) filter (where confirmed_flush_lsn >= {0}), min(confirmed_flush_lsn),
              string_agg(slot_name, ',') filter (where confirmed_flush_lsn < {0})
            from pg_replication_slots where starts_with(slot_name, '{1}')",
            escape_literal(&end),
            self.record.slot
        );
        let complete = format!("{}|", self.record.subscriptions().count());
        let mut stall = StallTimer::new(STEP_TIMEOUT);
        let (mut applied, mut is_due) = (String::new(), after(PROGRESS_POLL));
        loop {
            let row = self.ask(&query, source)?;
            if row.starts_with(&complete) {
                return Ok(());
            }
            if is_due() {
                let behind = row.rsplit('|').next().unwrap_or_default();
                applied = self.apply_progress(behind, source.is_over)?;
                is_due = after(PROGRESS_POLL);
            }
            if stall.check(Some(row + &applied)).is_err() {
                return Err(failure(format!(
                    "the copy has applied no change for {STEP_TIMEOUT:?}. Hint: see the status of \
                     the import"
                )));
            }
            thread::sleep(SERVER_POLL * 2);
        }
    }

    /// Returns a text that changes while the subscriptions of the comma-separated `slots` apply
    /// changes. The slots do not show that: a worker with a backlog rarely reports its position.
    fn apply_progress(
        &self,
        slots: &str,
        is_over: &dyn Fn() -> bool,
    ) -> Result<String, PostgresError> {
        // Within a transaction, only the time of the last message moves. That of a new worker does
        // not count, because one that fails receives the same changes after each restart.
        let query = format!(
            "select remote_lsn, case when last_msg_receipt_time > backend_start + interval '{} s'
                then last_msg_receipt_time end
            from pg_stat_subscription left join pg_stat_activity using (pid)
              left join pg_replication_origin_status on external_id = 'pg_' || subid
            where subname = any(string_to_array({}, ',')) order by subid",
            STEP_TIMEOUT.as_secs() / 2,
            escape_literal(slots)
        );
        Session::connect(&self.database.places.sockets, is_over)?.ask(&query, is_over)
    }
}
