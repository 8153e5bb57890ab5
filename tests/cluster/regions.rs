//! Replication between the volumes of several clusters, below PostgreSQL.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::io::{Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use quorate_core::global::{Progress, RegionRefusal, Role};
use quorate_core::id::{PageId, RegionId};
use quorate_core::lsn::Lsn;
use quorate_fs::layout;
use quorate_regions::{
    LocalRegion, Received, RegionError, RegionHost, SessionHost, SessionProgress,
};
use quorate_trials::launcher::Cluster;
use quorate_volume::volume::{PageImage, Volume, VolumeConfig};
use quorate_volume::writer;
use quorate_wire::consistency::Consistency;

use crate::support::{
    PROGRAM, SetOnDrop, TIMEOUT, free_port, image, position, unused_path, wait_until,
};

/// The database has the pages from 1 to this, in three groups.
const PAGES: u64 = 1500;
const GROUP_PAGES: u64 = 512;

/// The size of a page, none of which can be compressed.
const PAGE_BYTES: u64 = 4096;

/// A region whose writer runs in this process, and collects garbage as early as it may.
struct Site {
    region: Arc<LocalRegion>,
    volume: Volume,
    cluster: Cluster,
}

impl Site {
    fn empty(name: &str) -> Self {
        let directory = unused_path(&format!("regions-{name}"));
        let cluster = Cluster::start_growing(PROGRAM.as_ref(), &directory, GROUP_PAGES).unwrap();
        let (volume, region) = open(&cluster, Vec::new());
        Self { region, volume, cluster }
    }

    /// Returns a primary in which every page has the version 0.
    fn primary(name: &str) -> Self {
        let mut site = Self::empty(name);
        (site.volume, site.region) = open(&site.cluster, vec![image(0, &layout::superblock())]);
        site.write(1..=PAGES, 0);
        site
    }

    /// Replaces the writer.
    fn recover(&mut self) {
        (self.volume, self.region) = open(&self.cluster, Vec::new());
    }

    fn write(&self, pages: impl IntoIterator<Item = u64>, version: u64) -> Lsn {
        let pages = pages.into_iter().map(|page| image(page, &contents(page, version))).collect();
        self.volume.write(pages).unwrap().wait(TIMEOUT).unwrap().cpl
    }

    /// Returns the version of each page, and checks its contents.
    fn versions(&self) -> Vec<u64> {
        let read = |page| self.volume.read(PageId::new(page), Consistency::Snapshot).unwrap();
        let reads: Vec<_> = (1..=PAGES).map(read).collect();
        let versions = reads.iter().zip(1..).map(|(read, page)| {
            let bytes = read.wait(TIMEOUT).unwrap().bytes;
            let version = u64::from_le_bytes(*bytes.first_chunk().unwrap());
            assert!(bytes == contents(page, version), "page {page}");
            version
        });
        versions.collect()
    }

    fn is_copying(&self) -> bool {
        let is_partial = |it| matches!(it, Progress::Copying { below, .. } if below.get() > 1);
        let role = self.region.status().role;
        matches!(role, Role::Secondary { progress, .. } if is_partial(progress))
    }
}

fn open(cluster: &Cluster, first: Vec<PageImage>) -> (Volume, Arc<LocalRegion>) {
    let config = VolumeConfig::new(cluster.access(), vec![cluster.addresses().to_vec()], TIMEOUT);
    let (grace, listen) = (Duration::from_secs(2), free_port());
    let volume =
        writer::open(VolumeConfig { backtrack_window: 200, grace, ..config }, listen).unwrap();
    if !first.is_empty() {
        volume.write(first).unwrap().wait(TIMEOUT).unwrap();
    }
    let region =
        LocalRegion::open(volume.handle(), volume.opened().epoch, cluster.access(), listen)
            .unwrap();
    (volume, Arc::new(region))
}

fn contents(page: u64, version: u64) -> Vec<u8> {
    let mut bytes = vec![0; PAGE_BYTES.try_into().unwrap()];
    fastrand::Rng::with_seed(page << 32 | version).fill(&mut bytes);
    bytes[..8].copy_from_slice(&version.to_le_bytes());
    bytes
}

/// A primary without PostgreSQL, which keeps the last report.
#[derive(Default)]
struct Host(Mutex<Option<SessionProgress>>);

impl SessionHost for Host {
    fn report(&self, progress: SessionProgress) {
        let is_first = self.0.lock().unwrap().replace(progress).is_none();
        assert!(!is_first || progress.reached.is_none(), "the session was not reported at once");
    }

    fn notice(&self) -> Arc<str> {
        Arc::default()
    }

    fn destination(&self) -> Option<quorate_regions::Destination> {
        None
    }
}

impl RegionHost for Host {
    fn answer(&self, question: &str) -> String {
        panic!("unexpected question: {question}")
    }

    fn is_overruled_by(&self, _: RegionId) -> bool {
        false
    }

    fn save(&self, _: Lsn) -> Result<(), String> {
        Ok(())
    }
}

/// A session through a link that counts the bytes from the source, and can stall.
struct Session {
    sent: JoinHandle<Result<(), RegionError>>,
    received: JoinHandle<Result<Received, RegionError>>,
    host: Arc<Host>,
    bytes: Arc<AtomicU64>,
    /// The link passes nothing more once `bytes` has reached this.
    limit: Arc<AtomicU64>,
    link: UnixStream,
}

impl Session {
    fn start(from: &Site, to: &Site) -> Self {
        Self::limited(from, to, u64::MAX)
    }

    fn limited(from: &Site, to: &Site, limit: u64) -> Self {
        let ((source, near), (far, target)) =
            (UnixStream::pair().unwrap(), UnixStream::pair().unwrap());
        let (bytes, limit) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(limit)));
        forward(&near, &far, Arc::clone(&bytes), Arc::clone(&limit));
        forward(&far, &near, Arc::default(), Arc::new(AtomicU64::new(u64::MAX)));
        let host = Arc::new(Host::default());
        let (primary, secondary, own) = (from.region.clone(), to.region.clone(), host.clone());
        let sent = thread::spawn(move || primary.send(source, &*own, &|_| ()));
        let received = thread::spawn(move || secondary.receive(target, &|_| (), &Host::default()));
        Self { sent, received, host, bytes, limit, link: near }
    }

    fn reached(&self) -> Option<Lsn> {
        self.host.0.lock().unwrap().and_then(|progress| progress.reached)
    }

    /// Waits until the target has everything, and returns the pages' worth of bytes sent so far.
    fn catch_up(&self, from: &Site) -> u64 {
        wait_until("the region has caught up", || self.reached() == Some(from.volume.vdl()));
        self.bytes.load(Ordering::Relaxed) / PAGE_BYTES
    }

    fn end(self) -> (Result<(), RegionError>, Result<Received, RegionError>) {
        (self.sent.join().unwrap(), self.received.join().unwrap())
    }

    fn cut(self) {
        self.link.shutdown(Shutdown::Both).unwrap();
        self.bytes.store(0, Ordering::Relaxed);
        let (sent, received) = self.end();
        assert!(sent.is_err() && received.is_err());
    }
}

fn forward(from: &UnixStream, to: &UnixStream, bytes: Arc<AtomicU64>, limit: Arc<AtomicU64>) {
    let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
    thread::spawn(move || {
        let mut buffer = [0; 1 << 16];
        while let Ok(count @ 1..) = from.read(&mut buffer)
            && to.write_all(&buffer[..count]).is_ok()
        {
            bytes.fetch_add(count as u64, Ordering::Relaxed);
            wait_until("the link resumes", || {
                bytes.load(Ordering::Relaxed) < limit.load(Ordering::Relaxed)
            });
        }
        let _ = to.shutdown(Shutdown::Both);
    });
}

/// Returns a primary, and a secondary region that has caught up.
fn pair(name: &str) -> (Site, Site, Session) {
    let (primary, secondary) =
        (Site::primary(&format!("{name}-p")), Site::empty(&format!("{name}-q")));
    let session = Session::start(&primary, &secondary);
    session.catch_up(&primary);
    (primary, secondary, session)
}

/// The pages that the write number `version` of a workload changes.
fn pages_of(version: u64) -> [u64; 3] {
    [0, 1, 2].map(|third| third * (PAGES / 3) + version * 7 % (PAGES / 3) + 1)
}

/// Asserts that `site` has exactly the workload's writes up to some number, and returns that.
fn prefix(site: &Site) -> u64 {
    let (versions, mut expected) = (site.versions(), vec![0; PAGES.try_into().unwrap()]);
    let last = versions.iter().copied().max().unwrap();
    for version in 1..=last {
        pages_of(version)
            .iter()
            .for_each(|page| expected[usize::try_from(page - 1).unwrap()] = version);
    }
    assert!(versions == expected, "not a prefix of {last} writes");
    last
}

/// Runs the workload on `site` during `work`, and returns the LSN of each write.
fn under_load(site: &Site, work: impl FnOnce()) -> Vec<Lsn> {
    let (is_over, volume) = (AtomicBool::new(false), &site.volume);
    thread::scope(|scope| {
        let load = scope.spawn(|| {
            let write = |version| {
                let pages = pages_of(version).map(|page| image(page, &contents(page, version)));
                volume.write(pages.into()).unwrap().wait(TIMEOUT).unwrap().cpl
            };
            (1..).take_while(|_| !is_over.load(Ordering::Relaxed)).map(write).collect()
        });
        let stop = SetOnDrop(&is_over);
        work();
        drop(stop);
        load.join().unwrap()
    })
}

#[test]
fn a_failover_under_load_keeps_what_was_reported_and_the_old_primary_rejoins() {
    let (old, mut new) = (Site::primary("failover-p"), Site::empty("failover-q"));
    new.cluster.kill(position(0)).unwrap();
    let mut reported = Lsn::ZERO;
    let commits = under_load(&old, || {
        let (session, seeded) = (Session::start(&old, &new), old.volume.vdl().plus(300));
        wait_until("the region follows", || session.reached() > seeded);
        reported = session.reached().unwrap();
        assert_eq!(new.region.promote(0).unwrap().role, Role::Primary { generation: 1 });
        assert!(matches!(session.end().1, Err(RegionError::Replaced)));
        let diverged = old.volume.vdl().plus(30);
        wait_until("the old primary has written more", || Some(old.volume.vdl()) > diverged);
    });
    let kept = usize::try_from(prefix(&new)).unwrap();
    assert!(commits[kept - 1] >= reported && kept < commits.len());

    let refused = Session::start(&old, &new).end().0;
    let superseded = RegionRefusal::Superseded { generation: 1 };
    assert!(matches!(refused, Err(RegionError::RefusedByPeer(why)) if why == superseded));
    new.write(1..=20, 1 << 20);
    let Ok(Received::Superseded(offer)) = Session::start(&new, &old).end().1 else {
        unreachable!()
    };
    old.region.step_down(&offer).unwrap();
    assert_eq!(old.region.status().time, None, "it lacks the new primary's commits");
    let pages = Session::start(&new, &old).catch_up(&new);
    assert!(old.versions() == new.versions());
    let changed = 20 + 3 * (commits.len() - kept) as u64;
    assert!(pages <= 2 * changed, "{pages} pages were sent for {changed}");
}

#[test]
fn switchovers_lose_nothing_and_survive_new_writers() {
    let (mut from, mut to, mut session) = pair("switchover");
    for version in 1..=4 {
        from.write(pages_of(version), version);
        if version > 2 {
            session.cut();
            from.region.hand_over(to.region.id()).unwrap();
            from.recover();
            to.recover();
            session = Session::start(&from, &to);
        }
        from.region.hand_over(to.region.id()).unwrap();
        assert!(matches!(session.end().1, Ok(Received::TookOver)));
        assert_eq!(to.region.status().role, Role::Primary { generation: version });
        assert_eq!(prefix(&to), version);
        (from, to) = (to, from);
        session = Session::start(&from, &to);
        assert_eq!(session.catch_up(&from), 0);
    }
}

#[test]
fn an_interrupted_seed_cannot_be_promoted_and_resumes() {
    let (primary, mut secondary) = (Site::primary("seed-p"), Site::empty("seed-q"));
    let is_seeding = |it| matches!(it, Err(RegionError::Refused(RegionRefusal::Seeding)));
    assert!(is_seeding(secondary.region.promote(0)));
    let session = Session::limited(&primary, &secondary, PAGES * PAGE_BYTES * 2 / 3);
    wait_until("the copy has started", || secondary.is_copying());
    assert!(is_seeding(secondary.region.promote(0)));
    session.cut();
    secondary.recover();
    primary.write(pages_of(1), 1);
    assert!(Session::start(&primary, &secondary).catch_up(&primary) < PAGES - 200);
    assert_eq!(prefix(&secondary), 1);
}

#[test]
fn a_failover_during_a_copy_returns_to_the_last_consistent_state() {
    let (primary, mut secondary, session) = pair("rollback");
    primary.write(pages_of(1), 1);
    session.catch_up(&primary);
    session.cut();
    primary.write(1..=PAGES, 2);
    let session = Session::limited(&primary, &secondary, PAGES * PAGE_BYTES * 2 / 3);
    wait_until("the copy has started", || secondary.is_copying());
    session.cut();
    secondary.recover();
    assert!(secondary.versions().contains(&2));
    secondary.region.promote(0).unwrap();
    assert_eq!(prefix(&secondary), 1);
}

#[test]
fn a_stalled_region_costs_the_primary_only_page_numbers() {
    let (primary, secondary, session) = pair("stalled");
    let before = session.catch_up(&primary);
    let rounds = 20;
    for version in 1..=rounds {
        // A link that passed nothing would time out on a slow machine.
        let trickle = session.bytes.load(Ordering::Relaxed) + 32 * PAGE_BYTES;
        session.limit.store(trickle, Ordering::Relaxed);
        primary.write(1..=PAGES, version);
    }
    session.limit.store(u64::MAX, Ordering::Relaxed);
    assert!(session.catch_up(&primary) - before < rounds * PAGES / 2);
    assert!(secondary.versions().iter().all(|version| *version == rounds));
}

#[test]
fn regions_follow_a_backtrack_and_the_promotion_of_another() {
    let (mut primary, near, to_near) = pair("three");
    let far = Site::empty("three-r");
    let to_far = Session::start(&primary, &far);
    to_far.catch_up(&primary);
    let target = primary.write(pages_of(1), 1);
    primary.write(1..=10, 99);
    [to_near, to_far].into_iter().for_each(|session| {
        session.catch_up(&primary);
        session.cut();
    });
    primary.volume.backtrack(target, TIMEOUT).unwrap();
    primary.recover();
    assert!(Session::start(&primary, &near).catch_up(&primary) < 20);
    assert_eq!(prefix(&near), 1);

    // The other region has missed the backtrack.
    near.region.promote(0).unwrap();
    near.write(pages_of(2), 2);
    assert!(Session::start(&near, &far).catch_up(&near) < 30);
    assert_eq!(prefix(&far), 2);
}

#[test]
fn a_region_with_other_data_is_refused_and_unchanged() {
    let (primary, other) = (Site::primary("other-p"), Site::primary("other-q"));
    let before = other.volume.vdl();
    let error = Session::start(&primary, &other).end().0.unwrap_err();
    assert!(matches!(error, RegionError::RefusedByPeer(RegionRefusal::OtherDatabase)), "{error}");
    assert_eq!(other.volume.vdl(), before);
}
