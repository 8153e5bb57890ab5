//! Failovers beside a primary that answers, and those whose command has ended.

use std::process::Command;
use std::thread;

use serde_json::Value;

use super::{ROWS, Region};
use crate::support::postgres::Psql;
use crate::support::{PROGRAM, require, signal, wait_long_until};

/// Returns a primary region, and a secondary one that has caught up.
fn pair(name: &str) -> [Region; 2] {
    require::postgres();
    let east = Region::primary(&format!("{name}-east"), &["--no-standby"]);
    let west = Region::empty(&format!("{name}-west"), &["--no-standby"]);
    east.add("west", &west, &[]);
    east.wait_until_caught_up("west");
    [east, west]
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_failover_beside_a_primary_that_answers_is_a_switchover() {
    let [east, west] = pair("answering");
    let mut session = Psql::connect(&east.home);
    let mut insert = move |row: &u32| {
        session.query(&format!("insert into t values ({row}) returning n")).is_some()
    };
    assert!(insert(&0));
    let client = thread::spawn(move || (1..).take_while(insert).count());

    let promotion: Value =
        serde_json::from_str(&west.run(&["region", "failover", "--json"])).unwrap();
    assert_eq!(promotion["was_switchover"], true, "{promotion}");
    let acknowledged = client.join().unwrap();
    let kept = west.query(&format!("select count(*) from t where n between 1 and {acknowledged}"));
    assert_eq!(kept, acknowledged.to_string());
    west.wait_until_caught_up("main");
    assert!(east.status()["lost_commits"].is_null());
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_failover_is_refused_while_the_primary_answers_and_cannot_hand_over() {
    let [east, west] = pair("one-way");
    east.run(&["region", "set", "west", "--addresses", "127.0.0.1:1"]);
    east.wait_for_peer("west", |peer| peer["state"] == "disconnected");
    east.query("insert into t values (1)");
    west.refuses(&["region", "failover"], "would lose commits");
    assert_eq!(west.status()["role"], "secondary");
    assert_eq!(east.query(ROWS), "1");
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_change_of_regions_does_not_happen_after_its_command_has_ended() {
    let [east, west] = pair("abandoned");
    let file = west.up.file();
    let nodes: Vec<_> = file.nodes.iter().map(|node| node.pid).collect();
    let writer = vec![file.writer.pid];
    let failover = ["region", "failover", "--allow-data-loss"];
    let removal = ["region", "remove", "west"];
    let cases =
        [("INT", &nodes, failover), ("KILL", &writer, failover), ("KILL", &writer, removal)];
    for (row, (end, stalled, words)) in cases.into_iter().enumerate() {
        stalled.iter().for_each(|pid| signal("-STOP", *pid));
        let mut command = Command::new("timeout");
        command.args(["--foreground", "-s", end, "2", PROGRAM]).args(west.arguments(&words));
        assert!(!command.output().unwrap().status.success());
        east.query(&format!("insert into t values ({row})"));
        stalled.iter().for_each(|pid| signal("-CONT", *pid));

        let last = || west.up.status()["overview"]["operations"][0].clone();
        wait_long_until("the operation has ended", || last()["state"] != "running");
        assert_eq!(last()["state"], "failed", "{words:?}");
        east.wait_until_caught_up("west");
        assert_eq!(west.status()["role"], "secondary");
    }
    west.run(&["region", "failover"]);
    assert_eq!(west.query(ROWS), "0 1 2");
}
