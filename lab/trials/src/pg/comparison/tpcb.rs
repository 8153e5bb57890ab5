//! TPC-B beside all peers, and the bytes that it writes.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::id::SEGMENTS_MAX;
use serde::Serialize;

use super::systems::{ENDPOINT, System, Systems, Target};
use super::turns::{SETUP_SETTLE_MAX, TURN_SETTLE_MAX};
use super::{Comparison, ComparisonEvent, Run, Unit, Workload};
use crate::pg::Result;
use crate::pg::inserter::OUTAGE_MAX;
use crate::pg::sql::{Host, figure, rate};
use crate::stats::median;

/// The total size of a server's WAL.
const WAL_BYTES: &str = "select pg_wal_lsn_diff(pg_current_wal_insert_lsn(), '0/0')";

/// The throughput at one number of clients. Rates are medians, in transactions per second.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Throughput {
    /// The number of clients.
    pub clients: usize,
    /// The rate on the volume.
    pub volume: f64,
    /// The rate of a stock primary whose commits wait for three of five standbys.
    pub standbys: f64,
    /// The rate of a single stock server.
    pub single: f64,
    /// Bytes sent to each copy of the volume per transaction.
    pub shipped_bytes: f64,
    /// WAL bytes per transaction on the volume.
    pub log_bytes: f64,
    /// WAL bytes per transaction on the single server, which writes full pages.
    pub stock_log_bytes: f64,
}

/// The sums over the turns of each system and number of clients.
#[derive(Default)]
pub(super) struct TpcbTotals(BTreeMap<(System, usize), Totals>);

#[derive(Default)]
struct Totals {
    rates: Vec<f64>,
    transactions: f64,
    wal_bytes: f64,
    sent_bytes: u64,
}

impl Run<'_> {
    /// Measures all selected TPC-B workloads. Their rows share the turns of a system.
    pub(super) fn tpcb(&self, systems: &Systems) -> Result {
        let rows = self.tpcb_rows();
        for target in self.warmed(tpcb_targets(systems, &rows))? {
            self.flush(&target.host, SETUP_SETTLE_MAX)?;
        }
        for clients in rows.iter().map(|row| row.concurrency).collect::<BTreeSet<_>>() {
            let rows: Vec<_> =
                rows.iter().filter(|row| row.concurrency == clients).cloned().collect();
            let mut targets = self.usable(Workload::Tpcb, systems.direct_primary())?;
            targets.extend(tpcb_targets(systems, &rows));
            self.compare(&rows, &targets, |target| self.counted_turn(systems, target, clients))?;
        }
        Ok(())
    }

    /// Reports the details of [`Workload::Standbys`], once all systems have been measured.
    pub(super) fn report_throughput(&self) -> Result {
        if !self.has(Workload::Standbys) {
            return Ok(());
        }
        let totals = self.tpcb_totals.borrow();
        for &clients in &self.options.clients {
            let [Some(ours), Some(replicated), Some(stock)] =
                [System::Quorate, System::FiveStandbys, System::Single]
                    .map(|system| totals.0.get(&(system, clients)))
            else {
                continue;
            };
            (self.observe)(ComparisonEvent::Throughput(&Throughput {
                clients,
                volume: median(ours.rates.clone()),
                standbys: median(replicated.rates.clone()),
                single: median(stock.rates.clone()),
                shipped_bytes: ours.sent_bytes as f64 / SEGMENTS_MAX as f64 / ours.transactions,
                log_bytes: ours.wal_bytes / ours.transactions,
                stock_log_bytes: stock.wal_bytes / stock.transactions,
            }))?;
        }
        Ok(())
    }

    /// Runs a turn and a checkpoint, so that the next turn starts where writes cost most. Returns
    /// the output of `pgbench`.
    pub(super) fn tpcb_turn(&self, host: &Host, clients: usize) -> Result<String> {
        let output = host.pgbench(&self.tpcb_arguments(clients))?;
        self.flush(host, TURN_SETTLE_MAX).map(|()| output)
    }

    /// Returns the `pgbench` arguments of a turn.
    pub(super) fn tpcb_arguments(&self, clients: usize) -> String {
        self.turn_arguments(self.tpcb_script(), clients)
    }

    pub(super) const fn tpcb_script(&self) -> &'static str {
        if self.options.is_simple_update { "simple-update" } else { "tpcb-like" }
    }

    /// Returns the clients of the workloads that measure only one number.
    pub(super) fn most_clients(&self) -> usize {
        self.options.clients.iter().copied().max().unwrap_or(1)
    }

    fn tpcb_rows(&self) -> Vec<Comparison> {
        let row = |peer, workload, concurrency| Comparison {
            concurrency,
            ..self.row_beside(peer, workload, Unit::Transactions)
        };
        let most = self.most_clients();
        let fewest = self.options.clients.iter().copied().min().unwrap_or(most);
        let mut rows = vec![row(System::Single, Workload::Tpcb, most)];
        for clients in BTreeSet::from([fewest, most]) {
            rows.push(row(System::TwoStandbys, Workload::TwoStandbys, clients));
        }
        rows.push(row(System::FiveStandbys, Workload::FiveStandbys, most));
        for clients in self.options.clients.iter().copied().collect::<BTreeSet<_>>() {
            rows.push(row(System::FiveStandbys, Workload::Standbys, clients));
            let single = row(System::Single, Workload::Standbys, clients);
            rows.push(Comparison { part: Some("single"), ..single });
        }
        rows.retain(|row| self.has(row.workload));
        rows
    }

    /// Returns the rate of a turn, and adds it to the totals. The dirty buffers of the turn count
    /// as its writes.
    fn counted_turn(&self, systems: &Systems, target: &Target, clients: usize) -> Result<f64> {
        let counters = || -> Result<(u64, f64)> {
            let sent = match systems.cluster.as_ref().filter(|_| target.system == System::Quorate) {
                Some(cluster) => cluster.file.connect(OUTAGE_MAX)?.status()?.totals.sent,
                None => 0,
            };
            Ok((sent, target.host.query(WAL_BYTES)?.parse()?))
        };
        let (sent_before, wal_before) = counters()?;
        let output = self.tpcb_turn(&target.host, clients)?;
        let (sent, wal) = counters()?;
        let rate = rate(&output)?;
        if target.path == ENDPOINT {
            let mut totals = self.tpcb_totals.borrow_mut();
            let own = totals.0.entry((target.system, clients)).or_default();
            own.rates.push(rate);
            own.transactions += figure(&output, "number of transactions actually processed: ")?;
            own.wal_bytes += wal - wal_before;
            own.sent_bytes += sent.saturating_sub(sent_before);
        }
        Ok(rate)
    }
}

/// Returns Quorate's endpoint and the peers of `rows`, as far as they run.
fn tpcb_targets(systems: &Systems, rows: &[Comparison]) -> Vec<Target> {
    let has_row = |peer: &System| rows.iter().any(|row| row.versus == Some(peer.name()));
    let all = [System::Quorate].into_iter().chain(System::PEERS.into_iter().filter(has_row));
    all.filter_map(|system| systems.target(system)).collect()
}
