//! Runs a recording on its own machine, because its ports, volume IDs and file owners are fixed.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use serde_json::Value;

use crate::support::machines::{Family, Machine, Service, output_of, start_network};
use crate::support::released::{Interface, program, releases_with};
use crate::support::{read_file, require, wait_long_until};

/// The password that `tests/golden/record` gives to every database.
const PASSWORD: &str = "recorded";

/// An unpacked recording.
pub(super) struct Recording {
    pub(super) machine: Machine,
    pub(super) interface: Interface,
    /// The options that select the cluster for commands.
    pub(super) target: &'static str,
    release: PathBuf,
}

impl Recording {
    /// Unpacks each release's recording `kind` into the directory `into` of a new machine.
    pub(super) fn all(kind: &str, into: &str) -> impl Iterator<Item = Self> {
        let releases = releases_with(&format!("{kind}.tar.xz")).into_iter();
        releases.map(move |release| Self::unpack(&release, kind, into))
    }

    fn unpack(release: &Path, kind: &str, into: &str) -> Self {
        require::program("xz");
        require::program("curl");
        let name = format!("released-{kind}-{}", release.file_name().unwrap().display());
        let recording = Self {
            machine: start_network(&name, Family::V4).add("host"),
            interface: Interface::default(),
            target: "",
            release: release.into(),
        };
        let machine = &recording.machine;
        machine.install(&program());
        machine.write("checksums.sql", &read_file("tests/golden/checksums.sql"));
        // The volume stores numeric owners, and the ID of `postgres` differs between systems.
        let owner = recording.file("postgres-owner").unwrap();
        let users = format!("root:x:0:0::/:/bin/sh\npostgres:x:{owner}::/:/bin/sh\n");
        machine.write("/etc/passwd", &users);
        fs::create_dir_all(machine.path(into)).unwrap();
        let archive = release.join(format!("{kind}.tar.xz"));
        output_of(Command::new("tar").arg("-xJf").arg(archive).arg("-C").arg(machine.path(into)));
        recording
    }

    /// Reads a file that was recorded with the archive.
    pub(super) fn file(&self, name: &str) -> Option<String> {
        Some(fs::read_to_string(self.release.join(name)).ok()?.trim_end().to_owned())
    }

    pub(super) fn write_password(&self, directory: &str) {
        self.machine.run(&format!("umask 077; printf {PASSWORD} >{directory}/postgres.password"));
    }

    /// Starts a command in the background, with the recording's major version of PostgreSQL.
    pub(super) fn start(&self, name: &str, command: &str) -> Service {
        let version = self.file("postgres-version").unwrap();
        let debian = format!("/usr/lib/postgresql/{version}/bin");
        let variable = format!("QUORATE_POSTGRES_BIN={debian}");
        let mut words = vec!["env"];
        words.extend(Path::new(&debian).exists().then_some(variable.as_str()));
        words.extend(command.split(' '));
        self.machine.start(name, &words)
    }

    fn command(&self, arguments: &str) -> Command {
        self.machine.shell(&format!("quorate {arguments} {}", self.target))
    }

    pub(super) fn try_run(&self, arguments: &str) -> Output {
        self.command(arguments).output().unwrap()
    }

    pub(super) fn run(&self, arguments: &str) {
        output_of(&mut self.command(arguments));
    }

    /// Runs a command that must succeed, and adds its JSON to the observed interface.
    pub(super) fn observe(&mut self, arguments: &str) -> Value {
        let output = self.try_run(&format!("{arguments} --json"));
        assert!(output.status.success(), "{arguments}: {output:?}");
        self.interface.output(arguments, &output)
    }

    /// Repeats a command until it succeeds, and its JSON is as `wanted`.
    fn wait_for(&self, arguments: &str, wanted: impl Fn(&Value) -> bool) -> Output {
        let mut found = None;
        wait_long_until(&format!("`{arguments}` has the expected output"), || {
            let output = self.try_run(&format!("{arguments} --json"));
            let is_wanted = output.status.success()
                && serde_json::from_slice(&output.stdout).is_ok_and(|value| wanted(&value));
            found = is_wanted.then_some(output);
            is_wanted
        });
        found.unwrap()
    }

    /// Like `observe`, for fields that are null at first.
    pub(super) fn observe_when(&mut self, arguments: &str, wanted: impl Fn(&Value) -> bool) {
        let output = self.wait_for(arguments, wanted);
        self.interface.output(arguments, &output);
    }

    /// Observes a route, and returns the body. `server` is a URL, after any options of `curl`.
    pub(super) fn observe_route(&mut self, server: &str, route: &str) -> String {
        let printed = self.machine.run(&format!("curl -sSw '\\n%{{http_code}}' {server}{route}"));
        let (body, status) = printed.rsplit_once('\n').unwrap();
        self.interface.response(route, status.parse().unwrap(), body);
        body.to_owned()
    }

    pub(super) fn wait_until_healthy(&self) {
        self.wait_for("status", |status| {
            let mut others = status["others"].as_array().into_iter().flatten();
            let nodes = status["nodes"].as_array().into_iter().flatten();
            status["verdict"]["mood"] == "good"
                && nodes.filter(|node| node["up"] == true).count() == 6
                && status["postgres"]["primary"]["up"] == true
                && others.any(|writer| writer["stands_by"] == true)
        });
    }

    fn psql(&self, endpoint: &str, arguments: &str) -> Command {
        let psql = format!("quorate pg psql {} {endpoint}", self.target);
        self.machine.shell(&format!("{psql} -- -qAtX -v ON_ERROR_STOP=1 {arguments}"))
    }

    pub(super) fn query(&self, sql: &str) -> String {
        output_of(&mut self.psql("", &format!("-c \"{sql}\"")))
    }

    /// Waits until a read replica has this many rows in `events`.
    pub(super) fn wait_for_replica(&self, events: &str) {
        let count = "-c 'select count(*) from events where pg_is_in_recovery()'";
        wait_long_until("a read replica has the rows", || {
            let output = self.psql("--read-only", count).output().unwrap();
            output.stdout.trim_ascii() == events.as_bytes()
        });
    }

    fn checksums(&self) -> String {
        output_of(&mut self.psql("", "-f checksums.sql"))
    }

    /// Compares all rows and sequences, and verifies every table, TOAST table and B-tree index.
    pub(super) fn verify(&self, checksums: &str) {
        assert_eq!(self.checksums(), checksums, "{}", self.release.display());
        let status: Value = output_of(&mut self.command("pg status --json")).parse().unwrap();
        let (host, port) = status["address"].as_str().unwrap().rsplit_once(':').unwrap();
        self.machine.run(&format!(
            "PGPASSWORD={PASSWORD} pg_amcheck --host {host} --port {port} --username postgres \
             --install-missing --heapallindexed postgres"
        ));
    }

    /// Checks that a client of another address is admitted as in the release: only with TLS.
    pub(super) fn check_remote_clients(&self) {
        let status: Value = output_of(&mut self.command("pg status --json")).parse().unwrap();
        let (_, port) = status["address"].as_str().unwrap().rsplit_once(':').unwrap();
        let server = format!("host={} port={port} user=postgres", self.machine.address());
        let is_admitted = |mode: &str| {
            let psql = format!("PGPASSWORD={PASSWORD} psql -c select '{server} sslmode={mode}'");
            self.machine.shell(&psql).output().unwrap().status.success()
        };
        assert!(is_admitted("require") && !is_admitted("disable"));
    }

    /// Changes every table and sequence, and returns the new checksums.
    pub(super) fn write(&self) -> String {
        let before = self.checksums();
        self.query(
            "insert into accounts (id, name) values (-1, 'new'); \
             update documents set plain = plain || 'new' where id = 1; \
             delete from events where id % 2 = 0; \
             insert into events (phase) values ('new'); \
             insert into scratchpad values (-1, 'new')",
        );
        let after = self.checksums();
        assert!(before.lines().zip(after.lines()).all(|(old, new)| old != new), "{after}");
        after
    }
}
