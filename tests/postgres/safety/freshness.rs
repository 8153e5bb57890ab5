//! A replica serves neither stale rules nor unboundedly stale data.
#![allow(clippy::explicit_write)]

use std::io::{self, Write};
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;

use super::{Database, Frozen, stderr};
use crate::support::postgres::{Psql, query_replica, status};
use crate::support::{require, wait_for_copy, wait_long_until, wait_until};

impl Database {
    fn reload(&self, setting: &str) {
        self.query(&format!("alter system set {setting}"));
        self.query("select pg_reload_conf()");
    }

    fn wait_for_replica(&self, name: &str, value: &str) {
        let show = format!("select current_setting('{name}'), pg_is_in_recovery()");
        wait_long_until(name, || query_replica(&self.home, &show) == format!("{value}|t"));
    }
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_replica_follows_reloads_and_gets_no_clients_while_it_lags() {
    require::postgres();
    let db = Database::start("freshness");
    db.succeed(&["pg", "reader", "add"]);
    let read = |sql: &str| Psql::connect_to_replica(&db.home).query(sql);
    assert_eq!(read("select pg_create_physical_replication_slot('lost')"), None);
    assert_eq!(read("alter system set work_mem = '1MB'; select 1"), None);
    let receiver = read("select pid from pg_stat_wal_receiver").unwrap().parse().unwrap();
    // These rules also lock Quorate's own role out.
    db.query("copy (select 'local all postgres scram-sha-256') to program 'cat >pg_hba.conf'");
    db.reload("quorate.max_replica_lag = '1s'");
    db.wait_for_replica("quorate.max_replica_lag", "1s");
    assert_eq!(
        read("select count(*) from pg_hba_file_rules where user_name = '{all}'").unwrap(),
        "0"
    );

    let receiver = Frozen::new([receiver]);
    db.query("create table unseen ()");
    wait_until("the primary serves reads, and the lag is reported", || {
        query_replica(&db.home, "select pg_is_in_recovery()") == "f"
            && status(&db.home)["readers"]["servers"][0]["problem"].is_string()
            && db.up.status()["verdict"]["mood"] == "warn"
    });
    drop(receiver);
    db.wait_for_replica("quorate.max_replica_lag", "1s");
    db.reload("synchronous_standby_names = 'ANY 2 (reader1, absent)'");
    wait_until("the missing standby is reported", || {
        db.up.status()["verdict"].to_string().contains("synchronous_standby_names")
    });
    db.up.down();
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn fifteen_replicas_run_and_a_lack_of_wal_senders_is_named() {
    require::postgres();
    let db = Database::start("fifteen");
    (0..15).for_each(|_| drop(db.succeed(&["pg", "reader", "add"])));
    db.configure(&["max_wal_senders = 15"]);
    let streaming = "select count(distinct application_name) from pg_stat_replication";
    wait_long_until("all replicas stream", || db.query(streaming) == "15");
    let error = stderr(&db.run(&["pg", "reader", "add"]));
    assert!(error.contains("max_wal_senders"), "{error}");
    db.up.down();
}

#[test]
#[ignore = "long: is slow, and needs PostgreSQL and FUSE"]
fn remote_apply_gives_no_stale_read() {
    const READS: u32 = 100_000;
    const SWITCHOVERS: u32 = 5;
    require::postgres();
    let db = Database::start("remote-apply");
    db.query("create table counters as select generate_series(0, 3) id, 0 n");
    db.succeed(&["pg", "reader", "add"]);
    db.query("alter role postgres set quorate.reads = 'eventual'");
    db.reload("synchronous_commit = remote_apply");
    db.configure(&["synchronous_standby_names = 'ANY 1 (reader1)'"]);
    let [reads, stale, switchovers] = [0; 3].map(AtomicU32::new);
    let count = |counter: &AtomicU32| counter.load(Ordering::SeqCst);
    let home = &db.home;
    let client = |id: u32| {
        let mut primary = Psql::connect(home);
        let mut replica = Psql::connect_as(home, &["--read-only"]);
        while count(&reads) < READS || count(&switchovers) < SWITCHOVERS {
            let update = format!("update counters set n = n + 1 where id = {id} returning n");
            let Some(written) = primary.query(&update) else {
                primary = Psql::connect(home);
                continue;
            };
            let read = replica
                .query(&format!("select n, pg_is_in_recovery() from counters where id = {id}"));
            let read = read.as_ref().and_then(|row| row.strip_suffix("|t"));
            reads.fetch_add(read.is_some().into(), Ordering::SeqCst);
            stale.fetch_add(read.is_some_and(|read| read != written).into(), Ordering::SeqCst);
            // The other clients stay on a replaced server for as long as they can.
            if read.is_none() || (id < 2 && written.ends_with("00")) {
                replica = Psql::connect_as(home, &["--read-only"]);
            }
        }
    };
    thread::scope(|scope| {
        (0..4).for_each(|id| drop(scope.spawn(move || client(id))));
        for round in 0..SWITCHOVERS {
            wait_for_copy("more reads", || count(&reads) > round * READS / SWITCHOVERS);
            switchovers.fetch_add(1, Ordering::SeqCst);
            // This makes the replica replace its server.
            db.configure(&[&format!("max_files_per_process = {}", 900 + round)]);
        }
    });
    let log = std::fs::read_to_string(home.join("reader1/messages.txt")).unwrap();
    let servers = log.matches("the replica accepts connections").count();
    writeln!(io::stderr(), "{stale:?} of {reads:?} reads were stale, on {servers} servers")
        .unwrap();
    assert!(count(&stale) == 0 && servers > 1);
    db.up.down();
}
