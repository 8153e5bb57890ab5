//! Quorate's internal sessions with a server, used by read replicas and commands.
//!
//! They use a dedicated role with peer authentication, so they keep working whatever users do to
//! passwords, privileges and timeouts. Clients cannot connect as that role, because the first
//! `host` lines of `pg_hba.conf` reject it.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, thread};

use crate::file_access::LineEdit;
use crate::offline::Offline;
use crate::sql::{Session, after};
use crate::{
    PORT, PostgresError, Programs, SERVER_POLL, ServerAddress, USER, datadir, doing, prepend, put,
    socket,
};

pub use crate::sql::{MAKE, ROLE};

const RELOAD_TIMEOUT: Duration = Duration::from_secs(20);

/// The first lines of `pg_hba.conf`. The first matching line applies.
pub(super) const ACCESS: [&str; 2] =
    ["local all quorate peer map=quorate", "local replication quorate peer map=quorate"];

/// The first lines of `pg_hba.conf` that apply to TCP connections, on a server that has clients.
pub(super) const NO_TCP: [&str; 2] =
    ["host all quorate all reject", "host replication quorate all reject"];

/// Returns whether the contents of a `pg_hba.conf` keep TCP clients from using Quorate's role.
pub(super) fn is_rejected_over_tcp(access: &str) -> bool {
    let applies = |line: &&str| {
        line.split_whitespace().next().is_some_and(|kind| kind != "local" && !kind.starts_with('#'))
    };
    access.lines().filter(applies).take(NO_TCP.len()).eq(NO_TCP)
}

/// Returns whether they begin with the lines that admit that role.
pub(super) fn is_admitted_first(access: &str) -> bool {
    let lines = access.lines().filter(|line| !line.trim().is_empty() && !line.starts_with('#'));
    lines.take(ACCESS.len()).eq(ACCESS)
}

/// Moves Quorate's lines to the top of the `rules` at `path`, unless they reject the role over TCP
/// already. A server reports a missing file itself.
pub(super) fn reject_over_tcp(
    programs: &Programs,
    path: &Path,
    rules: &str,
) -> Result<(), PostgresError> {
    if rules.is_empty() || is_rejected_over_tcp(rules) {
        return Ok(());
    }
    let lines = [ACCESS, NO_TCP].concat();
    let edit = |own: &[u8]| {
        if lines.iter().any(|line| line.as_bytes() == own) {
            LineEdit::Remove
        } else {
            LineEdit::Keep
        }
    };
    programs
        .files()
        .edit(path, &lines, edit)
        .map_err(doing("adding the lines that reject Quorate's role to pg_hba.conf"))
}

/// Makes sure that the next server admits Quorate's role, whichever user runs it.
pub(super) fn admit(offline: &Offline<'_>) -> Result<(), PostgresError> {
    let Offline { programs, data, storage, .. } = offline;
    let access = datadir::read(*storage, "data/pg_hba.conf")?;
    if !is_admitted_first(&access) {
        let make = format!("if to_regrole('{ROLE}') is null then {MAKE}; end if");
        offline.execute(&format!("do $$ begin {make}; end $$"))?;
        prepend(programs, &data.join("pg_hba.conf"), &ACCESS)?;
    }
    let known = datadir::read(*storage, "data/pg_ident.conf")?;
    for name in programs.names() {
        let line = format!("quorate {name} {ROLE}");
        if !known.lines().any(|it| it == line) {
            // The last line may lack its newline.
            put(programs, &data.join("pg_ident.conf"), &format!("\n{line}\n"))?;
        }
    }
    Ok(())
}

/// Returns the second socket directory of the server of `epoch`, to which its replicas connect.
pub(super) fn address(sockets: &Path, epoch: u64) -> PathBuf {
    sockets.join(epoch.to_string())
}

/// Makes that directory, and removes those of earlier epochs. In both directories, [`socket`] will
/// lead to the socket of a server with this `port`.
pub(super) fn make_address(
    programs: &Programs,
    sockets: &Path,
    epoch: u64,
    port: u16,
) -> Result<PathBuf, PostgresError> {
    for found in fs::read_dir(sockets).into_iter().flatten().flatten() {
        let _ = match found.file_type() {
            Ok(kind) if kind.is_dir() => fs::remove_dir_all(found.path()),
            _ => fs::remove_file(found.path()),
        };
    }
    let own = address(sockets, epoch);
    // As the server's user, who could redirect these paths with a link.
    let failed = || doing("creating the server's socket directory");
    programs.files().create_directory(&own, 0o777).map_err(failed())?;
    if port != PORT {
        let target = PathBuf::from(format!(".s.PGSQL.{port}"));
        for directory in [sockets, &own] {
            programs.files().symlink(&target, &socket(directory)).map_err(failed())?;
        }
    }
    Ok(own)
}

/// Runs SQL on `server`. Returns a line for each row, with `|`
/// between its columns.
///
/// # Errors
/// [`PostgresError::Io`] with the server's message and SQLSTATE.
pub fn query(server: &ServerAddress, statement: &str) -> Result<String, PostgresError> {
    query_while(server, statement, &|| false)
}

/// Runs SQL as [`query`] does, but returns [`PostgresError::Ended`] once `is_over`.
///
/// # Errors
/// As [`query`].
pub fn query_while(
    server: &ServerAddress,
    statement: &str,
    is_over: &dyn Fn() -> bool,
) -> Result<String, PostgresError> {
    Session::connect(server, is_over)?.ask(statement, is_over)
}

/// Runs SQL as [`query_while`] does, in a session that fails to start if those of clients do.
///
/// # Errors
/// As [`query`].
pub fn probe(
    server: &ServerAddress,
    statement: &str,
    is_over: &dyn Fn() -> bool,
) -> Result<String, PostgresError> {
    Session::probe(server, is_over)?.ask(statement, is_over)
}

/// Sets the password of the database's first user. Only its SCRAM verifier is sent to the server.
///
/// # Errors
/// As [`query`].
pub fn set_password(server: &ServerAddress, password: &str) -> Result<(), PostgresError> {
    // A verifier consists of base64, `$` and `:`, so it needs no quoting.
    let verifier = postgres_protocol::password::scram_sha_256(password.as_bytes());
    query(server, &format!("alter role {USER} password '{verifier}'")).map(drop)
}

/// Makes `server` reload its configuration, and waits until new sessions have that.
///
/// # Errors
/// As [`query`].
pub fn reload(server: &ServerAddress) -> Result<(), PostgresError> {
    // The postmaster signals its children first, and takes no connection until it has finished.
    let is_late = &after(RELOAD_TIMEOUT);
    let session = Session::connect(server, is_late)?;
    let loaded = || session.ask("select pg_conf_load_time()", is_late);
    let before = loaded()?;
    session.ask("select pg_reload_conf()", is_late)?;
    // After an error in the settings, the time stays.
    let is_futile = after(RELOAD_TIMEOUT / 10);
    while loaded()? == before && !is_futile() {
        thread::sleep(SERVER_POLL);
    }
    Ok(())
}
