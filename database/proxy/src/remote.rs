//! Listeners for PostgreSQL clients on other machines.

use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use quorate_postgres::Reporter;

use crate::EndpointKind;
use crate::access::AccessControl;
use crate::certificate::ServerCertificate;
use crate::endpoint::Endpoint;

/// PostgreSQL's `SSLRequest` message. Every server replies with one byte, before authentication.
pub const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];

/// How often the state of the server is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Binds an address for remote clients. `option` names the setting that selects it, for the hint.
pub fn listen(address: SocketAddr, option: &str) -> Result<TcpListener, String> {
    TcpListener::bind(address).map_err(|error| {
        format!(
            "cannot listen at {address} for remote clients: {error}. Hint: set `{option}` to an \
             address of this machine (see `hostname -I`), and check that the port is free"
        )
    })
}

fn accept_while(
    endpoint: &Endpoint,
    address: SocketAddr,
    is_open: impl Fn() -> bool,
) -> io::Result<()> {
    let mut lobby = endpoint.lobby(TcpListener::bind(address)?)?;
    while is_open() {
        lobby.turn(Some(POLL_INTERVAL), |listener| endpoint.accept(listener, true));
    }
    Ok(())
}

/// Listens at `address` while the server of `reporter` accepts connections,
/// with the certificate in `folder`.
///
/// At other times the port is closed, so that clients with several hosts try the next one.
pub fn serve_while_primary(
    address: SocketAddr,
    reporter: Reporter,
    folder: PathBuf,
    access: AccessControl,
) -> io::Result<()> {
    let certificate = ServerCertificate::load(folder)?;
    // Fail now rather than at a failover if the address is unusable.
    drop(listen(address, "--postgres").map_err(io::Error::other)?);
    let source = Arc::new(reporter.clone());
    let endpoint = Endpoint::new(source, EndpointKind::ReadWrite, certificate, access)?;
    let is_open = move || reporter.report().is_open();
    let run = move || {
        let mut is_logged = false;
        loop {
            if is_open() {
                let served = accept_while(&endpoint, address, &is_open);
                if let Err(error) = &served
                    && !is_logged
                {
                    tracing::warn!(%address, %error, "cannot listen for remote clients");
                }
                is_logged = served.is_err();
            }
            thread::sleep(POLL_INTERVAL);
        }
    };
    thread::Builder::new().name("remote".into()).spawn(run).map(drop)
}
