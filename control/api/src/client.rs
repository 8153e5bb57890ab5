//! A blocking client of one machine's API.

use std::error::Error;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{CONNECTION, CONTENT_TYPE, HOST, UPGRADE};
use hyper::upgrade::Upgraded;
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use quorate_plane::machine::DatabaseId;
use quorate_runtime::clock::{Clock, Timestamp, since_boot};
use quorate_runtime::hosts;
use quorate_runtime::tls::{Credentials, TlsError};
use quorate_wire::identity::{CertifiedRole, Identity};
use rustls::pki_types::ServerName;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::route::{Call, HISTORY, HISTORY_PATH, Route};
use crate::{ApiError, ErrorCode, transport, tunnel};

/// How long connecting and the TLS handshake may each take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The largest response. The restore points of a machine are below it.
const RESPONSE_BYTES_MAX: usize = 32 << 20;

/// The most connections that are kept for further requests.
const IDLE_MAX: usize = 4;

/// How long they are kept. After a change of address, a request on one would only time out.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// The local and the remote IP address of a connection. It cannot outlive a change of either.
pub type Path = (IpAddr, IpAddr);

/// A client of the API at one address. It keeps its connections for further requests.
#[derive(Debug)]
pub struct Client {
    server: Server,
    clock: Clock,
    idle: Mutex<Vec<Connection>>,
}

#[derive(Debug)]
enum Server {
    Tls(SocketAddr, Credentials),
    /// The name of an abstract socket.
    Local(String),
}

#[derive(Debug)]
struct Connection {
    sender: SendRequest<Full<Bytes>>,
    path: Path,
    /// When its last request ended.
    used: Timestamp,
}

impl Client {
    /// Returns a client of the server at `address`, which may stand for a host name.
    #[must_use]
    pub fn new(address: SocketAddr, credentials: Credentials) -> Self {
        Self::of(Server::Tls(address, credentials))
    }

    /// Returns a client of [`serve_locally`](crate::server::serve_locally).
    #[must_use]
    pub fn local(socket: &str) -> Self {
        Self::of(Server::Local(socket.into()))
    }

    fn of(server: Server) -> Self {
        Self { server, clock: Clock::start(), idle: Mutex::default() }
    }

    /// Sends a request, and waits up to `limit` for the response.
    pub fn call<T: DeserializeOwned>(
        &self,
        route: Route,
        call: &Call,
        limit: Duration,
    ) -> Result<T, ApiError> {
        self.call_with_path(route, call, limit).map(|(response, _)| response)
    }

    /// Like [`Self::call`], but also returns the addresses that the request used.
    pub fn call_with_path<T: DeserializeOwned>(
        &self,
        route: Route,
        call: &Call,
        limit: Duration,
    ) -> Result<(T, Path), ApiError> {
        let exchange = || -> io::Result<_> {
            loop {
                let is_recent = |it: &Connection| self.clock.now().since(it.used) < IDLE_TIMEOUT;
                let kept = self.idle.lock().pop().filter(is_recent);
                let is_new = kept.is_none();
                let mut connection = kept.map_or_else(|| self.connect(limit), Ok)?;
                let receive = async {
                    read(connection.send(&route.method(), route.path(), call).await?).await
                };
                match within(limit, receive)? {
                    Ok(response) => return Ok((response, connection)),
                    Err(error) if is_new => return Err(error),
                    // The server closes idle connections, and every request may be repeated.
                    Err(_) => {}
                }
            }
        };
        let (response, connection) = exchange().map_err(|error| {
            self.idle.lock().clear();
            self.unreachable(&error)
        })?;
        let (path, mut idle) = (connection.path, self.idle.lock());
        idle.truncate(IDLE_MAX - 1);
        idle.push(Connection { used: self.clock.now(), ..connection });
        drop(idle);
        let parsed = serde_json::from_slice(&response?).map_err(|error| {
            let hint = "use the same version of Quorate as the cluster";
            ErrorCode::Failed.error(format!("unexpected response: {error}. Hint: {hint}"))
        });
        Ok((parsed?, path))
    }

    /// Opens a stream to the PostgreSQL server that `call` selects.
    pub(crate) fn tunnel(&self, call: &Call) -> io::Result<(Upgraded, Path)> {
        let mut connection = self.connect(CONNECT_TIMEOUT)?;
        let upgrade = async {
            let route = if call.id == HISTORY { HISTORY_PATH } else { Route::PeerTunnel.path() };
            let response = connection.send(&Method::POST, route, call).await?;
            hyper::upgrade::on(response).await.map_err(io::Error::other)
        };
        Ok((within(CONNECT_TIMEOUT, upgrade)??, connection.path))
    }

    fn connect(&self, limit: Duration) -> io::Result<Connection> {
        let limit = limit.min(CONNECT_TIMEOUT);
        let (address, credentials) = match &self.server {
            Server::Tls(address, credentials) => (*address, credentials),
            Server::Local(name) => {
                return within(limit, async {
                    let stream = UnixStream::connect(format!("\0{name}")).await?;
                    self.handshake(stream, transport::LOOPBACK).await
                })?;
            }
        };
        let connector = TlsConnector::from(transport::client_config(credentials)?);
        let stream = hosts::connect(address, limit)?;
        stream.set_nonblocking(true)?;
        let path = (stream.local_addr()?.ip(), stream.peer_addr()?.ip());
        within(limit, async {
            let stream = TcpStream::from_std(stream)?;
            transport::configure(&stream)?;
            let stream = connector.connect(ServerName::from(path.1), stream).await?;
            let volume = credentials.volume();
            if transport::peer(stream.get_ref().1)
                != Some(Identity { volume, role: CertifiedRole::Writer })
            {
                let problem = format!("the server has no writer certificate of volume {volume}");
                return Err(io::Error::other(ErrorCode::Denied.error(problem)));
            }
            self.handshake(stream, path).await
        })?
    }

    async fn handshake(
        &self,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        path: Path,
    ) -> io::Result<Connection> {
        let (sender, connection) =
            http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        tokio::spawn(connection.with_upgrades());
        Ok(Connection { sender, path, used: self.clock.now() })
    }

    /// Describes a failed connection. A refused certificate is permanent, unlike other causes.
    fn unreachable(&self, error: &io::Error) -> ApiError {
        let sources = || std::iter::successors(error.source(), |&source| source.source());
        let mut wrappers =
            std::iter::once(error).chain(sources().filter_map(|source| source.downcast_ref()));
        let distrust =
            wrappers.find_map(|wrapper| wrapper.get_ref()?.downcast_ref().map(TlsError::of));
        let cause = sources().last().map_or_else(|| error.to_string(), ToString::to_string);
        let (code, cause) =
            match (distrust, error.get_ref().and_then(|own| own.downcast_ref::<ApiError>())) {
                (Some(distrust), _) => (ErrorCode::Denied, distrust.to_string()),
                (None, Some(own)) => (own.code, cause),
                (None, None) => (ErrorCode::Unavailable, cause),
            };
        match &self.server {
            Server::Tls(address, _) => code.error(format!("{}: {cause}", hosts::display(*address))),
            Server::Local(name) => code.error(format!("{name}: {cause}")),
        }
    }
}

impl Connection {
    async fn send(
        &mut self,
        method: &Method,
        route: &str,
        call: &Call,
    ) -> io::Result<Response<Incoming>> {
        let database = (call.database != DatabaseId::MAIN).then_some(&call.database);
        let parameters = database.map(|name| format!("database={name}")).into_iter();
        let parameters = parameters.chain(call.after.map(|step| format!("after={step}")));
        let query = parameters.reduce(|first, next| format!("{first}&{next}"));
        let query = query.map_or_default(|query| format!("?{query}"));
        let mut request = Request::builder()
            .method(method)
            .uri(route.replace("{id}", &call.id) + &query)
            .header(HOST, "quorate")
            .header(CONTENT_TYPE, "application/json");
        if call.is_forwarded {
            let age = call.sent_after.map(|time| since_boot().since(time).as_millis() + 1);
            let age = age.map(|age| age.to_string()).unwrap_or_default();
            request = request.header(transport::FORWARDED, age);
        }
        if let Some(client) = &call.client {
            request = request.header(transport::CLIENT, client);
        }
        if is_peer_path(route) {
            request = request.header(transport::PEER_PROTOCOL, transport::PEER_VERSION);
        }
        if [Route::PeerTunnel.path(), HISTORY_PATH].contains(&route) {
            request = request.header(CONNECTION, "upgrade").header(UPGRADE, tunnel::PROTOCOL);
        }
        self.sender.ready().await.map_err(io::Error::other)?;
        let request = request.body(call.body.clone().into()).map_err(io::Error::other)?;
        let response = self.sender.send_request(request).await.map_err(io::Error::other)?;
        if is_peer_path(route) && response.status().as_u16() < 400 {
            transport::check_peer_version(response.headers()).map_err(io::Error::other)?;
        }
        Ok(response)
    }
}

/// Returns the body of a successful response, or the server's error.
async fn read(response: Response<Incoming>) -> io::Result<Result<Bytes, ApiError>> {
    let status = response.status();
    let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX)
        .collect()
        .await
        .map_err(io::Error::other)?
        .to_bytes();
    if status.is_success() {
        return Ok(Ok(body));
    }
    let other = |_| ErrorCode::Failed.error(format!("the server responded with {status}"));
    Ok(Err(serde_json::from_slice(&body).unwrap_or_else(other)))
}

/// Runs `work` on this thread, for up to `limit`.
fn within<T>(limit: Duration, work: impl Future<Output = T>) -> io::Result<T> {
    let outcome = transport::runtime()?.block_on(async { timeout(limit, work).await });
    outcome.map_err(|_| io::Error::other(format!("no response within {limit:?}")))
}

fn is_peer_path(path: &str) -> bool {
    Route::ALL.iter().any(|route| route.path() == path && route.is_between_machines())
}
