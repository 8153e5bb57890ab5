//! What fresh reads cost, beside stock `remote_apply`, and the promotion of a replica.

use std::path::Path;
use std::thread;

use quorate_postgres::Programs;
use serde::Serialize;
use serde_json::Value;

use super::lag::EVENTUAL;
use super::machines::Machines;
use super::replicas::{initialize, throttle};
use super::sql::{Host, rate};
use super::stock::Stock;
use super::{Result, Site, children, stock_home};
use crate::scratch;
use crate::stats::Distribution;

/// The clients of every load but the idle one.
const CLIENTS: &str = "-c 16 -j 2";

/// The point reads per second beside the commits. All share the processors.
const READ_RATE: f64 = 1000.0;

/// The size of a run.
#[derive(Clone, Copy, Debug)]
pub struct FreshReadBenchmark {
    /// The `pgbench` scale.
    pub scale: u32,
    /// The duration of a turn.
    pub seconds: u32,
    /// The number of turns of each kind.
    pub trials: u32,
}

/// The medians of turns that alternate between the two kinds of read.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Pair {
    /// With reads that see every commit: Quorate's default, or stock `remote_apply`.
    pub fresh: f64,
    /// With reads that may lag.
    pub eventual: f64,
}

/// One result of a run. `system` is `quorate` or `stock`.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(tag = "measure", rename_all = "snake_case")]
pub enum FreshReadResult {
    /// Point reads per second on one replica.
    Reads {
        /// The system.
        system: &'static str,
        /// `endpoint` for the reader endpoint with TLS, or `socket` for the server's Unix socket.
        path: &'static str,
        /// The rates.
        rate: Pair,
    },
    /// The time of a point read with one client, at the reader endpoint.
    IdleRead {
        /// In milliseconds.
        ms: Pair,
    },
    /// TPC-B on a primary with two replicas, one of which serves point reads.
    Commits {
        /// The system.
        system: &'static str,
        /// Transactions per second.
        rate: Pair,
    },
    /// `quorate pg switch --to` a replica that has served point reads.
    Promotion {
        /// The size of the database.
        database_bytes: u64,
        /// The time without a primary.
        downtime_seconds: f64,
        /// Point reads per second on the old primary.
        rate_before: f64,
        /// The same on the new one, in its fifth second.
        rate_after: f64,
    },
}

type Observer<'a> = &'a mut dyn FnMut(&FreshReadResult) -> Result;

impl FreshReadBenchmark {
    /// Runs the benchmark, and passes each result to `observe`.
    ///
    /// # Errors
    /// If a process fails to start, or a command or a query fails.
    pub fn run(self, site: &Site, observe: Observer<'_>) -> Result {
        children::stop_on_signal()?;
        let (programs, home) = (Programs::find()?, scratch::create(&stock_home())?);
        Machines::with(site, home.path(), &programs, |machines| self.quorate(machines, observe))?;
        self.stock(&programs, &home.path().join("stock"), observe)
    }

    fn quorate(self, machines: &Machines, observe: Observer<'_>) -> Result {
        let (primary, [first, second, _]) = (&machines.primary, machines.all()?);
        initialize(primary, self.scale)?;
        let socket = machines.add_replica(first)?;
        machines.add_replica(second)?;
        let endpoint = [
            first.read_only.with_options("-c quorate.replica=reader1"),
            first.read_only.with_options("-c quorate.replica=reader1 -c quorate.reads=eventual"),
        ];
        let sockets = [socket.clone(), socket.with_options(EVENTUAL)];
        let choose = |[fresh, eventual]: &[Host; 2], is_fresh| {
            if is_fresh { fresh.clone() } else { eventual.clone() }
        };
        socket.warm()?;
        for (path, hosts) in [("endpoint", &endpoint), ("socket", &sockets)] {
            let rate = self.alternate(|is_fresh| self.reads(&choose(hosts, is_fresh), CLIENTS))?;
            observe(&FreshReadResult::Reads { system: "quorate", path, rate })?;
        }
        let ms =
            self.alternate(|is_fresh| Ok(1e3 / self.reads(&choose(&endpoint, is_fresh), "-c 1")?))?;
        observe(&FreshReadResult::IdleRead { ms })?;
        let rate = self.alternate(|is_fresh| {
            // Eventual reads do without the feedback, so that its cost counts too.
            primary.query(&format!("alter system set hot_standby_feedback = {is_fresh}"))?;
            self.commits(primary, &choose(&endpoint, is_fresh))
        })?;
        observe(&FreshReadResult::Commits { system: "quorate", rate })?;
        primary.query("alter system reset hot_standby_feedback")?;
        observe(&self.promotion(machines, &socket)?)
    }

    fn stock(self, programs: &Programs, home: &Path, observe: Observer<'_>) -> Result {
        let mut stock = Stock::start(programs, home)?;
        let primary = stock.socket_host(programs);
        initialize(&primary, self.scale)?;
        stock.add_standbys(programs, 2, &stock.socket_source())?;
        let standby = stock.standby_host(programs);
        standby.warm()?;
        let configure = |is_fresh| {
            let level = if is_fresh { "remote_apply" } else { "local" };
            let names = ("synchronous_standby_names", "FIRST 2 (s1, s2)");
            stock.configure(programs, &[names, ("synchronous_commit", level)])
        };
        let rate =
            self.alternate(|is_fresh| configure(is_fresh).and(self.reads(&standby, CLIENTS)))?;
        observe(&FreshReadResult::Reads { system: "stock", path: "socket", rate })?;
        let rate =
            self.alternate(|is_fresh| configure(is_fresh).and(self.commits(&primary, &standby)))?;
        observe(&FreshReadResult::Commits { system: "stock", rate })
    }

    /// Runs `turn` for fresh and for eventual reads, each of them first in every other trial.
    fn alternate(self, mut turn: impl FnMut(bool) -> Result<f64>) -> Result<Pair> {
        let (mut fresh, mut eventual) = (Vec::new(), Vec::new());
        for trial in 0..self.trials {
            for is_fresh in [trial % 2 == 0, trial % 2 == 1] {
                if is_fresh { &mut fresh } else { &mut eventual }.push(turn(is_fresh)?);
            }
        }
        let [[fresh, ..], [eventual, ..]] =
            [fresh, eventual].map(|all| Distribution::from_iter(all).summary());
        Ok(Pair { fresh, eventual })
    }

    fn reads(self, host: &Host, clients: &str) -> Result<f64> {
        rate(&host.pgbench(&format!("-n -S {clients} -T {}", self.seconds))?)
    }

    fn commits(self, primary: &Host, replica: &Host) -> Result<f64> {
        for step in
            ["select pg_reload_conf()", "vacuum pgbench_branches, pgbench_tellers", "checkpoint"]
        {
            primary.query(step)?;
        }
        let clients = format!("-c 4 {}", throttle(READ_RATE));
        thread::scope(|scope| {
            let reads = scope.spawn(|| self.reads(replica, &clients).map_err(|it| it.to_string()));
            let output = primary.pgbench(&format!("-n {CLIENTS} -T {}", self.seconds));
            reads.join().map_err(|_| "a thread panicked")??;
            rate(&output?)
        })
    }

    fn promotion(self, machines: &Machines, replica: &Host) -> Result<FreshReadResult> {
        let [new, _, old] = machines.all()?;
        let database_bytes =
            machines.primary.query("select pg_database_size('postgres')")?.parse()?;
        machines.primary.query("vacuum")?;
        machines.primary.query("checkpoint")?;
        for host in [replica, &machines.primary] {
            host.warm()?;
            self.reads(host, CLIENTS)?;
        }
        let rate_before = self.reads(&old.endpoint, CLIENTS)?;
        let result: Value = machines.run(&["switch", "--to", "reader1", "--json"])?.parse()?;
        let downtime = result.get("downtime_seconds").and_then(Value::as_f64);
        let output = new.endpoint.pgbench_progress(&format!("-n -S {CLIENTS} -T 8 -P 1"))?;
        Ok(FreshReadResult::Promotion {
            database_bytes,
            downtime_seconds: downtime.ok_or("the switchover has reported no downtime")?,
            rate_before,
            rate_after: rate_in_fifth_second(&output).ok_or("pgbench has reported no progress")?,
        })
    }
}

/// A report of `pgbench` may be late, and then covers the seconds that it has skipped.
fn rate_in_fifth_second(output: &str) -> Option<f64> {
    output.lines().find_map(|line| {
        let (time, rest) = line.strip_prefix("progress: ")?.split_once(" s, ")?;
        rest.split(' ').next()?.parse().ok().filter(|_| time.parse().is_ok_and(|at: f64| at >= 5.0))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_report_counts() {
        let output = "progress: 4.0 s, 1.0 tps\nprogress: 5.4 s, 2.5 tps\nprogress: 6.0 s, 3.0 tps";
        assert_eq!(rate_in_fifth_second(output), Some(2.5));
    }
}
