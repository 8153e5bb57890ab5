//! WAL that leaves the cluster has full-page images, and no file name is used twice.

use super::{Database, Shared};
use crate::support::postgres::{client, kill_primary};
use crate::support::{Process, require, text, wait_until};

const HAS_IMAGES: &str = "select full_page_writes from pg_control_checkpoint()";
const TIMELINE: &str = "select left(pg_walfile_name(pg_current_wal_insert_lsn()), 8)";

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_base_backup_turns_full_page_writes_on_for_good() {
    require::postgres();
    let db = Database::start("full-pages");
    assert_eq!(db.query("show full_page_writes"), "off");
    let copy = Shared::new();
    let mut backup = client(&db.up, "pg_basebackup");
    backup.args(["-c", "fast", "-X", "none", "-N", "-D", text(&copy.0.join("data"))]);
    let printed = backup.output().unwrap();
    assert!(printed.status.success(), "{printed:?}");
    assert_eq!(db.query(HAS_IMAGES), "t");
    let in_backups = "select count(*) from pg_file_settings where name = 'full_page_writes' and \
                      sourcefile ~ '/data/[^/]*$'";
    assert_eq!(db.query(in_backups), "0", "a base backup would inherit it");
    db.succeed(&["pg", "switch"]);
    assert_eq!(db.query("show full_page_writes"), "on");
    db.up.down();
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn archiving_turns_full_page_writes_on_unless_they_are_declined() {
    require::postgres();
    let db = Database::start("full-pages-archive");
    db.configure(&["archive_mode = on", "archive_command = 'true'"]);
    assert_eq!(db.query("show full_page_writes"), "on");
    db.configure(&["full_page_writes = off"]);
    assert_eq!(db.query("show full_page_writes"), "off");
    db.up.down();
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_wal_receiver_turns_full_page_writes_on() {
    require::postgres();
    let db = Database::start("full-pages-receiver");
    let wal = Shared::new();
    let _receiver =
        Process(client(&db.up, "pg_receivewal").args(["-D", text(&wal.0)]).spawn().unwrap());
    wait_until("they are on", || db.query("show full_page_writes") == "on");
    db.up.down();
}

/// Until its first checkpoint, a promoted server's WAL can keep the next one from being a standby.
#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_failover_that_needs_crash_recovery_starts_a_new_timeline() {
    require::postgres();
    let db = Database::start_in(
        &crate::support::directory("safety-timeline"),
        &[("QUORATE_POSTGRES_BIN", &require::newer_postgres())],
    );
    db.configure(&["wal_level = logical", "checkpoint_timeout = '1h'"]);
    db.query("select from pg_create_logical_replication_slot('changes', 'pgoutput')");
    // The changed pages delay the first checkpoint.
    db.query("create table rows as select generate_series(1, 150000)");
    for _ in 0..2 {
        wait_until("there is a standby writer", || crate::support::cluster::has_standby(&db.up));
        let before = db.query(TIMELINE);
        kill_primary(&db.up);
        wait_until("it has failed over", || {
            db.run(&["pg", "status"]).status.success() && db.query(TIMELINE) != before
        });
    }
    assert!(db.logs("postgres.log").contains("starting archive recovery"));
    assert_eq!(db.query("select count(*) from rows"), "150000");
    db.up.down();
}
