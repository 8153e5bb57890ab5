//! Chooses and binds the read-write and read-only endpoints of a local cluster.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::RangeInclusive;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use procfs::net::TcpState;
use procfs::process::{FDTarget, Process, all_processes};
use quorate_postgres::{PORT, Programs};
use quorate_proxy::certificate::ServerCertificate;
use quorate_proxy::{owner, remote};
use quorate_runtime::tls::FOLDER;
use quorate_spec::cluster::{self, ClusterError};
use quorate_spec::database_settings::{DatabaseSettings, direct_ports};
use quorate_spec::instance::InstanceSpec;
use quorate_spec::poll::retry;
use quorate_spec::replicas::ReplicaSet;
use quorate_spec::{Result, bail, clients, database, fault};
use quorate_volume::cluster_file::ClusterFile;

use super::UpOptions;
use crate::config::ClusterConfig;
use crate::endpoints::{ClientSockets, Listeners};

/// How many ports a new database tries.
const PORTS_MAX: usize = 100;

/// How long a killed cluster may take to release its ports.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// The listeners, which are bound before the cluster starts.
#[derive(Debug)]
pub(super) struct Endpoints {
    /// The read-write endpoint on the loopback address.
    pub(super) address: SocketAddr,
    /// Its listener and the read-only endpoint's, unless the remote ones cover every address.
    local: Option<[TcpListener; 2]>,
    /// The same two for remote clients.
    remote: Option<[TcpListener; 2]>,
    /// The same two for `quorate pg psql`.
    owner: [UnixListener; 2],
    pub(super) replicas: ReplicaSet,
}

fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

/// Binds the `wanted` port, or else the `earlier` address, which clients have configured.
///
/// A new endpoint takes the first free port of `default`, `default + 2` and so on. An ephemeral
/// port is the last resort, because an outgoing connection may hold it at the next start. No
/// endpoint takes one of the `direct` ports.
fn listen(
    wanted: Option<u16>,
    earlier: Option<SocketAddr>,
    default: u16,
    option: &str,
    direct: Option<&RangeInclusive<u16>>,
) -> Result<TcpListener> {
    let overlap = |port: u16| direct.filter(|ports| ports.contains(&port));
    let Some(address) = wanted.map(loopback).or(earlier) else {
        let ports = (default..).step_by(2).filter(|port| overlap(*port).is_none());
        // An endpoint at another address of this machine has the same owner's socket.
        let bind = |port| TcpListener::bind(loopback(port)).ok().zip(owner::listen(port).ok());
        let free = ports.take(PORTS_MAX).find_map(bind).map(|(listener, _)| listener);
        return Ok(free.map_or_else(|| TcpListener::bind(loopback(0)), Ok)?);
    };
    if let Some(ports) = overlap(address.port()) {
        bail!(Invalid,
            "invalid `direct`: the servers' ports {} to {} include the endpoint's port {}",
            ports.start(), ports.end(), address.port();
            "choose a range without it for `--direct`, or move the endpoint with `{option}=PORT`");
    }
    let bound = retry(RELEASE_TIMEOUT, |_| true, || TcpListener::bind(address));
    bound.map_err(|error| {
        let owner = port_owner(address.port()).unwrap_or_default();
        fault!(Conflict, "cannot listen at {address} for PostgreSQL clients: {error}{owner}";
            "free the port, or choose another with `{option}=PORT` and reconfigure the clients")
    })
}

/// Binds the owner's socket of the endpoint that has the `local` listener.
fn listen_for_owner(local: &TcpListener) -> Result<UnixListener> {
    let port = local.local_addr()?.port();
    retry(RELEASE_TIMEOUT, |_| true, || owner::listen(port)).map_err(|error| {
        fault!(Conflict, "cannot create the Unix socket for port {port}: {error}";
            "`ss -xlp` shows the process that holds it")
    })
}

/// Checks that the two writers' servers can listen at `first` and at the next port.
fn check_direct(first: SocketAddr) -> Result<()> {
    for port in (first.port()..=u16::MAX).take(2) {
        let address = SocketAddr::new(first.ip(), port);
        retry(RELEASE_TIMEOUT, |_| true, || TcpListener::bind(address)).map_err(|error| {
            let owner = port_owner(port).unwrap_or_default();
            fault!(Invalid, "invalid `direct` {first}: cannot listen at {address}: {error}{owner}";
                "set `--direct` to an address of this machine with two free ports from 1 to 65535, \
                or to `off`")
        })?;
    }
    Ok(())
}

/// Describes the process that listens on `port`, if it is visible to this user.
fn port_owner(port: u16) -> Option<String> {
    let mut sockets = [procfs::net::tcp(), procfs::net::tcp6()].into_iter().flatten().flatten();
    let socket =
        sockets.find(|it| it.local_address.port() == port && it.state == TcpState::Listen)?;
    let has_socket = |process: &Process| {
        let mut files = process.fd().into_iter().flatten().flatten();
        files.any(|file| matches!(file.target, FDTarget::Socket(inode) if inode == socket.inode))
    };
    let owner = all_processes().ok()?.flatten().find(has_socket)?.stat().ok()?;
    Some(format!(" (used by process {}, `{}`)", owner.pid, owner.comm))
}

/// Creates the password file, and has a new certificate generated.
pub(super) fn prepare_secrets(directory: &Path) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    ServerCertificate::forget_generated(&directory.join(FOLDER));
    database::create_password(directory)
}

impl Endpoints {
    /// Checks the prerequisites of PostgreSQL and binds the endpoints, without changing any file.
    /// `earlier` is the file of the previous run.
    pub(super) fn bind(
        directory: &Path,
        earlier: Option<&ClusterFile>,
        options: &UpOptions,
        settings: &DatabaseSettings,
    ) -> Result<Self> {
        if cluster::running(directory)?.is_some() {
            return Err(ClusterError::Live { directory: directory.to_path_buf() }.into());
        }
        let is_shared = |port: &u16| *port != 0 && options.read_only_port == Some(*port);
        if let Some(port) = options.port.filter(is_shared) {
            bail!(Invalid, "the read-write and read-only endpoints have the same port, {port}";
                "choose another `--readers-port`");
        }
        Programs::find()?;
        quorate_fs::timeouts::check()?;
        quorate_fs::mounting::check()?;
        let names = earlier.map_or_default(|file| file.replicas.clone());
        let reader = earlier.and_then(|file| file.read_only);
        let earlier = earlier.and_then(|file| file.postgres);
        let count = options.replicas.unwrap_or(names.len());
        let direct = settings.direct.map(|first| direct_ports(first, count)).transpose();
        let direct = direct.map_err(|error| fault!(Invalid, "invalid `direct`: {error}"))?;
        let direct = direct.as_ref();
        let page = options.page.map(|page| page.port());
        if let Some(port) = page.filter(|port| direct.is_some_and(|ports| ports.contains(port))) {
            bail!(Invalid,
                "invalid `direct`: the servers' ports include the status page's port {port}";
                "choose another port for `--page` or `--direct`");
        }
        let read_write = listen(options.port, earlier, PORT, "--postgres", direct)?;
        let read_only = listen(options.read_only_port, reader, PORT + 1, "--readers-port", direct)?;
        let mut replicas = ReplicaSet { address: read_only.local_addr()?, names };
        if let Some(count) = options.replicas {
            replicas.resize(count);
        }
        let address = read_write.local_addr()?;
        let owner = [listen_for_owner(&read_write)?, listen_for_owner(&read_only)?];
        let is_everywhere = options.remote.is_some_and(|ip| ip.is_unspecified());
        let local = (!is_everywhere).then_some([read_write, read_only]);
        let mut remote = None;
        if let Some(ip) = options.remote {
            if ip.is_multicast() || ip == Ipv4Addr::LOCALHOST {
                bail!(Invalid, "cannot accept remote clients at {ip}";
                    "set `--listen` to one address at which other machines reach this one (see \
                    `hostname -I`)");
            }
            let listen = |local: SocketAddr| remote::listen((ip, local.port()).into(), "--listen");
            remote = Some([listen(address)?, listen(replicas.address)?]);
        }
        settings.direct.map(check_direct).transpose()?;
        Ok(Self { address, local, remote, owner, replicas })
    }

    /// Returns the sockets, with the certificate of the cluster of `config` in `directory`.
    pub(super) fn into_sockets(
        self,
        directory: &Path,
        config: &ClusterConfig,
    ) -> Result<ClientSockets> {
        let folder = directory.join(FOLDER);
        let spec = InstanceSpec::new(config.database.clone(), directory, None);
        let spec = InstanceSpec { listen: config.remote_listen, ..spec };
        let certificate =
            clients::certificate(&spec, &folder, config.volume, self.remote.is_some())?;
        let mut remote = self.remote.into_iter().flatten();
        let mut local = self.local.into_iter().flatten();
        let [read_write, read_only] = self.owner.map(|owner| Listeners {
            local: local.next(),
            remote: remote.next(),
            owner: Some(owner),
        });
        Ok(ClientSockets { read_write, read_only, certificate })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// Clients have the port in their configuration.
    #[test]
    fn a_port_in_use_is_not_changed_silently() {
        let other = TcpListener::bind(loopback(0)).unwrap();
        let address = other.local_addr().unwrap();
        let error = listen(None, Some(address), PORT, "--postgres", None).unwrap_err().to_string();
        let owner = format!("process {}", std::process::id());
        for part in [&address.to_string(), "--postgres=PORT", &owner] {
            assert!(error.contains(part), "{error}");
        }
        let next = listen(None, None, address.port(), "", None).unwrap().local_addr().unwrap();
        assert!(
            next.port() > address.port() && (next.port() - address.port()).is_multiple_of(2),
            "{next}"
        );
        // An accepted connection keeps the kernel from assigning the port to another test.
        let _client = std::net::TcpStream::connect(address).unwrap();
        let _accepted = other.accept().unwrap();
        drop(other);
        assert_eq!(
            listen(None, Some(address), PORT, "", None).unwrap().local_addr().unwrap(),
            address
        );
    }

    #[test]
    fn a_new_endpoint_avoids_the_port_of_one_at_another_address() {
        let port = TcpListener::bind(loopback(0)).unwrap().local_addr().unwrap().port();
        let _other = owner::listen(port).unwrap();
        listen_for_owner(&listen(None, None, port, "", None).unwrap()).unwrap();
    }

    #[test]
    fn endpoints_and_direct_ports_do_not_collide() {
        let other = TcpListener::bind(loopback(0)).unwrap();
        let port = other.local_addr().unwrap().port();
        let error = check_direct(loopback(port)).unwrap_err().to_string();
        assert!(error.contains("`direct`") && error.contains(&port.to_string()), "{error}");
        drop(other);
        let direct = port - 1..=port + 2;
        let error = listen(Some(port), None, PORT, "", Some(&direct)).unwrap_err().to_string();
        assert!(error.contains(&format!("{} to {}", port - 1, port + 2)), "{error}");
        let chosen = listen(None, None, port, "", Some(&direct)).unwrap();
        assert!(!direct.contains(&chosen.local_addr().unwrap().port()));
    }
}
