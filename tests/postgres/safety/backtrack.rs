//! What a backtrack means for systems that have seen the abandoned history.

use std::fs;
use std::process::Command;

use super::{Database, Frozen, Other, Shared, stderr};
use crate::support::cluster::{Up, has_standby};
use crate::support::postgres::{kill_primary, query, restore_point, status};
use crate::support::{directory, fail, require, text, wait_until};

const TOUCH: &str = "select txid_current()";

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_subscriber_fails_instead_of_skipping_commits() {
    require::postgres();
    let (db, subscriber) = (Database::start("subscriber"), Other::start());
    db.configure(&["wal_level = logical"]);
    let table = "create table orders (id int primary key)";
    db.query(&format!("{table}; create publication everything for table orders"));
    subscriber.query(table);
    subscriber.query("alter system set wal_retrieve_retry_interval = '200ms'");
    subscriber.query("select pg_reload_conf()");
    let connection = db.connection();
    subscriber.query(&format!(
        "create subscription copy connection '{connection}' publication everything"
    ));
    db.query(
        "create subscription own connection 'host=/nowhere' publication p with (connect = false)",
    );
    db.query("alter subscription own enable");
    let receives = |id: u32| {
        db.query(&format!("insert into orders values ({id})"));
        let found = format!("select count(*) from orders where id = {id}");
        wait_until("the subscriber has the row", || subscriber.query(&found) == "1");
    };
    receives(1);
    let target = restore_point(&db.home, TOUCH);
    db.query("create table mistake as select generate_series(1, 100000)");
    receives(2);
    let seen = db.query("select pg_current_wal_lsn()");

    db.succeed(&["pg", "backtrack", "--to", &target]);
    assert_eq!(db.query("select count(*) from pg_replication_slots"), "0");
    assert_eq!(db.query(&format!("select pg_current_wal_lsn() > '{seen}'")), "t");
    assert_eq!(db.query("select subenabled from pg_subscription"), "f");
    wait_until("the subscriber fails", || {
        subscriber.query("select apply_error_count > 0 from pg_stat_subscription_stats") == "t"
            || db.logs("postgres.log").contains("slot \"copy\" does not exist")
    });
    // A consumer that recreates its slot and resumes from its old position skips nothing.
    db.query("select from pg_create_logical_replication_slot('copy', 'pgoutput')");
    receives(3);
    // Only a backtrack drops slots.
    db.succeed(&["pg", "switch"]);
    receives(4);
    db.up.down();
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn no_archived_file_name_is_used_twice() {
    require::postgres();
    let (db, archive) = (Database::start("archive"), Shared::new());
    let path = text(&archive.0);
    let command = format!("archive_command = 'test ! -f {path}/%f && cp %p {path}/%f'");
    db.configure(&["archive_mode = on", &command]);
    let archive_all = || {
        db.query("select pg_logical_emit_message(true, '', 'x')");
        let last = db.query("select pg_walfile_name(pg_switch_wal() - 1)");
        wait_until("the WAL is archived", || {
            db.query("select failed_count from pg_stat_archiver") != "0"
                || db.query("select last_archived_wal from pg_stat_archiver") == last
        });
        assert_eq!(db.query("select failed_count from pg_stat_archiver"), "0");
    };
    archive_all();
    let target = restore_point(&db.home, TOUCH);
    // The abandoned history gets a timeline of its own.
    crate::support::signal("-KILL", db.writer());
    for _ in 0..2 {
        archive_all();
        db.succeed(&["pg", "backtrack", "--to", &target]);
    }
    archive_all();
    // Without a gap, a restore of an old backup finds the newest timeline, and refuses it.
    let mut timelines = archive.names();
    timelines.retain(|name| name.ends_with(".history"));
    timelines.sort();
    assert_eq!(timelines, ["00000002.history", "00000003.history", "00000004.history"]);
    let backup = Shared::new();
    let mut command = Command::new(db.program("pg_basebackup"));
    command.args(["--checkpoint=fast", "--no-sync", "-d", &db.connection(), "-D"]);
    let made = command.arg(backup.0.join("data")).output().unwrap();
    assert!(made.status.success(), "{}", stderr(&made));
    db.up.down();
}

/// The effects that the command reports must not depend on whether anything was written since.
#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_backtrack_to_the_last_write_also_drops_the_slots() {
    require::postgres();
    let db = Database::start("last-write");
    restore_point(&db.home, TOUCH);
    let background =
        db.query("select pid from pg_stat_activity where wait_event ~ 'Main$|Hibernate'");
    let _frozen = Frozen::new(background.lines().map(|pid| pid.parse().unwrap()));
    db.query("select from pg_create_physical_replication_slot('standby')");
    let end = db.up.writer()["vdl"].to_string();
    db.succeed(&["pg", "backtrack", "--to", &end]);
    assert_eq!(db.query("select count(*) from pg_replication_slots"), "0");
    db.up.down();
}

/// No client can end a prepared transaction before the server is up.
#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_locked_subscription_does_not_keep_the_database_down() {
    require::postgres();
    let db = Database::start("locked");
    db.configure(&["max_prepared_transactions = 1"]);
    db.query("alter database template1 rename to renamed");
    db.query("create subscription own connection '' publication p with (connect = false)");
    db.query("begin; alter subscription own set (binary = true); prepare transaction 'held'");
    let target = restore_point(&db.home, TOUCH);
    let clone = super::copies::clone(&db, "locked-clone", &[]);
    clone.query("rollback prepared 'held'");
    clone.up.down();
    db.succeed(&["pg", "backtrack", "--to", &target]);
    assert_eq!(db.query("show max_logical_replication_workers"), "0");
    db.query("rollback prepared 'held'");
    db.up.down();
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn the_server_log_survives_a_backtrack() {
    require::postgres();
    let db = Database::start("collector");
    db.configure(&["logging_collector = on", "log_directory = 'pg_log'", "log_statement = ddl"]);
    db.query("create table precious ()");
    let target = restore_point(&db.home, TOUCH);
    db.query("drop table precious");
    let logged = "select bool_or(pg_read_file(current_setting('log_directory') || '/' || name) \
                  like '%drop table precious%') from pg_ls_logdir()";
    wait_until("the statement is logged", || db.query(logged) == "t");
    db.succeed(&["pg", "backtrack", "--to", &target]);
    // Either writer may run the primary after a backtrack.
    assert_eq!(db.query(logged), "t");
    db.succeed(&["pg", "switch"]);
    assert_eq!(db.query(logged), "t");
    let directory = db.query("show log_directory");
    db.up.down();
    // It is outside the cluster's directory if the server's user cannot reach that.
    fs::remove_dir_all(directory).unwrap();
}

/// These errors are raised after the server has left standard error for its own destination.
#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_startup_error_is_reported_wherever_the_server_logs() {
    require::postgres();
    let (db, logs) = (Database::start("startup"), Shared::new());
    db.query(&format!("alter system set log_directory = '{}'", text(&logs.0)));
    for (collector, destination) in [("on", "stderr"), ("on", "csvlog"), ("off", "syslog")] {
        db.query(&format!("alter system set logging_collector = {collector}"));
        db.query(&format!("alter system set log_destination = {destination}"));
        // No kept configuration helps once this file is gone.
        let rules = logs.0.join("missing-hba");
        db.query(&format!("copy (select) to program 'cat; cp pg_hba.conf {}'", text(&rules)));
        db.query(&format!("alter system set hba_file = '{}'", text(&rules)));
        db.succeed(&["pg", "switch"]);
        wait_until("a standby is ready", || has_standby(&db.up));
        fs::remove_file(&rules).unwrap();
        kill_primary(&db.up);
        wait_until(destination, || {
            status(&db.home)["problems"].to_string().contains("missing-hba")
        });
        db.succeed(&["pg", "reset", "hba_file"]);
    }
    db.up.down();
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_backtrack_without_a_standby_asks_for_a_restart() {
    require::postgres();
    let (home, options) = (directory("backtrack-no-standby"), ["--postgres", "--no-standby"]);
    let up = Up::start_as(&home, &options);
    query(&home, "create table kept as select 7");
    let point = restore_point(&home, TOUCH);
    query(&home, "drop table kept");
    let printed = fail(&["pg", "backtrack", "--to", &point, "--dir", text(&home)]);
    assert!(printed.contains("has no standby"), "{printed}");
    up.down();
    let up = Up::start_as(&home, &options);
    assert_eq!(query(&home, "table kept"), "7");
    up.down();
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn old_timeline_files_are_removed_unless_they_wait_for_the_archiver() {
    require::postgres();
    let db = Database::start("timelines");
    let files =
        "select string_agg(f, ' ' order by f) from pg_ls_dir('pg_wal') f where f ~ 'history'";
    crate::support::signal("-KILL", db.writer());
    db.query("create table kept as select 1");
    assert_eq!(db.query(files), "00000002.history");
    // Each backtrack skips 256 timelines, and leaves its file to an archiver that never runs.
    for timeline in [0x100, 0x200] {
        let target = restore_point(&db.home, TOUCH);
        fs::write(db.home.join("writer/wal-high-water"), format!("0 {timeline} 0")).unwrap();
        db.succeed(&["pg", "backtrack", "--to", &target]);
    }
    crate::support::signal("-KILL", db.writer());
    assert_eq!(db.query("table kept"), "1");
    assert_eq!(db.query(files), "00000101.history 00000201.history 00000202.history");
    db.up.down();
}
