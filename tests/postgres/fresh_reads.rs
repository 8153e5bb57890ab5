//! Fresh reads on one machine, with a replica whose replay is stopped at will, and the choice of a
//! replica.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic)]

use std::io::Write;
use std::path::Path;
use std::{fs, thread};

use postgres::error::SqlState;
use postgres::{Client, Config, NoTls, SimpleQueryMessage};

use crate::support::cluster::Up;
use crate::support::postgres::{Psql, client, kill_primary, query, status};
use crate::support::{directory, require, run, signal, succeed, text, wait_until};

const COUNT: &str = "select count(*) from rows";

const IMPATIENT: &str = "-c quorate.read_timeout=200ms";

const EVENTUAL: &str = "-c quorate.reads=eventual";

const LATE: Result<String, SqlState> = Err(SqlState::T_R_SERIALIZATION_FAILURE);

struct Reader(Client);

impl Reader {
    /// Connects to `reader1`, with further `options`.
    fn connect(up: &Up, options: &str) -> Self {
        let password = fs::read_to_string(up.directory.join("postgres.password")).unwrap();
        let mut config = Config::new();
        config.host("127.0.0.1").port(up.file().read_only.unwrap().port());
        config.user("postgres").password(password.trim());
        config.options(&format!("-c quorate.replica=reader1 {options}"));
        Self(config.connect(NoTls).unwrap())
    }

    /// Returns the first column of the last row.
    fn ask(&mut self, sql: &str) -> Result<String, SqlState> {
        let messages = self.0.simple_query(sql).map_err(|error| code(&error))?;
        let value = |message: &SimpleQueryMessage| {
            let SimpleQueryMessage::Row(row) = message else { return None };
            row.get(0).map(String::from)
        };
        Ok(messages.iter().rev().find_map(value).unwrap_or_default())
    }
}

fn code(error: &postgres::Error) -> SqlState {
    error.code().unwrap_or_else(|| panic!("{error}")).clone()
}

/// Stops the replay of `reader1` until it is dropped. Its lag stays within the limits.
struct StoppedReplay(Option<u32>);

impl StoppedReplay {
    fn new(up: &Up) -> Self {
        let startup = "select pid from pg_stat_activity where backend_type = 'startup'";
        let pid = Reader::connect(up, "").ask(startup).unwrap().parse().ok();
        signal("-STOP", pid);
        Self(pid)
    }
}

impl Drop for StoppedReplay {
    fn drop(&mut self) {
        signal("-CONT", self.0);
    }
}

/// Starts a cluster with the table `rows`, and waits for its replicas.
fn start(name: &str, replicas: usize) -> Up {
    require::postgres();
    let flag = format!("--readers={replicas}");
    let up = Up::start_as(&directory(name), &["--postgres=0", "--readers-port=0", &flag]);
    query(&up.directory, "create table rows (id int)");
    wait_until("the replicas are open", || {
        let servers = status(&up.directory)["readers"]["servers"].clone();
        (0..replicas).all(|index| servers[index]["is_following"] == true)
    });
    up
}

/// Adds a row, and returns their number.
fn insert(home: &Path) -> Result<String, SqlState> {
    Ok(query(home, &format!("insert into rows values (1); {COUNT}")))
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_read_sees_every_commit_or_fails() {
    let up = start("pg-fresh", 2);
    no_request_gets_old_rows(&up);
    a_transaction_that_follows_another_in_one_request_is_fresh(&up);
    a_change_to_fresh_applies_at_once(&up);
    a_waiting_session_can_be_interrupted(&up);
    each_statement_is_fresh_unless_its_transaction_blocks_the_replay(&up);
    only_the_cursor_that_a_vacuum_waits_for_continues(&up);
    other_sessions_hold_no_read_up(&up);
    a_mistyped_setting_is_refused(&up);
    one_replica_can_be_reached(&up);
    a_mistyped_default_is_reported(&up);
    a_session_outlasts_the_loss_of_the_primary(&up);
    up.down();
}

fn no_request_gets_old_rows(up: &Up) {
    let home = &up.directory;
    let [mut fresh, mut eventual] = [IMPATIENT, EVENTUAL].map(|it| Reader::connect(up, it));
    let prepared = fresh.0.prepare(COUNT).unwrap();
    let before = insert(home);
    let stopped = StoppedReplay::new(up);
    query(home, "create table later (id int)");
    let after = insert(home);
    assert_eq!(eventual.ask(COUNT), before);
    for sql in [
        COUNT,
        "select from rows where id = 2",
        "table later",
        "copy rows to stdout",
        "do $$ begin end $$",
        "select pg_advisory_lock(1)",
        "declare held cursor with hold for table rows",
        "begin isolation level repeatable read; table rows",
    ] {
        assert_eq!(fresh.ask(sql), LATE, "{sql}");
    }
    fresh.ask("rollback").unwrap();
    let effects = "set quorate.reads = eventual; select count(*) from (select from pg_cursors \
        union all select from pg_locks where locktype = 'advisory') effects";
    assert_eq!(fresh.ask(effects).unwrap(), "0", "no refused statement has run");
    fresh.ask("reset quorate.reads").unwrap();
    let extended = fresh.0.query_one(&prepared, &[]).map(|_| String::new());
    assert_eq!(extended.map_err(|error| code(&error)), LATE);
    assert_eq!(fresh.ask(&format!("set quorate.reads = eventual; {COUNT}")), before);
    assert_eq!(fresh.ask(&format!("reset quorate.reads; {COUNT}")), LATE);
    fresh.ask("reset quorate.reads").unwrap();

    // With TLS, and with the default timeout.
    let mut psql = client(up, "psql");
    psql.env("PGPORT", up.file().read_only.unwrap().port().to_string());
    psql.env("PGSSLMODE", "require").env("PGOPTIONS", "-c quorate.replica=reader1");
    let mut waiting = Psql::spawn(psql);
    writeln!(waiting.input, "{COUNT};").unwrap();
    assert_eq!(fresh.ask(COUNT), LATE);
    drop(stopped);
    assert_eq!(waiting.query("").ok_or(SqlState::WARNING), after);
    fresh.ask("set quorate.read_timeout = '20s'").unwrap();
    assert_eq!(fresh.ask(COUNT), after);
}

fn a_transaction_that_follows_another_in_one_request_is_fresh(up: &Up) {
    for end in ["commit", "commit and chain"] {
        let mut reader = Reader::connect(up, "");
        let before = reader.ask(&format!("begin isolation level repeatable read; {COUNT}"));
        reader.ask("set quorate.read_timeout = 200").unwrap();
        let _stopped = StoppedReplay::new(up);
        assert_ne!(insert(&up.directory), before);
        assert_eq!(reader.ask(COUNT), before, "its own snapshot needs no wait");
        assert_eq!(reader.ask(&format!("{end}; {COUNT}")), LATE, "{end}");
    }
}

fn a_change_to_fresh_applies_at_once(up: &Up) {
    let home = &up.directory;
    let reload = |change: &str, value: &str| {
        query(home, &format!("alter system {change}"));
        query(home, "select pg_reload_conf()");
        let shown = || Reader::connect(up, "").ask("show quorate.reads").unwrap();
        wait_until(change, || shown() == value);
    };
    let function = "counted() returns bigint language sql set quorate.reads = fresh";
    query(home, &format!("create function {function} as '{COUNT}'"));
    reload("set quorate.reads = 'eventual'", "eventual");
    let mut idle = Reader::connect(up, IMPATIENT);
    let mut reader = Reader::connect(up, &format!("{EVENTUAL} {IMPATIENT}"));
    reload("reset all", "fresh");
    let before = Reader::connect(up, "").ask(COUNT);
    let _stopped = StoppedReplay::new(up);
    insert(home).unwrap();
    assert_eq!(idle.ask(COUNT), LATE);
    assert_eq!(reader.ask(COUNT), before);
    let change = "select set_config('quorate.reads', 'fresh', true)";
    assert_eq!(reader.ask(&format!("{change}; {COUNT}")), LATE);
    let refused = Err(SqlState::ACTIVE_SQL_TRANSACTION);
    assert_eq!(reader.ask("select counted()"), refused);
    let repeatable = format!("begin isolation level repeatable read; {change}");
    assert_eq!(reader.ask(&format!("{repeatable}; {COUNT}")), refused);
    reader.ask(&format!("rollback; {repeatable}")).unwrap();
    assert!(reader.ask(COUNT).is_ok(), "a transaction keeps its snapshot");
}

fn a_waiting_session_can_be_interrupted(up: &Up) {
    let mut reader = Reader::connect(up, "-c quorate.read_timeout=0");
    let mut other = Reader::connect(up, EVENTUAL);
    let terminate =
        reader.ask("select format('select pg_terminate_backend(%s)', pg_backend_pid())");
    let token = reader.0.cancel_token();
    let _stopped = StoppedReplay::new(up);
    insert(&up.directory).unwrap();
    thread::scope(|scope| {
        let read = scope.spawn(|| reader.ask(COUNT));
        wait_until("the read is cancelled", || {
            token.cancel_query(NoTls).is_ok() && read.is_finished()
        });
        assert_eq!(read.join().unwrap(), Err(SqlState::QUERY_CANCELED));
    });
    thread::scope(|scope| {
        let read = scope.spawn(|| reader.0.simple_query(COUNT).is_err());
        other.ask(&terminate.unwrap()).unwrap();
        assert!(read.join().unwrap());
    });
}

fn each_statement_is_fresh_unless_its_transaction_blocks_the_replay(up: &Up) {
    let home = &up.directory;
    let mut reader = Reader::connect(up, "");
    reader.ask(&format!("begin; set local quorate.read_timeout = 200; {COUNT}")).unwrap();
    let stopped = StoppedReplay::new(up);
    let after = insert(home);
    assert_eq!(reader.ask(COUNT), LATE);
    drop(stopped);
    assert_eq!(Reader::connect(up, "").ask(COUNT), after);
    assert_eq!(reader.ask(&format!("rollback and chain; {COUNT}")), after);
    let mut bystander = Reader::connect(up, "");
    bystander.ask("begin; set local quorate.read_timeout = 500; select 1").unwrap();
    query(home, "begin; lock rows; insert into rows values (1); commit");
    assert_eq!(bystander.ask("table later"), LATE, "it has no lock, so it waits");
    assert_eq!(reader.ask(COUNT), after, "it is not cancelled");
    assert_eq!(reader.ask(&format!("commit; {COUNT}")), Ok(query(home, COUNT)));
}

fn only_the_cursor_that_a_vacuum_waits_for_continues(up: &Up) {
    let home = &up.directory;
    let options = "autovacuum_enabled = off, vacuum_truncate = off";
    query(home, &format!("create table pinned with ({options}) as select generate_series(1, 9) n"));
    query(home, "delete from pinned where n > 5");
    let [mut holder, mut bystander] = [(); 2].map(|()| Reader::connect(up, ""));
    wait_until("the feedback has passed the deletion", || {
        let held = "select from pg_stat_replication where age(backend_xmin) > 0";
        query(home, &format!("select not exists({held})")) == "t"
    });
    holder.ask("begin; declare one cursor for table pinned; fetch one").unwrap();
    let other = "begin; set local quorate.read_timeout = 500; declare other cursor for select 1";
    bystander.ask(other).unwrap();
    query(home, "vacuum pinned");
    let after = insert(home);
    assert_eq!(bystander.ask(COUNT), LATE);
    assert_eq!(holder.ask("fetch one").unwrap(), "2", "it is not cancelled");
    assert_eq!(holder.ask(&format!("commit; {COUNT}")), after);
}

/// The default timeout applies to each of these reads.
fn other_sessions_hold_no_read_up(up: &Up) {
    let home = &up.directory;
    let [mut reader, mut long] = [(); 2].map(|()| Reader::connect(up, ""));
    query(home, "create table old as select generate_series(1, 1000) id");
    let count = "select count(*) from old";
    long.ask(&format!("begin isolation level repeatable read; {count}")).unwrap();
    query(home, "update old set id = -id");
    query(home, "vacuum old");
    assert_eq!(insert(home), reader.ask(COUNT));
    assert_eq!(long.ask(count).unwrap(), "1000", "the vacuum has not cancelled it");
    // This lock does, after `max_standby_streaming_delay`.
    query(home, "truncate old");
    assert_eq!(reader.ask(count).unwrap(), "0");
    // The replay of this waits for every backend.
    query(home, "create database brief");
    thread::scope(|scope| {
        let stopped = StoppedReplay::new(up);
        query(home, "drop database brief");
        let after = insert(home);
        let read = scope.spawn(|| reader.ask(COUNT));
        assert_eq!(Reader::connect(up, IMPATIENT).ask(COUNT), LATE);
        drop(stopped);
        assert_eq!(read.join().unwrap(), after);
    });
}

fn a_mistyped_setting_is_refused(up: &Up) {
    for options in ["-c quorate.reads=eventaul", "-c quorate.read_timeout=soon"] {
        assert_eq!(Reader::connect(up, options).ask(COUNT), Err(SqlState::INVALID_PARAMETER_VALUE));
    }
}

fn a_mistyped_default_is_reported(up: &Up) {
    let home = &up.directory;
    for (change, is_invalid) in [("set quorate.reads = 'eventaul'", true), ("reset all", false)] {
        query(home, &format!("alter system {change}"));
        query(home, "select pg_reload_conf()");
        wait_until(change, || {
            let problem = status(home)["readers"]["servers"][0]["problem"].to_string();
            problem.contains("quorate.reads is invalid") == is_invalid
        });
    }
    wait_until("reads work again", || Reader::connect(up, "").ask(COUNT).is_ok());
}

fn one_replica_can_be_reached(up: &Up) {
    let home = text(&up.directory);
    for name in ["reader1", "reader1", "reader2", "reader2"] {
        assert_eq!(
            Psql::connect_as(&up.directory, &["--on", name]).query("show cluster_name").unwrap(),
            name
        );
    }
    let unknown = run(&["pg", "psql", "--dir", home, "--on", "reader3", "-c", "select"]);
    assert!(String::from_utf8_lossy(&unknown.stderr).contains("reader1, reader2"), "{unknown:?}");
    let mut dump = client(up, "pg_dump");
    let target = tempfile::tempdir().unwrap();
    dump.env("PGPORT", up.file().read_only.unwrap().port().to_string());
    let dumped = dump.args(["-Fd", "--jobs=3", "-f", text(target.path())]).output().unwrap();
    assert!(dumped.status.success(), "{dumped:?}");
}

fn a_session_outlasts_the_loss_of_the_primary(up: &Up) {
    let home = &up.directory;
    let [mut reader, mut eventual] =
        ["-c quorate.read_timeout=1min", EVENTUAL].map(|it| Reader::connect(up, it));
    let mut impatient = Reader::connect(up, IMPATIENT);
    let before = insert(home);
    assert_eq!(reader.ask(COUNT), before);
    let writers = Vec::from_iter(up.file().writers().map(|writer| writer.pid));
    writers.iter().for_each(|pid| signal("-STOP", *pid));
    // PostgreSQL itself still answers, but no writer confirms its lease.
    wait_until("the lease has ended", || impatient.ask(COUNT) == LATE);
    assert_eq!(eventual.ask(COUNT), before);
    writers.iter().for_each(|pid| signal("-CONT", *pid));
    assert_eq!(insert(home), reader.ask(COUNT));
    wait_until("there is a standby", || {
        run(&["pg", "switch", "--dir", text(home), "--to", "reader2"]).status.success()
    });
    let after = insert(home);
    assert_eq!(reader.ask(COUNT), after);
    kill_primary(up);
    assert_eq!(reader.ask(COUNT), after);
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_replica_starts_with_pending_settings_and_is_reported_while_it_keeps_old_ones() {
    let up = start("pg-pending", 1);
    let home = &up.directory;
    let setting =
        |name: &str, on: &str| Psql::connect_as(home, &["--on", on]).query(&format!("show {name}"));
    let limit = query(home, "show max_connections");
    query(home, "alter system set max_connections = 50");
    query(home, "alter system set max_prepared_transactions = 10");
    query(home, "alter system set shared_preload_libraries = 'missing'");
    let append = |line: &str| {
        query(home, &format!("copy (select '{line}') to program 'cat >>postgresql.conf'"))
    };
    append("log_diconnections = on");
    append("work_mem = lots");
    succeed(&["pg", "reader", "add", "--dir", text(home)]);
    assert_eq!(setting("max_connections", "reader2").unwrap(), limit);
    let log = || fs::read_to_string(home.join("reader2/messages.txt")).unwrap();
    query(home, "alter system reset max_prepared_transactions");
    wait_until("it follows", || status(home)["readers"]["servers"][1]["is_following"] == true);
    assert!(!log().contains("replacing the server"), "{}", log());

    query(
        home,
        "copy (select where false) to program 'sed -i -e /log_dic/d -e /lots/d postgresql.conf'",
    );
    query(home, "alter system reset shared_preload_libraries");
    let mut long = Reader::connect(&up, "");
    long.ask("begin; select 1").unwrap();
    succeed(&["pg", "switch", "--dir", text(home)]);
    let problem = || status(home)["readers"]["servers"][0]["problem"].to_string();
    wait_until("the old server is reported", || problem().contains("old settings"));
    assert!(
        !String::from_utf8_lossy(&run(&["status", "--dir", text(home)]).stdout)
            .starts_with("HEALTHY")
    );
    assert_eq!(setting("max_connections", "reader1").unwrap(), "50");
    drop(long);
    wait_until("it has stopped", || problem() == "null");
    up.down();
}
