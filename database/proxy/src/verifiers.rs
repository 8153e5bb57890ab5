//! Reads password verifiers, for a client that binds its login to another certificate than the
//! server has.
//!
//! Each lookup is a short session of the internal role. It asks for a WAL sender's slot, which does
//! not count towards `max_connections`. No session is kept, so none delays a smart shutdown or
//! `DROP DATABASE`. The client library cannot open such a session.

use std::collections::{HashMap, HashSet};
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use parking_lot::Mutex;
use quorate_postgres::ServerAddress;
use quorate_postgres::internal_role::ROLE;

use crate::protocol::{Message, Packet, VERSION_3};
use crate::scram::Verifier;
use crate::stream::{ClientWait, Stream};

/// The maximum number of roles whose verifiers are cached.
const ROLES_MAX: usize = 4096;

/// How often a lookup checks whether the one before it has finished.
const TURN_INTERVAL: Duration = Duration::from_millis(2);

/// The cached results of lookups.
#[derive(Debug, Default)]
pub(crate) struct Verifiers(Mutex<Cache>);

#[derive(Debug, Default)]
struct Cache {
    /// An outdated entry admits no client, because the server checks every proof.
    verifiers: HashMap<Vec<u8>, Verifier>,
    /// The servers with a lookup in flight.
    busy: HashSet<PathBuf>,
}

impl Verifiers {
    /// Returns the verifier of `role` if it `matches`. A cached one that does not is read again
    /// from `server`, because the password may have changed. A server has one lookup at a time.
    pub(crate) fn find(
        &self,
        server: &ServerAddress,
        role: &[u8],
        matches: impl Fn(&Verifier) -> bool,
        wait: &mut ClientWait<'_>,
    ) -> io::Result<Option<Verifier>> {
        loop {
            let mut cache = self.0.lock();
            if let Some(cached) = cache.verifiers.get(role).filter(|cached| matches(cached)) {
                return Ok(Some(cached.clone()));
            }
            if cache.busy.insert(server.sockets.clone()) {
                break;
            }
            drop(cache);
            wait.pause(TURN_INTERVAL)?;
        }
        // A WAL sender accepts no bound parameters. Base64 needs no quoting, and comparing bytes
        // works for names in any encoding.
        let sql = format!(
            "select rolpassword from pg_authid where namesend(rolname) = decode('{}', 'base64')",
            BASE64.encode(role)
        );
        let found = query(server, &sql, wait);
        let mut cache = self.0.lock();
        cache.busy.remove(&server.sockets);
        let verifier = Verifier::parse(&found?);
        if cache.verifiers.len() >= ROLES_MAX {
            cache.verifiers.clear();
        }
        cache.verifiers.extend(verifier.clone().map(|verifier| (role.to_vec(), verifier)));
        Ok(verifier.filter(matches))
    }
}

/// Returns the single value that `sql` selects, or an empty string.
fn query(server: &ServerAddress, sql: &str, wait: &mut ClientWait<'_>) -> io::Result<String> {
    match run(server, "database", sql, wait) {
        // `max_wal_senders` may be used up.
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => {
            run(server, "false", sql, wait)
        }
        result => result,
    }
}

fn run(
    address: &ServerAddress,
    replication: &str,
    sql: &str,
    wait: &mut ClientWait<'_>,
) -> io::Result<String> {
    let options = address.session_options();
    let parameters = [
        ("user", ROLE),
        ("database", "postgres"),
        ("replication", replication),
        ("application_name", "quorate proxy"),
        ("client_encoding", "SQL_ASCII"),
        ("options", &options),
    ];
    let parameters = parameters.map(|(name, value)| (name.as_bytes(), value.as_bytes()));
    let startup = Packet::new(VERSION_3, parameters).encode();
    let mut server = Stream::connect(&quorate_postgres::socket(&address.sockets))?;
    server.send(
        &[startup, Message::query(sql).encode(), Message::new(b'X', &[]).encode()].concat(),
    )?;
    let (mut value, mut is_complete) = (String::new(), false);
    loop {
        let message = match wait.message(&mut server) {
            Ok(message) => message,
            // The session has released its slot when its socket closes.
            Err(_) if is_complete => return Ok(value),
            Err(error) => return Err(error),
        };
        if message.kind == b'E' || message.is_challenge() {
            let text = String::from_utf8_lossy(message.error_field(b'M'));
            return Err(io::Error::new(ErrorKind::ConnectionRefused, text));
        }
        if message.kind == b'D' {
            // The number of columns and the length of the value come first.
            value = String::from_utf8_lossy(message.body.get(6..).unwrap_or_default()).into();
        }
        is_complete |= message.kind == b'C';
    }
}
