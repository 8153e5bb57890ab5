//! Restores and backtracks on a machine that sorts text differently, or has a full or hung disk.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::Command;

use super::{CHECKSUM, Database};
use crate::support::cluster::Up;
use crate::support::postgres::restore_point;
use crate::support::{
    PROGRAM, Process, directory, fail, require, text, unused_path, wait_for_copy, wait_long_until,
};

const WARNING: &str = "index scans can miss rows";

/// Restores `backup` where `sort` reverses the lines, which stands for another order of `C.UTF-8`.
fn restore_with_other_order(backup: &Path) -> Database {
    let script = r#"printf '#!/bin/sh\n{ cat; echo; } | tac\n' >"$HOME/sort"; chmod 755 "$HOME/sort"
        mount --bind "$HOME/sort" "$(command -v sort)"; exec "$0" "$@""#;
    let home = unused_path("backup-order-restored");
    let mut command = Command::new("unshare");
    command.env("HOME", directory("backup-order-scratch"));
    command.args(["--mount", "sh", "-ec", script, PROGRAM, "backup", "restore", "--from"]);
    command.args([backup, &home]).args(["--json", "--port=0", "--readers-port=0"]);
    let up = Up::spawn(&home, command);
    while up.next_event()["event"] != "open" {}
    Database { up, home }
}

#[test]
#[ignore = "system: needs PostgreSQL, FUSE and root"]
fn indexes_keep_their_order_of_text_through_a_restore_and_a_backtrack() {
    require::postgres();
    let backup = directory("backup-order-repository");
    let original = Database::start("order", &["--backup", text(&backup)]);
    original.query("create table names (name text primary key)");
    original.query("create table documents (body jsonb primary key)");
    original.query("create table numbers (n int primary key)");
    let original = original.restart(&[]);
    assert!(!original.succeed(&["status"]).contains(WARNING));
    original.up.down();

    let restored = restore_with_other_order(&backup);
    let warns = || restored.succeed(&["status"]).contains(WARNING);
    assert!(warns());
    wait_long_until("the restore is complete", || restored.status()["copied"].is_null());
    restored.query("reindex table names");
    let before = restore_point(&restored.home, "insert into numbers select count(*) from numbers");
    restored.query("reindex table documents");
    wait_long_until("the warning has ended", || !warns());

    restored.backtrack(&["--to", &before]);
    assert!(warns(), "the index of jsonb values is the old one again");
    restored.up.down();
}

/// A file system in memory.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn mount(&self, options: &str) {
        let mut command = Command::new("mount");
        command.args(["-t", "tmpfs", "-o", options, "tmpfs"]).arg(&self.0);
        assert!(command.status().unwrap().success());
    }

    fn leave_free(&self, mib: u64) {
        let disk = rustix::fs::statvfs(&self.0).unwrap();
        let used = (disk.f_blocks - disk.f_bfree) * disk.f_frsize;
        self.mount(&format!("remount,size={}", used + (mib << 20)));
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

#[test]
#[ignore = "system: needs PostgreSQL, FUSE and root"]
fn a_backtrack_that_does_not_fit_on_the_nodes_is_refused_first() {
    require::postgres();
    let disk = SmallDisk(directory("backup-small-disk"));
    disk.mount("size=4g,mode=755");
    let backup = directory("backup-small-repository");
    let options = ["--backup", text(&backup), "--backtrack-window=100"];
    let database = Database::start_in(&disk.0.join("cluster"), &options);
    database.fill(10_000);
    let before = database.query(CHECKSUM);
    database.succeed(&["backup", "snapshot", "good"]);
    database.query("update rows set words = reverse(words); checkpoint");
    let after = database.query(CHECKSUM);
    database.wait_until_archived();

    let started = database.query("select pg_postmaster_start_time()");
    disk.leave_free(120);
    let refused = fail(&["pg", "backtrack", "--snapshot=good", "--dir", text(&database.home)]);
    assert!(refused.contains("on each storage node") && refused.contains("unchanged"), "{refused}");
    assert_eq!(database.query("select pg_postmaster_start_time()"), started);
    assert_eq!(database.query(CHECKSUM), after);

    disk.leave_free(2000);
    database.backtrack(&["--snapshot=good"]);
    assert_eq!(database.query(CHECKSUM), before);
    database.up.down();
}

/// A file system whose writes can be made to hang, as those to an NFS share do.
struct Share(PathBuf);

impl Share {
    fn run(&self, script: &str) -> bool {
        Command::new("sh").args(["-ec", script]).arg(&self.0).status().unwrap().success()
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.run(r#"fsfreeze -u "$0" || true; umount --lazy "$0""#);
    }
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE, root and e2fsprogs"]
fn a_backtrack_ends_although_its_repository_hangs() {
    require::postgres();
    let share = Share(directory("backup-hung-share").join("share"));
    assert!(share.run(
        r#"truncate -s 1G "$0.img"; mkfs.ext4 -q "$0.img"; mkdir "$0"; mount -o loop "$0.img" "$0""#
    ));
    let backup = share.0.join("repository");
    let database = Database::start("hung", &["--backup", text(&backup), "--backtrack-window=100"]);
    database.fill(2000);
    let before = database.query(CHECKSUM);
    database.succeed(&["backup", "snapshot", "good"]);
    database.query("update rows set words = reverse(words); checkpoint");
    database.prepare_takeover();

    let home = text(&database.home);
    let mut command = Process::start(&["pg", "backtrack", "--snapshot=good", "--dir", home]);
    let mut lines = BufReader::new(command.0.stderr.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains("Unlogged tables")));
    assert!(share.run(r#"fsfreeze -f "$0""#));
    wait_for_copy("the backtrack has ended", || command.0.try_wait().unwrap().is_some());
    database.wait_for_primary();
    assert_eq!(database.query(CHECKSUM), before);
    drop(share);
}
