//! A client's startup, from its first bytes until a server has it.
//!
//! The endpoint only peeks at those bytes, for as long as it may still hand the socket over. Where
//! it must see the startup packet of a TLS client, it terminates TLS and relays the session.

use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd, RawFd};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_postgres::ServerView;
use quorate_preload::message::Offer;
use rustls::ServerConnection;

use self::search::{Found, Response, Search};
use crate::Routes;
use crate::access::AccessControl;
use crate::authentication::{Binding, LOGIN_TIMEOUT, Login};
use crate::capacity::{Capacity, Permit};
use crate::certificate::{Identity, ServerCertificate};
use crate::forwarder::Forwarder;
use crate::protocol::{
    AUTHENTICATION_OK, CANCEL_REQUEST, GSSENC_REQUEST, Message, Packet, Refusal, SSL_REQUEST,
    StartupError,
};
use crate::refusal_log::{self, ClientRecord, text};
use crate::routing::{Registration, Route, Router};
use crate::sessions::Sessions;
use crate::stream::{self, Deadline, Stream};
use crate::verifiers::Verifiers;

mod search;

/// How long a read replica may take to respond before the next one is tried, and any server to
/// process a cancel request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// The first byte of a direct TLS negotiation, which clients support since PostgreSQL 17.
const TLS_HANDSHAKE: u8 = 22;

/// A client may ask for GSSAPI encryption and for TLS before its startup message.
const PACKETS_MAX: usize = 3;

/// What the listeners and the clients of an endpoint share.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) router: Arc<Router>,
    pub(crate) verifiers: Verifiers,
    pub(crate) certificate: ServerCertificate,
    pub(crate) access: AccessControl,
    pub(crate) capacity: Capacity,
    pub(crate) forwarder: Forwarder<(Registration, Permit)>,
    pub(crate) sessions: Sessions<(Registration, Permit)>,
}

/// Where a client has connected.
#[derive(Debug)]
pub(crate) enum Origin {
    /// Over TCP, with these addresses.
    Network(Offer),
    /// On the owner's socket, of a cluster with this password file.
    Owner(Arc<Path>),
}

/// What the endpoint knows of a client when it looks for a server.
#[derive(Debug)]
pub(crate) enum Opening {
    /// Its startup message, or a cancel request.
    Packet(Packet),
    /// It has asked for encryption, and has no answer yet.
    Encryption {
        /// Whether it has begun the TLS handshake without asking.
        is_direct: bool,
    },
}

/// A client that a server has.
enum Session {
    HandedOver(Stream, Registration),
    /// The client has logged in. The flag says whether its writes must be refused.
    Relayed(Stream, Registration, bool),
    /// It has only sent a cancel request.
    Finished,
}

/// A client in its startup.
pub(crate) struct Startup {
    shared: Arc<Shared>,
    number: u64,
    /// Its turn among the replicas, once it has needed a server.
    turn: Option<u64>,
    origin: Origin,
    client: Stream,
    /// The certificate of the client's TLS connection, if the endpoint has terminated that.
    identity: Option<Arc<Identity>>,
    /// Why it would do so.
    termination: &'static str,
    record: ClientRecord,
    /// The number of packets that have been read.
    packets: usize,
}

/// Returns whether a connection was just closed, which is not logged: health checks do that, and so
/// do clients that prompt for a password.
pub(crate) fn is_disconnect(error: &io::Error) -> bool {
    !matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::TimedOut)
}

impl Startup {
    pub(crate) fn new(shared: Arc<Shared>, number: u64, origin: Origin, client: Stream) -> Self {
        let address = match &origin {
            Origin::Network(offer) => offer.client.to_string(),
            Origin::Owner(_) => "[local]".into(),
        };
        let record = ClientRecord { address, endpoint: shared.router.name(), ..Default::default() };
        let termination = if shared.router.is_read_only() {
            "this is the reader endpoint"
        } else {
            "no primary was ready"
        };
        let (turn, identity) = (None, None);
        Self { shared, number, turn, origin, client, identity, termination, record, packets: 0 }
    }

    pub(crate) fn socket(&self) -> RawFd {
        self.client.socket.as_raw_fd()
    }

    /// Returns whether all that the client has sent is still in its socket.
    pub(crate) const fn is_peeking(&self) -> bool {
        self.client.is_peeking
    }

    /// Looks at what the client has sent, without waiting for more. Returns its opening once that
    /// is complete.
    pub(crate) fn open(&mut self) -> Result<Option<Opening>, StartupError> {
        if self.client.is_peeking {
            let mut bytes = self.client.peek()?;
            let opening = if bytes.first() == Some(&TLS_HANDSHAKE) {
                Opening::Encryption { is_direct: true }
            } else {
                match Packet::take(&mut bytes)? {
                    None => return Ok(None),
                    Some(Packet { code: SSL_REQUEST | GSSENC_REQUEST, .. }) => {
                        Opening::Encryption { is_direct: false }
                    }
                    Some(packet) => Opening::Packet(packet),
                }
            };
            // The choice of a replica depends on the startup packet.
            if matches!(opening, Opening::Packet(_)) || !self.shared.router.is_read_only() {
                return Ok(Some(opening));
            }
            self.client.is_peeking = false;
        }
        Ok(self.negotiate()?.map(Opening::Packet))
    }

    /// Runs the startup from the `opening` on. The client may take `timeout` to negotiate TLS.
    pub(crate) fn serve(mut self, opening: Opening, timeout: Duration, permit: Permit) {
        self.client.may_block = true;
        let session = match self.connect(opening, timeout) {
            Ok(session) => session,
            Err(error) => return self.fail(error),
        };
        let Self { shared, number, client, .. } = self;
        // A failure closes the connection.
        let _ = match session {
            Session::HandedOver(server, registration) => {
                shared.sessions.add(number, client, server, (registration, permit))
            }
            Session::Relayed(server, registration, is_guarded) => {
                shared.forwarder.add(number, client, server, is_guarded, (registration, permit))
            }
            Session::Finished => return client.close(),
        };
    }

    /// Sends `error` to the client, and closes the connection. A server logs its own errors.
    pub(crate) fn fail(mut self, error: StartupError) {
        let mut refuse = |Refusal { sqlstate, message }| {
            refusal_log::log(std::mem::take(&mut self.record), sqlstate, text(message.as_bytes()));
            Message::report(b'E', "FATAL", sqlstate, &message)
        };
        let message = match error {
            StartupError::Rejected(message) => message,
            StartupError::Refused(refusal) => refuse(refusal),
            StartupError::Io(error) if is_disconnect(&error) => return self.client.close(),
            StartupError::Io(error) => {
                refuse(Refusal::new("08P01", format!("cannot start the connection: {error}")))
            }
        };
        let _ = self.client.send(&message.encode());
        self.client.close();
    }

    /// Reads what the client has sent, without waiting for more. Answers requests for encryption,
    /// and returns the packet that follows them once it is complete.
    fn negotiate(&mut self) -> Result<Option<Packet>, StartupError> {
        self.client.fill();
        let is_first = self.packets == 0 && self.identity.is_none();
        if is_first && self.client.input.first() == Some(&TLS_HANDSHAKE) {
            self.start_tls()?;
        }
        while self.packets < PACKETS_MAX {
            let Some(packet) = Packet::take(&mut self.client.input)? else {
                self.client.check_open()?;
                return Ok(None);
            };
            self.packets += 1;
            match packet.code {
                SSL_REQUEST if self.identity.is_none() => {
                    if !self.client.input.is_empty() {
                        let why = "received unencrypted data after SSL request";
                        return Err(Refusal::new("08P01", why).into());
                    }
                    self.client.send(b"S")?;
                    self.start_tls()?;
                }
                SSL_REQUEST | GSSENC_REQUEST => self.client.send(b"N")?,
                _ => {
                    self.note(&packet);
                    return Ok(Some(packet));
                }
            }
        }
        Err(Refusal::new("08P01", "too many requests for encryption").into())
    }

    fn note(&mut self, packet: &Packet) {
        if packet.code != CANCEL_REQUEST {
            self.record.user = text(packet.user());
            self.record.database = text(packet.database());
        }
    }

    /// Stops peeking, and reads up to the client's startup message.
    fn read_packet(&mut self, timeout: Duration) -> Result<Packet, StartupError> {
        self.client.is_peeking = false;
        let deadline = Deadline::after(timeout);
        loop {
            if let Some(packet) = self.negotiate()? {
                return Ok(packet);
            }
            stream::wait([&mut self.client], deadline.left()?)?;
        }
    }

    fn start_tls(&mut self) -> io::Result<()> {
        let identity = self.identity.insert(self.shared.certificate.current());
        self.record.has_tls = true;
        let connection = ServerConnection::new(Arc::clone(&identity.config));
        self.client.start_tls(connection.map_err(io::Error::other)?.into())
    }

    /// Forwards a cancel request, without retries: a retry could cancel the client's next query.
    fn cancel(&self, packet: &Packet) {
        // Send it to every server. Only the right one knows the secret key, and it may no longer
        // accept new clients.
        let send = |server: ServerView| {
            let mut server = Stream::connect(&quorate_postgres::socket(&server.sockets)).ok()?;
            server.send(&packet.encode()).ok().map(|()| server)
        };
        let Routes { primary, replicas } = self.shared.router.routes();
        let servers = primary.into_iter().chain(replicas);
        let servers: Vec<Stream> = servers.filter_map(send).collect();
        let deadline = Deadline::after(RESPONSE_TIMEOUT);
        for mut server in servers {
            // The server closes the connection when it is done. A frozen server never does.
            let _ = server.read(deadline, Message::take);
        }
    }

    /// Finds a server for the client.
    fn connect(
        &mut self,
        mut opening: Opening,
        timeout: Duration,
    ) -> Result<Session, StartupError> {
        // It keeps the primary from pausing until the client is registered.
        let mut search = Search::new();
        loop {
            if let Opening::Packet(packet) = &opening {
                if packet.code == CANCEL_REQUEST {
                    self.cancel(packet);
                    return Ok(Session::Finished);
                }
                self.note(packet);
                packet.check()?;
            }
            let router = Arc::clone(&self.shared.router);
            let (number, socket) = (self.number, Arc::clone(&self.client.socket));
            let register = |route: &Route| router.register(number, route.clone(), socket);
            match self.find_server(&opening, &mut search)? {
                Found::NeedsPacket => opening = Opening::Packet(self.read_packet(timeout)?),
                Found::Owner(route, server) => {
                    return Ok(Session::HandedOver(server, register(&route)));
                }
                Found::Response(route, response) => {
                    let registration = register(&route);
                    let server = self.log_in(&route, *response)?;
                    return Ok(Session::Relayed(
                        server,
                        registration,
                        router.needs_write_guard(&route),
                    ));
                }
            }
        }
    }

    /// Relays the client's login, and returns the connection to the server.
    fn log_in(&mut self, route: &Route, response: Response) -> Result<Stream, StartupError> {
        let Response { server, packet, preamble, request, tls } = response;
        let password_file = match &self.origin {
            Origin::Owner(file) => Some(&**file),
            Origin::Network(_) => None,
        };
        if password_file.is_some() && request.data_of(AUTHENTICATION_OK).is_some() {
            let why = "the endpoint's Unix socket admits no client without a password, because the \
                server cannot see that client's user. Hint: use a password method in the `local` \
                lines of pg_hba.conf, or connect over TCP";
            return Err(Refusal::new("28000", why).into());
        }
        if tls.as_ref().is_some_and(|tls| tls.asks_for_certificate)
            && request.sqlstate() == b"28000"
        {
            let hint = format!(
                "If a rule requires a client certificate: none reaches the server here. The \
                 endpoint has terminated TLS, because {}.",
                self.termination
            );
            return Err(StartupError::Rejected(request.with_hint(&hint)));
        }
        let own = self.identity.as_ref().map(|identity| identity.binding.as_deref());
        let is_shared =
            own.flatten().is_some() && own == tls.as_ref().map(|it| it.binding.as_deref());
        let mut login = Login {
            client: &mut self.client,
            server,
            address: &route.server.address(),
            packet: &packet,
            verifiers: &self.shared.verifiers,
            binding: own.filter(|_| !is_shared).map_or(Binding::Server, Binding::Endpoint),
            password_file,
            deadline: Deadline::after(LOGIN_TIMEOUT),
            output: preamble,
        };
        let result = login.run(request);
        let flushed = login.flush();
        result?;
        flushed?;
        Ok(login.server)
    }
}
