//! The client endpoints of a database: a read-write endpoint that follows the primary, and a
//! read-only endpoint.
//!
//! A connection is proxied to the server that currently accepts connections. While there is none,
//! as during a failover, the connection waits instead of being refused. Read-only connections go to
//! the read replicas in round-robin order, or to the primary if there are none.
//!
//! The proxy terminates TLS and connects to the server's Unix socket, so the server sees every
//! client as a local connection from this process's user. The proxy therefore refuses any client
//! that the server would admit without authentication.
//!
//! A read-only client may set [`AT_LEAST`] to a WAL LSN in its connection `options`. It is then
//! routed to a server that has replayed the WAL up to that LSN.

use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{io, thread};

use rustix::net::sockopt;

use crate::access::AccessControl;
use crate::capacity::{Capacity, Permit};
use crate::catalog::Catalog;
use crate::certificate::ServerCertificate;
use crate::forwarder::Forwarder;
use crate::owner;
use crate::protocol::{Message, Refusal};
use crate::routing::Router;
use crate::startup::{Origin, Shared, Startup};
use crate::stream::Stream;

/// The connection setting with which a client names the minimum WAL LSN that it must see.
pub const AT_LEAST: &str = "quorate.at_least";

/// The listen backlog, which the kernel reduces to `net.core.somaxconn`.
pub(crate) const BACKLOG: i32 = 65_535;

/// The pause after a failed accept: the process may be out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(20);

/// Proxies connections from `listener` to the primary, whose socket is in one of `directories`. If
/// `readers` is given, prefers the read replicas in that directory. Declines TLS.
///
/// # Errors
/// Fails if a thread cannot be started.
pub fn start(
    listener: TcpListener,
    directories: Vec<PathBuf>,
    readers: Option<PathBuf>,
) -> io::Result<()> {
    Endpoint::new(directories, readers, None, AccessControl::default())?.serve_local(listener)
}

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

/// A client's share of the descriptors and, unless it is the owner, of the startup threads.
type Admission = Result<(Permit, Option<Permit>), Refusal>;

fn too_many_clients() -> Refusal {
    let why = "too many clients already: the proxy is out of file descriptors. Hint: raise the \
        hard limit of open files (`ulimit -Hn`) and restart Quorate";
    Refusal::new("53300", why)
}

impl Endpoint {
    /// Creates an endpoint for the servers that [`start`] describes. Raises this process's soft
    /// limit of open files.
    pub fn new(
        directories: Vec<PathBuf>,
        readers: Option<PathBuf>,
        certificate: Option<ServerCertificate>,
        access: AccessControl,
    ) -> io::Result<Self> {
        let router = Router::new(directories, readers);
        Self::with_capacity(router, certificate, access, Capacity::of_process())
    }

    fn with_capacity(
        router: Router,
        certificate: Option<ServerCertificate>,
        access: AccessControl,
        capacity: Capacity,
    ) -> io::Result<Self> {
        let (router, catalog, forwarder) =
            (Arc::new(router), Catalog::default(), Forwarder::start()?);
        let watched = Arc::clone(&router);
        thread::Builder::new().name("watch".into()).spawn(move || watched.watch())?;
        let shared = Shared { router, catalog, certificate, access, capacity, forwarder };
        Ok(Self { shared: Arc::new(shared), next: Arc::default() })
    }

    /// Accepts clients of this machine on a background thread. They may use TLS.
    pub fn serve_local(&self, listener: TcpListener) -> io::Result<()> {
        self.serve_tcp(listener, false)
    }

    /// Accepts clients of other machines on a background thread. They must use TLS.
    pub fn serve_remote(&self, listener: TcpListener) -> io::Result<()> {
        self.serve_tcp(listener, true)
    }

    /// Accepts the cluster's [`owner`] on a background thread.
    pub fn serve_owner(&self, listener: UnixListener, password_file: &Path) -> io::Result<()> {
        let file = Arc::from(password_file);
        self.accept_forever(move |endpoint| {
            listener.accept().map(|(client, _)| endpoint.admit_owner(client, &file))
        })
    }

    fn serve_tcp(&self, listener: TcpListener, is_remote: bool) -> io::Result<()> {
        rustix::net::listen(&listener, BACKLOG)?;
        self.accept_forever(move |endpoint| {
            listener.accept().map(|(client, address)| endpoint.admit(client, address, is_remote))
        })
    }

    fn accept_forever(
        &self,
        accept: impl Fn(&Self) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let endpoint = self.clone();
        let run = move || {
            loop {
                if accept(&endpoint).is_err() {
                    thread::sleep(ACCEPT_PAUSE);
                }
            }
        };
        thread::Builder::new().name("endpoint".into()).spawn(run).map(drop)
    }

    pub(crate) fn admit(&self, client: TcpStream, address: SocketAddr, is_remote: bool) {
        let address = SocketAddr::new(address.ip().to_canonical(), address.port());
        // These fail only if the client has already disconnected.
        let _ = client.set_nodelay(true);
        // Without keepalives, the session of a crashed machine would hold its locks forever.
        let _ = sockopt::set_socket_keepalive(&client, true);
        let Shared { capacity, access, .. } = &*self.shared;
        let (origin, starting) = if is_remote {
            (Origin::Remote(address), &capacity.starting_remote)
        } else {
            (Origin::Local(address), &capacity.starting_local)
        };
        let admission = || {
            if !access.admits(address.ip()) {
                let why = format!(
                    "connections from {} are not allowed. Hint: see `allow` and `deny` in \
                     database.toml",
                    address.ip()
                );
                return Err(Refusal::new("28000", why));
            }
            let permit = capacity.clients.acquire().ok_or_else(too_many_clients)?;
            let why = "too many clients are connecting at once. Hint: connect again";
            Ok((permit, Some(starting.acquire().ok_or_else(|| Refusal::new("53300", why))?)))
        };
        self.spawn(Stream::new(client), origin, admission());
    }

    fn admit_owner(&self, client: UnixStream, password_file: &Arc<Path>) {
        let Capacity { clients, owner: reserve, .. } = &self.shared.capacity;
        let admission = if owner::is_owner(&client) {
            let permit = clients.acquire().or_else(|| reserve.acquire());
            permit.map(|permit| (permit, None)).ok_or_else(too_many_clients)
        } else {
            let why = "only the user that runs the cluster may use this socket. Hint: use TCP";
            Err(Refusal::new("28000", why))
        };
        self.spawn(Stream::new(client), Origin::Owner(Arc::clone(password_file)), admission);
    }

    /// Runs a client's startup on a new thread. If none can be started, the client is disconnected.
    fn spawn(&self, client: Stream, origin: Origin, admission: Admission) {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let startup = Startup::new(Arc::clone(&self.shared), number, origin, client);
        let thread = thread::Builder::new().name("startup".into());
        let spawned = match admission {
            Ok((permit, starting)) => thread.spawn(move || {
                startup.serve(permit);
                drop(starting);
            }),
            Err(refusal) => {
                let Some(permit) = self.shared.capacity.refused.acquire() else {
                    // A new socket has room for the message, so this does not block.
                    return startup.fail(refusal.into());
                };
                thread.spawn(move || {
                    startup.refuse(refusal);
                    drop(permit);
                })
            }
        };
        if let Err(error) = spawned {
            tracing::warn!(%error, "cannot start a thread for a client");
        }
    }
}

#[cfg(test)]
mod tests;
