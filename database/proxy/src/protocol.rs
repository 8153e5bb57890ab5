//! The messages of PostgreSQL's frontend/backend protocol that occur during startup.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io::{self, ErrorKind};

use quorate_postgres::internal_role::ROLE;

use crate::endpoint::{AT_LEAST, REPLICA};

/// The maximum size of a startup packet, as in PostgreSQL.
pub(crate) const PACKET_BYTES_MAX: usize = 10_004;

/// The maximum size of a message during startup. PostgreSQL accepts tokens of up to 64 KiB.
pub(crate) const MESSAGE_BYTES_MAX: usize = 128 << 10;

/// PostgreSQL truncates the user name of a startup packet to this many bytes.
const NAME_BYTES_MAX: usize = 63;

/// Protocol version 3.0, the first whose startup packet consists of names and values.
pub(crate) const VERSION_3: u32 = 3 << 16;

/// The codes that other packets have in place of a protocol version.
pub(crate) const CANCEL_REQUEST: u32 = 80_877_102;
pub(crate) const SSL_REQUEST: u32 = 80_877_103;
pub(crate) const GSSENC_REQUEST: u32 = 80_877_104;

/// The codes of authentication messages.
pub(crate) const AUTHENTICATION_OK: u32 = 0;
pub(crate) const SASL: u32 = 10;
pub(crate) const SASL_CONTINUE: u32 = 11;
pub(crate) const SASL_FINAL: u32 = 12;

/// The proxy's own reason to refuse a client.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Refusal {
    pub(crate) sqlstate: &'static str,
    pub(crate) message: String,
}

impl Refusal {
    pub(crate) fn new(sqlstate: &'static str, message: impl Into<String>) -> Self {
        Self { sqlstate, message: message.into() }
    }
}

/// Why a client's startup did not complete.
#[derive(Debug)]
pub(crate) enum StartupError {
    /// The proxy refuses the client.
    Refused(Refusal),
    /// The server sent this error.
    Rejected(Message),
    /// A connection closed, timed out or violated the protocol.
    Io(io::Error),
}

impl From<Refusal> for StartupError {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<io::Error> for StartupError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// Returns the length field for `bytes` bytes of content.
pub(crate) fn length_field(bytes: usize) -> [u8; 4] {
    u32::try_from(bytes).unwrap_or(u32::MAX).to_be_bytes()
}

/// Removes a frame from `input` if it is complete, and returns what follows its length field. That
/// field is at `offset` and counts itself.
fn take_frame(input: &mut Vec<u8>, offset: usize, max: usize) -> io::Result<Option<Vec<u8>>> {
    let Some(length) = input.get(offset..).and_then(<[u8]>::first_chunk) else { return Ok(None) };
    let length = usize::try_from(u32::from_be_bytes(*length)).unwrap_or(usize::MAX);
    if !(4..=max).contains(&length) {
        return Err(io::Error::new(ErrorKind::InvalidData, "invalid message length"));
    }
    let is_complete = input.len() >= offset + length;
    Ok(is_complete.then(|| input.drain(..offset + length).skip(offset + 4).collect()))
}

/// A message with a type byte.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Message {
    pub(crate) kind: u8,
    pub(crate) body: Vec<u8>,
}

impl Message {
    pub(crate) fn new(kind: u8, parts: &[&[u8]]) -> Self {
        Self { kind, body: parts.concat() }
    }

    pub(crate) fn authentication(code: u32, data: &[u8]) -> Self {
        Self::new(b'R', &[&code.to_be_bytes(), data])
    }

    pub(crate) fn query(sql: &str) -> Self {
        Self::new(b'Q', &[sql.as_bytes(), b"\0"])
    }

    /// Returns an `ErrorResponse` or a `NoticeResponse`.
    pub(crate) fn report(kind: u8, severity: &str, sqlstate: &str, text: &str) -> Self {
        Self::new(kind, &[format!("S{severity}\0V{severity}\0C{sqlstate}\0M{text}\0\0").as_bytes()])
    }

    /// Returns this `ErrorResponse` with a hint.
    pub(crate) fn with_hint(&self, hint: &str) -> Self {
        let fields = self.body.strip_suffix(b"\0").unwrap_or_default();
        Self::new(self.kind, &[fields, b"H", hint.as_bytes(), b"\0\0"])
    }

    /// Removes the first message from `input`, if it is complete.
    pub(crate) fn take(input: &mut Vec<u8>) -> io::Result<Option<Self>> {
        let Some(&kind) = input.first() else { return Ok(None) };
        Ok(take_frame(input, 1, MESSAGE_BYTES_MAX)?.map(|body| Self { kind, body }))
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        [&[self.kind][..], &length_field(self.body.len() + 4), &self.body].concat()
    }

    /// Returns the data of an authentication message with this `code`.
    pub(crate) fn data_of(&self, code: u32) -> Option<&[u8]> {
        self.body.strip_prefix(&code.to_be_bytes()).filter(|_| self.kind == b'R')
    }

    /// Returns whether this is an authentication message to which a client replies.
    pub(crate) fn is_challenge(&self) -> bool {
        self.kind == b'R' && self.data_of(AUTHENTICATION_OK).or(self.data_of(SASL_FINAL)).is_none()
    }

    /// Returns a field of an `ErrorResponse`, or an empty slice.
    pub(crate) fn error_field(&self, tag: u8) -> &[u8] {
        let mut fields = self.body.split(|byte| *byte == 0).take_while(|field| !field.is_empty());
        let found = fields.find_map(|field| field.strip_prefix(&[tag]));
        found.filter(|_| self.kind == b'E').unwrap_or_default()
    }

    pub(crate) fn sqlstate(&self) -> &[u8] {
        self.error_field(b'C')
    }
}

/// A client's first packet: a startup message, or a request for encryption or cancellation.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Packet {
    /// The protocol version, or the code of a request.
    pub(crate) code: u32,
    body: Vec<u8>,
}

impl Packet {
    /// Returns a startup message with these names and values.
    pub(crate) fn new<'a>(
        code: u32,
        parameters: impl IntoIterator<Item = (&'a [u8], &'a [u8])>,
    ) -> Self {
        let pairs = parameters.into_iter().map(|(name, value)| [name, b"\0", value, b"\0"]);
        Self { code, body: pairs.flatten().flatten().copied().chain([0]).collect() }
    }

    /// Removes the first packet from `input`, if it is complete.
    pub(crate) fn take(input: &mut Vec<u8>) -> io::Result<Option<Self>> {
        let Some(frame) = take_frame(input, 0, PACKET_BYTES_MAX)? else { return Ok(None) };
        let (code, body) = frame.split_first_chunk().ok_or(ErrorKind::InvalidData)?;
        Ok(Some(Self { code: u32::from_be_bytes(*code), body: body.to_vec() }))
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        [&length_field(self.body.len() + 8)[..], &self.code.to_be_bytes(), &self.body].concat()
    }

    fn parameters(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut parts = self.body.split(|byte| *byte == 0);
        let pairs = std::iter::from_fn(move || Some((parts.next()?, parts.next()?)));
        pairs.take_while(|(name, _)| !name.is_empty())
    }

    /// Returns the value of a parameter. As in PostgreSQL, the last one applies.
    fn value(&self, name: &str) -> Option<&[u8]> {
        self.parameters().filter(|(other, _)| *other == name.as_bytes()).last().map(|it| it.1)
    }

    /// Returns the name of the role that the server authenticates.
    pub(crate) fn user(&self) -> &[u8] {
        let name = self.value("user").unwrap_or_default();
        name.get(..NAME_BYTES_MAX).unwrap_or(name)
    }

    pub(crate) fn database(&self) -> &[u8] {
        self.value("database").filter(|name| !name.is_empty()).unwrap_or(self.user())
    }

    /// Returns whether the client only checks that a server is there.
    pub(crate) fn is_health_check(&self) -> bool {
        matches!(self.value("application_name"), Some(b"pg_isready" | b"quorate probe"))
    }

    /// Returns this packet for the same database and another user.
    pub(crate) fn with_user(&self, user: &str) -> Self {
        let own = [(&b"user"[..], user.as_bytes()), (b"database", self.database())];
        let others = self.parameters().filter(|(name, _)| own.iter().all(|it| it.0 != *name));
        Self::new(self.code, others.chain(own))
    }

    /// Returns this packet with one more parameter, which overrides an earlier one of its name.
    pub(crate) fn with_parameter(&self, name: &str, value: &str) -> Self {
        Self::new(self.code, self.parameters().chain([(name.as_bytes(), value.as_bytes())]))
    }

    /// Returns the value that the client gives a setting whose `name` is in lower case.
    fn setting(&self, name: &str) -> Option<String> {
        let last = |name: &str| {
            let found = self.parameters().filter(|it| it.0.eq_ignore_ascii_case(name.as_bytes()));
            found.last().map(|(_, value)| String::from_utf8_lossy(value).to_lowercase())
        };
        let in_options = || {
            let options = last("options")?;
            let normal = options.replace('-', "_");
            let mut rests =
                normal.rmatch_indices(name).flat_map(|(at, _)| options.get(at + name.len()..));
            let rest = rests.find(|rest| rest.is_empty() || rest.starts_with([' ', '=']));
            Some(rest?.trim_start_matches([' ', '=']).to_string())
        };
        // As in PostgreSQL, a startup parameter overrides `options`.
        last(name).or_else(in_options)?.split([' ', '\\']).next().map(Into::into)
    }

    /// Returns the name of the only replica that the client accepts, if any.
    pub(crate) fn replica(&self) -> Option<String> {
        self.setting(REPLICA).filter(|name| !name.is_empty())
    }

    /// Returns a number that all connections of a parallel dump have in common. They share a
    /// snapshot, which exists on one server only.
    pub(crate) fn affinity(&self) -> Option<u64> {
        let hash =
            || BuildHasherDefault::<DefaultHasher>::new().hash_one((self.user(), self.database()));
        (self.value("application_name") == Some(b"pg_dump")).then(hash)
    }

    /// Returns the minimum LSN that the client requests, if any. A value that is not an LSN is
    /// refused, because ignoring it could return stale data.
    pub(crate) fn at_least(&self) -> Result<Option<u64>, Refusal> {
        let Some(value) = self.setting(AT_LEAST) else { return Ok(None) };
        let lsn = value.split_once('/').and_then(|(high, low)| {
            let [high, low] = [high, low].map(|part| u32::from_str_radix(part, 16).ok());
            Some((u64::from(high?) << 32) | u64::from(low?))
        });
        let message = "invalid value for quorate.at_least: expected an LSN from \
            pg_current_wal_lsn(), such as 0/3A2B1C8";
        lsn.map(Some).ok_or_else(|| Refusal::new("22023", message))
    }

    /// Refuses a startup message that must not reach a server.
    pub(crate) fn check(&self) -> Result<(), Refusal> {
        if self.code < VERSION_3 {
            let message = "unsupported frontend protocol: version 3 or later is required";
            return Err(Refusal::new("0A000", message));
        }
        // A server with `db_user_namespace` strips a trailing `@`.
        let is_internal = |(name, user): (&[u8], &[u8])| {
            name.eq_ignore_ascii_case(b"user")
                && user.split(|byte| *byte == b'@').next() == Some(ROLE.as_bytes())
        };
        if self.parameters().any(is_internal) {
            let message = "this role is reserved for Quorate's internal sessions. Hint: connect as \
                another role";
            return Err(Refusal::new("28000", message));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn packet(body: &str) -> Packet {
        Packet { code: VERSION_3, body: body.into() }
    }

    /// A client whose minimum LSN is not understood would read stale data.
    #[test]
    fn at_least_is_parsed_from_the_startup_packet() {
        let of = |options: &str| {
            packet(&format!("user\0postgres\0options\0{options}\0database\0options\0\0")).at_least()
        };
        assert_eq!(of("-c quorate.at_least=1/2A -c work_mem=1MB"), Ok(Some((1 << 32) + 42)));
        assert_eq!(of("--Quorate.at-least=0/FF"), Ok(Some(255)));
        assert_eq!(of("-c quorate.at_least=0/1 -c quorate.at_least=0/2"), Ok(Some(2)));
        let own = packet("options\0-cquorate.at_least=0/1\0QUORATE.at_least\x000/3\0\0");
        assert_eq!(own.at_least(), Ok(Some(3)));
        assert!(of("-c quorate.at_least=now").is_err());
        assert_eq!(of("-c work_mem=1MB"), Ok(None));
    }

    #[test]
    fn a_replica_is_named_only_by_its_own_setting() {
        let of = |options: &str| packet(&format!("options\0{options}\0\0")).replica();
        assert_eq!(of("-c quorate.replica=DB-2 -c quorate.replicas=x").as_deref(), Some("db-2"));
        assert_eq!(of("-c quorate.replica_name=reader1"), None);
    }

    /// If the server and the proxy run as the same user, peer authentication would admit any
    /// client of the owner's socket to that role, as a superuser and without a password.
    #[test]
    fn the_internal_role_is_refused() {
        let is_refused = |body: &str| packet(body).check().is_err();
        assert!(is_refused("database\0postgres\0user\0quorate\0\0"));
        assert!(is_refused("user\0me\0user\0quorate\0\0"), "the last one applies");
        assert!(is_refused("user\0quorate@\0\0"), "the server may strip the suffix");
        assert!(!is_refused("user\0quorate2\0database\0quorate\0\0"));
        assert!(Packet { code: 2 << 16, ..packet("postgres\0quorate") }.check().is_err());
    }

    #[test]
    fn a_packet_is_taken_only_when_it_is_complete() {
        let long = packet(&format!("user\0me\0user\0{}\0\0", "x".repeat(70)));
        let mut input = Vec::new();
        for byte in long.encode() {
            assert_eq!(Packet::take(&mut input).unwrap(), None);
            input.push(byte);
        }
        input.push(b'Q');
        assert_eq!(Packet::take(&mut input).unwrap().unwrap().user(), [b'x'; 63]);
        assert_eq!(input, b"Q");
        for length in [0, 4, u32::MAX] {
            assert!(Packet::take(&mut length.to_be_bytes().to_vec()).is_err());
        }
    }
}
