//! `quorate pg torture --machines`: a short seed, its controls, and each kind of fault by itself.

use std::process::Command;

use serde_json::Value;

use crate::support::{PROGRAM, require, unused_path};

/// Returns the report of a run, or its error.
fn torture(name: &str, options: &[&str]) -> Value {
    require::root();
    require::postgres();
    let mut command = Command::new(PROGRAM);
    command.args(["pg", "torture", "--machines", "--json", "--no-shrink"]).args(options);
    let output =
        command.arg("--dir").arg(unused_path(&format!("torture-{name}"))).output().unwrap();
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

fn passes(name: &str, options: &[&str]) {
    let report = torture(name, options);
    assert!(report["transactions"].as_u64() > Some(0), "{report}");
}

#[test]
#[ignore = "system: needs PostgreSQL, FUSE, root and the tools of the torture test"]
fn a_short_seed_breaks_no_check() {
    passes("seed", &["--seed=1", "--events=6"]);
}

#[test]
#[ignore = "system: needs PostgreSQL, FUSE, root and the tools of the torture test"]
fn an_isolated_primary_loses_its_clients_to_a_machine_with_other_user_ids() {
    passes("isolated", &["--schedule=other-user:1+other-user:2,isolate+duplicate:1"]);
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root and the tools of the torture test"]
fn the_controls_fail() {
    for (control, schedule, expected) in [
        ("read-committed", "snapshot", "not strictly serializable"),
        ("async-commit", "isolate", "lost"),
    ] {
        let report = torture(control, &["--control", control, "--schedule", schedule]);
        let error = report["error"].to_string();
        assert!(
            error.contains(expected) && error.contains(&format!("--control {control}")),
            "{error}"
        );
    }
    let report = torture("unchecked", &["--control=read-committed", "--schedule=backtrack"]);
    assert!(report["error"].to_string().contains("inconclusive"), "{report}");
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root and the tools of the torture test"]
fn broken_links_leave_one_primary_that_clients_find() {
    passes("links", &["--schedule=link:0,link:1,link:2,isolate,links:3,links:20"]);
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root and the tools of the torture test"]
fn the_primary_leaves_a_machine_that_cannot_run_it() {
    let schedule = "other-user:1+missing-library:2+power-loss@3000,freeze-postmaster,hung-disk";
    passes("unfit", &["--schedule", schedule]);
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root and the tools of the torture test"]
fn copies_and_other_foundings_are_refused() {
    passes("identity", &["--schedule=duplicate,empty-boot,reverted-disk:1"]);
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root and the tools of the torture test"]
fn regions_keep_what_they_claim() {
    let schedule = "region-power-loss+region-failover:1,region-isolate:2+region-failover:2@2000,\
        region-switchover:1+power-loss@300,region-isolate:1,empty-boot";
    passes("regions", &["--regions=3", "--schedule", schedule]);
}
