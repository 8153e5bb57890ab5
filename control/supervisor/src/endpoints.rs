//! The ports that a machine's supervisor listens on.

use std::net::{SocketAddr, TcpListener};
use std::os::unix::net::UnixListener;
use std::sync::Arc;
use std::time::Duration;

use quorate_proxy::certificate::ServerCertificate;
use quorate_proxy::endpoint::Endpoint;
use quorate_proxy::{EndpointKind, owner};
use quorate_runtime::hosts;
use quorate_spec::database::PASSWORD_FILE;
use quorate_spec::database_settings::RuleChanges;
use quorate_spec::poll::retry;
use quorate_spec::{Result, fault};

use crate::config::{ClusterConfig, Machine};
use crate::context::Context;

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
    })
}

/// The sockets of one endpoint.
#[derive(Debug)]
pub(crate) struct Listeners {
    /// For clients on this machine, which need no TLS.
    pub(crate) local: Option<TcpListener>,
    pub(crate) remote: Option<TcpListener>,
    /// For `quorate pg psql`.
    pub(crate) owner: Option<UnixListener>,
}

/// The endpoints of a database, before they are served.
pub(crate) struct ClientSockets {
    pub(crate) read_write: Listeners,
    pub(crate) read_only: Listeners,
    pub(crate) certificate: ServerCertificate,
}

impl ClientSockets {
    /// Binds the ports of `config` on the machine `own`.
    pub(crate) fn bind(config: &ClusterConfig, own: &Machine) -> Result<Self> {
        let listen = |key, port| -> Result<_> {
            // Without the owner's socket, `quorate pg psql --dir` uses TCP.
            Ok(Listeners {
                local: None,
                remote: Some(bind(own, key, port)?),
                owner: owner::listen(port).ok(),
            })
        };
        Ok(Self {
            certificate: ServerCertificate::load(config.certificates.clone())?,
            read_write: listen("postgres", config.ports.postgres)?,
            read_only: listen("read_only", config.ports.read_only)?,
        })
    }

    /// Starts to lead clients to the servers of all machines.
    pub(crate) fn serve(self, context: &Context) -> Result<Vec<Endpoint>> {
        let Context { board, dir, .. } = context;
        let access = RuleChanges::default().watch(&dir.directory)?;
        let password = dir.directory.join(PASSWORD_FILE);
        let mut endpoints = Vec::new();
        for (Listeners { local, remote, owner }, kind) in
            [(self.read_write, EndpointKind::ReadWrite), (self.read_only, EndpointKind::ReadOnly)]
        {
            let certificate = self.certificate.clone();
            let endpoint =
                Endpoint::new(Arc::clone(board) as _, kind, certificate, access.clone())?;
            local.map(|listener| endpoint.serve_local(listener)).transpose()?;
            remote.map(|listener| endpoint.serve_remote(listener)).transpose()?;
            owner.map(|listener| endpoint.serve_owner(listener, &password)).transpose()?;
            endpoints.push(endpoint);
        }
        Ok(endpoints)
    }
}
