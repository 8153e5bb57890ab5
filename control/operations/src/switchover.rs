//! Planned switchover of the PostgreSQL primary to the standby writer.

use std::cell::{Cell, RefCell};
use std::thread;
use std::time::Duration;

use quorate_fs::timeouts;
use quorate_instance::resets::pending;
use quorate_postgres::shutdown::ShutdownWatch;
use quorate_postgres::{PostgresError, ServerAddress, configuration, internal_role};
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_runtime::stall::StallTimer;
use quorate_spec::database::{self, START_TIMEOUT};
use quorate_spec::fault::Fault;
use quorate_spec::locate::ClusterDir;
use quorate_spec::poll::{IDLE_INTERVAL, Notify, notify_if_slow, poll_until};
use quorate_spec::regions::RegionRole;
use quorate_spec::reports::Primary;
use quorate_spec::{Result, bail, fault, process_work, waiting};
use quorate_status::check_openings_left;
use quorate_volume::cluster_file::ClusterFile;
use quorate_volume::switchover_notice::SwitchoverNotice;
use rustix::process::{Pid, test_kill_process};
use serde::{Deserialize, Serialize};

use crate::volume_state::await_writable;

/// How often open transactions are counted.
const DRAIN_POLL: Duration = Duration::from_millis(100);

/// How long a writer that shuts down may send no heartbeat.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the active writer may take to report its status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// How long the primary may take to report on its checkpointer.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// The checkpointer's pid, and whether it waits for storage or for a process that may. Only then do
/// the volume's writes count as its progress: otherwise they may all be those of clients.
const CHECKPOINTER: &str = "select pid, coalesce(wait_event_type in ('IO', 'LWLock'), false) \
    from pg_stat_activity where backend_type = 'checkpointer'";

const FAILED_OVER: &str = "the primary exited before the switchover, and a failover replaces it";

/// A completed switchover.
#[derive(Debug, Deserialize, Serialize)]
pub struct Switchover {
    /// The writer that ran the primary.
    pub from: String,
    /// The writer that runs it now: `from` again, if that restarted before the standby took over.
    pub to: String,
    /// The time from the stop request until the new primary accepted connections.
    pub downtime_seconds: f64,
    /// The read replica whose place the primary has taken, if the request has named one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replica: Option<String>,
}

/// Switches the primary over, after waiting up to `drain` for open transactions. Fails if the
/// shutdown had to be forced, or if the new primary does not start.
pub fn run(
    dir: &ClusterDir,
    drain: Duration,
    stop_writer: &dyn Fn(&str) -> Result<()>,
    is_cancelled: &dyn Fn() -> bool,
    notify: Notify<'_>,
) -> Result<Switchover> {
    timeouts::check()?;
    let (file, _) = database::running(dir)?;
    let primary = dir.reports().require_primary()?;
    let from = primary.writer.clone();
    let pid = writer_pid(&file, &from)?;
    let _hold = database::hold(dir, &primary)?;
    check_configuration(dir, &primary)?;
    check_standby(&file, notify)?;
    prepare_shutdown(dir, &file, &primary, drain, notify)?;
    let current = dir.reports().primary_with_epoch().filter(|(_, writer)| *writer == from);
    let (epoch, _) = current.ok_or_else(|| fault!(Conflict, "{FAILED_OVER}"))?;
    if is_cancelled() {
        bail!(Cancelled, "the switchover was cancelled, and the primary is unchanged");
    }
    let earlier = dir.reports().problems();
    // This fails if the standby is on another machine. It then detects the exit as a failure.
    let standby = file.writers().find(|writer| writer.name != from);
    let _notice = standby.map(|it| SwitchoverNotice::post(&dir.directory.join(&it.name), epoch));
    let clock = Clock::start();
    let mut shutdown = ShutdownWatch::new(&file, &dir.directory, dir.reports().own_state(&file));
    stop_writer(&from).map_err(|error| error.context(format!("cannot stop {from}")))?;
    notify_if_slow(notify, "waiting for PostgreSQL to shut down", || {
        while !shutdown.is_finished()
            && test_kill_process(pid).is_ok()
            && poll_until(HEARTBEAT_TIMEOUT, || shutdown.is_finished() || shutdown.is_progressing())
        {
        }
    });
    shutdown.verdict()?;
    let next = || dir.reports().primary_with_epoch().filter(|(next, _)| *next > epoch);
    let problem = || dir.reports().new_problem(&earlier);
    let is_over = || next().is_some() || problem().is_some() || dir.is_stopped();
    waiting::for_primary(dir, notify, is_over).map_err(
        |stalled| fault!(Timeout, "no new primary has started: {stalled}"; "see `quorate status`"),
    )?;
    let (epoch, to) = next().ok_or_else(|| match problem() {
        Some((writer, why)) => fault!(Failed, "PostgreSQL does not start on `{writer}`: {why}"),
        None if dir.is_stopped() => {
            fault!(Stopped, "the cluster was stopped: `{}` starts it", dir.command("up"))
        }
        None => fault!(Timeout, "no new primary has started yet: see `quorate status`"),
    })?;
    let downtime_seconds = clock.now().since(Timestamp::default()).as_secs_f64();
    let report = dir.reports().last_server().map(|server| server.report).unwrap_or_default();
    if let Some(fallback) = report.configuration.fallback.as_ref().filter(|own| own.epoch == epoch)
    {
        bail!(Failed, "the primary has moved to `{to}`, but {fallback}");
    }
    Ok(Switchover { from, to, downtime_seconds, replica: None })
}

fn writer_pid(file: &ClusterFile, name: &str) -> Result<Pid> {
    let pid = file.writers().find(|writer| writer.name == name).and_then(|writer| writer.pid);
    let pid = pid.and_then(|pid| Pid::from_raw(pid.cast_signed()));
    pid.ok_or_else(|| fault!(Unavailable, "the pid of the active writer is unknown"))
}

/// Fails unless the next server starts with the files of the `primary`.
fn check_configuration(dir: &ClusterDir, primary: &Primary) -> Result<()> {
    let is_remote = dir.reports().region().is_some_and(|own| own.role != RegionRole::Primary);
    if is_remote || primary.server.report.is_importing() {
        return Ok(());
    }
    if let Some(cause) = configuration::start_failure(&primary.server, &pending(&dir.directory))? {
        bail!(Refused, "PostgreSQL would not start again, so the primary is unchanged: {cause}";
            "correct the file, or remove the setting with `{}`", dir.command("pg reset NAME"));
    }
    Ok(())
}

/// Fails unless a standby writer can take over.
fn check_standby(file: &ClusterFile, notify: Notify<'_>) -> Result<()> {
    if file.all_writers().len() < 2 {
        bail!(Refused, "there is no standby writer: `quorate up` starts one");
    }
    await_writable(file)
        .map_err(|verdict| fault!(Unavailable, "{verdict}. The primary is unchanged"))?;
    let step = format!("waiting up to {START_TIMEOUT:?} for a standby writer to respond");
    notify_if_slow(notify, &step, || database::wait_standby(file))
}

/// Performs the steps during which the `primary` keeps running.
pub(crate) fn prepare_shutdown(
    dir: &ClusterDir,
    file: &ClusterFile,
    primary: &Primary,
    drain: Duration,
    notify: Notify<'_>,
) -> Result<()> {
    check_openings_left(file)?;
    let pid = writer_pid(file, &primary.writer)?;
    // This keeps the shutdown checkpoint short.
    let server = primary.server.address();
    let step = "writing a checkpoint while clients continue";
    notify_if_slow(notify, step, || checkpoint(dir, file, &server, notify)).map_err(|error| {
        if test_kill_process(pid).is_err() {
            return fault!(Conflict, "{FAILED_OVER}");
        }
        let cause = format!("the checkpoint failed, and the primary is unchanged: {error}");
        let hint = Some(format!("if it hangs, `kill -KILL {pid}` forces a failover"));
        Fault { cause, hint, ..error }
    })?;
    let step = format!("waiting up to {drain:?} for open transactions");
    if !notify_if_slow(notify, &step, || drain_transactions(&server, drain))? {
        notify(&format!("transactions still open after {drain:?} are rolled back"));
    }
    Ok(())
}

/// Waits for the transactions that are open now. Returns whether all finished within `timeout`.
fn drain_transactions(server: &ServerAddress, timeout: Duration) -> Result<bool, PostgresError> {
    let now = internal_role::query(server, "select extract(epoch from now())")?;
    let older = format!(
        "select count(*) from pg_stat_activity where backend_type = 'client backend' and \
         xact_start < to_timestamp({now})"
    );
    let clock = Clock::start();
    while internal_role::query(server, &older)? != "0" {
        if clock.now() > Timestamp::new(timeout) {
            return Ok(false);
        }
        thread::sleep(DRAIN_POLL);
    }
    Ok(true)
}

/// Runs a checkpoint, and gives up if it makes no progress for the shutdown timeout.
fn checkpoint(
    dir: &ClusterDir,
    file: &ClusterFile,
    server: &ServerAddress,
    notify: Notify<'_>,
) -> Result<()> {
    let timer = RefCell::new(StallTimer::new(timeouts::shutdown()));
    let sampled = Cell::new(Clock::start());
    let stalled = RefCell::new(None);
    let is_stalled = || {
        if sampled.get().now() >= Timestamp::new(IDLE_INTERVAL) {
            let mut timer = timer.borrow_mut();
            stalled.replace(timer.check(checkpoint_progress(dir, file)).err());
            timer.take_report().into_iter().for_each(notify);
            sampled.set(Clock::start());
        }
        stalled.borrow().is_some()
    };
    match (internal_role::query_while(server, "checkpoint", &is_stalled), stalled.take()) {
        (Err(PostgresError::Ended), Some(stalled)) => Err(stalled.into()),
        (outcome, _) => Ok(outcome.map(drop)?),
    }
}

/// Returns the progress of a checkpoint on the primary, which must run on this machine.
pub(crate) fn checkpoint_progress(dir: &ClusterDir, file: &ClusterFile) -> Option<String> {
    let server = dir.reports().primary()?.server.address();
    let clock = Clock::start();
    let is_late = || clock.now() > Timestamp::new(QUERY_TIMEOUT);
    // A server that is too busy to respond is judged by all of its writes.
    if let Ok(row) = internal_role::query_while(&server, CHECKPOINTER, &is_late)
        && let Some((pid, "f")) = row.split_once('|')
        && let Some(bytes) = pid.parse().ok().and_then(process_work::bytes_submitted)
    {
        return Some(format!("writing a checkpoint: {} pages written", bytes >> 13));
    }
    let vdl = file.connect(STATUS_TIMEOUT).ok()?.status().ok()?.vdl.lsn();
    Some(format!("writing a checkpoint: the volume is at LSN {vdl}"))
}
