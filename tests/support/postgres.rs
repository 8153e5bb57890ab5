//! Clients and status queries for PostgreSQL on a local cluster.

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use quorate_postgres::Programs;
use quorate_spec::regions::RegionReport;
use serde_json::Value;

use super::cluster::Up;
use super::{PROGRAM, free_port, run, signal, succeed, text, wait_until};

/// Returns the port flags for a cluster that restarts, and must then find its ports free.
pub(crate) fn reserved_ports() -> [String; 2] {
    ["--postgres", "--readers-port"].map(|flag| format!("{flag}={}", free_port().port()))
}

/// A `psql` session that runs one statement at a time.
pub(crate) struct Psql {
    process: Child,
    pub(crate) input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Psql {
    pub(crate) fn connect(home: &Path) -> Self {
        Self::connect_as(home, &[])
    }

    pub(crate) fn connect_as(home: &Path, options: &[&str]) -> Self {
        let mut command = Command::new(PROGRAM);
        command.args(["pg", "psql", "--dir", text(home)]).args(options);
        command.arg("--");
        Self::spawn(command)
    }

    /// Connects to a replica. While that lags, the read-only endpoint leads to the primary.
    pub(crate) fn connect_to_replica(home: &Path) -> Self {
        let mut session = None;
        wait_until("a replica gets clients", || {
            let session = session.insert(Self::connect_as(home, &["--read-only"]));
            session.query("select pg_is_in_recovery()").as_deref() == Some("t")
        });
        session.unwrap()
    }

    /// Starts `command`, which runs `psql` and passes further arguments to it.
    pub(crate) fn spawn(mut command: Command) -> Self {
        // Exit on an error: otherwise psql prints no row, and the caller would wait forever.
        command.args(["-qAtX", "-v", "ON_ERROR_STOP=1"]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut process = command.spawn().unwrap();
        let input = process.stdin.take().unwrap();
        let output = BufReader::new(process.stdout.take().unwrap());
        Self { process, input, output }
    }

    /// Returns the first line of the answer, `None` if the server is gone.
    pub(crate) fn query(&mut self, sql: &str) -> Option<String> {
        writeln!(self.input, "{sql};").ok()?;
        let mut answer = String::new();
        self.output.read_line(&mut answer).ok()?;
        answer.strip_suffix('\n').map(str::to_string)
    }
}

impl Drop for Psql {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

pub(crate) fn query(home: &Path, sql: &str) -> String {
    let printed = run(&["pg", "psql", "--dir", text(home), "--", "-qAtX", "-c", sql]);
    let status = || run(&["pg", "status", "--dir", text(home)]);
    assert!(printed.status.success(), "`{sql}` failed: {printed:?}\nstatus: {:?}", status());
    String::from_utf8(printed.stdout).unwrap().trim().to_string()
}

/// Returns `pg status --json`, and checks that it fails exactly when the database is unavailable.
pub(crate) fn status(home: &Path) -> Value {
    let mut command = Command::new(PROGRAM);
    let printed = command.args(["pg", "status", "--json", "--dir", text(home)]).output().unwrap();
    let shown: Value = serde_json::from_slice(&printed.stdout).unwrap();
    let region: Option<RegionReport> = serde_json::from_value(shown["region"].clone()).unwrap();
    let is_well = ["takes_writes", "answers"].iter().all(|it| shown[it] == true)
        && region.is_none_or(|region| region.awaited().is_none());
    assert_eq!((printed.status.success(), shown["error"].is_null()), (is_well, is_well), "{shown}");
    shown
}

/// Repeats `change` until two more restore points exist, and returns the LSN of the last.
pub(crate) fn restore_point(home: &Path, change: &str) -> String {
    let noted = || fs::read_to_string(home.join("moments.txt")).unwrap_or_default();
    let count = || BTreeSet::from_iter(noted().lines().map(|line| line.split(' ').nth(1))).len();
    let before = count();
    wait_until("restore points are recorded", || {
        query(home, change);
        count() > before + 1
    });
    noted().lines().last().unwrap().split(' ').nth(1).unwrap().to_string()
}

/// Queries the reader endpoint: a replica, or the primary while there is none.
pub(crate) fn query_replica(home: &Path, sql: &str) -> String {
    let mut psql = Psql::connect_as(home, &["--read-only"]);
    psql.query(sql).unwrap_or_default()
}

/// Returns the name of the writer that runs the primary.
pub(crate) fn active_writer(home: &Path) -> Option<String> {
    status(home)["server"].as_str().map(str::to_string)
}

/// Kills the writer that runs the primary.
pub(crate) fn kill_primary(up: &Up) {
    let name = active_writer(&up.directory).unwrap();
    let file = up.file();
    signal("-KILL", file.writers().find(|writer| writer.name == name).unwrap().pid);
}

/// Returns one of PostgreSQL's clients, which connects to the database as its first user.
pub(crate) fn client(up: &Up, name: &str) -> Command {
    let mut command = Programs::find().unwrap().client(name);
    let password = fs::read_to_string(up.directory.join("postgres.password")).unwrap();
    command.env("PGHOST", "127.0.0.1").env("PGUSER", "postgres").env("PGPASSWORD", password);
    command.env("PGPORT", up.file().postgres.unwrap().port().to_string());
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Restarts the primary with a preloaded library called `name`, and then removes that. No kept
/// configuration lets the next server start.
pub(crate) fn preload_and_remove(home: &Path, name: &str) {
    let libraries = query(home, "select setting from pg_config where name = 'PKGLIBDIR'");
    let directory = tempfile::tempdir().unwrap();
    fs::set_permissions(directory.path(), PermissionsExt::from_mode(0o755)).unwrap();
    let library = directory.path().join(name);
    symlink(Path::new(&libraries).join("auto_explain.so"), &library).unwrap();
    query(home, &format!("alter system set shared_preload_libraries = '{}'", text(&library)));
    succeed(&["pg", "switch", "--dir", text(home)]);
}

/// Makes a cluster's servers appear to load another version of ICU. They report the first word of
/// `ldd` that names it, so this puts an earlier library into a directory with such a name.
pub(crate) struct OtherIcu(tempfile::TempDir);

impl OtherIcu {
    const DIRECTORY: &str = "with libicui18n-other";

    pub(crate) fn install(command: &mut Command) -> Self {
        let own = Self(tempfile::tempdir().unwrap());
        fs::set_permissions(own.0.path(), PermissionsExt::from_mode(0o755)).unwrap();
        command.env("LD_LIBRARY_PATH", own.0.path().join(Self::DIRECTORY));
        own
    }

    /// Applies to the servers that start from now on.
    pub(crate) fn enable(&self) {
        let postgres = Programs::find().unwrap().directory().join("postgres");
        let linked = Command::new("ldd").arg(postgres).output().unwrap().stdout;
        let linked = String::from_utf8(linked).unwrap();
        let first =
            Path::new(linked.split_whitespace().find(|word| word.starts_with('/')).unwrap());
        let directory = self.0.path().join(Self::DIRECTORY);
        fs::create_dir(&directory).unwrap();
        symlink(first, directory.join(first.file_name().unwrap())).unwrap();
    }
}
