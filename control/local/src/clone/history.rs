//! Leads a command or a clone on any machine to the backtrack history of several machines.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use quorate_api::client::Client;
use quorate_api::internal::HISTORY;
use quorate_api::route::Call;
use quorate_api::tunnel::{Listener, Tunnels};
use quorate_backup::internal::{HISTORY_SOCKET, with_short_path};
use quorate_backup::settings::{BackupSettings, Location};
use quorate_cluster::Result;
use quorate_runtime::tls::{Credentials, FOLDER};
use quorate_runtime::{config_file, hosts};
use quorate_wire::config::VolumeId;
use quorate_wire::identity::CertifiedRole;
use serde::{Deserialize, Serialize};

/// The file beside the socket.
const FILE: &str = "history.toml";

#[derive(Deserialize, Serialize)]
struct Keeper {
    volume: String,
    /// The API of the machine that keeps the history.
    #[serde(with = "hosts::text")]
    api: SocketAddr,
}

/// A socket that is tunnelled to a history, until this value is dropped.
#[derive(Debug)]
pub struct HistoryLink {
    /// The history as a repository.
    pub settings: BackupSettings,
    _listener: Listener,
}

impl HistoryLink {
    /// Records where the history of `volume` is, in a `directory` with the operator's certificate.
    pub fn describe(directory: &Path, volume: VolumeId, api: SocketAddr) -> Result<()> {
        let keeper = Keeper { volume: volume.to_string(), api };
        let comment = "The machine that keeps the origin's backtrack history.";
        Ok(config_file::write(&directory.join(FILE), comment, &keeper)?)
    }

    /// Opens the link that `directory` describes, if any.
    pub fn open(directory: &Path) -> Result<Option<Self>> {
        let path = directory.join(FILE);
        let Some(Keeper { volume, api }) = config_file::read_generated(&path)? else {
            return Ok(None);
        };
        let volume = config_file::volume(&path, &volume)?;
        let credentials = Credentials::new(directory.join(FOLDER), volume, CertifiedRole::Operator);
        let tunnels = Tunnels::new(Arc::new(Client::new(api, credentials)));
        let socket = directory.canonicalize()?.join(HISTORY_SOCKET);
        let call = Call { id: HISTORY.into(), ..Call::default() };
        let _listener = with_short_path(&socket, |socket| tunnels.listen(socket, call, 0))?;
        Ok(Some(Self { settings: BackupSettings::new(Location::Directory(socket)), _listener }))
    }
}
