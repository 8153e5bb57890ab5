//! The state of a local cluster's PostgreSQL primary, and its superuser password.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use quorate_postgres::pause::Hold;
use quorate_postgres::{SOCKETS, internal_role, replica};
use quorate_runtime::env::real::random;
use quorate_runtime::stall::StallTimer;
use quorate_runtime::{state_file, user_file};
use quorate_volume::client::{Client, ClientError};
use quorate_volume::cluster_file::{ClusterFile, Member};
use quorate_wire::wire::HelloRefusal;

use crate::locate::ClusterDir;
use crate::poll::poll_until;
use crate::reports::Primary;
use crate::{Result, bail, fault};

/// The file in a cluster directory that holds the password of the PostgreSQL superuser.
pub const PASSWORD_FILE: &str = "postgres.password";

/// How long PostgreSQL may make no progress in starting.
pub const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The timeout of one attempt to connect to a standby writer.
const STANDBY_TIMEOUT: Duration = Duration::from_millis(200);

/// Returns the cluster file and the read-write endpoint. Fails unless the cluster is running
/// PostgreSQL.
pub fn running(dir: &ClusterDir) -> Result<(ClusterFile, SocketAddr)> {
    let file = dir.running_or_hint("up --postgres")?;
    let address = file.postgres.ok_or_else(|| {
        fault!(Refused, "this cluster does not run PostgreSQL";
            "create one that does with `quorate up --postgres --dir ANOTHER`")
    })?;
    Ok((file, address))
}

/// Reads the superuser password of the cluster in `directory`.
pub fn password(directory: &Path) -> Result<String> {
    let path = directory.join(PASSWORD_FILE);
    user_file::read_password(&path).map_err(|error| {
        let hint = match error.kind() == io::ErrorKind::NotFound {
            true => "`quorate pg password` generates a new one",
            false => "correct or remove the file. `quorate pg password` then sets the password",
        };
        let path = path.display();
        fault!(Denied, "cannot read the password from {path}: {error}"; "{hint}")
    })
}

/// Generates the password file of the cluster in `directory`, unless it exists.
pub fn create_password(directory: &Path) -> io::Result<()> {
    let path = directory.join(PASSWORD_FILE);
    let unusable = |error: io::Error| {
        io::Error::new(error.kind(), format!("cannot read {}: {error}", path.display()))
    };
    match user_file::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(unusable(error)),
        Ok(text) if text.trim().is_empty() => {
            return Err(unusable(io::Error::other("it is empty")));
        }
        // An existing database starts even if the text is no valid password.
        Ok(_) => return Ok(()),
    }
    state_file::store_private(&path, format!("{:016x}{:016x}", random()?, random()?))
}

/// Gives the password file `to` the contents of `from`, if it `may_replace` it. Otherwise fails if
/// the two differ.
pub fn share_password(from: &Path, to: &Path, may_replace: bool) -> Result<()> {
    let password =
        user_file::read_password(from).map_err(|it| fault!(Denied, "cannot read them: {it}"))?;
    match user_file::read_password(to) {
        Ok(other) if other == password => Ok(()),
        // This keeps the file's permissions.
        Ok(_) if may_replace => Ok(fs::write(to, password)?),
        Ok(_) | Err(_) => bail!(Refused, "the secondary cluster's password file differs"),
    }
}

/// Sets the superuser's password to that of the password file, which is generated if missing.
pub fn apply_password(dir: &ClusterDir) -> Result<()> {
    running(dir)?;
    let primary = dir.reports().require_primary()?;
    let _hold = hold(dir, &primary)?;
    create_password(&dir.directory)?;
    Ok(internal_role::set_password(&primary.server.address(), &password(&dir.directory)?)?)
}

/// Returns the socket directory of the PostgreSQL server on the writer `name`.
#[must_use]
pub fn sockets(file: &ClusterFile, name: &str) -> PathBuf {
    file.files_of(name).with_file_name(SOCKETS)
}

/// Returns the socket directories of all writers.
#[must_use]
pub fn all_sockets(file: &ClusterFile) -> Vec<PathBuf> {
    file.all_writers().iter().map(|writer| sockets(file, &writer.name)).collect()
}

/// Resumes the `primary` if it is paused, and keeps it running until the result is dropped.
pub fn hold(dir: &ClusterDir, primary: &Primary) -> Result<Option<Hold>> {
    let report = || dir.reports().writer(&primary.writer).map(|server| server.report);
    let timer = RefCell::new(StallTimer::new(START_TIMEOUT));
    let check = || timer.borrow_mut().check(report().and_then(|report| report.progress()));
    let hold =
        Hold::acquire(&primary.server, &|| check().is_err()).map_err(|error| match check() {
            Ok(()) => fault!(Unavailable, "{error}"; "see `quorate pg status`"),
            Err(stalled) => {
                fault!(Timeout, "cannot resume the primary: {stalled}"; "see `quorate pg status`")
            }
        })?;
    if hold.is_some() && !report().is_some_and(|report| report.is_open()) {
        bail!(Unavailable, "resuming the primary: it does not start"; "see `quorate pg status`");
    }
    Ok(hold)
}

/// Makes sure that the `primary` has a recent checkpoint, which keeps the recovery of a copy short.
/// A paused primary has one, and stays paused.
pub fn prepare_copy(dir: &ClusterDir, primary: &Primary, is_over: &dyn Fn() -> bool) -> Result<()> {
    if dir.reports().writer(&primary.writer).is_some_and(|server| server.report.is_paused()) {
        return Ok(());
    }
    let _hold = hold(dir, primary)?;
    Ok(replica::prepare(&primary.server.address(), is_over)?)
}

/// Waits for `condition`, and fails with the message `otherwise` after [`START_TIMEOUT`].
pub fn wait(condition: impl FnMut() -> bool, otherwise: &str) -> Result<()> {
    if poll_until(START_TIMEOUT, condition) { Ok(()) } else { bail!(Timeout, "{otherwise}") }
}

/// Waits until there is a standby writer.
pub fn wait_standby(file: &ClusterFile) -> Result<()> {
    let is_standby = |writer: &Member| {
        let connected = Client::connect(writer.address, &file.access(), STANDBY_TIMEOUT);
        matches!(connected, Err(ClientError::Hello(HelloRefusal::Standby)))
    };
    wait(|| file.running_writers().iter().any(is_standby), "timed out waiting for a standby writer")
}
