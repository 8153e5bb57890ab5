//! Neither the caller's environment nor the user's settings steer Quorate's own tools.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use super::{Database, Other, Shared, stderr};
use crate::support::postgres::query_replica;
use crate::support::{PROGRAM, directory, require, text, wait_until};

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn pgservice_redirects_nothing() {
    require::postgres();
    let (other, shared) = (Other::start(), Shared::new());
    let services = shared.0.join("services");
    let sockets = other.server.sockets();
    fs::write(&services, format!("[other]\nhost={}\nport=5432\nuser=postgres\n", text(&sockets)))
        .unwrap();
    let variables = [("PGSERVICEFILE", text(&services)), ("PGSERVICE", "other")];
    let chosen = [("KEPT", "yes"), ("DROPPED", "no"), ("QUORATE_POSTGRES_ENV", "KEPT")];
    let db = Database::start_in(&directory("safety-service"), &[&variables[..], &chosen].concat());
    let commands: [&[&str]; 2] = [&["password"], &["psql", "-c", "create table here ()"]];
    for arguments in commands {
        let mut command = Command::new(PROGRAM);
        command.envs(variables).args(["pg", arguments[0], "--dir", text(&db.home)]);
        let output = command.args(&arguments[1..]).output().unwrap();
        assert!(output.status.success(), "{}", stderr(&output));
    }
    assert_eq!(other.query("select count(rolpassword), to_regclass('here') from pg_authid"), "0|");
    assert_eq!(db.query("select to_regclass('here')"), "here");
    let seen = "create temp table seen (line text); \
                copy seen from program 'echo $KEPT$DROPPED$PGSERVICE'; table seen";
    assert_eq!(db.query(seen), "yes");
    db.up.down();
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_password_reaches_no_log() {
    require::postgres();
    let db = Database::start("password");
    db.configure(&["log_statement = 'all'", "log_min_duration_statement = 0"]);
    db.succeed(&["pg", "password"]);
    let password = fs::read_to_string(db.home.join("postgres.password")).unwrap();
    let log = db.logs("postgres.log");
    assert!(!log.contains(&password) && !log.contains("SCRAM-SHA-256$"), "{log}");
    let mode = fs::metadata(db.home.join("writer/postgres.log")).unwrap().permissions().mode();
    assert_eq!(mode & 0o077, 0);
    db.query("alter system set primary_conninfo = 'password=hunter2'");
    db.query("alter system set max_connections = 1");
    let error = stderr(&db.run(&["pg", "switch"]));
    assert!(error.contains("max_connections"), "{error}");
    db.succeed(&["pg", "reset", "max_connections"]);
    db.query("alter system set ssl_ca_file = 'gone.crt'");
    let error = stderr(&db.run(&["pg", "switch"]));
    assert!(error.contains("gone.crt") && !error.contains("hunter2"), "{error}");
    assert!(!db.logs("messages.txt").contains("hunter2"));
    db.up.down();
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn the_users_timeouts_do_not_apply_to_internal_sessions() {
    require::postgres();
    let db = Database::start("timeouts");
    let timeouts = "select name from pg_settings where name like '%timeout' and context = 'user' \
                    and name not like 'tcp%' and name not like 'wal%'";
    for name in db.query(timeouts).lines() {
        db.query(&format!("alter role quorate set {name} = 1"));
    }
    db.succeed(&["pg", "reader", "add"]);
    db.succeed(&["pg", "switch"]);
    db.succeed(&["pg", "status"]);
    wait_until("the replica streams", || {
        crate::support::postgres::status(&db.home)["readers"]["servers"][0]["is_following"] == true
    });
    db.up.down();
}

/// The health probe has to fail as clients do, and the commands that repair it must not.
#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_missing_session_library_is_reported_and_can_be_reset() {
    require::postgres();
    let db = Database::start("library");
    db.configure(&["session_preload_libraries = 'missing'"]);
    assert_eq!(db.run(&["pg", "status"]).status.code(), Some(1));
    db.succeed(&["pg", "reset", "session_preload_libraries"]);
    db.succeed(&["pg", "switch"]);
    db.succeed(&["pg", "status"]);
    db.up.down();
}

#[test]
#[ignore = "long: needs PostgreSQL 15 and 18, FUSE and root"]
fn a_replica_starts_after_a_newer_postgres_is_installed() {
    require::postgres();
    require::root();
    let newer = require::newer_postgres();
    let home = directory("safety-version");
    let quorate = |program: &str| {
        let mut command = Command::new(program);
        command.env_remove("QUORATE_POSTGRES_BIN");
        command
    };
    let db = Database::start_by(quorate(PROGRAM), &home);
    let (version, bin) = (db.query("show server_version"), db.program(""));
    db.up.down();
    // In a mount namespace, Debian's directory of versions gets one more.
    let (own, versions) = (bin.parent().unwrap(), Shared::new());
    let install = r#"mkdir "$1/${2##*/}" && mount --bind "$2" "$1/${2##*/}" && ln -s "$3" "$1/99" &&
        mount --rbind "$1" "${2%/*}" && umount "$1/${2##*/}" && shift 3 && exec "$@""#;
    let mut command = quorate("unshare");
    command.args(["--mount", "sh", "-c", install, "sh"]);
    command.args([&versions.0, own, Path::new(&newer).parent().unwrap()]).arg(PROGRAM);
    let db = Database::start_by(command, &home);
    db.succeed(&["pg", "reader", "add"]);
    let shown = "select current_setting('server_version'), pg_is_in_recovery()";
    assert_eq!(query_replica(&home, shown), format!("{version}|t"));
    db.up.down();
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_new_database_has_the_chosen_locale_and_a_usable_home() {
    require::postgres();
    let home = directory("safety-locale");
    let mut wrong = Command::new(PROGRAM);
    wrong.env("QUORATE_POSTGRES_LOCALE", "xx_XX").args(["up", "--postgres=0", "--leashed"]);
    let refused = wrong.args(["--dir", text(&home)]).output().unwrap();
    assert!(stderr(&refused).contains("QUORATE_POSTGRES_LOCALE=xx_XX"), "{refused:?}");
    let private = Shared::new();
    fs::set_permissions(&private.0, fs::Permissions::from_mode(0o700)).unwrap();
    let variables = [
        ("QUORATE_POSTGRES_LOCALE", "C"),
        ("QUORATE_POSTGRES_ENCODING", "LATIN1"),
        ("QUORATE_POSTGRES_ICU_LOCALE", "de"),
        ("HOME", text(&private.0)),
    ];
    let db = Database::start_in(&home, &variables);
    assert_eq!(db.query("select getdatabaseencoding(), 'a' < 'B'"), "LATIN1|t");
    db.query("copy (select) to program 'cat; cd'");
    db.up.down();
}
