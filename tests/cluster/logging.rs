//! The log output of storage nodes and writers.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use quorate_trials::launcher::Cluster;
use std::fs::{self, OpenOptions};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::support::{PROGRAM, directory, fail, succeed, text, wait_until};

/// Starts six nodes and a writer.
fn cluster(name: &str) -> (Cluster, PathBuf) {
    let directory = directory(name);
    (Cluster::start_with_writer(Path::new(PROGRAM), &directory).unwrap(), directory)
}

/// A busy volume must not fill a disk with log lines.
#[test]
fn logs_report_state_changes_but_not_writes() {
    let (cluster, directory) = cluster("logs-lines");
    let words = |name: &str| fs::read_to_string(directory.join(name).join("messages.txt")).unwrap();
    wait_until("the node logs its writer", || words("a1").contains("writer connected"));
    wait_until("the writer logs all segments", || {
        words("writer").matches("segment connected").count() == 6
    });
    assert!(words("a1").contains("segment started"), "{}", words("a1"));
    let before = ["a1", "writer"].map(words);
    let file = directory.join("file");
    fs::write(&file, vec![7; 1 << 20]).unwrap();
    let config = directory.join("writer/writer.toml");
    succeed(&["load", text(&file), "--config", text(&config)]);
    assert_eq!(["a1", "writer"].map(words), before, "writes must not be logged");
    drop(cluster);
    fs::remove_dir_all(&directory).unwrap();
}

#[test]
fn a_fatal_error_is_logged_as_json_if_requested() {
    let directory = directory("logs-json");
    let missing = directory.join("missing.toml");
    let node = ["node", "--log-format", "json", "--config", text(&missing)];
    let printed = fail(&node);
    let lines: Vec<Value> =
        printed.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!((lines.len(), &lines[0]["level"]), (1, &"ERROR".into()), "{printed}");
    assert!(lines[0]["message"].as_str().unwrap().contains("missing.toml"), "{printed}");
}

#[test]
fn a_node_survives_a_full_log_destination() {
    let (cluster, directory) = cluster("logs-full");
    drop(cluster);
    let full = OpenOptions::new().write(true).open("/dev/full").unwrap();
    let config = directory.join("a1/node.toml");
    let mut node = Command::new(PROGRAM)
        .args(["node", "--config", text(&config)])
        .stdout(Stdio::null())
        .stderr(full)
        .spawn()
        .unwrap();
    let writer = directory.join("writer/writer.toml");
    wait_until("the node answers", || {
        assert!(node.try_wait().unwrap().is_none(), "the node has ended");
        let printed = succeed(&["status", "--json", "--config", text(&writer)]).stdout;
        let status: Value = serde_json::from_slice(&printed).unwrap();
        status["nodes"][0]["up"] == true
    });
    node.kill().unwrap();
    node.wait().unwrap();
    fs::remove_dir_all(&directory).unwrap();
}
