//! The ports that a machine's supervisor listens on.

use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use quorate_cluster::database::PASSWORD_FILE;
use quorate_cluster::database_settings::RuleChanges;
use quorate_cluster::poll::retry;
use quorate_cluster::{Result, fault};
use quorate_postgres::SOCKETS;
use quorate_proxy::certificate::ServerCertificate;
use quorate_proxy::endpoint::Endpoint;
use quorate_proxy::owner;
use quorate_runtime::hosts;

use crate::config::Machine;
use crate::context::Context;
use crate::replicas::HOME;

/// How long a killed supervisor may take to release its ports.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) fn address(own: &Machine, port: u16) -> SocketAddr {
    hosts::bind_address(own.listen_at(port))
}

/// Binds the `port` that the configuration calls `key`.
pub(crate) fn bind(own: &Machine, key: &str, port: u16) -> Result<TcpListener> {
    let address = address(own, port);
    retry(RELEASE_TIMEOUT, |_| true, || TcpListener::bind(address)).map_err(|error| {
        let usual = if key == "postgres" { ", such as the system's own PostgreSQL" } else { "" };
        fault!(Conflict, "cannot listen at {address}: {error}";
            "stop the program that uses the port{usual}, or change `{key}` under [ports] on all \
            machines")
        .into()
    })
}

/// Serves the read-write and the read-only endpoint, which lead to the servers of all machines.
pub(crate) fn serve_clients(context: &Context) -> Result<Vec<Endpoint>> {
    let Context { config, own, dir, runtime, .. } = context;
    let writers = config.machines.iter().filter(|machine| machine.is_writer);
    let sockets: Vec<_> = writers.map(|it| runtime.join(&it.name).join(SOCKETS)).collect();
    let certificate = ServerCertificate::load(config.certificates.clone())?;
    let access = RuleChanges::default().watch(&dir.directory)?;
    let read_only = ("read_only", config.ports.read_only, Some(runtime.join(HOME)));
    let mut endpoints = Vec::new();
    for (key, port, replicas) in [("postgres", config.ports.postgres, None), read_only] {
        let endpoint =
            Endpoint::new(sockets.clone(), replicas, certificate.clone(), access.clone())?;
        endpoint.serve_remote(bind(own, key, port)?)?;
        // Without this socket, `quorate pg psql --dir` uses TCP.
        if let Ok(listener) = owner::listen(port) {
            endpoint.serve_owner(listener, &dir.directory.join(PASSWORD_FILE))?;
        }
        endpoints.push(endpoint);
    }
    Ok(endpoints)
}
