//! A copy of the cluster and a missing mount never displace the real backup.

use std::process::Command;
use std::time::Duration;
use std::{fs, thread};

use quorate_backup::layer::{Kind, Layer, Point};
use quorate_backup::repository::Repository;
use quorate_backup::settings::{BackupSettings, Location};
use quorate_backup::upload::Upload;
use quorate_core::lsn::Lsn;

use super::{CHECKSUM, Database};
use crate::support::cluster::{cut_history, open_repeatedly};
use crate::support::machines::output_of;
use crate::support::{PROGRAM, directory, fail, require, run, text, wait_long_until};

const ROWS: &str = "select string_agg(origin, ' ' order by origin) from orders";

/// Starts the copy in `$1` as another machine would, and writes until it is refused.
const COPY: &str = r#"
    ip link set lo up
    "$0" up --dir "$1" --pause-after off >/dev/null &
    until "$0" pg psql --dir "$1" -c "update orders set origin = 'copy'"; do sleep 1; done
    until "$0" pg status --dir "$1" | grep 'history that this volume lacks'; do sleep 1; done
    "$0" down --dir "$1" --now
    wait"#;

#[test]
#[ignore = "system: needs PostgreSQL, FUSE and root"]
fn a_booted_copy_and_a_late_mount_leave_the_backup_right() {
    require::root();
    require::postgres();
    let scratch = directory("backup-owner-files");
    let mount = scratch.join("mount");
    let path = mount.join("shop");
    let key = scratch.join("key");
    fs::write(&key, "0123456789abcdef".repeat(4)).unwrap();
    let options = ["--backup", text(&path), "--backup-key-file", text(&key), "--pause-after=2s"];
    let database = Database::start("owner", &options);
    database.query("create table orders as select 'old' origin");
    wait_long_until("it has paused", || database.status()["pause"]["is_paused"] == true);
    database.wait_until_archived();

    let copy = scratch.join("copy");
    output_of(Command::new("cp").arg("-a").args([&database.home, &copy]));
    let runtime = directory("backup-owner-run");
    let mut machine = Command::new("timeout");
    machine.args(["-s", "KILL", "120", "unshare", "-nmpf", "--kill-child", "--mount-proc"]);
    machine.args(["sh", "-c", COPY, PROGRAM, text(&copy)]).env("QUORATE_RUNTIME_DIR", runtime);
    output_of(&mut machine);
    let settings = BackupSettings::new(Location::Directory(path.clone()));
    let newest = Repository::browse(&settings).unwrap().catalog().unwrap().latest().unwrap();
    assert_eq!(database.archive()["newest"]["lsn"], newest.point.lsn.get());
    database.query("insert into orders values ('original')");
    let home = database.home.clone();
    database.up.down();

    let share = scratch.join("share");
    fs::rename(&mount, &share).unwrap();
    fs::create_dir(&mount).unwrap();
    let database = Database::start_in(&home, &[]);
    database.query("insert into orders values ('unmounted')");
    wait_long_until("the missing mount is reported", || {
        database.archive()["problem"].to_string().contains("is missing")
    });
    // This fails unless the mount point is still empty.
    fs::rename(&share, &mount).unwrap();
    database.wait_until_archived();

    // The verification also ends although a prepared transaction locks a table.
    database.query("alter system set max_prepared_transactions = 1");
    let database = database.restart(&[]);
    database.query("create table locked ()");
    database.query("begin; lock locked; prepare transaction 'a''b'");
    database.wait_until_archived();
    database.succeed(&["backup", "verify", "--all"]);
    database.up.down();
    let restore = ["backup", "restore", "--from", text(&path), "--key-file", text(&key)];
    let restored = Database::copy("owner-restored", &restore, &[]);
    assert_eq!(restored.query(ROWS), "old original unmounted");
    restored.up.down();
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn an_older_copy_does_not_take_the_backup_after_a_cut() {
    require::postgres();
    let scratch = directory("backup-cut-files");
    let [backup, copy] = ["backup", "copy"].map(|name| scratch.join(name));
    let Database { up, home } = Database::start("cut", &["--backup", text(&backup)]);
    up.down();
    output_of(Command::new("cp").arg("-a").args([&home, &copy]));
    let original = Database::start_in(&home, &[]);
    original.query("create table orders as select 'original' origin");
    original.wait_until_archived();
    original.up.down();

    fs::remove_dir_all(&home).unwrap();
    fs::rename(copy, &home).unwrap();
    cut_history(&home);
    let reverted = Database::start_in(&home, &[]);
    wait_long_until("the copy is refused", || {
        reverted.archive()["problem"].to_string().contains("history that this volume lacks")
    });
    let restore = ["backup", "restore", "--from", text(&backup)];
    assert_eq!(Database::copy("cut-restored", &restore, &[]).query(ROWS), "original");
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn an_upload_does_not_make_a_reverted_repository_the_writers() {
    require::postgres();
    let scratch = directory("backup-stray-files");
    let [backup, older, newer] = ["backup", "older", "newer"].map(|name| scratch.join(name));
    let database = Database::start("stray", &["--backup", text(&backup)]);
    database.query("create table orders as select 'old' origin");
    database.wait_until_archived();
    let Database { up, home } = database;
    up.down();
    output_of(Command::new("cp").arg("-a").args([&backup, &older]));
    // The cut passes the older repository, but not the writer's own.
    open_repeatedly(&home, 60);
    let database = Database::start_in(&home, &[]);
    database.query("update orders set origin = 'newer'");
    database.wait_until_archived();
    database.up.down();
    assert!(open_repeatedly(&home, 60) < 120);
    let database = Database::start_in(&home, &[]);
    database.query("update orders set origin = 'new'");
    database.wait_until_archived();

    // The next upload must come before the next heartbeat, which checks the claim too.
    let beat = || fs::read(backup.join("heartbeat.json")).ok();
    let last = beat();
    wait_long_until("the next heartbeat", || beat() != last);
    fs::rename(&backup, &newer).unwrap();
    fs::rename(&older, &backup).unwrap();
    database.query("update orders set origin = 'newest'");
    let wait_for_refusal = |database: &Database| {
        wait_long_until("the older repository is refused", || {
            database.archive()["problem"].to_string().contains("history that this volume lacks")
        });
    };
    wait_for_refusal(&database);
    let restore = ["backup", "restore", "--from", text(&backup)];
    assert_eq!(Database::copy("stray-older", &restore, &[]).query(ROWS), "old");

    // An upload that has passed its check may still land.
    let own = Repository::browse(&BackupSettings::new(Location::Directory(newer.clone()))).unwrap();
    let stray = own.catalog().unwrap().layers().last().unwrap().name();
    output_of(Command::new("install").arg("-D").args([newer.join(&stray), backup.join(&stray)]));
    database.fail_over();
    wait_for_refusal(&database);

    fs::rename(&backup, &older).unwrap();
    fs::rename(&newer, &backup).unwrap();
    database.wait_until_archived();
    assert_eq!(Database::copy("stray-restored", &restore, &[]).query(ROWS), "newest");
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_repository_that_is_being_copied_into_place_is_not_claimed() {
    require::postgres();
    let scratch = directory("backup-moved-files");
    let [backup, away] = ["backup", "away"].map(|name| scratch.join(name));
    let database = Database::start("moved", &["--backup", text(&backup)]);
    database.query("create table orders as select 'old' origin");
    database.wait_until_archived();
    fs::rename(&backup, &away).unwrap();
    wait_long_until("it is missed", || database.archive()["problem"].is_string());

    fs::create_dir_all(backup.join("parts/0")).unwrap();
    fs::copy(away.join("repository.json"), backup.join("repository.json")).unwrap();
    for number in 0..15 {
        fs::write(backup.join(format!("parts/0/{number:06}")), "part").unwrap();
        thread::sleep(Duration::from_secs(1));
        assert!(!backup.join("owners").exists(), "claimed after {number} s");
    }
    assert!(database.archive()["problem"].to_string().contains("waiting for any copy"));
    output_of(Command::new("cp").arg("-a").args([&away.join("."), &backup]));
    database.query("insert into orders values ('then')");
    database.wait_until_archived();
    let restore = ["backup", "restore", "--from", text(&backup)];
    assert_eq!(Database::copy("moved-restored", &restore, &[]).query(ROWS), "old then");
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_copy_that_lacks_only_the_last_layer_is_completed() {
    require::postgres();
    let scratch = directory("backup-synced-files");
    let [backup, other] = ["backup", "other"].map(|name| scratch.join(name));
    let database = Database::start("synced", &["--backup", text(&scratch.join("first"))]);
    database.query("create table orders as select 'old' origin");
    database.wait_until_archived();
    let database = database.restart(&["--backup", text(&backup)]);
    database.wait_until_archived();
    assert!(!database.succeed(&["logs"]).contains("waiting for any copy"));

    output_of(Command::new("cp").arg("-a").args([&backup.join("layers"), &other]));
    database.query("insert into orders values ('then')");
    database.wait_until_archived();
    fs::rename(backup.join("layers"), scratch.join("layers")).unwrap();
    fs::rename(&other, backup.join("layers")).unwrap();
    let settings = BackupSettings::new(Location::Directory(backup.clone()));
    let newest = || Repository::browse(&settings)?.catalog()?.latest();
    let archived = database.archive()["newest"]["lsn"].as_u64();
    wait_long_until("the writer claims it again", || {
        !backup.join("owners/000000000001").exists()
            && newest().is_ok_and(|newest| Some(newest.point.lsn.get()) >= archived)
    });
    let restore = ["backup", "restore", "--from", text(&backup)];
    assert_eq!(Database::copy("synced-restored", &restore, &[]).query(ROWS), "old then");
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_copy_that_lacks_parts_fails_a_stop_and_is_completed_at_the_next_start() {
    require::postgres();
    let backup = directory("backup-partless-files").join("backup");
    let database = Database::start("partless", &[]);
    database.fill(10_000);
    let database = database.restart(&["--backup", text(&backup)]);
    let checksum = database.query(CHECKSUM);
    database.wait_until_archived();

    fs::remove_dir_all(backup.join("parts")).unwrap();
    let verify = ["backup", "verify", "--from", text(&backup)];
    // The writer's own first check may have come in between.
    assert!(!database.run(&["down"]).status.success() || run(&verify).status.success());
    drop(database.up);
    let database = Database::start_in(&database.home, &[]);
    wait_long_until("a new full copy is complete", || {
        backup.join("parts").exists() && database.archive()["problem"].is_null()
    });
    database.up.down();
    let restore = ["backup", "restore", "--from", text(&backup)];
    assert_eq!(Database::copy("partless-restored", &restore, &[]).query(CHECKSUM), checksum);
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn layers_of_another_branch_are_hidden_and_kept() {
    require::postgres();
    let backup = directory("backup-merged-files");
    let database = Database::start("merged", &["--backup", text(&backup), "--backup-retention=4s"]);
    database.wait_until_archived();
    let settings = BackupSettings::new(Location::Directory(backup.clone()));
    let repository = Repository::open(&settings).unwrap();
    let layers = || repository.catalog().unwrap().layers().to_vec();
    let plant = |writer| {
        let end = Point { lsn: Lsn::new(1), writer };
        let layer = Layer::new(Point::EMPTY, end, layers()[0].timing);
        Upload::new(&repository, layer, &|_| false).unwrap().finish(Kind::Exact).unwrap()
    };
    database.up.down();
    let found = plant(1);
    let database = Database::start_in(&database.home, &[]);
    database.wait_until_archived();
    assert!(!layers().contains(&found));

    // With a later claim, it looks like the layer of a running copy.
    let contested = plant(2);
    let claim = r#"{"number":90,"writer":2,"established":0}"#;
    fs::write(backup.join("owners/000000000090"), claim).unwrap();
    fs::write(backup.join("heartbeat.json"), "").unwrap();
    wait_long_until("the writer takes it back", || backup.join("owners/000000000091").exists());
    let own = *layers().last().unwrap();
    wait_long_until("later layers are deleted", || {
        database.query("create table churn (); drop table churn");
        !backup.join(own.name()).exists()
    });
    for layer in [found, contested] {
        assert!(backup.join(layer.name()).exists() && !layers().contains(&layer), "{layer:?}");
    }
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_restore_does_not_choose_between_merged_branches() {
    require::postgres();
    let scratch = directory("backup-fork-files");
    let [backup, other, copy] = ["backup", "other", "copy"].map(|name| scratch.join(name));
    let database = Database::start("fork", &["--backup", text(&backup)]);
    database.query("create table orders as select 'old' origin");
    database.wait_until_archived();
    let Database { up, home } = database;
    up.down();
    output_of(Command::new("cp").arg("-a").args([&home, &copy]));
    output_of(Command::new("cp").arg("-a").args([&backup, &other]));
    // The copy runs later and writes more, so its layers look like those after a failover.
    let branches = [(&home, &backup, "original", 1), (&copy, &other, "copy", 2000)];
    let ends = branches.map(|(home, path, origin, rows)| {
        let database = Database::start_in(home, &["--backup", text(path)]);
        database.query(&format!("update orders set origin = '{origin}'"));
        database.wait_until_archived();
        database.fill(rows);
        database.up.down();
        let settings = BackupSettings::new(Location::Directory(path.clone()));
        (Repository::browse(&settings).unwrap().catalog().unwrap().latest().unwrap(), origin)
    });
    output_of(Command::new("cp").arg("-a").args([&other.join("."), &backup]));

    let refusal = fail(&["backup", "verify", "--from", text(&backup)]);
    let list = run(&["backup", "list", "--json", "--from", text(&backup)]);
    let listing: serde_json::Value = serde_json::from_slice(&list.stdout).unwrap();
    assert_eq!((list.status.code(), &listing["periods"]), (Some(1), &serde_json::json!([])));
    for (end, origin) in ends {
        let lsn = end.point.lsn.to_string();
        assert!(refusal.contains(&format!("LSN {lsn}")), "{refusal}");
        let restore = ["backup", "restore", "--from", text(&backup), "--to", &lsn];
        assert_eq!(Database::copy(&format!("fork-{origin}"), &restore, &[]).query(ROWS), origin);
    }
}
