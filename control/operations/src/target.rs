//! Finds the state that a user's target stands for, in the volume or in its archive.

use std::cmp::Ordering;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_core::lsn::Lsn;
use quorate_fs::pinned::Pinned;
use quorate_instance::archived_point::{ago, past, too_old};
use quorate_postgres::restore_points::{DiscardedRange, RestorePoints};
use quorate_postgres::{Ambiguity, ambiguity, point_covers, wal_search};
use quorate_spec::fault::{Condition, Fault};
use quorate_spec::locate::ClusterDir;
use quorate_spec::poll::poll_until;
use quorate_spec::restore::{RESTORE_POINTS_FILE, RestorePoint, RestoreTarget, WallTime};
use quorate_spec::{Result, archive, bail, fault};
use quorate_status::cluster_status::examine;
use quorate_volume::cluster_file::ClusterFile;

use crate::volume_state::garbage_floor;

pub(crate) use self::backtracks::Backtracks;

pub use quorate_instance::archived_point::ArchivedPoint;

mod backtracks;

/// The timeout of requests to the writer.
const WRITER_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the writer may take to record the end of an idle period.
const RECORD_TIMEOUT: Duration = Duration::from_secs(1);

/// Where a state is available.
#[derive(Debug)]
pub(crate) enum Found {
    /// The storage nodes still have it, at this LSN.
    OnNodes(Lsn),
    /// The backup or the backtrack history has it.
    Archived(Box<ArchivedPoint>),
}

impl Found {
    pub(crate) fn lsn(&self) -> Lsn {
        match self {
            Self::OnNodes(lsn) => *lsn,
            Self::Archived(archived) => archived.point.point.lsn,
        }
    }
}

/// Finds `target` for the running cluster in `directory`. The nodes have the finer restore points,
/// and need no copy, so they are preferred while `is_usable` accepts their LSN.
pub(crate) fn find(
    target: &RestoreTarget,
    file: &ClusterFile,
    dir: &ClusterDir,
    is_usable: &dyn Fn(Lsn) -> Result<()>,
) -> Result<Found> {
    if let RestoreTarget::Time(WallTime(time)) = target {
        past(*time)?;
    }
    if *target == RestoreTarget::Ago(0) {
        // This would disconnect all clients for nothing.
        bail!(Invalid, "the target is the current time: choose an earlier one");
    }
    // An age must not advance during the search.
    let time = time_of(target);
    let fixed = time.map(|time| RestoreTarget::Time(WallTime(time)));
    let target = fixed.as_ref().unwrap_or(target);
    let window = Window::of(file, &dir.directory);
    // The archive has the times of the same clocks.
    time.map(|time| window.check_unambiguous(time)).transpose()?;
    if let (RestoreTarget::Lsn(lsn), Some(end)) = (target, window.end)
        && *lsn > end
        && !window.discarded.iter().any(|range| range.has_lsn(*lsn))
        && window.backtracks.check_kept(*lsn).is_ok()
    {
        bail!(OutOfRange, "LSN {lsn} is beyond the end of the volume, LSN {end}");
    }
    let on_nodes = window.find(target).and_then(|lsn| is_usable(lsn).map(|()| lsn));
    // The nodes may discard an older point at any moment.
    let is_kept = on_nodes.as_ref().is_ok_and(|lsn| *lsn >= window.start());
    let policy = if is_kept { None } else { archive::policy(dir)? };
    let Some(policy) = policy else { return on_nodes.map(Found::OnNodes) };
    let archived = ArchivedPoint::find(&policy.settings, Some(target));
    let (on_nodes, error) = match (on_nodes, archived) {
        (_, Ok(point)) => return Ok(Found::Archived(Box::new(point))),
        (Ok(lsn), Err(_)) => return Ok(Found::OnNodes(lsn)),
        (Err(on_nodes), Err(error)) => (on_nodes, error),
    };
    Err(match error.condition {
        Some(Condition::NoRepository) => on_nodes,
        _ if matches!(target, RestoreTarget::Snapshot(_) | RestoreTarget::Wal(_)) => error,
        _ => {
            let archive = if policy.budget.is_some() { "backtrack history" } else { "backup" };
            let message = format!("{on_nodes}.\nThe {archive} cannot provide it either: {error}");
            Fault::new(error.code, &message)
        }
    })
}

/// Formats `lsn` with its time, if that is known.
pub(crate) fn describe(points: &Path, lsn: Lsn) -> String {
    let point = RestorePoints::of(points, lsn).map(|(time, _)| RestorePoint::from((time, lsn)));
    point.map_or_else(|| format!("LSN {lsn}"), |point| point.to_string())
}

/// The restore points whose page versions the storage nodes keep.
struct Window<'a> {
    file: &'a ClusterFile,
    points: PathBuf,
    discarded: Vec<DiscardedRange>,
    /// Empty without a writer, so a clone and a backtrack check their LSN again.
    backtracks: Backtracks,
    horizon: Lsn,
    /// Below this, the writer has let the nodes discard versions.
    floor: Lsn,
    end: Option<Lsn>,
}

impl<'a> Window<'a> {
    fn of(file: &'a ClusterFile, directory: &Path) -> Self {
        let (status, points) = (examine(file), directory.join(RESTORE_POINTS_FILE));
        let horizon = Lsn::new(status.nodes.iter().filter_map(|node| node.base).max().unwrap_or(0));
        let (discarded, end) = (RestorePoints::left(&points), status.writer.vdl.map(Lsn::new));
        let floor = garbage_floor(file, &status);
        let backtracks = end.and_then(|_| Backtracks::of(file).ok());
        Self {
            file,
            points,
            discarded,
            backtracks: backtracks.unwrap_or_default(),
            horizon,
            floor,
            end,
        }
    }

    /// Returns the start of the window, which is shorter than configured after a large `DROP`.
    fn start(&self) -> Lsn {
        Lsn::new(self.end.unwrap_or_default().get().saturating_sub(self.file.backtrack_window_lsns))
            .max(self.floor)
    }

    fn check_unambiguous(&self, time: i64) -> Result<()> {
        let Some(Ambiguity { first, last }) = ambiguity(&self.points, time) else { return Ok(()) };
        let first =
            first.map_or("before the first restore point".into(), |lsn| format!("at LSN {lsn}"));
        bail!(Invalid, "{} is ambiguous, because a clock was set back or the machines' clocks \
            differ. It occurred {first}, and again at LSN {last}", WallTime(time);
            "give an LSN as the target")
    }

    fn find(&self, target: &RestoreTarget) -> Result<Lsn> {
        let lsn = match target {
            RestoreTarget::Ago(seconds) => self.at_time(ago(*seconds))?,
            RestoreTarget::Time(WallTime(time)) => self.at_time(*time)?,
            RestoreTarget::Lsn(lsn) => {
                if let Some(range) = self.discarded.iter().find(|range| range.has_lsn(*lsn)) {
                    return Err(abandoned(target, range));
                }
                if RestorePoints::first(&self.points).is_none_or(|first| *lsn < first) {
                    bail!(OutOfRange, "there is no restore point at or before {target}");
                }
                *lsn
            }
            RestoreTarget::Wal(position) => self.at_wal(target, *position)?,
            RestoreTarget::Snapshot(_) => {
                bail!(NotFound, "this cluster has no backup, and so no named snapshots");
            }
        };
        if lsn >= self.horizon {
            self.backtracks.check_kept(lsn)?;
            return Ok(lsn);
        }
        let oldest = RestorePoints::since(&self.points, self.horizon).map(RestorePoint::from);
        let oldest = oldest.map_or_else(|| "unknown".into(), |oldest| oldest.to_string());
        let point = describe(&self.points, lsn);
        bail!(
            OutOfRange,
            "{point} is outside the backtrack window of the storage nodes, which starts at {oldest}"
        )
    }

    /// Returns the LSN of the last restore point before `time`, unless later ones are missing.
    fn at_time(&self, time: i64) -> Result<Lsn> {
        let shown = WallTime(time);
        // If backtracks overlap, the most recent one applies.
        if let Some(range) = self.discarded.iter().rfind(|range| range.has_time(time)) {
            return Err(abandoned(&shown, range));
        }
        let point = RestorePoints::at(&self.points, time).ok_or_else(|| {
            let first = RestorePoints::since(&self.points, Lsn::ZERO).map(RestorePoint::from);
            let first = first.map(|it| format!(". The first one is {it}")).unwrap_or_default();
            fault!(OutOfRange, "there is no restore point at or before {shown}{first}")
        })?;
        self.check_covered(&shown, point, time)
    }

    /// Returns the LSN of `point`, if that stands for `time`, by which `target` had been reached.
    fn check_covered(
        &self,
        target: &dyn std::fmt::Display,
        point: (i64, Lsn),
        time: i64,
    ) -> Result<Lsn> {
        let end = self
            .end
            .or_else(|| Some(self.file.connect(WRITER_TIMEOUT).ok()?.status().ok()?.vdl.lsn()));
        // The end shows idle time, unless the volume may have returned there.
        let end =
            end.filter(|end| Backtracks::of(self.file).is_ok_and(|all| !all.has_target(*end)));
        if poll_until(RECORD_TIMEOUT, || point_covers(&self.points, point, time, end)) {
            return Ok(point.1);
        }
        let next = RestorePoints::since(&self.points, Lsn::new(point.1.get().saturating_add(1)));
        let next = next.map_or("now".into(), |next| RestorePoint::from(next).to_string());
        let last = RestorePoint::from(point);
        bail!(
            OutOfRange,
            "{target} is in a gap of the storage nodes' restore points, from {last} to {next}"
        )
    }

    fn at_wal(&self, target: &RestoreTarget, position: u64) -> Result<Lsn> {
        // The writer serves no point below its own horizon, which may be above the nodes'.
        let mut points = RestorePoints::all_since(&self.points, self.horizon.max(self.start()));
        let backtracks = Backtracks::of(self.file)?;
        points.retain(|lsn| backtracks.check_kept(*lsn).is_ok());
        let compare = |lsn: &Lsn| Ok(wal_search::compare(pin(self.file, *lsn)?, position)?);
        let (lsn, is_exact) = before_wal(&points, target, compare)?;
        let next = points.iter().find(|next| *next > lsn);
        match self
            .discarded
            .iter()
            .rfind(|it| *lsn <= it.above && next.is_some_and(|next| it.above < *next))
        {
            _ if is_exact => Ok(*lsn),
            Some(range) => Err(abandoned(target, range)),
            None => {
                next.map(|next| backtracks.check_continuous(target, *lsn..*next)).transpose()?;
                let point = |lsn: &Lsn| RestorePoints::of(&self.points, *lsn);
                let Some((last, (time, _))) = point(lsn).zip(next.and_then(point)) else {
                    bail!(OutOfRange, "the database has not reached {target}");
                };
                self.check_covered(target, last, time)
            }
        }
    }
}

/// Pins the last consistency point of the volume at or below `lsn`.
pub(crate) fn pin(file: &ClusterFile, lsn: Lsn) -> Result<Pinned> {
    Ok(Pinned::near(file.connect(WRITER_TIMEOUT)?, lsn, &file.access(), WRITER_TIMEOUT)?)
}

/// Returns the last of `points` that has no WAL beyond `target`, and whether its WAL ends there.
/// WAL positions only rise, even across a backtrack.
fn before_wal<'a, T>(
    points: &'a [T],
    target: &RestoreTarget,
    compare: impl Fn(&T) -> Result<Ordering>,
) -> Result<(&'a T, bool)> {
    let (mut candidates, mut found) = (points, None);
    while let Some((before, [middle, after @ ..])) =
        candidates.split_at_checked(candidates.len() / 2)
    {
        match compare(middle)? {
            Ordering::Greater => candidates = before,
            order @ (Ordering::Less | Ordering::Equal) => {
                (candidates, found) = (after, Some((middle, order.is_eq())))
            }
        }
    }
    found.ok_or_else(|| too_old(target))
}

fn time_of(target: &RestoreTarget) -> Option<i64> {
    match target {
        RestoreTarget::Ago(seconds) => Some(ago(*seconds)),
        RestoreTarget::Time(WallTime(time)) => Some(*time),
        RestoreTarget::Lsn(_) | RestoreTarget::Wal(_) | RestoreTarget::Snapshot(_) => None,
    }
}

/// Returns the error for a `target` in a range that a backtrack has abandoned.
fn abandoned(target: &dyn std::fmt::Display, range: &DiscardedRange) -> Fault {
    let (from, until) = (WallTime(range.from), WallTime(range.until));
    fault!(
        OutOfRange,
        "{target} was discarded by an earlier backtrack to LSN {}, with everything from {from} to \
         {until}",
        range.above
    )
}
