//! A PostgreSQL server on a past prefix of the volume's log, next to the running primary.

use std::path::PathBuf;

use quorate_fs::files::{Reads, Syncs};
use quorate_fs::fuse::{KernelCache, Users};
use quorate_fs::mounting::{MountOptions, Mounting};
use quorate_fs::overlay::Overlay;
use quorate_fs::pinned::Pinned;
use quorate_postgres::{Reporter, Server, ServerPaths};
use quorate_spec::database::PASSWORD_FILE;

use super::Result;
use super::database::Database;

/// The size of the file system's page cache.
const CACHE_BYTES: usize = 64 << 20;

/// A server on the volume as it was after some mini-transaction. Its writes are discarded on drop.
#[derive(Debug)]
pub(super) struct Prefix {
    /// The directory of the server's socket.
    pub(super) sockets: PathBuf,
    server: Option<(Server, Mounting<Overlay<Pinned>>)>,
}

impl Prefix {
    /// Starts a server on the `pinned` state of `cluster`. It recovers as from a crash at that
    /// point. Concurrent servers need different values of `slot`.
    pub(super) fn start(cluster: &Database, slot: u64, pinned: Pinned) -> Result<Self> {
        let (Database { programs, file, .. }, directory) = (cluster, &cluster.site.directory);
        let (epoch, name) = (pinned.epoch(), format!("prefix{slot}"));
        let at = file.files_of(&name);
        let options = MountOptions {
            volume: file.volume(),
            at: at.clone(),
            cache_bytes: CACHE_BYTES,
            syncs: Syncs::All,
            reads: Reads::Snapshot,
            keeping: KernelCache::All,
            owner: programs.owner(),
            users: Users::Programs,
        };
        let mounting = Mounting::over(Overlay::new(pinned, directory)?, epoch, &options)?;
        let places = ServerPaths {
            files: mounting.at().to_path_buf(),
            reporter: Reporter::detached(at.with_file_name("sockets")),
            log: directory.join(name).with_extension("log"),
            password: directory.join(PASSWORD_FILE),
        };
        let sockets = places.sockets().to_path_buf();
        let is_lost = || mounting.files().pages().snapshot().lost().is_some();
        let server = Server::start(programs, places, mounting.files(), epoch.counter(), &is_lost)?;
        Ok(Self { sockets, server: Some((server, mounting)) })
    }

    /// Returns why the pinned state is no longer readable, if so. The server's results are then
    /// meaningless.
    pub(super) fn lost(&self) -> Option<String> {
        self.server.as_ref()?.1.files().pages().snapshot().lost()
    }
}

impl Drop for Prefix {
    fn drop(&mut self) {
        // The server stops before its files are unmounted.
        self.server = None;
        quorate_postgres::tidy(&self.sockets.with_file_name("files"));
    }
}
