//! The tools that test real processes must detect seeded bugs.
#![allow(clippy::indexing_slicing, clippy::unwrap_used, clippy::panic, missing_docs)]

use std::fs;
use std::process::Command;
use std::time::Duration;

use quorate_core::rules::Bug;
use quorate_trials::bench::BenchError;
use quorate_trials::bench::reader::{self, ReaderTrouble};
use quorate_trials::demo::{self, Colour, DemoError, Narrator};
use quorate_trials::torture::oracle::Violation;
use quorate_trials::torture::{self, Fault, Options, TortureError, blips};

use crate::support::{PROGRAM, unused_path};

fn options(name: &str, mutant: Option<Bug>) -> Options {
    Options {
        executable: PROGRAM.into(),
        directory: unused_path(&format!("seeded-{name}")),
        cycles: 1,
        writes: 100,
        in_flight: 32,
        seed: 1,
        faults: vec![Fault::StopWriter],
        has_standby: false,
        grows: true,
        mutant,
    }
}

#[test]
fn torture_detects_a_missing_fence() {
    let sound = torture::run(&options("sound", None), |_| Ok(())).unwrap();
    assert!(sound.refused > 0, "no fenced writer got a request");
    let error = torture::run(&options("no-fence", Some(Bug::NoFence)), |_| Ok(())).unwrap_err();
    let TortureError::Cycle { cause, .. } = &error else { panic!("{error}") };
    assert!(matches!(**cause, TortureError::Violation(Violation::Zombie { .. })), "{error}");
}

#[test]
#[ignore = "long: runs until a race shows the fault"]
fn the_reader_benchmark_detects_a_stale_read() {
    let options = |name: &str, mutant| {
        let directory = unused_path(&format!("seeded-{name}"));
        fs::create_dir_all(&directory).unwrap();
        let (trials, span) = (20_000, Duration::from_millis(100));
        reader::Options { executable: PROGRAM.into(), directory, bytes: 64, span, trials, mutant }
    };
    let sound = reader::Options { trials: 500, ..options("reader", None) };
    let report = reader::run(&sound).unwrap();
    assert_eq!((report.trials, report.stale, report.restarts), (500, 0, 0), "{report:?}");
    // The bug shows only while the reader lags, which can take several runs on a busy machine.
    let try_once = |_| reader::run(&options("stale", Some(Bug::ReaderIgnoresMinimum))).err();
    let error = (0..20).find_map(try_once).unwrap();
    let BenchError::Reader(trouble) = &error else { panic!("{error}") };
    assert!(matches!(trouble, ReaderTrouble::Stale { .. }), "{error}");
}

/// Without the fence, the old writer acknowledges commits that are lost.
#[test]
fn the_demo_detects_a_missing_fence() {
    let mut printed = Vec::new();
    let options = demo::Options {
        executable: PROGRAM.into(),
        directory: Some(unused_path("seeded-demo")),
        file: None,
        size_mb: 1,
        mutant: Some(Bug::NoFence),
    };
    let outcome = demo::run(&options, &mut Narrator::new(&mut printed, Colour::Plain));
    let printed = String::from_utf8(printed).unwrap();
    let error = outcome.err().unwrap_or_else(|| panic!("not noticed:\n{printed}"));
    let DemoError::Violated { late, missing, .. } = error else { panic!("{error}\n{printed}") };
    assert!(late > 0 && missing == late, "{late} acknowledged, {missing} missing\n{printed}");
}

/// A node that runs with a seeded bug also logs a warning.
#[test]
fn a_failed_demo_exits_with_1() {
    let dir = unused_path("seeded-exit");
    let output = Command::new(PROGRAM)
        .args(["demo", "--json", "--size-mb", "1", "--mutant", "NoFence", "--dir"])
        .arg(&dir)
        .output()
        .unwrap();
    let printed = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{printed}");
    assert!(printed.contains("VIOLATION"), "{printed}");
    let figures: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(
        (figures["held"].as_bool(), figures["mutant"].as_str()),
        (Some(false), Some("NoFence"))
    );
    let words = fs::read_to_string(dir.join("c2/messages.txt")).unwrap();
    assert!(words.contains("WARNING") && words.contains("NoFence"), "{words}");

    // The next demo deletes neither its input nor a file that was added.
    let is_refused = |input: &str| {
        let mut demo = Command::new(PROGRAM);
        demo.args(["demo", "--mutant", "NoFence", "--dir"]).arg(&dir);
        let output = demo.arg("--file").arg(dir.join(input)).output().unwrap();
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).contains("empty")
    };
    assert!(is_refused("c2/messages.txt"));
    fs::write(dir.join("notes"), "mine").unwrap();
    assert!(is_refused("missing") && dir.join("notes").exists());
}

/// A run without a takeover proves nothing unless a takeover would be detected.
#[test]
#[ignore = "long: runs until a race shows the fault"]
fn long_network_interruptions_cause_a_takeover() {
    let options = blips::Options {
        executable: PROGRAM.into(),
        directory: unused_path("seeded-blips"),
        span: Duration::from_secs(120),
        loss: 0,
        blip_max: Duration::from_secs(5),
    };
    let error = blips::run(&options, |_| Ok(())).unwrap_err();
    assert!(matches!(error, TortureError::TakenOver { .. }), "{error}");
}
