//! Adding and removing regions.

use std::fs;
use std::process::Command;

use quorate_spec::regions::{REGIONS_FILE, RegionList};
use quorate_spec::reports::Reports;

use super::{ROWS, Region};
use crate::support::cluster::Up;
use crate::support::postgres::{OtherIcu, client};
use crate::support::{PROGRAM, directory, require, signal, text, wait_for_copy, wait_long_until};

const CHECKSUM: &str = "select count(*), sum(hashtext(a::text)::bigint) from pgbench_accounts a";

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn clusters_that_do_not_belong_are_refused_and_unchanged() {
    require::postgres();
    let options = ["--no-standby"];
    let (east, other) =
        (Region::primary("refuse-east", &options), Region::primary("refuse-other", &options));
    let west = Region::empty("refuse-west", &options);
    let lists = || [&east, &other, &west].map(|it| fs::read(it.home.join(REGIONS_FILE)).ok());
    east.refuses(&["region", "add", "x", text(&other.home)], "holds a database");
    east.refuses(&["region", "add", "x", text(&east.home)], "the same cluster");
    east.refuses(&["region", "add", "main", text(&west.home)], "is called `main` too");
    east.refuses(&["region", "switchover", "west"], "there is no region `west`");
    east.refuses(&["region", "failover"], "not a secondary region");
    west.refuses(&["region", "failover"], "no complete copy");
    assert_eq!(lists(), [None, None, None]);

    east.add("west", &west, &["--primary-name", "east"]);
    let before = lists();
    other.refuses(&["region", "add", "x", text(&west.home)], "a region of another database");
    west.refuses(&["region", "add", "x", text(&other.home)], "not the primary region");
    west.refuses(&["region", "remove", "east"], "not the primary region");
    east.refuses(&["region", "remove", "east"], "cannot remove the primary region");
    east.refuses(&["region", "failover"], "already the primary region");
    east.refuses(&["region", "set", "west", "--addresses", "nowhere"], "the port is missing");
    assert_eq!(lists(), before);

    // Each side in turn expects another authority of the other.
    let foreign = fs::read_to_string(other.home.join("certificates/ca.pem")).unwrap();
    for (region, cause) in [(&west, "does not trust"), (&east, "not from the authority")] {
        let mut list = RegionList::load(&region.home).unwrap();
        let own = region.up.file().volume;
        list.regions.iter_mut().find(|it| it.volume != own).unwrap().authority.clone_from(&foreign);
        list.revision += 1;
        list.save(&region.home).unwrap();
        east.wait_for_peer("west", |it| {
            it["problem"].as_str().is_some_and(|it| it.contains(cause))
        });
        east.add("west", &west, &[]);
    }

    east.query("insert into t values (1)");
    east.wait_until_caught_up("west");
    east.run(&["region", "remove", "west"]);
    east.query("insert into t values (2)");
    east.add("west", &west, &[]);
    assert!(east.wait_until_caught_up("west")["sent_bytes"].as_u64().unwrap() < 1 << 20);
    east.run(&["region", "remove", "west"]);
    west.run(&["region", "failover"]);
    west.query("insert into t values (3)");
    east.refuses(&["region", "add", "west", text(&west.home)], "has been promoted");
    west.run(&["region", "remove", "east"]);
    assert_eq!([east.query(ROWS), west.query(ROWS)], ["1 2", "1 2 3"]);
    assert!(east.status().is_null() && west.status().is_null());
    east.refuses(&["region", "add", "west", text(&west.home)], "has been promoted");
}

/// Deletes the directory of a node, and waits until the supervisor has replaced it.
fn lose_disk(region: &Region) {
    let node = region.up.file().nodes.remove(1);
    signal("-STOP", node.pid);
    fs::remove_dir_all(region.home.join(&node.name)).unwrap();
    // The supervisor may have killed the node already, if the deletion was slow.
    Command::new("kill").args(["-KILL", &node.pid.unwrap().to_string()]).output().unwrap();
    wait_for_copy("the node is replaced", || {
        let status = region.up.status();
        let nodes = status["nodes"].as_array().unwrap();
        let is_new = |it: &serde_json::Value| it["up"] == true && it["name"] != node.name;
        nodes.len() == 6 && nodes.iter().all(is_new) && status["repairs"][0].is_null()
    });
}

fn join_and_survive(name: &str, scale: u32, group_pages: &str) {
    let options =
        ["--group-pages", group_pages, "--backtrack-window-lsns=500", "--backtrack-window=0s"];
    let east = Region::primary(&format!("{name}-east"), &options);
    let load =
        client(&east.up, "pgbench").args(["-iq", "-I", "dtG", &format!("-s{scale}")]).output();
    assert!(load.unwrap().status.success());
    east.query("checkpoint");
    let number = |region: &Region, pointer| region.up.status().pointer(pointer).unwrap().as_u64();
    let groups = |region: &Region| region.up.writer()["groups"].as_array().unwrap().len();
    let collect_beyond = |lsn| {
        wait_long_until("the nodes have collected garbage", || {
            east.query("insert into t select generate_series(1, 20000)");
            number(&east, "/nodes/0/base") > lsn
        });
    };
    collect_beyond(Some(0));
    println!(
        "the database has {}",
        east.query("select pg_size_pretty(pg_database_size('postgres'))")
    );

    let west = Region::empty(&format!("{name}-west"), &options);
    east.add("west", &west, &[]);
    let seeded = groups(&west);
    std::thread::scope(|scope| {
        let homes = [&east, &west].map(|region| region.home.clone());
        let grow = scope.spawn(move || {
            let rows = u64::from(scale.min(30)) * 100_000;
            let sql = format!("create table more as table pgbench_accounts limit {rows}");
            crate::support::postgres::query(&homes[0], &format!("{sql}; checkpoint"));
        });
        [&east, &west].into_iter().for_each(lose_disk);
        grow.join().unwrap();
    });
    east.wait_until_caught_up("west");
    assert!(groups(&west) > seeded);

    let (west, left_at) = (west.down(), number(&east, "/writer/vdl"));
    east.query("update pgbench_accounts set abalance = aid where aid % 1000 = 0");
    collect_beyond(left_at);
    let west = Region::start(west, &[]);
    east.wait_until_caught_up("west");
    let expected = [CHECKSUM, "select count(*) from t", "select count(*) from more"];
    let before = expected.map(|sql| east.query(sql));
    east.run(&["region", "switchover", "west"]);
    assert_eq!(expected.map(|sql| west.query(sql)), before);
    let checked = client(&west.up, "pg_amcheck").args(["--install-missing", "postgres"]).output();
    assert!(checked.unwrap().status.success());
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_region_survives_growth_lost_disks_and_a_long_outage() {
    require::postgres();
    join_and_survive("join", 1, "2048");
}

#[test]
#[ignore = "long: is slow, and needs PostgreSQL and FUSE"]
fn a_region_joins_a_database_of_two_gigabytes() {
    require::postgres();
    join_and_survive("large", 160, "32768");
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn the_replicas_of_a_region_learn_how_the_primary_sorts_text() {
    require::postgres();
    let home = directory("regions-versions-east");
    let mut up = Command::new(PROGRAM);
    up.args(["up", "--json", "--postgres=0", "--readers-port=0", "--dir", text(&home)]);
    let icu = OtherIcu::install(&mut up);
    let east = Region { up: Up::spawn(&home, up), home };
    east.query("create table t(n int)");
    let west = Region::empty("versions-west", &[]);
    east.add("west", &west, &[]);
    let server = |region: &Region| Reports::ask(&region.up.file()).last_server().unwrap();
    let versions = |region| server(region).report.versions.clone();
    wait_long_until("west has the versions", || versions(&west) == versions(&east));
    let epoch = server(&west).epoch();
    icu.enable();
    // The server restarts within its epoch.
    let lock = server(&east).sockets.with_file_name("files").join("data/postmaster.pid");
    signal("-QUIT", fs::read_to_string(lock).unwrap().lines().next().unwrap().parse().ok());
    let is_other = || format!("{:?}", versions(&west)).contains("-other");
    wait_long_until("west has the new versions", is_other);
    assert!(server(&west).epoch() > epoch, "a replica could reconnect before it has compared them");
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_smaller_region_is_reported_before_the_database_outgrows_it() {
    require::postgres();
    let east = Region::primary("capacity-east", &["--no-standby"]);
    let west = Region::empty("capacity-west", &["--no-standby", "--group-pages=16384"]);
    east.add("west", &west, &[]);
    let is_reported = || east.up.status().to_string().contains("holds at most 8192 MiB");
    wait_long_until("the status names the limit", is_reported);
}
