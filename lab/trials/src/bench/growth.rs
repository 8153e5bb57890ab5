//! The memory and the restart time of a storage node, as its data grows.

use std::collections::VecDeque;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use quorate_core::id::PageId;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_volume::volume::{PageImage, Volume};
use serde::Serialize;

use super::harness::{self, BenchError};
use super::memory::peak_mib;
use crate::launcher::Cluster;

const WRITE_PAGES: usize = 64;
const WRITES_IN_FLIGHT: usize = 16;
const TIMEOUT: Duration = Duration::from_secs(300);

/// The measurements at one size.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Size {
    /// The pages in the volume.
    pub pages: u64,
    /// The highest resident set size of any node so far.
    pub peak_mib: u64,
    /// The time from SIGKILL until the node responds, which it does once all its groups are open.
    pub restart_seconds: f64,
}

/// Measures a new cluster at a sixteenth, a quarter and all of `pages`.
///
/// # Errors
/// If a process or a write fails, or `/proc` is unavailable.
pub fn run(executable: &Path, directory: &Path, pages: u64) -> Result<Vec<Size>, BenchError> {
    let mut cluster = Cluster::start(executable, directory)?;
    let volume = harness::open_recycling(&cluster, cluster.addresses())?;
    let mut sizes: Vec<Size> = Vec::new();
    for pages in [pages / 16, pages / 4, pages] {
        fill(&volume, sizes.last().map_or(0, |size| size.pages)..pages)?;
        let statuses = cluster.positions().flat_map(|position| cluster.status(position));
        let scl = statuses.map(|status| status.scl.lsn()).max().unwrap_or_default();
        cluster.wait_complete(scl, TIMEOUT)?;
        let (peak_mib, clock) = (peak_mib(directory)?, Clock::start());
        for position in cluster.positions().take(1) {
            cluster.kill(position)?;
            cluster.restart(position)?;
        }
        cluster.wait_complete(scl, TIMEOUT)?;
        let restart_seconds = clock.now().since(Timestamp::default()).as_secs_f64();
        sizes.push(Size { pages, peak_mib, restart_seconds });
    }
    cluster.check_alive()?;
    Ok(sizes)
}

/// Writes eight bytes to each of the `pages`.
pub(super) fn fill(volume: &Volume, mut pages: Range<u64>) -> Result<(), BenchError> {
    let image = |page: u64| PageImage { page: PageId::new(page), bytes: page.to_le_bytes().into() };
    let mut pending = VecDeque::new();
    loop {
        while !pages.is_empty() && pending.len() < WRITES_IN_FLIGHT {
            pending.push_back(volume.write(pages.by_ref().take(WRITE_PAGES).map(image).collect())?);
        }
        let Some(commit) = pending.pop_front() else { return Ok(()) };
        commit.wait(TIMEOUT)?;
    }
}
