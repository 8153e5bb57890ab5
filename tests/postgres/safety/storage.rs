//! Storage that times out or disappears. `quorate-postgres`'s fault matrix covers each phase.

use std::fs;

use super::{Database, Frozen, stderr};
use crate::support::postgres::active_writer;
use crate::support::{directory, require, signal, wait_until};

/// Returns the child of `parent` whose command line contains `title`.
fn child(parent: u32, title: &str) -> Option<u32> {
    let mut processes = fs::read_dir("/proc").unwrap().flatten();
    processes.find_map(|process| {
        let read = |name| fs::read_to_string(process.path().join(name)).unwrap_or_default();
        let is_wanted = read("status").contains(&format!("\nPPid:\t{parent}\n"))
            && read("cmdline").contains(title);
        process.file_name().to_str().filter(|_| is_wanted)?.parse().ok()
    })
}

/// A WAL read that timed out ended the recovery early, and later commits were lost.
#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn recovery_waits_for_nodes_that_do_not_respond() {
    require::postgres();
    let db = Database::start_in(&directory("safety-outage"), &[("QUORATE_READ_TIMEOUT", "0.3")]);
    db.query("create table rows (batch int, id int) with (autovacuum_enabled = off)");
    db.configure(&["checkpoint_timeout = '1h'"]);
    for batch in 0..20 {
        db.query(&format!("insert into rows select {batch}, generate_series(1, 10000)"));
    }
    wait_until("there is a standby writer", || crate::support::cluster::has_standby(&db.up));
    let (active, file) = (db.writer(), db.up.file());
    let next = file.writers().find(|writer| writer.pid != active).unwrap();
    let log = db.home.join(&next.name).join("postgres.log");
    let _ = fs::remove_file(&log);
    db.succeed(&["repair", "--pause"]);
    signal("-KILL", active);
    wait_until("recovery begins", || {
        fs::read_to_string(&log).is_ok_and(|log| log.contains("redo starts"))
    });
    // The replay cannot finish while the nodes are being frozen.
    let postmaster = child(next.pid.unwrap(), "unix_socket_directories").unwrap();
    let replay = Frozen::new(child(postmaster, "startup"));
    let nodes = db.freeze_nodes(6);
    drop(replay);
    // If the prefetch has fetched all WAL already, it is this that has to wait.
    let cold = db.up.file().files_of(&next.name).join("data/base/4/1255");
    let reading = std::thread::spawn(move || fs::read(cold));
    wait_until("a read times out twice", || {
        db.logs("messages.txt").matches("retrying").count() > 1
    });
    drop(nodes);
    assert!(!reading.join().unwrap().unwrap().is_empty());
    assert_eq!(db.query("select count(distinct batch), count(*) from rows"), "20|200000");
    assert_eq!(active_writer(&db.home).as_ref(), Some(&next.name));
    assert!(!db.logs("postgres.log").contains("Input/output error"));
    db.up.down();
}

/// A client that is told of a disk error reports a damaged database, and does not reconnect.
#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_client_of_a_killed_writer_only_loses_its_connection() {
    require::postgres();
    let db = Database::start("killed");
    db.query("create table rows (id int)");
    let (writer, mut session) = (db.writer(), crate::support::postgres::Psql::connect(&db.home));
    let waiting =
        "select count(*) from pg_stat_activity where wait_event in ('WALSync', 'WalSync')";
    assert!(session.query(waiting).is_some());
    let mut client =
        db.client("do $$ begin loop insert into rows values (1); commit; end loop; end $$");
    wait_until("the client commits", || db.query("select count(*) > 0 from rows") == "t");
    // Its commit is in flight when the writer dies.
    let nodes = db.freeze_nodes(3);
    wait_until("the commit waits", || session.query(waiting).unwrap() == "1");
    // A postmaster that reacts at once would hide the fault in some runs.
    let postmaster = Frozen::new(child(writer.unwrap(), "unix_socket_directories"));
    signal("-KILL", writer);
    wait_until("the client exits", || client.try_wait().unwrap().is_some());
    drop((postmaster, nodes));
    let error = stderr(&client.wait_with_output().unwrap());
    assert!(error.contains("closed the connection") && !error.contains("PANIC"), "{error}");
    assert_eq!(db.query("select count(*) > 0 from rows"), "t");
    db.up.down();
}
