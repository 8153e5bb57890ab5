//! Makes the primary of another region appear as the server of this region's active writer.
//!
//! The endpoints, the read replicas and the monitor find its report and its sockets in the
//! usual place, and need not know that it is remote.

use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io, thread};

use quorate_preload::message::Offer;
use rustix::io::Errno;
use rustix::net::{Shutdown, sockopt};
use serde::{Deserialize, Serialize};

use crate::sort_versions::SortVersions;
use crate::{
    DatabaseIdentity, Programs, Reporter, SERVER_POLL, ServerReport, handoff, internal_role, socket,
};

/// What another region needs to know about an open primary.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct RemotePrimary {
    /// Its [lineage](crate::ServerReport::lineage).
    pub lineage: String,
    database: DatabaseIdentity,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    versions: Option<SortVersions>,
}

impl RemotePrimary {
    /// Describes the server of `report`, if it is open.
    #[must_use]
    pub fn describe(report: &ServerReport, lineage: String) -> Option<Self> {
        let database = report.database.clone().filter(|_| report.is_open())?;
        Some(Self { lineage, database, versions: report.versions.clone() })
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
    reporter: Reporter,
    listeners: Vec<UnixListener>,
}

impl ForwardedPrimary {
    /// Listens like the server of `reporter` in `epoch`, and passes each connection to `forward`.
    ///
    /// The primary trusts these connections as it does its own writer. So only root, this process's
    /// user and the user of `programs` are admitted.
    pub fn listen(
        programs: &Programs,
        reporter: &Reporter,
        epoch: u64,
        forward: &Arc<dyn Fn(UnixStream) + Send + Sync>,
    ) -> io::Result<Self> {
        let sockets = reporter.sockets();
        // An earlier directory belongs to the server's user, who could redirect its entries.
        let _ = fs::remove_dir_all(sockets);
        handoff::withdraw(reporter);
        let own = internal_role::address(sockets, epoch);
        let users = [0, rustix::process::geteuid().as_raw(), programs.owner().user];
        let mut forwarded = Self { reporter: reporter.clone(), listeners: Vec::new() };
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

    /// Reports the `primary`, or that there is no open one.
    pub fn publish(&self, primary: Option<RemotePrimary>) {
        self.reporter.update(|report| {
            report.is_started = primary.is_some();
            if let Some(RemotePrimary { lineage, database, versions }) = primary {
                report.versions = versions.or(report.versions.take());
                report.lineage = lineage;
                report.database = Some(database);
            }
        });
    }
}

impl Drop for ForwardedPrimary {
    fn drop(&mut self) {
        self.publish(None);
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
