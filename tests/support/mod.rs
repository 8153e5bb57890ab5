//! Shared fixtures: running the binary, scratch directories, clusters, mounts and PostgreSQL.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

pub(crate) mod cluster;
pub(crate) mod help;
pub(crate) mod http;
pub(crate) mod idle;
pub(crate) mod machines;
pub(crate) mod markdown;
pub(crate) mod mount;
mod ports;
pub(crate) mod postgres;
pub(crate) mod released;
pub(crate) mod require;
pub(crate) mod s3;
pub(crate) mod s3_proxy;
mod scratch;
pub(crate) mod shell;
pub(crate) mod workload;

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fs, thread};

use quorate_core::id::{PageId, Position};
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_volume::volume::PageImage;

pub(crate) use self::ports::{free_port, free_ports};
pub(crate) use self::scratch::{directory, unused_path};

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_quorate");

/// Longer than any step of a test takes on a busy machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the repository's root: where the tests run, which may not be where they were built.
pub(crate) fn repository() -> PathBuf {
    let current = std::env::var_os("CARGO_MANIFEST_DIR");
    current.unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into()).into()
}

/// Reads a text file by its path from the repository's root.
pub(crate) fn read_file(path: &str) -> String {
    let text = fs::read_to_string(repository().join(path));
    text.unwrap_or_else(|error| panic!("cannot read {path}: {error}"))
}

/// Polls `condition` until it holds, and panics after [`TIMEOUT`].
pub(crate) fn wait_until(what: &str, condition: impl FnMut() -> bool) {
    poll(what, TIMEOUT, Duration::from_millis(10), condition);
}

/// Like [`wait_until`], for a step that takes seconds and a condition that starts processes.
pub(crate) fn wait_long_until(what: &str, condition: impl FnMut() -> bool) {
    poll(what, 4 * TIMEOUT, Duration::from_millis(200), condition);
}

/// Like [`wait_long_until`], for a step that may copy gigabytes.
pub(crate) fn wait_for_copy(what: &str, condition: impl FnMut() -> bool) {
    poll(what, 20 * TIMEOUT, Duration::from_secs(1), condition);
}

/// Runs `check` throughout `period`, which outlasts a timer of the product that must not fire.
pub(crate) fn check_throughout(period: Duration, mut check: impl FnMut()) {
    let clock = Clock::start();
    while clock.now() < Timestamp::new(period) {
        thread::sleep(Duration::from_millis(100));
        check();
    }
}

fn poll(what: &str, timeout: Duration, interval: Duration, mut condition: impl FnMut() -> bool) {
    let clock = Clock::start();
    while !condition() {
        assert!(clock.now() < Timestamp::new(timeout), "timed out waiting until {what}");
        thread::sleep(interval);
    }
}

/// Sets the flag that stops scoped threads, so that a panic fails the test instead of hanging it.
pub(crate) struct SetOnDrop<'a>(pub(crate) &'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// A process that is killed on drop.
pub(crate) struct Process(pub(crate) Child);

impl Process {
    pub(crate) fn start(arguments: &[&str]) -> Self {
        let mut command = Command::new(PROGRAM);
        command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped());
        Self(command.stderr(Stdio::piped()).spawn().unwrap())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub(crate) fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

pub(crate) fn run(arguments: &[&str]) -> Output {
    Command::new(PROGRAM).args(arguments).output().unwrap()
}

pub(crate) fn succeed(arguments: &[&str]) -> Output {
    let output = run(arguments);
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{arguments:?} failed: {printed}");
    output
}

/// Runs a command that must exit with 1 and an empty stdout, and returns its stderr.
pub(crate) fn fail(arguments: &[&str]) -> String {
    let output = run(arguments);
    assert_eq!(output.status.code(), Some(1), "{arguments:?}");
    assert!(output.stdout.is_empty(), "{arguments:?} printed an answer");
    String::from_utf8(output.stderr).unwrap()
}

/// Sends a signal to a process that the test's own cluster runs.
pub(crate) fn signal(name: &str, pid: Option<u32>) {
    let status = Command::new("kill").args([name, &pid.unwrap().to_string()]).status().unwrap();
    assert!(status.success());
}

/// Returns a generator with the seed `QUORATE_TEST_SEED`, by default 1.
pub(crate) fn random() -> fastrand::Rng {
    let seed = std::env::var("QUORATE_TEST_SEED").map_or(1, |seed| seed.parse().unwrap());
    fastrand::Rng::with_seed(seed)
}

pub(crate) fn position(index: usize) -> Position {
    Position::new(index).unwrap()
}

pub(crate) fn image(page: u64, bytes: &[u8]) -> PageImage {
    PageImage { page: PageId::new(page), bytes: bytes.to_vec() }
}

/// Compares a generated page of the manual with what it should be. A snapshot of `insta` has a
/// header, and so cannot be such a page.
pub(crate) fn assert_generated(path: &str, expected: &str) {
    if std::env::var_os("QUORATE_TEST_UPDATE").is_some_and(|value| value == "1") {
        fs::write(repository().join(path), expected).unwrap();
    }
    let actual = read_file(path);
    let difference = actual.lines().zip(expected.lines()).find(|(old, new)| old != new);
    assert!(
        actual == expected,
        "{path} is out of date. First difference: {difference:?}\n\
         To regenerate it, run this test with QUORATE_TEST_UPDATE=1"
    );
}
