//! Turns full-page writes on before WAL leaves the cluster.
//!
//! The volume writes each page atomically, so its own recovery needs no full-page images. A server
//! on an ordinary disk needs them to repair a torn page. The default therefore changes for good
//! when the WAL is archived, a base backup is taken, a server is imported physically, or an
//! external standby connects.

use std::path::Path;
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_core::id::PageId;
use quorate_fs::files::{Files, Gate};
use quorate_fs::pages::Pages;
use rustix::io::Errno;
use rustix::process::Signal;

use crate::datadir::{self, DEFAULTS_FILE};
use crate::offline::Offline;
use crate::sql::{ROLE, Session, after};
use crate::storage::Storage;
use crate::{PostgresError, Programs, SERVER_POLL, Server, ServerPaths, put};

/// The line that overrides the earlier default in [`DEFAULTS_FILE`].
const ON: &str = "full_page_writes = on";

/// A file that PostgreSQL never reads, so that a read shows a copy of the data directory.
const SENTINEL: &str = "data/quorate.sentinel";

const SENTINEL_TEXT: &str = "Quorate turns full_page_writes on when a base backup reads this.\n";

/// Whether the last checkpoint has full-page writes, or the user's configuration declines them.
const IS_SETTLED: &str = "select pg_is_in_recovery() or full_page_writes or not \
    (select setting::bool from pg_file_settings where lower(name) = 'full_page_writes' \
     order by seqno desc limit 1) from pg_control_checkpoint()";

/// How many checkpoints may precede the checkpointer's reload of the configuration.
const CHECKPOINTS_MAX: usize = 20;

/// How long the search for external standbys may take.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// Creates the sentinel, and turns full-page writes on if the next server archives its WAL.
pub(super) fn prepare(offline: &Offline<'_>) -> Result<(), PostgresError> {
    let Offline { programs, places, data, storage, .. } = *offline;
    if !storage.exists(SENTINEL) {
        crate::store(programs, &places.files.join(SENTINEL), SENTINEL_TEXT)?;
    }
    if !is_on(storage)?
        && datadir::may_set(storage, &["archive_mode"])
        && datadir::configured(programs, data, "archive_mode").is_some_and(|mode| mode != "off")
    {
        turn_on(programs, &places.files, "the WAL is archived")?;
    }
    Ok(())
}

/// Turns full-page writes on for the next server, or the next reload.
pub(super) fn require(
    programs: &Programs,
    files: &Path,
    storage: &dyn Storage,
    reason: &str,
) -> Result<(), PostgresError> {
    if is_on(storage)? { Ok(()) } else { turn_on(programs, files, reason) }
}

fn is_on(storage: &dyn Storage) -> Result<bool, PostgresError> {
    Ok(datadir::read(storage, DEFAULTS_FILE)?.lines().any(|line| line == ON))
}

fn turn_on(programs: &Programs, files: &Path, reason: &str) -> Result<(), PostgresError> {
    tracing::info!(reason, "full_page_writes is on by default from now on");
    put(programs, &files.join(DEFAULTS_FILE), &format!("\n{ON}\n"))
}

/// Holds a base backup until full-page writes are in effect. PostgreSQL forces them during the
/// backup, so no later WAL lacks them.
#[derive(Debug)]
pub(super) struct BaseBackupGate {
    programs: Programs,
    places: ServerPaths,
    is_settled: Mutex<bool>,
}

impl BaseBackupGate {
    pub(super) fn new(programs: &Programs, places: &ServerPaths) -> Self {
        Self { programs: programs.clone(), places: places.clone(), is_settled: Mutex::default() }
    }

    fn settle(&self, storage: &dyn Storage) -> Result<bool, PostgresError> {
        require(&self.programs, &self.places.files, storage, "a base backup is taken")?;
        let is_over = &|| storage.failure().is_some();
        let session = Session::connect(&self.places.address(), is_over)?;
        for _ in 0..CHECKPOINTS_MAX {
            if session.ask(IS_SETTLED, is_over)? == "t" {
                return Ok(true);
            }
            session.ask("select pg_reload_conf()", is_over)?;
            thread::sleep(SERVER_POLL);
            session.ask("checkpoint", is_over)?;
        }
        Ok(false)
    }
}

impl<P: Pages> Gate<P> for BaseBackupGate {
    fn before_read(&self, files: &Files<P>, file: PageId, offset: u64) -> Result<(), Errno> {
        if offset > 0 || files.look(|tree| tree.resolve(SENTINEL)) != Ok(file) {
            return Ok(());
        }
        let mut is_settled = self.is_settled.lock();
        if !*is_settled {
            let outcome = self.settle(files);
            *is_settled = matches!(outcome, Ok(true));
            if !*is_settled {
                let error = outcome.err().map(tracing::field::display);
                tracing::error!(error, "base backup refused: cannot turn full_page_writes on");
            }
        }
        // `EIO` would stop the server.
        if *is_settled { Ok(()) } else { Err(Errno::BUSY) }
    }
}

impl Server {
    /// Turns full-page writes on if a physical standby or `pg_receivewal` is connected. Those that
    /// were not made from a base backup of this database show only then.
    ///
    /// # Errors
    /// When the server does not respond, or its configuration cannot be read or written.
    pub fn protect_standbys(&self, programs: &Programs) -> Result<(), PostgresError> {
        let Some(storage) = self.storage.upgrade() else { return Ok(()) };
        let server = &self.places.address();
        // During an import, the read replicas connect as another role.
        if is_on(&*storage)? || self.places.reporter.report().is_importing() {
            return Ok(());
        }
        let has_standby = format!(
            "select exists (select from pg_stat_activity \
             where backend_type = 'walsender' and datid is null and usename <> '{ROLE}')"
        );
        let is_over = &after(QUERY_TIMEOUT);
        if Session::connect(server, is_over)?.ask(&has_standby, is_over)? == "t" {
            turn_on(programs, &self.places.files, "an external standby is connected")?;
            self.signal(Signal::HUP);
        }
        Ok(())
    }
}
