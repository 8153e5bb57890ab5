//! A read replica or a clone never acts on its original.

use std::fs;
use std::process::Command;

use super::{Database, Shared};
use crate::support::cluster::Up;
use crate::support::postgres::query_replica;
use crate::support::{PROGRAM, directory, require, signal, text, wait_until};

/// Starts a clone of `db` with these environment variables.
pub(super) fn clone(db: &Database, name: &str, variables: &[(&str, &str)]) -> Database {
    let home = directory(&format!("safety-{name}"));
    let mut command = Command::new(PROGRAM);
    command.envs(variables.iter().copied()).args(["pg", "clone", text(&home), "--json"]);
    command.args(["--port=0", "--readers-port=0", "--dir", text(&db.home)]);
    Database { up: Up::spawn(&home, command), home }
}

/// Settings that are there for the user's own standbys applied to replicas and to failovers.
#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn recovery_settings_run_nothing() {
    require::postgres();
    let (db, shared) = (Database::start("commands"), Shared::new());
    let path = text(&shared.0);
    db.configure(&[
        &format!("archive_cleanup_command = 'touch {path}/cleanup'"),
        &format!("recovery_end_command = 'touch {path}/end'"),
        &format!("external_pid_file = '{path}/pid'"),
        "recovery_min_apply_delay = '1h'",
    ]);
    signal("-KILL", db.writer());
    db.query("create table rows as select 1");
    let pid = fs::read(shared.0.join("pid")).unwrap();
    db.succeed(&["pg", "reader", "add"]);
    db.query("checkpoint");
    db.query("insert into rows values (2)");
    wait_until("the replica has the row", || {
        query_replica(&db.home, "select count(*) from rows") == "2"
    });
    assert_eq!(query_replica(&db.home, "checkpoint; select pg_is_in_recovery()"), "t");
    assert_eq!(shared.names(), ["pid"]);
    assert_eq!(fs::read(shared.0.join("pid")).unwrap(), pid);
    db.up.down();
}

/// A promoted replica would acknowledge commits that are discarded when it restarts.
#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_replica_has_its_own_port_and_cannot_be_promoted() {
    require::postgres();
    let db = Database::start("promote");
    db.succeed(&["pg", "reader", "add"]);
    assert_eq!(query_replica(&db.home, "select pg_promote()"), "");
    assert_eq!(query_replica(&db.home, "select pg_is_in_recovery()"), "t");
    let readers = crate::support::postgres::status(&db.home)["readers"]["address"].clone();
    assert_eq!(readers, format!("127.0.0.1:{}", query_replica(&db.home, "show port")));
    assert_eq!(db.query("show port"), db.port());
    db.up.down();
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_clone_cannot_drop_the_slots_of_its_original() {
    require::postgres();
    let db = Database::start("original");
    db.query(
        "create subscription own connection 'host=/nowhere' publication p with (connect = false)",
    );
    db.query("alter subscription own enable");
    let clone = clone(&db, "clone", &[]);
    assert_eq!(clone.query("show port"), clone.port());
    // With a slot, this would connect to the publisher.
    clone.query("drop subscription own");
    assert_eq!(db.query("select subenabled, subslotname from pg_subscription"), "t|own");
    clone.up.down();
    db.up.down();
}

#[test]
#[ignore = "long: needs PostgreSQL, pg_cron and FUSE"]
fn cron_jobs_of_a_clone_do_not_run_in_its_original() {
    require::postgres();
    // pg_cron finds the password in the server's home directory.
    let (home, user) = (directory("safety-cron"), Shared::new());
    let variables = [("HOME", text(&user.0))];
    let db = Database::start_in(&home, &variables);
    let available = db.query("select count(*) from pg_available_extensions where name = 'pg_cron'");
    assert_eq!(available, "1", "this test needs pg_cron");
    let password = fs::read_to_string(home.join("postgres.password")).unwrap();
    let file = user.0.join(".pgpass").display().to_string();
    db.query(&format!("copy (select '*:*:*:*:{password}') to program 'umask 077; cat > {file}'"));
    db.configure(&["shared_preload_libraries = pg_cron"]);
    db.query("create extension pg_cron; create table runs (port text)");
    let job = "insert into runs select current_setting(''port'')";
    db.query(&format!("select cron.schedule('@reboot', '{job}')"));
    db.succeed(&["pg", "switch"]);
    wait_until("the job runs in the original", || db.query("select count(*) from runs") != "0");
    wait_until("it is done", || {
        db.query("select bool_and(end_time is not null) from cron.job_run_details") == "t"
    });
    let before = db.query("select count(*) from runs");

    let clone = clone(&db, "cron-clone", &variables);
    // Versions that can keep jobs from running do so until the user says otherwise.
    let switch = "select count(*) from pg_settings where name = 'cron.launch_active_jobs'";
    if clone.query(switch) == "1" {
        clone.configure(&["cron.launch_active_jobs = on"]);
    }
    let in_clone = format!("select count(*) from runs where port = '{}'", clone.port());
    wait_until("the job runs in the clone", || clone.query(&in_clone) != "0");
    assert_eq!(db.query("select count(*) from runs"), before);
    clone.up.down();
    db.up.down();
}
