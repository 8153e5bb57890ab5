//! The backtrack history of several machines without a backup.

use std::thread;
use std::time::Duration;

use super::deployment::Deployment;
use crate::support::machines::Family;
use crate::support::wait_long_until;

/// A switchover then leaves every earlier state to the history.
const TABLES: &str =
    "\n[storage]\nbacktrack_window_lsns = 1000\n[repair]\nreplace_after = \"10s\"\n";

const ROWS: &str = "select string_agg(n::text, ' ' order by n) from t";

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

#[test]
#[ignore = "system: needs PostgreSQL, FUSE, root and dnsmasq"]
fn the_history_outlasts_a_switchover_and_starts_again_without_its_machine() {
    let mut cluster = Deployment::start_with("machines-history", Family::V4, TABLES);
    let first = archive(&cluster, "create table t as select 1 n");
    cluster.quorate("pg switch");
    archive(&cluster, "insert into t values (2)");
    let history = |cluster: &Deployment| cluster.json("status")["overview"]["history"].to_string();
    assert!(history(&cluster).ends_with("on `db3`\""), "{}", history(&cluster));
    visit(&cluster, &first, "1");

    let clone = format!(
        "QUORATE_CONFIG=cluster/operator/quorate.toml exec quorate pg clone copy --to '{first}'"
    );
    let clone = cluster.operator.start("clone", &["sh", "-c", &clone]);
    wait_long_until("the clone is fully copied", || clone.log().contains("fully copied"));
    assert_eq!(cluster.operator.run(&format!("quorate pg psql --dir copy -qAtXc \"{ROWS}\"")), "1");
    clone.stop();
    assert!(cluster.json("backup list")["periods"][0].is_object());

    cluster.machines[2].power_off();
    wait_long_until("another machine keeps it", || history(&cluster).contains("shortened"));
    let second = archive(&cluster, "insert into t values (3)");
    assert_eq!(cluster.json(&format!("pg backtrack --to '{first}'"))["code"], "out_of_range");
    archive(&cluster, "insert into t values (4)");
    visit(&cluster, &second, "1 2 3");
}

/// The old primary's writer still reaches the history, and does not know that it has a successor.
#[test]
#[ignore = "system: needs PostgreSQL, FUSE, root and dnsmasq"]
fn commits_while_the_history_is_cut_off_leave_a_gap_in_it() {
    let cluster = Deployment::start_with("machines-history-gap", Family::V4, TABLES);
    cluster.quorate("pg switch --to db3");
    let first = archive(&cluster, "create table t as select 1 n");
    cluster.quorate("repair --pause");
    cluster.machines[2].disconnect();
    let client = cluster.client_of(&[0, 1], 5432);
    let insert = || client.try_query("insert into t values (2)").is_some();
    wait_long_until("another primary commits", insert);
    thread::sleep(Duration::from_secs(3));
    let during = client.query("select now()");
    // This also outlasts `replace_after`, which the pause suspends.
    thread::sleep(Duration::from_secs(12));
    wait_long_until("a later writer has opened the volume", || {
        cluster.json("pg switch")["to"].is_string()
    });
    cluster.machines[2].reconnect();
    cluster.quorate("repair --resume");
    cluster.wait_until_healthy();
    archive(&cluster, "insert into t values (3)");

    // A backtrack would also ask the nodes, which may still have that state.
    let refusal = cluster.json(&format!("backup verify --to '{during}'"));
    assert!(refusal["error"].to_string().contains("is in a gap"), "{refusal}");
    visit(&cluster, &first, "1");
}

#[test]
#[ignore = "system: needs PostgreSQL, FUSE, root and dnsmasq"]
fn a_machine_that_was_cut_off_does_not_take_the_history() {
    let cluster = Deployment::start_with("machines-history-kept", Family::V4, TABLES);
    archive(&cluster, "create table t as select 1 n");
    cluster.machines[1].disconnect();
    thread::sleep(Duration::from_secs(20));
    // It creates the directory before it proposes the move, which only a race would let win.
    assert!(!cluster.machines[1].path("/var/lib/quorate/history").exists());
    cluster.machines[1].reconnect();
    cluster.wait_until_healthy();
    let history = cluster.json("status")["overview"]["history"].to_string();
    assert!(history.ends_with("on `db3`\""), "{history}");
}
