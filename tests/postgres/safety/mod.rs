//! Faults between the volume and PostgreSQL that must not lose data silently, on real clusters.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

mod backtrack;
mod copies;
mod environment;
mod freshness;
mod outgoing_wal;
mod reader_endpoint;
mod shutdown;
mod storage;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use crate::support::cluster::Up;
use crate::support::postgres::{active_writer, query};
use crate::support::{PROGRAM, directory, run, signal, succeed, text};

/// A cluster with PostgreSQL.
struct Database {
    up: Up,
    home: PathBuf,
}

impl Database {
    fn start(name: &str) -> Self {
        Self::start_in(&directory(&format!("safety-{name}")), &[])
    }

    /// Starts the cluster in `home` with these environment variables, on ports that are free.
    fn start_in(home: &Path, variables: &[(&str, &str)]) -> Self {
        let mut command = Command::new(PROGRAM);
        command.envs(variables.iter().copied());
        Self::start_by(command, home)
    }

    /// Starts it with `command`, which takes the arguments of `quorate`.
    fn start_by(mut command: Command, home: &Path) -> Self {
        command.args(["up", "--json", "--postgres=0", "--readers-port=0", "--dir", text(home)]);
        let database = Self { up: Up::spawn(home, command), home: home.to_path_buf() };
        database.query("select 1");
        database
    }

    fn query(&self, statement: &str) -> String {
        query(&self.home, statement)
    }

    /// Runs `quorate` with `arguments` on this cluster.
    fn run(&self, arguments: &[&str]) -> Output {
        run(&[arguments, &["--dir", text(&self.home)]].concat())
    }

    fn succeed(&self, arguments: &[&str]) -> Output {
        succeed(&[arguments, &["--dir", text(&self.home)]].concat())
    }

    /// Changes settings, and restarts the primary.
    fn configure(&self, settings: &[&str]) {
        settings
            .iter()
            .for_each(|setting| drop(self.query(&format!("alter system set {setting}"))));
        self.succeed(&["pg", "switch"]);
    }

    /// Starts a client that runs `statement`.
    fn client(&self, statement: &str) -> std::process::Child {
        let mut psql = Command::new(PROGRAM);
        psql.args(["pg", "psql", "--dir", text(&self.home), "--", "-qAtX", "-c", statement]);
        psql.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    }

    fn port(&self) -> String {
        self.up.file().postgres.unwrap().port().to_string()
    }

    fn connection(&self) -> String {
        let password = fs::read_to_string(self.home.join("postgres.password")).unwrap();
        format!("host=127.0.0.1 port={} user=postgres password={password}", self.port())
    }

    /// Returns one of the programs of the primary's version.
    fn program(&self, name: &str) -> PathBuf {
        Path::new(&self.query("select setting from pg_config where name = 'BINDIR'")).join(name)
    }

    /// Returns the pid of the active writer.
    fn writer(&self) -> Option<u32> {
        let name = active_writer(&self.home).unwrap();
        self.up.file().writers().find(|writer| writer.name == name).unwrap().pid
    }

    /// Returns what the writers and their servers have written to the file `name`.
    fn logs(&self, name: &str) -> String {
        let read = |writer| fs::read_to_string(self.home.join(writer).join(name));
        ["writer", "standby"].into_iter().flat_map(read).collect()
    }

    /// Freezes the first `count` storage nodes.
    fn freeze_nodes(&self, count: usize) -> Frozen {
        self.succeed(&["repair", "--pause"]);
        Frozen::new(self.up.file().nodes.iter().take(count).map(|node| node.pid.unwrap()))
    }
}

/// Processes that are stopped until this is dropped.
struct Frozen(Vec<u32>);

impl Frozen {
    fn new(processes: impl IntoIterator<Item = u32>) -> Self {
        let processes: Vec<u32> = processes.into_iter().collect();
        processes.iter().for_each(|pid| signal("-STOP", Some(*pid)));
        Self(processes)
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        for pid in self.0.iter().filter_map(|pid| rustix::process::Pid::from_raw(pid.cast_signed()))
        {
            // It may have been killed.
            let _ = rustix::process::kill_process(pid, rustix::process::Signal::CONT);
        }
    }
}

/// A temporary directory that the server's user can write to.
struct Shared(PathBuf);

impl Shared {
    fn new() -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let path = std::env::temp_dir().join(format!("quorate-{}-{number}", std::process::id()));
        fs::create_dir(&path).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o777)).unwrap();
        Self(path)
    }

    fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.0).unwrap().flatten();
        entries.map(|entry| entry.file_name().into_string().unwrap()).collect()
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// An ordinary PostgreSQL server next to the cluster.
struct Other {
    server: quorate_trials::pg::stock::Stock,
    _home: Shared,
}

impl Other {
    fn start() -> Self {
        let (programs, home) = (quorate_postgres::Programs::find().unwrap(), Shared::new());
        let server = quorate_trials::pg::stock::Stock::start(&programs, &home.0).unwrap();
        Self { server, _home: home }
    }

    fn query(&self, statement: &str) -> String {
        let mut psql = quorate_postgres::Programs::find().unwrap().client("psql");
        psql.args(["-qAtX", "-U", "postgres", "-c", statement, "-h"]).arg(self.server.sockets());
        let output = psql.output().unwrap();
        assert!(output.status.success(), "{statement}: {}", stderr(&output));
        String::from_utf8(output.stdout).unwrap().trim().to_string()
    }
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}
