//! The mirror and deferred writes under a real server.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::support::cluster::{Up, has_standby};
use crate::support::postgres::{Psql, kill_primary, query, query_replica, restore_point, status};
use crate::support::{PROGRAM, TIMEOUT, directory, require, signal, succeed, text};
use crate::support::{unused_path, wait_long_until, wait_until};

const PAGES: u64 = 2000;

/// It has one row in each page.
const CREATE: &str = "create table t with (fillfactor = 10) as \
    select i, ''::char(500) from generate_series(1, 2000) i";

const SUM: &str = "select sum(i) from t";

/// Starts a cluster whose table is much larger than its buffers.
fn start(home: &Path) -> Up {
    require::postgres();
    let up = Up::start_as(home, &["--postgres=0", "--readers-port=0"]);
    for setting in ["shared_buffers = '1MB'", "autovacuum = off"] {
        query(home, &format!("alter system set {setting}"));
    }
    switch_over(&up);
    [CREATE, "vacuum freeze t", "checkpoint"].iter().for_each(|sql| _ = query(home, sql));
    up
}

fn switch_over(up: &Up) {
    wait_long_until("there is a standby", || has_standby(up));
    succeed(&["pg", "switch", "--dir", text(&up.directory)]);
}

/// Runs `act`, and waits until a writer has logged `words` once more.
fn await_logged(home: &Path, words: &str, act: impl FnOnce()) {
    // Each line begins with its time.
    let latest = || {
        let log = |name| fs::read_to_string(home.join(name).join("messages.txt"));
        let logs = Vec::from_iter(["writer", "standby"].into_iter().flat_map(log));
        let lines = logs.iter().flat_map(|log| log.lines());
        lines.filter(|line| line.contains(words)).max().map(str::to_string)
    };
    let before = latest();
    act();
    wait_until(words, || latest() > before);
}

/// Returns the table's sum, and whether most of its pages were read from the nodes for that.
fn scan(up: &Up) -> (String, bool) {
    let mut session = Psql::connect(&up.directory);
    let mut writer = up.file().connect(TIMEOUT).unwrap();
    let before = writer.status().unwrap().totals.reads;
    let sum = session.query(SUM).unwrap();
    (sum, writer.status().unwrap().totals.reads - before > PAGES / 2)
}

/// Returns how often the FUSE threads have waited during a scan, as one does after each request.
/// From version 18 on, it is not the backend that reads.
fn waits_of_a_scan(home: &Path) -> u64 {
    let field = |task: &Path, name: &str| {
        let status = fs::read_to_string(task.join("status")).ok()?;
        status.lines().find_map(|line| Some(line.strip_prefix(name)?.trim().to_string()))
    };
    let mut session = Psql::connect(home);
    let backend = Path::new("/proc").join(session.query("select pg_backend_pid()").unwrap());
    let parent = |task: &Path| task.with_file_name(field(task, "PPid:").unwrap());
    let tasks = fs::read_dir(parent(&parent(&backend)).join("task")).unwrap();
    let mut threads = Vec::from_iter(tasks.map(|task| task.unwrap().path()));
    threads.retain(|task| field(task, "Name:").is_some_and(|name| name.starts_with("fuser")));
    assert!(!threads.is_empty());
    let counts = || threads.iter().map(|task| field(task, "voluntary_ctxt_switches:").unwrap());
    let waits = || counts().map(|count| count.parse::<u64>().unwrap()).sum::<u64>();
    let before = waits();
    assert_eq!(session.query(SUM).unwrap(), "2001000");
    waits() - before
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn the_mirror_serves_reads_survives_a_switchover_and_is_discarded_by_a_backtrack() {
    let up = start(&directory("pg-mirror"));
    let home = &up.directory;
    let waits = waits_of_a_scan(home);
    assert!(waits < PAGES / 4, "{waits}");
    wait_until("the status has the mirror's size", || {
        status(home)["storage"]["mirror_bytes"].as_u64() > Some(PAGES << 13)
    });
    let before = restore_point(home, "select txid_current()");
    query(home, "update t set i = 0 where i <= 100");
    await_logged(home, "mirror confirmed", || switch_over(&up));
    assert_eq!(scan(&up), ("1995950".into(), false));
    await_logged(home, "mirror discarded", || {
        succeed(&["pg", "backtrack", "--dir", text(home), "--to", &before]);
    });
    assert_eq!(scan(&up), ("2001000".into(), true));
    assert_eq!(scan(&up), ("2001000".into(), false));
    up.down();
}

/// The manifest then lists pages that have changed since, and the file still has them.
#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_mirror_that_returns_to_a_snapshot_keeps_only_its_unchanged_pages() {
    let up = start(&directory("pg-mirror-reverted"));
    let home = &up.directory;
    switch_over(&up);
    let paths = ["manifest", "pages"].map(|name| home.join("mirror").join(name));
    let snapshot = paths.each_ref().map(|path| fs::read(path).unwrap());
    query(home, "delete from t where i <= 100; checkpoint");
    up.down();
    paths.iter().zip(snapshot).for_each(|(path, bytes)| fs::write(path, bytes).unwrap());
    let (home, mut up) = (paths[0].ancestors().nth(2).unwrap(), None);
    await_logged(home, "mirror confirmed", || up = Some(Up::start_as(home, &["--postgres=0"])));
    let up = up.unwrap();
    assert_eq!(scan(&up), ("1995950".into(), false));
    up.down();
}

/// Recovery finds the pages up to date, so it neither writes nor syncs them.
#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn pages_of_a_crashed_server_survive_the_next_checkpoint_and_a_failover() {
    let up = start(&directory("pg-mirror-crash"));
    let home = &up.directory;
    let mut session = Psql::connect(home);
    let backend = session.query("select pg_backend_pid()").unwrap().parse().ok();
    wait_long_until("there is a standby", || has_standby(&up));
    session.query("with gone as (delete from t where i > 1000) select 1").unwrap();
    await_logged(home, "PostgreSQL accepts connections", || signal("-KILL", backend));
    query(home, "checkpoint");
    await_logged(home, "PostgreSQL accepts connections", || kill_primary(&up));
    assert_eq!(query(home, SUM), "500500");
    up.down();
}

/// PostgreSQL 15 never syncs such an index.
#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn an_unlogged_index_whose_build_spans_checkpoints_survives_a_switchover() {
    let up = start(&directory("pg-mirror-unlogged"));
    let home = &up.directory;
    query(home, "create unlogged table u as select generate_series(1, 1000000) i");
    std::thread::scope(|scope| {
        let build = scope.spawn(|| query(home, "create index on u (i)"));
        while !build.is_finished() {
            query(home, "checkpoint");
        }
    });
    switch_over(&up);
    query(home, "create extension amcheck; select bt_index_check('u_i_idx', true)");
    assert_eq!(query(home, "select count(*) from u"), "1000000");
    up.down();
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_replica_reads_the_mirror_of_its_machine() {
    let up = start(&directory("pg-mirror-replica"));
    let home = &up.directory;
    switch_over(&up);
    query(home, "delete from t where i <= 100; checkpoint");
    succeed(&["pg", "reader", "add", "--dir", text(home)]);
    let sql = "select sum(i), pg_is_in_recovery() from t";
    wait_until("the replica is used", || query_replica(home, sql) == "1995950|t");
    let log = fs::read_to_string(home.join("reader1/messages.txt")).unwrap();
    assert!(log.contains("mirror confirmed"), "{log}");
    up.down();
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE and root"]
fn a_mirror_gives_way_on_a_full_disk_and_returns() {
    let home = directory("pg-mirror-full");
    let (up, mirror) = (start(&home), home.join("mirror"));
    up.down();
    let run = |script: &str| Command::new("sh").args(["-c", script]).arg(&mirror).status().unwrap();
    assert!(run("mount -t tmpfs -o size=200m,mode=700 tmpfs \"$0\"").success());
    let up = Up::start_as(&home, &["--postgres=0"]);
    let bytes =
        || std::os::unix::fs::MetadataExt::blocks(&mirror.join("pages").metadata().unwrap());
    assert_eq!([scan(&up).1, scan(&up).1], [true, false]);
    await_logged(&home, "the mirror lacks disk space", || {
        assert!(!run("cat /dev/zero >\"$0/ballast\" 2>/dev/null").success());
    });
    query(&home, "insert into t select -i from t; checkpoint");
    wait_until("the mirror is empty", || bytes() == 0);
    assert_eq!(query(&home, SUM), "0");
    fs::remove_file(mirror.join("ballast")).unwrap();
    wait_until("it is used again", || query(&home, SUM) == "0" && bytes() > 0);
    up.down();
    // The processes of a machine without a writer do not open it.
    let other = directory("pg-mirror-unowned");
    let up = Up::start(&other);
    std::os::unix::fs::symlink(&mirror, other.join("mirror")).unwrap();
    assert!(!run("cat /dev/zero >\"$0/ballast\" 2>/dev/null").success());
    wait_until("a mirror without an owner is empty", || bytes() == 0);
    up.down();
    assert!(run("umount \"$0\"").success());
}

/// Checks 100 random LSNs too.
#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn torture_with_a_small_and_with_a_damaged_mirror() {
    require::postgres();
    for (mirror, prefixes) in [("small", "100"), ("damaged", "6")] {
        let mut command = Command::new(PROGRAM);
        command.args(["pg", "torture", "--reads=0", "--mirror", mirror, "--prefixes", prefixes]);
        let output = command.arg("--dir").arg(unused_path("pg-mirror-torture")).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
}
