//! Restores and backtracks on a machine that sorts text differently, or has a full or hung disk.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_spec::reports::{Reports, SupervisorLink};

use super::{CHECKSUM, Database};
use crate::support::cluster::Up;
use crate::support::postgres::{kill_primary, restore_point};
use crate::support::{
    PROGRAM, Process, directory, fail, require, text, unused_path, wait_for_copy, wait_long_until,
};

const WARNING: &str = "index scans can miss rows";

/// Restores `backup` where `sort` reverses the lines, which stands for another order of `C.UTF-8`.
fn restore_with_other_order(name: &str, backup: &Path) -> Database {
    let script = r#"printf '#!/bin/sh\n{ cat; echo; } | tac\n' >"$HOME/sort"; chmod 755 "$HOME/sort"
        mount --bind "$HOME/sort" "$(command -v sort)"; exec "$0" "$@""#;
    let home = unused_path(&format!("backup-{name}-restored"));
    let mut command = Command::new("unshare");
    command.env("HOME", directory(&format!("backup-{name}-scratch")));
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
    original.query("create database closed");
    original.query_in("closed", "create table parts (name text) partition by range (name)");
    original.query_in("closed", "create table part partition of parts default");
    original.query("alter database closed allow_connections false");
    let original = original.restart(&[]);
    assert!(!original.succeed(&["status"]).contains(WARNING));
    original.up.down();

    let restored = restore_with_other_order("order", &backup);
    let warns = || restored.succeed(&["status"]).contains(WARNING);
    assert!(warns());
    wait_long_until("the restore is complete", || restored.status()["copied"].is_null());
    restored.query("reindex table names");
    let before = restore_point(&restored.home, "insert into numbers select count(*) from numbers");
    restored.query("create tablespace other location ''");
    restored.query("alter index documents_pkey set tablespace other");
    restored.query("alter database closed allow_connections true");
    wait_long_until("the partitions and the moved index are reported", || {
        restored.succeed(&["status"]).contains(r#"in "closed", "postgres""#)
    });
    restored.query_in("closed", "drop table parts");
    restored.query("reindex table documents");
    wait_long_until("the warning has ended", || !warns());

    restored.backtrack(&["--to", &before]);
    assert!(warns(), "the index of jsonb values is the old one again");
    restored.up.down();
}

#[test]
#[ignore = "system: needs PostgreSQL, FUSE and root"]
fn another_order_of_text_is_noticed_before_a_server_uses_it() {
    require::postgres();
    let backup = directory("backup-early-order-repository");
    let original = Database::start("early-order", &["--backup", text(&backup)]);
    original.wait_until_archived();
    original.up.down();
    let database = restore_with_other_order("early-order", &backup);
    wait_long_until("the restore is complete", || database.status()["copied"].is_null());
    database.query("create table names (name text primary key)");
    let in_namespace = |script: &str| {
        let mut command = Command::new("nsenter");
        command.args(["--mount", "--target", &database.up.process.0.id().to_string()]);
        assert!(
            command.args(["sh", "-ec", script]).arg(&database.home).status().unwrap().success()
        );
    };

    // The running primary keeps its order, as it does when packages are upgraded.
    in_namespace(r#"cp "$(command -v sort)" "$0/sort"; umount --lazy "$(command -v sort)""#);
    let adding = Process::start(&["pg", "reader", "add", "--dir", text(&database.home)]);
    let shown = || String::from_utf8(database.run(&["pg", "status"]).stdout).unwrap();
    wait_long_until("the replica is refused", || shown().contains("it sorts text with"));
    drop(adding);

    // The primary with the other order never gets as far as accepting connections.
    // No kept configuration replaces this file.
    database.query(
        "copy (select 'shared_preload_libraries = absent') to program 'cat >>../quorate.conf'",
    );
    database.prepare_takeover();
    kill_primary(&database.up);
    wait_long_until("the start has failed", || database.status().to_string().contains("absent"));
    in_namespace(r#"mount --bind "$0/sort" "$(command -v sort)""#);
    database.succeed(&["pg", "reset", "shared_preload_libraries", "--to", "auto_explain"]);
    database.wait_for_primary();
    assert!(database.succeed(&["status"]).contains(WARNING));
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn indexes_that_another_glibc_or_icu_has_used_are_reported() {
    require::postgres();
    let database = Database::start("libraries", &[]);
    // The machine may have no locale but C.
    database.query(
        r#"create collation other (locale = 'C');
        create table libc (name text collate other primary key);
        update pg_collation set collcollate = 'de_DE' where collname = 'other';
        create type label as (name text collate "und-x-icu");
        create table icu (name label primary key);
        copy (select '{"order": "other"}') to program 'tee ../libc-order.json >../icu-order.json'"#,
    );
    database.succeed(&["pg", "switch"]);
    let reported = || {
        let status = database.succeed(&["status"]);
        ["of C.UTF-8", "of glibc", "of ICU"].map(|name| status.contains(name))
    };
    assert_eq!(reported(), [false, true, true]);
    database.query("reindex table icu");
    wait_long_until("the warning of ICU has ended", || reported() == [false, true, false]);
    database.up.down();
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
    let options = ["--backup", text(&backup), "--backtrack-window-lsns=100"];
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

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_stop_without_a_primary_does_not_claim_a_complete_backup() {
    require::postgres();
    let backup = directory("backup-unconfirmed-repository");
    let options = ["--backup", text(&backup), "--no-standby", "--no-repair"];
    let mut database = Database::start("unconfirmed", &options);
    database.query("create table last ()");
    let file = database.up.file();
    let last = Reports::ask(&file).state().unwrap();
    kill_primary(&database.up);
    // A successor reports this before it mounts the volume.
    let successor = SupervisorLink::connect(&file.mounts(), "writer").unwrap();
    successor.writer(&file.files_of("writer")).expect(last.epoch + 1, 0);
    wait_long_until("it is known", || Reports::ask(&file).state().unwrap().epoch > last.epoch);
    let printed = fail(&["down", "--dir", text(&database.home)]);
    assert!(printed.contains("no primary has confirmed"), "{printed}");
    assert!(!database.up.process.0.wait().unwrap().success());
    Database::start_in(&database.home, &[]).up.down();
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
    let database =
        Database::start("hung", &["--backup", text(&backup), "--backtrack-window-lsns=100"]);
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
