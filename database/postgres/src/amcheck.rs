//! Checks the tables and indexes of a running server with `pg_amcheck`.

use std::io;
use std::time::Duration;

use quorate_fs::files::Files;
use quorate_fs::pages::Pages;
use quorate_runtime::clock::{Clock, Timestamp};

use crate::sql::Session;
use crate::{
    PORT, PostgresError, Programs, ServerAddress, datadir, doing, internal_role, job, requirements,
};

/// Lists the databases with a prepared transaction, as JSON.
const WITH_PREPARED: &str =
    "select coalesce(json_agg(distinct database), '[]') from pg_prepared_xacts";

/// Returns the statement that rolls back one prepared transaction of the session's database.
const NEXT_ROLLBACK: &str = "select format('rollback prepared %L', gid) from pg_prepared_xacts \
    where database = current_database() limit 1";

/// Gives the functions of indexes the search path of a client. `amcheck` would run them without
/// one.
const SET_SEARCH_PATHS: &str = r#"
    update pg_proc set proconfig = proconfig || concat_ws(', ',
        coalesce((select line from pg_db_role_setting, unnest(setconfig) line
            where setrole = 0 and line ~ '^search_path=.'
                and setdatabase = (select oid from pg_database where datname = current_database())),
            'search_path="$user", public'),
        pronamespace::regnamespace)
    where oid >= 16384 and probin is null and coalesce(proconfig::text, '') !~ 'search_path='
        and provolatile = 'i'"#;

/// No client uses the copy, so a lock that is not released at once never is.
const LOCK_TIMEOUT: &str = "-c lock_timeout=60s";

const CONNECT_TIMEOUT: Duration = Duration::from_secs(120);

/// Checks all databases of the server on `files`, whose socket is in `sockets`. It installs the
/// extension `amcheck` in each, alters their functions and rolls back their prepared transactions,
/// so the server must be a copy. `on_line` receives the progress.
///
/// # Errors
/// [`PostgresError::Failed`] with the last findings if anything is corrupt.
pub fn run<P: Pages>(
    programs: &Programs,
    files: &Files<P>,
    server: &ServerAddress,
    is_over: &dyn Fn() -> bool,
    on_line: &mut dyn FnMut(&str),
) -> Result<(), PostgresError> {
    roll_back_prepared(server, is_over)?;
    for database in requirements::databases(server, true)? {
        Session::connect_to(server, &database, is_over)?.ask(SET_SEARCH_PATHS, is_over)?;
    }
    let options = format!("{} {LOCK_TIMEOUT}", server.session_options());
    let mut command = datadir::programs_for(programs, files)?.job("pg_amcheck");
    command.env("PGOPTIONS", options).arg("--host").arg(&server.sockets);
    command.args(["--port", &PORT.to_string(), "--username", internal_role::ROLE, "--no-password"]);
    command.args(["--all", "--install-missing", "--heapallindexed", "--progress"]);
    job::run("pg_amcheck", command, is_over, on_line).map(drop)
}

fn roll_back_prepared(
    server: &ServerAddress,
    is_over: &dyn Fn() -> bool,
) -> Result<(), PostgresError> {
    let connect = |database: &str| {
        // The lock on a catalog may keep this session out too.
        let clock = Clock::start();
        let is_late = || clock.now() > Timestamp::new(CONNECT_TIMEOUT);
        Session::connect_to(server, database, &|| is_over() || is_late()).map_err(|error| {
            let locked = format!("a prepared transaction keeps sessions out of {database:?}");
            if is_late() { doing("checking the database")(io::Error::other(locked)) } else { error }
        })
    };
    let names = connect("postgres")?.ask(WITH_PREPARED, is_over)?;
    for database in serde_json::from_str::<Vec<String>>(&names).unwrap_or_default() {
        let session = connect(&database)?;
        while let rollback = session.ask(NEXT_ROLLBACK, is_over)?
            && !rollback.is_empty()
        {
            session.ask(&rollback, is_over)?;
        }
    }
    Ok(())
}
