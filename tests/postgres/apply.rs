//! `quorate apply` on a local cluster.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::fs;

use serde_json::{Value, json};

use crate::support::cluster::{Up, has_standby};
use crate::support::postgres::{Psql, client, kill_primary, preload_and_remove, query, status};
use crate::support::{directory, fail, require, succeed, text, wait_until};

const RULES: &str = "\u{feff}host all former all reject\r\nhost all all all scram-sha-256\r\n\
    local all all scram-sha-256";

fn declare(up: &Up, settings: &str) {
    fs::write(up.directory.join("database.toml"), format!("[postgresql]\n{settings}")).unwrap();
}

fn apply(up: &Up, flags: &[&str]) -> Value {
    let printed = succeed(&[&["apply", "--json", "--dir", text(&up.directory)], flags].concat());
    serde_json::from_slice(&printed.stdout).unwrap()
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn settings_and_rules_are_checked_applied_and_rolled_back() {
    require::postgres();
    let up = Up::start_as(&directory("pg-apply"), &["--postgres=0", "--readers-port=0"]);
    let home = &up.directory;
    let started = || query(home, "select pg_postmaster_start_time()");
    let refusal = || fail(&["apply", "--dir", text(home)]);
    succeed(&["pg", "reader", "add", "--dir", text(home)]);
    assert_eq!(apply(&up, &[])["changes"], json!([]));

    let first = started();
    query(home, "alter system set work_mem = '5MB'");
    declare(&up, "work_mem = '6MB'");
    fs::write(home.join("pg_hba.conf"), "").unwrap();
    assert!(refusal().contains("has no rule"));
    fs::write(home.join("pg_hba.conf"), RULES).unwrap();
    let planned = apply(&up, &["--dry-run"]);
    let change = json!({"name": "work_mem", "from": "5MB", "to": "6MB", "action": "reload"});
    assert_eq!(planned["changes"][0], change);
    assert_eq!(query(home, "show work_mem"), "4MB");
    assert_eq!(apply(&up, &[])["changes"], planned["changes"]);
    let on_replica = |sql| Psql::connect_as(home, &["--on", "reader1"]).query(sql).unwrap();
    let rejected = "select count(*) from pg_hba_file_rules where user_name = '{former}'";
    assert_eq!(on_replica(rejected), "1");
    assert_eq!((query(home, rejected), started()), ("1".into(), first.clone()));
    assert_eq!(query(home, "show work_mem"), "6MB");
    let operations = status(home)["overview"]["operations"].to_string();
    assert!(operations.contains("apply_dry_run"), "{operations}");
    assert_eq!(apply(&up, &[])["changes"], json!([]));

    for (settings, cause) in [
        ("work_men = '7MB'", "work_men"),
        ("work_mem = '7MB'\nshared_preload_libraries = ['absent']", "absent"),
        ("work_mem = '7MB'\nsession_preload_libraries = 'absent'", "rolled back"),
        ("local_preload_libraries = '$libdir/auto_explain'", "rolled back"),
        ("default_table_access_method = 'heep'", "heep"),
        ("client_encoding = 'MULE_INTERNAL'", "MULE_INTERNAL"),
        ("synchronous_standby_names = 'ANY 1 (reeder1)'", "commits would wait"),
        ("shared_preload_libraries = 'auto_explain'\nauto_explain.log_min = 1", "log_min"),
        ("shared_preload_libraries = 'auto_explain'\nauto_explain.sample_rate = 5", "sample_rate"),
        ("fsync = false", "Quorate decides"),
        ("[compute]\nsize = '1cpu,1GB'", "only when it starts"),
    ] {
        declare(&up, settings);
        let printed = refusal();
        assert!(printed.contains(cause), "{printed}");
        wait_until("nothing has changed", || status(home)["answers"] == true);
        assert_eq!((query(home, "show work_mem"), started()), ("6MB".into(), first.clone()));
    }

    // A reload would reject the previous file, and keep the new rules.
    query(home, "copy (select 'hots all') to program 'cat >>pg_hba.conf'");
    fs::write(home.join("pg_hba.conf"), RULES.replace("former", "other")).unwrap();
    declare(&up, "session_preload_libraries = 'absent'");
    assert!(refusal().contains("rolled back"));
    let errors = "select count(error) from pg_hba_file_rules";
    assert_eq!([rejected, errors].map(|sql| query(home, sql)), ["1", "0"]);

    declare(&up, "max_connections = 150");
    assert!(apply(&up, &[])["downtime_seconds"].is_number());
    assert_eq!(on_replica("show max_connections"), "150");
    let order = format!("select pg_postmaster_start_time() < '{}'", started());
    assert_eq!(on_replica(&order), "t");
    assert_eq!(query(home, "show max_connections"), "150");
    assert_eq!(query(home, "show work_mem"), "4MB");
    up.down();
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_configuration_is_repaired_while_no_primary_runs() {
    require::postgres();
    let up = Up::start_as(&directory("pg-apply-down"), &["--postgres=0", "--readers-port=0"]);
    preload_and_remove(&up.directory, "gone");
    wait_until("a standby is ready", || has_standby(&up));
    kill_primary(&up);
    wait_until("the start has failed", || status(&up.directory)["problems"] != json!({}));
    declare(&up, "shared_preload_libraries = []");
    apply(&up, &[]);
    assert_eq!(query(&up.directory, "show shared_preload_libraries"), "");
    up.down();
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn an_address_is_denied_while_it_takes_all_connections() {
    require::postgres();
    let up = Up::start_as(&directory("pg-apply-full"), &["--postgres=0", "--readers-port=0"]);
    let home = &up.directory;
    query(home, "select 1");
    declare(&up, "max_connections = 12");
    apply(&up, &[]);
    let mut sessions = Vec::new();
    wait_until("the server is full", || {
        let mut session = Psql::connect(home);
        sessions.extend(session.query("select 1").map(|_| session));
        sessions.len() == 12
    });
    let file = home.join("database.toml");
    fs::write(&file, "deny = ['127.0.0.1']\n[postgresql]\nmax_connections = 12").unwrap();
    apply(&up, &[]);
    let refusal = client(&up, "psql").args(["-c", "select 1"]).output().unwrap().stderr;
    assert!(String::from_utf8(refusal).unwrap().contains("`allow` and `deny`"));
    drop(sessions);
    up.down();
}
