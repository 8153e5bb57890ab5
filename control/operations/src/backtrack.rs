//! Backtracks a database in place to an earlier restore point.
//!
//! A point that the storage nodes still have needs no copy. For any other, the next writer rewrites
//! the pages that differ, from the archive. The state that is left is archived first, so that the
//! backtrack can be undone.

use std::cell::LazyCell;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_backup::BackupError;
use quorate_backup::rewind::{Rewind, RewindSize};
use quorate_core::global::Role;
use quorate_core::lsn::Lsn;
use quorate_fs::layout::SUPERBLOCK;
use quorate_fs::pages::{MountedVolume, Pages};
use quorate_plane::operation::{Phase, VolumeMark};
use quorate_postgres::restore_points::RestorePoints;
use quorate_postgres::{WalHistory, raise_high_water};
use quorate_regions::stored_role;
use quorate_runtime::clock::since_boot;
use quorate_spec::fault::Fault;
use quorate_spec::locate::ClusterDir;
use quorate_spec::poll::{Notify, notify_if_slow};
use quorate_spec::regions::region_of;
use quorate_spec::restore::{RESTORE_POINTS_FILE, RestoreTarget, WallTime};
use quorate_spec::{Result, bail, clones, database, fault};
use quorate_status::check_openings_left;
use quorate_volume::client::Client;
use quorate_volume::cluster_file::ClusterFile;
use quorate_volume::config_file::WriterFile;
use quorate_volume::volume::{
    PageImage, PageVersion, Volume, VolumeConfig, VolumeError, VolumeHandle,
};
use quorate_wire::consistency::Consistency;
use serde::{Deserialize, Serialize};

use self::undo::{FencedState, Undo};
use crate::clone::lease::Leases;
use crate::crash_point;
use crate::progress::Percentage;
use crate::target::{self, ArchivedPoint, Backtracks, Found, describe};
use crate::volume_state::await_writable;

pub use self::attempt::{Attempt, resume};

mod attempt;
mod logins;
mod room;
mod undo;

/// The timeout of one read or write.
const PAGE_TIMEOUT: Duration = Duration::from_secs(30);

/// The backtrack of the volume is a recovery, which the writer itself abandons if it stalls.
const BACKTRACK_TIMEOUT: Duration = Duration::MAX;

/// How long the first check waits for the superblock. The last one does not depend on it.
const SUPERBLOCK_TIMEOUT: Duration = Duration::from_secs(2);

/// The gap between the restore point and the requested time that is reported, in milliseconds.
const IDLE_MS: i64 = 1000;

const UNCHANGED: &str = "The database is unchanged";

/// What remains of a backtrack that fails between the fence and its first change.
const ONLY_FENCED: &str = "Nothing was backtracked, but the primary was stopped as in a failover, \
    which empties unlogged tables";

/// What a backtrack means for other systems.
const CONSEQUENCES: &str = "\
Unlogged tables are empty, unless PostgreSQL was paused or stopped at that point.
Replication slots are dropped and subscriptions are disabled.
The WAL continues on a new timeline: resynchronize subscribers, CDC consumers and external \
standbys. A WAL archive needs a new base backup.";

/// A completed backtrack.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Backtracked {
    /// The LSN that the database was backtracked to, with its time if that is known.
    pub point: String,
    /// Whether the point is well before the requested time, because nothing was written between.
    pub was_idle: bool,
    /// The LSN of the state that was left, if a backtrack to it undoes this one.
    pub undo_lsn: Option<u64>,
    /// Which passwords and access rules went back, as sentences.
    #[serde(default)]
    pub access: Vec<String>,
}

/// What a backtrack is asked to do.
#[derive(Clone, Debug)]
pub struct BacktrackRequest {
    /// The state to return to.
    pub target: RestoreTarget,
    /// Whether the state that is left is not archived first.
    pub no_undo: bool,
}

/// What a backtrack shares with the other threads of its supervisor.
#[derive(Debug, Default)]
pub struct Shared {
    leases: Leases,
    /// The volume as the last backtrack has opened it.
    volume: Mutex<Option<VolumeHandle>>,
}

impl Shared {
    /// Renews or ends the lease of a clone on another machine.
    pub fn record_lease(&self, request: crate::LeaseRequest) -> Result<()> {
        self.leases.record(request, since_boot())
    }

    /// Ends the backtrack's turn as the active writer, whatever its own thread is waiting for.
    pub fn close_volume(&self) {
        self.replace_volume(None).inspect(VolumeHandle::close);
    }

    fn replace_volume(&self, volume: Option<VolumeHandle>) -> Option<VolumeHandle> {
        let mut slot = self.volume.lock();
        std::mem::replace(&mut slot, volume)
    }
}

/// Backtracks the database, and waits until the primary accepts connections again. `check_writers`
/// fails unless the other machines can read the archive too. `record` makes each phase durable, and
/// fails unless the backtrack is still wanted.
pub fn run(
    dir: &ClusterDir,
    request: &BacktrackRequest,
    shared: &Shared,
    check_writers: &dyn Fn() -> Result<()>,
    record: &dyn Fn(Phase, Option<&Attempt>) -> Result<()>,
    is_cancelled: &dyn Fn() -> bool,
    notify: Notify<'_>,
) -> Result<Backtracked> {
    let ((file, _), leases) = (database::running(dir)?, &shared.leases);
    let points = dir.directory.join(RESTORE_POINTS_FILE);
    // Opening the volume disconnects all clients, so everything possible is checked first.
    let (found, undo) = prepare(dir, &file, request, leases, check_writers, is_cancelled, notify)
        .map_err(unchanged)?;
    let (earlier, logins) = (dir.reports().problems(), logins::read(dir));
    // This process is the active writer during the backtrack, and fences the cluster's writers.
    let home = dir.directory.join(&file.writer.name);
    let (config, _) = WriterFile::load(&home.join("writer.toml"))?;
    let has_standby = config.is_standby;
    let config = VolumeConfig { is_mounted: true, ..config.for_operation() };
    let (access, listen) = (config.access(), free_address()?);
    let (down, up) = (dir.command("down"), dir.command("up"));
    let restart = format!("start PostgreSQL again with `{down}` and `{up}`");
    if !has_standby {
        // An interrupted command may exit before the outcome is known.
        notify(&format!(
            "the cluster has no standby, so PostgreSQL stays down after this command, even if you \
             interrupt it. Then {restart}"
        ));
    }
    record(Phase::Fencing, None).map_err(unchanged)?;
    let step = "waiting for four of six nodes to respond; Ctrl-C cancels the backtrack";
    let volume = notify_if_slow(notify, step, || quorate_volume::writer::open(config, listen))?;
    shared.replace_volume(Some(volume.handle().clone()));
    let stopped = fault!(Stopped, "that fenced the writer, and the cluster has no standby";
        "{restart}");
    let unchanged = |fault: Fault| {
        let hint = stopped.hint.clone().filter(|_| !has_standby).or(fault.hint.clone());
        Fault { hint, ..fault.with_outcome(ONLY_FENCED) }
    };
    // An unfinished rewind must still be able to roll back.
    volume.handle().keep_versions(true);
    let volume = Arc::new(MountedVolume::new(volume));
    // The role may have changed since it was checked.
    let superblock = volume.volume().read(SUPERBLOCK, Consistency::Snapshot);
    let superblock = superblock.and_then(|read| read.wait(PAGE_TIMEOUT));
    let superblock = superblock.map_err(|error| unchanged(error.into()))?;
    let on_nodes = if let Found::OnNodes(lsn) = found { Some(lsn) } else { None };
    check_region(&file, &superblock, on_nodes).map_err(unchanged)?;
    raise_high_water(FencedState(Arc::clone(&volume)), &home, file.volume())
        .map_err(|error| unchanged(error.into()))?;
    let left = undo.save(&volume, access.clone(), listen, notify).map_err(unchanged)?;
    // A clone may have started during the checks.
    check_clones(dir, &file, leases, found.lsn()).map_err(unchanged)?;
    if is_cancelled() {
        return Err(unchanged(fault!(Cancelled, "the backtrack was cancelled")));
    }
    // This process may be lost before it reports the outcome.
    left.inspect(|point| notify(&format!("the current state is saved as LSN {}", point.lsn)));
    let (point, time) = match &found {
        Found::OnNodes(lsn) => {
            (describe(&points, *lsn), RestorePoints::of(&points, *lsn).map(|it| it.0))
        }
        Found::Archived(archived) => {
            (archived.restore_point().to_string(), Some(archived.point.time))
        }
    };
    let was_idle = matches!((&request.target, time),
        (RestoreTarget::Time(WallTime(wanted)), Some(at)) if wanted - at > IDLE_MS);
    let opened = *volume.volume().opened();
    let end = opened.recovery_point.lsn();
    let mut attempt = Attempt {
        result: Backtracked {
            point,
            was_idle,
            undo_lsn: left.map(|point| point.lsn.get()),
            access: Vec::new(),
        },
        mark: VolumeMark { epoch: opened.epoch.counter(), ..VolumeMark::default() },
        on_nodes,
        end,
        time: quorate_backup::now(),
        was_rewinding: Rewind::pending(&superblock.bytes).is_some(),
    };
    record(Phase::Applying, Some(&attempt)).map_err(unchanged)?;
    match &found {
        Found::OnNodes(lsn) => {
            let backtracks = || {
                let own = Client::connect_to_self(listen, opened.epoch, &access, PAGE_TIMEOUT)?;
                Backtracks::load(own, &access)
            };
            if *lsn == end {
                // This ends the idle period, if it was one. A failure only leaves a gap.
                if backtracks().is_ok_and(|all| !all.has_target(end)) {
                    let _ = RestorePoints::open(&points)?.resume(attempt.time, end);
                }
                touch_superblock(&volume)?;
            }
            let lsn = truncate(volume.volume(), *lsn, |nearest| {
                backtracks()?.check_kept(*lsn)?;
                check_not_lost(&points, *lsn, nearest)
            })?;
            crash_point("truncated");
            RestorePoints::leave(&points, lsn, end).map_err(|error| {
                notify(CONSEQUENCES);
                attempt.fail(&Fault::of(&error).context("cannot record the discarded range"))
            })?;
        }
        Found::Archived(archived) => {
            let mut rewind = || -> Result<()> {
                touch_superblock(&volume)?;
                attempt.mark.epoch =
                    volume.volume().backtrack(end, BACKTRACK_TIMEOUT)?.epoch.counter();
                // A rollback returns to this write.
                let current = touch_superblock(&volume)?;
                attempt.mark.superblock = current.lsn.unwrap_or_default().get();
                record(Phase::Rewinding, Some(&attempt))?;
                // The next writer rewrites the volume, whose archived state is `left`.
                let rewind = Rewind { target: archived.point.point, from: left };
                write_superblock(&volume, rewind.superblock(&current.bytes))?;
                Ok(())
            };
            rewind().map_err(|error| {
                let cause = error.cause;
                fault!(Interrupted,
                    "the backtrack may have taken effect: {cause}. The following may apply even if \
                    the data is unchanged.\n{CONSEQUENCES}";
                    "check the state of the database, and retry if necessary")
            })?;
        }
    }
    drop(volume);
    crash_point("applied");
    notify(CONSEQUENCES);
    if !has_standby {
        return Err(attempt.fail(&stopped));
    }
    let result = attempt.await_primary(dir, &earlier, notify)?;
    Ok(Backtracked { access: logins::settle(dir, logins.as_ref()), ..result })
}

/// Finds the target, and checks everything that can be checked while the database runs.
fn prepare(
    dir: &ClusterDir,
    file: &ClusterFile,
    request: &BacktrackRequest,
    leases: &Leases,
    check_writers: &dyn Fn() -> Result<()>,
    is_cancelled: &dyn Fn() -> bool,
    notify: Notify<'_>,
) -> Result<(Found, Undo)> {
    check_openings_left(file)?;
    // After the backtrack, the volume could not replace a damaged mark.
    file.writers().try_for_each(|writer| WalHistory::check(&dir.directory.join(&writer.name)))?;
    // Without an active writer this is not known.
    let read = |mut client: Client| client.read_now(SUPERBLOCK, Consistency::Snapshot);
    let superblock = file.connect(SUPERBLOCK_TIMEOUT).and_then(read).ok();
    let writable = LazyCell::new(|| await_writable(file));
    let is_usable = |lsn| {
        superblock.iter().try_for_each(|page| check_region(file, page, Some(lsn)))?;
        // The search may have had no writer to ask. After the fencing, the archive is no option.
        let known = writable.as_ref().ok().and_then(|()| Backtracks::of(file).ok());
        known.unwrap_or_default().check_kept(lsn)
    };
    let found = target::find(&request.target, file, dir, &is_usable)?;
    let lsn = found.lsn();
    check_clones(dir, file, leases, lsn)?;
    writable.as_ref().map_err(|text| fault!(Unavailable, "{text}"))?;
    crate::import::check_backtrack(dir, file, matches!(found, Found::OnNodes(_)).then_some(lsn))?;
    let undo = Undo::prepare(dir, file, request.no_undo, is_cancelled, notify)?;
    superblock.iter().try_for_each(|page| undo.check_complete(&page.bytes))?;
    let undo = undo.check(lsn, is_cancelled, notify)?;
    if let Found::Archived(archived) = &found {
        check_writers()?;
        check_archived(archived, &|size| room::check(dir, file, size), is_cancelled, notify)?;
    }
    Ok((found, undo))
}

/// Fails if a clone reads a state after `lsn`.
fn check_clones(dir: &ClusterDir, file: &ClusterFile, leases: &Leases, lsn: Lsn) -> Result<()> {
    if let Some(clone) = leases.after(lsn, since_boot()) {
        bail!(Conflict,
            "cannot backtrack: the clone {clone:?} is still copying pages from a later LSN";
            "wait until it is fully copied, or give it up with `quorate down --now --dir DIR` \
            there. A clone that was killed is forgotten after a minute");
    }
    if let Some(clone) =
        clones::find_incomplete(file, &dir.directory)?.iter().find(|it| it.at > lsn)
    {
        let clone = clone.directory.display();
        bail!(Conflict,
            "cannot backtrack: the clone in {clone} is still copying pages from a later LSN";
            "run it until `quorate pg status --dir {clone}` shows no copy in progress. Or stop it, \
            and delete its directory and its snapshot `copy-VOLUME`");
    }
    Ok(())
}

/// Fails unless the volume with this `superblock` is the primary region's, and a backtrack on the
/// nodes to `target` leaves the region's state as it is. A rewind from the archive keeps that.
fn check_region(file: &ClusterFile, superblock: &PageVersion, target: Option<Lsn>) -> Result<()> {
    match stored_role(region_of(file.volume()), &Rewind::superblock_after(&superblock.bytes))? {
        None => Ok(()),
        Some(Role::Primary { .. }) if target.is_none() || superblock.lsn <= target => Ok(()),
        Some(Role::Primary { .. }) => {
            bail!(
                OutOfRange,
                "the storage nodes cannot return to before this region's last promotion"
            )
        }
        Some(_) => bail!(Refused, "this is not the primary region"),
    }
}

/// Reads the pages that the rewind will need, protects them from retention, and checks that it
/// `fits` on the nodes.
fn check_archived(
    archived: &ArchivedPoint,
    fits: &dyn Fn(RewindSize) -> Result<()>,
    is_cancelled: &dyn Fn() -> bool,
    notify: Notify<'_>,
) -> Result<()> {
    let mut archived = archived.clone();
    let lease = archived.protect(Some(archived.repository().volume().get()))?;
    let from = archived.outline.catalog().latest().ok().map(|newest| newest.point);
    let rewind = Rewind { target: archived.point.point, from };
    let mut shown = Percentage::new("checking the archived pages", notify);
    let checked = archived.open().and_then(|_| {
        let needed = archived.outline.prepare(rewind)?.measure(&mut |done, total| {
            shown.show((done * 100 / total) as u64);
            if is_cancelled() { Err(BackupError::Interrupted) } else { Ok(()) }
        });
        fits(needed.inspect_err(|error| archived.report_damage(error))?)
    });
    // Otherwise the writer that rewrites the pages releases it.
    checked.inspect_err(|_| lease.release())
}

/// Annuls everything above `lsn`, and returns the consistency point at which the volume is then.
fn truncate(volume: &Volume, lsn: Lsn, check_nearest: impl Fn(Lsn) -> Result<()>) -> Result<Lsn> {
    match volume.backtrack(lsn, BACKTRACK_TIMEOUT) {
        // No MTR ends at that LSN, so the preceding consistency point has the same contents.
        Err(VolumeError::NoPoint { nearest }) => {
            check_nearest(nearest).map_err(unchanged)?;
            Ok(volume.backtrack(nearest, BACKTRACK_TIMEOUT).map(|_| nearest)?)
        }
        Err(VolumeError::Overtaken { .. }) => {
            bail!(Conflict,
                "the backtrack was fenced by another writer, possibly a concurrent backtrack";
                "check the state of the database, and retry if necessary")
        }
        outcome => Ok(outcome.map(|_| lsn)?),
    }
}

/// Rewrites the superblock unchanged, and returns it. Replicas, clones and the WAL learn of a
/// backtrack from the volume's history, which records one only if it annuls a write.
fn touch_superblock(volume: &MountedVolume) -> Result<PageVersion> {
    write_superblock(volume, volume.read(&[SUPERBLOCK])?.concat())?;
    Ok(volume.volume().read(SUPERBLOCK, Consistency::Snapshot)?.wait(PAGE_TIMEOUT)?)
}

fn write_superblock(volume: &MountedVolume, bytes: Vec<u8>) -> Result<()> {
    volume.volume().write(vec![PageImage { page: SUPERBLOCK, bytes }])?.wait(PAGE_TIMEOUT)?;
    Ok(())
}

/// Checks that `nearest` has the contents of `target`. Every restore point is a consistency point,
/// so one between the two was lost, as in a forced recovery.
fn check_not_lost(points: &Path, target: Lsn, nearest: Lsn) -> Result<()> {
    if RestorePoints::of(points, target).is_none_or(|(_, recorded)| recorded <= nearest) {
        return Ok(());
    }
    bail!(OutOfRange, "{} was discarded by a recovery at LSN {nearest}", describe(points, target))
}

fn free_address() -> Result<SocketAddr> {
    Ok(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?)
}

/// Adds to an error that nothing has changed, before its hint.
fn unchanged(fault: Fault) -> Fault {
    fault.with_outcome(UNCHANGED)
}
