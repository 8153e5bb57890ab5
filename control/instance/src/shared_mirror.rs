//! The mirror of a cluster directory, for the processes that do not run the primary: the standby
//! writer keeps it warm, read replicas borrow from it, and the supervisor watches its disk.

use std::path::Path;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use quorate_backup::archiver::has_continued_from;
use quorate_backup::layer::Point;
use quorate_core::epoch::VolumeEpoch;
use quorate_core::lsn::Lsn;
use quorate_core::page_set::PageSet;
use quorate_fs::files::{Files, Syncs};
use quorate_fs::mirror::{DIRECTORY, Mirror, Stamp, empty_if_in_the_way};
use quorate_fs::overlay::Overlay;
use quorate_fs::pages::Pages;
use quorate_fs::pinned::Pinned;
use quorate_fs::tree::Ownership;
use quorate_postgres::working_set;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_runtime::tls::Access;
use quorate_spec::fault::Fault;
use quorate_spec::locate::ClusterDir;
use quorate_spec::reports::SupervisorLink;
use quorate_volume::changes::VolumeLog;
use quorate_volume::client::Client;
use quorate_volume::cluster_file::ClusterFile;

use crate::priority;

pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause between two rounds of the standby writer, and the longest that one fetches.
const ROUND: Duration = Duration::from_secs(10);

/// The longest that a round fetches for a full mirror, which refuses most pages.
const FULL_ROUND: Duration = Duration::from_secs(1);

const DISK_INTERVAL: Duration = Duration::from_secs(2);

/// The block cache of a round, through which each batch of pages passes.
const CACHE_BYTES: usize = 8 << 20;

/// Returns the pages that have changed after `stamp`, up to the point `end`. That was durable in
/// `epoch` before this call, which asks its `writer` for the nodes. Returns `None` if the volume
/// has not continued from the stamp.
pub(crate) fn changes_since(
    Stamp { writer: instance, lsn }: Stamp,
    (epoch, end): (VolumeEpoch, Lsn),
    writer: &mut Client,
    access: &Access,
) -> Result<Option<PageSet>, Fault> {
    let members = &writer.members()?;
    (writer.status()?.epoch == epoch).ok_or("the volume has a new writer")?;
    let log = VolumeLog { access, epoch, members };
    if !has_continued_from(&log.history()?, Point { lsn, writer: instance.get() }, end) {
        return Ok(None);
    }
    let mut changed = PageSet::default();
    log.changes(lsn, end, &mut |record| changed.insert(record.page))?;
    Ok(Some(changed))
}

/// Confirms the `mirror` of a snapshot `at` this point of the cluster of `file`.
fn confirm(
    mirror: &Mirror,
    stamp: Stamp,
    at: (VolumeEpoch, Lsn),
    file: &ClusterFile,
) -> Result<(), Fault> {
    let changed = changes_since(stamp, at, &mut file.connect(REQUEST_TIMEOUT)?, &file.access())?;
    mirror.confirm(changed.as_ref());
    Ok(())
}

/// Gives the new `files` of a replica the `borrowed` mirror, which was opened before their snapshot
/// was pinned `at` this point. Its unchanged pages then need no read from the nodes.
pub(crate) fn lend<P: Pages>(
    (borrowed, stamp): (Mirror, Stamp),
    files: &Arc<Files<P>>,
    at: (VolumeEpoch, Lsn),
    file: ClusterFile,
) {
    files.attach_mirror(borrowed);
    let files = Arc::clone(files);
    let _ = thread::Builder::new().name("mirror".into()).spawn(move || {
        let Some(mirror) = files.mirror() else { return };
        match confirm(mirror, stamp, at, &file) {
            Ok(()) => tracing::info!(bytes = mirror.bytes(), "mirror confirmed"),
            Err(error) => tracing::warn!(%error, "mirror unused: its changes are unknown"),
        }
    });
}

/// Keeps the mirror of `cluster` from filling its disk while it has no owner, until the result is
/// dropped. That has a thread of its own, because the disk may hang.
#[must_use]
pub fn watch_disk(cluster: &Path) -> Arc<()> {
    let (running, directory) = (Arc::default(), cluster.join(DIRECTORY));
    let is_running = Arc::downgrade(&running);
    let _ = thread::Builder::new().name("mirror".into()).spawn(move || {
        while is_running.strong_count() > 0 {
            if let Ok(true) = empty_if_in_the_way(&directory) {
                tracing::info!("mirror emptied: its disk is nearly full");
            }
            thread::sleep(DISK_INTERVAL);
        }
    });
    running
}

/// How far a standby writer has filled its mirror.
#[derive(Clone, Copy, Eq, PartialEq)]
enum Warmth {
    /// It lacks part of the working sets, for which a switchover waits.
    Cold,
    /// There is more to fetch at once.
    Filling,
    /// It has what fits of the volume at this point.
    Current(Lsn),
}

/// Keeps the mirror in the directory of a machine warm, until the result is dropped.
pub(crate) fn keep_warm(cluster: ClusterDir, link: SupervisorLink) -> Option<Arc<()>> {
    let running = Arc::default();
    let is_running = Arc::downgrade(&running);
    let run = move || {
        priority::lower();
        let mut warmth = Warmth::Cold;
        loop {
            link.update(|report| report.is_warming = warmth == Warmth::Cold);
            thread::sleep(if matches!(warmth, Warmth::Current(_)) { ROUND } else { FULL_ROUND });
            if is_running.strong_count() == 0 {
                return link.update(|report| report.is_warming = false);
            }
            match warm(&cluster, warmth, &is_running) {
                Ok(reached) => warmth = reached,
                Err(error) => {
                    tracing::debug!(%error, "cannot warm the mirror");
                    link.update(|report| report.is_warming = false);
                    thread::sleep(ROUND);
                }
            }
        }
    };
    thread::Builder::new().name("mirror".into()).spawn(run).ok().map(|_| running)
}

/// Runs one round, which brings the mirror from this `warmth` closer to the volume's current point.
fn warm(dir: &ClusterDir, warmth: Warmth, is_running: &Weak<()>) -> Result<Warmth, Fault> {
    let cluster = &dir.directory;
    let file = dir.file()?.ok_or("the cluster file is missing")?;
    // This precedes the pin, so that its stamp is not the later of the two.
    let (mirror, stamp) = Mirror::open(&cluster.join(DIRECTORY), file.volume())?;
    mirror.maintain();
    let mut writer = file.connect(REQUEST_TIMEOUT)?;
    if warmth == Warmth::Current(writer.status()?.vdl.lsn()) && stamp.is_some() {
        return Ok(warmth);
    }
    let pinned = Pinned::new(writer, &file.access(), REQUEST_TIMEOUT)?;
    let (epoch, lsn) = (pinned.epoch(), pinned.point());
    stamp.map(|stamp| confirm(&mirror, stamp, (epoch, lsn), &file)).transpose()?;
    let pages = Overlay::new(pinned, cluster)?;
    let files = Files::open(pages, CACHE_BYTES, Syncs::All, Ownership::default())?;
    files.attach_mirror(mirror);
    let (clock, is_full) = (Clock::start(), || files.mirror().is_some_and(Mirror::is_full));
    let is_late = || clock.now() > Timestamp::new(if is_full() { FULL_ROUND } else { ROUND });
    let is_stopped = || is_running.strong_count() == 0;
    let is_over = &|| is_late() || is_stopped();
    working_set::warm(&files, file.volume(), cluster, is_over);
    if warmth != Warmth::Cold {
        files.fill_mirror(is_over);
    }
    let has_more = is_late() && !is_full();
    // The mirror now belongs to the active writer.
    if !is_stopped() {
        files.save_mirror(|| Stamp { writer: epoch.instance(), lsn })?;
    }
    Ok(match (warmth == Warmth::Cold, has_more) {
        (true, true) => Warmth::Cold,
        (true, false) | (false, true) => Warmth::Filling,
        (false, false) => Warmth::Current(lsn),
    })
}
