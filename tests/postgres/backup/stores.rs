//! What real object stores do: throttling, latency, low bandwidth, Object Lock and versioning.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Once};
use std::time::Duration;
use std::{fs, thread};

use quorate_backup::status::Task;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_spec::reports::Reports;
use quorate_volume::cluster_file::ClusterFile;
use rustix::process::{Pid, Signal, kill_process, test_kill_process};

use super::{CHECKSUM, Database, URL};
use crate::support::postgres::Psql;
use crate::support::s3::S3;
use crate::support::s3_proxy::{Request, Response};
use crate::support::{fail, require, text, wait_for_copy, wait_long_until};

#[test]
#[ignore = "system: needs PostgreSQL, FUSE and MinIO"]
fn a_locked_and_versioned_bucket_that_throttles_gets_every_commit() {
    require::postgres();
    let mut s3 = S3::start_with_object_lock("backup-lock-s3");
    let proxy = s3.add_proxy();
    // As in AWS, which is stricter than MinIO.
    proxy.handle(|request| {
        let has_checksum = request.headers.keys().any(|name| name.starts_with("x-amz-checksum-"));
        if request.method == "PUT" && !has_checksum {
            return Response::error(400, "InvalidRequest", "Object Lock needs a checksum");
        }
        request.forward()
    });
    let database = Database::with_backup("lock", &s3, URL, &[]);

    // A stop waits for a slow upload, whose parts go in parallel.
    let flying = Arc::new([AtomicUsize::new(0), AtomicUsize::new(0)]);
    let counted = Arc::clone(&flying);
    proxy.handle(move |request| {
        counted[1].fetch_max(counted[0].fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
        thread::sleep(Duration::from_micros(request.body.len() as u64 / 4));
        counted[0].fetch_sub(1, Ordering::SeqCst);
        request.forward()
    });
    database.fill(20_000);
    let checksum = database.query(CHECKSUM);
    let home = database.home.clone();
    database.up.down();
    assert!(flying[1].load(Ordering::SeqCst) > 1);

    let throttled = Clock::start();
    proxy.handle(move |request| {
        if throttled.now() < Timestamp::new(Duration::from_secs(3)) {
            return Response::error(503, "SlowDown", "Please reduce your request rate");
        }
        request.forward()
    });
    let restored = Database::restore("lock-restored", &s3, URL, &[]);
    assert_eq!(restored.query(CHECKSUM), checksum);
    restored.up.down();

    // A stop that cannot upload says so, in the server's words.
    let database = Database::start_in(&home, &[]);
    database.wait_until_archived();
    proxy.handle(|_| Response::error(400, "QuotaExceeded", "The bucket is full"));
    database.query("create table unarchived ()");
    let printed = fail(&["down", "--dir", text(&home)]);
    assert!(
        printed.contains("lacks the commits after") && printed.contains("The bucket is full"),
        "{printed}"
    );
}

#[test]
#[ignore = "system: needs PostgreSQL, FUSE and SeaweedFS"]
fn a_bucket_that_hangs_holds_up_neither_a_takeover_nor_an_immediate_stop() {
    require::postgres();
    let mut s3 = S3::start("backup-hang-s3");
    let proxy = s3.add_proxy();
    let database = Database::with_backup("hang", &s3, URL, &[]);
    database.wait_until_archived();
    database.prepare_takeover();
    let is_hung = Arc::new(AtomicBool::new(true));
    let hung = Arc::clone(&is_hung);
    proxy.handle(move |request| {
        while request.method == "PUT" && hung.load(Ordering::SeqCst) {
            thread::sleep(Duration::from_millis(50));
        }
        request.forward()
    });
    // A writer that waits for the bucket records what it lacks.
    let has_waited = || {
        let outcomes = ["writer", "standby"].map(|name| database.home.join(name).join("shutdown"));
        outcomes.iter().flat_map(fs::read_to_string).any(|text| text.contains("unarchived"))
    };
    database.query("create table first ()");
    let active = database.up.writer()["name"].clone();
    let pid = database.up.file().writers().find(|writer| active == writer.name).unwrap().pid;
    let pid = Pid::from_raw(pid.unwrap().cast_signed()).unwrap();
    kill_process(pid, Signal::TERM).unwrap();
    wait_long_until("the writer has exited", || test_kill_process(pid).is_err());
    assert!(!has_waited());
    database.query("create table second ()");

    let home = database.home.clone();
    let waiting = thread::spawn(move || fail(&["down", "--dir", text(&home)]));
    let file = database.up.file();
    wait_long_until("the stop waits for the bucket", || {
        Reports::ask(&file).progress().is_some_and(|text| text.contains("archiving"))
    });
    fail(&["down", "--now", "--dir", text(&database.home)]);
    let printed = waiting.join().unwrap();
    assert!(printed.contains("of this run") || printed.contains("lacks the commits"), "{printed}");
    assert!(!printed.contains("timed out") && !printed.contains("no progress"), "{printed}");
    is_hung.store(false, Ordering::SeqCst);
}

#[test]
#[ignore = "system: needs PostgreSQL, FUSE and SeaweedFS"]
fn a_backtrack_that_loses_its_repository_is_rolled_back() {
    require::postgres();
    let mut s3 = S3::start("backup-rollback-s3");
    let proxy = s3.add_proxy();
    let database = Database::with_backup("rollback", &s3, URL, &["--backtrack-window-lsns=100"]);
    database.fill(10_000);
    let before = database.query(CHECKSUM);
    database.succeed(&["backup", "snapshot", "good"]);
    database.query("update rows set words = reverse(words); checkpoint");
    let after = database.query(CHECKSUM);
    let backtrack = ["pg", "backtrack", "--snapshot", "good", "--dir", text(&database.home)];

    // A repository that cannot be written is noticed while the database runs.
    database.wait_until_archived();
    let refuse_puts = |request: &Request| match &*request.method {
        "PUT" => Response::error(400, "QuotaExceeded", "The bucket is full"),
        _ => request.forward(),
    };
    proxy.handle(refuse_puts);
    let mut session = Psql::connect(&database.home);
    assert!(fail(&backtrack).contains("unchanged"));
    assert_eq!(session.query("select 1").as_deref(), Some("1"));
    proxy.handle(Request::forward);
    wait_long_until("the backup works", || database.archive()["problem"].is_null());

    // The rewind first outlasts the writer's grace period, in which the nodes discard nothing
    // anyway. The bucket then disappears.
    let delay = Once::new();
    let is_lost = AtomicBool::new(false);
    let home = database.home.clone();
    proxy.handle(move |request| {
        let percent = rewritten_percent(&home).filter(|_| request.has_pages());
        if percent.is_some() {
            delay.call_once(|| thread::sleep(Duration::from_secs(12)));
        }
        if is_lost.fetch_or(percent > Some(40), Ordering::SeqCst) {
            return Response::error(404, "NoSuchBucket", "");
        }
        request.forward()
    });
    database.prepare_takeover();
    let printed = fail(&backtrack);
    assert!(printed.contains("was rolled back") && printed.contains("does not exist"), "{printed}");
    assert_eq!(database.query(CHECKSUM), after);
    wait_long_until("the status shows the rollback", || {
        database.status()["archive_warnings"].to_string().contains("was rolled back")
    });

    // Without an undo, it needs no upload.
    proxy.handle(refuse_puts);
    database.prepare_takeover();
    database.succeed(&["pg", "backtrack", "--snapshot", "good", "--no-undo"]);
    assert_eq!(database.query(CHECKSUM), before);
    proxy.handle(Request::forward);
    database.wait_until_archived();
    database.up.down();
    let restored = Database::restore("rollback-restored", &s3, URL, &[]);
    assert_eq!(restored.query(CHECKSUM), before);
    restored.up.down();
}

#[test]
#[ignore = "system: needs PostgreSQL, FUSE and SeaweedFS"]
fn the_next_writer_knows_of_damage_and_a_replaced_key_is_reported() {
    require::postgres();
    let mut s3 = S3::start("backup-forgotten-s3");
    let proxy = s3.add_proxy();
    let database = Database::with_backup("forgotten", &s3, URL, &[]);
    let is_held = Arc::new(AtomicBool::new(true));
    let handler = |has_lost_pages: bool| {
        let is_held = Arc::clone(&is_held);
        move |request: &Request| {
            if request.method == "GET" && request.has_pages() && has_lost_pages {
                return Response::error(404, "NoSuchKey", "");
            }
            while request.method == "PUT" && request.has_pages() && is_held.load(Ordering::SeqCst) {
                thread::sleep(Duration::from_millis(50));
            }
            request.forward()
        }
    };
    proxy.handle(handler(true));
    let reports_damage = || database.archive()["problem"].to_string().contains("new full copy");
    assert!(fail(&["backup", "verify", "--dir", text(&database.home)]).contains("is missing"));
    wait_long_until("the writer reports the damage", reports_damage);

    // Only the repository can tell the next writer.
    proxy.handle(handler(false));
    database.fail_over();
    wait_long_until("the next writer reports it", reports_damage);

    let key = fs::read(&s3.key).unwrap();
    fs::write(&s3.key, "another key".repeat(4)).unwrap();
    is_held.store(false, Ordering::SeqCst);
    let warns = || database.status()["archive_warnings"].to_string().contains("put the key back");
    wait_long_until("the status warns of the key", warns);
    fs::write(&s3.key, key).unwrap();
    wait_long_until("all is well", || !warns() && database.archive()["problem"].is_null());

    let database = database.restart(&[]);
    database.wait_until_archived();
    fs::write(&s3.key, "another key".repeat(4)).unwrap();
    assert!(fail(&["down", "--dir", text(&database.home)]).contains("another key"));
}

#[test]
#[ignore = "long: is slow, and needs PostgreSQL, FUSE and SeaweedFS"]
fn one_request_that_hangs_does_not_fail_a_command() {
    require::postgres();
    let mut s3 = S3::start("backup-stall-s3");
    let proxy = s3.add_proxy();
    let database = Database::with_backup("stall", &s3, URL, &[]);
    database.wait_until_archived();
    let has_hung = Arc::new(AtomicBool::new(false));
    let hung = Arc::clone(&has_hung);
    proxy.handle(move |request| {
        let is_snapshot = request.method == "PUT" && request.target.contains("/snapshots/");
        if is_snapshot && !hung.swap(true, Ordering::SeqCst) {
            thread::sleep(Duration::from_secs(60));
            return Response::error(400, "TooLate", "");
        }
        request.forward()
    });
    database.succeed(&["backup", "snapshot", "repeated"]);
    assert!(has_hung.load(Ordering::SeqCst));
    assert!(database.succeed(&["backup", "list"]).contains("repeated"));
    database.up.down();
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE and SeaweedFS"]
fn slow_requests_leave_no_gap_and_the_backup_is_read_back() {
    require::postgres();
    let mut s3 = S3::start("backup-slow-s3");
    let proxy = s3.add_proxy();
    let database = Database::with_backup("slow", &s3, URL, &[]);
    database.query("create table orders (id int)");
    database.wait_until_archived();
    let gap = database.archive()["last_gap"].clone();
    proxy.handle(|request| {
        thread::sleep(Duration::from_millis(if request.method == "PUT" { 1500 } else { 0 }));
        request.forward()
    });
    let mut session = Psql::connect(&database.home);
    let file = database.up.file();
    let mut worst = 0;
    for _ in 0..200 {
        session.query("insert into orders select 1 from pg_sleep(0.2) returning 1").unwrap();
        let pending = Reports::ask(&file).archive().unwrap().pending_since;
        worst = worst.max(pending.map_or(0, |since| quorate_backup::now() - since));
    }
    println!("highest lag: {worst} ms");
    assert!(worst < 5000);
    assert_eq!(database.archive()["last_gap"], gap);

    // The verification finds a corrupt base, and passes after a new one.
    proxy.handle(|request| {
        let mut response = request.forward();
        if request.method == "GET" && request.has_pages() {
            response.body.iter_mut().for_each(|byte| *byte ^= 1);
        }
        response
    });
    let log = || ["writer", "standby"].map(|name| database.home.join(name).join("messages.txt"));
    wait_long_until("the damage is found", || {
        log()
            .iter()
            .flat_map(fs::read_to_string)
            .any(|text| text.contains("starting a new full copy"))
    });
    assert!(database.status()["archive_verified"].is_null());
    proxy.handle(Request::forward);
    wait_for_copy("it is verified", || database.status()["archive_verified"].is_string());
    assert!(database.succeed(&["pg", "status"]).contains("last read back and verified"));
    database.up.down();
}

fn rewritten_percent(home: &Path) -> Option<u64> {
    let status = Reports::ask(&ClusterFile::load(home).ok()??).archive()?;
    status
        .progress
        .filter(|progress| progress.task == Task::Backtrack)
        .map(|progress| progress.percent)
}
