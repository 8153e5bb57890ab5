//! Restores to chosen points, and refusals, with an S3 server.

use std::fs;

use super::{CHECKSUM, Database, URL};
use crate::support::postgres::status;
use crate::support::s3::{self, ACCESS_KEY, S3, SECRET_KEY};
use crate::support::{fail, http, random, require, signal, text, unused_path, wait_long_until};

/// What happens between two points.
#[derive(Clone, Copy, Debug)]
enum Event {
    Nothing,
    /// The writer is killed right after a commit, before its archiver has uploaded that.
    Failover,
    /// The same while the bucket hangs, so that the archiver dies in an upload.
    KilledUpload,
    Backtrack,
}

/// Changes the table after each event, and returns the time and the checksum of each state.
fn record(
    database: &Database,
    s3: &S3,
    events: &[Event],
    random: &mut fastrand::Rng,
) -> Vec<[String; 2]> {
    database.query("create table rows as select n, md5(n::text) from generate_series(1, 20000) n");
    let mut points = vec![[database.quiet_time(), database.query(CHECKSUM)]];
    for event in events {
        let (rest, added) = (random.u32(..7), random.u32(1..2000));
        let change = format!(
            "update rows set md5 = md5(random()::text) where n % 97 = {rest}; \
             insert into rows select n, 'new' from generate_series(1, {added}) n"
        );
        match event {
            Event::Nothing => drop(database.query(&change)),
            Event::Failover => {
                database.query(&change);
                database.fail_over();
            }
            Event::KilledUpload => {
                s3.freeze(true);
                database.query(&change);
                database.quiet_time();
                database.fail_over();
                s3.freeze(false);
            }
            Event::Backtrack => {
                let [time, checksum] = random.choice(&points).unwrap();
                database.backtrack(&["--to", time]);
                assert_eq!(database.query(CHECKSUM), *checksum, "after a backtrack to {time}");
            }
        }
        // The scan sets hint bits, so it comes first.
        let checksum = database.query(CHECKSUM);
        points.push([database.quiet_time(), checksum]);
    }
    database.wait_until_archived();
    points
}

fn assert_restore(s3: &S3, name: &str, [time, checksum]: &[String; 2]) {
    let restored = Database::restore(name, s3, URL, &["--to", time]);
    assert_eq!(restored.query(CHECKSUM), *checksum, "at {time}");
    restored.up.down();
}

#[test]
#[ignore = "system: needs PostgreSQL, FUSE and SeaweedFS"]
fn points_restore_across_a_failover_and_a_backtrack() {
    require::postgres();
    let s3 = S3::start("backup-points-s3");
    let database = Database::with_backup("points", &s3, URL, &[]);
    let events = [Event::KilledUpload, Event::Backtrack];
    let points = record(&database, &s3, &events, &mut fastrand::Rng::with_seed(1));
    database.query("delete from rows where n > 10");
    let named = database.query(CHECKSUM);
    database.quiet_time();
    let position = database.query("select pg_current_wal_lsn()");
    database.succeed(&["backup", "snapshot", "before-the-end"]);
    assert!(!database.run(&["backup", "snapshot", "before-the-end"]).status.success());
    database.query("drop table rows");
    database.wait_until_archived();

    // An outage stops no commit, shows in the status, and makes a backtrack ask before it proceeds.
    fs::write(&s3.credentials, s3::credentials("a-wrong-secret")).unwrap();
    database.fail_over();
    database.query("create table later as select 1");
    wait_long_until("the failure is reported", || database.archive()["problem"].is_string());
    let (shown, metrics) =
        (database.up.status().to_string(), || http::get(&database.up.page(), "/metrics").1);
    assert!(shown.contains("the backup is failing") && shown.contains("is denied"), "{shown}");
    wait_long_until("the metric shows it", || metrics().contains("\nquorate_backup_up 0"));
    let refused = fail(&["pg", "backtrack", "--ago", "1", "--dir", text(&database.home)]);
    assert!(refused.contains("--no-undo") && refused.contains("unchanged"), "{refused}");
    fs::write(&s3.credentials, s3::credentials(SECRET_KEY)).unwrap();
    database.wait_until_archived();
    assert!(status(&database.home)["archive"]["problem"].is_null());
    let logs = ["writer", "standby"]
        .map(|it| fs::read_to_string(database.home.join(it).join("messages.txt")).unwrap());
    for secret in [ACCESS_KEY, SECRET_KEY, "a-wrong-secret"] {
        assert!(!logs.concat().contains(secret) && !shown.contains(secret), "{secret} is shown");
    }
    let home = database.home.clone();
    database.up.down();
    fs::remove_dir_all(home).unwrap();

    // The second point is on the branch that the backtrack has left.
    points[1..].iter().for_each(|point| assert_restore(&s3, "points-restored", point));
    assert_restore(&s3, "points-restored", &[position, named.clone()]);
    restore_is_resumed(&s3, &named);
    assert_refusals(&s3);
}

/// A restore that is killed before it has copied anything continues with `quorate up`.
fn restore_is_resumed(s3: &S3, checksum: &str) {
    let mut restored =
        Database::restore("points-resumed", s3, URL, &["--snapshot", "before-the-end"]);
    restored.query("create table own as select 7 id");
    assert!(status(&restored.home)["copied"].is_number(), "the copy finished too early");
    signal("-KILL", Some(restored.up.process.0.id()));
    restored.up.process.0.wait().unwrap();
    let pids = restored
        .up
        .file()
        .writers()
        .chain(&restored.up.file().nodes)
        .filter_map(|it| it.pid)
        .collect::<Vec<_>>();
    wait_long_until("its processes have exited", || {
        pids.iter().all(|pid| {
            !fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|it| !it.contains(") Z "))
        })
    });
    let resumed = Database::start_in(&restored.home, &[]);
    wait_long_until("the copy is complete", || !resumed.home.join("restore.toml").exists());
    s3.freeze(true);
    resumed.fail_over();
    assert_eq!([resumed.query(CHECKSUM), resumed.query("select id from own")], [checksum, "7"]);
    s3.freeze(false);
    resumed.up.down();
}

fn assert_refusals(s3: &S3) {
    let into = unused_path("backup-points-refused");
    let refusal = |arguments: &[&str], flags: &[String]| {
        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        let printed = fail(&[arguments, &flags].concat());
        assert!(!into.exists() || fs::read_dir(&into).unwrap().next().is_none(), "{printed}");
        assert!(!printed.contains(ACCESS_KEY), "{printed}");
        printed
    };
    let restore = |url, more: &[&str], cause: &str| {
        let printed = refusal(
            &[&["backup", "restore", text(&into), "--from", url], more].concat(),
            &s3.flags(""),
        );
        assert!(printed.contains(cause), "{printed}");
    };
    restore(URL, &["--ago", "2d"], "outside the retention");
    restore(URL, &["--snapshot", "none"], "no snapshot `none`");
    restore("s3://backups/other", &[], "there is no backup in");
    restore("s3://absent/shop", &[], "bucket of s3://absent/shop does not exist");
    let printed = refusal(
        &["up", "--postgres=0", "--backup", URL, "--dir", text(&into)],
        &s3.flags("backup-"),
    );
    assert!(printed.contains("holds the backup of volume"), "{printed}");
    fs::write(&s3.key, "another key".repeat(4)).unwrap();
    restore(URL, &[], "another key");
    fs::write(&s3.credentials, s3::credentials("a-wrong-secret")).unwrap();
    restore(URL, &[], "is denied");
}

#[test]
#[ignore = "long: is slow, and needs PostgreSQL, FUSE and SeaweedFS"]
fn a_hundred_random_points_restore() {
    require::postgres();
    let s3 = S3::start("backup-hundred-s3");
    // With so short a window, the backtracks use both the nodes and the backup.
    let database = Database::with_backup("hundred", &s3, URL, &["--backtrack-window-lsns=40000"]);
    let mut random = random();
    let faults = [Event::Failover, Event::KilledUpload, Event::Backtrack];
    let events: Vec<Event> = (1..100)
        .map(|_| faults.get(random.usize(..9)).copied().unwrap_or(Event::Nothing))
        .collect();
    println!("{events:?}");
    let points = record(&database, &s3, &events, &mut random);
    database.succeed(&["backup", "verify", "--all"]);
    database.up.down();
    points.iter().for_each(|point| assert_restore(&s3, "hundred-restored", point));
}

/// A base omits free pages. Nothing writes those of a frozen load a second time.
#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_load_that_spans_several_bases_is_restored_whole() {
    let repository = unused_path("backup-spanned-repository");
    let url = text(&repository);
    let database = Database::start("spanned", &["--backup", url, "--backup-retention=10s"]);
    database.query(
        "create table t (i int, p char(7000)); alter table t alter p set storage plain; \
         copy t from program 'for i in $(seq 4500); do printf \"%s\\t%7000s\\n\" $i x; \
             [ $i -lt 2100 ] || sleep 0.015; done' with (freeze)",
    );
    database.query("checkpoint");
    database.up.down();
    let restored = Database::copy("spanned-restored", &["backup", "restore", "--from", url], &[]);
    assert_eq!(restored.query("select count(*), sum(i) from t"), "4500|10127250");
    restored.up.down();
}
