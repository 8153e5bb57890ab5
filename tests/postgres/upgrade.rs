//! Upgrades from a release: opens the stopped clusters that released builds recorded in
//! `tests/golden/`, and replaces the processes of a running deployment.
#![allow(clippy::unwrap_used, clippy::panic)]

mod rolling;

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_postgres::Programs;

use crate::support::cluster::Up;
use crate::support::postgres::{can_run_postgres, query};
use crate::support::{directory, run, skip, succeed, text, wait_until};

const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden");

/// Runs a tool that must succeed.
fn execute(command: &mut Command) {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let printed = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&printed));
}

/// Returns the `pg_amcheck` of PostgreSQL `version`, if that version is installed.
fn find_amcheck(version: &str) -> Option<PathBuf> {
    let debian = PathBuf::from(format!("/usr/lib/postgresql/{version}/bin"));
    let path = std::env::var_os("PATH").unwrap_or_default();
    let directories = [debian].into_iter().chain(std::env::split_paths(&path));
    directories.map(|directory| directory.join("pg_amcheck")).find(|program| {
        let output = Command::new(program).arg("--version").output();
        output
            .is_ok_and(|it| String::from_utf8_lossy(&it.stdout).contains(&format!(") {version}.")))
    })
}

/// Starts the cluster in `home` on ports that the operating system chooses.
fn start(home: &Path) -> Up {
    Up::start_as(home, &["--postgres=0", "--readers-port=0"])
}

/// Gives the database's files to this machine's `postgres` user. The volume stores numeric owners,
/// and that user's ID differs between machines.
fn take_ownership(up: &Up) {
    let cluster = up.file();
    let mounted = || {
        let mut mounts = cluster.writers().map(|writer| cluster.files_of(&writer.name));
        mounts.find(|files| files.join("data").exists())
    };
    wait_until("the volume is mounted", || mounted().is_some());
    let (files, owner) = (mounted().unwrap(), Programs::find().unwrap().owner());
    if fs::metadata(files.join("data")).unwrap().uid() != owner.user {
        let owner = format!("{}:{}", owner.user, owner.group);
        execute(Command::new("chown").args(["-R", &owner]).arg(files));
    }
}

fn checksums(home: &Path) -> String {
    let script = format!("{GOLDEN}/checksums.sql");
    let psql = ["pg", "psql", "--dir", text(home), "--", "-qAtX", "-v", "ON_ERROR_STOP=1"];
    String::from_utf8(succeed(&[&psql[..], &["-f", &script]].concat()).stdout).unwrap()
}

/// Verifies every heap table, TOAST table and B-tree index.
fn verify(amcheck: &Path, up: &Up) {
    let address = up.file().postgres.unwrap();
    let password = fs::read_to_string(up.directory.join("postgres.password")).unwrap();
    execute(
        Command::new(amcheck)
            .env_clear()
            .env("PGPASSWORD", password.trim())
            .args(["--host", &address.ip().to_string(), "--port", &address.port().to_string()])
            .args(["--username=postgres", "--install-missing", "--heapallindexed", "postgres"]),
    );
}

fn open(recording: &Path) {
    let name = recording.file_name().unwrap().to_str().unwrap();
    let version = fs::read_to_string(recording.join("postgres-version")).unwrap();
    let Some(amcheck) = find_amcheck(version.trim()) else {
        let reason = format!("PostgreSQL {} is not installed", version.trim());
        return skip(&format!("the recorded cluster {name}"), &reason);
    };
    let home = directory(&format!("released-{name}"));
    execute(
        Command::new("tar").arg("-xJf").arg(recording.join("cluster.tar.xz")).current_dir(&home),
    );

    let up = start(&home);
    let nodes = up.status().get("nodes").unwrap().as_array().unwrap().clone();
    let running = nodes.iter().filter(|node| node.get("up") == Some(&true.into()));
    assert_eq!(running.count(), 6, "{nodes:?}");
    take_ownership(&up);
    // The recording has no password file, so the start created a new password.
    let set_password = ["pg", "password", "--dir", text(&home)];
    wait_until("the password is set", || run(&set_password).status.success());
    let recorded = fs::read_to_string(recording.join("checksums.txt")).unwrap();
    assert_eq!(checksums(&home), recorded, "{name}");
    verify(&amcheck, &up);

    query(
        &home,
        "insert into accounts (id, name) values (-1, 'new'); \
         update documents set plain = plain || 'new' where id = 1; \
         delete from events where id % 2 = 0; \
         insert into events (phase) values ('new'); \
         insert into scratchpad values (-1, 'new')",
    );
    let written = checksums(&home);
    let unchanged = written.lines().filter(|line| recorded.lines().any(|old| old == *line));
    assert_eq!(unchanged.count(), 0, "{written}");
    up.down();

    let up = start(&home);
    assert_eq!(checksums(&home), written, "{name}");
    verify(&amcheck, &up);
    up.down();
    fs::remove_dir_all(home).unwrap();
}

/// Data that a released build stored must stay readable and writable after an upgrade.
#[test]
fn recorded_clusters_open_with_their_data() {
    if !can_run_postgres() {
        return;
    }
    if !rustix::process::geteuid().is_root() {
        return skip("the recorded clusters", "only root can take ownership of their files");
    }
    let entries = fs::read_dir(GOLDEN).unwrap().map(|entry| entry.unwrap().path());
    let recordings: Vec<PathBuf> = entries.filter(|path| path.is_dir()).collect();
    assert!(!recordings.is_empty());
    for recording in recordings {
        open(&recording);
    }
}
