//! An orderly stop is either clean or an error.

use std::process::{Command, Stdio};
use std::time::Duration;
use std::{fs, thread};

use quorate_runtime::clock::{Clock, Timestamp};

use super::{Database, Frozen, Shared, stderr};
use crate::support::cluster::Up;
use crate::support::postgres::{Psql, active_writer, status};
use crate::support::{Process, directory, require, text, wait_long_until, wait_until};

const UNLOGGED: &str = "create unlogged table staging as select generate_series(1, 1000)";

const COUNT: &str = "select count(*) from staging";

/// Freezes a backend, which keeps a shutdown from reaching its checkpoint.
fn block_shutdown(db: &Database) -> (Frozen, Psql) {
    let mut session = Psql::connect(&db.home);
    (Frozen::new([session.query("select pg_backend_pid()").unwrap().parse().unwrap()]), session)
}

/// Returns a frozen consumer of the slot `cdc`, which lacks a commit.
fn stall_consumer(db: &Database) -> (Frozen, Process) {
    db.query("select from pg_create_logical_replication_slot('cdc', 'test_decoding')");
    let mut consumer = Command::new(db.program("pg_recvlogical"));
    consumer.args(["--slot=cdc", "--start", "--no-loop", "--file=-", "--dbname"]);
    consumer.arg(format!("{} dbname=postgres", db.connection()));
    let consumer = Process(consumer.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
    wait_until("it streams", || db.query("select state from pg_stat_replication") == "streaming");
    let frozen = Frozen::new([consumer.0.id()]);
    db.query("create table events as select 1");
    (frozen, consumer)
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_final_stop_names_the_consumers_that_lack_commits() {
    require::postgres();
    let db = Database::start_in(&directory("safety-final"), &[("QUORATE_SHUTDOWN_TIMEOUT", "30")]);
    db.configure(&["wal_level = logical", "archive_mode = on", "archive_command = 'false'"]);
    let _consumer = stall_consumer(&db);
    let stopped = db.run(&["down"]);
    assert_eq!(stopped.status.code(), Some(1));
    for part in ["cleanly", "`cdc`", "archive"] {
        assert!(stderr(&stopped).contains(part), "{}", stderr(&stopped));
    }
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_pause_leaves_nothing_to_vacuum_or_to_archive() {
    require::postgres();
    let home = directory("safety-pause");
    let up = Up::start_as(&home, &["--postgres=0", "--readers-port=0", "--pause-after=1s"]);
    let db = Database { up, home };
    let archive = Shared::new();
    db.query("select 1");
    let command = format!("archive_command = 'sleep 2; touch {}/%f'", text(&archive.0));
    db.configure(&["archive_mode = on", &command]);
    let segment = db.query(
        "create table rows as select generate_series(1, 2000); \
         select pg_walfile_name(pg_current_wal_insert_lsn())",
    );
    wait_until("it is paused", || status(&db.home)["pause"]["is_paused"] == true);
    assert!(archive.names().contains(&segment));
    let due = "select n_ins_since_vacuum, n_mod_since_analyze, n_live_tup from pg_stat_user_tables";
    assert_eq!(db.query(due), "0|0|2000");
    db.up.down();
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_stalled_replication_consumer_does_not_make_a_switchover_a_crash() {
    require::postgres();
    let db = Database::start("consumer");
    db.configure(&["wal_level = logical", "wal_sender_timeout = 0"]);
    db.query(UNLOGGED);
    let _consumer = stall_consumer(&db);
    db.succeed(&["pg", "switch"]);
    assert_eq!(db.query(COUNT), "1000");
    assert_eq!(db.query("select slot_name from pg_replication_slots"), "cdc");
    db.up.down();
}

/// The shutdown outlasts the writer's timeout and that of `quorate up`, and writes all the time.
#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_slow_shutdown_is_waited_for() {
    require::postgres();
    let home = directory("safety-slow");
    let db = Database::start_in(&home, &[("QUORATE_SHUTDOWN_TIMEOUT", "8")]);
    db.query(UNLOGGED);
    let progress = db.up.file().files_of(&active_writer(&home).unwrap()).join("progress");
    let blocked = block_shutdown(&db);
    thread::scope(|scope| {
        scope.spawn(move || {
            let clock = Clock::start();
            while clock.now() < Timestamp::new(Duration::from_secs(12)) {
                let _ = fs::write(&progress, "x");
                thread::sleep(Duration::from_millis(100));
            }
            drop(blocked);
        });
        db.up.down();
    });
    let db = Database::start_in(&home, &[]);
    assert_eq!(db.query(COUNT), "1000");
    db.up.down();
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_forced_shutdown_is_reported_as_a_failure() {
    require::postgres();
    let db = Database::start_in(&directory("safety-forced"), &[("QUORATE_SHUTDOWN_TIMEOUT", "2")]);
    db.query("create table kept as select 7");
    for command in [&["pg", "switch"][..], &["down"]] {
        assert_eq!(db.query("table kept"), "7");
        let _blocked = block_shutdown(&db);
        let stopped = db.run(command);
        assert_eq!(stopped.status.code(), Some(1), "{command:?}");
        assert!(stderr(&stopped).contains("empties unlogged tables"), "{}", stderr(&stopped));
    }
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_switchover_gives_up_on_a_stuck_checkpoint() {
    require::postgres();
    let timeout = [("QUORATE_SHUTDOWN_TIMEOUT", "3")];
    let db = Database::start_in(&directory("safety-checkpoint"), &timeout);
    let checkpointer = "select pid from pg_stat_activity where wait_event = 'CheckpointerMain'";
    db.query("checkpoint");
    wait_until("the checkpointer is idle", || !db.query(checkpointer).is_empty());
    let frozen = Frozen::new([db.query(checkpointer).parse().unwrap()]);
    db.query("create table rows (id int)");
    let mut switch = Process::start(&["pg", "switch", "--dir", text(&db.home)]);
    wait_until("the switchover has given up, although a client commits", || {
        db.query("insert into rows values (1)");
        switch.0.try_wait().unwrap().is_some()
    });
    let error = std::io::read_to_string(switch.0.stderr.take().unwrap()).unwrap();
    assert!(error.contains("the primary is unchanged"), "{error}");
    drop(frozen);
    db.up.down();
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_primary_that_admits_no_session_is_restarted() {
    require::postgres();
    let db = Database::start("lockout");
    let faults = [
        "kill $0",
        "rm $(grep -o '/dev/shm/PostgreSQL[.0-9]*' /proc/$0/maps)",
        "rm \"$1\"/.s.PGSQL.*",
    ];
    for fault in faults {
        let pid = db.query("select split_part(pg_read_file('postmaster.pid'), e'\\n', 1)");
        let sockets = db.query(
            "select btrim(split_part(setting, ',', 1), '\"') from pg_settings \
                                where name = 'unix_socket_directories'",
        );
        // An open session keeps a smart shutdown waiting.
        let mut session = Psql::connect(&db.home);
        session.query("select 1").unwrap();
        let injected = Command::new("sh").args(["-c", fault, &pid, &sockets]).status();
        assert!(injected.unwrap().success(), "{fault}");
        wait_long_until(fault, || !fs::exists(format!("/proc/{pid}")).unwrap());
        assert_eq!(db.query("select 1"), "1");
    }
}
