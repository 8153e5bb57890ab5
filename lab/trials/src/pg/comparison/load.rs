//! Starting and loading the systems, and the workloads that need a new load for every turn.

use std::collections::BTreeMap;
use std::thread;

use super::lifecycle::history_lag;
use super::queries::{READ_CLIENTS, SCAN};
use super::systems::{System, Systems};
use super::turns::{SETUP_SETTLE_MAX, seconds};
use super::{Comparison, Run, Unit, Workload};
use crate::pg::Result;
use crate::pg::sql::Host;

/// The parts of a load.
const PARTS: [&str; 4] = ["generate", "vacuum", "primary keys", "checkpoint"];

/// Makes `pgbench` load accounts with 84 random characters in place of blanks.
const RANDOM_FILLER: &str = "create function fill() returns trigger language plpgsql as $$ begin \
    new.filler = left(replace(encode(sha512(int4send(new.aid)), 'base64'), e'\\n', ''), 84); \
    return new; end $$; \
    create trigger fill before insert on pgbench_accounts for each row execute function fill()";

/// The figures of one system, by turn.
#[derive(Default)]
struct LoadTurns {
    /// The seconds of each of [`PARTS`].
    loads: Vec<[f64; PARTS.len()]>,
    first_scans: Vec<f64>,
    first_reads: Vec<f64>,
    history_lags: Vec<f64>,
}

impl Run<'_> {
    /// Starts the systems of `group`, and measures their loads. Returns them with the last load.
    pub(super) fn start_and_load(&self, group: &[System]) -> Result<Systems> {
        let mut systems = Systems::new(self)?;
        let mut figures: BTreeMap<System, LoadTurns> = BTreeMap::new();
        for turn in 1..=self.options.turns {
            for (system, workload) in self.loads_of_a_turn(group) {
                self.notice(&format!("turn {turn}: loading {system} for {}", workload.name()))?;
                let host = systems.start(self, system)?;
                systems.add_standbys(system)?;
                let own = figures.entry(system).or_default();
                let parts = self.load(&host)?;
                if own.loads.len() < turn {
                    own.loads.push(parts);
                }
                self.after_load(&systems, system, workload, own)?;
            }
        }
        for (system, own) in &figures {
            self.record_loads(*system, own)?;
        }
        // The systems without a measured load are loaded once.
        for system in group {
            if systems.target(*system).is_some() {
                continue;
            }
            let host = systems.start(self, *system)?;
            if self.needs_accounts() {
                self.notice(&format!("loading {system}"))?;
                self.load(&host)?;
                let own = figures.entry(*system).or_default();
                self.after_load(&systems, *system, Workload::Load, own)?;
            }
            if system.standbys().is_some() {
                systems.add_standbys(*system)?;
                self.flush(&host, SETUP_SETTLE_MAX)?;
            }
        }
        let lags = figures.remove(&System::Quorate).unwrap_or_default().history_lags;
        if !lags.is_empty() {
            self.report(&self.lifecycle_row("history lag", Unit::Seconds).measured(&lags))?;
        }
        Ok(systems)
    }

    /// Creates the `pgbench` tables on a system that is not one of [`Systems`].
    pub(super) fn load_untimed(&self, name: &str, host: &Host) -> Result {
        self.notice(&format!("loading {name}"))?;
        self.load(host)?;
        self.flush(host, SETUP_SETTLE_MAX)
    }

    /// Returns the loads of one turn, each with the workload that it is for. A scan would warm the
    /// caches for point reads, and point reads for a scan, so each has a load of its own.
    fn loads_of_a_turn(&self, group: &[System]) -> Vec<(System, Workload)> {
        let mut loads = Vec::new();
        let workloads =
            [Workload::FirstScan, Workload::FirstReads, Workload::Load, Workload::TwoStandbysLoad];
        for workload in workloads.into_iter().filter(|workload| self.has(*workload)) {
            let needs_own = matches!(workload, Workload::FirstScan | Workload::FirstReads);
            for system in group {
                let takes_part = *system == System::Quorate || workload.peers().contains(system);
                if takes_part && (needs_own || loads.iter().all(|(other, _)| other != system)) {
                    loads.push((*system, workload));
                }
            }
        }
        loads
    }

    /// Creates the `pgbench` tables. Returns the seconds of each of [`PARTS`].
    fn load(&self, host: &Host) -> Result<[f64; PARTS.len()]> {
        let scale = self.options.scale;
        let steps = |steps| seconds(|| host.pgbench(&format!("-i -q -s {scale} -I {steps}")));
        steps("dt")?;
        if self.options.has_random_rows {
            host.query(RANDOM_FILLER)?;
        }
        self.flush(host, SETUP_SETTLE_MAX)?;
        Ok([steps("g")?, steps("v")?, steps("p")?, host.time("checkpoint")?])
    }

    /// Measures what `workload` does right after a load, and then waits for background work.
    fn after_load(
        &self,
        systems: &Systems,
        system: System,
        workload: Workload,
        own: &mut LoadTurns,
    ) -> Result {
        let host = systems.target(system).ok_or("the loaded system is not running")?.host;
        let has_lag = system == System::Quorate && self.has(Workload::Lifecycle);
        let file = systems.cluster.as_ref().filter(|_| has_lag).map(|cluster| &cluster.file);
        thread::scope(|scope| -> Result {
            let lag =
                scope.spawn(|| file.map(history_lag).transpose().map_err(|it| it.to_string()));
            if workload == Workload::FirstScan {
                own.first_scans.push(host.time(SCAN)?);
            } else if workload == Workload::FirstReads {
                own.first_reads.push(self.reads_turn(&host, Unit::Transactions)?);
            }
            own.history_lags.extend(lag.join().map_err(|_| "a thread panicked")??);
            Ok(())
        })?;
        self.flush(&host, SETUP_SETTLE_MAX)
    }

    fn record_loads(&self, system: System, own: &LoadTurns) -> Result {
        let record = |row: Comparison, turns: &[f64]| {
            if self.has(row.workload) { self.record(&row, system, turns) } else { Ok(()) }
        };
        let totals: Vec<f64> = own.loads.iter().map(|parts| parts.iter().sum()).collect();
        record(self.single_row(Workload::Load, None, Unit::Seconds), &totals)?;
        for (index, part) in PARTS.into_iter().enumerate() {
            let turns = own.loads.iter().filter_map(|parts| parts.get(index).copied());
            let row = self.single_row(Workload::Load, Some(part), Unit::Seconds);
            record(row, &turns.collect::<Vec<_>>())?;
        }
        record(self.single_row(Workload::FirstScan, None, Unit::Seconds), &own.first_scans)?;
        let reads = self.single_row(Workload::FirstReads, None, Unit::Transactions);
        record(Comparison { concurrency: READ_CLIENTS, ..reads }, &own.first_reads)?;
        let replicated =
            self.row_beside(System::TwoStandbys, Workload::TwoStandbysLoad, Unit::Seconds);
        record(replicated, &totals)
    }
}
