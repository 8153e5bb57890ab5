//! PostgreSQL on a volume beside stock PostgreSQL, workload by workload.
//!
//! The systems that fit on the machine together form a group, and alternate. Quorate is in the
//! first group, and its rows wait for the figures of a peer in a later one.

use std::cell::{OnceCell, RefCell};
use std::io;
use std::path::PathBuf;

use tempfile::TempDir;

use super::database::{ClusterOptions, Database};
use super::{Result, Site, children, stock_home};
use crate::scratch;

mod lifecycle;
mod limited;
mod load;
mod mirror;
mod plan;
mod queries;
mod replica_lag;
mod report;
mod settings;
mod switchover;
mod systems;
mod tpcb;
mod turns;
mod untuned;
mod workload;

pub use replica_lag::LagComparison;
pub use report::{Comparison, ComparisonEvent, Unit};
use settings::MemorySettings;
use systems::System;
pub use tpcb::Throughput;
use tpcb::TpcbTotals;
pub use workload::Workload;

/// What to measure, and for how long.
#[derive(Clone, Debug)]
pub struct ComparisonOptions {
    /// The workloads. They run in the order of [`Workload::all`].
    pub workloads: Vec<Workload>,
    /// The numbers of TPC-B clients. [`Workload::Standbys`] measures each,
    /// [`Workload::TwoStandbys`] the lowest and the highest, and the others the highest.
    pub clients: Vec<usize>,
    /// Turns per system and row.
    pub turns: usize,
    /// The duration of a `pgbench` turn.
    pub seconds: u32,
    /// The `pgbench` scale factor.
    pub scale: u32,
    /// Whether to run the `simple-update` script instead of `tpcb-like`.
    pub is_simple_update: bool,
    /// Whether the accounts are poorly compressible.
    pub has_random_rows: bool,
    /// Whether to measure direct connections besides the endpoints.
    pub has_direct_path: bool,
    /// Another `quorate` executable, which is the reference of [`Workload::Switchover`].
    pub baseline: Option<PathBuf>,
}

/// What all steps of a comparison share.
struct Run<'a> {
    site: &'a Site,
    options: &'a ComparisonOptions,
    /// The selected workloads that have not been skipped.
    workloads: Vec<Workload>,
    /// The directory of the stock servers.
    stock_home: TempDir,
    /// The default settings of the newest cluster, which the peers get too.
    memory: RefCell<MemorySettings>,
    /// Those of [`Workload::Memory`].
    limited_memory: OnceCell<MemorySettings>,
    /// The rows that have Quorate's figures, and lack those of their peer.
    pending: RefCell<Vec<Comparison>>,
    tpcb_totals: RefCell<TpcbTotals>,
    observe: &'a dyn Fn(ComparisonEvent<'_>) -> io::Result<()>,
}

/// Runs the workloads, and passes each result to `observe` as soon as it is measured.
///
/// From this call on, SIGINT, SIGTERM and SIGHUP no longer kill the process. They make this
/// function stop its servers, remove their files and fail.
///
/// # Errors
/// If Quorate does not fit on the disk, a server cannot be started, or a query fails.
pub fn run(
    site: &Site,
    options: &ComparisonOptions,
    observe: &dyn Fn(ComparisonEvent<'_>) -> io::Result<()>,
) -> Result {
    children::stop_on_signal()?;
    let mut run = Run {
        site,
        options,
        workloads: Workload::all().filter(|known| options.workloads.contains(known)).collect(),
        stock_home: scratch::create(&stock_home())?,
        memory: RefCell::default(),
        limited_memory: OnceCell::new(),
        pending: RefCell::default(),
        tpcb_totals: RefCell::default(),
        observe,
    };
    let result = run.all_groups();
    // After a signal, any other error is only its consequence.
    children::check_interrupt().and(result)
}

impl Run<'_> {
    fn all_groups(&mut self) -> Result {
        self.check_disk_space()?;
        // Two clusters at once would need twice the disk space and memory.
        let baseline = self.baseline_scans()?;
        // The plan depends on `shared_buffers`, which only a running cluster knows.
        self.adopt_settings(&Database::start(self.site, ClusterOptions::default())?)?;
        self.issue_certificate()?;
        for group in self.plan()? {
            self.all_workloads(&group, baseline.as_deref())?;
        }
        self.report_throughput()
    }

    fn all_workloads(&self, group: &[System], baseline: Option<&[f64]>) -> Result {
        let mut systems = self.start_and_load(group)?;
        let first_tpcb = self.workloads.iter().find(|workload| workload.is_tpcb());
        for workload in &self.workloads {
            match *workload {
                Workload::Load
                | Workload::TwoStandbysLoad
                | Workload::FirstScan
                | Workload::FirstReads => {}
                Workload::Reads => self.reads(&systems)?,
                Workload::Scan => self.scan(&systems)?,
                Workload::Connections => self.connections(&systems)?,
                Workload::Tls => self.tls(&systems)?,
                Workload::Machines => self.machines(&systems)?,
                Workload::ReplicaReads => self.replica_reads(&systems)?,
                Workload::Index => self.index(&systems)?,
                Workload::Switchover => {
                    if let Some(cluster) = &systems.cluster {
                        self.switchover(cluster, baseline)?;
                    }
                }
                // These share Quorate's turns.
                Workload::Tpcb
                | Workload::TwoStandbys
                | Workload::FiveStandbys
                | Workload::Standbys => {
                    if first_tpcb == Some(workload) {
                        self.tpcb(&systems)?;
                    }
                }
                Workload::Lag => self.replica_lag(&systems)?,
                Workload::Lifecycle => self.lifecycle(&mut systems)?,
                Workload::Untuned(name) => self.untuned(name, &systems)?,
                Workload::Mirror => self.with_small_mirror(&mut systems)?,
                Workload::Memory => self.with_limited_memory(&mut systems)?,
            }
        }
        Ok(())
    }

    fn has(&self, workload: Workload) -> bool {
        self.workloads.contains(&workload)
    }

    fn needs_accounts(&self) -> bool {
        self.workloads.iter().any(|workload| workload.needs_accounts())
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
