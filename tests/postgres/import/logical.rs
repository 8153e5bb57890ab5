//! Imports of a source like RDS, whose role `postgres` is no superuser.

use std::io::{self, Write};
use std::process::{Command, Stdio};
use std::{env, thread};

use quorate_runtime::clock::Clock;

use super::{
    Source, answer, assert_password_is_hidden, assert_refusal, cluster, fail_over, import, refusal,
    stdout, wait_for_source,
};
use crate::support::cluster::Up;
use crate::support::postgres::{Psql, query};
use crate::support::{Process, require, signal, wait_long_until, wait_until};

const IS_OPEN: &str = "select datallowconn from pg_database where datname = 'postgres'";

impl Source {
    fn managed(name: &str) -> Self {
        let source = Self::create(name);
        source.query("alter system set wal_level = logical");
        source.query(
            "create role postgres login replication; alter role postgres password 's3:cr-master'; \
             alter database postgres owner to postgres; alter table rows owner to postgres",
        );
        source.stop("fast");
        source.start();
        source
    }

    fn as_master(&self, program: &str) -> Command {
        let mut command = self.command(program);
        command.env("PGUSER", "postgres");
        command
    }

    fn import_logically(&self, up: &Up) -> Command {
        let mut command = import(up, &["start", &format!("host=127.0.0.1 port={}", self.port)]);
        command.env("PGPASSWORD", "s3:cr-master");
        command
    }

    /// Returns a session that a cut-over leaves alone.
    fn observer(&self) -> Psql {
        let mut command = self.command("psql");
        command.env("PGDATABASE", "template1");
        Psql::spawn(command)
    }

    fn reopen(&self) {
        self.observer().query("alter database postgres allow_connections true; select 1").unwrap();
    }
}

/// Changes the copy of `table` with `sql`, as only a superuser can.
fn tamper(up: &Up, table: &str, sql: &str) {
    let statements = format!(
        "begin read write; alter table {table} disable trigger quorate_import; {sql};
         alter table {table} enable always trigger quorate_import; commit"
    );
    query(&up.directory, &statements);
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_logical_import_refuses_what_it_cannot_carry_and_reopens_its_source() {
    require::postgres();
    let source = Source::managed("import-logical");
    let up = cluster("import-logical");
    source.query("create database others");
    source.run("psql", &["--dbname=others", "-c", "create table theirs ()"]);
    source.query(
        "select lo_create(4242); create table foreign_owned (id int primary key);
         create materialized view totals as select 1; create type kind as enum ('a');
         create table by_enum (kind kind) partition by hash (kind);
         create function inner_one(int) returns int immutable language sql as 'select $1';
         create function outer_one(int) returns int immutable language sql
             as 'select inner_one($1)';
         create table indexed (id int primary key); insert into indexed values (1);
         alter table indexed add constraint by_path check (outer_one(id) > 0), owner to postgres",
    );
    let printed = refusal(source.import_logically(&up));
    for name in ["public.rows", "4242", "foreign_owned", "others", "by_enum", "by_path", "totals"] {
        assert!(printed.contains(name), "{name}: {printed}");
    }
    source.query(
        "select lo_unlink(4242); drop table foreign_owned, by_enum, indexed;
         refresh materialized view totals with no data;
         alter table rows add primary key (n)",
    );
    let mut start = source.import_logically(&up);
    start.args(["--skip-database", "others", "--refresh-views"]);
    assert_eq!(answer(start)["source_status"], "streaming");
    assert_password_is_hidden(&up.directory);
    let write = "begin read write; delete from rows; select 1";
    assert_eq!(Psql::connect(&up.directory).query(write), None);
    tamper(&up, "rows", "insert into rows values (9)");
    assert_refusal(import(&up, &["finish"]), "public.rows");
    tamper(&up, "rows", "delete from rows");

    source.query("create view added as select");
    assert_refusal(import(&up, &["finish"]), "public.added");
    source.query("drop view added");

    // A frozen client keeps the cut-over waiting while the source is closed.
    let mut client = Psql::spawn(source.as_master("psql"));
    let insert = "insert into rows default values returning";
    let pid = client.query(&format!("{insert} pg_backend_pid()")).unwrap().parse().ok();
    let mut observer = source.observer();
    signal("-STOP", pid);
    let finish = import(&up, &["finish"]).spawn().map(Process).unwrap();
    wait_until("the source is closed", || observer.query(IS_OPEN).unwrap() == "f");
    // This change of a role makes the next attempt fail.
    observer.query("alter role app superuser; select 1").unwrap();
    fail_over(&up);
    wait_until("the source is open again", || observer.query(IS_OPEN).unwrap() == "t");
    signal("-CONT", pid);
    assert!(!{ finish }.0.wait().unwrap().success());
    observer.query("alter role app nosuperuser; select 1").unwrap();

    wait_for_source(&up, "streaming");
    source.query(&format!("refresh materialized view totals; {insert} n"));
    assert_eq!(answer(import(&up, &["finish"]))["phase"], "finished");
    assert_eq!(query(&up.directory, "table totals"), "1");
    assert_eq!(query(&up.directory, &format!("{insert} n, (select count(*) from rows)")), "3|2");
    source.stop("fast");
    source.start();
    assert_eq!(Psql::spawn(source.command("psql")).query("select 1"), None);
    up.down();
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_cut_over_is_refused_after_the_slot_was_advanced() {
    require::postgres();
    let source = Source::managed("import-advanced");
    let up = cluster("import-advanced");
    source.query(
        "alter table rows add primary key (n), add filler text;
         insert into rows (filler) select repeat('x', 1000) from generate_series(1, 10000)",
    );
    answer(source.import_logically(&up));
    let home = up.directory.clone();
    up.down();
    source.query("update rows set filler = 'skipped' where n = 5000");
    let slots = "from pg_replication_slots where not active";
    wait_until("the slot is free", || source.query(&format!("select count(*) {slots}")) == "1");
    source.query(&format!(
        "select pg_replication_slot_advance(slot_name, pg_current_wal_lsn()) {slots}"
    ));
    let up = Up::start_as(&home, &["--postgres=0", "--readers-port=0"]);
    wait_for_source(&up, "streaming");
    assert_refusal(import(&up, &["finish"]), "public.rows");
    assert_eq!(source.query(IS_OPEN), "t");
    up.down();
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_schema_that_cannot_be_restored_is_refused_before_the_copy() {
    require::postgres();
    let source = Source::managed("import-rehearsal");
    let up = cluster("import-rehearsal");
    // A dump has the grant, but not the function, which the extension's script does not create.
    source.query(
        "alter table rows add primary key (n); create extension seg;
         create function added() returns int language sql as 'select 1';
         alter extension seg add function added(); grant execute on function added() to app",
    );
    let printed = refusal(source.import_logically(&up));
    assert!(printed.contains("no rows were copied") && printed.contains("added()"), "{printed}");
    up.down();
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_cut_over_under_load_carries_every_kind_of_table_and_ends_every_session() {
    require::postgres();
    let source = Source::managed("import-kinds");
    let up = cluster("import-kinds");
    source.query(
        r#"alter table rows add primary key (n); grant pg_signal_backend to postgres;
        grant create on schema public to postgres; grant all on rows, rows_n_seq to app;
        create role expiring login in role app; alter role expiring set role = 'app';
        set role postgres;
        create table hashed (id int primary key, total int) partition by hash (id);
        create table hashed_0 partition of hashed for values with (modulus 2, remainder 0);
        create table hashed_1 partition of hashed for values with (modulus 2, remainder 1);
        insert into hashed select generate_series(1, 1000), 0;
        create table keyless (amount numeric); alter table keyless replica identity full;
        insert into keyless values (1.0);
        create table emptied (id serial primary key);
        create table "odd ""name" (id int primary key, at timestamptz, share float8, data json,
          twice int generated always as (id * 2) stored);
        insert into "odd ""name" values (1, now(), 0.1, '{"a":  1}');
        create materialized view counted as select count(*) from "odd ""name";"#,
    );
    let mut orphan = source.command("psql");
    orphan.env("PGUSER", "expiring");
    let mut orphan = Psql::spawn(orphan);
    let insert = "insert into rows default values returning n";
    orphan.query(insert).unwrap();
    source.query("drop role expiring");
    let mut start = source.import_logically(&up);
    start.arg("--refresh-views");
    answer(start);
    source.query(r#"insert into "odd ""name" values (2)"#);

    let mut session = Psql::spawn(source.command("psql"));
    let pid = session.query("select pg_backend_pid()").unwrap();
    assert_refusal(import(&up, &["finish"]), &format!("pid {pid}"));
    drop(session);

    let mut client = Psql::spawn(source.as_master("psql"));
    let changes = "update hashed set total = total + 1 where id % 100 = 0; \
        update keyless set amount = amount + 1; truncate emptied; \
        insert into emptied default values; select pg_sleep(0.01) is null";
    client.query(changes).unwrap();
    thread::scope(|scope| {
        let command = import(&up, &["finish"]);
        let finish = scope.spawn(|| answer(command));
        while !finish.is_finished() && client.query(changes).is_some() {}
    });
    assert_eq!(orphan.query(insert), None);
    source.reopen();
    assert_equal_tables(&source, &up);
    assert_eq!(query(&up.directory, "select * from counted"), "2");
    up.down();
}

fn assert_equal_tables(source: &Source, up: &Up) {
    let tables = "select oid::regclass from pg_class where oid >= 16384 and relkind = 'r'";
    for table in source.query(tables).lines() {
        let contents = format!("select count(*), sum(hashtextextended(t::text, 0)) from {table} t");
        assert_eq!(query(&up.directory, &contents), source.query(&contents), "{table}");
    }
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_cut_over_waits_for_a_slow_copy_but_not_for_a_blocked_one() {
    require::postgres();
    let source = Source::managed("import-backlog");
    let up = cluster("import-backlog");
    source.query("alter system set wal_sender_timeout = 0");
    // Each row takes the copy a second.
    source.query(
        "select pg_reload_conf(); alter table rows add primary key (n), add check (
         pg_sleep((current_setting('session_replication_role') = 'replica')::int) is not null)",
    );
    answer(source.import_logically(&up));
    let mut blocker = Psql::connect(&up.directory);
    blocker.query("begin read write; lock rows in share mode; select 1").unwrap();
    source.query("insert into rows select from generate_series(1, 3)");
    let printed = refusal(import(&up, &["finish"]));
    assert!(printed.contains("applied no change"), "{printed}");

    // The backlog continues past the commit that the cut-over waits for.
    let waiting = format!(
        "select count(*) from pg_stat_activity where application_name = 'quorate cutover' \
         and query like '%confirmed_flush_lsn%' and backend_start > '{}'",
        source.query("select now()")
    );
    let command = import(&up, &["finish"]);
    let finish = thread::spawn(|| answer(command));
    wait_until("the cut-over waits", || source.query(&waiting) == "1");
    source.query("insert into rows select from generate_series(1, 47)");
    drop(blocker);
    assert_eq!(finish.join().unwrap()["phase"], "finished");
    assert_eq!(query(&up.directory, "select count(*) from rows"), "50");
    up.down();
}

/// `QUORATE_TEST_IMPORT_SCALE` is pgbench's scale. The default makes a database of 1 GB.
#[test]
#[ignore = "long: is slow, and needs PostgreSQL and FUSE"]
fn a_large_logical_import_under_load_loses_nothing() {
    require::postgres();
    let scale = env::var("QUORATE_TEST_IMPORT_SCALE").unwrap_or_else(|_| "70".into());
    let source = Source::managed("import-logical-load");
    let up = cluster("import-logical-load");
    stdout(source.as_master("pgbench").args(["--initialize", "--scale", &scale]).output().unwrap());
    source.query(
        "alter table pgbench_history replica identity full; alter table rows add primary key (n)",
    );
    let size = source.query("select pg_size_pretty(pg_database_size('postgres'))");
    let mut load = source.as_master("pgbench");
    load.args(["--client=4", "--rate=500", "--time=3600"]);
    let _load = Process(load.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
    let clock = Clock::start();
    answer(source.import_logically(&up));
    let copied = clock.now().since(Default::default());

    let mut session = Psql::spawn(source.as_master("psql"));
    let insert = "insert into rows select from pg_sleep(0.01) returning n";
    let mut acknowledged = (session.query(insert).unwrap(), clock.now());
    let pause = thread::scope(|scope| {
        let command = import(&up, &["finish"]);
        let finish = scope.spawn(|| answer(command));
        while let Some(row) = session.query(insert).filter(|_| !finish.is_finished()) {
            acknowledged = (row, clock.now());
        }
        let probe = || Psql::connect(&up.directory).query("create table probe (); select 1");
        wait_long_until("a write succeeds", || probe().is_some());
        clock.now().since(acknowledged.1)
    });
    let kept = format!("select count(*) from rows where n <= {}", acknowledged.0);
    assert_eq!(query(&up.directory, &kept), acknowledged.0);
    source.reopen();
    assert_equal_tables(&source, &up);
    let transactions = source.query("select count(*) from pgbench_history");
    writeln!(
        io::stderr(),
        "imported {size} in {copied:.1?}, during {transactions} transactions; writes paused for \
         {pause:.2?}; the tables are equal"
    )
    .unwrap();
    up.down();
}
