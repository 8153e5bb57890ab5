//! `quorate pg queries`, and what the status says about sessions, slots and failovers.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::fs;
use std::process::Command;

use serde_json::{Value, json};

use crate::support::cluster::{Up, has_standby};
use crate::support::http::get;
use crate::support::machines::output_of;
use crate::support::postgres::{Psql, client, kill_primary, query, restore_point, status};
use crate::support::{Process, directory, require, succeed, text, wait_until};

fn start(name: &str) -> Up {
    require::postgres();
    let up = Up::start_as(&directory(name), &["--postgres=0", "--readers-port=0"]);
    query(&up.directory, "select 1");
    up
}

fn pg(up: &Up, arguments: &[&str]) -> String {
    let printed = succeed(&[&["pg"], arguments, &["--dir", text(&up.directory)]].concat());
    String::from_utf8(printed.stdout).unwrap()
}

#[test]
#[ignore = "system: needs PostgreSQL, FUSE and curl"]
fn the_statements_of_every_server_are_listed_and_their_text_needs_credentials() {
    let up = start("pg-statements");
    let home = &up.directory;
    query(home, "alter system set shared_preload_libraries = 'pg_stat_statements'");
    pg(&up, &["switch"]);
    pg(&up, &["reader", "add"]);
    assert!(pg(&up, &["queries"]).contains("CREATE EXTENSION"));
    query(home, "create extension pg_stat_statements; create table locked as select 1 id");
    query(home, "create database other template template0 encoding latin1 locale 'C'");
    query(home, "select pg_sleep(1)");

    let mut holder = Psql::connect(home);
    let pid = holder.query("begin; update locked set id = 2; select pg_backend_pid()").unwrap();
    let start_client = |options: &[&str], sql: &str| {
        let url = pg(&up, &[&["url", "uri"], options].concat());
        Process(client(&up, "psql").args([url.trim(), "-c", sql]).spawn().unwrap())
    };
    let _waiter = start_client(&[], "update locked set id = 4711");
    let latin = "select pg_sleep(300), 'caf\u{e9} \u{1b}[2J'";
    let _reader = start_client(&["--read-only", "--database=other"], latin);
    let list = || serde_json::from_str::<Value>(&pg(&up, &["queries", "--json"])).unwrap();
    wait_until("all three are listed", || {
        let servers = &list()["servers"];
        servers[0]["running"][1]["blocked_by"] == json!([pid.parse::<u32>().unwrap()])
            && servers[1]["running"][0]["database"] == "other"
    });
    assert!(list()["servers"][0]["costliest"].to_string().contains("select pg_sleep($1)"));
    let table = pg(&up, &["queries"]);
    assert!(table.contains(&format!("blocked by {pid}")) && table.contains("id = 4711"), "{table}");
    assert!(table.contains("pg_sleep(300)") && !table.contains('\u{1b}'), "{table}");

    let mut idle = Psql::connect(home);
    idle.query("select pg_advisory_lock(7)").unwrap();
    let _second_waiter = start_client(&[], "select pg_advisory_xact_lock(7)");
    wait_until("an idle blocker is listed", || list().to_string().contains("pg_advisory_lock(7)"));
    succeed(&["pg", "psql", "--dir", text(home), "--on", "primary", "-c", "create table new ()"]);

    let (code, public) = get(&up.page(), "/queries.json");
    assert!(code == 200 && public.contains("blocked_by") && !public.contains("select"), "{public}");
    assert_eq!(get(&up.page(), "/queries.json?text").0, 401);
    let token = fs::read_to_string(home.join("status.token")).unwrap();
    let url = format!("{}/queries.json?text", up.page().trim_end_matches('/'));
    let mut curl = Command::new(require::program("curl"));
    curl.args(["-s", "--noproxy", "*", "-u", &format!(":{}", token.trim()), &url]);
    assert!(output_of(&mut curl).contains("id = 4711"));
    let metrics = get(&up.page(), "/metrics").1;
    assert!(metrics.contains("blocked_connections{server=\"primary\"} 2\n"), "{metrics}");
    assert!(metrics.contains("postgres_connections{server=\"reader1\"} 1\n"), "{metrics}");
    up.down();
}

#[test]
#[ignore = "system: needs PostgreSQL, FUSE and openssl"]
fn the_status_tells_what_has_failed_over_and_what_is_about_to_break() {
    let up = start("pg-hazards");
    let home = &up.directory;
    let overview = || status(home)["overview"].clone();
    let warns_until = |part: &str, remedy: &dyn Fn()| {
        wait_until(part, || overview()["reason"].as_str().unwrap().contains(part));
        assert_eq!(overview()["health"], "degraded");
        remedy();
        wait_until("it is healthy", || overview()["health"] == "healthy");
    };
    let release = query(home, "select split_part(version(), ' ', 2)");
    assert_eq!(overview()["server_versions"], json!({"primary": release}));

    query(home, "create role app login password 'first'; create role former login");
    query(home, "create role admin login superuser");
    let point = restore_point(home, "select pg_logical_emit_message(true, '', '')");
    query(home, "alter role app password 'second'; drop role former");
    query(home, "alter role admin connection limit 0");
    query(home, "alter system set work_mem = '7MB'");
    query(home, "copy (select 'host all gone all reject') to program 'cat >>pg_hba.conf'");
    fs::write(home.join("postgres.password"), "rotated").unwrap();
    pg(&up, &["password"]);
    pg(&up, &["switch"]);
    wait_until("there is a standby", || has_standby(&up));
    let result: Value = pg(&up, &["backtrack", "--json", "--to", &point]).parse().unwrap();
    let changes = [
        "These roles can log in again: \"former\".",
        "These roles have an earlier password again: \"app\".",
        "These roles have their earlier attributes or memberships again: \"admin\".",
        "These settings have their earlier values again: work_mem.",
        "pg_hba.conf has its earlier rules again.",
    ];
    assert_eq!(result["access"], json!(changes));
    assert_eq!(output_of(client(&up, "psql").args(["-Atc", "select 1"])), "1");

    wait_until("there is a standby", || has_standby(&up));
    kill_primary(&up);
    query(home, "alter system set max_wal_size = '64MB'");
    wait_until("the failover is listed", || overview()["failovers"] != json!([]));
    let failovers = overview()["failovers"].clone();
    assert_eq!(failovers.as_array().unwrap().len(), 1, "{failovers}");
    assert_eq!(failovers[0]["writer"], status(home)["server"]);
    let sample =
        format!("failover_time_seconds {}\n", failovers[0]["time_ms"].as_i64().unwrap() / 1000);
    wait_until("it is a metric", || get(&up.page(), "/metrics").1.contains(&sample));

    query(home, "select pg_reload_conf(), pg_create_physical_replication_slot('idle', true)");
    query(
        home,
        "select count(pg_logical_emit_message(false, '', repeat('x', 1000000))) \
         from generate_series(1, 70)",
    );
    query(home, "checkpoint");
    warns_until("has no consumer", &|| _ = query(home, "select pg_drop_replication_slot('idle')"));

    let run = |sql| output_of(client(&up, "psql").args(["-c", sql]));
    run("alter role quorate nologin");
    warns_until("own sessions are refused", &|| _ = run("alter role quorate login"));

    let path = home.join("certificates/postgres.pem");
    let issue = "req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -keyout - -days 3";
    fs::write(&path, output_of(Command::new("openssl").args(issue.split(' ')))).unwrap();
    warns_until("postgres.pem expires in", &|| fs::remove_file(&path).unwrap());
    up.down();
}
