//! The backtrack history of several machines without a backup.

use super::deployment::Deployment;
use crate::support::machines::Family;
use crate::support::wait_long_until;

/// A switchover then leaves every earlier state to the history.
const TABLES: &str = "\n[storage]\nbacktrack_window_lsns = 1000\n";

const ROWS: &str = "select string_agg(n::text, ' ' order by n) from t";

const ALL_COPIES: &str = "on `db1`, `db2`, `db3`";

const LIST_OWN_COPY: &str = "quorate backup list --from /var/lib/quorate/history";

/// Runs `sql`, and returns a time at which the history has its result.
fn archive(cluster: &Deployment, sql: &str) -> String {
    cluster.client().query(sql);
    let written = cluster.json("status")["writer"]["vdl"].as_u64();
    wait_long_until("the history has the commit", || {
        cluster.json("pg status")["archive"]["newest"]["lsn"].as_u64() >= written
    });
    cluster.client().query("select now()")
}

/// Backtracks to `time`, checks the rows, and undoes that.
fn visit(cluster: &Deployment, time: &str, expected: &str) {
    let before = cluster.client().query(ROWS);
    let result = cluster.json(&format!("pg backtrack --to '{time}'"));
    assert_eq!(cluster.client().query(ROWS), expected, "{result}");
    cluster.quorate(&format!("pg backtrack --to {}", result["undo_lsn"]));
    assert_eq!(cluster.client().query(ROWS), before);
}

fn wait_for_copies(cluster: &Deployment, expected: &str) {
    wait_long_until(&format!("the history is {expected}"), || {
        let line = cluster.json("status")["overview"]["history"].clone();
        line.as_str().is_some_and(|line| line.ends_with(expected))
    });
}

#[test]
#[ignore = "system: needs PostgreSQL, FUSE, root and dnsmasq"]
fn the_history_outlasts_a_switchover_and_the_loss_of_its_keeper() {
    let mut cluster = Deployment::start_with("machines-history", Family::V4, TABLES);
    let first = archive(&cluster, "create table t as select 1 n");
    cluster.quorate("pg switch --to db2");
    archive(&cluster, "insert into t values (2)");
    wait_for_copies(&cluster, ALL_COPIES);
    cluster.quorate("backup snapshot before");

    cluster.machines[2].power_off();
    wait_for_copies(&cluster, "on `db1`, `db2`; not on `db3`");
    archive(&cluster, "insert into t values (3)");
    cluster.quorate("backup snapshot without-db3");
    visit(&cluster, &first, "1");

    let clone = format!(
        "QUORATE_CONFIG=cluster/operator/quorate.toml exec quorate pg clone copy --to '{first}'"
    );
    let clone = cluster.operator.start("clone", &["sh", "-c", &clone]);
    wait_long_until("the clone is fully copied", || clone.log().contains("fully copied"));
    assert_eq!(cluster.operator.run(&format!("quorate pg psql --dir copy -qAtXc \"{ROWS}\"")), "1");
    clone.stop();

    cluster.machines[2].power_on();
    cluster.machines[2].run("find /var/lib/quorate -mindepth 1 -delete");
    cluster.restart_service(2);
    wait_for_copies(&cluster, ALL_COPIES);
    let copy = cluster.machines[2].run(LIST_OWN_COPY);
    assert!(copy.contains("before") && copy.contains("without-db3"), "{copy}");
}

/// The old primary's writer does not know that it has a successor, and its machine has a copy.
#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root and dnsmasq"]
fn the_history_has_the_commits_made_while_its_keeper_was_cut_off() {
    let cluster = Deployment::start_with("machines-history-cut", Family::V4, TABLES);
    cluster.quorate("pg switch --to db3");
    let first = archive(&cluster, "create table t as select 1 n");
    cluster.machines[2].disconnect();
    let client = cluster.client_of(&[0, 1], 5432);
    wait_long_until("another primary commits", || {
        client.try_query("insert into t select 2 except select n from t").is_some()
    });
    let during = archive(&cluster, "select");
    archive(&cluster, "insert into t values (3)");
    cluster.machines[2].reconnect();
    cluster.wait_until_healthy();
    wait_for_copies(&cluster, ALL_COPIES);
    cluster.quorate("pg switch");
    visit(&cluster, &during, "1 2");
    visit(&cluster, &first, "1");
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root and dnsmasq"]
fn a_snapshot_needs_two_copies_and_an_older_one_replaces_neither() {
    let mut cluster = Deployment::start_with("machines-history-older", Family::V4, TABLES);
    archive(&cluster, "create table t as select 1 n");
    wait_for_copies(&cluster, ALL_COPIES);
    let keeper = &cluster.machines[2];
    keeper
        .run("until cp -a /var/lib/quorate/history /var/lib/older; do rm -r /var/lib/older; done");
    cluster.quorate("backup snapshot kept");

    let block = "cd /var/lib/quorate; mv history blocked; touch history";
    cluster.machines[..2].iter().for_each(|machine| drop(machine.run(block)));
    wait_long_until("the status warns", || {
        let overview = &cluster.json("status")["overview"];
        overview["health"] == "degraded" && overview["history"].to_string().contains("only on")
    });
    assert!(cluster.json("backup snapshot refused")["error"].is_string());

    cluster.machines.iter_mut().for_each(|machine| machine.power_off());
    let unblock = "cd /var/lib/quorate; rm history; mv blocked history";
    let revert = "cd /var/lib/quorate; rm -r history; mv ../older history";
    for (index, script) in [unblock, unblock, revert].into_iter().enumerate() {
        cluster.machines[index].power_on();
        cluster.machines[index].run(script);
        cluster.restart_service(index);
    }
    cluster.wait_until_healthy();
    wait_for_copies(&cluster, ALL_COPIES);
    assert!(cluster.machines.iter().all(|machine| machine.run(LIST_OWN_COPY).contains("kept")));
}
