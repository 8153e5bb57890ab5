//! The HTTP interface: the console, its JSON, `/metrics` and the health checks.
//!
//! It is read-only. Other machines need the [`StatusToken`] for all but the verdicts of the health
//! checks, and never get the text of statements. The serving process may also supervise a cluster,
//! so the number of connections, and with it of file descriptors, is bounded.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{future, thread};

use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::http::{Request, StatusCode, Uri};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::get;
use axum::{Router, middleware};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use machine::MachineSource;
use quorate_spec::locate::ClusterDir;
use quorate_spec::{Result, fault};
use quorate_volume::cluster_file::ClusterFile;
use sampler::{START_INTERVAL, Sampler};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;
use tokio::task::{self, JoinHandle};
use tokio::{runtime, time};

use crate::history::RETENTION;
use crate::metrics;
use crate::monitor::Monitor;
use crate::overview::OperationSummary;

mod access;
mod machine;
mod sampler;
mod statements;
mod token;

pub use machine::{MachineProbes, MachineSummary, MachineView};
pub use token::{StatusToken, TOKEN_FILE};

const PAGE: &str = include_str!("http/page.html");
const SCRIPT: &str = include_str!("http/console.js");
const STYLE: &str = include_str!("http/console.css");

/// The history in `/console.json` if the request names no window.
const WINDOW: Duration = Duration::from_secs(5 * 60);

/// The most open connections. Further ones wait in the listen queue.
const CONNECTIONS_MAX: usize = 80;

/// The most connections with incomplete request headers. The oldest is closed for a new one, so
/// idle clients cannot delay a health check.
const IDLE_MAX: usize = 64;

/// How long the request headers may take to arrive.
const HEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a connection may last, so that a client that never reads releases its slot.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(30);

/// The pause before the next `accept` when no slot or file descriptor is free.
const ACCEPT_RETRY: Duration = Duration::from_millis(20);

/// The largest request, including its headers.
const REQUEST_BYTES_MAX: usize = 16 << 10;

/// The page may load its script, style and data from its own origin, and nothing else.
const POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; \
    connect-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// The headers of every response.
const HEADERS: [(&str, &str); 3] = [
    ("content-security-policy", POLICY),
    ("cache-control", "no-store"),
    ("x-content-type-options", "nosniff"),
];

type SharedSampler = Arc<Mutex<Sampler>>;

/// Like [`serve`], for the cluster that this process supervises in `directory`. A `machine` of
/// `quorate serve` adds the routes `/ready` and `/serving`.
///
/// # Errors
/// Its thread cannot be started.
pub fn serve_supervised(
    listener: std::net::TcpListener,
    token: StatusToken,
    dir: &ClusterDir,
    machine: Option<MachineSource>,
    operations: impl Fn() -> Vec<OperationSummary> + Send + 'static,
    probes: MachineProbes,
) -> Result<SocketAddr> {
    let monitor = Monitor::local(dir);
    let dir = dir.clone();
    let locate = move || dir.file()?.ok_or_else(|| fault!(Stopped, "no cluster yet"));
    let mut sampler = Sampler::new(monitor, locate, machine);
    sampler.operations = Box::new(operations);
    listen(listener, token, sampler, probes)
}

/// Serves the status of the cluster that `locate` returns, on a background thread that runs until
/// the process exits. Returns the bound address.
///
/// # Errors
/// The address cannot be bound.
pub fn serve(
    address: SocketAddr,
    token: StatusToken,
    monitor: Monitor,
    locate: impl Fn() -> Result<ClusterFile> + Send + 'static,
) -> Result<SocketAddr> {
    listen(bind(address)?, token, Sampler::new(monitor, locate, None), MachineProbes::default())
}

/// Binds the `address` of a status page.
///
/// # Errors
/// The address is in use, or is not one of this machine.
pub fn bind(address: SocketAddr) -> Result<std::net::TcpListener> {
    std::net::TcpListener::bind(address).map_err(|error| {
        fault!(Conflict, "cannot serve the status page at {address}: {error}. Try another port")
    })
}

fn listen(
    listener: std::net::TcpListener,
    token: StatusToken,
    sampler: Sampler,
    MachineProbes { refusal, awaited }: MachineProbes,
) -> Result<SocketAddr> {
    let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
    listener.set_nonblocking(true)?;
    let listener = runtime.block_on(async { TcpListener::from_std(listener) })?;
    let address = listener.local_addr()?;
    let machine = sampler.machine.clone();
    let source = statements::Source::new(sampler.monitor.dir());
    let sampler = Arc::new(Mutex::new(sampler));
    runtime.spawn(sample(Arc::clone(&sampler)));
    let mut router = Router::new();
    let mut paths = String::from("/, /console.json, /health, /metrics, /queries.json");
    if let Some(machine) = machine {
        let view = Arc::clone(&machine);
        // Abandoned requests must not pile up threads behind a probe that hangs.
        let turn = Arc::new(Mutex::new(()));
        let serving = move || async move {
            let turn = turn.lock_owned().await;
            let problem = task::spawn_blocking(move || {
                let _turn = turn;
                view().problem.or_else(|| awaited())
            });
            ready(problem.await.unwrap_or_else(|error| Some(error.to_string())))
        };
        router = router.route("/ready", get(move || future::ready(ready(machine().problem))));
        router = router.route("/serving", get(serving));
        paths.push_str(", /ready, /serving");
    }
    let not_found = format!("Not found. The paths are {paths} and /status.json.\n");
    // A sample may wait for the fault that makes the machine refuse clients.
    let health = move |sampler| async move {
        match refusal() {
            Some(cause) => unavailable(format!("This machine refuses clients: {cause}.\n")),
            None => respond(sampler, health).await,
        }
    };
    let router = router
        .route("/", get(Html(PAGE)))
        .route("/console.css", get(([(CONTENT_TYPE, "text/css; charset=utf-8")], STYLE)))
        .route("/console.js", get(([(CONTENT_TYPE, "text/javascript; charset=utf-8")], SCRIPT)))
        .route("/console.json", get(console))
        .route("/health", get(health))
        .route("/metrics", get(|sampler| respond(sampler, metrics)))
        .route("/queries.json", get(move |uri| statements::respond(source, uri)))
        .route("/status.json", get(|sampler| respond(sampler, status)))
        .fallback((StatusCode::NOT_FOUND, not_found))
        .layer(middleware::from_fn_with_state(Arc::new(Mutex::new(token)), access::guard))
        .with_state(sampler);
    thread::Builder::new().name("http".into()).spawn(move || {
        runtime.block_on(accept(listener, router));
    })?;
    Ok(address)
}

/// Keeps the history and the events complete while no client asks.
async fn sample(sampler: SharedSampler) {
    let mut interval = START_INTERVAL;
    loop {
        time::sleep(interval).await;
        let mut sampler = Arc::clone(&sampler).lock_owned().await;
        // The panic hook has reported a poll that failed to finish.
        interval = task::spawn_blocking(move || sampler.sample()).await.unwrap_or(interval);
    }
}

/// Accepts connections within the limits, which `axum::serve` does not have.
async fn accept(listener: TcpListener, router: Router) {
    // In order of arrival, each with a flag that is set until its request has arrived.
    let mut connections: Vec<(JoinHandle<()>, Arc<AtomicBool>)> = Vec::new();
    loop {
        connections.retain(|(task, _)| !task.is_finished());
        let idle = || connections.iter().filter(|(_, is_idle)| is_idle.load(Ordering::Relaxed));
        if let Some((oldest, _)) = idle().next().filter(|_| idle().count() > IDLE_MAX) {
            oldest.abort();
        } else if connections.len() < CONNECTIONS_MAX
            && let Ok((stream, _)) = listener.accept().await
        {
            let is_idle = Arc::new(AtomicBool::new(true));
            let task = task::spawn(connection(stream, router.clone(), Arc::clone(&is_idle)));
            connections.push((task, is_idle));
        } else {
            time::sleep(ACCEPT_RETRY).await;
        }
        // Lets the connections read their requests, so that a burst does not count as idle.
        task::yield_now().await;
    }
}

/// Serves one request.
async fn connection(stream: TcpStream, router: Router, is_idle: Arc<AtomicBool>) {
    let Ok(peer) = stream.peer_addr() else { return };
    let router = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: Request<Incoming>| {
        is_idle.store(false, Ordering::Relaxed);
        request.extensions_mut().insert(peer.ip());
        let response = router.call(request);
        async move { Ok::<_, !>((HEADERS, response.await?).into_response()) }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(REQUEST_BYTES_MAX)
        .keep_alive(false)
        .half_close(true)
        .title_case_headers(true)
        .serve_connection(TokioIo::new(stream), service);
    // A failed connection concerns only its client.
    let _ = time::timeout(CONNECTION_TIMEOUT, connection).await;
}

/// Renders the current status, or returns 503 if there is none. Polling blocks, so it runs on
/// another thread.
async fn respond(
    State(sampler): State<SharedSampler>,
    render: impl FnOnce(&mut Sampler) -> Result<Response> + Send + 'static,
) -> Response {
    let mut sampler = sampler.lock_owned().await;
    let task = task::spawn_blocking(move || {
        render(&mut sampler).unwrap_or_else(|error| unavailable(format!("{error}\n")))
    });
    task.await.unwrap_or_else(|error| unavailable(format!("{error}\n")))
}

fn unavailable(text: String) -> Response {
    (StatusCode::SERVICE_UNAVAILABLE, text).into_response()
}

fn ready(problem: Option<String>) -> Response {
    match problem {
        Some(problem) => unavailable(format!("{problem}\n")),
        None => "This machine is ready.\n".into_response(),
    }
}

fn json(text: String) -> Response {
    ([(CONTENT_TYPE, "application/json")], text).into_response()
}

fn status(sampler: &mut Sampler) -> Result<Response> {
    Ok(json(serde_json::to_string(&*sampler.status()?)?))
}

async fn console(sampler: State<SharedSampler>, uri: Uri) -> Response {
    let mut parameters = uri.query().unwrap_or_default().split('&');
    let seconds = parameters.find_map(|it| it.strip_prefix("seconds="));
    let window = seconds.map_or(Some(WINDOW), |it| it.parse().ok().map(Duration::from_secs));
    let Some(window) = window.filter(|it| !it.is_zero() && *it <= RETENTION) else {
        let problem = format!("`seconds` must be a number from 1 to {}.\n", RETENTION.as_secs());
        return (StatusCode::BAD_REQUEST, problem).into_response();
    };
    respond(sampler, move |sampler| sampler.console(window).map(json)).await
}

fn metrics(sampler: &mut Sampler) -> Result<Response> {
    let status = sampler.status()?;
    let disks = sampler.disks.as_mut().map(|meter| meter.measure(&status.nodes));
    let text = metrics::text(status, sampler.certificates.clone(), disks.unwrap_or_default())?;
    Ok(([(CONTENT_TYPE, metrics::CONTENT_TYPE)], text).into_response())
}

/// Returns 200 if the volume accepts writes and its database, if it has one, serves clients.
/// Replicas do not count: the primary serves reads in their place.
fn health(sampler: &mut Sampler) -> Result<Response> {
    let status = sampler.status()?;
    let writer = &status.writer;
    let blocked = || status.region.as_ref()?.outage();
    let outage = status.postgres.as_ref().map(|database| database.outage().or_else(blocked));
    Ok(match (&writer.problem, outage) {
        (Some(problem), _) => unavailable(format!("No active writer: {problem}.\n")),
        _ if !writer.takes_writes => unavailable(format!("{}.\n", status.verdict.message)),
        (None, Some(Some(outage))) => unavailable(format!("{outage}.\n")),
        _ if status.postgres.as_ref().and_then(|it| it.pause).is_some_and(|it| it.is_paused) => {
            "The volume takes writes. PostgreSQL is paused.\n".into_response()
        }
        (None, Some(None)) => "The volume takes writes. PostgreSQL is up.\n".into_response(),
        (None, None) => "The volume takes writes.\n".into_response(),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::io::{Read, Write};
    use std::net::TcpStream;
    use std::sync::mpsc;

    use super::*;

    fn start(locate: impl Fn() -> Result<ClusterFile> + Send + 'static) -> SocketAddr {
        let token = StatusToken::in_directories([]);
        serve(([127, 0, 0, 1], 0).into(), token, Monitor::local(&ClusterDir::new("")), locate)
            .unwrap()
    }

    fn send(address: SocketAddr, request: &str) -> TcpStream {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(CONNECTION_TIMEOUT / 2)).unwrap();
        stream.write_all(request.as_bytes()).unwrap();
        stream
    }

    fn response(mut stream: TcpStream) -> String {
        let mut text = String::new();
        stream.read_to_string(&mut text).unwrap();
        text
    }

    #[test]
    fn requests_get_the_documented_status_codes_and_headers() {
        let address = start(|| Err("no cluster".into()));
        for (request, host, status) in [
            ("GET /", "localhost", 200),
            ("HEAD /?query", "localhost", 200),
            ("GET /", "other.example", 401),
            ("GET /elsewhere", "localhost", 404),
            ("POST /health", "localhost", 405),
            ("GET /health", "localhost", 503),
            ("GET /ready", "localhost", 404),
            ("GET /console.js", "localhost", 200),
            ("GET /console.json?seconds=3600", "localhost", 503),
            ("GET /console.json?seconds=3601", "localhost", 400),
            ("GET /console.json?seconds=soon", "localhost", 400),
            ("DELETE /console.json", "localhost", 405),
        ] {
            let text =
                response(send(address, &format!("{request} HTTP/1.1\r\nHost: {host}\r\n\r\n")));
            assert!(text.starts_with(&format!("HTTP/1.1 {status} ")), "{request}: {text}");
            assert!(text.contains(POLICY) && text.contains("Connection: close"), "{text}");
        }
    }

    #[test]
    fn without_the_token_a_remote_client_gets_only_verdicts() {
        let home = tempfile::tempdir().unwrap();
        let token = StatusToken::in_directories([home.path()]);
        let secret = std::fs::read_to_string(token.provide().unwrap()).unwrap();
        let machine =
            || MachineView { name: "db1".into(), problem: Some("db2".into()), machines: vec![] };
        let (address, probes) = (([127, 0, 0, 1], 0).into(), MachineProbes::default());
        let machine: Option<MachineSource> = Some(Arc::new(machine));
        let address = serve_supervised(
            bind(address).unwrap(),
            token,
            &ClusterDir::new(home.path()),
            machine,
            Vec::new,
            probes,
        )
        .unwrap();
        let get = |path: &str, header: &str| {
            let request = format!("GET {path} HTTP/1.1\r\nHost: db1:7400\r\n{header}\r\n");
            response(send(address, &request))
        };
        let right = format!("Authorization: Bearer {secret}\r\n");
        for header in ["", "Authorization: Bearer \r\n", &right.replace("\r", "0\r")] {
            for path in "/ /console.js /console.json /metrics /status.json /health/ /x".split(' ') {
                let text = get(path, header);
                assert!(text.starts_with("HTTP/1.1 401 "), "{path}: {text}");
                assert!(
                    text.contains("Www-Authenticate: Basic") && text.contains(POLICY),
                    "{text}"
                );
            }
            for path in ["/health", "/ready?details", "/serving"] {
                let text = get(path, header);
                assert!(text.starts_with("HTTP/1.1 503 "), "{path}: {text}");
                assert!(text.ends_with("\r\n\r\nService Unavailable\n"), "{path}: {text}");
            }
        }
        assert!(get("/", &right).starts_with("HTTP/1.1 200 "));
        assert!(get("/ready", &right).ends_with("\r\ndb2\n"));
    }

    #[test]
    fn incomplete_and_oversized_requests_are_closed() {
        let address = start(|| Err("no cluster".into()));
        assert_eq!(response(send(address, "GET /")), "");
        let oversized = format!("{:x<REQUEST_BYTES_MAX$}", "GET / HTTP/1.1\r\nPadding: ");
        assert!(response(send(address, &oversized)).starts_with("HTTP/1.1 431 "));
    }

    /// Clients must not use up the file descriptors that the supervisor needs.
    #[test]
    fn connections_above_the_limit_wait_in_the_listen_queue() {
        let (unblock, blocked) = mpsc::channel::<()>();
        let address = start(move || {
            let _ = blocked.recv();
            Err("no cluster".into())
        });
        let get = |path| send(address, &format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n"));
        let busy: Vec<_> = (0..CONNECTIONS_MAX).map(|_| get("/health")).collect();
        let page = get("/");
        page.set_read_timeout(Some(HEADER_TIMEOUT / 2)).unwrap();
        assert!(page.peek(&mut [0]).is_err(), "the page was served without a free slot");
        drop(unblock);
        page.set_read_timeout(Some(CONNECTION_TIMEOUT / 2)).unwrap();
        assert!(response(page).starts_with("HTTP/1.1 200 "));
        assert!(busy.into_iter().all(|it| response(it).starts_with("HTTP/1.1 503 ")));
    }

    /// A readiness probe must not time out because another machine is slow.
    #[test]
    fn readiness_is_reported_while_a_poll_is_blocked() {
        let ((entered, polling), (_unblock, blocked)) = (mpsc::channel(), mpsc::channel::<()>());
        let locate = move || {
            let _ = (entered.send(()), blocked.recv());
            Err("no cluster".into())
        };
        let is_first = AtomicBool::new(true);
        let machine = move || MachineView {
            name: "db1".into(),
            problem: is_first.swap(false, Ordering::Relaxed).then(|| "starting".into()),
            machines: Vec::new(),
        };
        let (address, monitor) = (([127, 0, 0, 1], 0).into(), Monitor::local(&ClusterDir::new("")));
        let sampler = Sampler::new(monitor, locate, Some(Arc::new(machine)));
        let token = StatusToken::in_directories([]);
        let address =
            listen(bind(address).unwrap(), token, sampler, MachineProbes::default()).unwrap();
        let get = |path| send(address, &format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n"));
        let _health = get("/health");
        polling.recv().unwrap();
        let text = response(get("/ready"));
        assert!(text.starts_with("HTTP/1.1 503 ") && text.ends_with("\r\nstarting\n"), "{text}");
        assert!(response(get("/ready")).starts_with("HTTP/1.1 200 "));
    }
}
