//! A SQL session of Quorate's own role. Every wait can be interrupted.

use std::error::Error;
use std::io;
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use quorate_runtime::clock::{Clock, Timestamp};
use serde::de::DeserializeOwned;
use tokio::runtime::{Builder, Runtime};
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Config, NoTls, SimpleQueryMessage};

use crate::{DatabaseIdentity, PORT, PostgresError, SERVER_POLL, doing};

/// The internal role: a superuser without a password.
pub const ROLE: &str = "quorate";

/// The statement that creates the role.
pub const MAKE: &str = "create role quorate superuser replication login";

/// What a session sets, whatever users have configured, with the first version that has it.
const SETTINGS: [(&str, u32); 23] = [
    ("statement_timeout=0", 0),
    ("lock_timeout=0", 0),
    ("idle_in_transaction_session_timeout=0", 0),
    ("idle_session_timeout=0", 14),
    ("transaction_timeout=0", 17),
    // It waits for no standby, and may write.
    ("synchronous_commit=local", 0),
    ("default_transaction_isolation=read committed", 0),
    ("default_transaction_read_only=off", 0),
    // It observes a replica that is behind, or has no primary.
    ("quorate.reads=eventual", 0),
    // No code of a user's runs with its rights.
    ("role=none", 0),
    ("search_path=pg_catalog", 0),
    ("event_triggers=off", 17),
    // Its statements, which may hold a password verifier, are not logged.
    ("log_statement=none", 0),
    ("log_duration=off", 0),
    ("log_disconnections=off", 0),
    ("log_min_duration_statement=-1", 0),
    ("log_min_duration_sample=-1", 13),
    ("log_min_error_statement=panic", 0),
    ("log_transaction_sample_rate=0", 0),
    ("debug_print_parse=off", 0),
    // They would displace the users' records from an audit log, and from the statistics.
    ("pgaudit.log=none", 0),
    ("pgaudit.role=", 0),
    ("pg_stat_statements.track=none", 0),
];

/// A missing library keeps every client out, but must not keep Quorate from repairing that.
const NO_LIBRARIES: [&str; 2] = ["local_preload_libraries=", "session_preload_libraries="];

/// Returns the settings of a session with a server of version `major`, each as `name=value`.
pub(super) fn settings(major: u32) -> impl Iterator<Item = String> {
    probe_settings(major).chain(NO_LIBRARIES.map(String::from))
}

/// How Quorate's sessions reach a server.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct ServerAddress {
    /// The directory of its sockets.
    pub sockets: PathBuf,
    /// Zero if it is unknown. Sessions then use only the settings that all versions have.
    major: u32,
    /// An imported database lacks Quorate's role until the cut-over.
    stand_in: Option<String>,
}

impl ServerAddress {
    /// Returns that of a server of `database`, if that is known.
    #[must_use]
    pub fn new(sockets: PathBuf, database: Option<&DatabaseIdentity>) -> Self {
        let role = database.and_then(|database| database.import_role.clone());
        let major = database.map_or(0, |database| database.major);
        Self { sockets, major, stand_in: role.filter(|role| role != ROLE) }
    }

    /// Returns the startup parameter `options` for a session of the internal role.
    #[must_use]
    pub fn session_options(&self) -> String {
        command_line(settings(self.major))
    }
}

pub(super) fn command_line(settings: impl Iterator<Item = String>) -> String {
    settings.map(|it| format!("-c {}", it.replace(' ', "\\ "))).collect::<Vec<_>>().join(" ")
}

pub(super) fn probe_settings(major: u32) -> impl Iterator<Item = String> {
    SETTINGS.into_iter().filter(move |(_, since)| *since <= major).map(|(it, _)| it.to_string())
}

/// An error that a server sent.
#[derive(Debug, thiserror::Error)]
#[error("{message} (SQLSTATE {code}){hint}")]
struct ServerError {
    message: String,
    code: String,
    hint: String,
}

impl PostgresError {
    /// Returns the SQLSTATE, if this is an error that a server sent to one of Quorate's sessions.
    #[must_use]
    pub fn sqlstate(&self) -> Option<&str> {
        Some(&self.server_error()?.code)
    }

    /// Returns whether this is the error of a server without a free connection.
    #[must_use]
    pub fn is_server_full(&self) -> bool {
        self.sqlstate() == Some(SqlState::TOO_MANY_CONNECTIONS.code())
    }

    pub(crate) fn server_message(&self) -> Option<&str> {
        Some(&self.server_error()?.message)
    }

    fn server_error(&self) -> Option<&ServerError> {
        let Self::Io { error, .. } = self else { return None };
        error.get_ref()?.downcast_ref()
    }
}

/// A connection to a server.
#[derive(Debug)]
pub(crate) struct Session {
    client: Client,
    runtime: Runtime,
}

impl Session {
    /// Connects to `server`. Nothing is read from the environment.
    pub(super) fn connect(
        server: &ServerAddress,
        is_over: &dyn Fn() -> bool,
    ) -> Result<Self, PostgresError> {
        Self::open(server, None, settings(server.major), is_over)
    }

    /// Connects as [`Self::connect`] does, to another database than `postgres`.
    pub(super) fn connect_to(
        server: &ServerAddress,
        database: &str,
        is_over: &dyn Fn() -> bool,
    ) -> Result<Self, PostgresError> {
        Self::open(server, Some(database), settings(server.major), is_over)
    }

    /// Connects as [`Self::connect`] does, but loads the libraries that clients' sessions load.
    pub(super) fn probe(
        server: &ServerAddress,
        is_over: &dyn Fn() -> bool,
    ) -> Result<Self, PostgresError> {
        Self::open(server, None, probe_settings(server.major), is_over)
    }

    fn open(
        server: &ServerAddress,
        database: Option<&str>,
        options: impl Iterator<Item = String>,
        is_over: &dyn Fn() -> bool,
    ) -> Result<Self, PostgresError> {
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(doing("connecting to PostgreSQL"))?;
        let mut config = Config::new();
        let stand_in = &server.stand_in;
        let usual = if stand_in.is_some() { "template1" } else { "postgres" };
        config.host_path(&server.sockets).port(PORT).user(stand_in.as_deref().unwrap_or(ROLE));
        config.dbname(database.unwrap_or(usual));
        config.application_name("quorate").options(command_line(options));
        let connected = wait(&runtime, config.connect(NoTls), is_over)?;
        let (client, connection) = connected.map_err(failed("connecting to PostgreSQL"))?;
        runtime.spawn(connection);
        Ok(Self { client, runtime })
    }

    /// Runs `statement`, and returns a line for each row, with `|` between its columns.
    pub(super) fn ask(
        &self,
        statement: &str,
        is_over: &dyn Fn() -> bool,
    ) -> Result<String, PostgresError> {
        let messages = wait(&self.runtime, self.client.simple_query(statement), is_over)?;
        let messages = messages.map_err(failed("querying PostgreSQL"))?;
        let rows = messages.iter().filter_map(|message| {
            let SimpleQueryMessage::Row(row) = message else { return None };
            let columns = (0..row.len()).map(|column| row.try_get(column).ok().flatten());
            Some(columns.map(Option::unwrap_or_default).collect::<Vec<_>>().join("|"))
        });
        Ok(rows.collect::<Vec<_>>().join("\n"))
    }

    /// Runs a `statement` that returns one JSON value.
    pub(super) fn json<T: DeserializeOwned>(
        &self,
        statement: &str,
        is_over: &dyn Fn() -> bool,
    ) -> Result<T, PostgresError> {
        serde_json::from_str(&self.ask(statement, is_over)?)
            .map_err(|error| doing("reading the catalog")(error.into()))
    }
}

/// Returns a condition that holds once `timeout` has passed.
pub(super) fn after(timeout: Duration) -> impl Fn() -> bool {
    let clock = Clock::start();
    move || clock.now() > Timestamp::new(timeout)
}

fn wait<T>(
    runtime: &Runtime,
    future: impl Future<Output = T>,
    is_over: &dyn Fn() -> bool,
) -> Result<T, PostgresError> {
    let mut future = pin!(future);
    loop {
        match runtime.block_on(async { tokio::time::timeout(SERVER_POLL, &mut future).await }) {
            Ok(output) => return Ok(output),
            Err(_) if is_over() => return Err(PostgresError::Ended),
            Err(_) => {}
        }
    }
}

fn failed(operation: &'static str) -> impl FnOnce(tokio_postgres::Error) -> PostgresError {
    move |error| {
        let Some(refusal) = error.as_db_error() else {
            let cause = error.source().map(|cause| format!(": {cause}")).unwrap_or_default();
            return doing(operation)(io::Error::other(format!("{error}{cause}")));
        };
        let code = refusal.code();
        let hint = if *code == SqlState::INVALID_AUTHORIZATION_SPECIFICATION {
            format!(". Hint: Quorate connects as the role `{ROLE}`. If it was dropped: `{MAKE}`")
        } else if *code == SqlState::TOO_MANY_CONNECTIONS {
            ". Hint: Quorate needs one connection. Close some, or raise max_connections".into()
        } else {
            String::new()
        };
        let (message, code) = (refusal.message().to_string(), code.code().to_string());
        doing(operation)(io::Error::other(ServerError { message, code, hint }))
    }
}
