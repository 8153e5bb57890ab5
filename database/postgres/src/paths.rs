//! Where a server's files and sockets are.

use std::path::{Path, PathBuf};

use crate::{Reporter, ServerAddress};

/// The data directory in the mounted volume.
pub const DATA: &str = "data";

/// The name of the directory of a server's socket.
pub const SOCKETS: &str = "sockets";

/// The socket next to that directory, at which the active writer accepts imports and upgrades.
pub const CONTROL_SOCKET: &str = "control";

/// The socket next to it at which the active writer accepts changes of its regions.
pub const REGION_SOCKET: &str = "region-control";

/// The file in which a server records its pid and status.
pub(crate) const PROCESS: &str = "postmaster.pid";

/// The file that starts a server in standby mode.
pub(crate) const STANDBY: &str = "standby.signal";

/// The port in the name of a server's socket, which is in a directory of its own. If the server's
/// `port` differs, this name is a link to the socket.
pub const PORT: u16 = 5432;

/// The paths that a server uses.
#[derive(Clone, Debug)]
pub struct ServerPaths {
    /// Where the volume is mounted.
    pub files: PathBuf,
    /// The server's report, with the directory of its sockets.
    pub reporter: Reporter,
    /// The server's log file.
    pub log: PathBuf,
    /// The file with the superuser password for a new database.
    pub password: PathBuf,
}

impl ServerPaths {
    /// Returns the server's socket.
    #[must_use]
    pub fn socket(&self) -> PathBuf {
        socket(self.sockets())
    }

    /// Returns the directory of that socket.
    #[must_use]
    pub fn sockets(&self) -> &Path {
        self.reporter.sockets()
    }

    /// Returns how Quorate's sessions reach the server now.
    #[must_use]
    pub fn address(&self) -> ServerAddress {
        self.reporter.address()
    }
}

/// Returns the socket of the server whose sockets are in `directory`.
#[must_use]
pub fn socket(directory: &Path) -> PathBuf {
    directory.join(format!(".s.PGSQL.{PORT}"))
}
