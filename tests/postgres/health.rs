//! `/health`, `/metrics` and `quorate status` while PostgreSQL fails in different ways.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_postgres::temporary;
use quorate_volume::config_file::{MountFile, WriterFile};
use serde_json::Value;

use crate::support::cluster::{Up, has_standby};
use crate::support::http::get;
use crate::support::postgres::{
    active_writer, kill_primary, preload_and_remove, query, query_replica, status,
};
use crate::support::{Process, directory, free_port, require, signal, succeed, text, wait_until};

const PRIMARY_UP: &str = "quorate_postgres_primary_up";

/// Scrapes `page`, and returns the value of one series.
fn metric(page: &str, series: &str) -> Option<f64> {
    let (_, metrics) = get(page, "/metrics");
    metrics.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
}

fn status_json(page: &str) -> Value {
    serde_json::from_str(&get(page, "/status.json").1).unwrap()
}

fn wait_healthy(page: &str) {
    wait_until("the primary is reported as up", || {
        metric(page, PRIMARY_UP) == Some(1.0) && get(page, "/health").0 == 200
    });
}

/// Waits until the primary is in `state` on a working volume, and checks that all routes report
/// the outage.
fn wait_outage(page: &str, state: &str) {
    let series = format!("quorate_postgres_primary_state{{state=\"{state}\"}}");
    wait_until(&format!("the primary is reported as {state}"), || {
        metric(page, &series) == Some(1.0)
            && metric(page, "quorate_writer_takes_writes") == Some(1.0)
    });
    assert_eq!(get(page, "/health").0, 503);
    assert_eq!(metric(page, PRIMARY_UP), Some(0.0));
    let status = status_json(page);
    assert_eq!(status["verdict"]["mood"], "bad", "{status}");
    assert_eq!(status["postgres"]["primary"]["up"], false, "{status}");
}

fn data_directory(up: &Up) -> PathBuf {
    up.file().files_of(&active_writer(&up.directory).unwrap()).join("data")
}

fn postmaster(data: &Path) -> Option<u32> {
    fs::read_to_string(data.join("postmaster.pid")).ok()?.lines().next()?.parse().ok()
}

/// Suspends a process until it is dropped, also if the test fails.
struct Suspended(u32);

impl Suspended {
    fn new(pid: Option<u32>) -> Self {
        signal("-STOP", pid);
        Self(pid.unwrap())
    }
}

impl Drop for Suspended {
    fn drop(&mut self) {
        let _ = Command::new("kill").args(["-CONT", &self.0.to_string()]).status();
    }
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn a_frozen_or_restarted_primary_is_reported_without_log_noise() {
    require::postgres();
    let up = Up::start_as(&directory("health-frozen"), &["--postgres"]);
    let (home, page) = (up.directory.clone(), up.page());
    for setting in ["log_statement = 'all'", "log_disconnections = on", "log_checkpoints = off"] {
        query(&home, &format!("alter system set {setting}"));
    }
    query(&home, "select pg_reload_conf()");
    let log_path = home.join(active_writer(&home).unwrap()).join("postgres.log");
    let log = || fs::read_to_string(&log_path).unwrap();
    wait_until("the settings apply", || {
        query(&home, "select 'marker'");
        log().contains("marker")
    });
    // Only the test's own sessions, which end asynchronously, may still be logged.
    let noise = |since: usize| -> Vec<String> {
        let log = log();
        let lines = log[since..].lines().filter(|line| !line.contains("user=postgres"));
        lines.map(str::to_string).collect()
    };
    let start = log().len();
    wait_healthy(&page);
    assert_eq!(up.status()["postgres"]["primary"]["state"], "up");
    assert_eq!(noise(start), [""; 0]);

    let pid = postmaster(&data_directory(&up));
    let frozen = Suspended::new(pid);
    wait_outage(&page, "unresponsive");
    drop(frozen);
    wait_healthy(&page);
    assert_eq!(noise(start), [""; 0]);

    let start_time = || metric(&page, "quorate_postgres_primary_start_time_seconds");
    let before = start_time();
    assert!(before.is_some());
    signal("-KILL", pid);
    wait_until("the restart shows", || start_time() > before);
    up.down();
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_primary_that_hangs_or_fails_at_start_is_reported() {
    require::postgres();
    let up = Up::start_as(&directory("health-start"), &["--postgres"]);
    let (home, page) = (up.directory.clone(), up.page());
    wait_healthy(&page);
    preload_and_remove(&home, "private_name");
    wait_until("a standby is ready", || has_standby(&up));
    // The next server blocks on this pipe while it reads its configuration.
    let pipe = std::env::temp_dir().join(format!("quorate-pipe-{}", std::process::id()));
    assert!(Command::new("mkfifo").args(["-m", "666"]).arg(&pipe).status().unwrap().success());
    let path = data_directory(&up).join("postgresql.conf");
    let mut configuration = fs::OpenOptions::new().append(true).open(path).unwrap();
    writeln!(configuration, "include_if_exists '{}'", pipe.display()).unwrap();
    drop(configuration);
    let epoch = metric(&page, "quorate_writer_epoch");
    kill_primary(&up);
    wait_until("the volume is reopened", || metric(&page, "quorate_writer_epoch") > epoch);
    wait_outage(&page, "starting");

    let unblock = fs::OpenOptions::new().read(true).write(true).open(&pipe).unwrap();
    fs::remove_file(&pipe).unwrap();
    drop(unblock);
    wait_outage(&page, "failed");
    assert_eq!(status(&home)["answers"], false);
    assert_eq!(up.status()["verdict"]["mood"], "bad");
    let config = home.join("writer").join("writer.toml");
    for source in [["--dir", text(&home)], ["--config", text(&config)]] {
        let printed = succeed(&[&["status"], &source[..]].concat()).stdout;
        assert!(String::from_utf8(printed).unwrap().contains("private_name"), "{source:?}");
    }
    for path in ["/health", "/metrics", "/status.json"] {
        assert!(!get(&page, path).1.contains("private_name"), "{path} quotes the server log");
    }

    succeed(&["pg", "reset", "shared_preload_libraries", "--dir", text(&home)]);
    wait_healthy(&page);
    up.down();
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_stalled_or_frozen_replica_is_reported() {
    require::postgres();
    let up = Up::start_as(&directory("health-replica"), &["--postgres"]);
    let (home, page) = (up.directory.clone(), up.page());
    query(&home, "create table rows(id int)");
    succeed(&["pg", "reader", "add", "--dir", text(&home)]);
    let replica = |name: &str| {
        metric(&page, &format!("quorate_postgres_replica_{name}{{replica=\"reader1\"}}"))
    };
    let wait_caught_up = || {
        wait_until("the replica has caught up", || {
            ["up", "streaming", "lag_bytes", "lag_seconds"].map(replica)
                == [1.0, 1.0, 0.0, 0.0].map(Some)
        });
    };
    wait_caught_up();

    // The replica itself sees no lag while its WAL receiver is stalled.
    let receiver = query_replica(&home, "select pid from pg_stat_wal_receiver");
    let stalled = Suspended::new(receiver.parse().ok());
    query(&home, "insert into rows select generate_series(1, 10000)");
    wait_until("the lag shows", || {
        replica("lag_bytes") > Some(100_000.0) && replica("lag_seconds") > Some(1.0)
    });
    assert!(status(&home)["readers"]["servers"][0]["lag_bytes"].as_u64() > Some(100_000));
    drop(stalled);
    wait_caught_up();

    let mut session = crate::support::postgres::Psql::connect_as(&home, &["--read-only"]);
    session.query("set quorate.reads = eventual; select pg_wal_replay_pause()");
    wait_until("the pause shows", || replica("streaming") == Some(0.0));
    session.query("select pg_wal_replay_resume()");
    wait_caught_up();

    let pid = query_replica(&home, "select split_part(pg_read_file('postmaster.pid'), E'\\n', 1)");
    let frozen = Suspended::new(pid.parse().ok());
    wait_until("the replica is reported as down", || replica("up") == Some(0.0));
    assert_eq!(replica("lag_bytes"), None, "its last report is out of date");
    assert_eq!(status_json(&page)["verdict"]["mood"], "warn");
    assert_eq!(get(&page, "/health").0, 200, "the primary serves the reads");
    drop(frozen);
    up.down();
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn the_backtrack_window_follows_the_oldest_restore_point() {
    require::postgres();
    let up =
        Up::start_as(&directory("health-window"), &["--postgres", "--backtrack-window-lsns=2000"]);
    let (home, page) = (up.directory.clone(), up.page());
    query(&home, "create table rows(padding text)");
    assert_eq!(metric(&page, "quorate_backtrack_window_lsns"), Some(2000.0));
    wait_until("the window agrees with `pg status`", || {
        let (oldest, now) = (status(&home)["oldest"].clone(), status_json(&page));
        let distance = now["writer"]["vdl"].as_u64().zip(oldest["lsn"].as_u64());
        distance.is_some()
            && now["backtrack"]["available_lsns"].as_u64()
                == distance.map(|(vdl, lsn)| vdl.saturating_sub(lsn))
    });
    wait_until("an idle window ages", || {
        metric(&page, "quorate_backtrack_available_seconds") >= Some(2.0)
    });
    assert!(metric(&page, "quorate_backtrack_available_lsns").is_some());
    up.down();
}

#[test]
fn a_volume_without_a_database_has_no_postgres_series() {
    let up = Up::start(&directory("health-volume"));
    let page = up.page();
    succeed(&["write", "1", "words", "--dir", text(&up.directory)]);
    let (_, metrics) = get(&page, "/metrics");
    assert!(!metrics.contains("\nquorate_postgres_"), "{metrics}");
    wait_until("everything up to the VDL is retained", || {
        let available = metric(&page, "quorate_backtrack_available_lsns");
        available > Some(0.0) && available == metric(&page, "quorate_writer_vdl")
    });
    assert_eq!(metric(&page, "quorate_backtrack_available_seconds"), None);
    assert_eq!(up.status()["postgres"], Value::Null);
    up.down();
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_primary_on_another_machine_is_probed_without_a_password() {
    require::postgres();
    let up = Up::start(&directory("health-remote"));
    let home = up.directory.clone();
    fs::write(home.join("postgres.password"), "a password").unwrap();
    succeed(&["certify", "--postgres", "db.example.com", "--dir", text(&home)]);
    let run = std::env::temp_dir().join(format!("quorate-health-{}", std::process::id()));
    let template = fs::read_to_string(home.join("writer").join("writer.toml")).unwrap();
    let mut file: WriterFile = toml::from_str(&template).unwrap();
    (file.listen, file.standby) = (free_port(), true);
    file.mount = Some(MountFile { at: run.join("files"), cache_mib: 64, postgres: true });
    let config = home.join("machine").join("writer.toml");
    fs::create_dir_all(config.parent().unwrap()).unwrap();
    fs::write(&config, toml::to_string(&file).unwrap()).unwrap();
    let address = free_port().to_string();
    let options = ["--config", text(&config), "--postgres", &address];
    let mut writer = Process::start(&[&["writer", "--take-over"], &options[..]].concat());
    let serve = ["status", "--json", "--serve", "127.0.0.1:0"];
    let mut monitor = Process::start(&[&serve[..], &options[..]].concat());
    let ready = BufReader::new(monitor.0.stdout.as_mut().unwrap()).lines().next().unwrap();
    let ready: Value = serde_json::from_str(&ready.unwrap()).unwrap();
    let page = ready["address"].as_str().unwrap();
    wait_healthy(page);

    let pid = postmaster(&run.join("files").join("data"));
    let frozen = Suspended::new(pid);
    wait_outage(page, "unresponsive");
    drop(frozen);
    wait_healthy(page);
    let log = fs::read_to_string(config.with_file_name("postgres.log")).unwrap();
    assert!(!log.contains("FATAL") && !log.contains("client"), "{log}");

    // No kept configuration replaces this file.
    let path = run.join("files").join("quorate.conf");
    let mut configuration = fs::OpenOptions::new().append(true).open(path).unwrap();
    writeln!(configuration, "shared_preload_libraries = 'missing'").unwrap();
    drop(configuration);
    signal("-KILL", pid);
    wait_outage(page, "down");

    signal("-TERM", Some(writer.0.id()));
    writer.0.wait().unwrap();
    up.down();
    temporary::tidy(&run.join("files"));
    let _ = fs::remove_dir_all(run);
}
