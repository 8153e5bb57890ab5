//! What the server and the client share: the runtime, TLS and socket options.

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use hyper::header::{HeaderMap, HeaderValue};
use quorate_runtime::tls::{self, Credentials};
use quorate_wire::identity::Identity;
use rustix::net::sockopt;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, CommonState, ServerConfig};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::task::{self, JoinHandle};

use crate::{ApiError, ErrorCode};

/// The ALPN protocol of Quorate's own clients, which verify the server by its role.
const OWN_PROTOCOL: &[u8] = b"quorate";

/// The certificate with the machines' host names, for clients that verify those.
const HOST_CERTIFICATE: &str = "postgres.pem";

/// The header that marks a request from another machine on an operator's behalf. Its value is the
/// most milliseconds since the operator has sent it, or empty.
pub(crate) const FORWARDED: &str = "quorate-forwarded";

/// The header with which a client names itself.
pub(crate) const CLIENT: &str = "quorate-client";

/// The header with which machines state their [`PEER_VERSION`], in requests and responses.
pub(crate) const PEER_PROTOCOL: &str = "quorate-peer-protocol";

/// The version of the messages between machines. Version 1 had no such header.
pub const PEER_VERSION: &str = "3";

/// The most threads that carry connections.
const THREADS_MAX: usize = 4;

/// The silence before each keepalive probe.
const KEEPALIVE: Duration = Duration::from_secs(5);

/// How many unanswered probes close a connection.
const KEEPALIVE_PROBES: u32 = 4;

/// The most connections that have not authenticated. The oldest is closed for a new one.
const HANDSHAKES_MAX: usize = 256;

/// The pause after a failed accept: the process may be out of file descriptors.
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(20);

/// Stands for the addresses of a connection through a Unix socket.
pub(crate) const LOOPBACK: (IpAddr, IpAddr) =
    (IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V4(Ipv4Addr::LOCALHOST));

/// Returns the runtime that carries all API connections of this process.
pub(crate) fn runtime() -> io::Result<&'static Runtime> {
    static RUNTIME: OnceLock<io::Result<Runtime>> = OnceLock::new();
    let build = || {
        // The servers need the CPU too, and a busier thread relays more messages for each wakeup.
        let threads = (std::thread::available_parallelism()?.get() / 2).clamp(1, THREADS_MAX);
        Builder::new_multi_thread().worker_threads(threads).thread_name("api").enable_all().build()
    };
    RUNTIME.get_or_init(build).as_ref().map_err(|error| io::Error::other(error.to_string()))
}

/// Runs `handshake` for each connection to `listener`.
pub(crate) async fn accept<F>(listener: TcpListener, handshake: impl Fn(TcpStream) -> F)
where
    F: Future<Output = io::Result<()>> + Send + 'static,
{
    let mut handshakes: VecDeque<JoinHandle<_>> = VecDeque::new();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        handshakes.retain(|task| !task.is_finished());
        if handshakes.len() >= HANDSHAKES_MAX
            && let Some(oldest) = handshakes.pop_front()
        {
            oldest.abort();
        }
        handshakes.push_back(task::spawn(handshake(stream)));
        // Lets the handshakes advance, so that a burst does not reach the limit.
        task::yield_now().await;
    }
}

pub(crate) fn configure(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, KEEPALIVE)?;
    sockopt::set_tcp_keepintvl(stream, KEEPALIVE)?;
    Ok(sockopt::set_tcp_keepcnt(stream, KEEPALIVE_PROBES)?)
}

/// Returns the identity in the certificate of a connection's other side.
pub(crate) fn peer(connection: &CommonState) -> Option<Identity> {
    tls::named_in(connection.peer_certificates()?.first()?)
}

pub(crate) fn client_config(credentials: &Credentials) -> io::Result<Arc<ClientConfig>> {
    let mut config = ClientConfig::clone(&credentials.current()?.client());
    config.alpn_protocols = vec![OWN_PROTOCOL.to_vec()];
    Ok(Arc::new(config))
}

pub(crate) fn server_config(credentials: &Credentials) -> io::Result<Arc<ServerConfig>> {
    let mut config = ServerConfig::clone(&credentials.current()?.server());
    config.alpn_protocols = vec![OWN_PROTOCOL.to_vec(), b"http/1.1".to_vec()];
    let by_host = credentials.folder().join(HOST_CERTIFICATE);
    config.cert_resolver = Arc::new(Certificates { by_role: config.cert_resolver, by_host });
    Ok(Arc::new(config))
}

/// Chooses the certificate that a client can verify.
#[derive(Debug)]
struct Certificates {
    by_role: Arc<dyn ResolvesServerCert>,
    by_host: PathBuf,
}

impl Certificates {
    fn load_by_host(&self) -> Option<Arc<CertifiedKey>> {
        let text = quorate_runtime::user_file::read(&self.by_host).ok()?;
        let chain = CertificateDer::pem_slice_iter(text.as_bytes()).flatten().collect();
        let key = PrivateKeyDer::from_pem_slice(text.as_bytes()).ok()?;
        CertifiedKey::from_der(chain, key, &aws_lc_rs::default_provider()).ok().map(Arc::new)
    }
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let is_own = hello.alpn().is_some_and(|mut offered| offered.any(|it| it == OWN_PROTOCOL));
        let by_host = if is_own { None } else { self.load_by_host() };
        by_host.or_else(|| self.by_role.resolve(hello))
    }
}

/// Fails unless the `headers` of another machine have this version of the peer protocol.
pub(crate) fn check_peer_version(headers: &HeaderMap) -> Result<(), ApiError> {
    let found = headers.get(PEER_PROTOCOL).map_or(Ok("1"), HeaderValue::to_str).unwrap_or("?");
    if found == PEER_VERSION {
        return Ok(());
    }
    Err(ErrorCode::Unavailable.error(format!(
        "the machines run incompatible versions of Quorate, with the peer protocols {found:.8} \
         and {PEER_VERSION}. Hint: stop all machines, and start them with the same version"
    )))
}
