//! The workloads that compare Quorate with the single stock server.

use std::process::Command;

use super::systems::{Route, Systems};
use super::turns::{SETUP_SETTLE_MAX, TURN_SETTLE_MAX, rate, statement_seconds, wait_for};
use super::{Comparison, Run, Unit, Workload};
use crate::pg::machines::Machines;
use crate::pg::sql::Host;
use crate::pg::{Result, Site};
use crate::process;

/// The clients of point reads, with and without a new connection for each.
const READ_CLIENTS: usize = 16;

/// Reads every row. `count(*)` could be answered from the index.
pub(super) const SCAN: &str = "select sum(abalance) from pgbench_accounts";

impl Run<'_> {
    pub(super) fn reads(&self, systems: &Systems) -> Result {
        let (routes, stock) = self.prepare(Workload::Reads, systems)?;
        self.compare_reads(self.row(Workload::Reads, Unit::Transactions), &routes, stock)
    }

    pub(super) fn connections(&self, systems: &Systems) -> Result {
        let (routes, stock) = self.prepare(Workload::Connections, systems)?;
        self.compare_reads(self.row(Workload::Connections, Unit::Connections), &routes, stock)
    }

    pub(super) fn tpcb(&self, systems: &Systems) -> Result {
        let (routes, stock) = self.prepare(Workload::Tpcb, systems)?;
        self.compare_tpcb(self.row(Workload::Tpcb, Unit::Transactions), &routes, stock)
    }

    pub(super) fn scan(&self, systems: &Systems) -> Result {
        let (row, stock) = (self.row(Workload::Scan, Unit::Seconds), self.warm_both(systems)?);
        self.compare(&row, &[systems.endpoint()], stock, |host| statement_seconds(host, SCAN))
    }

    pub(super) fn index(&self, systems: &Systems) -> Result {
        let (row, stock) = (self.row(Workload::Index, Unit::Seconds), self.warm_both(systems)?);
        self.compare(&row, &[systems.endpoint()], stock, |host| {
            let time =
                statement_seconds(host, "create index extra on pgbench_accounts (aid, bid)")?;
            host.query("drop index extra")?;
            self.flush(host, TURN_SETTLE_MAX).map(|()| time)
        })
    }

    pub(super) fn tls(&self, systems: &Systems) -> Result {
        let endpoint = Route { host: systems.cluster.host.with_tls(), ..systems.endpoint() };
        let routes = self.usable(Workload::Tls, vec![endpoint])?;
        if routes.is_empty() {
            return Ok(());
        }
        self.compare_with_tls(Workload::Tls, systems, &routes)
    }

    pub(super) fn machines(&self, systems: &Systems) -> Result {
        let site = Site { directory: self.site.directory.join("machines"), ..self.site.clone() };
        let machines = Machines::start(&site, self.stock_home.path(), &systems.cluster.programs)?;
        self.load("three machines", &machines.primary)?;
        self.warm(&[&machines.primary])?;
        let [other, _, own] = machines.all()?;
        let routes = [("endpoint", own), ("forwarded", other)]
            .map(|(path, machine)| Route { path, host: machine.endpoint.clone() });
        self.compare_with_tls(Workload::Machines, systems, &routes)
    }

    /// Compares point reads and new connections with a stock server that uses TLS.
    fn compare_with_tls(&self, workload: Workload, systems: &Systems, routes: &[Route]) -> Result {
        // The stock server gets the same kind of key as the endpoint.
        let folder = self.stock_home.path().join("certificates");
        let mut certify = Command::new(&self.site.executable);
        certify.args(["certify", "--volume", "1", "--postgres", "localhost", "--into"]);
        process::output(certify.arg(&folder))?;
        let (programs, single) = (&systems.cluster.programs, systems.single()?);
        single.server.enable_tls(programs, &folder.join("postgres.pem"))?;
        let stock = self.warm_both(systems)?.with_tls();
        wait_for(|| stock.probe().is_ok(), "the stock server does not accept TLS")?;
        for (part, unit) in [("reads", Unit::Transactions), ("connections", Unit::Connections)] {
            let row = Comparison { part: Some(part), ..self.row(workload, unit) };
            self.compare_reads(row, routes, &stock)?;
        }
        single.server.disable_tls(programs)
    }

    pub(super) fn replica_reads(&self, systems: &Systems) -> Result {
        let ([endpoint, _], stock) = (systems.cluster.replica()?, &systems.single()?.host);
        // The read-only endpoint uses the primary until it knows of a replica.
        let is_replica = || endpoint.query("select pg_is_in_recovery()").is_ok_and(|it| it == "t");
        wait_for(is_replica, "the read-only endpoint does not use the read replica")?;
        self.warm(&[&endpoint, stock])?;
        let routes = self.usable(Workload::ReplicaReads, systems.replica(endpoint))?;
        self.compare_reads(self.row(Workload::ReplicaReads, Unit::Transactions), &routes, stock)?;
        systems.cluster.remove_replicas()?;
        self.settle(&[], SETUP_SETTLE_MAX)
    }

    /// Compares point reads. With [`Unit::Connections`], each uses a new connection.
    pub(super) fn compare_reads(&self, row: Comparison, routes: &[Route], stock: &Host) -> Result {
        let reconnect = if row.unit == Unit::Connections { " -C" } else { "" };
        let turn = self.turn_arguments("select-only", READ_CLIENTS);
        let arguments = format!("-n {turn}{reconnect}");
        let row = Comparison { concurrency: READ_CLIENTS, ..row };
        self.compare(&row, routes, stock, |host| rate(&host.pgbench(&arguments)?))
    }

    /// Compares TPC-B. Every turn starts at a checkpoint, where writes cost most.
    pub(super) fn compare_tpcb(&self, row: Comparison, routes: &[Route], stock: &Host) -> Result {
        let concurrency = self.options.clients.iter().copied().max().unwrap_or(1);
        self.compare(&Comparison { concurrency, ..row }, routes, stock, |host| {
            let output = host.pgbench(&self.tpcb_arguments(concurrency))?;
            self.flush(host, TURN_SETTLE_MAX)?;
            rate(&output)
        })
    }

    /// Warms both systems. Returns the usable routes to the primary, and the stock server.
    fn prepare<'s>(&self, workload: Workload, all: &'s Systems) -> Result<(Vec<Route>, &'s Host)> {
        let stock = self.warm_both(all)?;
        Ok((self.usable(workload, all.primary())?, stock))
    }

    /// Warms both systems, and returns the stock server.
    pub(super) fn warm_both<'s>(&self, systems: &'s Systems) -> Result<&'s Host> {
        let stock = &systems.single()?.host;
        self.warm(&[&systems.cluster.host, stock]).map(|()| stock)
    }
}
