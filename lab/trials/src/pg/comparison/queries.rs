//! Reads and index builds on the `pgbench` tables, beside the single stock server.

use super::systems::{ENDPOINT, System, Systems, Target};
use super::turns::{SETUP_SETTLE_MAX, TURN_SETTLE_MAX, wait_for};
use super::{Comparison, Run, Unit, Workload};
use crate::pg::machines::Machines;
use crate::pg::sql::{Host, rate};
use crate::pg::{Result, Site};

/// The clients of point reads, with and without a new connection for each.
pub(super) const READ_CLIENTS: usize = 16;

/// Reads every row. `count(*)` could be answered from the index.
pub(super) const SCAN: &str = "select sum(abalance) from pgbench_accounts";

impl Run<'_> {
    pub(super) fn reads(&self, systems: &Systems) -> Result {
        let row = self.single_row(Workload::Reads, None, Unit::Transactions);
        self.compare_reads(row, &self.warm_paths(Workload::Reads, systems)?)
    }

    pub(super) fn connections(&self, systems: &Systems) -> Result {
        let row = self.single_row(Workload::Connections, None, Unit::Connections);
        self.compare_reads(row, &self.warm_paths(Workload::Connections, systems)?)
    }

    pub(super) fn scan(&self, systems: &Systems) -> Result {
        let row = self.single_row(Workload::Scan, None, Unit::Seconds);
        self.compare(&[row], &self.warmed(systems.pair())?, |target| target.host.time(SCAN))
    }

    pub(super) fn index(&self, systems: &Systems) -> Result {
        let row = self.single_row(Workload::Index, None, Unit::Seconds);
        self.compare(&[row], &self.warmed(systems.pair())?, |Target { host, .. }| {
            let time = host.time("create index extra on pgbench_accounts (aid, bid)")?;
            host.query("drop index extra")?;
            self.flush(host, TURN_SETTLE_MAX).map(|()| time)
        })
    }

    pub(super) fn tls(&self, systems: &Systems) -> Result {
        self.compare_reads_and_connections(Workload::Tls, &self.warmed(systems.pair())?)
    }

    pub(super) fn machines(&self, systems: &Systems) -> Result {
        let site = Site { directory: self.site.directory.join("machines"), ..self.site.clone() };
        let start = |_| Machines::start(&site, self.stock_home.path(), &systems.programs);
        let machines = systems.cluster.as_ref().map(start).transpose()?;
        let mut targets = Vec::new();
        if let Some(machines) = &machines {
            self.load_untimed("three machines", &machines.primary)?;
            self.warm(&[&machines.primary])?;
            let [other, _, own] = machines.all()?;
            targets.push(Target::quorate(ENDPOINT, &own.endpoint));
            targets.push(Target::quorate("forwarded", &other.endpoint));
        }
        targets.extend(self.warmed(systems.target(System::Single).into_iter().collect())?);
        self.compare_reads_and_connections(Workload::Machines, &targets)
    }

    pub(super) fn replica_reads(&self, systems: &Systems) -> Result {
        let mut warm = Vec::new();
        if let Some(cluster) = &systems.cluster {
            let [endpoint, _] = cluster.replica()?;
            // The read-only endpoint uses the primary until it knows of a replica.
            let is_replica =
                || endpoint.query("select pg_is_in_recovery()").is_ok_and(|it| it == "t");
            wait_for(is_replica, "the read-only endpoint does not use the read replica")?;
            warm.push(Target::quorate(ENDPOINT, &endpoint));
        }
        warm.extend(systems.target(System::Single));
        let mut targets = self.usable(Workload::ReplicaReads, systems.direct_replica())?;
        targets.extend(self.warmed(warm)?);
        let row = self.single_row(Workload::ReplicaReads, None, Unit::Transactions);
        self.compare_reads(row, &targets)?;
        systems.cluster.iter().try_for_each(|cluster| cluster.remove_replicas())?;
        self.settle(&[], SETUP_SETTLE_MAX)
    }

    /// Compares point reads, a scan and TPC-B as the parts of `row`. Calls `check` around each.
    pub(super) fn compare_reads_scan_and_tpcb(
        &self,
        row: &Comparison,
        targets: &[Target],
        check: impl Fn() -> Result,
    ) -> Result {
        let part =
            |part, unit| check().map(|()| Comparison { part: Some(part), unit, ..row.clone() });
        self.compare_reads(part("reads", Unit::Transactions)?, targets)?;
        self.compare(&[part("scan", Unit::Seconds)?], targets, |target| target.host.time(SCAN))?;
        let concurrency = self.most_clients();
        let tpcb = Comparison { concurrency, ..part("tpcb", Unit::Transactions)? };
        self.compare(&[tpcb], targets, |target| rate(&self.tpcb_turn(&target.host, concurrency)?))?;
        check()
    }

    /// Returns the rate of point reads. With [`Unit::Connections`], each uses a new connection.
    pub(super) fn reads_turn(&self, host: &Host, unit: Unit) -> Result<f64> {
        let reconnect = if unit == Unit::Connections { " -C" } else { "" };
        let turn = self.turn_arguments("select-only", READ_CLIENTS);
        rate(&host.pgbench(&format!("-n {turn}{reconnect}"))?)
    }

    fn compare_reads_and_connections(&self, workload: Workload, targets: &[Target]) -> Result {
        for (part, unit) in [("reads", Unit::Transactions), ("connections", Unit::Connections)] {
            self.compare_reads(self.single_row(workload, Some(part), unit), targets)?;
        }
        Ok(())
    }

    fn compare_reads(&self, row: Comparison, targets: &[Target]) -> Result {
        let unit = row.unit;
        let row = Comparison { concurrency: READ_CLIENTS, ..row };
        self.compare(&[row], targets, |target| self.reads_turn(&target.host, unit))
    }

    /// Warms Quorate and the single stock server, and returns all paths to them.
    fn warm_paths(&self, workload: Workload, systems: &Systems) -> Result<Vec<Target>> {
        let mut targets = self.usable(workload, systems.direct_primary())?;
        targets.extend(self.warmed(systems.pair())?);
        Ok(targets)
    }
}
