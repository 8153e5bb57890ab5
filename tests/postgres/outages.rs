//! PostgreSQL while storage nodes are down, or writers fail in quick succession.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::{fs, thread};

use crate::support::cluster::{Up, has_standby};
use crate::support::postgres::{
    Psql, active_writer, client, kill_primary, query, restore_point, status,
};
use crate::support::{
    directory, fail, require, signal, succeed, text, wait_long_until, wait_until,
};

/// No transaction may fail, and a failover must work with the remaining nodes.
#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn pgbench_continues_through_the_loss_of_a_zone() {
    require::postgres();
    let up = Up::start_as(&directory("pg-zone"), &["--postgres", "--no-repair"]);
    let made = client(&up, "pgbench").args(["-i", "-q"]).output().unwrap();
    assert!(made.status.success(), "{made:?}");
    let load = client(&up, "pgbench").args(["-n", "-c", "4", "-t", "500"]).spawn().unwrap();
    let mut psql = Psql::connect(&up.directory);
    let count = "select count(*) from pgbench_history";
    wait_until("there is load", || psql.query(count).unwrap() != "0");
    up.file().nodes.iter().take(2).for_each(|node| signal("-KILL", node.pid));
    assert_ne!(psql.query(count).unwrap(), "2000", "it was over before the zone was lost");
    let load = load.wait_with_output().unwrap();
    assert!(load.status.success(), "{load:?}");
    kill_primary(&up);
    let whole = "select count(*), sum(delta) = (select sum(abalance) from pgbench_accounts) \
                 from pgbench_history";
    assert_eq!(query(&up.directory, whole), "2000|t");
    up.down();
}

/// Settings and replication slots are not in the WAL. They must wait too, or the next primary would
/// lack acknowledged changes.
#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn changes_wait_without_a_write_quorum_and_it_is_reported() {
    require::postgres();
    let up = Up::start_as(&directory("postgres-quorum"), &["--postgres", "--no-repair"]);
    let home = up.directory.clone();
    query(&home, "create table rows(id int)");
    let changes = [
        "insert into rows values(7) returning id",
        "alter system set work_mem = '77MB'; select 7",
        "select 7 from pg_create_physical_replication_slot('slot')",
    ];
    let mut sessions = changes.map(|change| (Psql::connect(&home), change));
    sessions.iter_mut().for_each(|(psql, _)| assert!(psql.query("select 1").is_some()));
    let stopped: Vec<Option<u32>> = up.file().nodes.iter().take(3).map(|node| node.pid).collect();
    stopped.iter().for_each(|pid| signal("-STOP", *pid));
    let waiting = sessions.map(|(mut psql, change)| thread::spawn(move || psql.query(change)));
    wait_until("the problem is reported", || status(&home)["takes_writes"] == false);
    let printed = fail(&["pg", "switch", "--dir", text(&home)]);
    assert!(printed.contains("Writes blocked"), "{printed}");
    assert_eq!(waiting.each_ref().map(thread::JoinHandle::is_finished), [false; 3]);
    let log = || fs::read_to_string(home.join("writer/messages.txt")).unwrap();
    wait_until("it is in the log", || log().contains("writes stalled"));
    stopped.iter().for_each(|pid| signal("-CONT", *pid));
    assert_eq!(waiting.map(|it| it.join().unwrap().unwrap()), ["7"; 3]);
    wait_until("that is in the log", || log().contains("writes resumed"));
    assert_eq!(status(&home)["takes_writes"], true);
    kill_primary(&up);
    let all = "select id, current_setting('work_mem'), slot_name from rows, pg_replication_slots";
    assert_eq!(query(&home, all), "7|77MB|slot");
    up.down();
}

/// Until then, a promoted server's control file claims consistency at the promotion point. Recovery
/// in standby mode would treat pages that were dropped since as corruption.
#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_primary_fails_before_its_first_checkpoint() {
    require::postgres();
    let up = Up::start_as(&directory("pg-twice"), &["--postgres"]);
    let home = up.directory.clone();
    query(&home, "create table dropped as select generate_series(1, 20000) id");
    query(&home, "checkpoint");
    query(&home, "create table kept as select generate_series(1, 200000) id");
    kill_primary(&up);
    query(&home, "delete from dropped where id < 1000");
    query(&home, "drop table dropped; insert into kept values(0)");
    assert_ne!(query(&home, "select min_recovery_end_lsn from pg_control_recovery()"), "0/0");
    kill_primary(&up);
    assert_eq!(query(&home, "select count(*), to_regclass('dropped') from kept"), "200001|");
    up.down();
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_database_whose_files_are_deleted_is_not_replaced_by_an_empty_one() {
    require::postgres();
    let up = Up::start_as(&directory("pg-deleted"), &["--postgres=0", "--readers-port=0"]);
    let home = &up.directory;
    query(home, "create table kept as select 7");
    let point = restore_point(home, "checkpoint");
    wait_long_until("there is a standby writer", || has_standby(&up));
    let file = up.file();
    let name = active_writer(home).unwrap();
    let files = file.files_of(&name);
    fs::rename(files.join("data"), files.join("elsewhere")).unwrap();
    fs::File::open(&files).unwrap().sync_all().unwrap();
    signal("-KILL", file.writers().find(|writer| writer.name == name).unwrap().pid);
    wait_long_until("the status says why", || status(home).to_string().contains("were deleted"));
    wait_long_until("there is a standby writer", || has_standby(&up));
    succeed(&["pg", "backtrack", "--dir", text(home), "--to", &point]);
    assert_eq!(query(home, "table kept"), "7");
    up.down();
}
