//! Which cluster a command reaches, and what it says about that.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::support::cluster::Up;
use crate::support::{PROGRAM, directory, succeed, text};

/// A terminal in which `QUORATE_CONFIG` names a cluster on several machines that does not run.
struct Terminal {
    directory: PathBuf,
    config: PathBuf,
}

impl Terminal {
    fn new(name: &str) -> Self {
        let directory = directory(name);
        let into = directory.join("production");
        succeed(&["configure", "127.0.0.11", "127.0.0.12", "127.0.0.13", "--into", text(&into)]);
        Self { config: into.join("operator/quorate.toml"), directory }
    }

    /// Returns the exit code, stdout and stderr.
    fn run(&self, line: &str) -> (i32, String, String) {
        let mut command = Command::new(PROGRAM);
        command.args(line.split(' ')).current_dir(&self.directory);
        let output = command.env("QUORATE_CONFIG", &self.config).output().unwrap();
        let [out, error] = [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
        (output.status.code().unwrap(), out, error)
    }

    fn refuses(&self, line: &str, code: i32, cause: &str) -> String {
        let (found, _, error) = self.run(line);
        assert!(found == code && error.contains(cause), "{line}: {found}: {error}");
        error
    }
}

#[test]
fn a_flag_wins_over_the_environment_and_a_change_names_its_cluster() {
    let terminal = Terminal::new("selection-flag");
    let home = terminal.directory.join("quorate-data");
    let up = Up::start(&home);
    let (code, status, error) = terminal.run("status --dir ./quorate-data --json");
    assert_eq!((code, &*error), (0, ""));
    assert_eq!(status.parse::<Value>().unwrap()["volume"], up.file().volume);

    for line in ["down", "write 7 lost", "backtrack --to 1", "cleanup", "pg start --port 5442"] {
        terminal.refuses(line, 1, "is only for a local cluster");
    }
    let (code, paused, error) = terminal.run("repair --pause --dir ./quorate-data --json");
    assert_eq!((code, &*paused), (0, "{\"event\":\"paused\"}\n"));
    assert_eq!(error, format!("cluster {} in {}\n", up.file().volume, text(&home)));

    // The hints are from a library, from the supervisor, and from the command itself.
    let selector = format!("--dir {}`", text(&home));
    terminal.refuses("repair H --dir quorate-data", 1, &format!("members {selector}"));
    assert!(terminal.run("status --dir quorate-data").1.contains(&format!("--resume {selector}")));
    up.down();
    terminal.refuses("members --dir ./quorate-data", 1, &format!("up {selector}"));
}

#[test]
fn the_cluster_of_the_environment_is_named_first() {
    let terminal = Terminal::new("selection-variable");
    let error = terminal.refuses("region add west ./missing", 1, "no cluster in ./missing");
    let place = format!("127.0.0.13 ({}), from QUORATE_CONFIG", text(&terminal.config));
    let first = error.lines().next().unwrap();
    assert!(first.starts_with("cluster ") && first.ends_with(&place), "{error}");
}

#[test]
fn two_selectors_are_refused() {
    let terminal = Terminal::new("selection-conflicts");
    for command in ["repair", "backtrack --to 1", "pg stop", "pg start", "status"] {
        let line = format!("{command} --dir a --config {}", text(&terminal.config));
        terminal.refuses(&line, 2, "cannot be used with");
    }
    terminal.refuses("backup delete-snapshot x --dir a --from ./b", 2, "cannot be used with");
    terminal.refuses("pg psql --dir a -p 5432", 1, "name a server");
}

#[test]
fn a_remote_location_does_not_become_a_directory() {
    let terminal = Terminal::new("selection-remote");
    for line in [
        "up --postgres --backup nas:/shop",
        "up --dir nas:/shop",
        "up --dir=~/shop",
        "pg clone nas:/shop",
        "backup restore s3://key:hunter2@bucket/shop",
        "configure --into nas:/shop",
    ] {
        assert!(!terminal.refuses(line, 2, "`./`").contains("hunter2"), "{line}");
    }
    terminal.refuses("backup list --from nas:/shop", 1, "`./`");
    let entries = terminal.directory.read_dir().unwrap().map(|entry| entry.unwrap().file_name());
    assert_eq!(Vec::from_iter(entries), [Path::new("production")]);
}
