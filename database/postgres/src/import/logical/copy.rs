//! Builds the data directory of a logical import, on a server that no client reaches.

use std::cell::Cell;
use std::path::Path;
use std::time::Duration;

use postgres_protocol::escape::{escape_identifier, escape_literal};
use postgres_protocol::password::scram_sha_256;
use quorate_runtime::clock::{Clock, Timestamp};

use super::schema::{self, RELATIONS};
use super::slot::NewSlot;
use super::{TEMPORARY_SETTINGS, rows, write_guard};
use crate::import::findings::list;
use crate::import::session::SourceSession;
use crate::import::source::Source;
use crate::import::{CONTROL_DATABASE, COPY, ImportRecord, REFUSED, WORK, configuration, password};
use crate::mounted::refusal;
use crate::side_server::{SMALL, SideServer};
use crate::sql::{self, MAKE, ROLE};
use crate::{MountedDatabase, PostgresError, USER, datadir, job, put};

/// The options of that server. The volume writes each page atomically.
const LOADING: &str = "-c hba_file=import/hba.conf -c full_page_writes=off -c wal_level=replica \
    -c maintenance_work_mem=256MB -c cron.launch_active_jobs=off";

/// How often the size of the copy is measured.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Runs `pg_dump` with all further arguments, and restores its output. `sh` has no `pipefail`.
const TRANSFER: &str = r#"target=$1; shift; { "$0/pg_dump" "$@" || kill 0; } |
    "$0/pg_restore" --create --exit-on-error --no-tablespaces --dbname "$target""#;

struct Loader<'a> {
    record: &'a ImportRecord,
    database: &'a MountedDatabase,
    source: &'a Source<'a>,
    server: &'a SideServer<'a>,
}

/// Creates the copy, with subscriptions that start with its next server. `on_progress` receives its
/// size, and that of the source.
pub(in crate::import) fn run(
    record: &ImportRecord,
    database: &MountedDatabase,
    source: &Source<'_>,
    on_progress: &dyn Fn(u64, u64),
) -> Result<(), PostgresError> {
    record.restore_source(source)?;
    let names = Vec::from_iter(record.subscriptions().map(|(name, _)| escape_literal(name)));
    let query = format!(
        "select json_build_array(pg_get_userbyid(10), sum(pg_database_size(oid)), \
         txid_current() >> 32) from pg_database where datname in ({})",
        names.join(",")
    );
    let (owner, total, epoch): (String, u64, u64) = source.query(None, &[&query])?;
    on_progress(0, total);
    let measured = Cell::new(Clock::start());
    let is_over = &|| {
        if measured.get().now() > Timestamp::new(PROGRESS_INTERVAL) {
            measured.set(Clock::start());
            on_progress(size(database).min(total), total);
        }
        (source.is_over)()
    };
    // The dump names the source's first role as the grantor of memberships, which only that can be.
    let initdb = datadir::initdb(source.programs, &database.path(COPY), &owner);
    job::run("initdb", initdb, is_over, &mut |_| {})?;
    // Applications store transaction IDs, which must keep growing.
    let epoch = format!("--epoch={}", epoch + 2);
    source.programs.run("pg_resetwal", &[Path::new(&epoch), &database.path(COPY)])?;
    configuration::adopt(database, record)?;
    database.write(&format!("{WORK}/hba.conf"), "local all all trust\n")?;
    let options = format!("{SMALL} {LOADING}");
    let server = SideServer::start(database, source.programs, COPY, &options, is_over)?;
    let loader =
        Loader { record, database, source: &Source { is_over, ..*source }, server: &server };
    loader.copy_roles(&owner)?;
    record.subscriptions().try_for_each(|(name, _)| loader.rehearse(name))?;
    for (name, slot) in record.subscriptions() {
        loader.copy_database(name, &slot)?;
        loader.subscribe(name, &slot)?;
    }
    server.stop()?;
    let settings = "default_transaction_read_only = on\ncron.launch_active_jobs = off\n";
    database.write(TEMPORARY_SETTINGS, settings)?;
    let include = format!("include_if_exists '../{TEMPORARY_SETTINGS}'\n");
    put(source.programs, &database.path(COPY).join("postgresql.conf"), &include)
}

/// Returns the size of the databases that were created in the copy.
fn size(database: &MountedDatabase) -> u64 {
    let list = |path: &str| database.storage.list(&format!("{COPY}/base{path}"));
    let created = list("").into_iter().filter(|(oid, _)| oid.parse().unwrap_or(0_u32) >= 16384);
    created.flat_map(|(oid, _)| list(&format!("/{oid}"))).map(|(_, bytes)| bytes).sum()
}

fn set_password(role: &str, password: &str) -> String {
    let verifier = scram_sha_256(password.as_bytes());
    format!("alter role {} password '{verifier}';\n", escape_identifier(role))
}

/// Shortens what a failed restore has `printed` to the error, and the start of its statement.
fn restore_error(printed: &[String]) -> String {
    let mut parts = Vec::new();
    for line in printed {
        if let Some(statement) = line.strip_prefix("Command was:") {
            parts.push(format!("in {}", schema::excerpt(statement)));
            break;
        }
        parts.extend(line.split_once("ERROR:").map(|(_, message)| message.trim().to_string()));
    }
    if parts.is_empty() { printed.join("; ") } else { parts.join(", ") }
}

impl Loader<'_> {
    /// Returns the connection string of the copy.
    fn target(&self, role: &str) -> String {
        let sockets = self.server.sockets.to_string_lossy();
        // The restored event triggers must not fire.
        let options = sql::command_line(sql::settings(self.source.programs.major()))
            + " -c session_replication_role=replica";
        let pairs =
            [("host", &*sockets), ("user", role), ("dbname", "template1"), ("options", &options)];
        crate::import::conninfo::join(pairs)
    }

    fn copy_roles(&self, owner: &str) -> Result<(), PostgresError> {
        let Self { record, database, source, .. } = self;
        let roles = schema::roles(source)?;
        database.write(&schema::file("roles"), &roles)?;
        let creation = |role| format!("\nCREATE ROLE {};\n", escape_identifier(role));
        let mut script = roles.replacen(&creation(owner), "\n", 1);
        script.extend((!roles.contains(&creation(USER))).then(|| creation(USER)));
        // The workers of the subscriptions run as Quorate's role.
        script += &format!(
            "{MAKE}; select format('alter role {ROLE} set %s = 0', name) from pg_settings where name
              ~ '^(default_transaction_read_only|(statement|lock|transaction)_timeout)$' \\gexec
            alter role {USER} superuser login;
            update pg_authid set rolvaliduntil = null where rolname = '{USER}';\n"
        );
        script.extend(source.connection.password().map(|own| set_password(&record.role, own)));
        script += &set_password(USER, &password::of_cluster(database)?);
        let file = schema::file("own-roles");
        database.write(&file, &script)?;
        let mut psql = source.programs.job("psql");
        psql.args(["-qX", "--set=ON_ERROR_STOP=1", "--dbname", &self.target(owner), "--file"]);
        psql.arg(database.path(&file));
        job::run("psql", psql, source.is_over, &mut |_| {}).map(drop)
    }

    /// Replaces the database `name` by a dump with these further `options`.
    fn transfer(
        &self,
        name: &str,
        options: &[&str],
        on_line: &mut dyn FnMut(&str),
    ) -> Result<(), PostgresError> {
        let Self { source, server, .. } = self;
        let remove = format!("drop database if exists {} (force)", escape_identifier(name));
        let session = server.connect(CONTROL_DATABASE)?;
        // A template cannot be dropped.
        let literal = escape_literal(name);
        let unmark =
            format!("update pg_database set datistemplate = false where datname = {literal}");
        [unmark, remove].iter().try_for_each(|own| session.ask(own, source.is_over).map(drop))?;
        let mut command = source.programs.job_at(Path::new("sh"));
        command.args(["-c", TRANSFER]).arg(source.programs.directory()).arg(self.target(USER));
        source.connect(&mut command, &[("dbname", name)]);
        command.env_remove("PGCLIENTENCODING");
        command.args(["--format=custom", "--compress=0", "--no-tablespaces", "--no-subscriptions"]);
        command.args(options);
        job::run("pg_dump | pg_restore", command, source.is_over, on_line).map(drop)
    }

    /// Restores the whole schema without rows, so that what would fail does so before the copy.
    fn rehearse(&self, name: &str) -> Result<(), PostgresError> {
        let Self { source, server, .. } = self;
        let mut printed = Vec::new();
        let restored =
            self.transfer(name, &["--schema-only"], &mut |line| printed.push(line.into()));
        if let Err(PostgresError::Failed { .. }) = restored {
            let cause = format!(
                "the schema of database {name} cannot be created here, so no rows were copied: {}. \
                 Hint: change or drop that object, or its extension, on the source. Or import into \
                 the source's version, and upgrade afterwards",
                restore_error(&printed)
            );
            return Err(refusal(REFUSED, cause));
        }
        restored?;
        let mut session = SourceSession::open(source, &[("dbname", name)])?;
        let copy = server.connect(name)?;
        rows::prepare(&mut session, &copy, source.is_over)?;
        let mut differing = Vec::new();
        for table in rows::tables(&mut session, source.is_over)? {
            if !table.is_dumped && table.differs(&mut session, &copy, source.is_over)? {
                differing.push(table.name);
            }
        }
        if differing.is_empty() {
            return Ok(());
        }
        let cause = format!(
            "in database {name}, tables of extensions have other rows than in a new installation, \
             and a dump leaves those out: {}. Hint: update or drop the extensions",
            list(&differing)
        );
        Err(refusal(REFUSED, cause))
    }

    fn copy_database(&self, name: &str, slot: &str) -> Result<(), PostgresError> {
        let Self { record, database, source, .. } = self;
        // A publication of all tables would make updates fail on a new one without a key.
        let publish = format!(
            "do $$ begin execute ({RELATIONS} select concat('create publication {}', \
             ' for table ' || string_agg('only ' || name, ',')) from relations \
             where is_publishable); end $$",
            record.slot
        );
        source.run(Some(name), &[&publish])?;
        // Before the snapshot, so that no later change is missed.
        database.write(&schema::file(slot), &schema::describe(record, source, name)?)?;
        let slot = NewSlot::create(source, name, slot)?;
        self.transfer(
            name,
            &["--no-unlogged-table-data", "--snapshot", &slot.snapshot],
            &mut |_| {},
        )
    }

    fn subscribe(&self, name: &str, slot: &str) -> Result<(), PostgresError> {
        let publication = &self.record.slot;
        let connection = |passfile: &str| {
            escape_literal(&self.record.source.with(&[("dbname", name), ("passfile", passfile)]))
        };
        // The owner of a table may be subject to its row security.
        let as_owner = if self.source.programs.major() >= 16 { ", run_as_owner" } else { "" };
        let statements = format!(
            "set session_replication_role = replica; drop publication {publication};
            create subscription {slot} connection {} publication {publication}
              with (create_slot = false, copy_data = false, streaming = off{as_owner});
            alter subscription {slot} connection {}",
            connection(&password::path(self.database).to_string_lossy()),
            connection(password::FROM_DATA)
        );
        let session = self.server.connect(name)?;
        let mut all = [statements, "analyze".into()].into_iter().chain(write_guard::install());
        all.try_for_each(|statement| session.ask(&statement, self.source.is_over).map(drop))
    }
}
