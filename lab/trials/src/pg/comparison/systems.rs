//! The systems of a comparison, and how clients reach them.

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::Range;
use std::path::PathBuf;
use std::process::Command;

use quorate_postgres::Programs;
use quorate_spec::cluster::free_addresses;

use super::Run;
use crate::pg::Result;
use crate::pg::database::{ClusterOptions, Database};
use crate::pg::sql::Host;
use crate::pg::stock::Stock;
use crate::process;

/// Where the direct path may listen: below the ports of storage nodes and of outgoing connections.
const DIRECT_PORTS: Range<u16> = 10_000..19_990;

/// How many random places in [`DIRECT_PORTS`] are tried.
const PORT_ATTEMPTS: usize = 100;

/// The usual value of [`Target::path`].
pub(super) const ENDPOINT: &str = "endpoint";

/// Quorate, or one of its peers.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum System {
    Quorate,
    /// One stock server.
    Single,
    /// The usual way to lose no commit with stock PostgreSQL.
    TwoStandbys,
    /// With the primary's own copy, a commit is on four of six copies, as on a volume.
    FiveStandbys,
}

impl System {
    pub(super) const PEERS: [Self; 3] = [Self::Single, Self::TwoStandbys, Self::FiveStandbys];

    /// Returns the value of [`super::Comparison::versus`].
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Quorate => "quorate",
            Self::Single => "stock",
            Self::TwoStandbys => "two-standbys",
            Self::FiveStandbys => "standbys",
        }
    }

    /// Returns the number of stock standbys, and for how many of them a commit waits.
    pub(super) const fn standbys(self) -> Option<(usize, usize)> {
        match self {
            Self::Quorate | Self::Single => None,
            Self::TwoStandbys => Some((2, 1)),
            Self::FiveStandbys => Some((5, 3)),
        }
    }
}

impl fmt::Display for System {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Quorate => "Quorate",
            Self::Single => "the single stock server",
            Self::TwoStandbys => "the primary with two standbys",
            Self::FiveStandbys => "the primary with five standbys",
        })
    }
}

/// A way for clients to reach a system, with TLS.
pub(super) struct Target {
    pub(super) system: System,
    /// For Quorate, the value of [`super::Comparison::path`].
    pub(super) path: &'static str,
    pub(super) host: Host,
}

impl Target {
    pub(super) fn quorate(path: &'static str, host: &Host) -> Self {
        Self { system: System::Quorate, path, host: host.with_tls() }
    }
}

/// A running stock system.
pub(super) struct Peer {
    system: System,
    pub(super) server: Stock,
    /// The loopback address of its primary.
    pub(super) host: Host,
}

/// The running systems of a group.
pub(super) struct Systems {
    pub(super) programs: Programs,
    pub(super) cluster: Option<Database>,
    /// The options with which the cluster starts.
    pub(super) cluster_options: ClusterOptions,
    pub(super) peers: Vec<Peer>,
    /// The password of the peers.
    password: String,
}

impl Systems {
    /// Returns a group in which no system runs yet.
    pub(super) fn new(run: &Run<'_>) -> Result<Self> {
        let direct = run.options.has_direct_path.then(free_direct_address).transpose()?;
        Ok(Self {
            programs: Programs::find()?,
            cluster: None,
            cluster_options: ClusterOptions { direct, ..ClusterOptions::default() },
            peers: Vec::new(),
            password: format!("{:x}", quorate_runtime::env::real::random()?),
        })
    }

    /// Starts `system` with an empty database and without stock standbys, and returns its primary.
    /// An earlier instance is deleted first.
    pub(super) fn start(&mut self, run: &Run<'_>, system: System) -> Result<Host> {
        if system == System::Quorate {
            self.cluster = None;
            let cluster = self.cluster.insert(Database::start(run.site, self.cluster_options)?);
            run.adopt_settings(cluster)?;
            return Ok(cluster.host.with_tls());
        }
        self.peers.retain(|peer| peer.system != system);
        let home = run.stock_home.path().join(system.name());
        let address = free_addresses(1)?.remove(0);
        let mut server = Stock::start_at(&self.programs, &home, address, &self.password)?;
        server.enable_tls(&self.programs, &run.certificates().join("postgres.pem"))?;
        run.memory.borrow().apply(&server, &self.programs)?;
        server.shut_down()?;
        server.restart(&self.programs)?;
        let host = Host::tcp(&self.programs, &[address], &self.password).with_tls();
        self.peers.push(Peer { system, server, host: host.clone() });
        Ok(host)
    }

    /// Starts the stock standbys of `system`, if it has any.
    pub(super) fn add_standbys(&mut self, system: System) -> Result {
        let peer = self.peers.iter_mut().find(|peer| peer.system == system);
        let Some((peer, (count, quorum))) = peer.zip(system.standbys()) else { return Ok(()) };
        peer.server.add_synchronous_standbys(&self.programs, count, quorum, &self.password)
    }

    pub(super) fn peer(&self, system: System) -> Option<&Peer> {
        self.peers.iter().find(|peer| peer.system == system)
    }

    /// Returns the single stock server, if it runs, and the programs to restart it with.
    pub(super) fn single_mut(&mut self) -> Option<(&mut Peer, &Programs)> {
        let single = self.peers.iter_mut().find(|peer| peer.system == System::Single)?;
        Some((single, &self.programs))
    }

    /// Returns the endpoint of Quorate, or the primary of a peer, if that system runs.
    pub(super) fn target(&self, system: System) -> Option<Target> {
        if system == System::Quorate {
            return Some(Target::quorate(ENDPOINT, &self.cluster.as_ref()?.host));
        }
        Some(Target { system, path: ENDPOINT, host: self.peer(system)?.host.clone() })
    }

    /// Returns Quorate's endpoint and the single stock server, as far as they run.
    pub(super) fn pair(&self) -> Vec<Target> {
        [System::Quorate, System::Single].into_iter().filter_map(|own| self.target(own)).collect()
    }

    /// Returns the direct path to Quorate's primary, if it has one.
    pub(super) fn direct_primary(&self) -> Option<Target> {
        Some(Target::quorate("direct", &self.direct_host([0, 1])?))
    }

    /// Returns the direct path to Quorate's first read replica, if it has one.
    pub(super) fn direct_replica(&self) -> Option<Target> {
        Some(Target::quorate("direct", &self.direct_host([2, 3])?.read_only()))
    }

    fn direct_host(&self, offsets: [u16; 2]) -> Option<Host> {
        let first = self.cluster_options.direct?;
        let addresses = offsets.map(|offset| (first.ip(), first.port() + offset).into());
        Some(Host::tcp(&self.programs, &addresses, &self.cluster.as_ref()?.password))
    }
}

impl Run<'_> {
    /// Creates the certificate of the peers, with the same kind of key as the endpoint's.
    pub(super) fn issue_certificate(&self) -> Result {
        let mut certify = Command::new(&self.site.executable);
        certify.args(["certify", "--volume", "1", "--postgres", "localhost", "--into"]);
        Ok(process::output(certify.arg(self.certificates())).map(drop)?)
    }

    fn certificates(&self) -> PathBuf {
        self.stock_home.path().join("certificates")
    }
}

/// Returns the first of four free ports: two for the writers, and two for a read replica.
fn free_direct_address() -> Result<SocketAddr> {
    let loopback = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let are_free =
        |first: &u16| (*first..first + 4).all(|it| TcpListener::bind(loopback(it)).is_ok());
    let first = (0..PORT_ATTEMPTS).map(|_| fastrand::u16(DIRECT_PORTS)).find(are_free);
    Ok(loopback(
        first.ok_or_else(|| format!("no four adjacent ports in {DIRECT_PORTS:?} are free"))?,
    ))
}
