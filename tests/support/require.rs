//! Prerequisites of the system and long tiers. A test fails if one of its prerequisites is missing.

use std::path::PathBuf;
use std::{env, fs};

use quorate_postgres::Programs;
use rustix::fs::Mode;

#[track_caller]
fn missing(prerequisite: &str) -> ! {
    panic!("this test needs {prerequisite}. Hint: see the prerequisites in CONTRIBUTING.md")
}

#[track_caller]
pub(crate) fn root() {
    if !rustix::process::geteuid().is_root() {
        missing("root");
    }
}

/// Returns the path of a program on the `PATH`.
#[track_caller]
pub(crate) fn program(name: &str) -> PathBuf {
    let path = variable("PATH");
    let mut candidates = env::split_paths(&path).map(|directory| directory.join(name));
    let Some(found) = candidates.find(|candidate| candidate.is_file()) else {
        missing(&format!("`{name}` on the PATH"))
    };
    found
}

/// Returns the value of an environment variable.
#[track_caller]
pub(crate) fn variable(name: &str) -> String {
    let Ok(value) = env::var(name) else { missing(&format!("the environment variable {name}")) };
    value
}

/// Checks that this user can mount a volume.
#[track_caller]
pub(crate) fn fuse() {
    if let Err(error) = fs::OpenOptions::new().read(true).write(true).open("/dev/fuse") {
        missing(&format!("/dev/fuse: {error}"));
    }
    if !rustix::process::geteuid().is_root() {
        setuid_fusermount();
    }
}

/// Checks that `fusermount3` can mount for users other than root.
#[track_caller]
pub(crate) fn setuid_fusermount() {
    let mode = rustix::fs::stat(program("fusermount3")).unwrap().st_mode;
    if !Mode::from_raw_mode(mode).contains(Mode::SUID) {
        missing("a `fusermount3` that is setuid root");
    }
}

/// Checks that PostgreSQL can run on a volume.
#[track_caller]
pub(crate) fn postgres() {
    if let Err(error) = Programs::find() {
        missing(&format!("PostgreSQL: {error}"));
    }
    fuse();
}

/// Returns the `bin` directory of a PostgreSQL that is newer than the system's.
#[track_caller]
pub(crate) fn newer_postgres() -> String {
    variable("QUORATE_TEST_NEWER_POSTGRES")
}
