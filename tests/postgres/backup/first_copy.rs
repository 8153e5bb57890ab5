//! A backup that is turned on for a database that already has data, and off again.

use std::fs;

use quorate_backup::layer::Layer;
use quorate_backup::repository::Repository;
use quorate_backup::settings::{BackupSettings, Location};

use super::{CHECKSUM, Database};
use crate::support::{directory, fail, require, text};

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_first_copy_is_resumed_and_the_time_without_a_backup_is_a_gap() {
    require::postgres();
    let (path, database) = (directory("backup-first-repository"), Database::start("first", &[]));
    database.fill(20_000);
    let database = database.restart(&["--backup", text(&path)]);
    database.wait_until_archived();
    database.query("update rows set words = 'changed after the first slice' where n % 50 = 0");
    let home = database.home.clone();
    database.up.down();

    // This is what a writer leaves that is killed in its second slice.
    let repository =
        Repository::open(&BackupSettings::new(Location::Directory(path.clone()))).unwrap();
    let layers = || repository.catalog().unwrap().layers().to_vec();
    let uploaded = layers();
    assert!(uploaded[..2].iter().all(Layer::is_slice), "{uploaded:?}");
    repository.delete(&uploaded[1..]).unwrap();
    fs::remove_file(path.join("heartbeat.json")).unwrap();

    let database = Database::start_in(&home, &[]);
    let expected = database.query(CHECKSUM);
    database.wait_until_archived();
    let bases: Vec<Layer> = layers().into_iter().filter(Layer::is_base).collect();
    assert_eq!(bases, uploaded[..1]);

    // A backtrack must not hide that the backup was off.
    let database = database.restart(&["--backup=off"]);
    database.query("create table unarchived as select pg_sleep(2)::text");
    let time = database.quiet_time();
    database.query("drop table unarchived");
    database.backtrack(&["--to", &time]);
    let database = database.restart(&["--backup", text(&path)]);
    database.wait_until_archived();
    database.up.down();
    let printed = fail(&["backup", "verify", "--from", text(&path), "--to", &time]);
    assert!(printed.contains("is in a gap"), "{printed}");

    let restored =
        Database::copy("first-restored", &["backup", "restore", "--from", text(&path)], &[]);
    assert_eq!(restored.query(CHECKSUM), expected);
    restored.up.down();
}
