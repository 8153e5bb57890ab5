//! Continuous backup, restores, and backtracks from the archive, on real clusters.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

mod disasters;
mod first_copy;
mod history;
mod ownership;
mod points;
mod replacement;
mod stores;
mod surroundings;
mod week;

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::support::cluster::{Up, has_standby};
use crate::support::postgres::{client, kill_primary, query, status};
use crate::support::s3::S3;
use crate::support::{
    PROGRAM, Process, directory, run, succeed, text, unused_path, wait_long_until,
};

const URL: &str = "s3://backups/shop";

/// A checksum of the table `rows`.
const CHECKSUM: &str = "select count(*), sum(hashtext(rows::text)::bigint) from rows";

/// A cluster with PostgreSQL.
struct Database {
    up: Up,
    home: PathBuf,
}

impl Database {
    fn start(name: &str, options: &[&str]) -> Self {
        Self::start_in(&directory(&format!("backup-{name}")), options)
    }

    fn start_in(home: &Path, options: &[&str]) -> Self {
        let up = Up::start_as(home, &[&["--postgres=0", "--readers-port=0"], options].concat());
        let database = Self { up, home: home.into() };
        wait_long_until("the primary accepts connections", || status(home)["answers"] == true);
        database
    }

    fn restart(self, options: &[&str]) -> Self {
        self.up.down();
        Self::start_in(&self.home, options)
    }

    /// Starts a cluster that backs up to `url`, and waits for its first full copy.
    fn with_backup(name: &str, s3: &S3, url: &str, options: &[&str]) -> Self {
        let flags = s3.flags("backup-");
        let flags: Vec<&str> = flags.iter().map(String::as_str).chain(["--backup", url]).collect();
        let database = Self::start(name, &[&flags, options].concat());
        database.wait_until_archived();
        database
    }

    /// Runs a command that creates the cluster `name`, and waits until that accepts connections.
    fn copy(name: &str, arguments: &[&str], more: &[String]) -> Self {
        let home = unused_path(&format!("backup-{name}"));
        let mut command = Command::new(PROGRAM);
        command.args(arguments).args(more).arg(&home).args([
            "--json",
            "--port=0",
            "--readers-port=0",
        ]);
        let up = Up::spawn(&home, command);
        while up.next_event()["event"] != "open" {}
        Self { up, home }
    }

    /// Restores `url` with nothing but the bucket and the key.
    fn restore(name: &str, s3: &S3, url: &str, target: &[&str]) -> Self {
        Self::copy(name, &[&["backup", "restore", "--from", url], target].concat(), &s3.flags(""))
    }

    fn query(&self, statement: &str) -> String {
        query(&self.home, statement)
    }

    fn query_in(&self, database: &str, statement: &str) {
        succeed(&["pg", "psql", "--dir", text(&self.home), "--", "-d", database, "-Xc", statement]);
    }

    fn run(&self, arguments: &[&str]) -> std::process::Output {
        run(&[arguments, &["--dir", text(&self.home)]].concat())
    }

    /// Runs `quorate` on this cluster, and returns what it printed on both outputs.
    fn succeed(&self, arguments: &[&str]) -> String {
        let output = succeed(&[arguments, &["--dir", text(&self.home)]].concat());
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    }

    /// Backtracks, and returns the LSN with which that is undone.
    fn backtrack(&self, target: &[&str]) -> String {
        self.prepare_takeover();
        let printed = self.succeed(&[&["pg", "backtrack"], target].concat());
        let undo = printed.lines().find(|line| line.starts_with("To undo this"));
        undo.unwrap_or_else(|| panic!("{printed}")).rsplit(' ').next().unwrap().into()
    }

    /// Kills the active writer, which also runs the archiver.
    fn fail_over(&self) {
        self.prepare_takeover();
        kill_primary(&self.up);
        self.wait_for_primary();
    }

    fn wait_for_primary(&self) {
        wait_long_until("the primary responds", || {
            self.run(&["pg", "psql"]).status.success() && status(&self.home)["answers"] == true
        });
    }

    /// Waits for the standby, and keeps the crash-loop backoff from delaying it.
    fn prepare_takeover(&self) {
        wait_long_until("there is a standby", || has_standby(&self.up));
        for name in ["writer", "standby"] {
            quorate_volume::backoff::reset(&self.home.join(name)).unwrap();
        }
    }

    fn status(&self) -> Value {
        status(&self.home)
    }

    fn archive(&self) -> Value {
        self.status()["archive"].take()
    }

    fn wait_until_archived(&self) {
        let vdl = self.up.writer()["vdl"].as_u64().unwrap();
        wait_long_until("the archive has caught up", || {
            self.archive()["newest"]["lsn"].as_u64() >= Some(vdl)
        });
    }

    /// Returns the current time, in a pause of the writes that is longer than a restore point is
    /// inexact.
    fn quiet_time(&self) -> String {
        self.query("select clock_timestamp() from pg_sleep(1)")
    }

    /// Creates the table `rows` with incompressible rows of 2 kB.
    fn fill(&self, count: u32) {
        let words =
            "(select string_agg(md5(random()::text), '') from generate_series(1, 60) where n > 0)";
        self.query(&format!(
            "create table rows as select n, {words} words from generate_series(1, {count}) n"
        ));
    }

    /// Creates `pgbench`'s tables.
    fn initialize(&self, scale: u32) {
        let output =
            client(&self.up, "pgbench").args(["-iq", "-s", &scale.to_string()]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    /// Starts `pgbench`, which runs until it is dropped or loses its server.
    fn load(&self) -> Process {
        Process(client(&self.up, "pgbench").args(["-n", "-c4", "-T3600"]).spawn().unwrap())
    }
}
