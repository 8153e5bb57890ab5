//! Backtracks a database in place to an earlier restore point.

use std::path::Path;
use std::time::Duration;

use quorate_admin::cluster_status::examine;
use quorate_cluster::database::{self, START_TIMEOUT};
use quorate_cluster::locate::ClusterDir;
use quorate_cluster::poll::{Notify, notify_if_slow, poll_until};
use quorate_cluster::restore::{RESTORE_POINTS_FILE, RestorePoint, RestoreTarget, WallTime};
use quorate_cluster::{Result, clones};
use quorate_core::lsn::Lsn;
use quorate_postgres::restore_points::{DiscardedRange, RestorePoints, now};
use quorate_postgres::{State, is_run_by_first_release};
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_volume::cluster_file::ClusterFile;
use quorate_volume::config_file::WriterFile;
use quorate_volume::volume::{Volume, VolumeConfig, VolumeError};
use serde::{Deserialize, Serialize};

/// The timeout of the backtrack of the volume.
const BACKTRACK_TIMEOUT: Duration = Duration::from_secs(30);

/// How long to wait for a write quorum before giving up without a change.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);

/// The gap between the restore point and the requested time that is reported, in milliseconds.
const IDLE_MS: i64 = 1000;

const UNCHANGED: &str = "The database is unchanged";

/// What a backtrack means for other systems.
const CONSEQUENCES: &str = "\
Unlogged tables are empty, replication slots are dropped and subscriptions are disabled.
The WAL continues on a new timeline: take a new base backup, and resynchronize subscribers, CDC \
consumers and external standbys.";

/// The same while the writers of an earlier release are running.
const UNPROTECTED: &str = "\
This cluster still runs Quorate 0.1.0, which reuses WAL positions and file names. Drop all \
replication slots, disable subscriptions, rebuild external standbys and start a new WAL archive.";

/// A completed backtrack.
#[derive(Debug, Deserialize, Serialize)]
pub struct Backtracked {
    /// The LSN that the database was backtracked to, with its time if that is known.
    pub point: String,
    /// Whether the point is well before the requested time, because nothing was written between.
    pub was_idle: bool,
}

/// Backtracks the database to `target`, and waits until the primary accepts connections again.
pub fn run(
    dir: &ClusterDir,
    target: RestoreTarget,
    is_cancelled: &dyn Fn() -> bool,
    notify: Notify<'_>,
) -> Result<Backtracked> {
    let (file, _) = database::running(dir)?;
    let points = dir.directory.join(RESTORE_POINTS_FILE);
    // Opening the volume disconnects all clients, so everything possible is checked first.
    let lsn = resolve(target, &file, &dir.directory)?;
    if let Some(clone) = clones::incomplete(&file, &dir.directory).iter().find(|it| it.at > lsn) {
        let clone = clone.directory.display();
        return Err(format!(
            "cannot backtrack: the clone in {clone} is still copying pages from a later LSN. \
             {UNCHANGED}. Hint: wait until `quorate pg status --dir {clone}` shows no copy in \
             progress, or stop the clone and remove its directory"
        )
        .into());
    }
    let clock = Clock::start();
    let mut status = examine(&file);
    while !status.writer.takes_writes {
        if clock.now() > Timestamp::new(QUORUM_TIMEOUT) {
            return Err(format!("{}. {UNCHANGED}", status.verdict.message).into());
        }
        status = examine(&file);
    }
    crate::import::check_backtrack(&file, lsn)?;
    let sockets = database::all_sockets(&file);
    let state = || State::last(&sockets).map(|(state, _)| state);
    let before = state().map_or(0, |state| state.epoch);
    let is_old = sockets.iter().any(|it| is_run_by_first_release(it));
    let earlier = database::problems(&file);
    // This process is the active writer during the backtrack, and fences the cluster's writers.
    let (config, _) = WriterFile::load(&dir.directory.join(&file.writer.name).join("writer.toml"))?;
    let has_standby = config.is_standby;
    let config = VolumeConfig { is_standby: false, home: None, ..config };
    let step = "waiting for four of six nodes to respond; Ctrl-C leaves the database unchanged";
    let volume = notify_if_slow(notify, step, || Volume::open(config))?;
    if is_cancelled() {
        return Err(format!("the backtrack was cancelled. {UNCHANGED}").into());
    }
    let end = volume.opened().recovery_point.lsn();
    let lsn = match volume.backtrack(lsn, BACKTRACK_TIMEOUT) {
        // No MTR ends at that LSN, so the preceding consistency point has the same contents.
        Err(VolumeError::NoPoint { nearest }) => {
            check_not_abandoned(&points, lsn, nearest)?;
            volume.backtrack(nearest, BACKTRACK_TIMEOUT).map(|_| nearest)?
        }
        Err(VolumeError::Overtaken { .. }) => {
            return Err("the backtrack was fenced by another writer, possibly a concurrent \
                backtrack. Hint: check the state of the database, and retry if necessary"
                .into());
        }
        outcome => outcome.map(|_| lsn)?,
    };
    let point = describe(&points, lsn);
    RestorePoints::leave(&points, lsn, end)?;
    drop(volume);
    notify(if is_old { UNPROTECTED } else { CONSEQUENCES });
    if !has_standby {
        let (down, up) = (dir.command("down"), dir.command("up"));
        return Err(format!(
            "backtracked to {point}, but that fenced the writer, and the cluster has no standby. \
             Hint: start PostgreSQL again with `{down}` and `{up}`"
        )
        .into());
    }
    let is_open = || state().is_some_and(|state| state.epoch > before && state.is_open);
    let problem = || database::new_problem(&file, &earlier);
    poll_until(START_TIMEOUT, || is_open() || dir.is_stopped() || problem().is_some());
    let failure = if dir.is_stopped() {
        format!("the cluster was stopped. Hint: start it with `{}`", dir.command("up"))
    } else if is_open() {
        let was_idle = matches!((target, RestorePoints::of(&points, lsn)),
            (RestoreTarget::Time(WallTime(time)), Some((at, _))) if time - at > IDLE_MS);
        return Ok(Backtracked { point, was_idle });
    } else if let Some((_, why)) = problem() {
        format!("PostgreSQL does not start: {why}")
    } else {
        "PostgreSQL has not started yet. Hint: see `quorate pg status`".into()
    };
    Err(format!("backtracked to {point}, but {failure}").into())
}

/// Returns the LSN of `target` in the cluster in `directory`, if it is in the backtrack window.
pub(crate) fn resolve(target: RestoreTarget, file: &ClusterFile, directory: &Path) -> Result<Lsn> {
    let (points, now) = (directory.join(RESTORE_POINTS_FILE), now());
    let lsn = match target {
        RestoreTarget::Ago(seconds) => lsn_at(&points, now - i64::from(seconds) * 1000, now)?,
        RestoreTarget::Time(WallTime(time)) => lsn_at(&points, time, now)?,
        RestoreTarget::Lsn(lsn) => {
            if let Some(range) =
                RestorePoints::left(&points).iter().find(|range| range.has_lsn(lsn))
            {
                return Err(abandoned(&format!("LSN {lsn}"), range).into());
            }
            if RestorePoints::first(&points).is_none_or(|first| lsn < first) {
                return Err(format!("there is no restore point at or before LSN {lsn}").into());
            }
            lsn
        }
    };
    let status = examine(file);
    let horizon = Lsn::new(status.nodes.iter().filter_map(|node| node.base).max().unwrap_or(0));
    if lsn < horizon {
        let oldest = RestorePoints::since(&points, horizon).map(RestorePoint::from);
        let oldest = oldest.map_or_else(|| "unknown".into(), |oldest| oldest.to_string());
        return Err(format!(
            "{} is outside the backtrack window. The oldest restore point is {oldest}. {UNCHANGED}",
            describe(&points, lsn)
        )
        .into());
    }
    if let Some(end) = status.writer.vdl.map(Lsn::new).filter(|end| lsn > *end) {
        return Err(format!("LSN {lsn} is beyond the end of the volume, LSN {end}").into());
    }
    Ok(lsn)
}

/// Returns the LSN of the last restore point before `time`.
fn lsn_at(points: &Path, time: i64, now: i64) -> Result<Lsn, String> {
    let shown = WallTime(time);
    // If backtracks overlap, the most recent one applies.
    if let Some(range) = RestorePoints::left(points).iter().rev().find(|range| range.has_time(time))
    {
        return Err(abandoned(&shown.to_string(), range));
    }
    if time > now {
        return Err(format!("{shown} is in the future: the current time is {}", WallTime(now)));
    }
    if time == now {
        // This would disconnect all clients for nothing.
        return Err("the target is the current time: choose an earlier one".into());
    }
    RestorePoints::at(points, time).map(|(_, lsn)| lsn).ok_or_else(|| {
        let first = RestorePoints::since(points, Lsn::ZERO).map(RestorePoint::from);
        let first = first.map_or_else(String::new, |first| format!(". The first one is {first}"));
        format!("there is no restore point at or before {shown}{first}")
    })
}

/// Formats `lsn` with its time, if that is known.
pub(crate) fn describe(points: &Path, lsn: Lsn) -> String {
    let point = RestorePoints::of(points, lsn).map(|(time, _)| RestorePoint::from((time, lsn)));
    point.map_or_else(|| format!("LSN {lsn}"), |point| point.to_string())
}

/// Checks that `nearest` has the contents of `target`. Every restore point is a consistency point,
/// so one between the two was abandoned by a backtrack that was killed before it recorded that.
fn check_not_abandoned(points: &Path, target: Lsn, nearest: Lsn) -> Result<(), String> {
    if RestorePoints::of(points, target).is_none_or(|(_, recorded)| recorded <= nearest) {
        return Ok(());
    }
    let point = describe(points, target);
    Err(format!("{point} was discarded by an earlier backtrack to LSN {nearest}. {UNCHANGED}"))
}

/// Returns the error for a `target` in a range that a backtrack has abandoned.
fn abandoned(target: &str, range: &DiscardedRange) -> String {
    let (from, until) = (WallTime(range.from), WallTime(range.until));
    format!(
        "{target} was discarded by an earlier backtrack to LSN {}. {UNCHANGED}. Hint: choose a \
         time before {from} or after {until}",
        range.above
    )
}
