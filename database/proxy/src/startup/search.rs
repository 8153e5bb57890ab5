//! The wait for a server that takes a client, and the choice between a hand-off and a relay.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use quorate_decisions::handoff::is_fenced;
use quorate_postgres::ServerView;
use quorate_postgres::pause::{Hold, HoldStatus};

use super::{Opening, Origin, RESPONSE_TIMEOUT, Startup};
use crate::handoff::{self, Transfer};
use crate::protocol::{MESSAGE_BYTES_MAX, Message, Packet, Refusal, StartupError};
use crate::read_only;
use crate::routing::{Route, Router};
use crate::server_tls::{self, ServerTls};
use crate::stream::{ClientWait, Deadline, Stream};

/// How long a connection waits for a server.
const SERVER_WAIT: Duration = Duration::from_secs(60);

/// How long a client waits for the replica that it names, if the database may have been paused.
const RESUME_WAIT: Duration = Duration::from_secs(10);

/// How often a waiting connection polls for a server.
const SERVER_POLL: Duration = Duration::from_millis(20);

/// The SQLSTATE prefix of a server that is starting, recovering or shutting down (PostgreSQL
/// manual, appendix A).
const NOT_NOW: &[u8] = b"57P";

/// The SQLSTATE classes of a server that cannot read its files: system and internal errors.
const BROKEN: [&[u8]; 2] = [b"58", b"XX"];

/// How long such errors are hidden from clients. A server whose writer process was killed has
/// exited by then.
const BROKEN_MAX: Duration = Duration::from_secs(2);

/// The first version of PostgreSQL that supports direct TLS negotiation.
const DIRECT_TLS_SINCE: u32 = 17;

/// One client's search, which continues after its startup packet has been read.
pub(super) struct Search {
    deadline: Deadline,
    hold: Option<Arc<Hold>>,
}

/// How a search has ended.
pub(super) enum Found {
    /// This server has the client's socket.
    Owner(Route, Stream),
    /// This server has responded to the relayed startup message.
    Response(Route, Box<Response>),
    /// The endpoint has to read the startup message first.
    NeedsPacket,
}

/// A server that has responded to a client's startup message.
pub(super) struct Response {
    pub(super) server: Stream,
    /// The startup message that it has received.
    pub(super) packet: Packet,
    /// The messages before `request`.
    pub(super) preamble: Vec<u8>,
    /// An authentication request or an error.
    pub(super) request: Message,
    pub(super) tls: Option<ServerTls>,
}

impl Search {
    pub(super) fn new() -> Self {
        Self { deadline: Deadline::after(SERVER_WAIT), hold: None }
    }

    /// Updates the hold, and waits briefly for it. Returns whether the primary cannot pause.
    fn hold_primary(&mut self, router: &Router, primary: Option<&ServerView>) -> bool {
        let shared = primary.map_or(Ok(None), |primary| router.hold.share(primary));
        let is_reachable = shared.is_ok();
        self.hold = shared.ok().flatten();
        is_reachable
            && self.hold.as_ref().is_none_or(|it| it.wait(SERVER_POLL) == HoldStatus::Granted)
    }
}

impl Startup {
    /// Waits for a server that takes the client. One that exits or is shutting down is skipped.
    pub(super) fn find_server(
        &mut self,
        opening: &Opening,
        search: &mut Search,
    ) -> Result<Found, StartupError> {
        let packet = match opening {
            Opening::Packet(packet) => Some(packet),
            Opening::Encryption { .. } => None,
        };
        let lsn = packet.map(Packet::at_least).transpose()?.flatten();
        let router = Arc::clone(&self.shared.router);
        let name = packet.and_then(Packet::replica).filter(|_| router.is_read_only());
        let turn = packet.and_then(Packet::affinity);
        let turn = turn.unwrap_or_else(|| *self.turn.get_or_insert_with(|| router.take_turn()));
        let mut why = "no database server responded within 60 seconds. Hint: run `quorate pg \
            status` to see why"
            .to_string();
        while let Ok(left) = search.deadline.left() {
            let waited = search.deadline.elapsed();
            let primary = router.primary();
            let pause = primary.as_ref().and_then(|primary| primary.report.pause);
            let is_held = match packet {
                None if pause.is_some() => {
                    // A health check must not keep it running.
                    self.termination = "the database may pause";
                    return Ok(Found::NeedsPacket);
                }
                Some(packet) if packet.is_health_check() => {
                    pause.is_none_or(|state| !state.is_paused).ok_or_else(paused)?;
                    true
                }
                Some(_) | None => search.hold_primary(&router, primary.as_ref()),
            };
            let is_paused = || router.primary().is_some_and(|primary| primary.report.is_paused());
            let candidates = match &name {
                // The replicas of a paused primary start after it.
                Some(name) if pause.is_some() && waited < RESUME_WAIT => {
                    Vec::from_iter(router.named(name, waited).unwrap_or_default())
                }
                Some(name) => Vec::from_iter(
                    router.named(name, waited).map_err(|why| Refusal::new("57P03", why))?,
                ),
                None => router.candidates(turn, lsn, waited),
            };
            // A machine that returns learns of new rules just before it learns of the servers.
            if let Origin::Network(offer) = &self.origin
                && let Err(refusal) = self.shared.access.check(offer.client.ip())
            {
                return packet.map_or(Ok(Found::NeedsPacket), |_| Err(refusal.into()));
            }
            for route in candidates {
                let is_replica = route.is_replica;
                // A replica serves without a writer, but stops when the primary pauses.
                if !is_held && (!is_replica || is_paused()) {
                    continue;
                }
                let timeout = if is_replica { RESPONSE_TIMEOUT } else { left };
                match self.try_server(&route, opening, timeout) {
                    Ok(Found::Response(_, response)) if is_passing(&response.request, waited) => {}
                    Err(StartupError::Io(error))
                        if is_replica && error.kind() == ErrorKind::TimedOut =>
                    {
                        router.penalize(route);
                        // Other connections may have found more unresponsive replicas meanwhile.
                        break;
                    }
                    Err(StartupError::Io(_)) => self.client.check_open()?,
                    outcome => return outcome,
                }
            }
            if let Some(reason) = router.cut_off() {
                why = reason;
                break;
            }
            // A pending hold has been waited for already.
            let is_lost = |hold: &Arc<Hold>| hold.wait(Duration::ZERO) == HoldStatus::Lost;
            self.client.check_open()?;
            if is_held || search.hold.as_ref().is_none_or(is_lost) {
                ClientWait::new(&mut self.client, Deadline::after(SERVER_WAIT))
                    .pause(SERVER_POLL)?;
            }
        }
        // libpq hides an error that arrives before the startup packet.
        packet.map_or(Ok(Found::NeedsPacket), |_| Err(Refusal::new("57P03", why).into()))
    }

    /// Returns whether the server of `route` can be sent the client's socket.
    fn can_hand_over(&mut self, route: &Route, opening: &Opening) -> bool {
        let presented = &route.server.report.fingerprint;
        let Opening::Encryption { is_direct } = *opening else {
            return presented.is_some() && !self.shared.router.needs_write_guard(route);
        };
        let own = self.shared.certificate.current();
        self.termination = if presented.is_none() || *presented != own.certificate.fingerprint {
            "the server is in another region, or does not have this endpoint's certificate"
        } else if is_direct && route.server.report.major() < Some(DIRECT_TLS_SINCE) {
            "direct TLS negotiation needs PostgreSQL 17"
        } else {
            return true;
        };
        false
    }

    /// Offers the client to a server. Fails after the timeout, or if a new primary takes over.
    fn try_server(
        &mut self,
        route: &Route,
        opening: &Opening,
        timeout: Duration,
    ) -> Result<Found, StartupError> {
        let hands_over = self.client.is_peeking && self.can_hand_over(route, opening);
        if self.client.is_peeking && !hands_over {
            return Ok(Found::NeedsPacket);
        }
        let router = &self.shared.router;
        let is_superseded = &|| {
            router.primary().is_some_and(|last| is_fenced(route.server.epoch(), last.epoch()))
                || (!route.is_replica && router.cut_off().is_some())
        };
        let deadline = Deadline::after(timeout);
        let mut wait = ClientWait { client: &mut self.client, deadline, is_superseded };
        let transfer = if hands_over { Transfer::Socket } else { Transfer::Relay };
        let directory = &route.server.sockets;
        let mut server = match &self.origin {
            Origin::Network(offer) => handoff::offer(directory, offer, transfer, &mut wait)?,
            Origin::Owner(_) => Stream::connect(&quorate_postgres::socket(directory))?,
        };
        let (Transfer::Relay, Opening::Packet(packet)) = (transfer, opening) else {
            return Ok(Found::Owner(route.clone(), server));
        };
        let needs_tls = self.identity.is_some() && matches!(self.origin, Origin::Network(_));
        let tls = needs_tls.then(|| server_tls::start(&mut server, &mut wait)).transpose()?;
        let is_guarded = router.needs_write_guard(route);
        let packet = if is_guarded { read_only::restrict(packet) } else { packet.clone() };
        server.send(&packet.encode())?;
        let mut preamble = Vec::new();
        let mut request = wait.message(&mut server)?;
        while !matches!(request.kind, b'E' | b'R') {
            preamble.extend(request.encode());
            if preamble.len() > MESSAGE_BYTES_MAX {
                return Err(io::Error::from(ErrorKind::InvalidData).into());
            }
            request = wait.message(&mut server)?;
        }
        Ok(Found::Response(
            route.clone(),
            Box::new(Response { server, packet, preamble, request, tls }),
        ))
    }
}

/// Returns whether `response` is an error that another attempt is unlikely to get.
fn is_passing(response: &Message, waited: Duration) -> bool {
    let sqlstate = response.sqlstate();
    let is_broken = BROKEN.iter().any(|class| sqlstate.starts_with(class));
    sqlstate.starts_with(NOT_NOW) || (is_broken && waited < BROKEN_MAX)
}

/// Returns the answer to a health check during a pause. Unlike a refusal, it is not logged.
fn paused() -> StartupError {
    // `pg_isready` takes any error but 57P03 for a server that accepts connections.
    let why = "the database is paused, and health checks do not resume it";
    StartupError::Rejected(Message::report(b'E', "FATAL", "28000", why))
}
