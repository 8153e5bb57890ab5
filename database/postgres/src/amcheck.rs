//! Checks the tables and indexes of a running server with `pg_amcheck`.

use std::path::Path;

use quorate_fs::files::Files;
use quorate_fs::pages::Pages;

use crate::{PORT, PostgresError, Programs, datadir, internal_role, job, session_options};

/// Checks all databases of the server on `files`, whose socket is in `sockets`. It installs the
/// extension `amcheck` in each, so the server must be a copy. `on_line` receives the progress.
///
/// # Errors
/// [`PostgresError::Failed`] with the last findings if anything is corrupt.
pub fn run<P: Pages>(
    programs: &Programs,
    files: &Files<P>,
    sockets: &Path,
    is_over: &dyn Fn() -> bool,
    on_line: &mut dyn FnMut(&str),
) -> Result<(), PostgresError> {
    let mut command = datadir::programs_for(programs, files)?.job("pg_amcheck");
    command.env("PGOPTIONS", session_options(sockets)).arg("--host").arg(sockets);
    command.args(["--port", &PORT.to_string(), "--username", internal_role::ROLE, "--no-password"]);
    command.args(["--all", "--install-missing", "--heapallindexed", "--progress"]);
    job::run("pg_amcheck", command, is_over, on_line).map(drop)
}
