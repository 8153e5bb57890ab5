//! Resident memory of storage nodes under sustained writes, compared with their budget.
//!
//! With one node down, the same pages are overwritten with large, tiny and medium writes. That node
//! then catches up. Finally, a million new pages are written.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_runtime::clock::{Clock, Timestamp};
use quorate_runtime::config_file;
use quorate_server::config_file::NodeFile;
use quorate_spec::cluster::ClusterError;
use quorate_volume::cluster_file::ClusterFile;
use quorate_wire::payload::PAGE_BYTES_MAX;
use serde::Serialize;

use super::harness::{self, BenchError};
use super::{Load, growth};
use crate::launcher::Cluster;
use crate::process;

/// Writes in flight.
const IN_FLIGHT: usize = 1024;

/// Write sizes in bytes. Each is used for a third of the time.
const LENGTHS: [usize; 3] = [PAGE_BYTES_MAX, 16, 1024];

/// The timeout for the restarted node to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(300);

const NEW_PAGES: u64 = 1 << 20;

/// Options of the memory benchmark.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Options {
    /// The `quorate` executable.
    pub executable: PathBuf,
    /// The working directory.
    pub directory: PathBuf,
    /// The memory budget of each node.
    pub memory_mib: u32,
    /// The duration of the overwrite phase.
    pub span: Duration,
}

/// The result. A peak is the highest resident set size of any node since it started.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize)]
pub struct Report {
    /// The memory budget of each node.
    pub memory_mib: u32,
    /// Durable writes in the overwrite phase.
    pub writes: u64,
    /// The peak at the end of the overwrite phase.
    pub flood_peak_mib: u64,
    /// The highest record count of a node after the new pages.
    pub records: u64,
    /// The peak after the new pages.
    pub full_peak_mib: u64,
}

/// Runs the benchmark.
///
/// # Errors
/// If a process or a write fails, or `/proc` is unavailable.
pub fn run(options: &Options) -> Result<Report, BenchError> {
    let Options { executable, directory, memory_mib, span } = options;
    let mut cluster = Cluster::start(executable, directory)?;
    for position in cluster.positions() {
        let path = cluster.node_directory(position).join("node.toml");
        let own: NodeFile = config_file::read(&path).map_err(ClusterError::from)?;
        let own = NodeFile { memory_mib: Some(*memory_mib), ..own };
        config_file::write(&path, "Written by `quorate bench`.", &own)
            .map_err(ClusterError::from)?;
        cluster.restart(position)?;
    }
    let mut volume = harness::open_recycling(&cluster, cluster.addresses())?;
    let dead = cluster.positions().take(1);
    dead.clone().try_for_each(|position| cluster.kill(position))?;
    let (clock, mut writes) = (Clock::start(), 0);
    for (part, length) in (1..).zip(LENGTHS) {
        let left = Timestamp::new(*span * part / 3).since(clock.now());
        writes += volume.drive(IN_FLIGHT, &vec![0; length], left)?.latencies.len() as u64;
    }
    cluster.check_alive()?;
    let flood_peak_mib = peak_mib(directory)?;
    for position in dead {
        cluster.restart(position)?;
    }
    cluster.wait_complete(volume.vdl(), CATCH_UP_TIMEOUT)?;
    growth::fill(&volume, 0..NEW_PAGES)?;
    let statuses = cluster.positions().flat_map(|position| cluster.status(position));
    let records = statuses.map(|status| status.records).max().unwrap_or_default();
    cluster.check_alive()?;
    let full_peak_mib = peak_mib(directory)?;
    Ok(Report { memory_mib: *memory_mib, writes, flood_peak_mib, records, full_peak_mib })
}

/// Returns the highest peak resident set size of the running nodes.
pub(super) fn peak_mib(directory: &Path) -> Result<u64, BenchError> {
    let file = ClusterFile::load(directory).map_err(ClusterError::from)?;
    let nodes = file.iter().flat_map(|file| &file.nodes);
    let peak = nodes.filter_map(|node| process::inspect(node.pid?)?.status().ok()?.vmhwm).max();
    let peak = peak.ok_or_else(|| io::Error::other("cannot read memory usage from /proc"))?;
    Ok(peak.div_ceil(1024))
}
