//! The global database, on local clusters.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

mod failovers;
mod joining;
mod mistakes;
mod promotions;

use std::path::PathBuf;
use std::process::Command;

use serde_json::Value;

use crate::support::cluster::Up;
use crate::support::postgres::{query, query_replica, status};
use crate::support::{
    PROGRAM, directory, fail, run, signal, succeed, text, unused_path, wait_long_until,
};

/// The rows of the table `t`, in order.
const ROWS: &str = "select string_agg(n::text, ' ' order by n) from t";

/// A running cluster.
struct Region {
    up: Up,
    home: PathBuf,
}

impl Region {
    /// Starts a database with the table `t`.
    fn primary(name: &str, options: &[&str]) -> Self {
        let region = Self::start(directory(&format!("regions-{name}")), options);
        wait_long_until("the primary is up", || status(&region.home)["answers"] == true);
        region.query("create table t(n int)");
        region
    }

    fn empty(name: &str, options: &[&str]) -> Self {
        Self::start(directory(&format!("regions-{name}")), &[&["--secondary"], options].concat())
    }

    fn start(home: PathBuf, options: &[&str]) -> Self {
        let options = [&["--postgres=0", "--readers-port=0"], options].concat();
        Self { up: Up::start_as(&home, &options), home }
    }

    /// Stops the cluster, and returns its directory.
    fn down(self) -> PathBuf {
        self.up.down();
        self.home
    }

    fn arguments<'a>(&'a self, words: &[&'a str]) -> Vec<&'a str> {
        [words, &["--dir", text(&self.home)]].concat()
    }

    /// Runs a command on this cluster, and returns its output.
    fn run(&self, words: &[&str]) -> String {
        String::from_utf8(succeed(&self.arguments(words)).stdout).unwrap()
    }

    /// Checks that a command fails with `cause`.
    fn refuses(&self, words: &[&str], cause: &str) {
        let error = fail(&self.arguments(words));
        assert!(error.contains(cause), "{words:?}: {error}");
    }

    fn add(&self, name: &str, other: &Self, options: &[&str]) {
        self.run(&[&["region", "add", name, text(&other.home)], options].concat());
    }

    fn query(&self, sql: &str) -> String {
        query(&self.home, sql)
    }

    fn status(&self) -> Value {
        let printed = run(&self.arguments(&["region", "status", "--json"]));
        serde_json::from_slice(&printed.stdout).unwrap()
    }

    /// Waits until the status of the other region `name` is as `wanted`, and returns it.
    fn wait_for_peer(&self, name: &str, wanted: impl Fn(&Value) -> bool) -> Value {
        let mut peer = Value::Null;
        wait_long_until(&format!("`{name}` has the expected state"), || {
            let status = self.status();
            let mut peers = status["regions"].as_array().into_iter().flatten();
            peer = peers.find(|peer| peer["name"] == name).cloned().unwrap_or_default();
            wanted(&peer)
        });
        peer
    }

    fn wait_until_caught_up(&self, name: &str) -> Value {
        self.wait_for_peer(name, |peer| peer["state"] == "streaming" && peer["lag_ms"] == 0)
    }

    /// Waits until a replica of this region has exactly these `rows`.
    fn wait_for_replica(&self, rows: &str) {
        let sql = format!("{ROWS} having pg_is_in_recovery()  union all select ''");
        wait_long_until("the replica has the rows", || query_replica(&self.home, &sql) == rows);
    }

    /// Waits until the replica of this region does not run, because of `cause`.
    fn wait_for_replica_refusal(&self, cause: &str) {
        wait_long_until("the replica is refused", || {
            let replica = &status(&self.home)["readers"]["servers"][0];
            replica["problem"].to_string().contains(cause) && replica["answers"] == false
        });
    }

    /// Restores the state that this region has last saved, and returns its rows.
    fn saved_rows(&self, name: &str) -> String {
        let lost = self.status()["lost_commits"].clone();
        let home = unused_path(&format!("regions-{name}"));
        let [from, snapshot] = ["repository", "snapshot"].map(|key| lost[key].as_str().unwrap());
        let mut restore = Command::new(PROGRAM);
        restore.args(["backup", "restore", text(&home), "--from", from, "--snapshot", snapshot]);
        restore.args(["--json", "--port=0", "--readers-port=0"]);
        let restored = Up::spawn(&home, restore);
        while restored.next_event()["event"] != "open" {}
        query(&home, ROWS)
    }

    /// Sends a signal to the active writer, and returns its process ID.
    fn signal_writer(&self, name: &str) -> Option<u32> {
        let (active, file) = (self.up.writer()["name"].clone(), self.up.file());
        let pid = file.writers().find(|writer| active == writer.name).unwrap().pid;
        signal(name, pid);
        pid
    }
}
