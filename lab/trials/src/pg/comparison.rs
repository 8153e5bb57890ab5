//! PostgreSQL on a volume beside stock PostgreSQL, workload by workload.

use std::io;
use std::path::PathBuf;

use super::{Result, Site, children, stock_home};
use crate::scratch;

mod disk;
mod limited;
mod report;
mod standbys;
mod switchover;
mod systems;
mod turns;
mod workloads;

pub use report::{Comparison, ComparisonEvent, Unit, Workload};
pub use standbys::{LagComparison, Throughput};
use systems::Systems;
use tempfile::TempDir;
pub(super) use turns::{figure, rate};

/// What to measure, and for how long.
#[derive(Clone, Debug)]
pub struct ComparisonOptions {
    /// The workloads. They run in the order of [`Workload::ALL`].
    pub workloads: Vec<Workload>,
    /// The numbers of TPC-B clients. [`Workload::Standbys`] measures each, [`Workload::Lag`] uses
    /// the last, and the other workloads use the highest.
    pub clients: Vec<usize>,
    /// Turns per system and row.
    pub turns: usize,
    /// The duration of a `pgbench` turn.
    pub seconds: u32,
    /// The `pgbench` scale factor.
    pub scale: u32,
    /// Whether to run the `simple-update` script instead of `tpcb-like`.
    pub is_simple_update: bool,
    /// Another `quorate` executable, which is the reference of [`Workload::Switchover`].
    pub baseline: Option<PathBuf>,
}

impl ComparisonOptions {
    fn has(&self, workload: Workload) -> bool {
        self.workloads.contains(&workload)
    }

    fn needs_stock(&self) -> bool {
        self.workloads.iter().any(|it| *it != Workload::Switchover)
    }

    fn needs_standbys(&self) -> bool {
        self.has(Workload::Standbys) || self.has(Workload::Lag)
    }
}

/// What all steps of a comparison share.
struct Run<'a> {
    site: &'a Site,
    options: &'a ComparisonOptions,
    /// The directory of the stock servers.
    stock_home: TempDir,
    observe: &'a dyn Fn(ComparisonEvent<'_>) -> io::Result<()>,
}

/// Runs the workloads, and passes each result to `observe` as soon as it is measured.
///
/// From this call on, SIGINT, SIGTERM and SIGHUP no longer kill the process. They make this
/// function stop its servers, remove their files and fail.
///
/// # Errors
/// If there is too little disk space, a server cannot be started, or a query fails.
pub fn run(
    site: &Site,
    options: &ComparisonOptions,
    observe: &dyn Fn(ComparisonEvent<'_>) -> io::Result<()>,
) -> Result {
    children::stop_on_signal()?;
    let run = Run { site, options, stock_home: scratch::create(&stock_home())?, observe };
    let result = run.all_workloads();
    // After a signal, any other error is only its consequence.
    children::check_interrupt().and(result)
}

impl Run<'_> {
    fn all_workloads(&self) -> Result {
        self.check_disk_space()?;
        // Two clusters at once would need twice the disk space and memory.
        let baseline = self.baseline_scans()?;
        let mut systems = Systems::load(self)?;
        for workload in Workload::ALL.into_iter().filter(|it| self.options.has(*it)) {
            match workload {
                Workload::Load => {}
                Workload::Reads => self.reads(&systems)?,
                Workload::Scan => self.scan(&systems)?,
                Workload::Connections => self.connections(&systems)?,
                Workload::Tls => self.tls(&systems)?,
                Workload::Machines => self.machines(&systems)?,
                Workload::ReplicaReads => self.replica_reads(&systems)?,
                Workload::Index => self.index(&systems)?,
                Workload::Switchover => self.switchover(&systems.cluster, baseline.as_deref())?,
                Workload::Tpcb => self.tpcb(&systems)?,
                Workload::Lag if self.options.has(Workload::Standbys) => {}
                Workload::Standbys | Workload::Lag => self.standbys_and_lag(&systems)?,
                Workload::Memory => self.with_limited_memory(&mut systems)?,
            }
        }
        Ok(())
    }

    fn notice(&self, message: &str) -> Result {
        Ok((self.observe)(ComparisonEvent::Notice(message))?)
    }

    fn skip(&self, workload: Workload, reason: &str) -> Result {
        children::check_interrupt()?;
        Ok((self.observe)(ComparisonEvent::Skipped(workload, reason))?)
    }

    fn report(&self, row: &Comparison) -> Result {
        // An interrupted `pgbench` may have ended its turn early.
        children::check_interrupt()?;
        Ok((self.observe)(ComparisonEvent::Compared(row))?)
    }
}
