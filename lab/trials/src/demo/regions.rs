//! The demo's region failover: a second cluster follows a first one, which is then lost whole.

use std::error::Error;
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use quorate_core::id::{PageId, RegionId};
use quorate_core::lsn::Lsn;
use quorate_fs::layout::{self, SUPERBLOCK};
use quorate_regions::{LocalRegion, RegionHost, SessionHost, SessionProgress};
use quorate_spec::poll::poll_until;
use quorate_volume::volume::{PageImage, Volume, VolumeConfig};
use quorate_volume::writer;
use quorate_wire::consistency::Consistency;

use super::{Narrator, TIMEOUT, shown};
use crate::launcher::Cluster;
use crate::timing::timed;

/// The commits before the second region is added, and those after that. Each writes its own page.
const COMMITS: u64 = 500;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// A cluster whose writer runs in this process.
struct Region {
    region: Arc<LocalRegion>,
    volume: Volume,
    cluster: Cluster,
}

/// The LSN up to which the second region has reported the first one's commits.
#[derive(Default)]
struct Reached(AtomicU64);

impl SessionHost for Reached {
    fn report(&self, progress: SessionProgress) {
        self.0.store(progress.reached.unwrap_or_default().get(), Ordering::SeqCst);
    }

    fn notice(&self) -> Arc<str> {
        Arc::default()
    }

    fn destination(&self) -> Option<quorate_regions::Destination> {
        None
    }
}

/// The host of a region that has no commits of its own, and is asked nothing.
struct NewRegion;

impl RegionHost for NewRegion {
    fn answer(&self, _: &str) -> String {
        String::new()
    }

    fn is_overruled_by(&self, _: RegionId) -> bool {
        false
    }

    fn save(&self, _: Lsn) -> std::result::Result<(), String> {
        Err("the demo has no archive".into())
    }
}

fn image(commit: u64) -> PageImage {
    PageImage { page: PageId::new(commit), bytes: commit.to_le_bytes().repeat(128) }
}

impl Region {
    fn start(executable: &Path, directory: &Path, is_first: bool) -> Result<Self> {
        let cluster = Cluster::start(executable, directory)?;
        let config =
            VolumeConfig::new(cluster.access(), vec![cluster.addresses().to_vec()], TIMEOUT);
        let listen = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
        let volume = writer::open(config, listen)?;
        if is_first {
            volume
                .write(vec![PageImage { page: SUPERBLOCK, bytes: layout::superblock() }])?
                .wait(TIMEOUT)?;
        }
        let region =
            LocalRegion::open(volume.handle(), volume.opened().epoch, cluster.access(), listen)?;
        Ok(Self { region: Arc::new(region), volume, cluster })
    }

    /// Makes `commits`, and returns their LSNs.
    fn commit(&self, commits: impl Iterator<Item = u64>) -> Result<Vec<u64>> {
        let started: Vec<_> =
            commits.map(|commit| self.volume.write(vec![image(commit)])).collect();
        started.into_iter().map(|commit| Ok(commit?.wait(TIMEOUT)?.cpl.get())).collect()
    }

    fn has(&self, commit: u64) -> Result<bool> {
        let read = self.volume.read(PageId::new(commit), Consistency::Snapshot)?;
        Ok(read.wait(TIMEOUT)?.bytes == image(commit).bytes)
    }
}

pub(super) fn fail_over(
    executable: &Path,
    directory: &Path,
    narrator: &mut Narrator<'_>,
) -> Result<()> {
    let mut east = Region::start(executable, &directory.join("east"), true)?;
    let west = Region::start(executable, &directory.join("west"), false)?;
    let mut lsns = east.commit(1..=COMMITS)?;
    let ((near, far), reached) = (UnixStream::pair()?, Arc::new(Reached::default()));
    let (source, target, host) =
        (Arc::clone(&east.region), Arc::clone(&west.region), Arc::clone(&reached));
    thread::spawn(move || source.send(near, &*host, &|_| ()));
    thread::spawn(move || target.receive(far, &|_| (), &NewRegion));
    let reached = || reached.0.load(Ordering::SeqCst);
    if !poll_until(TIMEOUT, || Some(reached()) >= lsns.last().copied()) {
        return Err("the second region has not caught up".into());
    }
    narrator.step("Started two more clusters, as the regions of a global database")?;
    narrator.detail(&format!(
        "The second region has its own six nodes. It has copied the first one's {COMMITS} commits, \
         and now follows each new one."
    ))?;

    for commit in COMMITS + 1..=2 * COMMITS {
        lsns.extend(east.commit(commit..=commit)?);
    }
    east.cluster.positions().try_for_each(|node| east.cluster.kill(node))?;
    let reported = lsns.iter().filter(|lsn| **lsn <= reached()).count();
    let (time, _) = timed(|| west.region.promote(0))?;
    let present: Vec<bool> = (1..=2 * COMMITS).map(|it| west.has(it)).collect::<Result<_>>()?;
    let kept = present.iter().take_while(|is_present| **is_present).count();
    if kept < reported || present.iter().skip(kept).any(|is_present| *is_present) {
        let cause = format!("it had reported {reported} commits, and has a gap after {kept}");
        return Err(
            format!("VIOLATION: the second region is not a prefix of the first: {cause}").into()
        );
    }
    west.commit(2 * COMMITS + 1..=2 * COMMITS + 1)?;
    narrator.step(&format!("Killed the whole first region, and failed over in {}", shown(time)))?;
    Ok(narrator.detail(&format!(
        "The second region accepts writes. It has the first {kept} of {} commits, without a gap. \
         With a bound of zero on loss, each commit would have waited for it.",
        lsns.len()
    ))?)
}
