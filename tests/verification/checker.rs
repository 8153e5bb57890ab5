//! `quorate check` with a user's own bounds and files, and on a global database.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Output;

use serde_json::{Value, json};

use crate::support::{Process, directory, run, text};

/// Runs `quorate check` with the words of `command` and then `more`, and checks its exit code.
fn check(code: i32, command: &str, more: &[&str]) -> Output {
    let words: Vec<&str> = command.split(' ').collect();
    let output = run(&[&["check"], &words[..], more].concat());
    assert_eq!(output.status.code(), Some(code), "{command}: {output:?}");
    output
}

fn printed(code: i32, command: &str, more: &[&str]) -> String {
    String::from_utf8(check(code, command, more).stdout).unwrap()
}

fn row(code: i32, command: &str, more: &[&str]) -> Value {
    serde_json::from_str(&printed(code, command, &[more, &["--json"]].concat())).unwrap()
}

#[test]
fn quorums_that_do_not_intersect_lose_a_commit() {
    let file = directory("checker-quorums").join("trace.json");
    for command in ["run --write-quorum 3 --trace", "run --read-quorum 2 --trace"] {
        assert_eq!(row(1, command, &[text(&file)])["verdict"], "broken: P1 durability");
        assert_eq!(row(0, "replay", &[text(&file)])["broken"], "P1 durability");
    }
    assert!(printed(1, "run --write-quorum 3", &[]).contains("W1 acknowledged 3 as durable"));
}

#[test]
fn each_bound_changes_the_search_and_needs_no_pin() {
    let size = |bounds: &str| {
        let row = row(0, &format!("run mtr-e2 {bounds}"), &[]);
        assert_eq!(row["verdict"], "holds");
        row["unique_states"].as_u64().unwrap()
    };
    let smallest = size("--segments 1");
    assert_ne!(size("--segments 2"), smallest);
    for bound in ["--epochs 3", "--writes 2", "--crashes 1", "--batch 2", "--batch 8"] {
        assert_ne!(size(&format!("--segments 1 {bound}")), smallest, "{bound}");
    }
}

/// A crash must not bring back the disk as it was before the damage.
#[test]
fn crashes_combine_with_damaged_logs() {
    check(0, "run damage-twice --segments 2 --epochs 1 --crashes 1", &[]);
}

#[test]
fn the_bounds_of_a_built_in_configuration_reach_its_states() {
    let pin = quorate_checks::expected::of("strict-two").unwrap();
    assert_eq!(row(0, "run strict-two --segments 4", &[])["unique_states"], pin.unique_states);
}

#[test]
fn invalid_bounds_are_usage_errors_with_flag_value_and_limit() {
    for (command, parts) in [
        ("run --segments 9", ["--segments", "9 is not in 1..=8"]),
        ("run --epochs 0", ["--epochs", "0 is not in 1..=10"]),
        ("run --write-quorum 7", ["--write-quorum 7", "between 1 and 6"]),
        ("run --segments 3 --read-quorum 4", ["--read-quorum 4", "between 1 and 3"]),
        ("run --segments 7 --replacements 2", ["--segments 7", "between 1 and 6"]),
        ("run --groups 2 --growth 2", ["--growth 2", "between 0 and 1"]),
        ("run change-joint --groups 2", ["--groups 2", "must be 1"]),
        ("run change-joint --segments 6", ["--segments 6", "must be 3"]),
        ("run change-joint --crashes 1", ["--crashes 1", "must be 0"]),
        ("run change-repropose --epochs 1", ["--epochs 1", "and 10"]),
        ("run growth-write --write-quorum 1", ["--write-quorum 1", "must be 4"]),
        ("run global-six --writes 2", ["--writes 2", "fixed bounds"]),
        ("run --tier full --writes 2", ["--writes", "--tier"]),
        ("run --max-memory 12", ["--max-memory", "1MB"]),
    ] {
        let error = String::from_utf8(check(2, command, &[]).stderr).unwrap();
        assert!(parts.iter().all(|part| error.contains(part)), "{command}: {error}");
    }
}

#[test]
fn a_search_that_reaches_its_memory_limit_is_incomplete() {
    for command in ["run --epochs 4 --writes 8", "run recovery-split-gossip", "run global-cycle"] {
        let row = row(1, command, &["--max-memory", "1MB"]);
        assert!(row["verdict"].as_str().unwrap().starts_with("incomplete: "), "{row}");
    }
}

#[test]
fn new_and_edited_tla_configurations_have_no_pins() {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tla");
    let folder = directory("checker-tla");
    for module in ["MCVolume.tla", "Volume.tla"] {
        fs::copy(source.join(module), folder.join(module)).unwrap();
    }
    let original = fs::read_to_string(source.join("MCVolume_s3_e2_r1.cfg")).unwrap();
    for (name, old, new, code) in [
        ("MCVolume_s3_e2_r1", "LastEpoch = 2", "LastEpoch = 1", 0),
        ("MCVolume_new", "LastEpoch = 2", "LastEpoch = 1", 0),
        ("MCVolume_NoFence", "LastEpoch = 2", "LastEpoch = 1", 1),
        ("MCVolume_unsafe", "FenceOnSeal = TRUE", "FenceOnSeal = FALSE", 1),
    ] {
        fs::write(folder.join(format!("{name}.cfg")), original.replace(old, new)).unwrap();
        assert!(row(code, "tla --dir", &[text(&folder), name])["states"].as_u64() > Some(1));
    }
    check(2, "tla MCVolume_missing --dir", &[text(&folder)]);
}

#[test]
fn each_property_across_regions_is_explained_and_replayed() {
    let file = directory("checker-global").join("trace.json");
    for (bug, property, reason) in [
        ("RejoinKeepsOwnWrites", "G1 mirror", "is v2 instead of"),
        ("PromotedWithoutRollback", "G2 promotion", "Q was promoted at"),
        ("ReportsBeforeDurable", "G3 reported", "Q has reported"),
        ("TakeoverBeforeDrained", "G4 switchover", "P has handed over to Q"),
        ("FollowsFencedSource", "G3 reported", "Q has reported"),
        ("DemotedByOldPrimary", "G5 generation", "from generation 1 to generation 0"),
        ("CopyWithoutHold", "G6 fallback", "Q has discarded"),
    ] {
        let page = printed(1, "run --mutant", &[bug, "--trace", text(&file)]);
        assert!(page.contains("Final state") && page.contains("the target follows"), "{page}");
        let replayed = row(0, "replay", &[text(&file)]);
        assert_eq!(replayed["broken"], property);
        assert!(replayed["explanation"].as_str().unwrap().contains(reason), "{replayed}");
        assert_eq!(row(0, "replay --sound", &[text(&file)])["broken"], Value::Null);
    }
    let mut trace: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    trace["actions"][0] = json!({"step": {"Promote": 9}});
    fs::write(&file, trace.to_string()).unwrap();
    check(1, "replay", &[text(&file)]);
}

#[test]
fn the_explorer_serves_regions_and_chosen_bounds() {
    for (argument, title) in [("global-six", "global-six"), ("--segments=3", "+segments=3")] {
        let mut server = Process::start(&["check", "explore", argument, "--address=127.0.0.1:0"]);
        let mut line = String::new();
        BufReader::new(server.0.stdout.take().unwrap()).read_line(&mut line).unwrap();
        let mut stream = TcpStream::connect(line.split('/').nth(2).unwrap()).unwrap();
        stream.write_all(b"GET /.states/0 HTTP/1.0\r\n\r\n").unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        assert!(response.contains("<svg") && response.contains(title), "{response}");
    }
}

#[test]
fn bad_input_a_falling_vdl_and_returning_disks_have_counterexamples() {
    let file = directory("checker-extra-bugs").join("trace.json");
    for (bug, property) in [
        ("GossipAnyMembership", "bad input"),
        ("VdlFollowsLastAck", "P5 monotone"),
        ("RetiredDisksVote", "P1 durability"),
    ] {
        assert!(printed(1, "run --mutant", &[bug, "--trace", text(&file)]).contains(bug));
        let replayed = row(0, "replay", &[text(&file)]);
        assert_eq!([&replayed["bug"], &replayed["broken"]], [bug, property]);
        check(0, "replay --sound", &[text(&file)]);
    }
}

#[test]
fn refinement_holds_and_a_violation_names_its_action_and_guard() {
    let sound = row(0, "refinement damage-collect", &[]);
    assert_eq!(sound["untaken"], json!(["shed"]));
    let page = printed(1, "refinement --mutant OpenBeforeComplete", &[]);
    assert!(page.contains("open_volume(epoch 2) violates its guard complete_on_quorum"), "{page}");
    check(2, "refinement backtrack-small", &[]);
    check(2, "refinement --mutant CloneReadsTip", &[]);
}

#[test]
#[ignore = "system: is slow"]
fn refinement_alone_detects_every_seeded_bug_in_its_scope() {
    check(0, "refinement", &[]);
}
