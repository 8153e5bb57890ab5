//! Backtracks beyond what the storage nodes keep, without a bucket.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io, thread};

use quorate_backup::layer::{Layer, Timing};
use quorate_backup::repository::Repository;
use quorate_backup::settings::{BackupSettings, Location};
use quorate_backup::snapshot::Reader;
use quorate_backup::status::Task;
use quorate_backup::upload::Upload;
use quorate_core::lsn::Lsn;
use quorate_postgres::restore_points::RestorePoints;
use quorate_postgres::store_last_seen;
use quorate_runtime::clock::Clock;
use quorate_spec::reports::Reports;
use quorate_spec::restore::WallTime;
use quorate_trials::bench::full::SmallDisk;

use super::{CHECKSUM, Database};
use crate::support::machines::output_of;
use crate::support::postgres::{query_replica, restore_point, status};
use crate::support::{
    Process, directory, fail, require, signal, text, wait_long_until, wait_until,
};

fn history(home: &Path) -> BackupSettings {
    BackupSettings::new(Location::Directory(home.join("history")))
}

/// Turns the clock of a stopped cluster's history back, as if it had been stopped for so long.
fn age(home: &Path, milliseconds: i64) {
    let repository = Arc::new(Repository::open(&history(home)).unwrap());
    let catalog = repository.catalog().unwrap();
    for layer in catalog.layers() {
        let Timing { previous, first, last } = layer.timing;
        let timing = Timing { previous, first: first - milliseconds, last: last - milliseconds };
        let pages = Reader::new(Arc::clone(&repository)).overlay(&catalog, &[*layer]).unwrap();
        let mut upload = Upload::new(&repository, Layer { timing, ..*layer }, &|_| false).unwrap();
        upload.copy(pages.pages(), |wanted| pages.images(wanted)).unwrap();
        upload.finish(layer.kind).unwrap();
    }
    repository.delete(catalog.layers()).unwrap();
    fs::remove_file(home.join("moments.txt")).unwrap();
}

fn objects(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| if path.is_dir() { objects(&path) } else { vec![path] }).collect()
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_backtrack_by_72_hours_survives_a_kill_and_is_undone() {
    require::postgres();
    let first = Database::start("history", &["--backtrack-window=4d"]);
    first.fill(20_000);
    let before = first.query(CHECKSUM);
    // An archive that is behind has no restore points.
    first.wait_until_archived();
    let old =
        first.query(&format!("select '{}'::timestamptz - '72h'::interval", first.quiet_time()));
    let home = first.home.clone();
    first.up.down();
    age(&home, 72 * 3_600_000);

    let database = Database::start_in(&home, &["--readers=1"]);
    let recent = database.quiet_time();
    database.query("update rows set words = reverse(words); checkpoint");
    let after = database.query(CHECKSUM);
    wait_until("the status shows the history", || {
        status(&home)["oldest"]["seconds_ago"].as_u64() > Some(72 * 3600)
    });
    let refused = fail(&["pg", "backtrack", "--ago", "80h", "--dir", text(&home)]);
    assert!(
        refused.contains("outside the retention") && refused.contains("unchanged"),
        "{refused}"
    );
    let clone =
        Database::copy("history-clone", &["pg", "clone", "--to", &old, "--dir", text(&home)], &[]);
    assert_eq!(clone.query(CHECKSUM), before);
    clone.up.down();
    damage_is_found_before_anything_changes(&database, [&old, &recent], &after);

    let undo = (0..5).find_map(|_| kill_during_backtrack(&database, &old)).unwrap();
    assert_eq!(database.query(CHECKSUM), before);
    wait_long_until("the replica has the old rows", || query_replica(&home, CHECKSUM) == before);

    database.query("insert into rows values (0, 'after the backtrack')");
    let redone = database.query(CHECKSUM);
    let redo = database.backtrack(&["--to", &undo]);
    assert_eq!(database.query(CHECKSUM), after);
    database.backtrack(&["--to", &redo]);
    assert_eq!(database.query(CHECKSUM), redone);
    assert!(database.succeed(&["backup", "verify", "--all"]).contains("pg_amcheck found nothing"));
    database.up.down();
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn the_idle_time_before_a_backtrack_stays_a_target() {
    require::postgres();
    let database = Database::start("idle", &["--pause-after=1s"]);
    database.succeed(&["backup", "snapshot", "before"]);
    database.query("create table later ()");
    wait_long_until("the primary has paused", || database.status()["pause"]["is_paused"] == true);
    database.wait_until_archived();
    let path = database.home.join("history/heartbeat.json");
    let next_heartbeat = || {
        let earlier = fs::read(&path).ok();
        wait_until("there is a new heartbeat", || fs::read(&path).ok() != earlier);
        fs::read(&path).unwrap()
    };
    let outdated = next_heartbeat();
    next_heartbeat();
    // As just before a heartbeat, but with time for the backtrack.
    fs::write(&path, outdated).unwrap();
    let idle = WallTime(quorate_backup::now()).to_string();
    database.backtrack(&["--snapshot", "before"]);
    database.backtrack(&["--to", &idle]);
    assert_eq!(database.query("select to_regclass('later')"), "later");
    database.up.down();
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_rewound_state_is_no_restore_point_before_its_wal_has_restarted() {
    require::postgres();
    let database = Database::start("old-wal", &[]);
    let home = &database.home;
    database.succeed(&["backup", "snapshot", "early"]);
    database.query("create table later ()");
    let position = database.query("select pg_current_wal_lsn() from pg_sleep(1.5)");
    database.query("select pg_sleep(1.5); create table last ()");
    // This keeps the WAL from restarting.
    fs::create_dir(home.join("other.writers")).unwrap();
    fs::write(home.join("other.writers/wal-high-water"), "damaged").unwrap();
    for is_first in [true, false] {
        let printed = fail(&["pg", "backtrack", "--snapshot", "early", "--dir", text(home)]);
        assert_eq!(printed.contains("is saved as LSN"), is_first, "{printed}");
    }
    let writer = database.up.writer();
    let rewound = Lsn::new(writer["vdl"].as_u64().unwrap());
    signal("-KILL", writer["pid"].as_u64().map(|pid| pid.try_into().unwrap()));
    fs::remove_dir_all(home.join("other.writers")).unwrap();
    wait_until("another writer is active", || database.up.writer()["epoch"] != writer["epoch"]);
    assert_eq!(database.query("select to_regclass('later')"), "");
    database.wait_until_archived();
    assert!(!RestorePoints::all_since(&home.join("moments.txt"), Lsn::ZERO).contains(&rewound));
    database.backtrack(&["--to", &position]);
    assert_eq!(database.query("select to_regclass('later'), to_regclass('last')"), "later|");
    database.up.down();
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE and root"]
fn a_backtrack_needs_its_wal_marks_and_an_unrecorded_one_can_be_undone() {
    require::postgres();
    let database = Database::start("unrecorded", &[]);
    let home = &database.home;
    let early = restore_point(home, "create table early (); drop table early");
    fs::write(home.join("writer/wal-high-water"), "damaged").unwrap();
    let refused = fail(&["pg", "backtrack", "--to", &early, "--dir", text(home)]);
    assert!(refused.contains("wal-high-water") && refused.contains("unchanged"), "{refused}");
    fs::remove_file(home.join("writer/wal-high-water")).unwrap();

    // As on a full disk, neither the next points nor the backtrack are recorded.
    let points = home.join("moments.txt");
    let (reached, target) = RestorePoints::find(&points, 0).unwrap();
    // An earlier backtrack to the same point does not stand in for the record.
    let earlier = format!("left {0} {0} {target} {target}\n", reached - 1);
    RestorePoints::append(&points, &earlier).unwrap();
    output_of(Command::new("mount").args(["--bind", "-o", "ro"]).args([&points, &points]));
    let target = target.to_string();
    database.query("create table later ()");
    let time = database.query("select clock_timestamp() from pg_sleep(2.5)");
    let position = database.query("select pg_current_wal_lsn()");
    database.query("select pg_sleep(1.5); create table last ()");
    let printed = fail(&["pg", "backtrack", "--to", &target, "--dir", text(home)]);
    output_of(Command::new("umount").arg("--lazy").arg(&points));
    assert!(printed.contains("Replication slots are dropped"), "{printed}");
    let undo = printed.split("is saved as LSN ").nth(1).unwrap().lines().next().unwrap();
    let tables = || database.query("select to_regclass('later'), to_regclass('last')");
    assert_eq!(tables(), "|");
    for (target, expected) in [(&*time, "later|"), (undo, "later|last"), (&*position, "later|")] {
        database.backtrack(&["--to", target]);
        assert_eq!(tables(), expected, "{target}");
    }
    database.up.down();
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_time_without_restore_points_is_not_taken_for_idle() {
    require::postgres();
    let database = Database::start("lost-points", &["--backtrack-window=0s"]);
    let home = database.home.clone();
    database.query("create table t as select 1 n");
    let points = fs::read(home.join("moments.txt")).unwrap();
    database.query("insert into t values (2)");
    let lost = database.query("select clock_timestamp() from pg_sleep(1.5)");
    let position = database.query("select pg_current_wal_lsn() from pg_sleep(0.5)");
    restore_point(&home, "update t set n = n");
    // As if the disk had been full.
    fs::write(home.join("moments.txt"), points).unwrap();
    database.query("insert into t values (3)");
    database.up.down();
    thread::sleep(Duration::from_millis(1500));
    let stopped = WallTime(quorate_backup::now()).to_string();

    let database = Database::start_in(&home, &[]);
    for target in [lost, position] {
        let refused = fail(&["pg", "backtrack", "--to", &target, "--dir", text(&home)]);
        assert!(refused.contains("is in a gap"), "{refused}");
    }
    database.query("insert into t values (4)");
    database.prepare_takeover();
    let refused = fail(&["pg", "backtrack", "--to", &stopped, "--dir", text(&home)]);
    assert!(refused.contains("--no-undo") && refused.contains("unchanged"), "{refused}");
    assert_eq!(database.query("select sum(n) from t"), "10");
    database.succeed(&["pg", "backtrack", "--no-undo", "--to", &stopped]);
    assert_eq!(database.query("select sum(n) from t"), "6");
    database.up.down();
}

#[test]
#[ignore = "system: needs PostgreSQL, FUSE and root"]
fn the_unconfirmed_end_of_a_stalled_history_is_no_target() {
    require::postgres();
    require::root();
    let home = directory("backup-stalled");
    let disk = SmallDisk::mount(&home.join("history"), 200 << 20).unwrap();
    let database = Database::start_in(&home, &[]);
    database.query("create table t as select 1 n");
    database.wait_until_archived();
    let points = fs::read(home.join("moments.txt")).unwrap();
    let mut remount = Command::new("mount");
    remount.args(["-o", "remount,ro"]).arg(home.join("history"));
    wait_until("the history is read-only", || remount.output().unwrap().status.success());
    database.query("insert into t values (2)");
    let lost = database.query("select clock_timestamp() from pg_sleep(2.5)");
    restore_point(&home, "update t set n = n");
    fs::write(home.join("moments.txt"), points).unwrap();
    let refused = fail(&["pg", "backtrack", "--to", &lost, "--dir", text(&home)]);
    assert!(refused.contains("history cannot provide it either"), "{refused}");
    let refused = fail(&["backup", "verify", "--to", &lost, "--dir", text(&home)]);
    assert!(refused.contains("after the end of the backup"), "{refused}");
    database.up.down();

    // Nor is it idle time for a next writer whose clock is behind.
    disk.resize(200 << 20).unwrap();
    store_last_seen(&home.join("moments.txt"), quorate_backup::now() + 30_000).unwrap();
    let database = Database::start_in(&home, &[]);
    database.wait_until_archived();
    let refused = fail(&["backup", "verify", "--to", &lost, "--dir", text(&home)]);
    assert!(refused.contains("is in a gap"), "{refused}");
    database.up.down();
}

/// Kills the writers while pages are rewritten, and returns the LSN that undoes the backtrack. If
/// the kill comes too late, this undoes it.
fn kill_during_backtrack(database: &Database, target: &str) -> Option<String> {
    database.prepare_takeover();
    let arguments = ["pg", "backtrack", "--to", target, "--dir", text(&database.home)];
    let (file, mut command) = (database.up.file(), Process::start(&arguments));
    let is_rewriting = || {
        let progress = Reports::ask(&file).archive().and_then(|status| status.progress);
        progress.is_some_and(|it| it.task == Task::Backtrack && it.percent > 10)
    };
    wait_long_until("pages are being rewritten", || {
        is_rewriting() || command.0.try_wait().unwrap().is_some()
    });
    let was_killed = is_rewriting() && {
        // The fenced writer may have exited.
        for pid in database.up.file().writers().filter_map(|writer| writer.pid) {
            Command::new("kill").args(["-KILL", &pid.to_string()]).output().unwrap();
        }
        is_rewriting()
    };
    let printed = io::read_to_string(command.0.stderr.take().unwrap()).unwrap();
    assert!(command.0.wait().unwrap().success(), "{printed}");
    let undo = printed.trim().rsplit(' ').next().unwrap().to_string();
    if !was_killed {
        database.backtrack(&["--to", &undo]);
    }
    was_killed.then_some(undo)
}

fn damage_is_found_before_anything_changes(
    database: &Database,
    [old, recent]: [&str; 2],
    checksum: &str,
) {
    database.wait_until_archived();
    let parts = objects(&database.home.join("history"))
        .into_iter()
        .filter(|it| it.metadata().unwrap().len() > 1 << 20);
    let intact: Vec<_> = parts.map(|path| (fs::read(&path).unwrap(), path)).collect();
    for (bytes, path) in &intact {
        let mut damaged = bytes.clone();
        damaged[..bytes.len() / 2].fill(0);
        fs::write(path, damaged).unwrap();
    }
    // The nodes still have the recent state, but the undo would need the damaged pages.
    let commands = [
        &["pg", "backtrack", "--to", recent][..],
        &["pg", "backtrack", "--to", old],
        // A new full copy may already have made the newest state whole.
        &["backup", "verify", "--all"],
    ];
    for command in commands {
        let printed = fail(&[command, &["--dir", text(&database.home)]].concat());
        assert!(printed.contains("is corrupt"), "{printed}");
    }
    assert_eq!(database.query(CHECKSUM), checksum);
    intact.iter().for_each(|(bytes, path)| fs::write(path, bytes).unwrap());
    let repository = Repository::open(&history(&database.home)).unwrap();
    wait_long_until("there is a new full copy", || {
        repository.catalog().unwrap().layers().iter().filter(|it| it.is_base()).count() > 1
    });
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn the_budget_shortens_the_window_and_verify_finds_a_corrupt_index() {
    require::postgres();
    let database = Database::start("budget", &["--backtrack-budget=32MB"]);
    database.fill(2000);
    wait_long_until("the window is shortened", || {
        // This writes no WAL, so the volume keeps its size.
        database.query("copy rows to program 'cat > churn && sync churn'");
        database.wait_until_archived();
        database.archive()["is_shortened"] == true
    });
    assert!(database.succeed(&["pg", "status"]).contains("the disk budget has shortened"));
    let bytes = || {
        objects(&database.home.join("history"))
            .iter()
            .filter_map(|it| it.metadata().ok())
            .map(|it| it.len())
            .sum::<u64>()
    };
    wait_long_until("the history is within its budget", || {
        database.archive()["bytes"].as_u64() <= Some(32 << 20) && bytes() <= 32 << 20
    });
    // An emptied repository is noticed, and filled again.
    wait_until("the history is removed", || {
        fs::remove_dir_all(database.home.join("history")).is_ok()
    });
    wait_long_until("there is a new full copy", || {
        database.run(&["backup", "list"]).status.success()
    });
    // The index lacks a row, although every checksum is right.
    database.query("create index broken on rows (n)");
    let ready = |is_ready| {
        format!("update pg_index set indisready = {is_ready} where indexrelid = 'broken'::regclass")
    };
    for statement in [&ready(false), "insert into rows values (0, '')", &ready(true)] {
        database.query(statement);
    }
    database.wait_until_archived();
    let progress = database.home.join("progress");
    let verify = ["backup", "verify", "--dir", text(&database.home), "--progress-file"];
    let printed = fail(&[&verify[..], &[text(&progress)]].concat());
    assert!(printed.contains("lacks matching index tuple"), "{printed}");
    let printed = fail(&[&verify[..], &[text(&database.home.join("cluster.toml"))]].concat());
    assert!(printed.contains("is not the progress file"), "{printed}");
    database.query("drop index broken");
    // This one needs the search path.
    database.query(
        "create function own(int) returns int immutable return $1;
         create function other(int) returns int immutable language sql as 'select own($1)';
         create index on rows (other(n))",
    );
    database.wait_until_archived();
    let printed = database.succeed(&["backup", "verify", "--progress-file", text(&progress)]);
    assert!(printed.contains("resuming") && !progress.exists(), "{printed}");
    database.up.down();
}

#[test]
#[ignore = "long: is slow, and needs PostgreSQL and FUSE"]
fn a_wrong_update_of_a_large_database_is_undone_with_the_defaults() {
    require::postgres();
    let database = Database::start("update", &[]);
    database.initialize(100);
    let balance = || database.query("select sum(abalance) from pgbench_accounts");
    assert!(
        database.query("select pg_database_size('postgres')").parse::<u64>().unwrap()
            > 1_500_000_000
    );
    database.query("checkpoint");
    let time = database.quiet_time();
    database.query("update pgbench_accounts set abalance = 1");
    database.query("vacuum pgbench_accounts");
    let clock = Clock::start();
    let undo = database.backtrack(&["--to", &time]);
    println!("backtracked after {:?}", clock.now().since(Default::default()));
    assert_eq!(balance(), "0");
    database.query("update pgbench_accounts set abalance = 5 where aid = 1");
    let clock = Clock::start();
    database.backtrack(&["--to", &undo]);
    println!("undone after {:?}: {}", clock.now().since(Default::default()), database.archive());
    assert_eq!(balance(), "10000000");
    for writer in database.up.file().writers() {
        let status = fs::read_to_string(format!("/proc/{}/status", writer.pid.unwrap())).unwrap();
        println!("{}: {}", writer.name, status.lines().find(|it| it.starts_with("VmHWM")).unwrap());
    }
    database.up.down();
}
