//! Mistakes in PostgreSQL's configuration files cause no outage.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::fs;
use std::path::PathBuf;

use serde_json::{Value, json};

use crate::support::cluster::{Up, has_standby};
use crate::support::postgres::{client, kill_primary, query, status};
use crate::support::{directory, fail, require, succeed, text, wait_until};

const SETTINGS: &str = "postgresql.conf";
const ALTERED: &str = "postgresql.auto.conf";
const RULES: &str = "pg_hba.conf";
const MAPS: &str = "pg_ident.conf";

/// A file, a line for it, and a word of the error.
const MISTAKES: [(&str, &str, &str); 21] = [
    (SETTINGS, "log_diconnections = on", "log_diconnections"),
    (RULES, "host all app 10.0.0.0/8 scram-sha256", "scram-sha256"),
    (MAPS, "staff alice", "pg_ident.conf"),
    (ALTERED, "shared_preload_libraries = 'pg_stat_statement'", "pg_stat_statement"),
    (SETTINGS, "work_mem = 'much'", "work_mem"),
    (SETTINGS, "work_mem = 4 MB", "syntax error"),
    (SETTINGS, "application_name = 'open", "syntax error"),
    (SETTINGS, "include 'absent.conf'", "absent.conf"),
    (SETTINGS, "include_dir 'conf.d'", "conf.d"),
    (SETTINGS, "timezone = 'Europe/Berlim'", "Berlim"),
    (ALTERED, "max_connections = 2", "max_connections"),
    (ALTERED, "shared_buffers = '7TB'", "shared_buffers"),
    (ALTERED, "wal_level = minimal", "wal_level"),
    (ALTERED, "ssl_ca_file = 'absent.crt'", "absent.crt"),
    (ALTERED, "ssl_ciphers = 'HIHG'", "cipher"),
    (ALTERED, "hba_file = '/absent.conf'", "absent.conf"),
    (RULES, "local all analyst cert", "hostssl"),
    (RULES, "host all all 10.0.0.0/88 md5", "10.0.0.0/88"),
    (RULES, "hots all all all md5", "hots"),
    (RULES, "host all @absent all md5", "absent"),
    (MAPS, "staff /^(.* postgres", "regular expression"),
];

fn start(name: &str) -> Up {
    require::postgres();
    Up::start_as(&directory(name), &["--postgres=0", "--readers-port=0"])
}

fn path(up: &Up, file: &str) -> PathBuf {
    PathBuf::from(query(&up.directory, "show data_directory")).join(file)
}

/// Puts `line` into a file, and returns what that had before.
fn edit(up: &Up, file: &str, line: &str) -> String {
    let path = path(up, file);
    let before = fs::read_to_string(&path).unwrap();
    let parts = if file == RULES { [line, &before] } else { [&before, line] };
    fs::write(path, parts.join("\n") + "\n").unwrap();
    before
}

fn report(up: &Up) -> Value {
    status(&up.directory)["configuration"].clone()
}

fn fail_over(up: &Up) {
    let started = || query(&up.directory, "select pg_postmaster_start_time()");
    let before = started();
    wait_until("a standby is ready", || has_standby(up));
    kill_primary(up);
    wait_until("the primary is another", || {
        let shown = status(&up.directory);
        shown["answers"] == true && started() != before
    });
}

fn each_is_refused_and_then_undone(name: &str, mistakes: &[(&str, &str, &str)]) {
    let up = start(name);
    let home = text(&up.directory);
    for (file, line, word) in mistakes {
        let before = edit(&up, file, line);
        query(&up.directory, "select pg_reload_conf()");
        let refusal = fail(&["pg", "switch", "--dir", home]);
        assert!(refusal.contains("is unchanged") && refusal.contains(word), "{line}: {refusal}");
        wait_until("the error is reported", || report(&up)["error"].to_string().contains(word));
        assert_eq!(up.status()["verdict"]["mood"], "warn", "{line}");

        fail_over(&up);
        assert!(report(&up)["fallback"]["cause"].to_string().contains(word), "{line}");
        assert_eq!(fs::read_to_string(path(&up, file)).unwrap(), before, "{line}");
        let rejected = path(&up, &format!("{file}.rejected"));
        assert!(fs::read_to_string(&rejected).unwrap().contains(line), "{line}");
        fs::remove_file(rejected).unwrap();
        wait_until("the cluster is healthy", || up.status()["verdict"]["mood"] == "good");
    }
    up.down();
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_mistake_in_any_file_is_refused_by_a_switchover_and_undone_by_a_failover() {
    each_is_refused_and_then_undone("pg-mistakes", &MISTAKES[..4]);
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn no_kind_of_mistake_causes_an_outage() {
    each_is_refused_and_then_undone("pg-all-mistakes", &MISTAKES[4..]);
}

/// Returns whether the rules let `role` log in at the endpoint with this `port`.
fn admits(up: &Up, port: u16, role: &str) -> bool {
    let mut psql = client(up, "psql");
    psql.env("PGPORT", port.to_string()).env("PGUSER", role).env("PGPASSWORD", "secret");
    let output = psql.args(["-XAtc", "select 1", "postgres"]).output().unwrap();
    let error = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success() || error.contains("pg_hba.conf rejects"), "{error}");
    output.status.success()
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn new_servers_get_the_rules_that_the_primary_has_loaded() {
    let up = start("pg-loaded-rules");
    let home = &up.directory;
    query(home, "create role former login password 'secret'");
    query(home, "create role current login password 'secret'");
    let [writes, reads] = [up.file().postgres, up.file().read_only].map(|at| at.unwrap().port());
    let rules = path(&up, RULES);
    let loose = fs::read_to_string(&rules).unwrap();
    let settings = edit(&up, SETTINGS, "log_statement = ddl");
    fs::write(
        &rules,
        format!("{loose}\n").replacen(
            "\nhost    all",
            "\nhost all former all reject\nhost    all",
            1,
        ),
    )
    .unwrap();
    query(home, "select pg_reload_conf()");
    wait_until("the rules are loaded", || !admits(&up, writes, "former"));
    fs::write(path(&up, SETTINGS), settings + "\nlog_statement = dll").unwrap();
    // Neither of these versions is in effect.
    fs::write(&rules, &loose).unwrap();
    query(home, "table pg_hba_file_rules");
    edit(&up, RULES, "host all all all scram-sha256");
    query(home, "select pg_reload_conf()");

    succeed(&["pg", "reader", "add", "--dir", text(home)]);
    let on_replica = ["pg", "psql", "--on", "reader1", "--dir", text(home), "-Atc"];
    assert_eq!(succeed(&[&on_replica[..], &["show log_statement"]].concat()).stdout, b"ddl\n");
    assert_eq!(["former", "current"].map(|role| admits(&up, reads, role)), [false, true]);
    fail_over(&up);
    assert_eq!(["former", "current"].map(|role| admits(&up, writes, role)), [false, true]);
    up.down();
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_setting_that_only_the_database_rules_out_is_undone() {
    let up = start("pg-slot-setting");
    let home = &up.directory;
    query(home, "alter system set wal_level = logical");
    wait_until("a restart is pending", || report(&up)["pending_restart"] == json!(["wal_level"]));
    succeed(&["pg", "switch", "--dir", text(home)]);
    assert_eq!(report(&up)["pending_restart"], json!([]));
    query(home, "select pg_create_logical_replication_slot('slot', 'test_decoding')");
    query(home, "alter system set work_mem = '7MB'");
    query(home, "select pg_reload_conf()");
    query(home, "alter system reset wal_level");
    query(home, "alter system set max_connections = 222");
    // PostgreSQL 17 and later quote both words.
    let printed = fail(&["pg", "switch", "--dir", text(home)]).replace('"', "");
    assert!(printed.contains("wal_level < logical"), "{printed}");
    assert_eq!(query(home, "show wal_level"), "logical");
    assert_eq!(query(home, "show work_mem"), "7MB", "this was in effect");
    assert_eq!(query(home, "show max_connections"), "222", "this is no cause");
    query(home, "alter system set work_mem = '5MB'");
    wait_until("the next change ends the warning", || report(&up)["fallback"].is_null());
    up.down();
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_fallback_keeps_the_settings_that_were_reloaded_beside_a_mistake() {
    let up = start("pg-reloaded-settings");
    let home = &up.directory;
    let reload = |changes: &[&str], pending: Value| {
        changes.iter().for_each(|own| _ = query(home, &format!("alter system set {own}")));
        query(home, "select pg_reload_conf()");
        wait_until("it is checked", || report(&up)["pending_restart"] == pending);
    };
    edit(&up, SETTINGS, "statement_timeout = 9min");
    reload(
        &["ssl_ca_file = absent", "shared_preload_libraries = absent"],
        json!(["shared_preload_libraries"]),
    );
    let file = path(&up, SETTINGS);
    fs::write(&file, fs::read_to_string(&file).unwrap().replace("= 9min", "= 9mins")).unwrap();
    let pending = json!(["max_files_per_process", "shared_preload_libraries"]);
    reload(&["work_mem = '7MB'", "max_files_per_process = 900"], pending);
    let values = "select current_setting('work_mem'), current_setting('statement_timeout')";
    assert_eq!(query(home, values), "7MB|9min");
    fail_over(&up);
    let undone = ["shared_preload_libraries", "ssl_ca_file", "statement_timeout"];
    assert_eq!(report(&up)["fallback"]["settings"], json!(undone));
    assert_eq!(query(home, "show max_files_per_process"), "900");
    assert_eq!(query(home, values), "7MB|9min");
    up.down();
}
