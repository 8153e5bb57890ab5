//! What must stay bounded as a database is written: recovery, disk space, and the age of pins.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::fs;

use quorate_runtime::clock::{Clock, Timestamp};

use crate::support::cluster::{Up, has_standby};
use crate::support::postgres::{Psql, kill_primary, query, query_replica, restore_point};
use crate::support::{TIMEOUT, directory, require, succeed, text, wait_for_copy, wait_long_until};

const CHECKSUM: &str = "select count(*), sum(hashtext(t::text)::bigint) from t";

fn start(name: &str, options: &[&str]) -> Up {
    require::postgres();
    Up::start_as(&directory(name), &[&["--postgres=0", "--readers-port=0"], options].concat())
}

/// Creates a table with one row in each page.
fn create(up: &Up, pages: u32) {
    let rows = format!("select i, ''::char(500) from generate_series(1, {pages}) i");
    query(&up.directory, &format!("create table t with (fillfactor = 10) as {rows}; checkpoint"));
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn little_wal_that_changes_many_pages_causes_a_checkpoint() {
    let up = start("pg-budget", &["--backtrack-window=0s"]);
    let sql = |statement: &str| query(&up.directory, statement);
    for setting in ["checkpoint_timeout = '1h'", "max_wal_size = '64MB'", "autovacuum = off"] {
        sql(&format!("alter system set {setting}"));
    }
    create(&up, 5000);
    sql("select pg_reload_conf(), pg_switch_wal(); checkpoint");
    // The new table may have exceeded the budget too.
    sql("select pg_sleep(3); checkpoint");
    let redo = || sql("select redo_lsn from pg_control_checkpoint()");
    let before = redo();
    // The hint bits that this sets in all pages do not count.
    sql("delete from t where i <= 3000");
    sql("select pg_sleep(3)");
    assert_eq!(redo(), before);
    sql("delete from t");
    wait_long_until("there is a checkpoint", || redo() != before);
    up.down();
}

#[test]
#[ignore = "long: is slow, and needs PostgreSQL and FUSE"]
fn the_space_of_a_dropped_table_returns_and_the_drop_can_be_undone() {
    let up = start("pg-reclaim", &["--backtrack-window-lsns=20000"]);
    let home = &up.directory;
    let stored = || -> u64 {
        let files = fs::read_dir(home.join("a1")).unwrap().flatten();
        let store = files.filter(|it| it.file_name().to_string_lossy().starts_with("store."));
        store.flat_map(|it| it.metadata()).map(|it| it.len()).sum()
    };
    // Otherwise the WAL keeps a second copy of the rows.
    query(home, "alter system set wal_keep_size = 0");
    query(home, "alter system set max_wal_size = '32MB'");
    query(home, "select pg_reload_conf()");
    let rows = "select string_agg(sha512(int4send(i * 30 + j)), '') from generate_series(1, 28) j";
    query(home, &format!("create table t as select ({rows}) from generate_series(1, 300000) i"));
    let before = query(home, CHECKSUM);
    let point = restore_point(home, "checkpoint");
    wait_long_until("the table is in the page store", || stored() > 350 << 20);
    let table: u64 = query(home, "select pg_relation_size('t')").parse().unwrap();
    query(home, "drop table t");
    query(home, "checkpoint");
    let clock = Clock::start();
    wait_for_copy("the space has returned", || stored() < table / 10);
    println!("{} of {table} bytes after {:?}", stored(), clock.now().since(Timestamp::default()));
    succeed(&["pg", "backtrack", "--dir", text(home), "--to", &point]);
    assert_eq!(query(home, CHECKSUM), before);
    up.down();
}

#[test]
#[ignore = "long: is slow, and needs PostgreSQL and FUSE"]
fn a_replica_session_survives_ten_million_lsns_and_three_failovers() {
    let up = start("pg-sliding", &["--backtrack-window=0s"]);
    let home = &up.directory;
    create(&up, 40_000);
    succeed(&["pg", "reader", "add", "--dir", text(home)]);
    wait_long_until("it is open", || query_replica(home, "select pg_is_in_recovery()") == "t");
    let mut session = Psql::connect_as(home, &["--read-only"]);
    assert_eq!(session.query("select pg_is_in_recovery()").unwrap(), "t");
    for part in 1..=4 {
        query(home, &format!("update t set i = -i where i % 50 = {part}; checkpoint"));
        while up.status()["writer"]["vdl"].as_u64() < Some(part * 2_550_000) {
            let churn = "dd if=/dev/zero of=churn bs=1M count=256 conv=notrunc,fsync status=none";
            query(home, &format!("copy (select where false) to program '{churn}'"));
        }
        if part < 4 {
            wait_long_until("there is a standby", || has_standby(&up));
            kill_primary(&up);
        }
    }
    let expected = query(home, CHECKSUM);
    wait_long_until("it has caught up", || session.query(CHECKSUM).unwrap() == expected);
    up.down();
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_new_primary_loads_what_the_previous_one_used_but_no_bulk_load() {
    let up = start("pg-warm", &["--backtrack-window=0s"]);
    let home = &up.directory;
    query(home, "alter system set autovacuum = off");
    query(home, "select pg_reload_conf()");
    create(&up, 6000);
    query(home, "create table bulk with (fillfactor = 10) as table t; checkpoint");
    query(
        home,
        "update t set i = 0 where ctid = any(array(select format('(%s,1)', page)::tid \
        from generate_series(0, 5999, 4) page)); checkpoint",
    );
    let stored = "select line ~ ' 749$' from \
        regexp_split_to_table(pg_read_file(current_setting('data_directory') || \
        '/../working-set.txt', 0, 99999, true), e'\\n') line \
        where starts_with(line, pg_relation_filepath('t') || ' ')";
    wait_long_until("the set is stored", || query(home, stored) == "t");
    query(home, "checkpoint");
    wait_long_until("there is a standby", || has_standby(&up));
    // As on another machine.
    fs::remove_dir_all(home.join("mirror")).unwrap();
    kill_primary(&up);
    wait_long_until("the set is loaded", || {
        let log = |writer| fs::read_to_string(home.join(writer).join("messages.txt"));
        let mut logs = ["writer", "standby"].into_iter().flat_map(log);
        logs.any(|log| log.contains("working set loaded"))
    });
    let mut writer = up.file().connect(TIMEOUT).unwrap();
    let [used, bulk] = ["t", "bulk"].map(|table| {
        let before = writer.status().unwrap().totals.reads;
        assert_eq!(query(home, &format!("select count(*) from {table}")), "6000");
        writer.status().unwrap().totals.reads - before
    });
    assert!(used < 1500 && bulk > 2500, "used: {used}, bulk: {bulk}");
    up.down();
}
