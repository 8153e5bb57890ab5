//! Failovers to the wrong region, and regions that return with an outdated view.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use super::{ROWS, Region};
use crate::support::cluster::{Up, cut_history};
use crate::support::machines::output_of;
use crate::support::postgres::status;
use crate::support::{PROGRAM, directory, require, run, text, unused_path, wait_long_until};

const ALONE: &[&str] = &["--no-standby"];

fn three(name: &str) -> [Region; 3] {
    require::postgres();
    let [west, north] = ["west", "north"].map(|own| Region::empty(&format!("{name}-{own}"), ALONE));
    [Region::primary(&format!("{name}-east"), ALONE), west, north]
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_failover_to_a_lagging_region_is_refused_or_the_commits_are_saved() {
    let [east, west, north] = three("lagging");
    east.add("west", &west, &["--max-loss", "0s"]);
    east.add("north", &north, &[]);
    let north = north.down();
    east.query("insert into t values (1)");
    east.down();
    let north = Region::start(north, ALONE);
    north.refuses(&["region", "failover"], "commits that this one lacks");

    let west = west.down();
    north.run(&["region", "failover"]);
    let west = Region::start(west, ALONE);
    north.wait_until_caught_up("west");
    assert_eq!(west.query(ROWS), "");
    assert_eq!(west.saved_rows("lagging-lost"), "1");

    let lost = west.status()["lost_commits"].clone();
    west.run(&["backup", "delete-snapshot", lost["snapshot"].as_str().unwrap()]);
    wait_long_until("the snapshot is no longer offered", || {
        west.status()["lost_commits"].is_null()
    });
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_region_finds_a_primary_that_it_missed_and_keeps_a_later_failover() {
    let [east, west, north] = three("missed");
    east.add("north", &north, &["--primary-name", "east"]);
    let north = north.down();
    east.add("west", &west, &[]);
    east.run(&["region", "switchover", "west"]);
    let north = Region::start(north, ALONE);
    west.wait_until_caught_up("north");

    let north = north.down();
    west.run(&["region", "switchover", "east"]);
    east.run(&["region", "switchover", "west"]);
    let west = west.down();
    east.down();
    let north = Region::start(north, ALONE);
    north.run(&["region", "failover"]);
    north.query("insert into t values (1)");
    let west = Region::start(west, ALONE);
    wait_long_until("the old primary is contested", || west.status()["problem"].is_string());
    wait_long_until("the new one knows", || north.status()["problem"].is_string());
    assert_eq!(north.status()["role"], "primary");
    north.run(&["region", "failover"]);
    north.wait_until_caught_up("west");
    assert_eq!(west.query(ROWS), "1");
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_reverted_primary_region_is_refused_and_gets_its_commits_back() {
    require::postgres();
    let east = Region::primary("reverted-east", ALONE);
    let west = Region::empty("reverted-west", ALONE);
    east.add("west", &west, &["--primary-name", "east"]);
    let home = east.down();
    let copy = unused_path("regions-reverted-copy");
    output_of(Command::new("cp").arg("-a").args([&home, &copy]));
    let east = Region::start(home, ALONE);
    east.query("insert into t values (1); checkpoint");
    east.wait_until_caught_up("west");
    let home = east.down();
    fs::remove_dir_all(&home).unwrap();
    fs::rename(copy, &home).unwrap();

    // The second start has a higher epoch than any that `west` has followed.
    let east = Region::start(Region::start(home, ALONE).down(), ALONE);
    east.wait_for_peer("west", |peer| peer["problem"].to_string().contains("a later state"));
    let home = east.down();
    cut_history(&home);
    let east = Region::start(home, ALONE);
    east.wait_for_peer("west", |peer| peer["problem"].to_string().contains("100 openings"));
    west.run(&["region", "failover"]);
    west.wait_until_caught_up("east");
    west.run(&["region", "switchover", "east"]);
    assert_eq!(east.query(ROWS), "1");
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_region_that_has_missed_a_cut_follows_after_a_failover_in_the_primary() {
    require::postgres();
    let mut east = Region::primary("missed-cut-east", ALONE);
    let mut west = Region::empty("missed-cut-west", &["--no-standby", "--backtrack-window=0s"]);
    east.add("west", &west, &["--primary-name", "east", "--max-loss", "0s"]);
    // The second save goes to a repository that has missed a cut too.
    for (row, saved) in [(1, "1"), (2, "1 2")] {
        east.query(&format!("insert into t values ({row})"));
        let homes = [east, west].map(Region::down);
        homes.iter().for_each(|home| cut_history(home));
        [east, west] = homes.map(|home| Region::start(home, ALONE));
        east.wait_for_peer("west", |peer| peer["problem"].to_string().contains("100 openings"));
        wait_long_until("it says why", || west.status()["problem"].to_string().contains("refused"));
        east.run(&["region", "failover"]);
        east.wait_until_caught_up("west");
        wait_long_until("the warning ends", || west.status()["problem"].is_null());
        assert!(west.status()["lost_commits"]["repository"].to_string().contains("lost.commits"));
        assert_eq!(west.saved_rows(&format!("missed-cut-{row}")), saved);
    }
    east.run(&["region", "switchover", "west"]);
    assert_eq!(west.query(ROWS), "1 2");
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_failover_back_to_a_primary_that_missed_the_first_one_is_kept() {
    require::postgres();
    let east = Region::primary("failback-east", ALONE);
    let west = Region::empty("failback-west", ALONE);
    east.add("west", &west, &["--primary-name", "east"]);
    let east = east.down();
    west.run(&["region", "failover"]);
    let west = west.down();
    let east = Region::start(east, ALONE);
    east.run(&["region", "failover"]);
    east.query("insert into t values (1)");
    east.run(&["pg", "reader", "add"]);
    let west = Region::start(west, ALONE);
    wait_long_until("they contest", || east.status()["problem"].is_string());
    wait_long_until("it stops answering", || status(&east.home)["answers"] == false);
    east.wait_for_replica_refusal("another region may be the primary");

    // It remembers that without the other region.
    let west = west.down();
    let east = Region::start(east.down(), ALONE);
    east.wait_for_peer("west", |peer| peer["blocks_commits"] == true);
    assert_eq!(status(&east.home)["answers"], false);
    let west = Region::start(west, ALONE);
    wait_long_until("the other does too", || west.status()["problem"].is_string());

    // The choice holds although the other region misses it.
    let west = west.down();
    east.run(&["region", "failover"]);
    east.wait_for_replica("1");
    let west = Region::start(west, ALONE);
    east.wait_until_caught_up("west");
    assert_eq!(west.query(ROWS), "1");
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_secondary_region_keeps_a_failover_from_an_old_primary_of_a_higher_generation() {
    let [east, west, north] = three("repeated");
    east.add("west", &west, &["--primary-name", "east"]);
    east.add("north", &north, &[]);
    let [west, north] = [west, north].map(Region::down);
    east.wait_for_peer("west", |peer| peer["state"] == "disconnected");
    for _ in 0..2 {
        east.run(&["region", "failover"]);
    }
    let east = east.down();
    let [west, north] = [west, north].map(|home| Region::start(home, ALONE));
    west.run(&["region", "failover"]);
    west.query("insert into t values (1)");
    west.wait_until_caught_up("north");
    west.down();

    let east = Region::start(east, ALONE);
    wait_long_until("the old primary is contested", || east.status()["problem"].is_string());
    assert_eq!(north.status()["primary"], "west");
    north.run(&["region", "failover"]);
    north.wait_until_caught_up("east");
    assert_eq!(east.query(ROWS), "1");
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_failover_in_the_primary_keeps_the_bound_of_a_disconnected_region() {
    require::postgres();
    let east = Region::primary("kept-bound-east", ALONE);
    let west = Region::empty("kept-bound-west", ALONE);
    east.add("west", &west, &["--max-loss", "0s"]);
    west.down();
    wait_long_until("it is missed", || east.status()["regions"][0]["state"] == "disconnected");
    east.run(&["region", "failover"]);
    wait_long_until("the status is current", || east.status()["generation"] == 1);
    assert_eq!(east.status()["regions"][0]["is_bounded"], true);
    east.run(&["region", "set", "west", "--max-loss", "off"]);
}

#[test]
#[ignore = "system: needs PostgreSQL, FUSE and root"]
fn both_regions_warn_of_what_the_secondary_lacks() {
    require::postgres();
    let east = Region::primary("lacking-east", ALONE);
    east.query(r#"create table names (name text collate "und-x-icu" primary key)"#);
    let other_icu = r#"printf '#!/bin/sh\necho libicui18n.so.1\n' >"$HOME/ldd"
        chmod 755 "$HOME/ldd"; mount --bind "$HOME/ldd" "$(command -v ldd)""#;
    let shared = east.query("select setting from pg_config where name = 'SHAREDIR'");
    let no_extensions = &format!("mount -t tmpfs tmpfs '{shared}/extension'");
    let scratch = directory("regions-lacking-scratch");
    let start = |home: PathBuf, change: &str| {
        let script = format!("{change}\nexec \"$0\" \"$@\"");
        let mut command = Command::new("unshare");
        command.env("HOME", &scratch).args(["--mount", "sh", "-ec", &script, PROGRAM, "up"]);
        command.args(["--json", "--secondary", "--readers=1", "--postgres=0", "--readers-port=0"]);
        command.args(["--dir", text(&home)]).args(ALONE);
        let region = Region { up: Up::spawn(&home, command), home };
        wait_long_until("it is up", || {
            let printed = run(&region.arguments(&["region", "status"]));
            printed.status.success()
        });
        region
    };
    let await_warning = |region: &Region, lack: &str| {
        wait_long_until("it warns", || region.status()["problem"].to_string().contains(lack));
    };
    let west = start(directory("regions-lacking-west"), other_icu);
    east.add("west", &west, &[]);
    await_warning(&east, "sorts text");
    await_warning(&west, "sorts text");
    west.wait_for_replica_refusal("glibc or ICU differs");

    // It knows the needs without the primary region.
    let west = west.down();
    east.down();
    await_warning(&start(west, no_extensions), "plpgsql");
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_failback_is_refused_while_a_bounded_region_has_later_commits() {
    let [east, west, north] = three("bounded-failback");
    east.add("west", &west, &[]);
    east.add("north", &north, &[]);
    let east = east.down();
    west.run(&["region", "failover"]);
    west.run(&["region", "set", "north", "--max-loss", "0s"]);
    wait_long_until("the bound applies", || north.status()["max_loss_seconds"] == 0);
    west.down();
    Region::start(east, ALONE).refuses(&["region", "failover"], "commits that this one lacks");
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_promoted_region_of_another_founding_is_not_followed() {
    require::postgres();
    let east = Region::primary("founding-east", ALONE);
    let west = Region::empty("founding-west", ALONE);
    east.add("west", &west, &[]);
    let [own, copied] = [&east, &west].map(|region| region.home.join("founding.toml"));
    assert_eq!(fs::read(&own).unwrap(), fs::read(copied).unwrap());
    let west = west.down();
    let east = east.down();
    fs::write(own, "id = '000000000000f00d'").unwrap();
    let east = Region::start(east, ALONE);
    east.run(&["region", "failover"]);
    let west = Region::start(west, ALONE);
    east.wait_for_peer("west", |peer| peer["problem"].to_string().contains("another database"));
    let list = || fs::read(west.home.join("regions.toml")).unwrap();
    let before = list();
    east.refuses(&["region", "add", "west", text(&west.home), "--max-loss=5s"], "another database");
    assert!(list() == before);
    assert_eq!(west.status()["generation"], 0);
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn an_independent_database_takes_no_region_of_its_original() {
    let [east, west, north] = three("independent");
    east.add("west", &west, &[]);
    east.add("north", &north, &[]);
    east.run(&["region", "remove", "west"]);
    wait_long_until("`north` knows that", || {
        !fs::read_to_string(north.home.join("regions.toml")).unwrap().contains("\"west\"")
    });
    west.run(&["region", "remove", "west"]);
    west.run(&["region", "failover"]);
    let add = ["region", "add", "north", text(&north.home), "--primary-name=west"];
    west.refuses(&add, "has not told it of this one");
    north.run(&["region", "remove", "north"]);
    west.run(&add);
}
