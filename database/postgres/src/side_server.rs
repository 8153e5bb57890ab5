//! A server that only Quorate reaches, on a data directory of an import or an upgrade.

use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::thread;

use rustix::process::Signal;

use crate::logs::ServerLog;
use crate::sql::Session;
use crate::{
    MountedDatabase, PORT, PostgresError, Programs, READY, SERVER_POLL, ServerAddress, doing,
    orphans, signal,
};

/// The options of such a server: it reaches no other system, and logs to standard error.
pub(super) const ISOLATED: &str = "-c archive_command= -c synchronous_standby_names= \
    -c logging_collector=off -c log_destination=stderr -c max_logical_replication_workers=0 \
    -c restart_after_crash=off -c wal_recycle=off -c wal_init_zero=off -c external_pid_file= \
    -c bonjour=off";

/// The further options of one on a new data directory, which may run next to the primary.
pub(super) const SMALL: &str = "-c archive_mode=off -c shared_buffers=128MB -c huge_pages=off";

/// A running server. Dropping it kills the server.
pub(super) struct SideServer<'a> {
    child: Child,
    log: ServerLog,
    pub(super) sockets: PathBuf,
    is_over: &'a dyn Fn() -> bool,
}

impl<'a> SideServer<'a> {
    /// Starts a server on `directory` in the volume. `options` are separated by spaces, and their
    /// paths start at the volume's root.
    pub(super) fn start(
        database: &MountedDatabase,
        programs: &Programs,
        directory: &str,
        options: &str,
        is_over: &'a dyn Fn() -> bool,
    ) -> Result<Self, PostgresError> {
        let places = &database.places;
        let sockets = places.sockets().join("side");
        programs
            .files()
            .create_directory(&sockets, 0o700)
            .map_err(doing("creating a socket directory"))?;
        let log = ServerLog::open(&places.log.with_file_name("maintenance.log"))?;
        let data = database.path(directory);
        let mut command = programs.job_in(&places.files, "postgres", "QUIT");
        command.arg("-D").arg(&data).arg("-k").arg(&sockets);
        command.arg(format!("--data_directory={}", data.display()));
        command.args(["--listen_addresses=", &format!("--port={PORT}")]);
        command.args(ISOLATED.split_whitespace().chain(options.split_whitespace()));
        let child = command.stdin(Stdio::null()).stdout(log.file()?).stderr(log.file()?).spawn();
        let child = child.map_err(doing("starting a server"))?;
        let mut server = Self { child, log, sockets, is_over };
        while database.storage.status(directory, server.child.id()) != READY {
            if server.poll()? {
                return Err(PostgresError::Ended);
            }
        }
        Ok(server)
    }

    pub(super) fn address(&self) -> ServerAddress {
        ServerAddress::new(self.sockets.clone(), None)
    }

    pub(super) fn connect(&self, database: &str) -> Result<Session, PostgresError> {
        Session::connect_to(&self.address(), database, self.is_over)
    }

    /// Shuts it down cleanly.
    pub(super) fn stop(mut self) -> Result<(), PostgresError> {
        signal(&self.child, Signal::INT);
        while !self.poll()? {}
        Ok(())
    }

    /// Waits briefly, and returns whether it has shut down.
    fn poll(&mut self) -> Result<bool, PostgresError> {
        thread::sleep(SERVER_POLL);
        match self.child.try_wait().map_err(doing("polling a server"))? {
            Some(status) if !status.success() => {
                Err(PostgresError::Failed { program: "postgres", status, words: self.log.tail() })
            }
            None if (self.is_over)() => Err(PostgresError::Ended),
            status => Ok(status.is_some()),
        }
    }
}

impl Drop for SideServer<'_> {
    fn drop(&mut self) {
        crate::server::abort(&mut self.child);
        let _ = orphans::end();
    }
}
