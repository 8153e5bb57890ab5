//! Pausing an idle database, and resuming it for the next client.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use std::{fs, thread};

use quorate_postgres::pause::{Hold, PauseState};
use quorate_postgres::{ServerView, socket};
use quorate_spec::reports::Reports;

use crate::support::cluster::{Up, has_standby};
use crate::support::postgres::{
    Psql, active_writer, client, kill_primary, query, query_replica, status,
};
use crate::support::{
    check_throughout, directory, fail, http, random, require, succeed, text, unused_path,
    wait_long_until,
};

/// Several times the idle time.
const LONG: Duration = Duration::from_secs(3);

fn start(name: &str, options: &[&str]) -> Up {
    let common = ["--postgres=0", "--readers-port=0", "--pause-after=1s"];
    let up = Up::start_as(&directory(name), &[&common, options].concat());
    wait_long_until("the primary has started", || status(&up.directory)["answers"] == true);
    query(&up.directory, "create table rows (n int)");
    up
}

fn server(up: &Up) -> ServerView {
    Reports::ask(&up.file()).last_server().unwrap()
}

fn sockets(up: &Up) -> PathBuf {
    server(up).sockets
}

fn state(up: &Up) -> PauseState {
    server(up).report.pause.unwrap()
}

/// Counts the processes whose working directory is on one of the cluster's mounts.
fn servers(up: &Up) -> usize {
    let (mounts, processes) = (up.file().mounts(), fs::read_dir("/proc").unwrap().flatten());
    let directories = processes.filter_map(|it| fs::read_link(it.path().join("cwd")).ok());
    directories.filter(|it| it.starts_with(&mounts)).count()
}

fn wait_until_paused(up: &Up) -> PauseState {
    wait_long_until("no server runs", || {
        status(&up.directory)["pause"]["is_paused"] == true && servers(up) == 0
    });
    state(up)
}

fn stays_running(up: &Up) {
    let before = state(up);
    check_throughout(LONG, || {
        assert!(!before.is_paused && state(up) == before && servers(up) > 0);
    });
}

fn quorate(up: &Up, arguments: &[&str]) -> String {
    let output = succeed(&[arguments, &["--dir", text(&up.directory)]].concat());
    String::from_utf8(output.stdout).unwrap()
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn only_clients_keep_the_servers_running() {
    require::postgres();
    let up = start("pause-clients", &[]);
    let home = &up.directory;
    query(home, "create unlogged table kept as select 7");
    wait_until_paused(&up);
    quorate(&up, &["pg", "reader", "add"]);
    let paused = wait_until_paused(&up);

    let (code, health) = http::get(&up.page(), "/health");
    assert!(code == 200 && health.contains("paused"), "{health}");
    let (_, metrics) = http::get(&up.page(), "/metrics");
    assert!(metrics.contains("quorate_postgres_primary_state{state=\"paused\"} 1"), "{metrics}");
    assert_eq!(up.status()["verdict"]["mood"], "good");
    assert!(client(&up, "pg_isready").output().unwrap().status.success());
    quorate(&up, &["backup", "snapshot", "paused"]);
    assert!(quorate(&up, &["pg", "status"]).contains("reader1: paused"));
    assert_eq!((state(&up), servers(&up)), (paused, 0));

    let mut session = Psql::connect(home);
    assert_eq!(session.query("table kept").as_deref(), Some("7"));
    wait_long_until("the replica is back", || {
        query_replica(home, "select pg_is_in_recovery()") == "t"
    });
    stays_running(&up);
    let mut reader = Psql::connect_as(home, &["--read-only"]);
    assert_eq!(reader.query("select pg_is_in_recovery()").as_deref(), Some("t"));
    drop(session);
    stays_running(&up);
    assert_eq!(reader.query("select 1").as_deref(), Some("1"));
    drop(reader);
    wait_until_paused(&up);
    assert_eq!(query_replica(home, "select count(*) from rows"), "0");

    // Neither of these comes through an endpoint.
    let hold = Hold::acquire(&server(&up), &|| false).unwrap();
    let mut local = client(&up, "psql");
    local.env("PGHOST", sockets(&up)).arg("-qAtX");
    let mut local = Psql::spawn(local);
    local.query("select 1").unwrap();
    drop(hold);
    stays_running(&up);
    let subscribe = "create subscription idle connection 'host=/nonexistent' publication none \
        with (connect = false); alter subscription idle enable; select 1";
    local.query(subscribe).unwrap();
    drop(local);
    stays_running(&up);
    query(home, "alter subscription idle disable");
    wait_until_paused(&up);
    up.down();
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn operations_work_while_paused() {
    require::postgres();
    let up = start("pause-operations", &[]);
    let (home, count) = (&up.directory, || query(&up.directory, "select count(*) from rows"));
    let prepare = || {
        wait_long_until("there is a standby", || has_standby(&up));
        for name in ["writer", "standby"] {
            quorate_volume::backoff::reset(&home.join(name)).unwrap();
        }
        wait_until_paused(&up)
    };
    query(home, "insert into rows values (1)");
    let paused = prepare();
    quorate(&up, &["backup", "snapshot", "one"]);
    let copy = unused_path("pause-clone");
    let mut command = Command::new(crate::support::PROGRAM);
    command.args(["pg", "clone", "--json", "--port=0", "--readers-port=0", "--dir"]);
    command.arg(home).arg(&copy);
    let clone = Up::spawn(&copy, command);
    assert_eq!(query(&copy, "select count(*) from rows"), "1");
    clone.wait_until_copied();
    clone.down();
    assert_eq!(state(&up), paused);

    query(home, "insert into rows values (2)");
    prepare();
    kill_primary(&up);
    assert_eq!(count(), "2");
    prepare();
    let before = active_writer(home);
    quorate(&up, &["pg", "switch"]);
    assert_ne!(active_writer(home), before);
    prepare();
    quorate(&up, &["pg", "backtrack", "--snapshot", "one"]);
    assert_eq!(count(), "1");
    prepare();
    quorate(&up, &["pg", "password"]);
    prepare();
    let home = home.clone();
    up.down();
    let refused = fail(&["up", "--direct=6432", "--dir", text(&home)]);
    assert!(refused.contains("cannot be combined"), "{refused}");
    let up = Up::start_as(&home, &["--pause-after=off"]);
    assert_eq!(query(&home, "select count(*) from rows"), "1");
    assert!(status(&home)["pause"].is_null());
    up.down();
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn clients_that_arrive_at_random_lose_nothing() {
    arrive_at_random(8);
}

#[test]
#[ignore = "long: is slow, and needs PostgreSQL and FUSE"]
fn five_hundred_pauses_lose_nothing() {
    arrive_at_random(500);
}

/// Sends clients at random times until the database has paused `wanted` times.
fn arrive_at_random(wanted: u64) {
    require::postgres();
    let mut random = random();
    let up = start(&format!("pause-arrivals-{wanted}"), &[]);
    let (sockets, mut commits, mut during_shutdown) = (sockets(&up), 0, 0);
    let file = up.file();
    let is_paused = || Reports::ask(&file).last_server().unwrap().report.is_paused();
    while state(&up).pauses < wanted {
        // The shutdown begins shortly after the idle time. The first client ends the pause.
        let first = random.u64(950..1500);
        let arrive = |(delay, mut psql): (u64, Command)| {
            thread::sleep(Duration::from_millis(delay));
            let is_stopping = delay == first && is_paused() && socket(&sockets).exists();
            let output = psql.args(["-Xc", "insert into rows values (1)"]).output().unwrap();
            assert!(output.status.success(), "{output:?}");
            usize::from(is_stopping)
        };
        let delays = [first, first + random.u64(1..100), first + random.u64(1..300)];
        during_shutdown += thread::scope(|scope| {
            let clients = delays
                .map(|it| (it, client(&up, "psql")))
                .map(|it| scope.spawn(move || arrive(it)));
            clients.into_iter().map(|it| it.join().unwrap()).sum::<usize>()
        });
        commits += delays.len();
        // On a slow machine, every client may come before the pause.
        if random.u8(..8) == 0 {
            wait_long_until("it is paused", || state(&up).is_paused);
        }
    }
    assert_eq!(query(&up.directory, "select count(*) from rows"), commits.to_string());
    println!("{wanted} pauses, {commits} connections, {during_shutdown} during a shutdown");
    up.down();
}
