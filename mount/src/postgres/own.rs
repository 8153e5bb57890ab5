//! Quorate's own sessions with a server: of readers that follow it, and of commands.
//!
//! They have a role to themselves, which a server lets in by the operating system's user. So they
//! go on whatever the users of a database do with passwords, rights and time limits. No client can
//! have that role: [`super::endpoint`] turns it away.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;

use super::{LOOK, PORT, PostgresError, Programs, SHUT_DOWN, doing, put, state};

/// The role. It has all rights and no password.
pub const ROLE: &str = "quorate";

/// What makes it.
const MAKE: &str = "create role quorate superuser replication login";

/// The first lines of the file that says who may connect: the first one that fits holds.
const ACCESS: [&str; 2] =
    ["local all quorate peer map=quorate", "local replication quorate peer map=quorate"];

/// What a session asks for, whatever the database's settings are: no limit ends it, it waits for no
/// standby, and it finds no function or operator of a user's, which would run with its rights.
const OPTIONS: &str = "-c statement_timeout=0 -c lock_timeout=0 -c synchronous_commit=local \
    -c search_path=pg_catalog -c default_transaction_isolation=read\\ committed \
    -c default_transaction_read_only=off";

/// Makes the role in the database in `data`, whose server has ended in order.
pub(super) fn make(programs: &Programs, data: &Path) -> Result<(), PostgresError> {
    let mut command = programs.command("postgres");
    command.args(["--single", "-F", "-D"]).arg(data).arg("postgres");
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let starting = "starting the server for the role of its own";
    let mut child = command.spawn().map_err(doing(starting))?;
    if let Some(mut input) = child.stdin.take() {
        input.write_all(format!("{MAKE}\n").as_bytes()).map_err(doing(starting))?;
    }
    let output = child.wait_with_output().map_err(doing(starting))?;
    let words = String::from_utf8_lossy(&output.stderr).trim().to_string();
    // It goes on after an error, and ends as if there had been none.
    if output.status.success() && (!words.contains("ERROR:") || words.contains("already exists")) {
        return Ok(());
    }
    Err(PostgresError::Failed { program: "postgres", status: output.status, words })
}

/// Sees to it that the next server of the database in `data` lets Quorate in, whoever runs it, and
/// whatever was done to its files.
pub(super) fn admit(programs: &Programs, data: &Path) -> Result<(), PostgresError> {
    let read = |name| fs::read(data.join(name)).unwrap_or_default();
    let read = |name| String::from_utf8_lossy(&read(name)).into_owned();
    let access = read("pg_hba.conf");
    let lines = access.lines().filter(|line| !line.trim().is_empty() && !line.starts_with('#'));
    if !lines.take(ACCESS.len()).eq(ACCESS) {
        if state(data) == Some(SHUT_DOWN) {
            // It may be of a time before there was the role.
            make(programs, data)?;
        }
        let mut command = programs.command_at(Path::new("sed"));
        command.args(["-i", &format!("1i {}", ACCESS.join("\\n"))]).arg(data.join("pg_hba.conf"));
        let output = command.stdin(Stdio::null()).output();
        let output = output.map_err(doing("starting sed, which says who may connect"))?;
        if !output.status.success() {
            let words = String::from_utf8_lossy(&output.stderr).trim().to_string();
            return Err(PostgresError::Failed { program: "sed", status: output.status, words });
        }
    }
    let known = read("pg_ident.conf");
    for name in programs.names() {
        let line = format!("quorate {name} {ROLE}");
        if !known.lines().any(|it| it == line) {
            // Whoever wrote the last line may not have ended it.
            put(programs, &data.join("pg_ident.conf"), &format!("\n{line}\n"))?;
        }
    }
    Ok(())
}

/// Returns the directory of the socket that a server of `epoch` has beside the one in `sockets`,
/// for those who follow it.
pub(super) fn address(sockets: &Path, epoch: u64) -> PathBuf {
    sockets.join(epoch.to_string())
}

/// Makes that directory anew, and removes those of earlier epochs.
pub(super) fn make_address(
    programs: &Programs,
    sockets: &Path,
    epoch: u64,
) -> Result<PathBuf, PostgresError> {
    for found in fs::read_dir(sockets).into_iter().flatten().flatten() {
        let _ = match found.file_type() {
            Ok(kind) if kind.is_dir() => fs::remove_dir_all(found.path()),
            _ => fs::remove_file(found.path()),
        };
    }
    let own = address(sockets, epoch);
    // By the server's user, whose directory it is in: he could turn it to any other by a link.
    let made = programs.command_at(Path::new("mkdir")).arg(&own).stdin(Stdio::null()).output();
    let made = made.map_err(doing("starting mkdir, for the socket's directory"))?;
    if !made.status.success() {
        let words = String::from_utf8_lossy(&made.stderr).trim().to_string();
        return Err(PostgresError::Failed { program: "mkdir", status: made.status, words });
    }
    Ok(own)
}

/// Lets `command`, a client of PostgreSQL's, connect to the server whose sockets are in `sockets`.
pub(super) fn connect(command: &mut Command, sockets: &Path) {
    command.env("PGHOST", sockets).env("PGPORT", PORT.to_string());
    command.env("PGUSER", ROLE).env("PGDATABASE", "postgres").env("PGOPTIONS", OPTIONS);
}

/// Asks the server whose sockets are in `sockets`, and returns its answer.
///
/// # Errors
/// [`PostgresError::Failed`] with what it said instead.
pub fn ask(programs: &Programs, sockets: &Path, question: &str) -> Result<String, PostgresError> {
    ask_while(programs, sockets, question, None)
}

/// Asks as [`ask`] does, but doesn't wait for a server that hangs once `is_over`. The answer has to
/// be a short one.
///
/// # Errors
/// [`PostgresError::Ended`] then, [`PostgresError::Failed`] with what it said instead.
pub(super) fn ask_while(
    programs: &Programs,
    sockets: &Path,
    question: &str,
    is_over: Option<&dyn Fn() -> bool>,
) -> Result<String, PostgresError> {
    let mut psql = programs.client("psql");
    connect(&mut psql, sockets);
    psql.args(["-qAtX", "-v", "ON_ERROR_STOP=1"]).stdin(Stdio::piped());
    psql.stdout(Stdio::piped()).stderr(Stdio::piped());
    // Everybody on the machine sees arguments, and it may be a password.
    let output = psql.spawn().and_then(|mut child| {
        let input = child.stdin.take();
        // One that can't connect doesn't read it, and says why.
        let _ = input.map(|mut input| input.write_all(question.as_bytes()));
        while is_over.is_some() && child.try_wait()?.is_none() {
            if is_over.is_some_and(|is_over| is_over()) {
                child.kill()?;
                child.wait()?;
                return Ok(None);
            }
            thread::sleep(LOOK / 5);
        }
        child.wait_with_output().map(Some)
    });
    let output = output.map_err(doing("asking a server"))?.ok_or(PostgresError::Ended)?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).trim().to_string());
    }
    let mut words = String::from_utf8_lossy(&output.stderr).trim().to_string();
    if words.contains(&format!("role \"{ROLE}\" does not exist")) {
        words.push_str(&format!(". Quorate asks as that role: make it again with `{MAKE}`"));
    }
    if words.contains("too many clients") {
        words.push_str(". Quorate asks as one more: close some of them, or raise max_connections");
    }
    Err(PostgresError::Failed { program: "psql", status: output.status, words })
}
