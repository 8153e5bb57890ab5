//! The server that is imported. It is reached through PostgreSQL's own clients, so that every
//! connection to it authenticates as the WAL receiver's does.

use std::io::{self, ErrorKind};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::Duration;

use quorate_runtime::clock::{Clock, Timestamp};
use serde::de::DeserializeOwned;

use super::ConnectionString;
use crate::mounted::refusal;
use crate::{PostgresError, Programs, job, sql};

/// How long a probe waits for the source's machine.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// How often a probe checks whether a source that gave no answer has exited.
const EXIT_POLL: Duration = Duration::from_millis(20);

/// The exit code of `pg_isready` for a server that is starting or shutting down.
const REJECTING: i32 = 1;

/// What is known of the source.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum SourceState {
    /// It sends its WAL.
    Streaming,
    /// It accepts connections, but sends no WAL.
    Running,
    /// It is shutting down or starting.
    Rejecting,
    /// It does not answer, and may be running.
    Unreachable,
    /// Its machine answers that nothing listens at its address.
    Stopped,
}

pub(super) struct Source<'a> {
    pub(super) programs: &'a Programs,
    pub(super) connection: &'a ConnectionString,
    pub(super) is_over: &'a dyn Fn() -> bool,
}

pub(super) fn parse<T: DeserializeOwned>(json: &str) -> Result<T, PostgresError> {
    serde_json::from_str(json)
        .map_err(|error| refusal("reading the source's answer", error.to_string()))
}

impl Source<'_> {
    /// Returns the options of its sessions, which any role may set.
    pub(super) fn options() -> String {
        let settings = sql::probe_settings(0).filter(|setting| !setting.starts_with("log_"));
        let own = ["client_min_messages=warning", "standard_conforming_strings=on", "jit=off"];
        sql::command_line(settings.chain(own.map(String::from)))
    }

    /// Makes a client connect to it, with these further libpq `parameters`.
    pub(super) fn connect(&self, command: &mut Command, parameters: &[(&str, &str)]) {
        command.arg("--no-password").arg("--dbname").arg(self.connection.with(parameters));
        command.env("PGOPTIONS", Self::options()).env("PGCLIENTENCODING", "UTF8");
        command.envs(self.connection.password().map(|password| ("PGPASSWORD", password)));
    }

    pub(super) fn command(&self, program: &str, parameters: &[(&str, &str)]) -> Command {
        let mut command = self.programs.job(program);
        self.connect(&mut command, parameters);
        command
    }

    pub(super) fn psql(&self, parameters: &[(&str, &str)]) -> Command {
        let mut command = self.command("psql", parameters);
        command.args(["-qAtX", "--set=ON_ERROR_STOP=1"]);
        command
    }

    /// Runs one of its clients.
    pub(super) fn output(
        &self,
        program: &'static str,
        command: Command,
    ) -> Result<String, PostgresError> {
        job::run(program, command, self.is_over, &mut |_| {}).map_err(|error| {
            let PostgresError::Failed { words, .. } = &error else { return error };
            refusal("querying the source", format!("{}: {words}", self.connection))
        })
    }

    /// Runs `statements` in `database`, or in that of the connection string.
    pub(super) fn run(
        &self,
        database: Option<&str>,
        statements: &[&str],
    ) -> Result<String, PostgresError> {
        let mut command = self.psql(database.map(|name| ("dbname", name)).as_slice());
        command.args(statements.iter().flat_map(|statement| ["--command", statement]));
        self.output("psql", command)
    }

    /// Runs `statements`, of which one returns a JSON value.
    pub(super) fn query<T: DeserializeOwned>(
        &self,
        database: Option<&str>,
        statements: &[&str],
    ) -> Result<T, PostgresError> {
        parse(&self.run(database, statements)?)
    }

    /// Drops the slots with this `prefix`. A killed or fenced writer may still hold one.
    pub(super) fn drop_slots(
        &self,
        database: Option<&str>,
        prefix: &str,
    ) -> Result<(), PostgresError> {
        let found = format!("from pg_replication_slots where starts_with(slot_name, '{prefix}')");
        let release = format!("select pg_terminate_backend(active_pid, 5000) {found}");
        let remove = format!("select pg_drop_replication_slot(slot_name) {found}");
        self.run(database, &[&release, &remove]).map(drop)
    }

    /// Finds out whether the source is running.
    pub(super) fn probe(&self) -> SourceState {
        if let Some(state) = self.absence() {
            return state;
        }
        let clock = Clock::start();
        let mut command = self.programs.job("pg_isready");
        command.arg(format!("--timeout={}", PROBE_TIMEOUT.as_secs()));
        command.arg("--dbname").arg(self.connection.with(&[]));
        match job::run("pg_isready", command, self.is_over, &mut |_| {}) {
            Ok(_) => SourceState::Running,
            Err(PostgresError::Failed { status, .. }) if status.code() == Some(REJECTING) => {
                SourceState::Rejecting
            }
            // At the end of a shutdown, version 18 closes connections while it still listens.
            Err(_) => loop {
                if self.absence() == Some(SourceState::Stopped) {
                    // Not `Stopped`: if it had stopped before, it has been started again.
                    break SourceState::Rejecting;
                }
                if clock.now() > Timestamp::new(PROBE_TIMEOUT) || (self.is_over)() {
                    break SourceState::Unreachable;
                }
                thread::sleep(EXIT_POLL);
            },
        }
    }

    /// Returns why no connection can be made to the source's address, if none can.
    fn absence(&self) -> Option<SourceState> {
        let (host, port) = (self.connection.host(), self.connection.port());
        let attempts: Vec<io::Result<()>> = if host.starts_with('/') {
            // A directory that does not exist says nothing: the source may be on another machine.
            let socket = Path::new(host).join(format!(".s.PGSQL.{port}"));
            let attempt = UnixStream::connect(socket).map(drop).map_err(|error| {
                let is_removed = error.kind() == ErrorKind::NotFound && Path::new(host).is_dir();
                if is_removed { ErrorKind::ConnectionRefused.into() } else { error }
            });
            vec![attempt]
        } else {
            let addresses = (host, port).to_socket_addrs().into_iter().flatten();
            addresses.map(|it| TcpStream::connect_timeout(&it, PROBE_TIMEOUT).map(drop)).collect()
        };
        let kinds = attempts.into_iter().map(|it| it.err().map(|error| error.kind()));
        let mut kinds: Vec<ErrorKind> = kinds.collect::<Option<_>>()?;
        // A listener that closes resets the connections that it has not accepted.
        if kinds.contains(&ErrorKind::ConnectionReset) {
            return None;
        }
        // This machine may lack IPv6.
        kinds.retain(|it| {
            ![ErrorKind::AddrNotAvailable, ErrorKind::NetworkUnreachable].contains(it)
        });
        let is_refused = kinds.iter().all(|kind| *kind == ErrorKind::ConnectionRefused);
        Some(if is_refused && !kinds.is_empty() {
            SourceState::Stopped
        } else {
            SourceState::Unreachable
        })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::io::Read;
    use std::net::TcpListener;

    use super::*;

    /// Probes a server that closes the connection of `pg_isready`, and one more.
    fn probe_without_answer(keeps_listening: bool) -> SourceState {
        let programs = &Programs::find().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let text = format!("host=127.0.0.1 port={port} user=any sslmode=disable");
        let connection = &ConnectionString::parse(&text, None).unwrap();
        let _kept = keeps_listening.then(|| listener.try_clone().unwrap());
        thread::spawn(move || {
            while listener.accept().unwrap().0.read(&mut [0]).unwrap() == 0 {}
            listener.accept().unwrap();
        });
        Source { programs, connection, is_over: &|| false }.probe()
    }

    #[test]
    #[ignore = "system: needs PostgreSQL"]
    fn a_source_without_an_answer_is_shutting_down_only_if_it_exits() {
        assert_eq!(probe_without_answer(false), SourceState::Rejecting);
        assert_eq!(probe_without_answer(true), SourceState::Unreachable);
    }
}
