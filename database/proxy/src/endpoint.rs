//! The client endpoints of a database: a read-write endpoint that follows the primary, and a
//! read-only endpoint.
//!
//! A connection is handed to the server that currently accepts connections. While there is none,
//! as during a failover, the connection waits instead of being refused. Read-only connections go to
//! the read replicas in round-robin order, or to the primary if there are none.
//!
//! The server sees the client's address, and whether it uses TLS, so `pg_hba.conf` decides as it
//! would without the endpoint.
//!
//! A read-only client may set [`AT_LEAST`] to a WAL LSN in its connection `options`. It is then
//! routed to a server that has replayed the WAL up to that LSN.

use std::net::{SocketAddr, TcpListener};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{io, thread};

use quorate_preload::message::Offer;
use rustix::net::sockopt;

use crate::access::AccessControl;
use crate::capacity::Capacity;
use crate::certificate::ServerCertificate;
use crate::forwarder::Forwarder;
use crate::lobby::{Arrival, Lobby};
use crate::owner;
use crate::protocol::{Message, Refusal};
use crate::routing::{EndpointKind, RouteSource, Router};
use crate::sessions::Sessions;
use crate::startup::{Origin, Shared, Startup};
use crate::stream::Stream;
use crate::verifiers::Verifiers;

/// The connection setting with which a client names the minimum WAL LSN that it must see.
pub const AT_LEAST: &str = "quorate.at_least";

/// The setting by which a read-only client names its replica.
pub const REPLICA: &str = "quorate.replica";

/// The listen backlog, which the kernel reduces to `net.core.somaxconn`.
const BACKLOG: i32 = 65_535;

/// How long a local client may take to send its startup packet, including the TLS handshake.
const LOCAL_PACKET_TIMEOUT: Duration = Duration::from_secs(60);

/// The same for a remote client.
const REMOTE_PACKET_TIMEOUT: Duration = Duration::from_secs(10);

/// Encodes a fatal `ErrorResponse` of the PostgreSQL protocol from a SQLSTATE and a message.
#[must_use]
pub fn rejection((state, why): (&str, &str)) -> Vec<u8> {
    Message::report(b'E', "FATAL", state, why).encode()
}

/// An endpoint, which may have several listeners.
#[derive(Clone, Debug)]
pub struct Endpoint {
    pub(crate) shared: Arc<Shared>,
    /// The number of the next client.
    next: Arc<AtomicU64>,
}

fn too_many_clients() -> Refusal {
    let why = "too many clients already: the proxy is out of file descriptors. Hint: raise the \
        hard limit of open files (`ulimit -Hn`) and restart Quorate";
    Refusal::new("53300", why)
}

impl Endpoint {
    /// Creates an endpoint for the servers of `source`. Raises this process's soft limit of open
    /// files.
    pub fn new(
        source: Arc<dyn RouteSource>,
        kind: EndpointKind,
        certificate: ServerCertificate,
        access: AccessControl,
    ) -> io::Result<Self> {
        let router = Router::new(source, kind);
        Self::with_capacity(router, certificate, access, Capacity::of_process())
    }

    fn with_capacity(
        router: Router,
        certificate: ServerCertificate,
        access: AccessControl,
        capacity: Capacity,
    ) -> io::Result<Self> {
        let router = Arc::new(router);
        let watched = Arc::clone(&router);
        thread::Builder::new().name("watch".into()).spawn(move || watched.watch())?;
        let shared = Shared {
            router,
            verifiers: Verifiers::default(),
            certificate,
            access,
            capacity,
            forwarder: Forwarder::start()?,
            sessions: Sessions::start()?,
        };
        Ok(Self { shared: Arc::new(shared), next: Arc::default() })
    }

    /// Accepts clients of this machine on a background thread.
    pub fn serve_local(&self, listener: TcpListener) -> io::Result<()> {
        self.serve_tcp(listener, false)
    }

    /// Accepts clients of other machines on a background thread. They have quotas of their own.
    pub fn serve_remote(&self, listener: TcpListener) -> io::Result<()> {
        self.serve_tcp(listener, true)
    }

    /// Accepts the cluster's [`owner`] on a background thread.
    pub fn serve_owner(&self, listener: UnixListener, password_file: &Path) -> io::Result<()> {
        listener.set_nonblocking(true)?;
        let (endpoint, file) = (self.clone(), Arc::from(password_file));
        Lobby::new(listener, &self.shared.capacity)?.spawn(move |listener| {
            listener.accept().map(|(client, _)| endpoint.admit_owner(client, &file))
        })
    }

    fn serve_tcp(&self, listener: TcpListener, is_remote: bool) -> io::Result<()> {
        let endpoint = self.clone();
        self.lobby(listener)?.spawn(move |listener| endpoint.accept(listener, is_remote))
    }

    pub(crate) fn lobby(&self, listener: TcpListener) -> io::Result<Lobby<TcpListener>> {
        rustix::net::listen(&listener, BACKLOG)?;
        listener.set_nonblocking(true)?;
        Lobby::new(listener, &self.shared.capacity)
    }

    pub(crate) fn accept(&self, listener: &TcpListener, is_remote: bool) -> io::Result<Arrival> {
        let (client, address) = listener.accept()?;
        let address = SocketAddr::new(address.ip().to_canonical(), address.port());
        // These fail only if the client has already disconnected.
        let _ = client.set_nodelay(true);
        // Without keepalives, the session of a crashed machine would hold its locks forever.
        let _ = sockopt::set_socket_keepalive(&client, true);
        let Shared { capacity, access, .. } = &*self.shared;
        let (starting, timeout) = if is_remote {
            (&capacity.starting_remote, REMOTE_PACKET_TIMEOUT)
        } else {
            (&capacity.starting_local, LOCAL_PACKET_TIMEOUT)
        };
        let admission = access
            .check(address.ip())
            .and_then(|()| capacity.clients.acquire().ok_or_else(too_many_clients));
        let origin = Origin::Network(Offer { client: address, endpoint: client.local_addr()? });
        let mut client = Stream::new(client);
        client.is_peeking = admission.is_ok();
        let startup = self.startup(client, origin);
        Ok(Arrival { startup, admission, starting: Some(Arc::clone(starting)), timeout })
    }

    fn admit_owner(&self, client: UnixStream, password_file: &Arc<Path>) -> Arrival {
        let Capacity { clients, owner: reserve, .. } = &self.shared.capacity;
        let admission = if owner::is_owner(&client) {
            clients.acquire().or_else(|| reserve.acquire()).ok_or_else(too_many_clients)
        } else {
            let why = "only the user that runs the cluster may use this socket. Hint: use TCP";
            Err(Refusal::new("28000", why))
        };
        let startup = self.startup(Stream::new(client), Origin::Owner(Arc::clone(password_file)));
        Arrival { startup, admission, starting: None, timeout: LOCAL_PACKET_TIMEOUT }
    }

    fn startup(&self, mut client: Stream, origin: Origin) -> Startup {
        // A client that does not read must not hold up the lobby's thread.
        client.may_block = false;
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        Startup::new(Arc::clone(&self.shared), number, origin, client)
    }

    /// Sets why this machine cannot lead clients to the primary, or that it can again. Meanwhile
    /// their sessions are closed and new ones are refused at once, so that they try their next
    /// host.
    pub fn set_cut_off(&self, reason: Option<&str>) {
        self.shared.router.set_cut_off(reason);
    }
}

#[cfg(test)]
mod tests;
