//! Makes the primary of another region appear as the server of this region's active writer.
//!
//! The endpoints, the read replicas and the monitor find its state files and its sockets in the
//! usual place, and need not know that it is remote.

use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io, thread};

use quorate_preload::message::Offer;
use quorate_runtime::state_file;
use rustix::io::Errno;
use rustix::net::{Shutdown, sockopt};
use serde::{Deserialize, Serialize};

use crate::sort_versions::SortVersions;
use crate::{Programs, SERVER_POLL, State, handoff, internal_role, socket, state};

/// What another region needs to know about an open primary.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct RemotePrimary {
    /// Its [`state::lineage`].
    pub lineage: String,
    /// The description of its database.
    database: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    versions: Option<SortVersions>,
}

impl RemotePrimary {
    /// Describes the server whose sockets are in `sockets`, if it is open.
    #[must_use]
    pub fn describe(sockets: &Path, lineage: String) -> Option<Self> {
        State::load(sockets).filter(|state| state.is_open)?;
        let database = fs::read_to_string(sockets.with_file_name(state::VERSION)).ok()?;
        Some(Self { lineage, database, versions: SortVersions::load(sockets) })
    }

    /// Returns whether a replica of `other` may replay its WAL without a check.
    #[must_use]
    pub fn continues(&self, other: &Self) -> bool {
        self.lineage == other.lineage && self.versions == other.versions
    }

    /// Returns the socket of the primary of `epoch`, among its `sockets`, for a connection from
    /// the region at `region`. Adapts the `first` bytes of the connection if they offer a client.
    #[must_use]
    pub fn socket(sockets: &Path, epoch: u64, region: IpAddr, first: &mut [u8]) -> PathBuf {
        let Some(offer) = Offer::decode(first) else {
            return socket(&internal_role::address(sockets, epoch));
        };
        first.copy_from_slice(&offer.leaving(region).encode());
        handoff::socket(sockets)
    }
}

/// The local sockets of a remote primary. Dropping this closes them.
#[derive(Debug)]
pub struct ForwardedPrimary {
    sockets: PathBuf,
    epoch: u64,
    listeners: Vec<UnixListener>,
    published: Option<RemotePrimary>,
}

impl ForwardedPrimary {
    /// Listens in `sockets` like the server of `epoch`, and passes each connection to `forward`.
    ///
    /// The primary trusts these connections as it does its own writer. So only root, this process's
    /// user and the user of `programs` are admitted.
    pub fn listen(
        programs: &Programs,
        sockets: &Path,
        epoch: u64,
        forward: &Arc<dyn Fn(UnixStream) + Send + Sync>,
    ) -> io::Result<Self> {
        // An earlier directory belongs to the server's user, who could redirect its entries.
        let _ = fs::remove_dir_all(sockets);
        handoff::withdraw(sockets);
        let own = internal_role::address(sockets, epoch);
        let users = [0, rustix::process::geteuid().as_raw(), programs.owner().user];
        let mut forwarded =
            Self { sockets: sockets.into(), epoch, listeners: Vec::new(), published: None };
        for directory in [sockets, &own] {
            fs::create_dir(directory)?;
            fs::set_permissions(directory, PermissionsExt::from_mode(0o755))?;
        }
        for path in [socket(sockets), socket(&own), handoff::socket(sockets)] {
            let (listener, forward) = (UnixListener::bind(&path)?, Arc::clone(forward));
            fs::set_permissions(path, PermissionsExt::from_mode(0o777))?;
            forwarded.listeners.push(listener.try_clone()?);
            let accept = move || accept(&listener, &users, &*forward);
            thread::Builder::new().name("forward".into()).spawn(accept)?;
        }
        Ok(forwarded)
    }

    /// Publishes the `primary`, or that there is no open one.
    pub fn publish(&mut self, primary: Option<RemotePrimary>) -> io::Result<()> {
        if primary == self.published {
            return Ok(());
        }
        if let Some(RemotePrimary { lineage, database, versions }) = &primary {
            versions.iter().for_each(|versions| versions.publish(&self.sockets));
            state::save_lineage(&self.sockets, lineage)?;
            state_file::publish(&self.sockets.with_file_name(state::VERSION), database)?;
        }
        let state = State { epoch: self.epoch, is_open: primary.is_some() };
        state.save(&self.sockets).map_err(io::Error::other)?;
        self.published = primary;
        Ok(())
    }
}

impl Drop for ForwardedPrimary {
    fn drop(&mut self) {
        let _ = self.publish(None);
        self.listeners.iter().for_each(|it| _ = rustix::net::shutdown(it, Shutdown::Both));
    }
}

/// Accepts connections until `listener` is shut down.
pub(crate) fn accept(listener: &UnixListener, users: &[u32], forward: &dyn Fn(UnixStream)) {
    let is_admitted = |stream: &UnixStream| {
        sockopt::socket_peercred(stream).is_ok_and(|peer| users.contains(&peer.uid.as_raw()))
    };
    loop {
        match listener.accept() {
            Ok((stream, _)) if is_admitted(&stream) => forward(stream),
            Err(error) if Errno::from_io_error(&error) == Some(Errno::INVAL) => return,
            // The process may be out of file descriptors.
            Ok(_) | Err(_) => thread::sleep(SERVER_POLL),
        }
    }
}
