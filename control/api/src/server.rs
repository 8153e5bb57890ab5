//! The HTTPS server: it authenticates, authorizes and bounds each request, and passes it to a
//! [`Service`].

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{FromRequestParts, RawPathParams, Request};
use axum::http::header::{CONNECTION, CONTENT_TYPE, LOCATION, UPGRADE};
use axum::http::{StatusCode, request};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, on, post};
use axum::{Extension, Router};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::{Body as _, Incoming};
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use parking_lot::Mutex;
use quorate_plane::machine::DatabaseId;
use quorate_runtime::clock::{Timestamp, since_boot};
use quorate_runtime::env::real::random;
use quorate_runtime::tls::Credentials;
use quorate_wire::config::VolumeId;
use quorate_wire::identity::{CertifiedRole, Identity};
use rustix::process::geteuid;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::task;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use crate::client::Path;
use crate::route::{Call, HISTORY, HISTORY_PATH, Route};
use crate::tunnel::Destination;
use crate::{ApiError, ErrorCode, transport, tunnel};

/// How long a TLS handshake, the headers or the body of a request may each take.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(5);

/// The largest request line with its headers.
const HEADER_BYTES_MAX: usize = 16 << 10;

/// The longest ID of an operation.
const ID_BYTES_MAX: usize = 64;

/// The listen backlog, which the kernel reduces to `net.core.somaxconn`.
const BACKLOG: i32 = 4096;

/// The implementation of the routes.
pub trait Service: Send + Sync {
    /// Handles an authorized request. It may block. The server implements
    /// [`Route::AttachOperation`] and [`Route::PeerTunnel`].
    fn call(&self, route: Route, call: &Call) -> Result<Value, ApiError>;

    /// Returns where the tunnel that `call` requests ends. It must not block.
    fn tunnel(&self, _call: &Call) -> Result<Destination, ApiError> {
        Err(ErrorCode::NotFound.error("this cluster has no other machines"))
    }
}

/// Serves the API on `listener` in the background, until the process exits. `credentials` are the
/// writer's, and are reloaded when their files change.
pub fn serve(
    listener: std::net::TcpListener,
    credentials: Credentials,
    service: Arc<dyn Service>,
) -> io::Result<SocketAddr> {
    transport::server_config(&credentials)?;
    let (address, runtime) = (listener.local_addr()?, transport::runtime()?);
    rustix::net::listen(&listener, BACKLOG)?;
    listener.set_nonblocking(true)?;
    let _entered = runtime.enter();
    let router = router(credentials.volume(), &service)?;
    let handshake = move |stream| authenticate(stream, credentials.clone(), router.clone());
    runtime.spawn(transport::accept(TcpListener::from_std(listener)?, handshake));
    Ok(address)
}

/// Serves the API of a cluster without certificates to this process's user and to root. Returns the
/// name of its abstract socket.
pub fn serve_locally(volume: VolumeId, service: Arc<dyn Service>) -> io::Result<String> {
    let runtime = transport::runtime()?;
    let _entered = runtime.enter();
    // Another user could take a predictable name first.
    let name = format!("quorate-api-{:016x}", random()?);
    let listener = UnixListener::bind(format!("\0{name}"))?;
    let router = router(volume, &service)?;
    let operator = Identity { volume, role: CertifiedRole::Operator };
    runtime.spawn(async move {
        loop {
            let Ok((stream, _)) = listener.accept().await else {
                tokio::time::sleep(transport::ACCEPT_PAUSE).await;
                continue;
            };
            if stream.peer_cred().is_ok_and(|peer| [0, geteuid().as_raw()].contains(&peer.uid())) {
                respond(
                    stream,
                    (Some(operator), transport::LOOPBACK),
                    since_boot(),
                    router.clone(),
                );
            }
        }
    });
    Ok(name)
}

fn router(volume: VolumeId, service: &Arc<dyn Service>) -> io::Result<Router> {
    let mut router = Router::new();
    for &route in Route::ALL {
        let service = Arc::clone(service);
        let handler = move |Extension((peer, path)), request: Request| async move {
            authorize(route, volume, peer)?;
            if !route.is_between_machines() {
                return handle(route, service, request, path).await;
            }
            transport::check_peer_version(request.headers())?;
            let response = handle(route, service, request, path).await?;
            Ok(([(transport::PEER_PROTOCOL, transport::PEER_VERSION)], response).into_response())
        };
        let method = MethodFilter::try_from(route.method()).map_err(io::Error::other)?;
        router = router.route(route.path(), on(method, handler));
    }
    let keeper = Arc::clone(service);
    let history = move |Extension((peer, path)), request: Request| async move {
        // Writers archive to it, and an operator's clone reads it.
        authorize(Route::PeerTunnel, volume, peer).or(authorize(Route::Status, volume, peer))?;
        let call = Call { id: HISTORY.into(), ..Call::default() };
        connect(keeper.tunnel(&call)?, hyper::upgrade::on(request), path).await
    };
    router = router.route(HISTORY_PATH, post(history));
    let hint = "Hint: /v1/openapi.json lists the routes";
    let no_route = ErrorCode::NotFound.error(format!("there is no such route. {hint}"));
    let no_method = ErrorCode::MethodNotAllowed.error(format!("unsupported method. {hint}"));
    Ok(router.fallback(no_route).method_not_allowed_fallback(no_method))
}

/// Completes the TLS handshake, and then serves the connection.
async fn authenticate(stream: TcpStream, own: Credentials, router: Router) -> io::Result<()> {
    transport::configure(&stream)?;
    let path: Path =
        (stream.local_addr()?.ip().to_canonical(), stream.peer_addr()?.ip().to_canonical());
    let accepted = since_boot();
    let acceptor = TlsAcceptor::from(transport::server_config(&own)?);
    let stream = timeout(RECEIVE_TIMEOUT, acceptor.accept(stream)).await??;
    let peer = transport::peer(stream.get_ref().1);
    respond(stream, (peer, path), accepted, router);
    Ok(())
}

/// Serves a connection on a task of its own.
fn respond(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    (peer, path): (Option<Identity>, Path),
    accepted: Timestamp,
    router: Router,
) {
    // A request follows the client's part of the handshake, or the previous response. It may have
    // waited in this process for any time since.
    let turn = Arc::new(Mutex::new(accepted));
    let router = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert((peer, path));
        request.extensions_mut().insert::<Timestamp>(*turn.lock());
        let (response, turn) = (router.call(request), Arc::clone(&turn));
        async move { response.await.inspect(|_| *turn.lock() = since_boot()) }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(RECEIVE_TIMEOUT)
        .max_buf_size(HEADER_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service);
    task::spawn(connection.with_upgrades());
}

fn authorize(route: Route, volume: VolumeId, peer: Option<Identity>) -> Result<(), ApiError> {
    let role = route.role();
    if peer == Some(Identity { volume, role }) {
        return Ok(());
    }
    let found = peer.map_or_else(
        || "names no volume and role".into(),
        |peer| format!("is for the role {} of volume {}", peer.role, peer.volume),
    );
    Err(ErrorCode::Denied.error(format!(
        "permission denied: the certificate {found}. Hint: use {role}.pem of volume {volume}"
    )))
}

async fn handle(
    route: Route,
    service: Arc<dyn Service>,
    mut request: Request,
    path: Path,
) -> Result<Response, ApiError> {
    let upgrade = hyper::upgrade::on(&mut request);
    let (mut parts, body) = request.into_parts();
    let (database, after) = query(&parts)?;
    let call = Call {
        id: id(&mut parts).await?,
        database,
        after,
        is_forwarded: parts.headers.contains_key(transport::FORWARDED),
        client: header(&parts, transport::CLIENT)?.map(Into::into),
        sent_after: sent_after(&parts)?,
        body: read(body, route.body_bytes_max()).await?,
    };
    if route == Route::AttachOperation {
        return attach(service, call).await;
    }
    if route != Route::PeerTunnel {
        return Ok(json(StatusCode::OK, &dispatch(service, route, call).await?));
    }
    connect(service.tunnel(&call)?, upgrade, path).await
}

async fn connect(to: Destination, upgrade: OnUpgrade, path: Path) -> Result<Response, ApiError> {
    let Destination { socket, greeting, origin } = to;
    let connected = async {
        let mut server = UnixStream::connect(socket).await?;
        server.write_all(&greeting).await.map(|()| server)
    };
    let server = connected.await.map_err(|error| {
        ErrorCode::Unavailable.error(format!("cannot connect to the server: {error}"))
    })?;
    task::spawn(async move {
        if let Ok(client) = upgrade.await {
            tunnel::relay(TokioIo::new(client), server, path, origin).await;
        }
    });
    let headers = [(CONNECTION, "upgrade"), (UPGRADE, tunnel::PROTOCOL)];
    Ok((StatusCode::SWITCHING_PROTOCOLS, headers).into_response())
}

async fn dispatch(service: Arc<dyn Service>, route: Route, call: Call) -> Result<Value, ApiError> {
    let result = task::spawn_blocking(move || service.call(route, &call)).await;
    result.map_err(|error| ErrorCode::Failed.error(error))?
}

/// Cancels an operation when dropped, unless it has been emptied.
struct Attachment(Option<(Arc<dyn Service>, Call)>);

impl Drop for Attachment {
    fn drop(&mut self) {
        if let Some((service, call)) = self.0.take() {
            task::spawn_blocking(move || service.call(Route::CancelOperation, &call));
        }
    }
}

/// Waits for an operation. hyper drops this future when the client disconnects.
///
/// The connection of a suspended client stays open too. So a client shows that it attends by
/// following a redirection to the same route.
async fn attach(service: Arc<dyn Service>, call: Call) -> Result<Response, ApiError> {
    let call = Call { after: Some(u64::MAX), ..call };
    let mut attachment = Attachment(Some((Arc::clone(&service), call.clone())));
    let response = loop {
        match dispatch(Arc::clone(&service), Route::Operation, call.clone()).await {
            Ok(report) if report.get("awaits_client").is_some() => {
                let location = Route::AttachOperation.path().replace("{id}", &call.id);
                let redirection = json(StatusCode::TEMPORARY_REDIRECT, &report);
                break Ok(([(LOCATION, location)], redirection).into_response());
            }
            Ok(report) if report.get("state").is_some_and(|state| state == "running") => {}
            ended => break ended.map(|report| json(StatusCode::OK, &report)),
        }
    };
    attachment.0 = None;
    response
}

fn header<'a>(parts: &'a request::Parts, name: &str) -> Result<Option<&'a str>, ApiError> {
    let value = parts.headers.get(name).map(|value| value.to_str()).transpose();
    value.map_err(|_| ErrorCode::Invalid.error(format!("invalid header {name}: it must be ASCII")))
}

/// Returns a time before which the operator's client cannot have sent the request.
fn sent_after(parts: &request::Parts) -> Result<Option<Timestamp>, ApiError> {
    let age = header(parts, transport::FORWARDED)?.map_or(Some(0), |age| age.parse().ok());
    let age = age.map(|age| Timestamp::new(Duration::from_millis(age)));
    let turn = parts.extensions.get::<Timestamp>();
    Ok(turn.zip(age).map(|(turn, age)| Timestamp::new(turn.since(age))))
}

async fn id(parts: &mut request::Parts) -> Result<String, ApiError> {
    let invalid = || {
        let rule = format!("1 to {ID_BYTES_MAX} letters, digits, `-` and `_`");
        ErrorCode::Invalid.error(format!("invalid operation ID: it must consist of {rule}"))
    };
    let parameters = RawPathParams::from_request_parts(parts, &()).await.map_err(|_| invalid())?;
    let Some((_, id)) = parameters.iter().next() else { return Ok(String::new()) };
    if is_name(id) { Ok(id.into()) } else { Err(invalid()) }
}

fn is_name(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    (1..=ID_BYTES_MAX).contains(&text.len()) && text.bytes().all(is_allowed)
}

/// Returns the parameters `database` and `after`.
fn query(parts: &request::Parts) -> Result<(DatabaseId, Option<u64>), ApiError> {
    let rule = "invalid query: the only parameters are `database`, a name, and `after`, a number";
    let invalid = || ErrorCode::Invalid.error(rule);
    let (mut database, mut after) = Default::default();
    for parameter in parts.uri.query().into_iter().flat_map(|query| query.split('&')) {
        match parameter.split_once('=').ok_or_else(invalid)? {
            ("database", name) if is_name(name) => database = DatabaseId(name.to_owned().into()),
            ("after", step) => after = Some(step.parse().map_err(|_| invalid())?),
            _ => return Err(invalid()),
        }
    }
    Ok((database, after))
}

async fn read(body: Body, limit: usize) -> Result<Vec<u8>, ApiError> {
    let too_large = || {
        ErrorCode::TooLarge.error(format!("the request body exceeds the limit of {limit} bytes"))
    };
    if body.size_hint().lower() > limit as u64 {
        return Err(too_large());
    }
    match timeout(RECEIVE_TIMEOUT, Limited::new(body, limit).collect()).await {
        Ok(Ok(body)) => Ok(body.to_bytes().into()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => Err(too_large()),
        Ok(Err(error)) => Err(ErrorCode::Invalid.error(format!("invalid request body: {error}"))),
        Err(_) => Err(ErrorCode::Timeout
            .error(format!("the request body did not arrive within {RECEIVE_TIMEOUT:?}"))),
    }
}

fn json(status: StatusCode, value: &Value) -> Response {
    (status, [(CONTENT_TYPE, "application/json")], format!("{value}\n")).into_response()
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.code.status()).unwrap_or(StatusCode::BAD_REQUEST);
        json(status, &serde_json::json!(self))
    }
}
