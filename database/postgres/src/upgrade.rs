//! Upgrades the database to a new major version, with `pg_upgrade --link`.
//!
//! The new data directory is built next to the old one, and shares its relation files. They stay
//! valid for the old version until a server of the new one runs for clients. That happens only
//! after the [commit](crate::mounted), so an upgrade that is interrupted earlier leaves the old
//! version, and one that is interrupted later leaves the new one.

use std::path::Path;
use std::process::Command;

use postgres_protocol::escape::{escape_identifier, escape_literal};
use serde::Deserialize;

use self::replication::{KEPT_SINCE, ReplicationState};
use crate::control::ControlFile;
use crate::defaults::Defaults;
use crate::mounted::{OLD, refusal};
use crate::settings::OWN;
use crate::side_server::{ISOLATED, SMALL, SideServer};
use crate::sort_versions::SortVersions;
use crate::sql::{ROLE, Session};
use crate::wal::Position;
use crate::{
    DATA, MountedDatabase, PostgresError, Programs, datadir, job, orphans, put, text_order,
};

mod replication;

/// The new data directory. It is next to the old one, so that relative includes work in both.
pub(super) const NEW: &str = "data.upgrade";

/// The working directory of `pg_upgrade`.
pub(super) const WORK: &str = "upgrade";

const CONFIGURATION: [&str; 4] = ["postgresql.conf", OWN, "pg_hba.conf", "pg_ident.conf"];

/// Files in a data directory that describe one run or one backup of its server.
const TRANSIENT: [&str; 11] = [
    "backup_label",
    "backup_label.old",
    "backup_manifest",
    "current_logfiles",
    "external.pid",
    "pg_upgrade_output.d",
    "postmaster.opts",
    "postmaster.pid",
    "promote",
    "standby.signal",
    "tablespace_map.old",
];

/// The port in the socket names of `pg_upgrade`'s servers. No endpoint has it.
const PORT: &str = "1";

/// Admits `pg_upgrade`, whose sockets only the server's user can reach. It is in [`WORK`].
const ACCESS: &str = "-c hba_file=hba.conf";

/// How many of the last lines of each of `pg_upgrade`'s reports are shown.
const REPORT_LINES: usize = 12;

/// The fields of [`Layout`]. `to_jsonb` hides which columns a version has.
const LAYOUT: &str = "
select json_build_object(
  'owner', (select rolname from pg_authid where oid = 10),
  'segment_mib', (select bytes_per_wal_segment >> 20 from pg_control_init()),
  'has_checksums', current_setting('data_checksums')::bool,
  'encoding', pg_encoding_to_char(encoding), 'collate', datcollate, 'ctype', datctype,
  'provider', j->>'datlocprovider', 'locale', coalesce(j->>'datlocale', j->>'daticulocale'),
  'has_icu', exists(select from pg_database e where to_jsonb(e)->>'datlocprovider' = 'i'),
  'origins_max', current_setting('max_replication_slots')::int,
  'tablespaces', array(select spcname from pg_tablespace where oid >= 16384),
  'physical_slots', array(select slot_name from pg_replication_slots where plugin is null),
  'idle_slots', array(select slot_name from pg_replication_slots where plugin <> '' and not active),
  'configured', array(select lower(name) from pg_file_settings where name is not null),
  'is_archiving', current_setting('archive_mode') <> 'off')
from pg_database d, to_jsonb(d) j where datname = 'template0'";

/// No index depends on the old version, or the upgrade would have been refused.
const REFRESH_ICU: &str = "update pg_database set datcollversion = \
    pg_database_collation_actual_version(oid) where datlocprovider = 'i' and datcollversion <> ''";

/// What the new data directory must have in common with the old, and what it will lack.
#[derive(Debug, Deserialize)]
struct Layout {
    /// The role that `initdb` created.
    owner: String,
    segment_mib: u32,
    has_checksums: bool,
    encoding: String,
    collate: String,
    ctype: String,
    provider: Option<String>,
    locale: Option<String>,
    has_icu: bool,
    origins_max: u32,
    tablespaces: Vec<String>,
    physical_slots: Vec<String>,
    /// The logical slots without a consumer.
    idle_slots: Vec<String>,
    /// The settings that do not have their defaults.
    configured: Vec<String>,
    is_archiving: bool,
}

fn refused(cause: String) -> PostgresError {
    refusal("cannot upgrade", cause)
}

/// Undoes the only change that `pg_upgrade` makes to an old data directory.
pub(super) fn restore_control_file(database: &MountedDatabase) -> Result<(), PostgresError> {
    let (control, disabled) = ("data/global/pg_control", "data/global/pg_control.old");
    if database.exists(control) || !database.exists(disabled) {
        return Ok(());
    }
    tracing::warn!("rolling back an unfinished upgrade");
    database.rename(disabled, control)
}

/// One upgrade. Its steps are `prepare`, `check` and `ready` while the server runs, and then `run`.
pub struct Upgrade<'a> {
    database: &'a MountedDatabase,
    old: Programs,
    new: Programs,
    layout: Layout,
    /// Those of the old version and of the new one.
    defaults: Vec<Defaults>,
    /// What `initdb` put into the new data directory.
    own_files: Vec<String>,
    /// The new version's checkpoint at the commit.
    committed: Option<Position>,
    is_over: &'a dyn Fn() -> bool,
    notify: &'a dyn Fn(&str),
}

impl<'a> Upgrade<'a> {
    /// Prepares an upgrade of the running `database`: to the programs in `directory`, to those of
    /// version `to`, or to the newest installed. `notify` receives its progress.
    ///
    /// # Errors
    /// When the programs are missing or older than the database.
    pub fn new(
        database: &'a MountedDatabase,
        to: Option<u32>,
        directory: Option<&Path>,
        is_over: &'a dyn Fn() -> bool,
        notify: &'a dyn Fn(&str),
    ) -> Result<Self, PostgresError> {
        let old = database.programs()?;
        let new = match directory {
            Some(directory) => old.at(directory).ok_or_else(|| {
                let cause = "has no postgres and initdb that the server's user can run";
                refused(format!("{} {cause}", directory.display()))
            })?,
            None => old.newest(to).ok_or_else(|| {
                let cause = format!(
                    "PostgreSQL {} is not installed. Hint: install it on every machine, or name \
                     the directory of its programs",
                    to.unwrap_or_default()
                );
                refused(cause)
            })?,
        };
        let (from, found) = (old.major(), new.major());
        if let Some(to) = to.filter(|to| *to != found) {
            return Err(refused(format!("the programs have version {found}, not {to}")));
        }
        if found < from {
            return Err(refused(format!("{found} is older than the database's {from}")));
        }
        if found > from {
            new.require_tested()?;
        }
        let session = Session::connect(&database.places.address(), is_over)?;
        let layout = session.json(LAYOUT, is_over)?;
        let defaults = vec![session.json(Defaults::QUERY, is_over)?];
        let (own_files, committed) = (Vec::new(), None);
        Ok(Self { database, old, new, layout, defaults, own_files, committed, is_over, notify })
    }

    /// Returns the old and the new major version.
    #[must_use]
    pub fn versions(&self) -> (u32, u32) {
        (self.old.major(), self.new.major())
    }

    /// Returns what the user has to do after the upgrade.
    #[must_use]
    pub fn notes(&self) -> Vec<String> {
        let Layout { physical_slots, configured, is_archiving, .. } = &self.layout;
        let slots = format!(
            "physical replication slots are dropped: {}. Rebuild their standbys from a new base \
             backup",
            physical_slots.join(", ")
        );
        let is_set = |name: &str| configured.iter().any(|other| other == name);
        let changes = self.defaults.first_chunk().and_then(|[old, new]| old.changes(new, is_set));
        let has_updates = self.database.exists(&format!("{WORK}/update_extensions.sql"));
        let notes = [
            (true, "run ANALYZE in each database to refresh the planner's statistics".to_string()),
            (has_updates, "extensions have newer versions: run ALTER EXTENSION ... UPDATE".into()),
            (!physical_slots.is_empty(), slots),
            (changes.is_some(), changes.unwrap_or_default()),
            (*is_archiving, "timelines restart at 1: use a new WAL archive and base backup".into()),
        ];
        notes.into_iter().filter_map(|(applies, note)| applies.then_some(note)).collect()
    }

    /// Creates the new data directory, and checks the user's configuration with it.
    ///
    /// # Errors
    /// Says what prevents the upgrade.
    pub fn prepare(&mut self) -> Result<(), PostgresError> {
        self.check_tablespaces()?;
        if self.old.major() < KEPT_SINCE && !self.layout.idle_slots.is_empty() {
            return Err(refused(format!(
                "these logical replication slots have no consumer, and would lose their unsent \
                 changes: {}. Hint: connect their consumers, or drop them",
                self.layout.idle_slots.join(", ")
            )));
        }
        ReplicationState::read(&self.database.places.address(), self.old.major(), self.is_over)?;
        text_order::check_upgrade(&self.database.places.reporter.view(), &self.new)?;
        (self.notify)(&format!("creating a data directory for PostgreSQL {}", self.new.major()));
        self.database.create_directory(WORK)?;
        self.database.write(&format!("{WORK}/hba.conf"), "local all all trust\n")?;
        self.create()?;
        self.copy_user_files()?;
        (self.notify)("checking the configuration files with the new version");
        self.try_configuration()
    }

    /// Checks the databases while the server keeps running. `is_over` must also return true once
    /// that has exited, and it must not be restarted meanwhile.
    ///
    /// # Errors
    /// Says what prevents the upgrade.
    pub fn check(&self, is_over: &dyn Fn() -> bool) -> Result<(), PostgresError> {
        (self.notify)("checking the databases with pg_upgrade");
        // pg_upgrade must act as the role that `initdb` created, under one name in both servers.
        // Quorate has no password for that role in the old one, so its own role stands in.
        let owner = &self.layout.owner;
        let session = Session::connect(&self.database.places.address(), self.is_over)?;
        let assume = format!("alter role {ROLE} set role = {}", escape_identifier(owner));
        session.ask(&assume, self.is_over)?;
        let checked = self.pg_upgrade(ROLE, &["--check"], is_over, &mut |_| {});
        session.ask(&format!("alter role {ROLE} reset role"), self.is_over)?;
        checked
    }

    /// Gives the new data directory's only role the name that it has in the old one, and writes a
    /// checkpoint that keeps the shutdown short.
    ///
    /// # Errors
    /// When one of the servers fails.
    pub fn ready(&self) -> Result<(), PostgresError> {
        let owner = escape_literal(&self.layout.owner);
        let rename = format!("update pg_authid set rolname = {owner} where oid = 10");
        let server = self.start_new()?;
        server.connect("template1")?.ask(&rename, self.is_over)?;
        server.stop()?;
        Session::connect(&self.database.places.address(), self.is_over)?
            .ask("checkpoint", self.is_over)?;
        text_order::check_upgrade(&self.database.places.reporter.view(), &self.new)
    }

    /// Builds the upgraded data directory. The server must have been shut down.
    ///
    /// # Errors
    /// When a step fails. The next start then rolls the upgrade back.
    pub fn run(&mut self) -> Result<(), PostgresError> {
        let replication = self.examine_again()?;
        self.copy_user_files()?;
        self.pg_upgrade(&self.layout.owner, &[], self.is_over, &mut |line| {
            line.strip_suffix(" ok").into_iter().for_each(|step| (self.notify)(step.trim()));
        })?;
        let icu = |programs| SortVersions::installed(programs).icu;
        let has_new_icu = self.layout.has_icu && icu(&self.old) != icu(&self.new);
        if !replication.is_empty() || has_new_icu {
            (self.notify)("restoring what pg_upgrade leaves out");
            let server = self.start_new()?;
            replication.restore(&server, self.is_over)?;
            if has_new_icu {
                server.connect("postgres")?.ask(REFRESH_ICU, self.is_over)?;
            }
            server.stop()?;
        }
        let record = datadir::programs_record(&self.new.major().to_string());
        self.database.write(&record, &self.new.directory().to_string_lossy())?;
        self.committed = Some(ControlFile::read_in(&*self.database.storage, NEW)?.redo);
        Ok(())
    }

    /// Replaces the data directory with the one that [`Self::run`] has built.
    ///
    /// # Errors
    /// When it cannot be renamed.
    pub fn commit(&self) -> Result<(), PostgresError> {
        self.database.commit(NEW)
    }

    /// Restores the old version after the commit, if the new one has not run. No server may be
    /// running. Returns whether the old version starts next.
    ///
    /// # Errors
    /// When the files cannot be read or renamed.
    pub fn revert(&self) -> Result<bool, PostgresError> {
        self.database.settle()?;
        if !self.database.exists(OLD) {
            return Ok(true);
        }
        let control = ControlFile::read(&*self.database.storage)?;
        let is_untouched = control.is_shut_down() && Some(control.redo) == self.committed;
        if is_untouched {
            self.database.commit(OLD)?;
            self.database.settle()?;
        }
        Ok(is_untouched)
    }

    fn command(&self, program: &str) -> Command {
        self.new.job_in(&self.database.path(WORK), program, "KILL")
    }

    fn create(&mut self) -> Result<(), PostgresError> {
        let Layout { segment_mib, encoding, collate, ctype, provider, locale, .. } = &self.layout;
        let mut command = self.command("initdb");
        command.args(["--no-sync", "--auth=reject", "--username", ROLE, "--encoding", encoding]);
        command.args(["--lc-collate", collate, "--lc-ctype", ctype]);
        command.arg(format!("--wal-segsize={segment_mib}"));
        if self.layout.has_checksums {
            command.arg("--data-checksums");
        } else if self.new.major() >= 18 {
            command.arg("--no-data-checksums");
        }
        if let Some(locale) = locale {
            let provider = if provider.as_deref() == Some("i") { "icu" } else { "builtin" };
            command.args(["--locale-provider", provider, &format!("--{provider}-locale={locale}")]);
        }
        command.arg("--pgdata").arg(self.database.path(NEW));
        job::run("initdb", command, self.is_over, &mut |_| {})?;
        self.own_files = self.names(NEW).filter(|it| !CONFIGURATION.contains(&&**it)).collect();
        Ok(())
    }

    fn names(&self, directory: &str) -> impl Iterator<Item = String> + use<> {
        self.database.storage.list(directory).into_iter().map(|(name, _)| name)
    }

    /// Copies the configuration, and whatever else users have put into the old data directory.
    fn copy_user_files(&self) -> Result<(), PostgresError> {
        let is_users = |it: &String| !self.own_files.contains(it) && !TRANSIENT.contains(&&**it);
        for name in self.names(NEW).filter(is_users) {
            self.database.remove(&format!("{NEW}/{name}"))?;
        }
        for name in self.names(DATA).filter(is_users) {
            self.database.copy(&format!("{DATA}/{name}"), &format!("{NEW}/{name}"))?;
        }
        // Version 18 has split this limit from `max_replication_slots`. Its default is 10.
        if self.old.major() < 18 && self.new.major() >= 18 && self.layout.origins_max > 10 {
            let line = format!("\nmax_active_replication_origins = {}\n", self.layout.origins_max);
            put(&self.new, &self.database.path(NEW).join(OWN), &line)?;
        }
        Ok(())
    }

    fn check_tablespaces(&self) -> Result<(), PostgresError> {
        if self.layout.tablespaces.is_empty() {
            return Ok(());
        }
        Err(refused(format!(
            "pg_upgrade cannot move the tablespaces on the volume: {}. Hint: move their contents \
             to pg_default, and drop them",
            self.layout.tablespaces.join(", ")
        )))
    }

    /// Starts the new version with the user's files, which may use what it no longer has.
    fn try_configuration(&mut self) -> Result<(), PostgresError> {
        let server = SideServer::start(self.database, &self.new, NEW, SMALL, self.is_over);
        let server = server.map_err(|error| {
            let PostgresError::Failed { words, .. } = &error else { return error };
            refused(format!(
                "PostgreSQL {} does not start with this configuration:\n  {words}\nHint: remove \
                 the setting or install the library, and try again",
                self.new.major()
            ))
        })?;
        self.defaults.push(server.connect("template1")?.json(Defaults::QUERY, self.is_over)?);
        server.stop()
    }

    /// Starts the new version as `pg_upgrade` does: nothing may write to the shared files.
    fn start_new(&self) -> Result<SideServer<'a>, PostgresError> {
        SideServer::start(self.database, &self.new, NEW, &format!("-b {SMALL}"), self.is_over)
    }

    /// Returns the option that keeps the old version from archiving through a library.
    fn no_archive_library(&self) -> &'static str {
        if self.old.major() >= 15 { "-c archive_library=" } else { "" }
    }

    /// Reads the old version's final state. Clients may have changed it since the check.
    fn examine_again(&mut self) -> Result<ReplicationState, PostgresError> {
        let options = format!("-b -c shared_buffers=128MB {}", self.no_archive_library());
        let server = SideServer::start(self.database, &self.old, DATA, &options, self.is_over)?;
        let layout = server.connect("postgres").and_then(|main| main.json(LAYOUT, self.is_over));
        let state = ReplicationState::read(&server.address(), self.old.major(), self.is_over);
        // Also after a refusal, because a crash would empty the unlogged tables.
        server.stop()?;
        self.layout = layout?;
        self.check_tablespaces().and(state)
    }

    fn pg_upgrade(
        &self,
        role: &str,
        arguments: &[&str],
        is_over: &dyn Fn() -> bool,
        on_line: &mut dyn FnMut(&str),
    ) -> Result<(), PostgresError> {
        let mut command = self.command("pg_upgrade");
        command.args(["--link", "--username", role]).args(arguments);
        // The volume keeps writes in order, and the commit syncs them.
        command.arg("--no-sync");
        command.arg("--old-bindir").arg(self.old.directory());
        command.arg("--new-bindir").arg(self.new.directory());
        command.arg("--old-datadir").arg(self.database.path(DATA));
        command.arg("--new-datadir").arg(self.database.path(NEW));
        // The watchdog finds a server by its socket there.
        command.arg("--socketdir").arg(self.database.places.sockets());
        let old_port = if arguments.is_empty() { PORT.into() } else { crate::PORT.to_string() };
        command.args(["--old-port", &old_port, "--new-port", PORT]);
        let library = self.no_archive_library();
        command.args(["--old-options", &format!("{ISOLATED} {ACCESS} {library}")]);
        command.args(["--new-options", &format!("{ISOLATED} {ACCESS} {SMALL}")]);
        let outcome = job::run("pg_upgrade", command, is_over, on_line);
        orphans::end()?;
        outcome.map(drop).map_err(|mut error| {
            if let PostgresError::Failed { words, .. } = &mut error {
                words.push_str(&self.reports(words));
            }
            error
        })
    }

    /// Returns the ends of the files that a failure's `output` names. They are removed afterwards.
    fn reports(&self, output: &str) -> String {
        let root = format!("{}/", self.database.places.files.display());
        let paths = output.split(&root).skip(1).filter_map(|it| it.split(['"', '\n']).next());
        let reports = paths.filter(|path| path.ends_with(".txt") || path.ends_with(".log"));
        reports.map(|path| format!("\n{path}:\n  {}", self.tail(path))).collect()
    }

    fn tail(&self, path: &str) -> String {
        let text = self.database.read(path).unwrap_or_default();
        let lines: Vec<&str> = text.lines().filter(|line| !line.trim().is_empty()).collect();
        lines.get(lines.len().saturating_sub(REPORT_LINES)..).unwrap_or_default().join("\n  ")
    }
}
