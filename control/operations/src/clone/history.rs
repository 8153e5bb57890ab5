//! Leads a command or a clone on any machine to the backtrack history of several machines.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use quorate_api::client::Client;
use quorate_api::route::{Call, HISTORY};
use quorate_api::tunnel::{Listener, Tunnels};
use quorate_backup::settings::{BackupSettings, Location};
use quorate_backup::{HISTORY_SOCKET, HistoryServer, with_short_path};
use quorate_runtime::tls::{Credentials, FOLDER};
use quorate_runtime::{config_file, hosts};
use quorate_spec::Result;
use quorate_wire::config::VolumeId;
use quorate_wire::identity::CertifiedRole;
use serde::{Deserialize, Serialize};

/// The file beside the socket.
const FILE: &str = "history.toml";

#[derive(Deserialize, Serialize)]
struct Machines {
    volume: String,
    /// The API of the machine to ask first.
    #[serde(with = "hosts::text")]
    api: SocketAddr,
    /// Those to ask when that is unavailable.
    #[serde(default, with = "hosts::text")]
    others: Vec<SocketAddr>,
}

/// A socket that is tunnelled to a history, until this value is dropped.
#[derive(Debug)]
pub struct HistoryLink {
    /// The history as a repository.
    pub settings: BackupSettings,
    _relay: HistoryServer,
    _tunnels: Vec<Listener>,
}

impl HistoryLink {
    /// Records the machines that lead to the history of `volume`, in a `directory` with the
    /// operator's certificate.
    pub fn describe(
        directory: &Path,
        volume: VolumeId,
        api: SocketAddr,
        others: Vec<SocketAddr>,
    ) -> Result<()> {
        let machines = Machines { volume: volume.to_string(), api, others };
        let comment = "The machines that have the origin's backtrack history.";
        Ok(config_file::write(&directory.join(FILE), comment, &machines)?)
    }

    /// Opens the link that `directory` describes, if any.
    pub fn open(directory: &Path) -> Result<Option<Self>> {
        let path = directory.join(FILE);
        let Some(Machines { volume, api, others }) = config_file::read_generated(&path)? else {
            return Ok(None);
        };
        let volume = config_file::volume(&path, &volume)?;
        let credentials = Credentials::new(directory.join(FOLDER), volume, CertifiedRole::Operator);
        let directory = directory.canonicalize()?;
        let mut sockets = Vec::new();
        let mut listeners = Vec::new();
        for (index, address) in [api].into_iter().chain(others).enumerate() {
            let tunnels = Tunnels::new(Arc::new(Client::new(address, credentials.clone())));
            let socket = directory.join(format!("history.{index}.sock"));
            let call = Call { id: HISTORY.into(), ..Call::default() };
            listeners.push(with_short_path(&socket, |socket| tunnels.listen(socket, call, 0))?);
            sockets.push(socket);
        }
        let socket = directory.join(HISTORY_SOCKET);
        Ok(Some(Self {
            _relay: HistoryServer::relay(&socket, sockets)?,
            _tunnels: listeners,
            settings: BackupSettings::new(Location::Directory(socket)),
        }))
    }
}
