//! A liveness probe for PostgreSQL servers, with a bounded wait and a bounded cost to the server.
//!
//! A local server runs a query. A probe from another machine has no password, so it sends a startup
//! message and stops at the challenge, which a client library cannot do.

use std::collections::HashMap;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use quorate_postgres::{PostgresError, ServerAddress, USER, internal_role};
use quorate_proxy::remote::SSL_REQUEST;
use quorate_proxy::server_tls::unverified_client;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_runtime::hosts;
use rustls::pki_types::ServerName;
use rustls::{ALL_VERSIONS, ClientConnection, StreamOwned};

/// A server that has not replied after this time is reported as unresponsive.
pub(crate) const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// How long an unanswered connection stays open. No second probe starts meanwhile, so a stalled
/// server does not lose a connection slot to every scrape. Longer than the minute for which the
/// proxy retries on behalf of a client.
const ABANDON_AFTER: Duration = Duration::from_secs(70);

/// How long a TCP connection may take to be established.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a reply is reused, however often callers ask.
const REUSE: Duration = Duration::from_secs(1);

/// How long an error reply is reused: the server logs each error that it sends.
const REUSE_ERROR: Duration = Duration::from_secs(5);

/// The largest message that is read. The expected ones have less than a kilobyte.
const MESSAGE_BYTES_MAX: usize = 64 << 10;

/// Version 3.0 of the frontend protocol.
const PROTOCOL: [u8; 4] = [0, 3, 0, 0];

/// Returns the fields of [`Vitals`], and the version. Quorate's own sessions do not count.
const QUERY: &str = "
    select position, extract(epoch from pg_postmaster_start_time())::bigint,
        (extract(epoch from clock_timestamp()) * 1000)::bigint,
        (select sum(pg_stat_get_db_xact_commit(oid) + pg_stat_get_db_xact_rollback(oid))
            from pg_database),
        sessions.*, current_setting('max_connections'),
        (select max(greatest(age(datfrozenxid), mxid_age(datminmxid))) from pg_database
            where datconnlimit <> -2),
        slots.*, split_part(current_setting('server_version'), ' ', 1)
    from pg_wal_lsn_diff(case when pg_is_in_recovery() then pg_last_wal_replay_lsn()
            else pg_current_wal_flush_lsn() end, '0/0') position,
        (select count(*), count(*) filter (where state = 'active'),
                count(*) filter (where wait_event_type = 'Lock'),
                greatest(extract(epoch from now() - min(xact_start))::bigint, 0)
            from pg_stat_get_activity(null)
            where backend_type = 'client backend' and pg_get_userbyid(usesysid) <> current_user
        ) sessions,
        lateral (select greatest(max(held), 0), count(*) filter (where not active
                and held > pg_size_bytes(current_setting('max_wal_size')))
            from (select active, position - pg_wal_lsn_diff(restart_lsn, '0/0') as held
                from pg_get_replication_slots()) each_slot
        ) slots";

/// A server to probe.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) enum Target {
    /// A server on this machine, which runs a query for Quorate's own role.
    Local {
        server: ServerAddress,
        /// The address at which clients reach the server, if that is to be checked too.
        proxy: Option<SocketAddr>,
    },
    /// The TLS listener of `quorate writer --postgres`. The probe has no password.
    Remote(SocketAddr),
}

/// What a server reports about itself.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct Vitals {
    /// The WAL position that a primary has flushed, or that a replica has replayed.
    pub(crate) wal_position: u64,
    /// When the server started, in seconds since the Unix epoch.
    pub(crate) start_time: u64,
    /// The server's clock, in Unix milliseconds.
    pub(crate) time_ms: u64,
    /// Commits and rollbacks in all databases, since the statistics were last reset.
    pub(crate) transactions: u64,
    /// Client sessions.
    pub(crate) connections: u64,
    /// Client sessions that are running a statement.
    pub(crate) active_connections: u64,
    /// Client sessions that are waiting for a lock.
    pub(crate) blocked_connections: u64,
    /// The age of the oldest transaction of a client, in seconds.
    pub(crate) transaction_seconds: u64,
    pub(crate) max_connections: u64,
    /// The age of the oldest transaction ID or multixact ID that is not frozen.
    pub(crate) transaction_id_age: u64,
    /// The most WAL that a replication slot holds.
    pub(crate) slot_bytes: u64,
    /// Slots without a consumer that hold more than `max_wal_size`.
    pub(crate) idle_slots: u64,
}

/// The outcome of a probe.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Reply {
    /// The server ran the query. It has this version.
    Vitals(Vitals, String),
    /// The server asked for a password.
    Challenge,
    /// The server sent an error with this SQLSTATE.
    Error(String),
    /// The listener declined the TLS request.
    NoTls,
    /// The connection failed, for this reason.
    Unreachable(String),
    /// Nothing came within [`REPLY_TIMEOUT`].
    Timeout,
}

/// Probes servers, with at most one connection in flight for each.
#[derive(Debug)]
pub(crate) struct Prober {
    clock: Clock,
    epoch: u64,
    probes: HashMap<Target, Probe>,
}

#[derive(Debug)]
struct Probe {
    started: Timestamp,
    receiver: Receiver<(Reply, Timestamp)>,
    /// The reply and its arrival time.
    finished: Option<(Reply, Timestamp)>,
}

impl Prober {
    pub(crate) fn new() -> Self {
        Self { clock: Clock::start(), epoch: 0, probes: HashMap::new() }
    }

    /// Probes all `targets` in parallel, and returns within [`REPLY_TIMEOUT`]. Probes of an earlier
    /// `epoch` of the volume are discarded: another server may be behind the same address now.
    pub(crate) fn probe(&mut self, targets: &[Target], epoch: u64) -> HashMap<Target, Reply> {
        let clock = self.clock;
        let is_same_epoch = std::mem::replace(&mut self.epoch, epoch) == epoch;
        self.probes.retain(|target, probe| {
            is_same_epoch && targets.contains(target) && !probe.is_stale(clock.now())
        });
        for target in targets {
            self.probes.entry(target.clone()).or_insert_with(|| Probe::start(target, clock));
        }
        let probes = self.probes.iter_mut();
        probes.map(|(target, probe)| (target.clone(), probe.wait(clock))).collect()
    }
}

impl Probe {
    fn start(target: &Target, clock: Clock) -> Self {
        let (sender, receiver) = mpsc::channel();
        let target = target.clone();
        // If no thread starts, the channel disconnects, which `receive` reports.
        let _ = thread::Builder::new().name("probe".into()).spawn(move || {
            let reply = match &target {
                Target::Local { server, proxy } => local(server, *proxy),
                Target::Remote(address) => remote(*address),
            };
            let reply = reply.unwrap_or_else(|error| {
                if matches!(error.kind(), ErrorKind::TimedOut | ErrorKind::WouldBlock) {
                    Reply::Timeout
                } else {
                    Reply::Unreachable(error.to_string())
                }
            });
            // The caller may have discarded this probe.
            let _ = sender.send((reply, clock.now()));
        });
        Self { started: clock.now(), receiver, finished: None }
    }

    fn receive(&mut self, timeout: Duration) -> Option<&(Reply, Timestamp)> {
        if self.finished.is_none() {
            self.finished = match self.receiver.recv_timeout(timeout) {
                Ok(finished) => Some(finished),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => {
                    Some((Reply::Unreachable("the probe could not run".into()), self.started))
                }
            };
        }
        self.finished.as_ref()
    }

    fn is_stale(&mut self, now: Timestamp) -> bool {
        self.receive(Duration::ZERO).is_some_and(|(reply, arrived)| {
            let reuse = if matches!(reply, Reply::Error(_)) { REUSE_ERROR } else { REUSE };
            now.since(*arrived) >= reuse
        })
    }

    fn wait(&mut self, clock: Clock) -> Reply {
        let left = REPLY_TIMEOUT.saturating_sub(clock.now().since(self.started));
        self.receive(left).map_or(Reply::Timeout, |(reply, _)| reply.clone())
    }
}

fn local(server: &ServerAddress, proxy: Option<SocketAddr>) -> io::Result<Reply> {
    let clock = Clock::start();
    let reply = match internal_role::probe(server, QUERY, &|| {
        clock.now() > Timestamp::new(ABANDON_AFTER)
    }) {
        Ok(row) => parse_row(&row).ok_or(ErrorKind::InvalidData)?,
        Err(PostgresError::Ended) => Reply::Timeout,
        Err(error) => match error.sqlstate() {
            Some(code) => Reply::Error(code.into()),
            None => Reply::Unreachable(error.to_string()),
        },
    };
    let Some(proxy) = proxy.filter(|_| matches!(reply, Reply::Vitals(..))) else {
        return Ok(reply);
    };
    // The endpoint closes such a connection itself, and logs nothing. It sends an error only if it
    // is overloaded.
    let mut stream = connect(proxy)?;
    stream.shutdown(Shutdown::Write)?;
    match stream.read(&mut [0])? {
        0 => Ok(reply),
        _ => Ok(error_reply(&read_body(&mut stream)?)),
    }
}

fn remote(address: SocketAddr) -> io::Result<Reply> {
    let stream = match request_tls(address)? {
        (b'S', stream) => stream,
        (b'N', _) => return Ok(Reply::NoTls),
        (b'E', mut stream) => return Ok(error_reply(&read_body(&mut stream)?)),
        _ => return Err(io::Error::other("the listener does not speak PostgreSQL's protocol")),
    };
    // The operator may have the certificate from any authority, and the probe sends no secret.
    let config = Arc::new(unverified_client(ALL_VERSIONS)?);
    let tls = ClientConnection::new(config, ServerName::IpAddress(address.ip().into()));
    let mut stream = StreamOwned::new(tls.map_err(io::Error::other)?, stream);
    let reply = start_session(&mut stream);
    // The server would log the end of the connection as an error.
    stream.conn.send_close_notify();
    let _ = stream.flush();
    reply
}

fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = hosts::connect(address, CONNECT_TIMEOUT)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(ABANDON_AFTER))?;
    Ok(stream)
}

/// Sends an `SSLRequest`, and returns the first byte of the response.
fn request_tls(address: SocketAddr) -> io::Result<(u8, TcpStream)> {
    let mut stream = connect(address)?;
    stream.write_all(&SSL_REQUEST)?;
    Ok((read_byte(&mut stream)?, stream))
}

/// Sends a startup message, and returns the first response. The server does not log a client that
/// disconnects at the password challenge.
fn start_session(stream: &mut (impl Read + Write)) -> io::Result<Reply> {
    let identity = format!("user\0{USER}\0database\0postgres\0application_name\0quorate probe\0\0");
    let length = u32::try_from(identity.len() + 8).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), &PROTOCOL, identity.as_bytes()].concat())?;
    stream.flush()?;
    match (read_byte(stream)?, read_body(stream)?) {
        (b'E', body) => Ok(error_reply(&body)),
        (b'R', _) => Ok(Reply::Challenge),
        _ => Err(ErrorKind::InvalidData.into()),
    }
}

fn read_byte(stream: &mut impl Read) -> io::Result<u8> {
    let mut byte = 0;
    stream.read_exact(std::slice::from_mut(&mut byte)).map_err(|error| {
        let is_closed = error.kind() == ErrorKind::UnexpectedEof;
        if is_closed { io::Error::other("the server closed the connection") } else { error }
    })?;
    Ok(byte)
}

/// Reads the rest of a message after its type byte.
fn read_body(stream: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let length = usize::try_from(u32::from_be_bytes(length)).ok();
    let length = length.and_then(|it| it.checked_sub(4)).filter(|it| *it <= MESSAGE_BYTES_MAX);
    let mut body = vec![0; length.ok_or(ErrorKind::InvalidData)?];
    stream.read_exact(&mut body)?;
    Ok(body)
}

/// Keeps only the SQLSTATE of an `ErrorResponse`: its text is translated, and may name user data.
fn error_reply(body: &[u8]) -> Reply {
    let code = body.split(|byte| *byte == 0).find_map(|field| field.strip_prefix(b"C"));
    Reply::Error(String::from_utf8_lossy(code.unwrap_or_default()).into_owned())
}

/// Parses the answer to [`QUERY`].
fn parse_row(row: &str) -> Option<Reply> {
    let mut columns = row.split('|');
    let mut next = || columns.next()?.parse().ok();
    let vitals = Vitals {
        wal_position: next()?,
        start_time: next()?,
        time_ms: next()?,
        transactions: next()?,
        connections: next()?,
        active_connections: next()?,
        blocked_connections: next()?,
        transaction_seconds: next()?,
        max_connections: next()?,
        transaction_id_age: next()?,
        slot_bytes: next()?,
        idle_slots: next()?,
    };
    Some(Reply::Vitals(vitals, columns.next()?.into()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::indexing_slicing)]

    use std::os::unix::net::UnixListener;

    use quorate_proxy::endpoint::rejection;

    use super::*;

    fn mock() -> (UnixListener, tempfile::TempDir, [Target; 1]) {
        let temporary = tempfile::tempdir().unwrap();
        let sockets = temporary.path().to_path_buf();
        let listener = UnixListener::bind(quorate_postgres::socket(&sockets)).unwrap();
        (
            listener,
            temporary,
            [Target::Local { server: ServerAddress::new(sockets, None), proxy: None }],
        )
    }

    /// A connection per scrape would use up the slots of a stalled server.
    #[test]
    fn a_silent_server_gets_one_connection_and_delays_one_caller() {
        let (listener, _sockets, targets) = mock();
        // Prometheus's default scrape timeout is 10 s.
        const { assert!(REPLY_TIMEOUT.as_secs() < 10) };
        let mut prober = Prober::new();
        // If each call waited, the connection would be abandoned and a second one opened.
        for _ in 0..2 * ABANDON_AFTER.as_secs() / REPLY_TIMEOUT.as_secs() {
            assert_eq!(prober.probe(&targets, 1)[&targets[0]], Reply::Timeout);
        }
        listener.set_nonblocking(true).unwrap();
        assert_eq!(listener.incoming().map_while(Result::ok).count(), 1);
    }

    #[test]
    fn a_listener_without_tls_is_not_reported_as_unreachable() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let server = thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            stream.read_exact(&mut [0; SSL_REQUEST.len()]).unwrap();
            stream.write_all(b"N").unwrap();
        });
        assert_eq!(remote(address).unwrap(), Reply::NoTls);
        server.join().unwrap();
    }

    /// The server logs every error that it sends.
    #[test]
    fn an_error_is_reused_until_the_epoch_changes() {
        let (listener, _sockets, targets) = mock();
        let responses = [rejection(("57P03", "shutting down")), b"R\0\0\0\0".to_vec()];
        let server = thread::spawn(move || {
            for response in responses {
                let (mut stream, _) = listener.accept().unwrap();
                read_body(&mut stream).unwrap();
                stream.write_all(&response).unwrap();
            }
        });
        let mut prober = Prober::new();
        for _ in 0..20 {
            assert_eq!(prober.probe(&targets, 1)[&targets[0]], Reply::Error("57P03".into()));
        }
        let malformed = prober.probe(&targets, 2);
        assert!(matches!(malformed[&targets[0]], Reply::Unreachable(_)), "{malformed:?}");
        server.join().unwrap();
    }
}
