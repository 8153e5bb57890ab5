//! Stops a running cluster from another process.

use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use procfs::process::{ProcState, Process};
use quorate_instance::mount;
use quorate_plane::attendance::SILENCE_MAX;
use quorate_postgres::shutdown::ShutdownWatch;
use quorate_runtime::stall::StallTimer;
use quorate_spec::archive::RESTORE_FILE;
use quorate_spec::clones::{self, IncompleteClone};
use quorate_spec::cluster::{self, Stopped};
use quorate_spec::fault::Fault;
use quorate_spec::locate::ClusterDir;
use quorate_spec::poll::{IDLE_INTERVAL, Notify, notify_if_slow, poll_until};
use quorate_spec::reports::CopyReport;
use quorate_spec::{Result, bail, fault, process_work, started_backup, waiting};
use quorate_volume::cluster_file::ClusterFile;
use rustix::process::{Pid, test_kill_process};
use serde::Serialize;

use crate::api::{OperationRequest, Session};

/// How long the supervisor may show no progress in stopping its processes.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// How long it may then take to remove its mount points.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the copy of a clone may show no progress. A failover has to fit in.
const COPY_TIMEOUT: Duration = Duration::from_secs(30);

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

/// Stops the cluster in `directory` and waits for it. Unless `now`, a clone first finishes copying,
/// and a backup gets the last commits. Fails if it does not, or if the shutdown of PostgreSQL had
/// to be forced.
pub fn stop(directory: &Path, now: bool, notify: Notify<'_>) -> Result<StoppedCluster> {
    let dir = &ClusterDir::new(directory);
    let file = dir.file().ok().flatten();
    let step = format!("cannot stop the cluster in {}", directory.display());
    // A stop that is already waiting may end as soon as it is made brief.
    let supervisor = cluster::running(directory).ok().flatten();
    supervisor
        .map_or(Ok(()), |pid| await_running(pid, notify))
        .map_err(|error| error.context(&step))?;
    // A restore resumes later, because a snapshot protects its backup.
    if !now && !directory.join(RESTORE_FILE).exists() {
        wait_until_copied(dir, notify)?;
    }
    clones::incomplete_notice(directory).iter().for_each(|notice| notify(notice));
    for (at, _) in file.iter().flat_map(mount::user_mounts) {
        notify(&format!("unmounting {} first: programs that use it will get errors", at.display()));
    }
    let mut shutdown =
        file.as_ref().map(|it| ShutdownWatch::new(it, directory, dir.reports().own_state(it)));
    shutdown.iter().for_each(|watch| watch.set_brief(now));
    let request = |pid| Ok(request_stop(dir, pid, notify)?.then_some(pid));
    let requested: Result<_> = supervisor.map_or(Ok(None), request);
    let mut requested = requested.map_err(|error| {
        shutdown.iter().for_each(|watch| watch.set_brief(false));
        error.context(&step)
    })?;
    let mut timer = StallTimer::new(STOP_TIMEOUT);
    let pid = loop {
        let stopped = match requested {
            Some(pid) => cluster::lock::wait_until_stopped(directory, pid, IDLE_INTERVAL),
            None => cluster::stop(directory, IDLE_INTERVAL),
        };
        if shutdown.as_mut().is_some_and(ShutdownWatch::is_progressing) {
            timer.restart();
        }
        let cause = match stopped {
            Ok(Stopped::Ended(pid)) => break Some(pid),
            Ok(Stopped::NotRunning) => break supervisor,
            Ok(Stopped::StillRunning(pid)) => {
                requested = Some(pid);
                let Err(stalled) =
                    timer.check(file.as_ref().and_then(|file| stop_progress(dir, file)))
                else {
                    timer.take_report().into_iter().for_each(notify);
                    continue;
                };
                fault!(Timeout, "process {pid} has not exited: {stalled}";
                    "check with `ps {pid}` whether it is suspended")
            }
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                fault!(Denied, "it belongs to another user"; "run this command as that user")
            }
            Err(error) => Fault::of(&error),
        };
        return Err(cause.context(step));
    };
    let mut clones = Vec::new();
    if let Some(file) = file.filter(|file| pid.is_some() && file.postgres.is_some()) {
        clones = clones::incomplete(&file, directory);
        poll_until(CLEANUP_TIMEOUT, || !file.mounts().exists());
        shutdown.as_ref().map_or(Ok(()), ShutdownWatch::verdict)?;
        // The primary of another machine continues the backup.
        let check = |watch: &ShutdownWatch| match file.machines {
            Some(_) => Ok(watch.check_archived()?),
            None => check_backup(watch, directory, now),
        };
        shutdown.as_ref().map_or(Ok(()), check)?;
    }
    Ok(StoppedCluster { was_running: pid.is_some(), pid, clones })
}

/// Checks that the backup of the stopped cluster in `directory` has every commit. During a
/// failover, no writer uploads the last ones.
pub fn check_backup(watch: &ShutdownWatch, directory: &Path, is_brief: bool) -> Result<()> {
    let dir = ClusterDir::new(directory);
    let has_backup = started_backup::load(directory).is_some();
    if has_backup && !is_brief && !watch.was_final() {
        bail!(Failed, "the database has stopped and its data is kept, but no primary has confirmed \
            that the backup has every commit"; "run `{}`, and stop it again", dir.command("up"));
    }
    Ok(watch.check_archived()?)
}

/// Returns the progress of a cluster's shutdown. While a writer runs, the nodes' writes may be
/// those of clients.
fn stop_progress(dir: &ClusterDir, file: &ClusterFile) -> Option<String> {
    let mut writers = file.writers().filter_map(|writer| Pid::from_raw(writer.pid?.cast_signed()));
    dir.reports().progress().or_else(|| {
        let nodes = file.nodes.iter().filter_map(|node| node.pid);
        writers.all(|pid| test_kill_process(pid).is_err()).then(|| process_work::node_stop(nodes))
    })
}

/// Has the supervisor `pid` begin to stop, through the admin API. Returns false if it is to get a
/// signal instead. On one machine of several, the API would stop the database.
fn request_stop(dir: &ClusterDir, pid: i32, notify: Notify<'_>) -> Result<bool> {
    let stop = |session: Session| {
        let id = Session::new_id()?;
        session.start(&id, &OperationRequest::Stop {})?;
        session.follow::<()>(&id, &|_| ())
    };
    let is_alone = dir.running().is_ok_and(|file| file.machines.is_none());
    let session = is_alone.then(|| Session::with_supervisor(dir)).flatten();
    // The supervisor may exit before it has answered.
    if session.is_some_and(|session| stop(session).is_ok()) || dir.is_stopped() {
        return Ok(true);
    }
    await_running(pid, notify).map(|()| false)
}

/// Fails if the process `pid` stays suspended. A signal cannot be withdrawn, and would stop the
/// cluster whenever that process resumes.
fn await_running(pid: i32, notify: Notify<'_>) -> Result<()> {
    let is_running = || {
        let state = Process::new(pid).and_then(|process| process.stat()?.state());
        !matches!(state, Ok(ProcState::Stopped))
    };
    let step = "waiting for the supervisor, which is suspended";
    if !notify_if_slow(notify, step, || poll_until(SILENCE_MAX, is_running)) {
        bail!(Unavailable, "its supervisor, process {pid}, is suspended. Nothing has changed";
            "resume it with `kill -CONT {pid}`, and repeat the command");
    }
    Ok(())
}

/// Waits until the cluster, if it is a running clone, has copied all pages.
fn wait_until_copied(dir: &ClusterDir, notify: Notify<'_>) -> Result<()> {
    let directory = &dir.directory;
    let is_incomplete = || directory.join(clones::ORIGIN_FILE).exists();
    if !is_incomplete() || cluster::running(directory)?.is_none() {
        return Ok(());
    }
    let reports = dir.reports();
    let failed = reports.last_server().filter(|server| !server.report.is_open());
    if let Some(problem) = failed.and_then(|server| server.report.problem.clone()) {
        bail!(Unavailable, "the clone in {} is not fully copied, and was not stopped: {problem}",
            directory.display(); "`--now` stops it anyway");
    }
    let first = reports.copy().percent.unwrap_or_default();
    notify(&format!("waiting for the clone to finish copying: {first} % of its pages are copied"));
    let progress = || {
        let reports = dir.reports();
        if reports.primary().is_none() {
            return reports.progress();
        }
        let CopyReport { percent, pages, .. } = reports.copy();
        Some(format!("copying: {} %, {pages} pages", percent?))
    };
    let waited = waiting::while_progressing(COPY_TIMEOUT, notify, progress, || !is_incomplete());
    let Err(stalled) = waited else { return Ok(()) };
    bail!(Timeout, "the clone in {} was not stopped: {stalled}", directory.display();
        "start the source cluster, or stop the clone anyway with `--now`")
}
