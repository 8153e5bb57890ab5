//! The standby writer takes over from a failed writer, and only from a failed one.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::path::Path;

use crate::support::cluster::{Up, has_standby};
use crate::support::http::get;
use crate::support::{Process, directory, fail, signal, succeed, text, wait_until};

fn write(directory: &Path, words: &str) {
    succeed(&["write", "1", words, "--dir", text(directory)]);
}

fn read(directory: &Path) -> String {
    let printed = succeed(&["read", "1", "--strict", "--dir", text(directory)]);
    String::from_utf8(printed.stdout).unwrap()
}

/// Returns the counter of the epoch in which the volume is open.
fn epoch(up: &Up) -> u64 {
    up.writer()["epoch"]["counter"].as_u64().unwrap()
}

/// Waits for a standby, and returns its name. On a host that stalls, it may be either writer.
fn standby_name(up: &Up) -> String {
    wait_until("there is a standby writer", || has_standby(up));
    up.status()["others"][0]["name"].as_str().unwrap().to_owned()
}

/// No operator is involved: the next command finds the new writer.
#[test]
#[ignore = "system: waits for the failure detector"]
fn a_killed_or_frozen_writer_fails_over() {
    let up = Up::start_with_standby(&directory("standby"));
    let home = up.directory.clone();
    wait_until("there is a standby writer", || has_standby(&up));
    write(&home, "first");
    let file = up.file();
    signal("-KILL", file.writer.pid);
    write(&home, "second");
    assert_eq!((read(&home).as_str(), epoch(&up)), ("second", 2));

    // The first writer restarts, and becomes the standby.
    let lost = up.next_event();
    let words: Vec<&str> = lost["again"].as_str().unwrap().split(' ').skip(1).collect();
    let _first = Process::start(&words);
    wait_until("the first writer is the standby", || has_standby(&up));
    assert_eq!(epoch(&up), 2);

    // A frozen writer becomes the standby once it learns that it was fenced.
    let frozen = file.standby.and_then(|standby| standby.pid);
    signal("-STOP", frozen);
    write(&home, "third");
    assert_eq!((read(&home).as_str(), epoch(&up)), ("third", 3));
    signal("-CONT", frozen);
    wait_until("the frozen writer is the standby", || has_standby(&up));
    assert_eq!((read(&home).as_str(), epoch(&up)), ("third", 3));
    up.down();

    // The manually started writer is still running, and does not block a restart of the cluster.
    let up = Up::start_with_standby(&home);
    assert_eq!(read(&home), "third");
    write(&home, "fourth");
    up.down();
}

/// A host that stalls the writer causes a legitimate takeover. That these faults alone cause none
/// is checked in simulated time, by `a_standby_does_not_replace_a_healthy_writer`.
#[test]
#[ignore = "system: waits for the failure detector"]
fn a_standby_outlasts_a_freeze_and_a_lost_quorum() {
    let up = Up::start_with_standby(&directory("needless"));
    let home = up.directory.clone();
    let file = up.file();
    let name = standby_name(&up);
    let standby = file.writers().find(|writer| writer.name == name).unwrap();
    signal("-STOP", standby.pid);
    signal("-KILL", file.nodes[0].pid);
    signal("-KILL", file.nodes[1].pid);
    signal("-CONT", standby.pid);
    write(&home, "still here");
    assert_eq!(read(&home), "still here");
    signal("-STOP", file.nodes[2].pid);
    wait_until("the quorum is lost", || get(&up.page(), "/health").0 == 503);
    signal("-CONT", file.nodes[2].pid);
    write(&home, "and now");
    assert_eq!(read(&home), "and now");
    // A client that connects to the standby is told that it is one.
    let standby = home.join(standby_name(&up));
    let config = standby.join("writer.toml");
    let lonely = std::fs::read_to_string(&config).unwrap();
    let lonely: String =
        lonely.lines().filter(|line| !line.starts_with("writers")).collect::<Vec<_>>().join("\n");
    let alone = standby.join("alone.toml");
    std::fs::write(&alone, lonely).unwrap();
    let printed = fail(&["read", "1", "--config", text(&alone)]);
    assert!(printed.contains("standby writer"), "{printed}");
    up.down();
}

#[test]
#[ignore = "system: waits for the failure detector"]
fn a_load_continues_after_a_failover() {
    let up = Up::start_with_standby(&directory("load-on"));
    let home = up.directory.clone();
    wait_until("there is a standby writer", || has_standby(&up));
    let file = home.join("file");
    let bytes: Vec<u8> =
        (0..64_000_001_u32).map(|at| (at.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    std::fs::write(&file, &bytes).unwrap();
    let mut loading = Process::start(&["load", text(&file), "--dir", text(&home)]);
    wait_until("it is on its way", || up.writer()["vdl"].as_u64() > Some(500));
    signal("-KILL", up.file().writer.pid);
    assert!(loading.0.try_wait().unwrap().is_none(), "it was over before the kill");
    assert!(loading.0.wait().unwrap().success());
    assert!(succeed(&["cat", "--dir", text(&home)]).stdout == bytes, "other bytes came back");
    assert_eq!(epoch(&up), 2);
    up.down();
}
