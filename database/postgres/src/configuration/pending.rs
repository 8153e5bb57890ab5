//! The settings of a running server that change with its next start.

use std::time::Duration;

use postgres_protocol::escape::escape_literal;

use crate::sql::{Session, after};
use crate::{PostgresError, ServerAddress, overrides};

const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the limits that a standby needs at least as high as its primary. Each has its running
/// value, and that in the files.
const LIMITS: &str = "select json_agg(json_build_array(name, setting::int8, coalesce(
        (select setting from pg_file_settings own where lower(own.name) = s.name
         order by seqno desc limit 1), boot_val)))
    from pg_settings s where name in ('max_connections', 'max_locks_per_transaction',
        'max_prepared_transactions', 'max_wal_senders', 'max_worker_processes')";

/// One of those limits.
pub(crate) struct Limit {
    pub(crate) name: String,
    pub(crate) running: u64,
    /// `None` if it is no plain number.
    pub(crate) pending: Option<u64>,
}

pub(crate) fn limits(
    session: &Session,
    is_over: &dyn Fn() -> bool,
) -> Result<Vec<Limit>, PostgresError> {
    let rows: Vec<(String, u64, String)> = session.json(LIMITS, is_over)?;
    let limit =
        |(name, running, text): (_, _, String)| Limit { name, running, pending: text.parse().ok() };
    Ok(rows.into_iter().map(limit).collect())
}

/// What the next start of a server changes.
#[derive(Clone, Debug, Default)]
pub struct Pending {
    /// The names of the settings.
    pub names: Vec<String>,
    /// Whether it lowers a limit that a replica needs at least as high, and raises none.
    pub only_lowers_limits: bool,
    /// The full version of PostgreSQL that runs now.
    pub release: String,
}

impl Pending {
    /// Asks the `server`.
    ///
    /// # Errors
    /// It does not respond.
    pub fn of(server: &ServerAddress) -> Result<Self, PostgresError> {
        Self::ask(server, &|| false)
    }

    pub(super) fn ask(
        server: &ServerAddress,
        is_stopped: &dyn Fn() -> bool,
    ) -> Result<Self, PostgresError> {
        let is_late = after(QUERY_TIMEOUT);
        let is_over = &|| is_late() || is_stopped();
        let session = Session::connect(server, is_over)?;
        // This view sets `pending_restart` as a reload would.
        let in_files = session.ask("select lower(name) from pg_file_settings", is_over)?;
        let query = "select coalesce(json_agg(json_build_array(name, source = 'configuration \
            file') order by name), '[]') from pg_settings where pending_restart";
        let flagged: Vec<(String, bool)> = session.json(query, is_over)?;
        // The flag outlasts a change that was taken back.
        let names = flagged.into_iter().filter(|(name, was_in_files)| {
            (*was_in_files || in_files.lines().any(|line| line == name))
                && !overrides::is_decided(name)
        });
        let limits = limits(&session, is_over)?;
        let changes = |order| {
            limits.iter().any(|own| own.pending.is_some_and(|new| new.cmp(&own.running) == order))
        };
        Ok(Self {
            names: names.map(|(name, _)| name).collect(),
            only_lowers_limits: changes(std::cmp::Ordering::Less)
                && !changes(std::cmp::Ordering::Greater),
            release: session
                .ask("select split_part(current_setting('server_version'), ' ', 1)", is_over)?,
        })
    }
}

/// Returns whether `server` reads the setting `name` only when it starts.
///
/// # Errors
/// It does not respond.
pub fn needs_restart(server: &ServerAddress, name: &str) -> Result<bool, PostgresError> {
    let is_over = &after(QUERY_TIMEOUT);
    let query =
        format!("select context from pg_settings where lower(name) = {}", escape_literal(name));
    Ok(Session::connect(server, is_over)?.ask(&query, is_over)? == "postmaster")
}
