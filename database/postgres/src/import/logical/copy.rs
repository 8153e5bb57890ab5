//! Builds the data directory of a logical import, on a server that no client reaches.

use std::cell::Cell;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use postgres_protocol::escape::{escape_identifier, escape_literal};
use postgres_protocol::password::scram_sha_256;
use quorate_runtime::clock::{Clock, Timestamp};

use super::schema::{self, RELATIONS};
use super::{CONTROL_DATABASE, TEMPORARY_SETTINGS, write_guard};
use crate::import::session::SourceSession;
use crate::import::source::Source;
use crate::import::{COPY, ImportRecord, PASSWORDS, WORK, configuration};
use crate::mounted::refusal;
use crate::side_server::{SMALL, SideServer};
use crate::sql::{self, MAKE, ROLE};
use crate::{MountedDatabase, PostgresError, USER, datadir, doing, job, put};

/// The options of that server. The volume writes each page atomically.
const LOADING: &str = "-c hba_file=import/hba.conf -c full_page_writes=off -c wal_level=replica \
    -c maintenance_work_mem=256MB -c cron.launch_active_jobs=off";

/// How often the size of the copy is measured.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// How long a new slot may wait for the transactions in progress.
const SLOT_TIMEOUT: Duration = Duration::from_secs(120);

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

    fn run(&self, program: &'static str, command: Command) -> Result<(), PostgresError> {
        job::run(program, command, self.source.is_over, &mut |_| {}).map(drop)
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
        script.extend(record.source.password().map(|own| set_password(&record.role, own)));
        let password = quorate_runtime::user_file::read_password(&database.places.password);
        script += &set_password(USER, &password.map_err(doing("reading the password"))?);
        let file = schema::file("own-roles");
        database.write(&file, &script)?;
        let mut psql = source.programs.job("psql");
        psql.args(["-qX", "--set=ON_ERROR_STOP=1", "--dbname", &self.target(owner), "--file"]);
        psql.arg(database.path(&file));
        self.run("psql", psql)
    }

    fn copy_database(&self, name: &str, slot: &str) -> Result<(), PostgresError> {
        let Self { record, database, source, server } = self;
        // A publication of all tables would make updates fail on a new one without a key.
        let publish = format!(
            "do $$ begin execute ({RELATIONS} select concat('create publication {}', \
             ' for table ' || string_agg('only ' || name, ',')) from relations \
             where is_publishable); end $$",
            record.slot
        );
        let unreadable = format!(
            "{RELATIONS} select to_json(array(select name from relations \
            where is_of_extension and not is_readable))"
        );
        let unreadable: Vec<String> = source.query(Some(name), &[&publish, &unreadable])?;
        // Before the snapshot, so that no later change is missed.
        database.write(&schema::file(slot), &schema::describe(record, source, name)?)?;
        let mut holder =
            SourceSession::open(source, &[("dbname", name), ("replication", "database")])?;
        let create = format!("CREATE_REPLICATION_SLOT {slot} LOGICAL pgoutput EXPORT_SNAPSHOT");
        let is_late = sql::after(SLOT_TIMEOUT);
        let row = holder.ask(&create, &|| is_late() || (source.is_over)()).map_err(|error| {
            let cause = format!(
                "a write transaction on the source has been open for {SLOT_TIMEOUT:?}. Hint: end it"
            );
            if is_late() { refusal("creating a slot", cause) } else { error }
        })?;
        let snapshot = row.split('|').nth(2).ok_or_else(|| refusal("creating a slot", &row))?;
        let remove = format!("drop database if exists {} (force)", escape_identifier(name));
        server.connect(CONTROL_DATABASE)?.ask(&remove, source.is_over)?;
        let mut command = source.programs.job_at(Path::new("sh"));
        command.args(["-c", TRANSFER]).arg(source.programs.directory()).arg(self.target(USER));
        source.connect(&mut command, &[("dbname", name)]);
        command.env_remove("PGCLIENTENCODING").args([
            "--format=custom",
            "--compress=0",
            "--no-tablespaces",
        ]);
        command.args(["--no-subscriptions", "--no-unlogged-table-data", "--snapshot", snapshot]);
        command.args(unreadable.iter().flat_map(|table| ["--exclude-table-data", table]));
        self.run("pg_dump | pg_restore", command)
    }

    fn subscribe(&self, name: &str, slot: &str) -> Result<(), PostgresError> {
        let publication = &self.record.slot;
        // The path starts at the data directory, because each writer has its own mount point.
        let connection = |root: &str| {
            let passwords = format!("{root}/{PASSWORDS}");
            escape_literal(&self.record.source.with(&[("dbname", name), ("passfile", &passwords)]))
        };
        // The owner of a table may be subject to its row security.
        let as_owner = if self.source.programs.major() >= 16 { ", run_as_owner" } else { "" };
        let statements = format!(
            "set session_replication_role = replica; drop publication {publication};
            create subscription {slot} connection {} publication {publication}
              with (create_slot = false, copy_data = false, streaming = off{as_owner});
            alter subscription {slot} connection {}",
            connection("../.."),
            connection("..")
        );
        let session = self.server.connect(name)?;
        let mut all = [&*statements, "analyze"].into_iter().chain(write_guard::INSTALL);
        all.try_for_each(|statement| session.ask(statement, self.source.is_over).map(drop))
    }
}
