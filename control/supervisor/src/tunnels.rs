//! Gives the PostgreSQL servers of other machines socket directories in this machine's runtime
//! directory. Their sockets are tunnels.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::{fs, io};

use quorate_api::route::Call;
use quorate_api::tunnel::Listener;
use quorate_postgres::pause::HOLD_SOCKET;
use quorate_postgres::watchdog::Epochs;
use quorate_postgres::{SOCKETS, ServerReport, handoff, socket};
use quorate_preload::message::Offer;
use quorate_spec::replicas::{HOME, slots};
use quorate_spec::reports::InstanceReport;
use serde::{Deserialize, Serialize};

use crate::peers::Peer;

/// The reports of instances, by name.
pub(crate) type Instances = BTreeMap<String, InstanceReport>;

/// Returns the servers of the instance `name`, each with its directory in the runtime directory.
pub(crate) fn servers_of<'a>(
    name: &str,
    instance: &'a InstanceReport,
) -> Vec<(String, &'a ServerReport)> {
    let slots = slots(HOME.as_ref(), name).map(|slot| slot.display().to_string());
    let all = slots.into_iter().zip(&instance.replicas).chain([(name.into(), &instance.writer)]);
    all.filter_map(|(directory, server)| Some((directory, server.as_ref()?))).collect()
}

/// Selects the socket at the other end of a tunnel.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct TunnelRequest {
    pub(crate) server: String,
    /// Selects the socket that only the primary of this epoch has.
    epoch: Option<u64>,
    /// Selects the writer's socket for holds.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_hold: bool,
    /// Selects the hand-off socket, for a client with this address that has connected to that one.
    client: Option<(SocketAddr, SocketAddr)>,
    /// The machine that sends the request.
    pub(crate) origin: String,
}

impl TunnelRequest {
    pub(crate) fn socket(&self, runtime: &Path) -> PathBuf {
        let sockets = runtime.join(&self.server).join(SOCKETS);
        if self.is_hold {
            return sockets.with_file_name(HOLD_SOCKET);
        }
        if self.client.is_some() {
            return handoff::socket(&sockets);
        }
        socket(&self.epoch.map_or_else(|| sockets.clone(), |it| sockets.join(it.to_string())))
    }

    /// Returns the first bytes for that socket.
    pub(crate) fn greeting(&self) -> Vec<u8> {
        let offer = self.client.map(|(client, endpoint)| Offer { client, endpoint });
        offer.iter().flat_map(Offer::encode).collect()
    }
}

/// The instances of other machines that can be reached from this one.
#[derive(Debug)]
pub(crate) struct RemoteInstances {
    /// The name of this machine.
    machine: String,
    runtime: PathBuf,
    /// The user that PostgreSQL runs as.
    user: u32,
    instances: BTreeMap<String, RemoteInstance>,
}

#[derive(Debug)]
struct RemoteInstance {
    machine: String,
    /// Its last report for which all sockets exist.
    report: Option<InstanceReport>,
    /// By their directories.
    servers: BTreeMap<String, RemoteServer>,
}

#[derive(Debug, Default)]
struct RemoteServer {
    directory: PathBuf,
    epochs: Option<Epochs>,
    listeners: BTreeMap<Option<u64>, Listener>,
    holds: Option<Listener>,
    offers: Option<Listener>,
}

impl Drop for RemoteServer {
    fn drop(&mut self) {
        // Not recursive: a mount point in it would hold a database.
        let _ = fs::remove_dir_all(self.directory.join(SOCKETS));
        for entry in fs::read_dir(&self.directory).into_iter().flatten().flatten() {
            let _ = fs::remove_file(entry.path()).or_else(|_| fs::remove_dir(entry.path()));
        }
        let _ = fs::remove_dir(&self.directory);
    }
}

impl RemoteInstances {
    pub(crate) fn new(machine: &str, runtime: &Path, user: u32) -> Self {
        Self { machine: machine.into(), runtime: runtime.into(), user, instances: BTreeMap::new() }
    }

    /// Removes all sockets, and the runtime directory if nothing else is in it.
    pub(crate) fn clear(&mut self) {
        self.instances.clear();
        let _ = fs::remove_dir(self.runtime.join(HOME));
        let _ = fs::remove_dir(&self.runtime);
    }

    /// Returns the reports that lead to existing sockets.
    pub(crate) fn reports(&self) -> Instances {
        let report = |(name, instance): (&String, &RemoteInstance)| {
            Some((name.clone(), instance.report.clone()?))
        };
        self.instances.iter().filter_map(report).collect()
    }

    /// Opens tunnels to the `wanted` instances, and closes the others.
    ///
    /// The writer of a machine that `is_unreachable` stays, as closed: without its epoch, a fenced
    /// primary could appear to be the current one.
    pub(crate) fn update(
        &mut self,
        wanted: &BTreeMap<&str, (&Peer, &InstanceReport)>,
        is_unreachable: impl Fn(&str) -> bool,
    ) -> io::Result<()> {
        self.instances.retain(|name, instance| {
            if let Some((peer, _)) = wanted.get(&**name) {
                return peer.name == instance.machine;
            }
            instance.report = instance.report.take().and_then(InstanceReport::closed);
            instance.report.is_some() && is_unreachable(&instance.machine)
        });
        let is_plain = |name: &str| Path::new(name).file_name() == Some(name.as_ref());
        let mut outcome = Ok(());
        for (&name, &(peer, report)) in wanted.iter().filter(|(name, _)| is_plain(name)) {
            outcome = outcome.and(self.open(name, peer, report));
        }
        outcome
    }

    fn open(&mut self, name: &str, peer: &Peer, report: &InstanceReport) -> io::Result<()> {
        let instance = self.instances.entry(name.into()).or_insert_with(|| RemoteInstance {
            machine: peer.name.clone(),
            report: None,
            servers: BTreeMap::new(),
        });
        let servers = servers_of(name, report);
        instance.servers.retain(|own, _| servers.iter().any(|(directory, _)| directory == own));
        for (directory, server) in servers {
            let own = instance.servers.entry(directory.clone()).or_default();
            own.directory = self.runtime.join(&directory);
            let is_writer = directory == name;
            let origin = self.machine.clone();
            let request = TunnelRequest {
                server: directory,
                epoch: None,
                is_hold: false,
                client: None,
                origin,
            };
            let site = Site { peer, runtime: &self.runtime, user: self.user };
            own.open(&site, &request, server, is_writer)?;
        }
        instance.report = Some(report.clone());
        Ok(())
    }
}

/// Where the tunnels to a machine begin.
struct Site<'a> {
    peer: &'a Peer,
    runtime: &'a Path,
    user: u32,
}

impl Site<'_> {
    fn listen(&self, request: &TunnelRequest) -> io::Result<Listener> {
        let socket = request.socket(self.runtime);
        socket.parent().map(fs::create_dir_all).transpose()?;
        self.peer.tunnels.listen(&socket, Call::with(request), self.user)
    }
}

impl RemoteServer {
    /// Creates the sockets that the server of `report` has, unless they exist.
    fn open(
        &mut self,
        site: &Site<'_>,
        request: &TunnelRequest,
        report: &ServerReport,
        is_writer: bool,
    ) -> io::Result<()> {
        let sockets = self.directory.join(SOCKETS);
        let own_epoch = report.epoch.filter(|_| is_writer);
        for epoch in [None, own_epoch] {
            if !self.listeners.contains_key(&epoch) {
                for (earlier, _) in self.listeners.extract_if(Some(0).., |_, _| true) {
                    let _ =
                        fs::remove_dir_all(sockets.join(earlier.unwrap_or_default().to_string()));
                }
                self.listeners
                    .insert(epoch, site.listen(&TunnelRequest { epoch, ..request.clone() })?);
            }
        }
        if self.offers.is_none() {
            let request = request.clone();
            let call = move |Offer { client, endpoint }| {
                let client = Some((client, endpoint));
                Call::with(&TunnelRequest { client, ..request.clone() })
            };
            let socket = handoff::socket(&sockets);
            self.offers = Some(site.peer.tunnels.listen_for_offers(&socket, call, site.user)?);
        }
        if self.holds.is_none() && report.pause.is_some() {
            self.holds = Some(site.listen(&TunnelRequest { is_hold: true, ..request.clone() })?);
        }
        let epochs = own_epoch.map(|epoch| Epochs { epoch, kept_since: report.kept_since });
        if epochs != self.epochs {
            epochs.map_or(Ok(()), |epochs| epochs.save(&sockets))?;
            self.epochs = epochs;
        }
        Ok(())
    }
}
