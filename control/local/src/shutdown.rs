//! Stops a running cluster from another process.

use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use quorate_cluster::archive::RESTORE_FILE;
use quorate_cluster::clones::{self, IncompleteClone};
use quorate_cluster::cluster::{self, Stopped};
use quorate_cluster::locate::ClusterDir;
use quorate_cluster::poll::{Notify, poll_until};
use quorate_cluster::{Result, database};
use quorate_postgres::shutdown::ShutdownWatch;
use quorate_volume::cluster_file::ClusterFile;
use serde::Serialize;

use crate::api::{OperationRequest, Session};
use crate::mount;

/// How long the supervisor may show no progress in stopping its processes.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// How long it may then take to remove its mount points.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the copy of a clone may show no progress.
const COPY_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of [`stop`].
#[derive(Debug, Serialize)]
pub struct StoppedCluster {
    /// Whether the cluster was running.
    pub was_running: bool,
    /// The process ID of its supervisor.
    pub pid: Option<i32>,
    /// Its clones that cannot finish copying until it runs again.
    pub clones: Vec<IncompleteClone>,
}

/// Stops the cluster in `directory` and waits for it. Unless `now`, a clone first finishes copying.
/// Fails if the shutdown of PostgreSQL had to be forced.
pub fn stop(directory: &Path, now: bool, notify: Notify<'_>) -> Result<StoppedCluster> {
    let file = ClusterFile::load(directory).ok().flatten();
    // A restore resumes later, because a lease protects its backup.
    if let Some(file) = file.as_ref().filter(|_| !now && !directory.join(RESTORE_FILE).exists()) {
        wait_until_copied(file, directory, notify)?;
    }
    for (at, _) in file.iter().flat_map(mount::user_mounts) {
        notify(&format!("unmounting {} first: programs that use it will get errors", at.display()));
    }
    let mut shutdown = file.as_ref().map(|it| ShutdownWatch::new(it, directory));
    let failed = |cause| format!("cannot stop the cluster in {}: {cause}", directory.display());
    let supervisor = cluster::running(directory).ok().flatten();
    let requested = supervisor.filter(|_| request_stop(&ClusterDir::new(directory)));
    let pid = loop {
        let stopped = match requested {
            Some(pid) => cluster::lock::wait_until_stopped(directory, pid, STOP_TIMEOUT),
            None => cluster::stop(directory, STOP_TIMEOUT),
        };
        let is_progressing = shutdown.as_mut().is_some_and(ShutdownWatch::is_progressing);
        let cause = match stopped {
            Ok(Stopped::Ended(pid)) => break Some(pid),
            Ok(Stopped::NotRunning) => break None,
            Ok(Stopped::StillRunning(_)) if is_progressing => {
                notify("PostgreSQL is still shutting down");
                continue;
            }
            Ok(Stopped::StillRunning(pid)) => format!(
                "process {pid} has not exited within {STOP_TIMEOUT:?}. Hint: check with `ps {pid}` \
                 whether it is suspended"
            ),
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                "it belongs to another user. Hint: run this command as that user".into()
            }
            Err(error) => error.to_string(),
        };
        return Err(failed(cause).into());
    };
    let mut clones = Vec::new();
    if let Some(file) = file.filter(|file| pid.is_some() && file.postgres.is_some()) {
        clones = clones::incomplete(&file, directory);
        poll_until(CLEANUP_TIMEOUT, || !file.mounts().exists());
        shutdown.as_ref().map_or(Ok(()), ShutdownWatch::verdict)?;
    }
    Ok(StoppedCluster { was_running: pid.is_some(), pid, clones })
}

/// Asks the supervisor to stop, through the admin API. Returns whether that worked. On one machine
/// of several, the API would stop the database instead.
fn request_stop(dir: &ClusterDir) -> bool {
    let stop = |session: Session| session.start(&Session::new_id()?, &OperationRequest::Stop {});
    !dir.is_machine() && Session::with_supervisor(dir).is_some_and(|it| stop(it).is_ok())
}

/// Waits until the cluster, if it is a running clone, has copied all pages.
fn wait_until_copied(file: &ClusterFile, directory: &Path, notify: Notify<'_>) -> Result<()> {
    let copied = || clones::progress(&database::sockets(file, &database::primary(file)?));
    let Some(mut last) = copied() else { return Ok(()) };
    notify(&format!("waiting for the clone to finish copying: {last} % of its pages are copied"));
    while poll_until(COPY_TIMEOUT, || copied() != Some(last)) {
        match copied() {
            Some(more) => last = more,
            None => return Ok(()),
        }
    }
    Err(format!(
        "the clone in {} was not stopped: its copy is stalled at {last} %. A stopped clone is lost \
         once its source discards the missing pages. Hint: start the source cluster, or stop the \
         clone anyway with `--now`",
        directory.display()
    )
    .into())
}
