//! Keeps a client of the reader endpoint from writing while the primary serves it.
//!
//! A replica refuses writes by itself. On the primary, the session starts with
//! `default_transaction_read_only`. Several drivers override that with `BEGIN READ WRITE`, and it
//! allows some changes. So each such [statement](statements) is replaced by one that fails, and a
//! session that turns the setting off in any other way is ended.

use std::io::{self, ErrorKind};

use quorate_preload::rounds::READER_SESSION;

use crate::protocol::{Message, Packet};

mod statements;
mod tokens;

const SESSION_SETTING: &str = "default_transaction_read_only";

/// The maximum size of a statement, which is held in memory until it is complete.
const STATEMENT_BYTES_MAX: usize = 64 << 20;

/// The type and the length of a message.
const HEADER_BYTES: usize = 5;

/// The server reports the error itself, so that it has its place among pipelined responses.
const REFUSAL: &str = "DO $$BEGIN RAISE read_only_sql_transaction USING \
    MESSAGE = 'cannot write, or leave read-only mode, at the reader endpoint', \
    HINT = 'Connect to the cluster endpoint to write.'; END$$";

/// Pools make the default mode read-write when they connect, which has no effect on a replica.
const STAY: &str = "SET default_transaction_read_only = on";

const DISCONNECTION: &str = "terminating connection because it has left read-only mode at the \
    reader endpoint. Hint: connect to the cluster endpoint to write";

/// The OIDs of the functions that change large objects. Drivers call them without a statement.
const LARGE_OBJECT_WRITES: [u32; 10] = [715, 764, 767, 955, 957, 964, 1004, 3172, 3457, 3460];

/// Returns the startup packet of a session whose transactions are read-only. The last parameter
/// overrides the client's own, and the settings of its role and database. The primary may be
/// fenced, so such a session needs fresh reads too.
pub(crate) fn restrict(packet: &Packet) -> Packet {
    let marked = packet.with_parameter(&READER_SESSION.to_string_lossy(), "on");
    marked.with_parameter(SESSION_SETTING, "on")
}

/// The end of a session whose messages are filtered.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Sender {
    Client,
    Server,
}

/// Filters one direction of a session after its login.
#[derive(Debug)]
pub(crate) struct WriteGuard {
    sender: Sender,
    /// An incomplete header, or an incomplete message that has to be examined.
    held: Vec<u8>,
    /// How many bytes of any other message are still to come.
    passing: usize,
    has_ended: bool,
}

impl WriteGuard {
    pub(crate) const fn new(sender: Sender) -> Self {
        Self { sender, held: Vec::new(), passing: 0, has_ended: false }
    }

    /// Returns whether the session must be closed after the last output.
    pub(crate) const fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Takes the next bytes of the sender, and returns those for the other end.
    pub(crate) fn filter(&mut self, input: &[u8]) -> io::Result<Vec<u8>> {
        self.held.extend_from_slice(input);
        let examined: &[u8] = if self.sender == Sender::Client { b"FPQ" } else { b"S" };
        let mut output = Vec::new();
        let mut rest = self.held.as_slice();
        while !self.has_ended {
            let (passed, later) = rest.split_at(self.passing.min(rest.len()));
            output.extend_from_slice(passed);
            self.passing -= passed.len();
            rest = later;
            let Some(&[kind, length @ ..]) = rest.first_chunk::<HEADER_BYTES>() else { break };
            let length = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
            let bytes = length.saturating_add(1);
            if !examined.contains(&kind) {
                self.passing = bytes;
                continue;
            }
            if !(HEADER_BYTES..=STATEMENT_BYTES_MAX).contains(&bytes) {
                return Err(ErrorKind::InvalidData.into());
            }
            let Some((message, later)) = rest.split_at_checked(bytes) else { break };
            let replacement = refuse(kind, message.get(HEADER_BYTES..).unwrap_or_default());
            self.has_ended = replacement.is_some() && self.sender == Sender::Server;
            output.extend_from_slice(
                replacement.map(|own| own.encode()).as_deref().unwrap_or(message),
            );
            rest = later;
        }
        let consumed = self.held.len() - rest.len();
        if consumed > 0 {
            self.held = self.held.split_off(consumed);
        }
        Ok(output)
    }
}

/// Returns the message that replaces one of this `kind` and `body`, if it needs one.
fn refuse(kind: u8, body: &[u8]) -> Option<Message> {
    let end_of_string = |bytes: &[u8]| bytes.iter().position(|byte| *byte == 0);
    match kind {
        b'F' => {
            let function = u32::from_be_bytes(*body.first_chunk()?);
            LARGE_OBJECT_WRITES.contains(&function).then(|| Message::query(REFUSAL))
        }
        b'S' => {
            let is_off = body.strip_prefix(SESSION_SETTING.as_bytes()) == Some(b"\0off\0");
            is_off.then(|| Message::report(b'E', "FATAL", "25006", DISCONNECTION))
        }
        _ => {
            let start = if kind == b'P' { end_of_string(body)? + 1 } else { 0 };
            let (name, rest) = body.split_at(start);
            let (sql, parameters) = rest.split_at(end_of_string(rest)?);
            statements::would_write(sql).then(|| {
                let replacement = if statements::sets_default_mode(sql) { STAY } else { REFUSAL };
                Message::new(kind, &[name, replacement.as_bytes(), parameters])
            })
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// Checks the output for each size of the chunks in which `input` arrives.
    fn assert_filtered(sender: Sender, input: &[Message], expected: &[Message], ends: bool) {
        let [input, expected] =
            [input, expected].map(|all| Vec::from_iter(all.iter().flat_map(Message::encode)));
        for size in 1..=input.len() {
            let mut guard = WriteGuard::new(sender);
            let output = input.chunks(size).flat_map(|chunk| guard.filter(chunk).unwrap());
            assert_eq!(Vec::from_iter(output), expected, "chunks of {size}");
            assert_eq!(guard.has_ended(), ends);
        }
    }

    #[test]
    fn requests_are_replaced_however_the_stream_is_split() {
        let call = |function: u32| Message::new(b'F', &[&function.to_be_bytes(), b"\0\0"]);
        let stream = |statement: &str, last| {
            [
                Message::query("select 1"),
                Message::new(b'P', &[b"s1\0", statement.as_bytes(), b"\0\0\0"]),
                Message::new(b'B', &[b"\0s1\0Q\0\0\0\x09begin read write\0"]),
                Message::new(b'S', &[]),
                Message::query(statement),
                call(954),
                last,
            ]
        };
        let input = stream("begin read write", call(964));
        assert_filtered(Sender::Client, &input, &stream(REFUSAL, Message::query(REFUSAL)), false);
        let input = [Message::query("set session characteristics as transaction read write;")];
        assert_filtered(Sender::Client, &input, &[Message::query(STAY)], false);
        assert!(WriteGuard::new(Sender::Client).filter(b"Q\x7f\0\0\0").is_err());
    }

    #[test]
    fn a_session_ends_before_it_is_ready_without_the_setting() {
        let status = |value: &[u8]| Message::new(b'S', &[SESSION_SETTING.as_bytes(), value]);
        let input = [status(b"\0on\0"), status(b"\0off\0"), Message::new(b'Z', &[b"I"])];
        let expected = [status(b"\0on\0"), Message::report(b'E', "FATAL", "25006", DISCONNECTION)];
        assert_filtered(Sender::Server, &input, &expected, true);
    }
}
