//! `quorate bench pg`, at the smallest size.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::Output;

use serde_json::Value;

use crate::support::{PROGRAM, Process, fail, require, run, signal, succeed, text, unused_path};

fn arguments<'a>(directory: &'a Path, workloads: &'a str) -> Vec<&'a str> {
    let tiny = "bench pg --json --scale 1 --turns 1 --clients 2 --dir".split(' ');
    tiny.chain([text(directory), "--only", workloads]).collect()
}

fn rows(output: &Output) -> Vec<Value> {
    let lines = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
    lines.map(Result::unwrap).collect()
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn selected_workloads_are_compared_and_released_rows_remain() {
    require::postgres();
    let directory = unused_path("bench-pg");
    let mut arguments = arguments(&directory, "load,reads,standbys,memory");
    arguments.extend(["--seconds", "1", "--direct"]);
    let rows = rows(&succeed(&arguments));
    assert!(!directory.exists());

    let (new, released): (Vec<_>, Vec<_>) = rows.iter().partition(|it| it["workload"].is_string());
    let fields = "clients volume standbys single shipped_bytes log_bytes stock_log_bytes";
    assert_eq!(released.len(), 1);
    for field in fields.split(' ') {
        assert!(released[0][field].as_f64().unwrap() > 0.0, "{field}");
        assert!(new.iter().all(|row| row.get(field).is_none()), "{field}");
    }
    let (skipped, compared) = new.split_last().unwrap();
    assert!(skipped["workload"] == "memory" && skipped["skipped"].is_string(), "{skipped}");
    let paths = |workload: &str| -> Vec<_> {
        let rows = compared.iter().filter(|row| row["workload"] == workload);
        rows.map(|row| row["path"].as_str().unwrap()).collect()
    };
    assert_eq!(paths("load"), ["endpoint"; 5]);
    assert_eq!(paths("reads"), ["direct", "endpoint"]);
    assert_eq!(paths("standbys"), ["direct", "endpoint", "direct", "endpoint"]);
    assert_eq!(compared.len(), 11);
    assert!(compared.iter().all(|row| row["ratio"].as_f64().unwrap() > 0.0), "{compared:?}");
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn the_default_workloads_are_compared_with_their_peers_through_the_endpoint() {
    require::postgres();
    let directory = unused_path("bench-pg-default");
    let tiny = "bench pg --json --scale 1 --turns 1 --seconds 1 --dir".split(' ');
    let rows = rows(&succeed(&tiny.chain([text(&directory)]).collect::<Vec<_>>()));
    assert!(rows.iter().all(|row| row["path"] == "endpoint" && row["ratio"].is_f64()), "{rows:?}");
    let main = rows.iter().filter(|row| row["part"].is_null()).map(|row| {
        let name = |field: &str| row[field].as_str().unwrap();
        (name("workload"), name("versus"), row["concurrency"].as_u64().unwrap())
    });
    let expected = [
        ("load", "stock", 1),
        ("first-scan", "stock", 1),
        ("first-reads", "stock", 16),
        ("two-standbys-load", "two-standbys", 1),
        ("reads", "stock", 16),
        ("index", "stock", 1),
        ("two-standbys", "two-standbys", 1),
        ("tpcb", "stock", 32),
        ("two-standbys", "two-standbys", 32),
        ("five-standbys", "standbys", 32),
    ];
    assert_eq!(main.collect::<Vec<_>>(), expected);
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn the_lifecycle_the_mirror_and_untuned_work_are_measured() {
    require::postgres();
    let directory = unused_path("bench-pg-others");
    let mut arguments = arguments(&directory, "lifecycle,untuned,mirror");
    arguments.extend(["--seconds", "1"]);
    let rows = rows(&succeed(&arguments));
    let count = |workload: &str| rows.iter().filter(|row| row["workload"] == workload).count();
    assert_eq!(["lifecycle", "toast", "hnsw", "mirror"].map(count), [12, 2, 1, 3]);
    // pgvector is optional.
    let is_measured = |row: &Value| row["quorate"].is_f64() || row["workload"] == "hnsw";
    assert!(rows.len() == 27 && rows.iter().all(is_measured), "{rows:?}");
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_signal_stops_the_servers_and_removes_their_files() {
    require::postgres();
    let directory = unused_path("bench-pg-signal");
    let mut arguments = arguments(&directory, "load,reads");
    arguments.extend(["--seconds", "3600"]);
    let mut bench = Process::start(&arguments);
    let mut lines = BufReader::new(bench.0.stdout.take().unwrap()).lines();
    let first: Value = lines.next().unwrap().unwrap().parse().unwrap();
    assert_eq!(first["workload"], "load", "{first}");
    let stock_home = std::env::temp_dir().join(format!("quorate-bench-{}", bench.0.id()));
    assert!(directory.exists() && stock_home.exists());

    signal("-INT", Some(bench.0.id()));
    assert_eq!(bench.0.wait().unwrap().code(), Some(1));
    assert!(!directory.exists() && !stock_home.exists());
}

#[test]
fn impossible_runs_are_refused_before_they_start() {
    let directory = unused_path("bench-pg-refused");
    let pg = |more: &[&'static str]| [&["bench", "pg", "--dir", text(&directory)], more].concat();
    assert!(fail(&pg(&["--scale", "4000000000"])).contains("disk space"));
    assert!(fail(&pg(&["--baseline", "/no/such/quorate"])).contains("/no/such/quorate"));
    assert!(fail(&pg(&["--baseline", PROGRAM, "--only", "scan"])).contains("switchover"));
    assert_eq!(run(&pg(&["--only", "writes"])).status.code(), Some(2));
    assert!(!directory.exists());
}
