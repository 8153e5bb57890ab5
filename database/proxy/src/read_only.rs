//! Keeps a client of the reader endpoint from writing while the primary serves it.
//!
//! A replica refuses writes by itself. On the primary, the session starts with
//! `default_transaction_read_only`, which several drivers override with `BEGIN READ WRITE`. So each
//! statement that would leave read-only mode is replaced by one that fails.

use std::io::{self, ErrorKind};

use crate::protocol::{Message, Packet};

const SESSION_SETTING: &str = "default_transaction_read_only";
const TRANSACTION_SETTING: &str = "transaction_read_only";

/// The maximum size of a statement, which is held in memory until it is complete.
const STATEMENT_BYTES_MAX: usize = 64 << 20;

/// The type and the length of a message.
const HEADER_BYTES: usize = 5;

/// The server reports the error itself, so that it has its place among pipelined responses.
const REFUSAL: &str = "DO $$BEGIN RAISE read_only_sql_transaction USING \
    MESSAGE = 'cannot set transaction read-write mode at the reader endpoint', \
    HINT = 'Connect to the cluster endpoint to write.'; END$$";

/// The words that can be between `BEGIN` or `TRANSACTION` and `READ WRITE`.
const MODE_WORDS: [&str; 11] = [
    "committed",
    "deferrable",
    "isolation",
    "level",
    "not",
    "only",
    "read",
    "repeatable",
    "serializable",
    "uncommitted",
    "work",
];

/// Returns the startup packet of a session whose transactions are read-only. The last parameter
/// overrides the client's own, and the settings of its role and database.
pub(crate) fn restrict(packet: &Packet) -> Packet {
    packet.with_parameter(SESSION_SETTING, "on")
}

/// Filters what a client sends after its login.
#[derive(Debug, Default)]
pub(crate) struct WriteGuard {
    /// An incomplete header or statement.
    held: Vec<u8>,
    /// How many bytes of a message without a statement are still to come.
    passing: usize,
}

impl WriteGuard {
    /// Takes the next bytes of the client, and returns those for the server.
    pub(crate) fn filter(&mut self, input: &[u8]) -> io::Result<Vec<u8>> {
        self.held.extend_from_slice(input);
        let mut output = Vec::new();
        let mut rest = self.held.as_slice();
        loop {
            let (passed, later) = rest.split_at(self.passing.min(rest.len()));
            output.extend_from_slice(passed);
            self.passing -= passed.len();
            rest = later;
            let Some(&[kind, length @ ..]) = rest.first_chunk::<HEADER_BYTES>() else { break };
            let length = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
            let bytes = length.saturating_add(1);
            if !matches!(kind, b'Q' | b'P') {
                self.passing = bytes;
                continue;
            }
            if !(HEADER_BYTES..=STATEMENT_BYTES_MAX).contains(&bytes) {
                return Err(ErrorKind::InvalidData.into());
            }
            let Some((message, later)) = rest.split_at_checked(bytes) else { break };
            let body = message.get(HEADER_BYTES..).unwrap_or_default();
            output.extend_from_slice(refuse(kind, body).as_deref().unwrap_or(message));
            rest = later;
        }
        let consumed = self.held.len() - rest.len();
        if consumed > 0 {
            self.held = self.held.split_off(consumed);
        }
        Ok(output)
    }
}

/// Returns the message that replaces a `Query` or a `Parse` with this `body`, if it needs one.
fn refuse(kind: u8, body: &[u8]) -> Option<Vec<u8>> {
    let end_of_string = |bytes: &[u8]| bytes.iter().position(|byte| *byte == 0);
    let start = if kind == b'P' { end_of_string(body)? + 1 } else { 0 };
    let (name, rest) = body.split_at(start);
    let (statement, parameters) = rest.split_at(end_of_string(rest)?);
    let replacement = || Message::new(kind, &[name, REFUSAL.as_bytes(), parameters]).encode();
    leaves_read_only(statement).then(replacement)
}

/// Returns whether `sql` has the words of a command that allows writes. Quoted text counts too,
/// because `DO` runs it.
fn leaves_read_only(sql: &[u8]) -> bool {
    let is_separator = |byte: &u8| !byte.is_ascii_alphanumeric() && *byte != b'_';
    let mut words = sql.split(is_separator).filter(|word| !word.is_empty());
    while let Some(word) = words.next() {
        let mut following = words.clone();
        let mut next_but = |skipped: &[&str]| following.find(|word| !is_any(word, skipped));
        let is_leaving = if is_any(word, &["begin", "transaction"]) {
            next_but(&MODE_WORDS).is_some_and(|word| is_any(word, &["write"]))
        } else if is_any(word, &["reset"]) {
            next_but(&[]).is_some_and(|name| is_any(name, &[TRANSACTION_SETTING]))
        } else if is_any(word, &["set", "set_config"]) {
            let name = next_but(&["local", "session"]).unwrap_or_default();
            let value = next_but(&["to"]).unwrap_or_default();
            // A 1 may be the parameter `$1`.
            let is_on = is_any(value, &["on", "t", "true", "y", "yes"]);
            let is_initial = is_any(name, &[SESSION_SETTING]) && is_any(value, &["default"]);
            is_any(name, &[SESSION_SETTING, TRANSACTION_SETTING]) && !is_on && !is_initial
        } else {
            false
        };
        if is_leaving {
            return true;
        }
    }
    false
}

fn is_any(word: &[u8], keywords: &[&str]) -> bool {
    keywords.iter().any(|keyword| word.eq_ignore_ascii_case(keyword.as_bytes()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn only_commands_that_allow_writes_are_refused() {
        for sql in [
            "BEGIN READ WRITE",
            "/* trace */ begin isolation level repeatable read,\n read write",
            "start transaction not deferrable read write; update t set n = 1; commit",
            "begin; set transaction read write",
            "SET SESSION CHARACTERISTICS AS TRANSACTION READ WRITE",
            "set default_transaction_read_only = off",
            "set local \"transaction_read_only\" to 'false'",
            "set transaction_read_only to default",
            "reset transaction_read_only",
            "select pg_catalog.set_config('default_transaction_read_only', $1, false)",
            "do $$begin commit; set transaction read write; delete from t; end$$",
        ] {
            assert!(leaves_read_only(sql.as_bytes()), "{sql}");
        }
        for sql in [
            "begin read only",
            "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ ONLY",
            "show transaction_read_only",
            "select current_setting('transaction_read_only')",
            "set default_transaction_read_only to on",
            "set default_transaction_read_only = default",
            "reset default_transaction_read_only; discard all",
            "begin; select * from grants where rights = 'read write'",
        ] {
            assert!(!leaves_read_only(sql.as_bytes()), "{sql}");
        }
    }

    #[test]
    fn statements_are_replaced_however_the_stream_is_split() {
        let stream = |statement: &str| {
            let parse = Message::new(b'P', &[b"s1\0", statement.as_bytes(), b"\0\0\0"]);
            let bind = Message::new(b'B', &[b"\0s1\0Q\0\0\0\x09begin read write\0"]);
            let sync = Message::new(b'S', &[]);
            let messages =
                [Message::query("select 1"), parse, bind, sync, Message::query(statement)];
            messages.map(|message| message.encode()).concat()
        };
        let input = stream("begin read write");
        for size in 1..=input.len() {
            let mut guard = WriteGuard::default();
            let output = input.chunks(size).flat_map(|chunk| guard.filter(chunk).unwrap());
            assert_eq!(Vec::from_iter(output), stream(REFUSAL), "chunks of {size}");
        }
        assert!(WriteGuard::default().filter(b"Q\x7f\0\0\0").is_err());
    }
}
