//! A client's startup: TLS, the startup packet, the wait for a server, and the login.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, RawFd};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_postgres::pause::{self, Hold, HoldStatus};
use quorate_postgres::state::is_importing;

use crate::access::AccessControl;
use crate::authentication::{LOGIN_TIMEOUT, LOOKUP_TIMEOUT, Login, is_scram};
use crate::capacity::{Capacity, Permit};
use crate::catalog::Catalog;
use crate::certificate::{Identity, ServerCertificate};
use crate::connection_log::{self, ClientRecord, Outcome, text};
use crate::forwarder::Forwarder;
use crate::protocol::{
    AUTHENTICATION_OK, CANCEL_REQUEST, GSSENC_REQUEST, MESSAGE_BYTES_MAX, Message, Packet, Refusal,
    SSL_REQUEST, StartupError,
};
use crate::read_only;
use crate::routing::{Registration, Route, Router};
use crate::stream::{self, ClientWait, Deadline, Stream};

/// How long a connection waits for a server.
const SERVER_WAIT: Duration = Duration::from_secs(60);

/// How often a waiting connection polls for a server.
const SERVER_POLL: Duration = Duration::from_millis(20);

/// How long a read replica may take to respond before the next one is tried, and any server to
/// process a cancel request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// How long the lookup of a server's settings may delay a client.
const SETTINGS_TIMEOUT: Duration = Duration::from_secs(1);

/// The SQLSTATE prefix of a server that is starting, recovering or shutting down (PostgreSQL
/// manual, appendix A).
const NOT_NOW: &[u8] = b"57P";

/// The SQLSTATE classes of a server that cannot read its files: system and internal errors.
const BROKEN: [&[u8]; 2] = [b"58", b"XX"];

/// How long such errors are hidden from clients. A server whose writer process was killed has
/// exited by then.
const BROKEN_MAX: Duration = Duration::from_secs(2);

/// The first byte of a direct TLS negotiation, which clients support since PostgreSQL 17.
const TLS_HANDSHAKE: u8 = 22;

/// A client may ask for GSSAPI encryption and for TLS before its startup message.
const PACKETS_MAX: usize = 3;

/// What the listeners and the clients of an endpoint share.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) router: Arc<Router>,
    pub(crate) catalog: Catalog,
    pub(crate) certificate: Option<ServerCertificate>,
    pub(crate) access: AccessControl,
    pub(crate) capacity: Capacity,
    pub(crate) forwarder: Forwarder<(Registration, Permit)>,
}

/// Where a client has connected.
#[derive(Debug)]
pub(crate) enum Origin {
    /// On the loopback address, from this address. TLS is optional.
    Local(SocketAddr),
    /// On an address for other machines, from this address. TLS is required.
    Remote(SocketAddr),
    /// On the owner's socket, of a cluster with this password file.
    Owner(Arc<Path>),
}

/// A server that has responded to a client's startup message.
struct Response {
    server: Stream,
    /// The startup message that it has received.
    packet: Packet,
    /// The messages before `request`.
    preamble: Vec<u8>,
    /// An authentication request or an error.
    request: Message,
    /// Whether the client is offered channel binding.
    can_bind: bool,
}

/// A connection to a server that is ready for queries.
struct Session {
    server: Stream,
    registration: Registration,
    /// Whether the server would accept writes that the endpoint must refuse.
    is_guarded: bool,
}

/// A client in its startup.
pub(crate) struct Startup {
    shared: Arc<Shared>,
    number: u64,
    origin: Origin,
    client: Stream,
    /// The certificate of the client's TLS connection.
    identity: Option<Arc<Identity>>,
    record: ClientRecord,
    /// The number of packets that it has sent.
    packets: usize,
}

/// Returns whether a connection was just closed, which is not logged: health checks do that, and so
/// do clients that prompt for a password.
pub(crate) fn is_disconnect(error: &io::Error) -> bool {
    !matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::TimedOut)
}

/// Updates a client's `hold`, and waits briefly for it. Returns whether the primary cannot pause.
fn hold_primary(router: &Router, hold: &mut Option<Arc<Hold>>) -> bool {
    let shared = router.primary().map_or(Ok(None), |primary| router.hold.share(&primary));
    let is_reachable = shared.is_ok();
    *hold = shared.ok().flatten();
    is_reachable && hold.as_ref().is_none_or(|it| it.wait(SERVER_POLL) == HoldStatus::Granted)
}

impl Startup {
    pub(crate) fn new(shared: Arc<Shared>, number: u64, origin: Origin, client: Stream) -> Self {
        let address = match &origin {
            Origin::Local(address) | Origin::Remote(address) => address.to_string(),
            Origin::Owner(_) => "[local]".into(),
        };
        let record = ClientRecord { address, endpoint: shared.router.name(), ..Default::default() };
        Self { shared, number, origin, client, identity: None, record, packets: 0 }
    }

    pub(crate) fn socket(&self) -> RawFd {
        self.client.socket.as_raw_fd()
    }

    /// Runs the startup from the `packet` on, and hands the connection to the forwarder.
    pub(crate) fn serve(mut self, packet: &Packet, permit: Permit) {
        self.client.may_block = true;
        let is_remote = matches!(self.origin, Origin::Remote(_));
        let connected = match packet.code {
            // Clients before PostgreSQL 17 always send this without TLS.
            CANCEL_REQUEST => return self.cancel(packet),
            _ if is_remote && self.identity.is_none() => {
                let why = "remote connections require TLS: use sslmode=require or \
                    sslmode=verify-full";
                Err(Refusal::new("28000", why).into())
            }
            _ => self.connect(packet),
        };
        match connected {
            Ok(Session { server, registration, is_guarded }) => {
                let (forwarder, held) = (&self.shared.forwarder, (registration, permit));
                // A failure closes the connection.
                let _ = forwarder.add(self.number, self.client, server, is_guarded, held);
            }
            Err(error) => self.fail(error),
        }
    }

    /// Logs `error`, sends it to the client, and closes the connection.
    pub(crate) fn fail(mut self, error: StartupError) {
        let (by, message) = match error {
            StartupError::Rejected(message) => ("server", message),
            StartupError::Refused(Refusal { sqlstate, message }) => {
                ("proxy", Message::report(b'E', "FATAL", sqlstate, &message))
            }
            StartupError::Io(error) if is_disconnect(&error) => return self.client.close(),
            StartupError::Io(error) => {
                let message = format!("cannot start the connection: {error}");
                ("proxy", Message::report(b'E', "FATAL", "08P01", &message))
            }
        };
        let (sqlstate, reason) = (text(message.sqlstate()), text(message.error_field(b'M')));
        connection_log::log(self.record, Outcome::Refused { by, sqlstate, reason });
        let _ = self.client.send(&message.encode());
        self.client.close();
    }

    /// Reads what the client has sent, without waiting for more. Answers requests for encryption,
    /// and returns the packet that follows them once it is complete.
    pub(crate) fn negotiate(&mut self) -> Result<Option<Packet>, StartupError> {
        let certificate = self.shared.certificate.clone();
        self.client.fill();
        let is_first = self.packets == 0 && self.identity.is_none();
        let is_direct = is_first && self.client.input.first() == Some(&TLS_HANDSHAKE);
        if let Some(certificate) = certificate.as_ref().filter(|_| is_direct) {
            self.start_tls(certificate)?;
        }
        while self.packets < PACKETS_MAX {
            let Some(packet) = Packet::take(&mut self.client.input)? else {
                self.client.check_open()?;
                return Ok(None);
            };
            self.packets += 1;
            match (packet.code, &certificate) {
                (SSL_REQUEST, Some(certificate)) if self.identity.is_none() => {
                    if !self.client.input.is_empty() {
                        let why = "received unencrypted data after SSL request";
                        return Err(Refusal::new("08P01", why).into());
                    }
                    self.client.send(b"S")?;
                    self.start_tls(certificate)?;
                }
                (SSL_REQUEST | GSSENC_REQUEST, _) => self.client.send(b"N")?,
                (CANCEL_REQUEST, _) => return Ok(Some(packet)),
                _ => {
                    self.record.user = text(packet.user());
                    self.record.database = text(packet.database());
                    return Ok(Some(packet));
                }
            }
        }
        Err(Refusal::new("08P01", "too many requests for encryption").into())
    }

    fn start_tls(&mut self, certificate: &ServerCertificate) -> io::Result<()> {
        let identity = self.identity.insert(certificate.current());
        self.record.has_tls = true;
        self.client.start_tls(Arc::clone(&identity.config))
    }

    /// Forwards a cancel request, without retries: a retry could cancel the client's next query.
    fn cancel(self, packet: &Packet) {
        // Send it to every server. Only the right one knows the secret key, and it may no longer
        // accept new clients.
        let send = |(_, directory): Route| {
            let mut server = Stream::connect(&directory).ok()?;
            server.send(&packet.encode()).ok().map(|()| server)
        };
        let router = &self.shared.router;
        let servers = router.primary().into_iter().chain(router.replicas());
        let servers: Vec<Stream> = servers.filter_map(send).collect();
        let deadline = Deadline::after(RESPONSE_TIMEOUT);
        for mut server in servers {
            // The server closes the connection when it is done. A frozen server never does.
            let _ = server.read(deadline, Message::take);
        }
        self.client.close();
    }

    /// Finds a server and logs in.
    fn connect(&mut self, packet: &Packet) -> Result<Session, StartupError> {
        packet.check()?;
        // It keeps the primary from pausing until the client is registered.
        let mut hold = None;
        let (route, Response { server, packet, preamble, request, can_bind }) =
            self.find_server(packet, &mut hold)?;
        if request.data_of(AUTHENTICATION_OK).is_some() {
            let why = "connections without a password are not allowed through the proxy. Hint: all \
                proxied clients match the `local` lines of pg_hba.conf, so use a method other than \
                trust or peer there";
            return Err(Refusal::new("28000", why).into());
        }
        let Shared { router, catalog, .. } = &*self.shared;
        let socket = Arc::clone(&self.client.socket);
        let registration = router.register(self.number, route.clone(), socket);
        let password_file = match &self.origin {
            Origin::Owner(file) => Some(&**file),
            Origin::Local(_) | Origin::Remote(_) => None,
        };
        let mut login = Login {
            client: &mut self.client,
            server,
            directory: &route.1,
            packet: &packet,
            catalog,
            binding: self
                .identity
                .as_ref()
                .filter(|_| can_bind)
                .and_then(|it| it.binding.as_deref()),
            password_file,
            deadline: Deadline::after(LOGIN_TIMEOUT),
            output: preamble,
        };
        let result = login.run(request);
        if let (Ok(backend_pid), None) = (&result, password_file) {
            let mut wait = ClientWait::new(login.client, Deadline::after(SETTINGS_TIMEOUT));
            let settings = catalog.settings(&route.1, &mut wait);
            settings.apply(&login.client.socket);
            if settings.log_connections {
                let outcome = Outcome::Authorized { backend_pid: *backend_pid };
                connection_log::log(self.record.clone(), outcome);
            }
        }
        let flushed = login.flush();
        result?;
        flushed?;
        let is_guarded = router.needs_write_guard(&route);
        Ok(Session { server: login.server, registration, is_guarded })
    }

    /// Waits for a server that responds to `packet`. One that exits or is shutting down is skipped.
    fn find_server(
        &mut self,
        packet: &Packet,
        hold: &mut Option<Arc<Hold>>,
    ) -> Result<(Route, Response), StartupError> {
        let (lsn, deadline) = (packet.at_least()?, Deadline::after(SERVER_WAIT));
        let router = Arc::clone(&self.shared.router);
        while let Ok(left) = deadline.left() {
            let waited = deadline.elapsed();
            let is_paused = || router.primary().is_some_and(|(_, it)| pause::is_paused(&it));
            let is_held = if !packet.is_health_check() {
                hold_primary(&router, hold)
            } else if is_paused() {
                // `pg_isready` takes any error but 57P03 for a server that accepts connections.
                let why = "the database is paused, and health checks do not resume it";
                self.client.send(&Message::report(b'E', "FATAL", "28000", why).encode())?;
                // Unlike a refusal, this is not logged.
                return Err(io::Error::from(ErrorKind::ConnectionAborted).into());
            } else {
                true
            };
            for route in router.candidates(self.number, lsn, waited) {
                let is_replica = router.is_replica(&route);
                // A replica serves without a writer, but stops when the primary pauses.
                if !is_held && (!is_replica || is_paused()) {
                    continue;
                }
                let timeout = if is_replica { RESPONSE_TIMEOUT } else { left };
                match self.try_server(&route, packet, timeout) {
                    Ok(response) => {
                        let sqlstate = response.request.sqlstate();
                        let is_broken = BROKEN.iter().any(|class| sqlstate.starts_with(class));
                        if !(sqlstate.starts_with(NOT_NOW) || (is_broken && waited < BROKEN_MAX)) {
                            return Ok((route, response));
                        }
                    }
                    Err(error) if is_replica && error.kind() == ErrorKind::TimedOut => {
                        router.penalize(route);
                        // Other connections may have found more unresponsive replicas meanwhile.
                        break;
                    }
                    Err(_) => self.client.check_open()?,
                }
            }
            if let Some(reason) = router.cut_off() {
                return Err(Refusal::new("57P03", &reason).into());
            }
            // A pending hold has been waited for already.
            let is_pending = !is_held
                && hold.as_ref().is_some_and(|it| it.wait(Duration::ZERO) != HoldStatus::Lost);
            self.client.check_open()?;
            if !is_pending {
                ClientWait::new(&mut self.client, Deadline::after(SERVER_WAIT))
                    .pause(SERVER_POLL)?;
            }
        }
        let why = "no database server responded within 60 seconds. Hint: run `quorate pg status` \
            to see why";
        Err(Refusal::new("57P03", why).into())
    }

    /// Sends `packet` to a server. Fails if the timeout expires or a new primary takes over first.
    fn try_server(
        &mut self,
        route @ (state, directory): &Route,
        packet: &Packet,
        timeout: Duration,
    ) -> io::Result<Response> {
        let Shared { router, catalog, .. } = &*self.shared;
        let is_superseded = &|| {
            router.primary().is_some_and(|(last, _)| last.epoch > state.epoch)
                || (!router.is_replica(route) && router.cut_off().is_some())
        };
        let deadline = Deadline::after(timeout);
        let mut wait = ClientWait { client: &mut self.client, deadline, is_superseded };
        let mut server = Stream::connect(directory)?;
        let is_guarded = router.needs_write_guard(route);
        let packet = if is_guarded { read_only::restrict(packet) } else { packet.clone() };
        server.send(&packet.encode())?;
        let mut preamble = Vec::new();
        let mut request = wait.message(&mut server)?;
        while !matches!(request.kind, b'E' | b'R') {
            preamble.extend(request.encode());
            if preamble.len() > MESSAGE_BYTES_MAX {
                return Err(ErrorKind::InvalidData.into());
            }
            request = wait.message(&mut server)?;
        }
        let mut can_bind = false;
        if is_scram(&request) && self.identity.as_ref().is_some_and(|it| it.binding.is_some()) {
            wait.deadline = Deadline::after(LOOKUP_TIMEOUT);
            // An import replaces the roles, and its server cannot answer a later lookup.
            let may_cache = !is_importing(directory);
            can_bind = catalog.verifier(directory, packet.user(), |_| may_cache, &mut wait).is_ok();
            if !can_bind {
                // If the server has failed meanwhile, the client can still go to the next one.
                let has_failed = stream::wait([&mut server], Duration::ZERO)?;
                if has_failed || is_superseded() {
                    return Err(ErrorKind::ConnectionAborted.into());
                }
            }
        }
        Ok(Response { server, packet, preamble, request, can_bind })
    }
}
