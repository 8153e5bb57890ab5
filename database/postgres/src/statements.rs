//! The statements that a server is running, and those that have cost it the most time.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::sql::{Session, after};
use crate::{PostgresError, ServerAddress};

/// How long a server may take to answer.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The most sessions that are listed.
const SESSIONS_MAX: usize = 100;

const STATEMENTS_MAX: usize = 10;

/// The most bytes of a statement's text.
const TEXT_BYTES_MAX: usize = 2000;

/// Returns the schema of `pg_stat_statements`, if that works.
const STATISTICS_SCHEMA: &str = "select extnamespace::regnamespace from pg_extension \
    where extname = 'pg_stat_statements' \
    and exists(select from pg_settings where name = 'pg_stat_statements.max')";

/// A session with a statement, an open transaction or a lock that another waits for.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Running {
    /// Its process.
    pub pid: u32,
    /// Its role.
    pub user: String,
    /// Its database.
    pub database: String,
    /// Its `application_name`.
    pub application: String,
    /// Its address, unless it uses a Unix socket.
    pub client: Option<String>,
    /// Its state in `pg_stat_activity`.
    pub state: String,
    /// For how long it has been in that state.
    pub seconds: f64,
    /// The age of its transaction.
    pub transaction_seconds: f64,
    /// The processes for whose locks it waits. Zero is a prepared transaction.
    pub blocked_by: Vec<u32>,
    /// Its current or last statement, unless that is withheld.
    pub query: Option<String>,
}

/// A normalized statement of `pg_stat_statements`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Costly {
    /// The role that has run it.
    pub user: String,
    /// Its database.
    pub database: String,
    /// How often it has run.
    pub calls: u64,
    /// How long that has taken.
    pub total_ms: f64,
    /// Its text, unless that is withheld.
    pub query: Option<String>,
}

/// The statements of a server's clients.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Statements {
    /// The sessions that block others, and then those with the oldest transactions.
    pub running: Vec<Running>,
    /// `None` without `pg_stat_statements` in the database `postgres`.
    pub costliest: Option<Vec<Costly>>,
}

/// Returns an expression for the bytes of `text` in hexadecimal. Each text is in the encoding of
/// the database that it comes from.
fn hexadecimal(text: &str) -> String {
    let bytes = format!(r"decode(replace(coalesce({text}, ''), e'\\', e'\\\\'), 'escape')");
    format!("encode(substr({bytes}, 1, {TEXT_BYTES_MAX}), 'hex')")
}

fn decode(text: &mut String) {
    *text = String::from_utf8_lossy_owned(hex::decode(&*text).unwrap_or_default());
}

impl Statements {
    /// Asks `server`.
    ///
    /// # Errors
    /// It does not answer in time.
    pub fn of(server: &ServerAddress) -> Result<Self, PostgresError> {
        let is_late = &after(TIMEOUT);
        let session = Session::connect(server, is_late)?;
        // A backend that waits for a lock does not notice that its client is gone.
        session.ask(&format!("set statement_timeout = {}", TIMEOUT.as_millis()), is_late)?;
        let [user, database, application, query] =
            ["usename", "datname", "application_name", "query"].map(hexadecimal);
        let running = format!(
            r#"select coalesce(json_agg(listed), '[]') from (
                with sessions as (select *, case when wait_event_type = 'Lock'
                    then pg_blocking_pids(pid) else '{{}}' end as blocked_by from pg_stat_activity)
                select pid, {user} as "user", {database} as database, {application} as application,
                    host(client_addr) as client, state, {query} as query,
                    greatest(extract(epoch from now() - state_change), 0) as seconds,
                    greatest(extract(epoch from now() - xact_start), 0) as transaction_seconds,
                    blocked_by
                from sessions, lateral (select pid in (select unnest(blocked_by) from sessions)
                    as is_blocker) role
                where (state <> 'idle' or is_blocker) and usename is distinct from current_user
                    and backend_type in ('client backend', 'autovacuum worker')
                order by not is_blocker, xact_start, pid limit {SESSIONS_MAX}) listed"#
        );
        let mut running: Vec<Running> = session.json(&running, is_late)?;
        for Running { user, database, application, query, .. } in &mut running {
            [user, database, application].into_iter().chain(query).for_each(decode);
        }
        let schema = session.ask(STATISTICS_SCHEMA, is_late)?;
        if schema.is_empty() {
            return Ok(Self { running, costliest: None });
        }
        let costliest = format!(
            r#"select coalesce(json_agg(listed), '[]') from (
                select {user} as "user", {database} as database, calls, {query} as query,
                    total_exec_time as total_ms
                from {schema}.pg_stat_statements(true) left join pg_database on oid = dbid,
                    pg_get_userbyid(userid) usename
                where usename <> current_user
                order by total_exec_time desc limit {STATEMENTS_MAX}) listed"#
        );
        let mut costliest: Vec<Costly> = session.json(&costliest, is_late)?;
        for Costly { user, database, query, .. } in &mut costliest {
            [user, database].into_iter().chain(query).for_each(decode);
        }
        Ok(Self { running, costliest: Some(costliest) })
    }

    /// Removes the statements' text, which may hold data and passwords.
    pub fn withhold_text(&mut self) {
        self.running.iter_mut().for_each(|session| session.query = None);
        self.costliest.iter_mut().flatten().for_each(|statement| statement.query = None);
    }
}
