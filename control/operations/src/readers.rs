//! The checks before a read replica is added, and the waits for its start and its stop.

use std::net::SocketAddr;
use std::time::Duration;

use quorate_postgres::pause::Hold;
use quorate_postgres::replica::Waiting;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_spec::fault::Fault;
use quorate_spec::locate::ClusterDir;
use quorate_spec::poll::Notify;
use quorate_spec::replicas::{self, ReplicaSet};
use quorate_spec::{Result, bail, database, fault, waiting};
use quorate_volume::cluster_file::ClusterFile;

use crate::switchover;

/// How long [`wait_until_open`] waits for a new replica that makes no progress.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// How long [`wait_until_open`] waits before it reports what the replica is waiting for.
const NOTICE_DELAY: Duration = Duration::from_secs(1);

/// Returns the cluster file and the configured replicas of a running cluster.
pub fn configured(dir: &ClusterDir) -> Result<(ClusterFile, ReplicaSet)> {
    let (file, _) = database::running(dir)?;
    let replicas = ReplicaSet::of(&file).ok_or_else(|| {
        let up = dir.command("up");
        fault!(Refused, "this cluster has no read-only endpoint"; "restart it with `{up}`")
    })?;
    Ok((file, replicas))
}

/// Fails during an import, or if the autoscaler would remove a further replica at once.
pub fn check_room(dir: &ClusterDir) -> Result<()> {
    let (file, _) = configured(dir)?;
    if dir.reports().is_importing() {
        bail!(Conflict, "cannot add a replica during an import"; "finish or cancel it");
    }
    let count = replicas::serving(&file).len();
    match dir.settings()?.compute.replica_count.0 {
        Some(range) if count >= range.max => {
            bail!(Refused, "cannot add a replica: the cluster has {count}, and its replica count \
                is set to {range}";
                "raise the maximum with `{}`", dir.command("pg resize --replica-count MIN..MAX"))
        }
        Some(_) | None => Ok(()),
    }
}

/// Waits until the replica `name`, which has just been added, accepts connections. Returns its name
/// and the read-only endpoint. `notify` receives what a slow start is waiting for.
pub fn wait_until_open(
    dir: &ClusterDir,
    name: String,
    notify: Notify<'_>,
) -> Result<(String, SocketAddr)> {
    let (file, set) = configured(dir)?;
    let is_open = || dir.reports().open_replica(&name).is_some();
    // A replica starts only while the primary runs.
    let _hold = dir.reports().primary().map(|primary| Hold::request(&primary.server));
    let (clock, mut reported) = (Clock::start(), None);
    let progress = || start_progress(dir, &file, &name);
    let waited = waiting::while_progressing(START_TIMEOUT, notify, progress, || {
        if clock.now() > Timestamp::new(NOTICE_DELAY)
            && dir.reports().replica_problem(&name).is_none()
            && let Some(waiting) = dir.reports().replica_waiting(&name)
            && reported.as_ref() != Some(&waiting)
        {
            notify(&format!("{name} is {waiting}"));
            reported = Some(waiting);
        }
        is_open() || dir.is_stopped()
    });
    if dir.is_stopped() {
        let up = dir.command("up");
        bail!(Stopped, "the cluster was stopped"; "`{up}` starts it with {name}");
    }
    if is_open() {
        return Ok((name, set.address));
    }
    waited.unwrap_or_else(|stalled| notify(&stalled.to_string()));
    let hint = format!("Hint: see `{}`", dir.command("pg status"));
    let state = match (dir.reports().replica_problem(&name), dir.reports().replica_waiting(&name)) {
        (Some(problem), _) => format!("retrying: {problem}. {hint}"),
        (None, Some(waiting)) => waiting.to_string(),
        (None, None) => format!("starting. {hint}"),
    };
    bail!(Timeout, "{name} was added, but does not accept connections yet. It keeps {state}")
}

/// Returns the progress of the work that the starting replica `name` waits for.
fn start_progress(dir: &ClusterDir, file: &ClusterFile, name: &str) -> Option<String> {
    match dir
        .reports()
        .replica_waiting(name)
        .filter(|_| dir.reports().replica_problem(name).is_none())?
    {
        Waiting::Primary => dir.reports().progress(),
        Waiting::Checkpoint => switchover::checkpoint_progress(dir, file),
        Waiting::Replay => {
            dir.reports().replica_servers(name).iter().find_map(|server| server.report.progress())
        }
        Waiting::Transactions(_) => None,
    }
}

/// Returns the error for a replica `name` that is not among the configured ones.
#[must_use]
pub fn unknown(dir: &ClusterDir, name: &str) -> Fault {
    if dir.reports().reading_standbys().any(|standby| standby == name) {
        return fault!(Refused, "{name} is the standby writer, which has no settings of its own";
            "to stop its reads, restart with `--standby-reads off`, or without `standby_reads` in \
            quorate.toml");
    }
    fault!(NotFound, "there is no replica `{name}`"; "`{}` lists them", dir.command("pg status"))
}

/// Waits until the replica `name`, which has just been removed, has stopped.
pub fn wait_until_stopped(dir: &ClusterDir, name: &str) -> Result<()> {
    configured(dir)?;
    database::wait(
        || dir.reports().replica_servers(name).is_empty(),
        "the replica has not stopped. Hint: see its log",
    )
}
