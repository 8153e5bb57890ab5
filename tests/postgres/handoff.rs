//! Clients whose sockets a server has taken over, and the library that does so.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::Command;

use quorate_postgres::Programs;
use serde_json::Value;

use crate::support::cluster::{Up, has_standby};
use crate::support::postgres::{Psql, active_writer, client, query, reserved_ports, status};
use crate::support::{
    PROGRAM, Process, directory, free_ports, require, run, signal, succeed, text, wait_until,
};

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_frozen_writer_loses_its_sessions_and_takes_no_new_client() {
    require::postgres();
    let up = Up::start_as(&directory("handoff-frozen"), &["--postgres=0", "--readers-port=0"]);
    let home = up.directory.clone();
    query(&home, "create table rows as select 7 id");
    wait_until("there is a standby", || has_standby(&up));
    let mut session = Psql::spawn(client(&up, "psql"));
    assert_eq!(session.query("select inet_client_addr() from rows").unwrap(), "127.0.0.1");

    let name = active_writer(&home).unwrap();
    let writer = up.file().writers().find(|writer| writer.name == name).unwrap().pid;
    signal("-STOP", writer);
    let insert = "insert into rows values (8) returning id";
    let waiting = client(&up, "psql").args(["-qAtXc", insert]).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&waiting.stdout), "8\n", "{waiting:?}");
    wait_until("the old session has ended", || session.query("select 1").is_none());
    signal("-CONT", writer);
    up.down();
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn the_servers_programs_do_not_get_the_library() {
    require::postgres();
    let up = Up::start_as(&directory("handoff-children"), &["--postgres=0", "--readers-port=0"]);
    let home = up.directory.clone();
    // The variable, the library in the program and in its parent, and inherited descriptors.
    let report = "echo ${LD_PRELOAD-none} $(grep -hc quorate-preload /proc/$$/maps \
        /proc/$PPID/maps | sed s/[1-9].*/loaded/) $(ls -l /proc/$$/fd \
        | grep -c -e socket -e memfd)";
    query(&home, "alter system set archive_mode = on");
    query(&home, &format!("alter system set archive_command = '{report} >archived'"));
    succeed(&["pg", "switch", "--dir", text(&home)]);
    let mut session = Psql::spawn(client(&up, "psql"));
    session.query("create table rows (); select pg_switch_wal()").unwrap();
    wait_until("a file is archived", || {
        query(&home, "select archived_count > 0 from pg_stat_archiver") == "t"
    });
    assert_eq!(query(&home, "select pg_read_file('archived')"), "none 0 loaded 0");
    let copy = format!("copy (select) to program 'cat; {report} >copied'");
    let copied = session.query(&format!("{copy}; select rtrim(pg_read_file('copied'), e'\\n')"));
    assert_eq!(copied.unwrap(), "none 0 loaded 0");
    drop(session);
    up.down();
}

/// Fills `bin` with PostgreSQL's programs. Its `postgres` first runs the script `blocked`, if any.
fn wrap_programs(bin: &Path) {
    let postgres = Programs::find().unwrap().client("postgres").get_program().to_owned();
    let real = Path::new(&postgres).parent().unwrap();
    for name in ["initdb", "psql", "pg_controldata"] {
        symlink(real.join(name), bin.join(name)).unwrap();
    }
    let script = format!(
        "#!/bin/sh\n[ ! -e {0}/blocked ] || . {0}/blocked\nexec {1} \"$@\"\n",
        text(bin),
        postgres.display()
    );
    fs::write(bin.join("postgres"), script).unwrap();
    for path in [bin, &bin.join("postgres")] {
        fs::set_permissions(path, PermissionsExt::from_mode(0o755)).unwrap();
    }
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_server_that_cannot_load_the_library_does_not_start() {
    require::postgres();
    let bin = tempfile::tempdir().unwrap();
    wrap_programs(bin.path());
    let blocked = bin.path().join("blocked");
    fs::write(&blocked, "export LD_PRELOAD=/missing.so").unwrap();
    let home = directory("handoff-blocked");
    let quorate = |arguments: &[&str]| {
        let mut command = Command::new(PROGRAM);
        command.args(arguments).args(["--json", "--dir", text(&home)]);
        command.env("QUORATE_POSTGRES_BIN", bin.path());
        command
    };
    let is_explained =
        |text: &str| text.contains("Quorate's library") && text.contains("missing.so");
    let preflight = quorate(&["preflight"]).output().unwrap();
    assert!(is_explained(&String::from_utf8_lossy(&preflight.stdout)), "{preflight:?}");
    assert_eq!(preflight.status.code(), Some(1));

    fs::write(&blocked, "unset LD_PRELOAD").unwrap();
    let preflight = quorate(&["preflight"]).output().unwrap();
    assert!(String::from_utf8_lossy(&preflight.stdout).contains("postgres: it ignores LD_PRELOAD"));

    fs::write(&blocked, "export LD_PRELOAD=/missing.so").unwrap();
    let up = Up::spawn(&home, quorate(&["up", "--postgres=0", "--readers-port=0"]));
    wait_until("the status has the cause", || is_explained(&status(&home).to_string()));
    let mut waiting = Process(client(&up, "psql").args(["-c", "select"]).spawn().unwrap());
    assert_eq!(status(&home)["answers"], false);
    fs::remove_file(blocked).unwrap();
    assert!(waiting.0.wait().unwrap().success());
    up.down();
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn old_rules_are_migrated_once_and_shown_beforehand() {
    require::postgres();
    let home = directory("handoff-migration");
    let start = |options: &[&str]| {
        let mut command = Command::new("sh");
        command.args(["-c", "exec \"$@\" 2>\"$0\""]).arg(home.join("up.log"));
        command.args([PROGRAM, "up", "--json", "--dir", text(&home)]).args(reserved_ports());
        command.args(options);
        Up::spawn(&home, command)
    };
    let preview = || {
        let report = succeed(&["preflight", "--json", "--dir", text(&home)]).stdout;
        let report: Value = serde_json::from_slice(&report).unwrap();
        let checks = report["checks"].as_array().unwrap().iter();
        Vec::from_iter(checks.filter(|check| check["check"] == "pg_hba").cloned())
    };
    let is_admitted = |up: &Up, user: &str, password: &str| {
        let mut psql = client(up, "psql");
        psql.env("PGPASSWORD", password).args(["-wc", "select", "postgres", user]);
        psql.output().unwrap().status.success()
    };
    let replace_rules = |rules: &str| {
        let rules =
            format!("local all quorate peer map=quorate\nlocal all all scram-sha-256\n{rules}");
        fs::write(query(&home, "show hba_file"), rules).unwrap();
    };
    let up = start(&[]);
    query(&home, "create role app login password 'pw'; create role banned login password 'pw'");
    assert_eq!(preview()[0]["result"], "ok");
    // This is the volume as an earlier release has left it.
    query(&home, "copy (select) to program 'cat; rm ../host-rules-apply'");
    replace_rules("host all banned all reject\nhost all app 127.0.0.1/32 trust\n");
    query(&home, "alter system set ssl_crl_file = 'gone.crl'");
    query(&home, "select pg_reload_conf()");
    let preflight = || run(&["preflight", "--dir", text(&home)]).status.success();
    wait_until("the missing file is found", || !preflight());
    query(&home, "alter system reset ssl_crl_file");
    query(&home, "select pg_reload_conf()");
    wait_until("it is no longer needed", preflight);
    let announced = preview();
    assert_eq!(announced.len(), 3, "{announced:?}");
    up.down();
    assert_eq!(preview()[0]["result"], "skipped");

    // The line has not applied to a direct port that is new.
    let up = start(&[&format!("--direct={}", free_ports(2))]);
    assert!(is_admitted(&up, "app", "pw") && !is_admitted(&up, "app", "wrong"));
    assert!(!is_admitted(&up, "banned", "pw"));
    assert!(client(&up, "psql").args(["-c", "select"]).output().unwrap().status.success());
    let log = || fs::read_to_string(home.join("up.log")).unwrap();
    wait_until("the changes are printed", || log().matches("pg_hba.conf migrated").count() == 3);
    for finding in announced {
        let change = finding["cause"].as_str().unwrap().split_once(": ").unwrap().1;
        assert!(log().contains(change), "{change}: {}", log());
    }

    // From now on, such a line is meant. It does not admit Quorate's role, in whichever file.
    let rules = "host all app,quorate 127.0.0.1/32 trust\n";
    replace_rules(rules);
    let elsewhere = tempfile::tempdir().unwrap();
    let path = elsewhere.path().join("own.conf");
    fs::write(&path, format!("local all all scram-sha-256\n{rules}")).unwrap();
    for path in [elsewhere.path(), &path] {
        quorate_postgres::chown(path, Programs::find().unwrap().owner()).unwrap();
    }
    query(&home, &format!("alter system set hba_file = '{}'", text(&path)));
    up.down();
    let up = start(&[]);
    assert!(!is_admitted(&up, "quorate", "wrong"));
    assert!(is_admitted(&up, "app", "wrong") && !is_admitted(&up, "banned", "pw"));
    up.down();
}
