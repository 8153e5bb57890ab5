//! Imports a running PostgreSQL server: copies it, follows its WAL, and cuts over.
//!
//! The [`ImportRecord`] on the volume and the system identifier in `data` give the phase, so any
//! writer can resume an import.
//!
//! | phase | decision | `data` holds | its server is |
//! |---|---|---|---|
//! | copying | none | the previous database | a standby without a primary |
//! | following | none | the copy | a standby of the source |
//! | finishing | finish | the copy | promoted |
//! | cancelling | cancel | the copy, then the previous database | a primary |

use std::{fs, io};

use quorate_core::id::PageId;
use quorate_fs::files::{Files, Gate};
use quorate_fs::overlay::Snapshot;
use quorate_fs::pages::PAGES_MAX;
use quorate_fs::pages::Pages;
use quorate_fs::tree::Tree;
use quorate_wire::config::VolumeId;
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use self::configuration::Setting;
pub use self::conninfo::ConnectionString;
use self::source::Source;
pub use self::source::SourceState;
pub use self::watch::{ReplayReport, SourceWatch};
use crate::control::ControlFile;
use crate::mounted::{OLD, refusal};
use crate::sql::{MAKE, ROLE, Session};
use crate::storage::Storage;
use crate::{DATA, MountedDatabase, PostgresError, USER, datadir, doing, job, state};

mod checks;
mod configuration;
mod conninfo;
mod source;
mod watch;

/// The record of the import in progress. It holds the source's password.
pub(super) const RECORD: &str = "import.json";

/// The record of the last finished import, without the password.
const FINISHED: &str = "imported.json";

/// The directory of an import's other files.
pub(super) const WORK: &str = "import";

/// Where the source is copied to.
const COPY: &str = "import/data";

/// The password file of the WAL receiver, whose command line every user can read.
const PASSWORDS: &str = "import/pgpass";

const REFUSED: &str = "cannot import";

/// How an import ends. A decision is never changed.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ImportDecision {
    /// The copy has all of the source's WAL, and becomes the primary.
    Finish,
    /// The previous database is restored.
    Cancel,
}

/// The durable state of an import.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct ImportRecord {
    /// The server that is imported.
    pub source: ConnectionString,
    /// The replication slot on the source.
    pub slot: String,
    /// What does not carry over from the source.
    pub notes: Vec<String>,
    /// How the import ends, once that is decided.
    pub decision: Option<ImportDecision>,
    /// The source's system identifier.
    system: u64,
    /// The superuser that `source` logs in as.
    role: String,
    settings: Vec<Setting>,
    has_md5_passwords: bool,
}

/// Returns whether an import was in progress at the point of `snapshot`.
///
/// # Errors
/// When the snapshot cannot be read.
pub fn is_in_progress_at(snapshot: &impl Snapshot) -> Result<bool, PostgresError> {
    Tree::has_root_entry(PAGES_MAX, &mut |pages| snapshot.read(pages).ok(), RECORD)
        .map_err(|error| refusal("looking for an import", error.to_string()))
}

/// Returns whether `data` holds the copy of a cancelled import.
pub(super) fn must_restore(database: &MountedDatabase) -> Result<bool, PostgresError> {
    let record = ImportRecord::load(database)?;
    let cancelled = record.filter(|it| it.decision == Some(ImportDecision::Cancel));
    Ok(database.exists(OLD) && cancelled.map_or(Ok(false), |it| it.is_copied(database))?)
}

fn load(storage: &dyn Storage, path: &str) -> Result<Option<ImportRecord>, PostgresError> {
    let text = datadir::read(storage, path)?;
    let parsed = (!text.is_empty()).then(|| serde_json::from_str(&text)).transpose();
    // The parser's message may quote the password.
    parsed.map_err(|_| refusal("reading the state of an import", format!("{path} is damaged")))
}

impl ImportRecord {
    /// Returns whether an import is in progress.
    #[must_use]
    pub fn exists(database: &MountedDatabase) -> bool {
        database.exists(RECORD)
    }

    /// Returns the import in progress.
    ///
    /// # Errors
    /// When its record cannot be read.
    pub fn load(database: &MountedDatabase) -> Result<Option<Self>, PostgresError> {
        load(&*database.storage, RECORD)
    }

    /// Returns the last finished import.
    ///
    /// # Errors
    /// When its record cannot be read.
    pub fn finished(database: &MountedDatabase) -> Result<Option<Self>, PostgresError> {
        load(&*database.storage, FINISHED)
    }

    /// Checks that `source` can be imported into the running `database` on `volume`, and returns
    /// the record to [begin](Self::begin) with. Neither server is changed.
    ///
    /// # Errors
    /// Lists every obstacle.
    pub fn plan(
        database: &MountedDatabase,
        volume: VolumeId,
        source: ConnectionString,
        skips_unlogged: bool,
        is_over: &dyn Fn() -> bool,
    ) -> Result<Self, PostgresError> {
        checks::require_empty(database, is_over)?;
        let programs = database.programs()?;
        let server = Source { programs: &programs, connection: &source, is_over };
        let (facts, mut notes) = checks::examine(database, &server, skips_unlogged)?;
        let settings = configuration::portable(facts.settings, &mut notes);
        configuration::validate(&programs, &settings)?;
        Ok(Self {
            source,
            slot: format!("quorate_import_{volume}"),
            notes,
            decision: None,
            system: facts.system.cast_unsigned(),
            role: facts.role,
            settings,
            has_md5_passwords: facts.has_md5_passwords,
        })
    }

    /// Begins the import. The server must have been shut down, and is read-only from now on.
    ///
    /// # Errors
    /// When the record cannot be written.
    pub fn begin(&self, database: &MountedDatabase) -> Result<(), PostgresError> {
        database.remove(FINISHED)?;
        database.create_directory(WORK)?;
        let password = self.source.password().unwrap_or_default();
        let password = password.replace('\\', "\\\\").replace(':', "\\:");
        database.write(PASSWORDS, &format!("*:*:*:*:{password}\n"))?;
        self.save(database, RECORD)
    }

    fn save(&self, database: &MountedDatabase, path: &str) -> Result<(), PostgresError> {
        let text = serde_json::to_string(self).map_err(io::Error::from);
        database.write(path, &text.map_err(doing("recording the state of an import"))?)?;
        database.sync()
    }

    /// Durably records how the import ends.
    ///
    /// # Errors
    /// When the record cannot be written.
    pub fn decide(
        &mut self,
        database: &MountedDatabase,
        decision: ImportDecision,
    ) -> Result<(), PostgresError> {
        self.decision = Some(decision);
        self.save(database, RECORD)
    }

    /// Returns whether `data` holds the copy of the source.
    ///
    /// # Errors
    /// When `pg_control` cannot be read.
    pub fn is_copied(&self, database: &MountedDatabase) -> Result<bool, PostgresError> {
        Ok(ControlFile::read(&*database.storage)?.system == self.system)
    }

    /// Copies the source, and makes the copy the data directory of the next server. The read-only
    /// server must be running. `on_progress` receives the bytes copied, and the expected total.
    ///
    /// # Errors
    /// When the copy fails or would be incomplete.
    pub fn copy(
        &self,
        database: &MountedDatabase,
        is_over: &dyn Fn() -> bool,
        on_progress: &dyn Fn(u64, u64),
    ) -> Result<(), PostgresError> {
        // A client may have written between the first check and the shutdown.
        checks::require_empty(database, is_over)?;
        let programs = database.programs()?;
        let source = Source { programs: &programs, connection: &self.source, is_over };
        source.drop_slot(&self.slot)?;
        database.remove(COPY)?;
        let mut command = source.command("pg_basebackup", None);
        command.args(["--wal-method=stream", "--create-slot", "--slot", &self.slot]);
        command.args(["--checkpoint=fast", "--no-sync", "--no-manifest", "--no-clean"]);
        command.arg("--progress").arg("--pgdata").arg(database.path(COPY));
        let mut warnings = Vec::new();
        job::run("pg_basebackup", command, is_over, &mut |line| {
            let kilobytes = || {
                let (copied, total) = line.split(' ').next()?.split_once('/')?;
                copied.parse::<u64>().ok().zip(total.parse::<u64>().ok())
            };
            kilobytes().inspect(|(copied, total)| on_progress(copied << 10, total << 10));
            // A skipped file, such as a link that was made after the checks, is only a warning.
            warnings.extend(line.strip_prefix("WARNING:").map(|it| it.trim().to_string()));
        })?;
        if !warnings.is_empty() {
            let cause = format!("the copy may be incomplete: {}", warnings.join("; "));
            return Err(refusal(REFUSED, cause));
        }
        if ControlFile::read_in(&*database.storage, COPY)?.system != self.system {
            return Err(refusal(REFUSED, "another database has replaced the source"));
        }
        configuration::adopt(database, self)?;
        database.commit(COPY)
    }

    /// Writes a checkpoint on the source, so that its shutdown is short.
    ///
    /// # Errors
    /// When the source cannot be queried.
    pub fn checkpoint_source(
        &self,
        database: &MountedDatabase,
        is_over: &dyn Fn() -> bool,
    ) -> Result<(), PostgresError> {
        let programs = &database.programs()?;
        Source { programs, connection: &self.source, is_over }.execute("checkpoint")
    }

    /// Prepares the data directory for a server. Returns the role of Quorate's sessions with it,
    /// and the settings of a standby, or `None` if the server is to be a primary.
    pub(super) fn prepare(
        &self,
        database: &MountedDatabase,
    ) -> Result<(Option<&str>, Option<Vec<String>>), PostgresError> {
        let mut settings = vec!["hot_standby=on".to_string()];
        if self.decision == Some(ImportDecision::Cancel) {
            return Ok((None, None));
        }
        if !self.is_copied(database)? {
            return Ok((Some(ROLE), Some(settings)));
        }
        configuration::admit(database, &self.role)?;
        let passwords = database.path(PASSWORDS);
        let connection = self.source.with(&[("passfile", &passwords.to_string_lossy())]);
        settings.extend([
            format!("primary_conninfo={connection}"),
            format!("primary_slot_name={}", self.slot),
            "wal_retrieve_retry_interval=1s".into(),
            // A client's query must not delay the cut-over.
            "max_standby_streaming_delay=500ms".into(),
            "max_standby_archive_delay=500ms".into(),
        ]);
        Ok((Some(&self.role), self.decision.is_none().then_some(settings)))
    }

    /// Promotes the running copy, creates Quorate's roles in it, and ends the import. This can be
    /// repeated after a failure.
    ///
    /// # Errors
    /// When the server cannot be queried.
    pub fn finish(
        &self,
        database: &MountedDatabase,
        is_over: &dyn Fn() -> bool,
    ) -> Result<(), PostgresError> {
        let sockets = &database.places.sockets;
        let session = Session::connect(sockets, is_over)?;
        session.ask("select pg_promote(true, 600) where pg_is_in_recovery()", is_over)?;
        for (role, create) in [(ROLE, MAKE), (USER, "create role postgres superuser login")] {
            if session.ask(&format!("select to_regrole('{role}') is null"), is_over)? == "t" {
                session.ask(create, is_over)?;
            }
        }
        // An existing password stays, because applications may use it.
        let lacks = format!("select rolpassword is null from pg_authid where rolname = '{USER}'");
        if session.ask(&lacks, is_over)? == "t"
            && let Ok(password) = fs::read_to_string(&database.places.password)
        {
            crate::internal_role::set_password(sockets, password.trim())?;
        }
        state::save_database(sockets, database.programs()?.major(), self.system, None);
        configuration::dismiss(database)?;
        session.ask("select pg_reload_conf()", is_over)?;
        Self { source: self.source.without_password(), ..self.clone() }.save(database, FINISHED)?;
        self.forget(database)
    }

    /// Drops the replication slot on the source.
    ///
    /// # Errors
    /// When the source cannot be queried.
    pub fn drop_slot(
        &self,
        database: &MountedDatabase,
        is_over: &dyn Fn() -> bool,
    ) -> Result<(), PostgresError> {
        let programs = &database.programs()?;
        Source { programs, connection: &self.source, is_over }.drop_slot(&self.slot)
    }

    /// Removes the record and the password. The import is over.
    ///
    /// # Errors
    /// When they cannot be removed.
    pub fn forget(&self, database: &MountedDatabase) -> Result<(), PostgresError> {
        database.remove(PASSWORDS)?;
        database.remove(RECORD)?;
        database.sync()
    }
}

/// Makes `pg_promote()` fail until the cut-over is decided. The source's later commits would be
/// lost otherwise.
#[derive(Debug)]
pub(super) struct NoEarlyPromotion;

impl<P: Pages> Gate<P> for NoEarlyPromotion {
    fn before_naming(&self, files: &Files<P>, path: &str, _: Option<PageId>) -> Result<(), Errno> {
        let is_decided =
            || load(files, RECORD).is_ok_and(|it| it.is_none_or(|it| it.decision.is_some()));
        if path.strip_prefix(DATA) == Some("/promote") && !is_decided() {
            return Err(Errno::PERM);
        }
        Ok(())
    }
}
