//! A session on the source that lasts for several statements.

use std::io::{self, BufRead, BufReader, Write};
use std::process::{Child, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;

use serde::de::DeserializeOwned;

use super::source::{self, Source};
use crate::mounted::refusal;
use crate::{PostgresError, SERVER_POLL, doing};

/// The line that follows each answer.
const END: &str = "end of the answer";

/// Not every version has these settings.
const NO_TIMEOUTS: &str = "select set_config(name, '0', false) from pg_settings \
    where name in ('idle_session_timeout', 'transaction_timeout')";

/// A running `psql`. It exits at the first error.
#[derive(Debug)]
pub(super) struct SourceSession {
    psql: Child,
    lines: Receiver<String>,
}

impl SourceSession {
    /// Connects with these further libpq `parameters`.
    pub(super) fn open(
        source: &Source<'_>,
        parameters: &[(&str, &str)],
    ) -> Result<Self, PostgresError> {
        let mut command = source.psql(parameters);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let (sender, lines) = mpsc::channel();
        let mut session = Self { psql: command.spawn().map_err(doing("starting psql"))?, lines };
        let output = BufReader::new(session.psql.stdout.take().ok_or(PostgresError::Ended)?);
        let read = move || output.lines().map_while(Result::ok).try_for_each(|it| sender.send(it));
        thread::Builder::new().name("import".into()).spawn(read).map_err(doing("starting psql"))?;
        session.ask(NO_TIMEOUTS, source.is_over)?;
        Ok(session)
    }

    /// Runs `statement`, and returns a line for each row. A failure ends the session.
    pub(super) fn ask(
        &mut self,
        statement: &str,
        is_over: &dyn Fn() -> bool,
    ) -> Result<String, PostgresError> {
        self.send(statement);
        self.receive(is_over)
    }

    /// Starts `statement`, without waiting for its result.
    pub(super) fn send(&mut self, statement: &str) {
        // If it has exited, its output says why.
        let _ = self.psql.stdin.as_mut().map(|input| writeln!(input, "{statement};\n\\echo {END}"));
    }

    /// Returns the result of the statement that was [sent](Self::send).
    pub(super) fn receive(&mut self, is_over: &dyn Fn() -> bool) -> Result<String, PostgresError> {
        let mut rows = Vec::new();
        while !is_over() {
            match self.lines.recv_timeout(SERVER_POLL) {
                Ok(line) if line == END => return Ok(rows.join("\n")),
                Ok(line) => rows.push(line),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => {
                    let _ = self.psql.kill();
                    let error = self.psql.stderr.take().and_then(|it| io::read_to_string(it).ok());
                    return Err(refusal("querying the source", error.unwrap_or_default().trim()));
                }
            }
        }
        let _ = self.psql.kill();
        Err(PostgresError::Ended)
    }

    /// Runs a `statement` that returns one JSON value.
    pub(super) fn json<T: DeserializeOwned>(
        &mut self,
        statement: &str,
        is_over: &dyn Fn() -> bool,
    ) -> Result<T, PostgresError> {
        source::parse(&self.ask(statement, is_over)?)
    }
}

impl Drop for SourceSession {
    fn drop(&mut self) {
        let _ = self.psql.kill();
        let _ = self.psql.wait();
    }
}
