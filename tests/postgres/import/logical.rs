//! Imports of a source like RDS, whose role `postgres` is no superuser.

use std::io::{self, Write};
use std::process::{Command, Stdio};
use std::{env, thread};

use quorate_runtime::clock::Clock;

use super::{
    Source, answer, assert_refusal, cluster, fail_over, import, refusal, stdout, wait_for_source,
};
use crate::support::cluster::Up;
use crate::support::postgres::{Psql, query};
use crate::support::{Process, require, signal, wait_long_until, wait_until};

const LIMIT: &str = "select datconnlimit from pg_database where datname = 'postgres'";

impl Source {
    fn managed(name: &str) -> Self {
        let source = Self::create(name);
        source.query("alter system set wal_level = logical");
        source.query(
            "create role postgres login replication password 'master'; \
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
        import(up, &["start", &format!("host=127.0.0.1 port={} password=master", self.port)])
    }
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_logical_import_refuses_what_it_cannot_carry_and_reopens_its_source() {
    require::postgres();
    let source = Source::managed("import-logical");
    let up = cluster("import-logical");
    source.query("select lo_create(4242); create table foreign_owned (id int primary key)");
    let printed = refusal(source.import_logically(&up));
    for name in ["public.rows", "4242", "foreign_owned"] {
        assert!(printed.contains(name), "{name}: {printed}");
    }
    source.query(
        "select lo_unlink(4242); drop table foreign_owned; alter table rows add primary key (n)",
    );
    assert_eq!(answer(source.import_logically(&up))["source_status"], "streaming");
    let write = "begin read write; delete from rows; select 1";
    assert_eq!(Psql::connect(&up.directory).query(write), None);
    let unguarded = |sql| {
        query(
            &up.directory,
            &format!("begin read write; set session_replication_role = replica; {sql}; commit"),
        )
    };
    unguarded("insert into rows values (9)");
    assert_refusal(import(&up, &["finish"]), "public.rows");
    unguarded("delete from rows");
    wait_until("the source is open", || source.query(LIMIT) == "-1");

    source.query("create view added as select");
    assert_refusal(import(&up, &["finish"]), "public.added");
    source.query("drop view added");

    // A frozen client keeps the cut-over waiting while the source is closed.
    let mut client = Psql::spawn(source.as_master("psql"));
    let insert = "insert into rows default values returning";
    let pid = client.query(&format!("{insert} pg_backend_pid()")).unwrap().parse().ok();
    let mut observer = source.command("psql");
    observer.env("PGDATABASE", "template1");
    let mut observer = Psql::spawn(observer);
    signal("-STOP", pid);
    let finish = import(&up, &["finish", "--timeout=600"]).spawn().map(Process).unwrap();
    wait_until("the source is closed", || observer.query(LIMIT).unwrap() == "0");
    // A superuser could still write, so the next attempt is refused.
    let mut superuser = Psql::spawn(source.command("psql"));
    superuser.query("select 1").unwrap();
    fail_over(&up);
    wait_until("the source is open again", || observer.query(LIMIT).unwrap() == "-1");
    signal("-CONT", pid);
    assert!(!{ finish }.0.wait().unwrap().success());
    drop(superuser);

    wait_for_source(&up, "streaming");
    source.query(&format!("{insert} n"));
    assert_eq!(answer(import(&up, &["finish"]))["phase"], "finished");
    assert_eq!(query(&up.directory, &format!("{insert} n, (select count(*) from rows)")), "3|2");
    assert_eq!(Psql::spawn(source.as_master("psql")).query("select 1"), None);
    up.down();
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
    for table in source.query("select relname from pg_stat_user_tables").lines() {
        let contents = format!("select count(*), sum(hashtextextended(t::text, 0)) from {table} t");
        assert_eq!(query(&up.directory, &contents), source.query(&contents), "{table}");
    }
    let transactions = source.query("select count(*) from pgbench_history");
    writeln!(
        io::stderr(),
        "imported {size} in {copied:.1?}, during {transactions} transactions; writes paused for \
         {pause:.2?}; the tables are equal"
    )
    .unwrap();
    up.down();
}
