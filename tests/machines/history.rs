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

    cluster.quorate("repair --pause");
    cluster.machines[2].power_off();
    wait_long_until("its loss is seen", || history(&cluster).contains("unavailable"));
    thread::sleep(Duration::from_secs(20));
    assert!(history(&cluster).contains("unavailable"), "a pause must keep the history in place");
    cluster.quorate("repair --resume");
    wait_long_until("another machine keeps it", || history(&cluster).contains("shortened"));
    let second = archive(&cluster, "insert into t values (3)");
    assert_eq!(cluster.json(&format!("pg backtrack --to '{first}'"))["code"], "out_of_range");
    archive(&cluster, "insert into t values (4)");
    visit(&cluster, &second, "1 2 3");
}
