//! Makes the PostgreSQL servers of other machines appear in this machine's runtime directory.
//!
//! A server is known to the proxy, the replicas and the monitor by a socket directory with state
//! files beside it. A mirror has copies of those files, and sockets that are tunnelled.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Component, Path, PathBuf};
use std::{fs, io};

use quorate_api::route::Call;
use quorate_api::tunnel::Listener;
use quorate_backup::status::STATUS_FILE;
use quorate_postgres::pause::{self, HOLD_SOCKET, PauseState};
use quorate_postgres::{
    REGION_FILE, SOCKETS, State, activity, handoff, instance, replica_refusal, server_notice,
    socket, sort_versions, state, text_order,
};
use quorate_preload::message::Offer;
use quorate_runtime::state_file;
use serde::{Deserialize, Serialize};

use crate::peers::Peer;

/// The file that changes with every WAL record.
pub(crate) const LAG: &str = "lag";

/// The files that are mirrored. `state` is last, because its readers rely on the others.
const FILES: [&str; 22] = [
    "kept",
    "version",
    state::LINEAGE,
    REGION_FILE,
    "problem",
    "direct-problem",
    handoff::FINGERPRINT_FILE,
    "copying",
    "copy-problem",
    STATUS_FILE,
    "waiting",
    activity::FILE,
    server_notice::FILE,
    replica_refusal::FILE,
    sort_versions::FILE,
    text_order::WARNING_FILE,
    pause::STATE_FILE,
    instance::STATUS_FILE,
    instance::STORED_FILE,
    instance::MIRRORED_FILE,
    LAG,
    "state",
];

/// The contents of a server's state files, by name.
pub(crate) type StateFiles = BTreeMap<String, String>;

/// Servers, by their directory within the runtime directory.
pub(crate) type Servers = BTreeMap<String, StateFiles>;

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

/// Reads the state files of a local server, if its directory exists.
pub(crate) fn read(directory: &Path) -> Option<StateFiles> {
    let file =
        |name: &&str| Some((name.to_string(), fs::read_to_string(directory.join(name)).ok()?));
    directory.exists().then(|| FILES.iter().rev().filter_map(file).collect())
}

/// The mirrors in a runtime directory.
#[derive(Debug)]
pub(crate) struct Mirrors {
    /// The name of this machine.
    machine: String,
    runtime: PathBuf,
    /// The user that PostgreSQL runs as.
    user: u32,
    mirrors: BTreeMap<String, Mirror>,
}

#[derive(Debug)]
struct Mirror {
    directory: PathBuf,
    machine: String,
    files: StateFiles,
    listeners: BTreeMap<Option<u64>, Listener>,
    holds: Option<Listener>,
    offers: Option<Listener>,
}

impl Drop for Mirror {
    fn drop(&mut self) {
        // Not recursive: a mount point in it would hold a database.
        let _ = fs::remove_dir_all(self.directory.join(SOCKETS));
        for entry in fs::read_dir(&self.directory).into_iter().flatten().flatten() {
            let _ = fs::remove_file(entry.path()).or_else(|_| fs::remove_dir(entry.path()));
        }
        let _ = fs::remove_dir(&self.directory);
    }
}

impl Mirrors {
    pub(crate) fn new(machine: &str, runtime: &Path, user: u32) -> Self {
        Self { machine: machine.into(), runtime: runtime.into(), user, mirrors: BTreeMap::new() }
    }

    /// Removes all mirrors, and the runtime directory if nothing else is in it.
    pub(crate) fn clear(&mut self) {
        self.mirrors.clear();
        let _ = fs::remove_dir(self.runtime.join(crate::replicas::HOME));
        let _ = fs::remove_dir(&self.runtime);
    }

    /// Mirrors the `wanted` servers, and removes the other mirrors.
    ///
    /// The writer of a machine that `is_unreachable` stays, as closed: without its epoch, a fenced
    /// primary could appear to be the current one.
    pub(crate) fn update(
        &mut self,
        wanted: &BTreeMap<&str, (&Peer, &StateFiles)>,
        is_unreachable: impl Fn(&str) -> bool,
    ) -> io::Result<()> {
        self.mirrors.retain(|server, mirror| match wanted.get(&**server) {
            Some((peer, _)) => peer.name == mirror.machine,
            None => *server == mirror.machine && is_unreachable(server) && mirror.close().is_ok(),
        });
        let is_below =
            |it: &str| Path::new(it).components().all(|it| matches!(it, Component::Normal(_)));
        for (&server, (peer, files)) in wanted.iter().filter(|(server, _)| is_below(server)) {
            let mirror = self.mirrors.entry(server.into()).or_insert_with(|| Mirror {
                directory: self.runtime.join(server),
                machine: peer.name.clone(),
                files: StateFiles::new(),
                listeners: BTreeMap::new(),
                holds: None,
                offers: None,
            });
            if mirror.files != **files || mirror.listeners.is_empty() {
                let epoch = files.get("state").and_then(|it| it.split(' ').next()?.parse().ok());
                let request = |epoch, is_hold| TunnelRequest {
                    server: server.into(),
                    epoch,
                    is_hold,
                    client: None,
                    origin: self.machine.clone(),
                };
                for epoch in [None, epoch.filter(|_| server == peer.name)] {
                    mirror.listen(peer, &request(epoch, false), &self.runtime, self.user)?;
                }
                if mirror.offers.is_none() {
                    let request = request(None, false);
                    let call = move |Offer { client, endpoint }| {
                        let client = Some((client, endpoint));
                        Call::with(&TunnelRequest { client, ..request.clone() })
                    };
                    let socket = handoff::socket(&mirror.directory.join(SOCKETS));
                    mirror.offers = Some(peer.tunnels.listen_for_offers(&socket, call, self.user)?);
                }
                if mirror.holds.is_none() && files.contains_key(pause::STATE_FILE) {
                    let request = request(None, true);
                    let (socket, call) = (request.socket(&self.runtime), Call::with(&request));
                    mirror.holds = Some(peer.tunnels.listen(&socket, call, self.user)?);
                }
                mirror.copy(files)?;
            }
        }
        Ok(())
    }
}

impl Mirror {
    fn listen(
        &mut self,
        peer: &Peer,
        request: &TunnelRequest,
        runtime: &Path,
        user: u32,
    ) -> io::Result<()> {
        if self.listeners.contains_key(&request.epoch) {
            return Ok(());
        }
        for (earlier, _) in self.listeners.extract_if(Some(0).., |_, _| true) {
            let name = earlier.unwrap_or_default().to_string();
            let _ = fs::remove_dir_all(self.directory.join(SOCKETS).join(name));
        }
        let socket = request.socket(runtime);
        socket.parent().map(fs::create_dir_all).transpose()?;
        self.listeners
            .insert(request.epoch, peer.tunnels.listen(&socket, Call::with(request), user)?);
        Ok(())
    }

    fn copy(&mut self, files: &StateFiles) -> io::Result<()> {
        for name in FILES.into_iter().filter(|name| self.files.get(*name) != files.get(*name)) {
            let path = self.directory.join(name);
            match files.get(name) {
                Some(text) => state_file::publish(&path, text)?,
                None => drop(fs::remove_file(path)),
            }
        }
        self.files.clone_from(files);
        Ok(())
    }

    fn close(&mut self) -> Result<(), quorate_postgres::PostgresError> {
        let sockets = self.directory.join(SOCKETS);
        self.files.remove(pause::STATE_FILE).iter().for_each(|_| PauseState::withdraw(&sockets));
        let state = self.files.remove("state").and_then(|_| State::load(&sockets));
        state.map_or(Ok(()), |state| State { is_open: false, ..state }.save(&sockets))
    }
}
