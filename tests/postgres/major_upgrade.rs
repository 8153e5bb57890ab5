//! Upgrades to the PostgreSQL in `QUORATE_TEST_NEWER_POSTGRES`.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::explicit_write)]

use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs, thread};

use quorate_runtime::clock::{Clock, Timestamp};
use quorate_spec::reports::Reports;
use serde_json::Value;

use crate::support::cluster::{Up, has_standby};
use crate::support::machines::output_of;
use crate::support::postgres::{
    OtherIcu, client, kill_primary, query, query_replica, restore_point, status,
};
use crate::support::{
    PROGRAM, Process, directory, fail, random, require, signal, succeed, text, wait_until,
};

const VERSION: &str = "select current_setting('server_version_num')::int / 10000";

const CONTENTS: &str = "select count(*), sum(hashtext(rows::text)::bigint) from rows";

/// A cluster of the system's PostgreSQL, and the programs of a newer one.
struct Database {
    up: Up,
    home: PathBuf,
    bin: String,
    old: String,
    new: String,
}

fn start(home: &Path) -> Up {
    start_with(home, Command::new(PROGRAM))
}

fn start_with(home: &Path, mut command: Command) -> Up {
    command.env_remove("QUORATE_POSTGRES_BIN");
    command.args(["up", "--json", "--postgres=0", "--readers-port=0", "--dir", text(home)]);
    Up::spawn(home, command)
}

impl Database {
    fn create(name: &str) -> Self {
        Self::create_with(name, Command::new(PROGRAM))
    }

    fn create_with(name: &str, command: Command) -> Self {
        let bin = require::newer_postgres();
        require::postgres();
        let printed = Command::new(Path::new(&bin).join("postgres")).arg("-V").output().unwrap();
        let printed = String::from_utf8(printed.stdout).unwrap();
        let new = printed.split([' ', '.']).nth(2).unwrap().to_string();
        let home = directory(name);
        let (up, old) = (start_with(&home, command), query(&home, VERSION));
        assert_eq!(old, "15", "this test needs PostgreSQL 15 as the system's version");
        let rows = "select n, md5(n::text) from generate_series(1, 20000) n";
        query(&home, &format!("create table rows as {rows}; alter table rows add primary key (n)"));
        Self { up, home, bin, old, new }
    }

    fn upgrade<'a>(&'a self, more: &[&'a str]) -> Vec<&'a str> {
        [&["pg", "upgrade", "--bin", &self.bin, "--dir", text(&self.home)], more].concat()
    }

    fn query(&self, sql: &str) -> String {
        query(&self.home, sql)
    }

    fn restore_point(&self) -> String {
        restore_point(&self.home, "select pg_logical_emit_message(true, '', '')")
    }

    fn backtrack(&self, point: &str) {
        wait_until("there is a standby", || has_standby(&self.up));
        succeed(&["pg", "backtrack", "--to", point, "--dir", text(&self.home)]);
    }

    fn wait_for_primary(&self, after_epoch: u64) {
        let primary = || Reports::ask(&self.up.file()).primary_with_epoch();
        wait_until("there is a primary", || primary().is_some_and(|(it, _)| it > after_epoch));
    }

    fn epoch(&self) -> u64 {
        Reports::ask(&self.up.file()).primary_with_epoch().unwrap().0
    }

    /// Waits until the volume has no other data directory than `data`.
    fn wait_for_one_data_directory(&self) {
        let others = "select count(*) from pg_ls_dir('..') name where name ~ '^(data.|upgrade)'";
        wait_until("the other data directory is removed", || self.query(others) == "0");
    }
}

#[test]
#[ignore = "system: needs PostgreSQL 15 and 18, and FUSE"]
fn an_upgrade_keeps_data_and_settings_and_can_be_backtracked() {
    require::postgres();
    // The two installations may have the same ICU.
    let mut command = Command::new(PROGRAM);
    let icu = OtherIcu::install(&mut command);
    icu.enable();
    let db = Database::create_with("major-upgrade", command);
    drop(icu);
    let (home, dir) = (&db.home, text(&db.home));
    assert!(fail(&["pg", "upgrade", "--to", "99", "--dir", dir]).contains("99"));
    db.query(r#"create table tags (name text collate "und-x-icu" primary key)"#);
    assert!(fail(&db.upgrade(&[])).contains("ICU collations"));
    db.query("drop table tags");
    db.query("alter system set work_mem = '7MB'");
    db.query("select pg_reload_conf()");
    db.query("copy (select '# mine') to program 'tee notes.txt >>pg_hba.conf'");
    succeed(&["pg", "reader", "add", "--dir", dir]);
    let kept = "select (select sum(hashtext(rows::text)::bigint) from rows), datcollate, \
        pg_read_file('notes.txt'), md5(pg_read_file('pg_hba.conf')), current_setting('work_mem'), \
        current_setting('wal_segment_size'), current_setting('data_checksums'), encoding \
        from pg_database where datname = 'postgres'";
    let (expected, before) = (db.query(kept), db.restore_point());

    let outcome: Value = serde_json::from_slice(&succeed(&db.upgrade(&["--json"])).stdout).unwrap();
    assert_eq!((&outcome["upgraded"], outcome["to"].to_string()), (&true.into(), db.new.clone()));
    assert_eq!((db.query(VERSION), db.query(kept)), (db.new.clone(), expected.clone()));
    let on_replica = format!("{VERSION}, pg_is_in_recovery()");
    let is_rebuilt = |version| query_replica(home, &on_replica) == format!("{version}|t");
    wait_until("the replica has the new version", || is_rebuilt(&db.new));
    let again: Value = serde_json::from_slice(&succeed(&db.upgrade(&["--json"])).stdout).unwrap();
    assert_eq!(again["upgraded"], false);

    let epoch = db.epoch();
    kill_primary(&db.up);
    db.wait_for_primary(epoch);
    assert_eq!(db.query(VERSION), db.new);
    db.backtrack(&before);
    assert_eq!((db.query(VERSION), db.query(kept)), (db.old.clone(), expected));
    wait_until("the replica has the old version", || is_rebuilt(&db.old));
    db.up.down();
}

#[test]
#[ignore = "long: is slow, and needs PostgreSQL 15 and 18, and FUSE"]
fn a_refused_or_failed_upgrade_leaves_the_old_version() {
    let db = Database::create("major-upgrade-failed");
    let state = "select pg_postmaster_start_time(), count(*) from pg_db_role_setting";
    let (contents, unchanged) = (db.query(CONTENTS), db.query(state));
    db.query("alter system set vacuum_defer_cleanup_age = 1");
    assert!(fail(&db.upgrade(&[])).contains("vacuum_defer_cleanup_age"));
    db.query("alter system reset all");
    db.query("create table handlers (handler regproc)");
    assert!(fail(&db.upgrade(&["--check"])).contains("public.handlers.handler"));
    db.query("drop table handlers");
    succeed(&db.upgrade(&["--check"]));
    assert_eq!(db.query(state), unchanged);

    // Only the restore of the schema finds that this column is gone.
    db.query("create view counts as select checkpoints_timed from pg_stat_bgwriter");
    assert!(fail(&db.upgrade(&[])).contains("checkpoints_timed"));
    assert_eq!((db.query(VERSION), db.query(CONTENTS)), (db.old.clone(), contents.clone()));
    db.wait_for_one_data_directory();
    db.query("drop view counts");

    // The programs of the new version disappear.
    let link = env::temp_dir().join(format!("quorate-newer-{}", std::process::id()));
    std::os::unix::fs::symlink(&db.bin, &link).unwrap();
    succeed(&["pg", "upgrade", "--bin", text(&link), "--dir", text(&db.home)]);
    fs::remove_file(&link).unwrap();
    let (home, new) = (db.home.clone(), db.new.clone());
    db.up.down();
    let up = start(&home);
    let problems = || status(&home)["problems"].to_string();
    wait_until("that is reported", || problems().contains(&format!("requires PostgreSQL {new}")));
    std::os::unix::fs::symlink(&db.bin, &link).unwrap();
    assert_eq!((query(&home, VERSION), query(&home, CONTENTS)), (new, contents));
    up.down();
    fs::remove_file(&link).unwrap();
}

#[test]
#[ignore = "long: is slow, and needs PostgreSQL 15 and 18, and FUSE"]
fn an_upgrade_that_is_killed_leaves_one_complete_version() {
    const KILLS: u32 = 10;
    // The switch is so late that a random kill rarely follows it.
    const KILLS_AFTER_SWITCH: u32 = 2;
    let mut db = Database::create("major-upgrade-killed");
    let (mut point, clock) = (db.restore_point(), Clock::start());
    succeed(&db.upgrade(&[]));
    let duration = clock.now().since(Timestamp::default());
    let mut random = random();
    let mut outcomes = Vec::new();
    for round in 0..KILLS + KILLS_AFTER_SWITCH {
        if db.query(VERSION) == db.new {
            db.backtrack(&point);
        }
        db.query(&format!("update rows set md5 = '{round}' where n % 10 = {round} % 10"));
        let expected = db.query(CONTENTS);
        wait_until("there is a standby", || has_standby(&db.up));
        point = db.restore_point();
        let (file, epoch) = (db.up.file(), db.epoch());
        let active = Reports::ask(&file).primary().unwrap().writer;
        let mut command = Command::new(PROGRAM);
        command.args(db.upgrade(&[])).stdout(Stdio::null()).stderr(Stdio::piped());
        let (mut upgrade, clock) = (Process(command.spawn().unwrap()), Clock::start());
        let mut steps = BufReader::new(upgrade.0.stderr.take().unwrap()).lines();
        let has_switched = round >= KILLS;
        if has_switched {
            assert!(steps.any(|step| step.unwrap().contains("starting PostgreSQL")));
        } else {
            // One random point in each tenth of the upgrade.
            thread::sleep((duration * round + duration.mul_f64(random.f64())) / KILLS);
        }
        let delay = clock.now().since(Timestamp::default());
        if round % 2 == 0 {
            signal("-KILL", file.writers().find(|it| it.name == active).unwrap().pid);
        } else {
            db.up.process.0.kill().unwrap();
            db.up.process.0.wait().unwrap();
            let pids = file.writers().chain(&file.nodes).filter_map(|it| it.pid);
            let pids: Vec<String> = pids.map(|pid| pid.to_string()).collect();
            // Some have already exited with their parent.
            Command::new("kill").arg("-KILL").args(&pids).output().unwrap();
            db.up = start(&db.home);
        }
        db.wait_for_primary(epoch);
        let is_reported = upgrade.0.wait().unwrap().success();
        let version = db.query(VERSION);
        let is_complete = version == db.new || (version == db.old && !is_reported && !has_switched);
        assert!(is_complete, "version {version} after a kill at {delay:?}");
        assert_eq!(db.query(CONTENTS), expected, "after a kill at {delay:?}");
        db.query(
            "create extension amcheck; select bt_index_parent_check('rows_pkey', true); \
             drop extension amcheck",
        );
        db.wait_for_one_data_directory();
        let last = || db.up.status()["overview"]["operations"][0]["state"].clone();
        wait_until("the operation has ended", || last() != "running");
        outcomes.push(format!("{delay:.1?}: {version}"));
    }
    succeed(&db.upgrade(&[]));
    assert_eq!(db.query(VERSION), db.new);
    let outcomes = outcomes.join(", ");
    writeln!(io::stderr(), "an upgrade takes {duration:.1?}; versions after kills at {outcomes}")
        .unwrap();
    db.up.down();
}

#[test]
#[ignore = "system: needs PostgreSQL 15 and 18, and FUSE"]
fn a_consumer_must_confirm_every_change_but_not_the_end_of_the_wal() {
    let bin = require::newer_postgres();
    let home = directory("major-upgrade-consumer");
    let mut command = Command::new(PROGRAM);
    command.env("QUORATE_SHUTDOWN_TIMEOUT", "30");
    let (up, dir) = (start_with(&home, command), text(&home));
    query(&home, "alter system set wal_level = logical");
    succeed(&["pg", "switch", "--dir", dir]);
    query(&home, "create database shop");
    let in_shop = |sql| output_of(client(&up, "psql").args(["-At", "shop", "-c", sql]));
    in_shop("create table orders (id int)");
    in_shop("select from pg_create_logical_replication_slot('changes', 'test_decoding')");
    // Once it is frozen, it confirms nothing further.
    let consume_until = |sql| {
        let mut consumer = client(&up, "pg_recvlogical");
        consumer.args([
            "--slot=changes",
            "--start",
            "--no-loop",
            "-f/dev/null",
            "-dshop",
            "-s1",
            "-F1",
        ]);
        let consumer = Process(consumer.spawn().unwrap());
        let end = in_shop("select pg_current_wal_flush_lsn()");
        let confirmed =
            format!("select active and confirmed_flush_lsn >= '{end}' from pg_replication_slots");
        wait_until("it has caught up", || query(&home, &confirmed) == "t");
        signal("-STOP", Some(consumer.0.id()));
        in_shop(sql);
        consumer
    };
    let upgrade = ["pg", "upgrade", "--bin", &bin, "--dir", dir];
    let behind = consume_until("insert into orders values (1)");
    assert!(fail(&upgrade).contains("`changes` has not confirmed"));
    drop(behind);
    let unsent = "select count(*) from pg_logical_slot_peek_changes('changes', null, null) \
        where data ~ 'INSERT'";
    assert_eq!(in_shop(unsent), "1");

    let _current = consume_until("analyze orders");
    succeed(&upgrade);
    in_shop("insert into orders values (2)");
    assert_eq!((in_shop(unsent), query(&home, VERSION)), ("1".into(), "18".into()));
    up.down();
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_version_that_was_never_tested_gets_no_database() {
    require::postgres();
    let bin = directory("untested-programs");
    for name in ["postgres", "initdb"] {
        fs::write(bin.join(name), "#!/bin/sh\necho 'postgres (PostgreSQL) 99.1'").unwrap();
        fs::set_permissions(bin.join(name), fs::Permissions::from_mode(0o755)).unwrap();
    }
    let mut up = Command::new(PROGRAM);
    up.args(["up", "--postgres=0", "--dir", text(&bin.join("data"))]);
    let refusal = up.env("QUORATE_POSTGRES_BIN", &bin).output().unwrap().stderr;
    let refusal = String::from_utf8(refusal).unwrap();
    assert!(refusal.contains("has version 99, and Quorate was tested only"), "{refusal}");
}
