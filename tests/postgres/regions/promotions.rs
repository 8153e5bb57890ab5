//! Switchovers, failovers, and the bound on loss.

use std::io::Write;
use std::process::Command;

use serde_json::Value;

use super::{ROWS, Region};
use crate::support::postgres::{Psql, restore_point};
use crate::support::{Process, http, require, run, signal, text, wait_long_until};

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn three_regions_follow_a_backtrack_a_switchover_and_a_failover() {
    require::postgres();
    let east = Region::primary("three-east", &[]);
    let west = Region::empty("three-west", &["--no-standby"]);
    let north = Region::empty("three-north", &["--no-standby", "--readers=1"]);
    east.add("west", &west, &["--primary-name", "east"]);
    east.add("north", &north, &[]);
    assert_eq!(north.query("insert into t values (1) returning pg_is_in_recovery()"), "f");
    north.wait_for_replica("1");
    let fresh = "set quorate.reads = fresh; table t";
    let refused = run(&["pg", "psql", "--dir", text(&north.home), "--on", "reader1", "-c", fresh]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("secondary region"), "{refused:?}");
    west.refuses(&["pg", "backtrack", "--ago", "1"], "run this command in the primary region");

    let point = restore_point(&east.home, "update t set n = n");
    east.query("insert into t values (99)");
    north.wait_for_replica("1 99");
    east.run(&["pg", "backtrack", "--to", &point]);
    east.query("insert into t values (2)");
    north.wait_for_replica("1 2");
    let before_switchover = restore_point(&east.home, "update t set n = n");

    for _ in 0..2 {
        east.run(&["region", "switchover", "west"]);
    }
    assert_eq!(
        (&east.status()["role"], &west.status()["role"]),
        (&"secondary".into(), &"primary".into())
    );
    east.query("insert into t values (3)");
    north.wait_for_replica("1 2 3");
    assert!(east.status()["lost_commits"].is_null(), "a switchover leaves nothing to save");

    // `west` makes a commit that only the replica of `north` sees.
    west.wait_until_caught_up("east");
    west.run(&["region", "set", "east", "--addresses", "127.0.0.1:1"]);
    west.wait_for_peer("east", |peer| peer["state"] == "disconnected");
    west.query("insert into t values (98)");
    north.wait_for_replica("1 2 3 98");
    let failover = ["region", "failover", "--allow-data-loss", "--json"];
    let promotion: Value = serde_json::from_str(&east.run(&failover)).unwrap();
    assert!(promotion["last_commit"].is_string(), "{promotion}");
    east.query("insert into t values (4)");
    north.wait_for_replica("1 2 3 4");
    east.wait_until_caught_up("west");
    assert_eq!(west.query(ROWS), "1 2 3 4");

    assert_eq!(west.saved_rows("three-lost"), "1 2 3 98");

    // The nodes would revert the promotion too, so this point comes from the history.
    east.run(&["pg", "backtrack", "--to", &before_switchover]);
    north.wait_for_replica("1 2");
    assert_eq!(east.status()["generation"], 2);
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn with_a_bound_of_zero_commits_wait_and_a_failover_loses_none() {
    require::postgres();
    let (east, west) = (Region::primary("bound-east", &[]), Region::empty("bound-west", &[]));
    east.add("west", &west, &["--max-loss", "0s"]);
    let west = west.down();
    let insert = |row| {
        let mut session = Psql::connect(&east.home);
        assert_eq!(session.query("select 1").unwrap(), "1");
        writeln!(session.input, "insert into t values ({row});").unwrap();
        east.wait_for_peer("west", |peer| peer["blocks_commits"] == true);
        session
    };
    let mut waiting = insert(1);
    assert_eq!(east.up.status()["verdict"]["mood"], "bad");
    wait_long_until("the outage is reported", || http::get(&east.up.page(), "/health").0 == 503);
    let (_, metrics) = http::get(&east.up.page(), "/metrics");
    assert!(metrics.contains("quorate_region_blocking{region=\"west\"} 1"), "{metrics}");
    let west = Region::start(west, &[]);
    assert_eq!(waiting.query(ROWS).unwrap(), "1");

    // A new writer knows the bound too.
    let west = west.down();
    east.signal_writer("-KILL");
    east.wait_for_peer("west", |peer| peer["blocks_commits"] == true && peer["lag_ms"].is_null());
    east.run(&["region", "set", "west", "--max-loss", "off"]);
    east.query("insert into t values (2)");
    east.run(&["region", "set", "west", "--max-loss", "0s"]);
    east.query("insert into t values (3)");
    let west = Region::start(west, &[]);
    east.wait_for_peer("west", |peer| peer["is_bounded"] == true);

    east.query("insert into t values (4)");
    let Region { up, home } = east;
    drop(up);
    west.run(&["region", "failover"]);
    west.query("insert into t values (5)");
    assert_eq!(west.query(ROWS), "1 2 3 4 5");
    wait_long_until("the old primary has exited", || {
        quorate_spec::cluster::running(&home).unwrap().is_none()
    });
    let _east = Region::start(home, &[]);
    west.wait_for_peer("main", |peer| peer["is_bounded"] == true);
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn an_interrupted_switchover_is_completed_or_taken_back() {
    require::postgres();
    let east = Region::primary("resume-east", &[]);
    let west = Region::empty("resume-west", &["--no-standby"]);
    east.add("west", &west, &[]);
    let signal_nodes = |name| west.up.file().nodes.iter().for_each(|node| signal(name, node.pid));
    let interrupt = |row| {
        east.query(&format!("insert into t values ({row}); checkpoint"));
        east.wait_until_caught_up("west");
        // The request overtakes the lag that the frozen region starts to have.
        signal_nodes("-STOP");
        let command = Process::start(&east.arguments(&["region", "switchover", "west"]));
        wait_long_until("it is handing over", || east.status()["role"] == "handing_over");
        drop(command);
    };
    interrupt(1);
    east.signal_writer("-KILL");
    signal_nodes("-CONT");
    wait_long_until("it is repeated", || {
        run(&east.arguments(&["region", "switchover", "west"])).status.success()
    });
    assert_eq!(west.query(ROWS), "1");
    west.run(&["region", "switchover", "main"]);

    interrupt(2);
    east.run(&["region", "failover"]);
    east.query("insert into t values (3)");
    signal_nodes("-CONT");
    east.wait_until_caught_up("west");
    assert_eq!(west.query(ROWS), "1 2 3");
    assert_eq!(east.status()["role"], "primary");

    // A region that is not the database's first takes its only other region back.
    east.run(&["region", "switchover", "west"]);
    west.run(&["region", "remove", "main"]);
    west.add("main", &east, &[]);
    assert_eq!(west.status()["name"], "west");
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn an_abandoned_switchover_does_not_replace_a_later_failover_of_its_successor() {
    require::postgres();
    let east = Region::primary("abandon-east", &["--no-standby"]);
    let west = Region::empty("abandon-west", &["--no-standby"]);
    east.add("west", &west, &[]);
    east.query("checkpoint");
    east.wait_until_caught_up("west");
    let nodes = west.up.file().nodes;
    nodes.iter().for_each(|node| signal("-STOP", node.pid));
    let command = Process::start(&east.arguments(&["region", "switchover", "west"]));
    wait_long_until("it is handing over", || east.status()["role"] == "handing_over");
    drop(command);
    let Region { up, home: west } = west;
    drop(up);
    // The kernel may already have ended them with their parent.
    for pid in nodes.iter().filter_map(|node| node.pid) {
        Command::new("kill").args(["-KILL", &pid.to_string()]).output().unwrap();
    }
    wait_long_until("it has exited", || quorate_spec::cluster::running(&west).unwrap().is_none());
    east.run(&["region", "failover"]);
    let east = east.down();

    let west = Region::start(west, &["--no-standby"]);
    west.run(&["region", "failover"]);
    west.query("insert into t values (1)");
    let east = Region::start(east, &["--no-standby"]);
    wait_long_until("one of them has yielded", || {
        east.status()["problem"].is_string() || west.status()["role"] == "secondary"
    });
    assert_eq!(west.status()["role"], "primary");
    west.run(&["region", "failover"]);
    west.wait_until_caught_up("main");
    assert_eq!(west.query(ROWS), "1");
}
