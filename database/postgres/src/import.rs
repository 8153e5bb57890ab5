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
//!
//! The copy of a [logical] import is a subscriber, and not a standby.

use std::io;

use quorate_core::id::PageId;
use quorate_decisions::cutover::Fence;
use quorate_fs::files::{Files, Gate};
use quorate_fs::overlay::Snapshot;
use quorate_fs::pages::{PAGES_MAX, Pages};
use quorate_fs::tree::Tree;
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use self::configuration::{ClusterSettings, Setting};
use self::logical::LogicalImport;
use self::password::SealedPassword;
use self::source::Source;
use crate::control::ControlFile;
use crate::mounted::{OLD, refusal};
use crate::sql::{MAKE, ROLE, Session};
use crate::storage::Storage;
use crate::{
    DATA, DatabaseIdentity, MountedDatabase, PostgresError, USER, datadir, doing, full_pages,
    overrides,
};

pub use self::conninfo::ConnectionString;
pub use self::cutover::CutoverHost;
pub use self::source::SourceState;
pub use self::watch::{ReplayReport, SourceWatch};

pub(crate) mod access;
mod comparison;
mod configuration;
mod conninfo;
mod cutover;
mod findings;
mod logical;
pub(super) mod password;
mod physical;
mod session;
mod source;
mod standby_signal;
mod target;
mod watch;

/// The record of the import in progress.
pub(super) const RECORD: &str = "import.json";

/// The record of the last finished import.
const FINISHED: &str = "imported.json";

/// The directory of an import's other files.
pub(super) const WORK: &str = "import";

/// Where the source is copied to.
const COPY: &str = "import/data";

/// The format of the records. Version 1, which has no such field, holds the source's password as
/// plain text, and its logical copy lacks the triggers that a comparison needs.
const VERSION: u32 = 2;

/// The database of the sessions that must work while the source's other databases are closed.
const CONTROL_DATABASE: &str = "template1";

const REFUSED: &str = "cannot import";

/// Whether the server or a database is read-only by default, as a source is made before a cut-over.
const IS_READ_ONLY: &str = "
select bool_or(setting ~* '^default_transaction_read_only=(on|t|y|1)') from (
  select name || '=' || setting from pg_file_settings
  union all select unnest(setconfig) from pg_db_role_setting where setrole = 0) _ (setting)";

/// How an import ends. A decision is never changed.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ImportDecision {
    /// The copy has all of the source's WAL, and becomes the primary.
    Finish,
    /// The previous database is restored.
    Cancel,
}

/// What the user allows an import to leave behind.
#[derive(Clone, Debug, Default)]
pub struct Omissions {
    /// The contents of unlogged tables.
    pub unlogged: bool,
    /// The rows of materialized views, which a logical import computes again.
    pub view_rows: bool,
    /// The databases with these names, in a logical import.
    pub databases: Vec<String>,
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
    /// The copy's system identifier.
    system: u64,
    /// The role that `source` logs in as.
    role: String,
    settings: Vec<Setting>,
    #[serde(default)]
    version: u32,
    /// The password of `source`, which is stored without it.
    password: Option<SealedPassword>,
    #[serde(default)]
    fence: Fence,
    #[serde(default)]
    cluster_settings: ClusterSettings,
    /// The source's rules for `pg_hba.conf`.
    #[serde(default)]
    access: Vec<String>,
    /// Its lines for `pg_ident.conf`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    user_maps: Vec<String>,
    #[serde(default)]
    obstacles: Vec<String>,
    #[serde(default)]
    unlogged: Vec<String>,
    #[serde(default)]
    skips_unlogged: bool,
    #[serde(default)]
    refreshes_views: bool,
    logical: Option<LogicalImport>,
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

    /// Returns whether the import uses logical replication.
    #[must_use]
    pub const fn is_logical(&self) -> bool {
        self.logical.is_some()
    }

    /// Begins the import. The server must have been shut down, and is read-only from now on.
    ///
    /// # Errors
    /// When the record cannot be written.
    pub fn begin(&self, database: &MountedDatabase) -> Result<(), PostgresError> {
        database.remove(FINISHED)?;
        database.create_directory(WORK)?;
        password::provide(database, self.connection(database)?.password())?;
        if !self.is_logical() {
            // The way back is to let the source follow the cluster, from the cut-over on.
            let (programs, files) = (&database.programs()?, &database.places.files);
            full_pages::require(programs, files, &*database.storage, "a server is imported")?;
        }
        self.save(database, RECORD)
    }

    /// Returns [`Self::source`] with its password.
    fn connection(&self, database: &MountedDatabase) -> Result<ConnectionString, PostgresError> {
        match (self.source.password(), &self.password) {
            (None, Some(sealed)) => Ok(self.source.with_password(Some(sealed.reveal(database)?))),
            (Some(_), _) | (None, None) => Ok(self.source.clone()),
        }
    }

    fn save(&self, database: &MountedDatabase, path: &str) -> Result<(), PostgresError> {
        let new = self.source.password().map(|plain| SealedPassword::new(database, plain));
        let password = new.transpose()?.or_else(|| self.password.clone());
        let text =
            serde_json::to_string(&Self { password, ..self.clone() }).map_err(io::Error::from);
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
        target::require_empty(database, is_over)?;
        let programs = database.programs()?;
        let source =
            Source { programs: &programs, connection: &self.connection(database)?, is_over };
        database.remove(COPY)?;
        if self.is_logical() {
            logical::copy::run(self, database, &source, on_progress)?;
            let system = ControlFile::read_in(&*database.storage, COPY)?.system;
            Self { system, ..Self::load(database)?.ok_or(PostgresError::Ended)? }
                .save(database, RECORD)?;
        } else {
            physical::copy(self, database, &source, on_progress)?;
        }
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
        let connection = &self.connection(database)?;
        Source { programs, connection, is_over }.run(None, &["checkpoint"]).map(drop)
    }

    /// Prepares the data directory for a server. Returns the role of Quorate's sessions with it,
    /// and the settings of a standby, or `None` if the server is to be a primary.
    pub(super) fn prepare(
        &self,
        database: &MountedDatabase,
    ) -> Result<(Option<&str>, Option<Vec<String>>), PostgresError> {
        let mut settings = vec!["hot_standby=on".to_string()];
        // The server must start even so. The status shows why it cannot reach the source.
        let connection = self.connection(database);
        if let Err(error) = connection.and_then(|own| password::provide(database, own.password())) {
            tracing::warn!(%error, "the server lacks the source's password");
        }
        if self.decision == Some(ImportDecision::Cancel) {
            return Ok((None, None));
        }
        if !self.is_copied(database)? {
            return Ok((Some(ROLE), Some(settings)));
        }
        if self.is_logical() {
            return Ok((Some(ROLE), None));
        }
        configuration::admit(database, &self.role)?;
        let connection = self.source.with(&[("passfile", password::FROM_DATA)]);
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
        let server = &database.places.address();
        let session = Session::connect(server, is_over)?;
        session.ask("select pg_promote(true, 600) where pg_is_in_recovery()", is_over)?;
        self.unsubscribe(database, is_over)?;
        for (role, create) in [(ROLE, MAKE), (USER, "create role postgres superuser login")] {
            if session.ask(&format!("select to_regrole('{role}') is null"), is_over)? == "t" {
                session.ask(create, is_over)?;
            }
        }
        // An existing password stays, because applications may use it.
        let lacks = format!("select rolpassword is null from pg_authid where rolname = '{USER}'");
        if session.ask(&lacks, is_over)? == "t"
            && let Ok(password) =
                quorate_runtime::user_file::read_password(&database.places.password)
        {
            crate::internal_role::set_password(server, &password)?;
        }
        let major = database.programs()?.major();
        let own = DatabaseIdentity { major, system: self.system, import_role: None };
        database.places.reporter.update(|report| report.database = Some(own));
        configuration::dismiss(database)?;
        session.ask("select pg_reload_conf()", is_over)?;
        let notes = [self.notes.clone(), self.final_notes(database, is_over)?].concat();
        let source = self.source.with_password(None);
        Self { source, password: None, notes, ..self.clone() }.save(database, FINISHED)?;
        self.forget(database)
    }

    /// Releases the source of a logical import, and returns what is left to do after a cut-over.
    fn final_notes(
        &self,
        database: &MountedDatabase,
        is_over: &dyn Fn() -> bool,
    ) -> Result<Vec<String>, PostgresError> {
        let state =
            if self.is_logical() { "admits no clients" } else { "starts only as a standby" };
        let reopening =
            self.reopening().map(|how| format!("the source {state}. To undo that, {how}"));
        let mut notes = Vec::from_iter(reopening);
        if self.is_logical() {
            let programs = &database.programs()?;
            let dropped = self.connection(database).and_then(|connection| {
                self.drop_logical_slots(&Source { programs, connection: &connection, is_over })
            });
            notes.extend(dropped.err().map(|error| self.slot_note(&error)));
        } else {
            notes.push(format!("if you use the source again, drop its slot {}", self.slot));
            let unchecked = |error| [format!("the last check has failed: {error}")].into();
            notes.extend(physical::late_obstacles(database, is_over).unwrap_or_else(unchecked));
        }
        let pending = format!(
            "select string_agg(name, ', ') from pg_file_settings \
             where error is not null and name <> all('{{{}}}')",
            Vec::from_iter(overrides::names()).join(",")
        );
        let session = Session::connect(&database.places.address(), is_over)?;
        notes.extend((session.ask(IS_READ_ONLY, is_over)? == "t").then(|| {
            "default_transaction_read_only is on, as on the source. Reset it to allow writes".into()
        }));
        let pending = session.ask(&pending, is_over)?;
        notes.extend((!pending.is_empty()).then(|| {
            format!("changed settings need a restart: {pending}. Run `quorate pg switch`")
        }));
        Ok(notes)
    }

    fn slot_note(&self, error: &PostgresError) -> String {
        format!(
            "the source may still have a replication slot, which keeps its WAL from being removed \
             ({error}). Run `SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots \
             WHERE slot_name LIKE '{}%'` there",
            self.slot
        )
    }

    /// Returns what the user must undo on the source, after this `error` of [`Self::drop_slot`].
    #[must_use]
    pub fn leftovers(&self, error: &PostgresError) -> String {
        let mut note = self.slot_note(error);
        note.extend(
            self.is_logical()
                .then(|| format!(", and `DROP PUBLICATION {}` in each database", self.slot)),
        );
        let first = self.reopening().map(|how| format!("the source may be closed: {how}. Also, "));
        first.unwrap_or_default() + &note
    }

    /// Drops the replication slot on the source, and whatever else the import has changed there.
    ///
    /// # Errors
    /// When the source cannot be queried.
    pub fn drop_slot(
        &self,
        database: &MountedDatabase,
        is_over: &dyn Fn() -> bool,
    ) -> Result<(), PostgresError> {
        let programs = &database.programs()?;
        let source = Source { programs, connection: &self.connection(database)?, is_over };
        if self.fence != Fence::Open {
            self.reopen(&mut cutover::connect(&source, CONTROL_DATABASE)?, is_over)?;
        }
        if self.is_logical() {
            self.restore_source(&source)
        } else {
            source.drop_slots(None, &self.slot)
        }
    }

    /// Removes the record and the password. The import is over.
    ///
    /// # Errors
    /// When they cannot be removed.
    pub fn forget(&self, database: &MountedDatabase) -> Result<(), PostgresError> {
        database.remove(RECORD)?;
        database.sync()?;
        password::withdraw(database)
    }
}

/// Makes `pg_promote()` fail until the cut-over is decided. The source's later commits would be
/// lost otherwise. Also stops the replay of a new tablespace, whose directory is the source's.
#[derive(Debug)]
pub(super) struct NoEarlyPromotion;

impl<P: Pages> Gate<P> for NoEarlyPromotion {
    fn before_naming(&self, files: &Files<P>, path: &str, _: Option<PageId>) -> Result<(), Errno> {
        let is_decided =
            || load(files, RECORD).is_ok_and(|it| it.is_none_or(|it| it.decision.is_some()));
        let is_promotion = path.strip_prefix(DATA) == Some("/promote");
        if (is_promotion || path.starts_with("data/pg_tblspc/")) && !is_decided() {
            return Err(Errno::PERM);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_of_075f0a9c_is_a_physical_import() -> serde_json::Result<()> {
        let record: ImportRecord = serde_json::from_str(
            r#"{"source": {"parameters": {"host": "old"}, "password": null}, "slot": "s",
            "notes": [], "decision": null, "system": 7, "role": "admin", "has_md5_passwords": true,
            "settings": [{"name": "work_mem", "value": "7MB", "is_altered": false}]}"#,
        )?;
        assert_eq!((record.is_logical(), record.obstacles(), record.system), (false, None, 7));
        Ok(())
    }

    #[test]
    fn a_record_of_a7c1fdff_opens_and_its_password_is_not_serialized() -> serde_json::Result<()> {
        let record: ImportRecord = serde_json::from_str(
            r#"{"source": {"parameters": {"host": "old"}, "password": "s3cret"}, "slot": "s",
            "notes": [], "decision": null, "system": 7, "role": "master", "settings": [],
            "has_md5_passwords": false, "cluster_settings": {"work_mem": false}, "access": [],
            "obstacles": [], "unlogged": [], "skips_unlogged": false,
            "logical": {"databases": {"app": 16384}, "limits": null}}"#,
        )?;
        assert_eq!((record.is_logical(), record.source.password()), (true, Some("s3cret")));
        assert!(!serde_json::to_string(&record)?.contains("s3cret"));
        Ok(())
    }
}
