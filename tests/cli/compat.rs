//! Checks the command line, JSON output, metrics and routes against those of every release.
//!
//! The golden files were recorded from the released binaries and never change. Additions to the
//! interface pass; removals, changed types and changed defaults fail. The output for backups,
//! regions and several machines is checked on the recorded clusters, in `postgres::upgrade`.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic)]

mod admin_api;
mod arguments;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use serde_json::Value;

use crate::support::cluster::Up;
use crate::support::http::get;
use crate::support::postgres::query;
use crate::support::released::{Interface, program};
use crate::support::{directory, require, wait_until};

fn run_in(directory: &Path, arguments: &[&str]) -> Output {
    Command::new(program()).args(arguments).current_dir(directory).output().unwrap()
}

/// Runs commands, and observes their output.
struct Observer {
    name: &'static str,
    /// The working directory of the commands. The cluster is in its default place below it.
    directory: PathBuf,
    interface: Interface,
}

impl Observer {
    fn new(name: &'static str) -> Self {
        let directory = directory(&format!("compat-{name}"));
        Self { name, directory, interface: Interface::default() }
    }

    fn cluster(&self) -> PathBuf {
        self.directory.join("quorate-data")
    }

    fn up(&mut self, options: &[&str]) -> Up {
        let mut command = Command::new(program());
        command.args(["up", "--json", "--dir"]).arg(self.cluster()).args(options);
        let up = Up::spawn(&self.cluster(), command);
        self.interface.json("up", "$", &up.ready);
        up
    }

    /// Runs `command` with `--json`, and records its exit code and output.
    fn command(&mut self, command: &str) {
        self.command_with(command, &[]);
    }

    /// Like `command`, with arguments that vary between runs. Returns the last JSON value.
    fn command_with(&mut self, command: &str, variable: &[&str]) -> Value {
        let fixed: Vec<&str> = command.split(' ').collect();
        let output = run_in(&self.directory, &[&fixed, variable, &["--json"]].concat());
        self.interface.output(command, &output)
    }

    fn routes(&mut self, up: &Up) {
        for route in
            ["/", "/console.css", "/console.js", "/health", "/metrics", "/status.json", "/missing"]
        {
            let mut response = get(&up.page(), route);
            // The page samples the cluster by itself, and may lag behind `quorate status`.
            if route == "/status.json" {
                wait_until("the page shows a healthy cluster", || {
                    response = get(&up.page(), route);
                    response.1.parse::<Value>().is_ok_and(|it| it["verdict"]["mood"] == "good")
                });
            }
            self.interface.response(route, response.0, &response.1);
        }
    }

    fn check(self) {
        self.interface.check(&format!("{}.txt", self.name));
    }
}

/// Some fields are null until every process has responded.
fn wait_until_healthy(up: &Up) {
    wait_until("the cluster is healthy", || {
        let status = up.status();
        status["verdict"]["mood"] == "good" && status["others"][0]["stands_by"] == true
    });
}

/// The commands run outside the checkout, as they do after an installation.
#[test]
fn offline_commands_keep_their_json() {
    let mut observer = Observer::new("offline");
    for command in [
        "certify --volume f00d",
        "check edges",
        "check kill NoFence",
        "check list",
        "check live --config change-single",
        "check run change-single",
        "check run zombie-e2r2 --mutant NoFence --trace trace.json",
        "check replay trace.json",
        "check tla MCVolume_NoFence",
        "faults --seed 1 --states 1",
        "simulate --seconds 1 --record seed.jsonl",
        "replay seed.jsonl",
        "simulate --regions --seconds 1",
        // Errors: there is no cluster.
        "backup list",
        "members",
        "pg status",
        "read 1",
        "status",
    ] {
        observer.command(command);
    }
    observer.check();
}

#[test]
fn a_cluster_keeps_its_json_metrics_and_routes() {
    let mut observer = Observer::new("cluster");
    let up = observer.up(&["--no-repair"]);
    fs::write(observer.directory.join("file"), "content").unwrap();
    let lsn = observer.command_with("write 7 text", &[])["durable_at_lsn"].to_string();
    for command in ["load file", "read 7", "read 7 --strict", "scrub", "members"] {
        observer.command(command);
    }
    wait_until_healthy(&up);
    observer.command("status");
    observer.routes(&up);
    observer.command_with("backtrack", &["--to", &lsn]);
    for command in ["repair --pause", "repair --resume", "repair F", "down"] {
        observer.command(command);
    }
    drop(up);
    observer.check();
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn postgres_keeps_its_json_and_metrics() {
    require::postgres();
    let mut observer = Observer::new("postgres");
    let options = ["--postgres=0", "--readers-port=0", "--readers=1"];
    let up = observer.up(&options);
    query(&observer.cluster(), "create table compat (id int)");
    wait_until("there is a restore point, and the read replica reports its lag", || {
        let output = run_in(&observer.directory, &["pg", "status", "--json"]);
        let status: Value = serde_json::from_slice(&output.stdout).unwrap();
        let replica = &status["readers"]["servers"][0];
        status["oldest"].is_object() && replica["is_open"] == true && replica["lag_ms"].is_u64()
    });
    wait_until("the status page has the history and the replica", || {
        let status: Value = get(&up.page(), "/status.json").1.parse().unwrap();
        status["archive"]["newest"].is_object()
            && status["postgres"]["replicas"][0]["lag_ms"].is_u64()
    });
    wait_until_healthy(&up);
    for command in ["pg import status", "pg reader list", "pg status", "status"] {
        observer.command(command);
    }
    observer.routes(&up);
    observer.command("pg stop");
    drop(up);
    observer.check();
}

#[test]
fn build_identifiers_are_16_hexadecimal_digits() {
    use quorate_checks::source::{CORE, LIVENESS, MODELS};

    for identifier in [CORE, LIVENESS, MODELS, quorate_wire::BUILD] {
        assert_eq!(identifier.len(), 16, "{identifier}");
        assert!(identifier.bytes().all(|digit| digit.is_ascii_hexdigit()), "{identifier}");
    }
}
