//! What the benchmarks share: options, errors, the load on a volume and the comparison loop.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use quorate_core::id::PageId;
use quorate_runtime::clock::Clock;
use quorate_spec::cluster::ClusterError;
use quorate_store::format::FILE_BYTES_MAX;
use quorate_volume::client::ClientError;
use quorate_volume::volume::{PageImage, Volume, VolumeConfig, VolumeError};

use super::backtrack::BacktrackTrouble;
use super::reader::ReaderTrouble;
use super::report::Row;
use super::{Load, Samples};
use crate::launcher::Cluster;
use crate::timing::elapsed;

/// The timeout for a process to start and for one request.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);

/// The number of pages, or keys, that a load cycles through.
pub(super) const PAGES: u64 = 1 << 16;

/// The backtrack window in records. It is small, so that log files are recycled early.
const WINDOW_RECORDS: u64 = 4096;

/// The bytes written before measuring: enough for each log to create all the files it will use.
const WARM_BYTES: u64 = 8 * FILE_BYTES_MAX;

/// The approximate log overhead of a batched record, in bytes.
const RECORD_BYTES: u64 = 80;

/// Writes in flight during the warm-up.
const WARM_IN_FLIGHT: usize = 1024;

/// Options of the benchmarks that measure writes in turns.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Options {
    /// The `quorate` executable.
    pub executable: PathBuf,
    /// The working directory.
    pub directory: PathBuf,
    /// The numbers of writes in flight. Each is measured separately.
    pub in_flight: Vec<usize>,
    /// The size of a write in bytes.
    pub bytes: usize,
    /// Turns per system and number of writes in flight.
    pub turns: usize,
    /// The duration of a turn.
    pub span: Duration,
}

impl Options {
    pub(super) fn payload(&self) -> Vec<u8> {
        (0..=u8::MAX).cycle().take(self.bytes).collect()
    }
}

/// The reason why a benchmark failed.
#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    /// A backtrack gave a wrong result.
    #[error(transparent)]
    Backtrack(#[from] BacktrackTrouble),
    /// A cluster process failed.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// The etcd cluster failed.
    #[error("etcd: {0}")]
    Etcd(io::Error),
    /// A request to a writer or reader failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// An I/O error, including those of the baseline.
    #[error("{0}")]
    System(#[from] io::Error),
    /// The reader gave a wrong result.
    #[error(transparent)]
    Reader(#[from] ReaderTrouble),
    /// An operation on the volume failed.
    #[error(transparent)]
    Volume(#[from] VolumeError),
}

impl Load for Volume {
    type Error = VolumeError;

    fn drive(
        &mut self,
        in_flight: usize,
        bytes: &[u8],
        span: Duration,
    ) -> Result<Samples, VolumeError> {
        let clock = Clock::start();
        let (mut latencies, mut pending) = (Vec::new(), VecDeque::new());
        let (mut page, mut random) = (0, fastrand::Rng::new());
        loop {
            let is_over = elapsed(clock) >= span;
            while !is_over && pending.len() < in_flight {
                page = (page + 1) % PAGES;
                // Fresh bytes every time: unchanged bytes would be left out of the delta.
                let mut bytes = bytes.to_vec();
                random.fill(&mut bytes);
                let image = PageImage { page: PageId::new(page), bytes };
                pending.push_back((clock.now(), self.write(vec![image])?));
            }
            let Some((issued, commit)) = pending.pop_front() else {
                return Ok(Samples { latencies, elapsed: elapsed(clock) });
            };
            commit.wait(TIMEOUT)?;
            latencies.push(clock.now().since(issued));
        }
    }
}

/// Opens the volume of `cluster` with the default configuration.
pub(super) fn open(cluster: &Cluster) -> Result<Volume, VolumeError> {
    Volume::open(VolumeConfig::new(cluster.access(), vec![cluster.addresses().to_vec()], TIMEOUT))
}

/// Opens the volume of `cluster` through the addresses `nodes`, with a small backtrack window.
pub(super) fn open_recycling(
    cluster: &Cluster,
    nodes: &[SocketAddr],
) -> Result<Volume, VolumeError> {
    let config = VolumeConfig::new(cluster.access(), vec![nodes.to_vec()], TIMEOUT);
    Volume::open(VolumeConfig { backtrack_window: WINDOW_RECORDS, ..config })
}

/// Writes until the logs recycle their files. A new volume writes to newly allocated disk space,
/// which is slower than its steady state.
pub(super) fn warm_up(volume: &mut Volume, bytes: &[u8]) -> Result<(), VolumeError> {
    let mut written = 0;
    while written < WARM_BYTES {
        let writes = volume.drive(WARM_IN_FLIGHT, bytes, Duration::from_secs(1))?.latencies.len();
        written += writes as u64 * (bytes.len() as u64 + RECORD_BYTES);
    }
    Ok(())
}

/// A [`Load`] with its error type erased.
pub(super) trait System {
    fn turn(&mut self, count: usize, bytes: &[u8], span: Duration) -> Result<Samples, BenchError>;
}

impl<L: Load<Error: Into<BenchError>>> System for L {
    fn turn(&mut self, count: usize, bytes: &[u8], span: Duration) -> Result<Samples, BenchError> {
        self.drive(count, bytes, span).map_err(Into::into)
    }
}

/// Measures the named `systems` in turns and reports a row that compares the first with each other
/// one. If `alternates`, every second turn runs them in reverse order.
pub(super) fn compare(
    options: &Options,
    systems: &mut [(&'static str, &mut dyn System)],
    alternates: bool,
    mut report: impl FnMut(&Row) -> io::Result<()>,
) -> Result<(), BenchError> {
    let bytes = options.payload();
    for in_flight in options.in_flight.iter().copied() {
        // An unmeasured turn lets buffers and files grow.
        for (_, system) in systems.iter_mut() {
            system.turn(in_flight, &bytes, options.span / 4)?;
        }
        let mut samples = vec![Vec::new(); systems.len()];
        for turn in 0..options.turns {
            let mut order: Vec<_> = systems.iter_mut().zip(&mut samples).collect();
            if alternates && turn % 2 == 1 {
                order.reverse();
            }
            for ((_, system), samples) in order {
                samples.push(system.turn(in_flight, &bytes, options.span)?);
            }
        }
        let Some(quorate) = samples.first() else { continue };
        for ((name, _), other) in systems.iter().zip(&samples).skip(1) {
            report(&Row::of(name, in_flight, options.bytes, quorate, other))?;
        }
    }
    Ok(())
}
