//! Who may read the status: a client on this machine, or one that has the token.

use std::net::IpAddr;
use std::sync::Arc;

use axum::Extension;
use axum::extract::{Request, State};
use axum::http::header::{AUTHORIZATION, HOST, WWW_AUTHENTICATE};
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use base64::prelude::{BASE64_STANDARD, Engine};
use tokio::sync::Mutex;
use tokio::task;

use super::token::StatusToken;

/// The routes whose status code anyone may learn.
const PROBES: [&str; 3] = ["/health", "/ready", "/serving"];

/// The headers by which a reverse proxy reveals that its client may be anywhere.
const PROXY_HEADERS: [&str; 6] =
    ["forwarded", "via", "x-forwarded-for", "x-forwarded-host", "x-forwarded-proto", "x-real-ip"];

/// It makes a browser ask for the token, and send it with each request of the page.
const CHALLENGE: &str = "Basic realm=\"Quorate\"";

const REFUSAL: &str = "This needs the token in status.token. Send it as a bearer token, or as the \
    password of any user name.\n";

const UNENCRYPTED: &str = "The text of statements is not sent over the network unencrypted. Use an \
    SSH tunnel to this port, or `quorate pg queries`.\n";

/// Returns whether `uri` asks for the text of statements, which may hold data and passwords.
pub(super) fn asks_for_text(uri: &Uri) -> bool {
    uri.query() == Some("text")
}

/// Passes the request of `peer` on if it is allowed.
pub(super) async fn guard(
    State(token): State<Arc<Mutex<StatusToken>>>,
    Extension(peer): Extension<IpAddr>,
    request: Request,
    next: Next,
) -> Response {
    let needs_token = asks_for_text(request.uri());
    if needs_token && !peer.to_canonical().is_loopback() {
        return (StatusCode::FORBIDDEN, UNENCRYPTED).into_response();
    }
    let is_exempt = !needs_token && is_local(peer, request.headers());
    if is_exempt || is_token(token, offered(request.headers())).await {
        return next.run(request).await;
    }
    if !PROBES.contains(&request.uri().path()) {
        return (StatusCode::UNAUTHORIZED, [(WWW_AUTHENTICATE, CHALLENGE)], REFUSAL)
            .into_response();
    }
    // The reason may name machines, regions and extensions.
    let verdict = next.run(request).await.status();
    (verdict, format!("{}\n", verdict.canonical_reason().unwrap_or_default())).into_response()
}

async fn is_token(token: Arc<Mutex<StatusToken>>, offered: Option<Vec<u8>>) -> bool {
    let Some(offered) = offered else { return false };
    // One at a time, so that requests do not pile up threads behind a disk that hangs.
    let token = token.lock_owned().await;
    task::spawn_blocking(move || token.matches(&offered)).await.unwrap_or(false)
}

/// Returns the bearer token, or the password of basic authentication.
fn offered(headers: &HeaderMap) -> Option<Vec<u8>> {
    let (scheme, value) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    match scheme.to_ascii_lowercase().as_str() {
        "bearer" => Some(value.trim().into()),
        "basic" => {
            let pair = BASE64_STANDARD.decode(value.trim()).ok()?;
            pair.splitn(2, |byte| *byte == b':').nth(1).map(Vec::from)
        }
        _ => None,
    }
}

fn is_local(peer: IpAddr, headers: &HeaderMap) -> bool {
    // DNS rebinding: another site's name may resolve to a loopback address.
    let mut hosts = headers.get_all(HOST).iter();
    peer.to_canonical().is_loopback()
        && hosts.all(|host| host.to_str().is_ok_and(is_loopback_host))
        && !PROXY_HEADERS.iter().any(|name| headers.contains_key(*name))
}

fn is_loopback_host(host: &str) -> bool {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.parse::<u16>().is_ok() => name,
        _ => host,
    };
    let address = name.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    name.eq_ignore_ascii_case("localhost") || address.is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn header(name: &'static str, value: &str) -> HeaderMap {
        HeaderMap::from_iter([(name.parse().unwrap(), value.parse().unwrap())])
    }

    #[test]
    fn only_a_direct_request_from_and_to_a_loopback_address_is_local() {
        let is_local =
            |peer: &str, name, value| is_local(peer.parse().unwrap(), &header(name, value));
        for host in ["127.0.0.1:7400", "localhost:7400", "localhost", "[::1]:7400", "127.0.0.1"] {
            assert!(is_local("::ffff:127.0.0.1", "host", host), "{host}");
            assert!(!is_local("10.0.0.9", "host", host), "{host}");
        }
        for host in ["evil.example:7400", "127.0.0.1.evil.example", "10.0.0.7:7400", ""] {
            assert!(!is_local("127.0.0.1", "host", host), "{host}");
        }
        for name in ["x-forwarded-for", "forwarded", "via"] {
            assert!(!is_local("127.0.0.1", name, "127.0.0.1"), "{name}");
        }
    }

    #[test]
    fn the_text_of_statements_needs_the_token_and_a_loopback_address() {
        use axum::{Router, body::Body, middleware, routing};
        use hyper::service::Service;

        let home = tempfile::tempdir().unwrap();
        let token = StatusToken::in_directories([home.path()]);
        let secret = std::fs::read_to_string(token.provide().unwrap()).unwrap();
        let guard = middleware::from_fn_with_state(Arc::new(Mutex::new(token)), guard);
        let router = Router::new().fallback(routing::get("")).layer(guard);
        let router = hyper_util::service::TowerToHyperService::new(router);
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        for (peer, offered, status) in
            [("127.0.0.1", &*secret, 200), ("127.0.0.1", "", 401), ("10.0.0.9", &secret, 403)]
        {
            let request = Request::get("/queries.json?text")
                .header(AUTHORIZATION, format!("Bearer {}", offered.trim()))
                .extension(peer.parse::<IpAddr>().unwrap());
            let response = runtime.block_on(router.call(request.body(Body::empty()).unwrap()));
            assert_eq!(response.unwrap().status(), status, "{peer}");
        }
    }

    #[test]
    fn the_token_is_a_bearer_token_or_a_password() {
        for (value, token) in [
            ("bearer  a:b", Some("a:b")),
            (&format!("Basic {}", BASE64_STANDARD.encode(":a:b")), Some("a:b")),
            (&format!("Basic {}", BASE64_STANDARD.encode("user")), None),
            ("Basic ?", None),
            ("Digest a", None),
        ] {
            assert_eq!(offered(&header("authorization", value)), token.map(Vec::from), "{value}");
        }
    }
}
