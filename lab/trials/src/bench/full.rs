//! Full disks: how quickly nodes report the condition, serve reads, and resume writes once space is
//! available. Each node gets a small tmpfs, which requires the privilege to mount.

use std::ffi::CString;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io, thread};

use quorate_core::id::PageId;
use quorate_core::quorum::QuorumSet;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_volume::cluster_file::NAMES;
use quorate_volume::volume::{Commit, PageImage, Volume, VolumeError};
use quorate_wire::consistency::Consistency;
use rustix::mount::{MountFlags, UnmountFlags, mount, mount_remount, unmount};
use serde::Serialize;

use super::harness::{self, BenchError, TIMEOUT};
use crate::launcher::Cluster;
use crate::pipeline::random_page;
use crate::stats::millis;

/// The size of a disk before and after it is enlarged.
const SMALL_BYTES: u64 = 24 << 20;
const LARGE_BYTES: u64 = 256 << 20;

/// The time after which a pending write triggers a check for full disks.
const POLL: Duration = Duration::from_millis(5);

/// Each trial keeps the disks full this much longer than the previous one, to expose any backoff in
/// the nodes' checks for free space.
const FULL_STEP: Duration = Duration::from_millis(700);

/// Options of the full-disk benchmark.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Options {
    /// The `quorate` executable.
    pub executable: PathBuf,
    /// The working directory.
    pub directory: PathBuf,
    /// The number of clusters to fill.
    pub trials: u32,
}

/// The result of filling one cluster. Times are in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Row {
    /// From the first blocked write until too many nodes report a full disk to form a write quorum.
    pub said_ms: f64,
    /// From the first blocked write until a subsequent strict read completes.
    pub read_ms: f64,
    /// How long the disks then stayed full.
    pub full_ms: f64,
    /// From enlarging the disks until the blocked write is durable.
    pub resumed_ms: f64,
    /// The number of pages written, all of which were read back.
    pub verified: u64,
}

/// A tmpfs of limited size. It is unmounted on drop.
#[derive(Debug)]
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Mounts a tmpfs of `bytes` bytes at `at`.
    ///
    /// # Errors
    /// If the user is not allowed to mount.
    pub fn mount(at: &Path, bytes: u64) -> io::Result<Self> {
        fs::create_dir_all(at)?;
        let size = CString::new(format!("size={bytes}"))?;
        mount("none", at, "tmpfs", MountFlags::empty(), size.as_c_str()).map_err(|error| {
            io::Error::other(format!("cannot mount a tmpfs, which requires root: {error}"))
        })?;
        Ok(Self(at.to_path_buf()))
    }

    /// Changes the size.
    ///
    /// # Errors
    /// If the contents exceed the new size.
    pub fn resize(&self, bytes: u64) -> io::Result<()> {
        Ok(mount_remount(&self.0, MountFlags::empty(), format!("size={bytes}"))?)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = unmount(&self.0, UnmountFlags::DETACH);
    }
}

/// Fills one cluster per trial.
///
/// # Errors
/// If a tmpfs cannot be mounted, a node exits, or a page is lost.
pub fn run(options: &Options) -> Result<Vec<Row>, BenchError> {
    let trial = |number: u32| {
        let directory = options.directory.join(number.to_string());
        fill(&options.executable, &directory, FULL_STEP * number)
    };
    (0..options.trials).map(trial).collect()
}

fn fill(executable: &Path, directory: &Path, stay: Duration) -> Result<Row, BenchError> {
    let disks = NAMES.iter().map(|(name, _)| SmallDisk::mount(&directory.join(name), SMALL_BYTES));
    let disks = disks.collect::<io::Result<Vec<SmallDisk>>>()?;
    let mut cluster = Cluster::start(executable, directory)?;
    let volume = harness::open(&cluster)?;
    let clock = Clock::start();
    let since = |start: Timestamp| millis(clock.now().since(start));
    let mut pages = 0;
    let (issued, commit) = loop {
        let image = PageImage { page: PageId::new(pages), bytes: random_page(pages) };
        let (issued, commit) = (clock.now(), volume.write(vec![image])?);
        pages += 1;
        if waits_for_space(&cluster, &commit)? {
            break (issued, commit);
        }
    };
    let said_ms = since(issued);
    check(&volume, 0)?;
    let read_ms = since(issued);
    thread::sleep(stay);
    let freed = clock.now();
    disks.iter().try_for_each(|disk| disk.resize(LARGE_BYTES))?;
    commit.wait(TIMEOUT)?;
    let resumed_ms = since(freed);
    (0..pages).try_for_each(|page| check(&volume, page))?;
    cluster.check_alive()?;
    Ok(Row { said_ms, read_ms, full_ms: millis(stay), resumed_ms, verified: pages })
}

/// Returns `true` once `commit` is blocked by full disks, or `false` once it is durable.
fn waits_for_space(cluster: &Cluster, commit: &Commit) -> Result<bool, BenchError> {
    let clock = Clock::start();
    while clock.now() < Timestamp::new(TIMEOUT) {
        match commit.wait(POLL) {
            Err(VolumeError::TimedOut) => {}
            outcome => return Ok(outcome.map(|_| false)?),
        }
        let full = cluster.positions().filter(|it| cluster.status(*it).is_ok_and(|it| it.is_full));
        if NAMES.len() - full.count() < QuorumSet::AURORA.write() {
            return Ok(true);
        }
    }
    Err(VolumeError::TimedOut.into())
}

fn check(volume: &Volume, page: u64) -> Result<(), BenchError> {
    let found = volume.read(PageId::new(page), Consistency::Strict)?.wait(TIMEOUT)?;
    if found.bytes != random_page(page) {
        return Err(io::Error::other(format!("page {page} lost an acknowledged write")).into());
    }
    Ok(())
}
