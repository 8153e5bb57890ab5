//! What the proxy reads from its servers: password verifiers, and the settings for connections.
//!
//! Each lookup is a short session of the internal role. It asks for a WAL sender's slot, which does
//! not count towards `max_connections`. No session is kept, so none delays a smart shutdown or
//! `DROP DATABASE`. The client library cannot open such a session.

use std::collections::{HashMap, HashSet};
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use parking_lot::{Mutex, MutexGuard};
use quorate_postgres::internal_role::ROLE;
use quorate_postgres::session_options;
use rustix::net::sockopt;

use crate::protocol::{Message, Packet, VERSION_3};
use crate::scram::Verifier;
use crate::stream::{ClientWait, Deadline, Stream};

/// The maximum number of roles whose verifiers are cached.
const ROLES_MAX: usize = 4096;

/// How long a server's settings are reused.
const SETTINGS_REUSE: Duration = Duration::from_secs(1);

/// How often a lookup checks whether the one before it has finished.
const TURN_INTERVAL: Duration = Duration::from_millis(2);

/// On a Unix socket, `setting` is 0 for the TCP settings, whatever is configured.
const SETTINGS_QUERY: &str = "select string_agg(name || '=' || coalesce(reset_val, ''), ';') from \
    pg_settings where starts_with(name, 'tcp_') or name = 'log_connections'";

/// A server's settings that apply to clients' connections. Zero is the system's default.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct ConnectionSettings {
    pub(crate) log_connections: bool,
    idle_seconds: u32,
    interval_seconds: u32,
    count: u32,
    user_timeout_milliseconds: u32,
}

impl ConnectionSettings {
    fn parse(row: &str) -> Self {
        let pairs = row.split(';').filter_map(|pair| pair.split_once('='));
        let value = |name| pairs.clone().find(|it| it.0 == name).unwrap_or_default().1;
        let number = |name| value(name).parse().unwrap_or_default();
        // Since PostgreSQL 18, this is a list of stages or a Boolean.
        let logged = value("log_connections").trim().to_ascii_lowercase();
        Self {
            log_connections: !["", "off", "false", "no", "0"].contains(&logged.as_str()),
            idle_seconds: number("tcp_keepalives_idle"),
            interval_seconds: number("tcp_keepalives_interval"),
            count: number("tcp_keepalives_count"),
            user_timeout_milliseconds: number("tcp_user_timeout"),
        }
    }

    /// Applies the TCP settings. As in PostgreSQL, a value that the kernel rejects has no effect.
    pub(crate) fn apply(&self, socket: &OwnedFd) {
        let seconds = |count: u32| Duration::from_secs(count.into());
        if self.idle_seconds > 0 {
            let _ = sockopt::set_tcp_keepidle(socket, seconds(self.idle_seconds));
        }
        if self.interval_seconds > 0 {
            let _ = sockopt::set_tcp_keepintvl(socket, seconds(self.interval_seconds));
        }
        if self.count > 0 {
            let _ = sockopt::set_tcp_keepcnt(socket, self.count);
        }
        if self.user_timeout_milliseconds > 0 {
            let _ = sockopt::set_tcp_user_timeout(socket, self.user_timeout_milliseconds);
        }
    }
}

/// The cached results of lookups.
#[derive(Debug, Default)]
pub(crate) struct Catalog(Mutex<Cache>);

#[derive(Debug, Default)]
struct Cache {
    /// `None` for a role without a SCRAM verifier. An outdated entry admits no client, because the
    /// server checks every proof.
    verifiers: HashMap<Vec<u8>, Option<Verifier>>,
    /// By socket directory, with their expiry.
    settings: HashMap<PathBuf, (ConnectionSettings, Deadline)>,
    /// The servers with a lookup in flight.
    busy: HashSet<PathBuf>,
}

/// The right to run a lookup on a server.
struct Turn<'a>(&'a Catalog, &'a Path);

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.0.cache().busy.remove(self.1);
    }
}

impl Catalog {
    fn cache(&self) -> MutexGuard<'_, Cache> {
        self.0.lock()
    }

    /// Returns the result of `cached`, or else of `load`, which runs once at a time per server.
    fn get<T>(
        &self,
        server: &Path,
        wait: &mut ClientWait<'_>,
        cached: impl Fn(&Cache) -> Option<T>,
        load: impl FnOnce(&mut ClientWait<'_>) -> io::Result<T>,
    ) -> io::Result<T> {
        loop {
            let mut cache = self.cache();
            if let Some(found) = cached(&cache) {
                return Ok(found);
            }
            let is_free = cache.busy.insert(server.to_path_buf());
            drop(cache);
            if is_free {
                let _turn = Turn(self, server);
                return load(wait);
            }
            wait.pause(TURN_INTERVAL)?;
        }
    }

    /// Returns the verifier of `role`: the cached one if it `is_usable`, or else that on `server`.
    pub(crate) fn verifier(
        &self,
        server: &Path,
        role: &[u8],
        is_usable: impl Fn(Option<&Verifier>) -> bool,
        wait: &mut ClientWait<'_>,
    ) -> io::Result<Option<Verifier>> {
        let cached =
            |cache: &Cache| cache.verifiers.get(role).filter(|it| is_usable(it.as_ref())).cloned();
        self.get(server, wait, cached, |wait| {
            // A WAL sender accepts no bound parameters. Base64 needs no quoting, and comparing
            // bytes works for names in any encoding.
            let sql = format!(
                "select rolpassword from pg_authid \
                 where namesend(rolname) = decode('{}', 'base64')",
                BASE64.encode(role)
            );
            let found = query(server, &sql, wait);
            let verifiers = &mut self.cache().verifiers;
            // After a failure, the next client is not offered channel binding on stale data.
            verifiers.remove(role);
            let verifier = Verifier::parse(&found?);
            if verifiers.len() >= ROLES_MAX {
                verifiers.clear();
            }
            verifiers.insert(role.to_vec(), verifier.clone());
            Ok(verifier)
        })
    }

    /// Returns the settings of `server`, or the last known ones if it does not answer. Only one
    /// client waits for them to be read again.
    pub(crate) fn settings(&self, server: &Path, wait: &mut ClientWait<'_>) -> ConnectionSettings {
        let last = || self.cache().settings.get(server).map(|it| it.0).unwrap_or_default();
        let cached = |cache: &Cache| {
            let found = cache.settings.get(server);
            let is_busy = cache.busy.contains(server);
            found.filter(|(_, expiry)| is_busy || expiry.left().is_ok()).map(|it| it.0)
        };
        let load = |wait: &mut ClientWait<'_>| {
            let expiry = Deadline::after(SETTINGS_REUSE);
            let found = query(server, SETTINGS_QUERY, wait);
            let settings = found.map_or_else(|_| last(), |row| ConnectionSettings::parse(&row));
            self.cache().settings.insert(server.to_path_buf(), (settings, expiry));
            Ok(settings)
        };
        self.get(server, wait, cached, load).unwrap_or_else(|_| last())
    }
}

/// Returns the single value that `sql` selects, or an empty string.
fn query(server: &Path, sql: &str, wait: &mut ClientWait<'_>) -> io::Result<String> {
    match run(server, "database", sql, wait) {
        // `max_wal_senders` may be used up.
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => {
            run(server, "false", sql, wait)
        }
        result => result,
    }
}

fn run(path: &Path, replication: &str, sql: &str, wait: &mut ClientWait<'_>) -> io::Result<String> {
    let options = session_options(path);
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
    let mut server = Stream::connect(path)?;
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

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::net::TcpListener;

    use super::*;

    #[test]
    fn the_settings_are_applied_to_a_socket() {
        let settings = ConnectionSettings::parse(
            "log_connections=receipt,authorization;tcp_keepalives_count=3;tcp_keepalives_idle=41;\
             tcp_keepalives_interval=7;tcp_user_timeout=9000",
        );
        assert!(settings.log_connections);
        let socket = OwnedFd::from(TcpListener::bind("127.0.0.1:0").unwrap());
        settings.apply(&socket);
        assert_eq!(sockopt::tcp_keepidle(&socket).unwrap().as_secs(), 41);
        assert_eq!(sockopt::tcp_keepintvl(&socket).unwrap().as_secs(), 7);
        assert_eq!(sockopt::tcp_keepcnt(&socket).unwrap(), 3);
        assert_eq!(sockopt::tcp_user_timeout(&socket).unwrap(), 9000);
        for row in ["", "log_connections=", "log_connections=OFF;tcp_keepalives_idle=0"] {
            assert_eq!(ConnectionSettings::parse(row), ConnectionSettings::default());
        }
    }
}
