//! The inbound connections of a writer or reader process: handshakes, requests and limits. The
//! peers are clients and, for a writer, readers.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::id::{PgId, ReaderId};
use quorate_core::message::FromReader;
use quorate_runtime::clock::Timestamp;
use quorate_runtime::connection::Connection;
use quorate_runtime::env::{Environment, Stream, Token};
use quorate_wire::config::VolumeId;
use quorate_wire::wire::client::{ClientRequest, ClientWelcome};
use quorate_wire::wire::{self, Envelope, Frame, Hello, HelloRefusal, Role, Status};

use super::reply::Outbox;

/// The maximum number of clients. Each PostgreSQL read replica uses up to sixteen.
const CALLERS_MAX: usize = 256;

/// The maximum number of connections with a pending handshake. Above it, the oldest is closed, so
/// that such connections cannot lock out clients.
const HANDSHAKES_MAX: usize = 64;

/// The maximum number of in-flight requests per client. Above it, the connection is not read.
const REQUESTS_MAX: usize = 256;

/// Above this many unsent response bytes, the connection is not read.
const BACKLOG_BYTES_MAX: usize = 16 << 20;

/// The handshake timeout.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a client may leave its responses unread. An idle client may stay connected: TCP
/// keepalive detects a dead one.
const STUCK_MAX: Duration = Duration::from_secs(30);

/// How long a client may be idle before it is evicted to make room for another.
const IDLE_MAX: Duration = Duration::from_secs(5);

/// The maximum number of connections accepted per loop iteration.
const ACCEPTS_PER_TURN: usize = 16;

/// The maximum number of requests read from one client per loop iteration.
pub(crate) const REQUESTS_PER_TURN: usize = 64;

/// The role of the peer on an inbound connection.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum CallerRole {
    Client,
    Reader(ReaderId),
    Unknown,
}

/// The roles that may connect.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Admits {
    /// Clients of a reader process.
    Clients,
    /// Clients and readers of a writer process.
    ClientsAndReaders,
}

/// A client or a reader.
#[derive(Debug)]
struct InboundConnection<S> {
    connection: Connection<S>,
    role: CallerRole,
    since: Timestamp,
    /// The number of bytes transferred at the last check, and when it last changed or the send
    /// queue was last empty.
    moved: (u64, Timestamp),
    /// When it last had traffic or a request in flight.
    active: Timestamp,
    /// Requests without a reply.
    requests: usize,
}

impl<S: Stream> InboundConnection<S> {
    const fn is_greeted(&self) -> bool {
        !matches!(self.role, CallerRole::Unknown)
    }

    const fn new(connection: Connection<S>, now: Timestamp) -> Self {
        let moved = (0, now);
        Self { connection, role: CallerRole::Unknown, since: now, moved, active: now, requests: 0 }
    }

    fn is_paused(&self) -> bool {
        self.requests >= REQUESTS_MAX || self.connection.backlog() > BACKLOG_BYTES_MAX
    }

    /// Returns whether the connection has not timed out.
    fn is_alive(&mut self, now: Timestamp) -> bool {
        let moved = self.connection.moved();
        if moved != self.moved.0 || self.requests > 0 {
            self.active = now;
        }
        if moved != self.moved.0 || self.connection.backlog() == 0 {
            self.moved = (moved, now);
        }
        let is_late = !self.is_greeted() && now.since(self.since) >= HANDSHAKE_TIMEOUT;
        !is_late && now.since(self.moved.1) < STUCK_MAX
    }

    /// Returns when the connection will time out without further activity.
    fn deadline(&self) -> Option<Timestamp> {
        let greeting = (!self.is_greeted()).then(|| self.since.after(HANDSHAKE_TIMEOUT));
        let stuck = (self.connection.backlog() > 0).then(|| self.moved.1.after(STUCK_MAX));
        greeting.into_iter().chain(stuck).min()
    }

    fn send(&mut self, envelope: &Envelope, bytes: &[u8]) {
        if let Ok(frame) = wire::encode(envelope, &[bytes]) {
            self.connection.send(Arc::new(frame));
        }
    }
}

/// The optional listener and all inbound connections.
#[derive(Debug)]
pub(crate) struct InboundConnections<L, S> {
    admits: Admits,
    listener: Option<(Token, L)>,
    /// Whether a connection may be waiting to be accepted.
    is_accepting: bool,
    callers: BTreeMap<Token, InboundConnection<S>>,
    /// Connections that may be readable.
    busy: BTreeSet<Token>,
}

/// A message from an inbound connection.
#[derive(Debug)]
pub(crate) enum Asked {
    /// A message of a reader.
    OfReader(ReaderId, FromReader),
    /// A client's request with its payload.
    Request { request: ClientRequest, bytes: Vec<u8> },
}

impl<L, S: Stream> InboundConnections<L, S> {
    pub(crate) const fn new(admits: Admits) -> Self {
        Self {
            admits,
            listener: None,
            is_accepting: false,
            callers: BTreeMap::new(),
            busy: BTreeSet::new(),
        }
    }

    /// Listens for clients on `address`.
    pub(crate) fn listen<E>(&mut self, env: &mut E, address: SocketAddr) -> io::Result<()>
    where
        E: Environment<Listener = L, Stream = S>,
    {
        self.listener = Some(env.listen(address)?);
        Ok(())
    }

    /// Records a readiness event, if it concerns the listener or a client.
    pub(crate) fn ready(&mut self, token: Token, readable: bool, writable: bool) {
        if self.listener.as_ref().is_some_and(|(listener, _)| *listener == token) {
            self.is_accepting = true;
        }
        if let Some(caller) = self.callers.get_mut(&token) {
            caller.connection.ready(readable, writable);
            self.busy.insert(token);
        }
    }

    /// Accepts pending connections, and closes those that have timed out.
    pub(crate) fn accept<E>(&mut self, env: &mut E)
    where
        E: Environment<Listener = L, Stream = S>,
    {
        let now = env.now();
        self.callers.retain(|_, caller| caller.is_alive(now));
        for _ in 0..ACCEPTS_PER_TURN {
            let Some((_, listener)) = self.listener.as_mut().filter(|_| self.is_accepting) else {
                return;
            };
            let (token, stream) = match env.accept(listener) {
                Ok(accepted) => accepted,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.is_accepting = false;
                    return;
                }
                // The error concerns one client, which will retry. Others may be waiting.
                Err(_) => continue,
            };
            let strangers = self.callers.iter().filter(|(_, caller)| !caller.is_greeted());
            let strangers: Vec<Token> = strangers.map(|(token, _)| *token).collect();
            if strangers.len() >= HANDSHAKES_MAX
                && let Some(oldest) = strangers.first()
            {
                self.hang_up(*oldest);
            }
            self.callers.insert(token, InboundConnection::new(Connection::called(stream), now));
        }
    }

    /// Closes the connection that has been idle longest, so that idle clients cannot lock out
    /// others. Returns `false` if none has been idle long enough.
    fn make_room(&mut self, now: Timestamp) -> bool {
        let is_idle = |token: &Token, caller: &InboundConnection<S>| {
            let is_quiet = caller.requests == 0 && caller.connection.backlog() == 0;
            caller.is_greeted()
                && is_quiet
                && !self.busy.contains(token)
                && now.since(caller.active) >= IDLE_MAX
        };
        let idle = self.callers.iter().filter(|(token, caller)| is_idle(token, caller));
        let longest = idle.min_by_key(|(_, caller)| caller.active).map(|(token, _)| *token);
        let Some(token) = longest else { return false };
        self.hang_up(token);
        true
    }

    /// Returns the connections that may be readable and are not paused.
    pub(crate) fn busy(&mut self) -> Vec<Token> {
        let callers = &self.callers;
        self.busy.retain(|token| callers.contains_key(token));
        let may_ask = |token: &&Token| callers.get(token).is_some_and(|caller| !caller.is_paused());
        self.busy.iter().filter(may_ask).copied().collect()
    }

    /// Returns a client's next request, or `None` if it has none or is paused. A handshake is
    /// answered with `welcome`. An observer is refused, and then receives the record of its
    /// group's `members`.
    pub(crate) fn next(
        &mut self,
        token: Token,
        volume: VolumeId,
        welcome: Result<ClientWelcome, HelloRefusal>,
        members: &BTreeMap<PgId, Status>,
        now: Timestamp,
    ) -> Option<Asked> {
        loop {
            let caller = self.callers.get_mut(&token).filter(|caller| !caller.is_paused())?;
            match caller.connection.receive() {
                Ok(None) => {
                    self.busy.remove(&token);
                    return None;
                }
                Ok(Some(Frame {
                    envelope: Envelope::FromClient(request), payload: bytes, ..
                })) if caller.role == CallerRole::Client => {
                    caller.requests = caller.requests.saturating_add(1);
                    return Some(Asked::Request { request, bytes });
                }
                Ok(Some(Frame { envelope, .. }))
                    if let CallerRole::Reader(reader) = caller.role =>
                {
                    match envelope {
                        Envelope::FromReader(message) => {
                            return Some(Asked::OfReader(reader, message));
                        }
                        // A heartbeat. The status that readers receive every second answers it.
                        Envelope::StatusRequest => {}
                        Envelope::Hello(_)
                        | Envelope::Refused(_)
                        | Envelope::Scrub(_)
                        | Envelope::Seats(_)
                        | Envelope::Status(_)
                        | Envelope::ToSegment(_)
                        | Envelope::ToWriter(_)
                        | Envelope::Welcome(_)
                        | Envelope::ClientWelcome(_)
                        | Envelope::FromClient(_)
                        | Envelope::ToClient(_)
                        | Envelope::ToReader(_) => self.hang_up(token),
                    }
                }
                Ok(Some(Frame { envelope: Envelope::Hello(hello), .. }))
                    if !caller.is_greeted() =>
                {
                    self.greet(token, &hello, volume, welcome, members, now);
                }
                Ok(Some(_)) => self.hang_up(token),
                Err(error) => {
                    if let Some(refusal) = error.refusal() {
                        caller.send(&Envelope::Refused(refusal), &[]);
                    }
                    self.hang_up(token);
                }
            }
        }
    }

    fn greet(
        &mut self,
        token: Token,
        hello: &Hello,
        volume: VolumeId,
        welcome: Result<ClientWelcome, HelloRefusal>,
        members: &BTreeMap<PgId, Status>,
        now: Timestamp,
    ) {
        let greeted = self.callers.values().filter(|caller| caller.is_greeted()).count();
        let role = match hello.role {
            _ if hello.volume != volume => Err(HelloRefusal::WrongVolume { volume }),
            _ if greeted >= CALLERS_MAX && !self.make_room(now) => Err(HelloRefusal::Full),
            Role::Client => Ok(CallerRole::Client),
            Role::Reader { reader } if self.admits == Admits::ClientsAndReaders => {
                // Close the reader's previous connection, if it is still open.
                self.hang_up_on(reader);
                Ok(CallerRole::Reader(reader))
            }
            Role::Observer | Role::Reader { .. } | Role::Segment { .. } | Role::Writer { .. } => {
                Err(HelloRefusal::NoSegment)
            }
        };
        let Some(caller) = self.callers.get_mut(&token) else { return };
        match role.and_then(|role| Ok((role, welcome?))) {
            Ok((role, welcome)) => {
                caller.role = role;
                caller.connection.greeted();
                caller.send(&Envelope::ClientWelcome(welcome), &[]);
            }
            Err(refusal) => {
                caller.send(&Envelope::Refused(refusal), &[]);
                if let (Role::Observer, HelloRefusal::NoSegment, Some(status)) =
                    (hello.role, refusal, members.get(&hello.group))
                {
                    caller.send(&Envelope::Status(*status), &[]);
                }
                self.hang_up(token);
            }
        }
    }

    /// Queues a frame for a reader, if it is connected and there is room.
    pub(crate) fn send_reader(&mut self, reader: ReaderId, frame: &Arc<Vec<u8>>) {
        let is_it = |caller: &&mut InboundConnection<S>| caller.role == CallerRole::Reader(reader);
        if let Some(caller) = self.callers.values_mut().find(is_it)
            && caller.connection.backlog() <= BACKLOG_BYTES_MAX
        {
            caller.connection.send(Arc::clone(frame));
        }
    }

    /// Ends the connection of a reader, if it has one.
    pub(crate) fn hang_up_on(&mut self, reader: ReaderId) {
        let is_it = |caller: &InboundConnection<S>| caller.role == CallerRole::Reader(reader);
        let tokens = self.callers.iter().filter(|(_, caller)| is_it(caller));
        let tokens: Vec<Token> = tokens.map(|(token, _)| *token).collect();
        tokens.into_iter().for_each(|token| self.hang_up(token));
    }

    /// Returns whether a caller is still connected.
    pub(crate) fn is_connected(&self, token: Token) -> bool {
        self.callers.contains_key(&token)
    }

    /// Ends a connection, if there still is one.
    pub(crate) fn hang_up(&mut self, token: Token) {
        if let Some(mut caller) = self.callers.remove(&token) {
            let _ = caller.connection.flush();
        }
        self.busy.remove(&token);
    }

    /// Queues the replies and flushes all connections. Replies for closed connections are dropped.
    pub(crate) fn deliver(&mut self, outbox: &mut Outbox) {
        for (token, reply, bytes) in outbox.replies.drain(..) {
            if let Some(caller) = self.callers.get_mut(&token) {
                caller.requests = caller.requests.saturating_sub(1);
                caller.send(&Envelope::ToClient(reply), &bytes);
            }
        }
        let failed: Vec<Token> = self
            .callers
            .iter_mut()
            .filter_map(|(token, caller)| caller.connection.flush().err().map(|_| *token))
            .collect();
        failed.into_iter().for_each(|token| self.hang_up(token));
    }

    /// Returns whether every answer has been written.
    pub(crate) fn is_flushed(&self) -> bool {
        self.callers.values().all(|caller| caller.connection.backlog() == 0)
    }

    pub(crate) fn len(&self) -> usize {
        self.callers.len()
    }

    /// Returns the next timer deadline, if any. It is `now` if a connection is ready to be served.
    pub(crate) fn deadline(&self, now: Timestamp, may_ask: bool) -> Option<Timestamp> {
        let waits = |token: &Token| self.callers.get(token).is_some_and(|who| !who.is_paused());
        if self.is_accepting || (may_ask && self.busy.iter().any(waits)) {
            return Some(now);
        }
        self.callers.values().filter_map(InboundConnection::deadline).min()
    }
}
