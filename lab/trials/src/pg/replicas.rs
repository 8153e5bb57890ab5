//! Read replicas on other machines: their start time, their lag, and their cost to the writer.

use std::path::Path;
use std::thread;
use std::time::Duration;

use quorate_postgres::Programs;
use serde::Serialize;

use super::machines::Machines;
use super::sql::{Host, figure, rate};
use super::stock::Stock;
use super::{Lag, Result, Site, children, lag, stock_home};
use crate::process;
use crate::scratch;
use crate::stats::Distribution;
use crate::timing::timed;

/// The clients of every load.
const CLIENTS: usize = 8;

/// The replicas that serve reads while the writer's CPU time is measured.
const REPLICAS: usize = 4;

/// While CPU time is measured, the write load is this fraction of the maximum. The replicas share
/// the processors with the primary, and the rate must be sustainable with them too.
const CPU_LOAD: f64 = 0.25;

/// The point reads on all replicas together, per transaction on the primary.
const READS_PER_WRITE: f64 = 2.0;

/// The size of a run.
#[derive(Clone, Copy, Debug)]
pub struct ReplicaBenchmark {
    /// The `pgbench` scale of the large database. The small one has scale 1.
    pub scale: u32,
    /// The duration of a turn.
    pub seconds: u32,
    /// The number of starts of each kind, and of turns with and without replicas.
    pub trials: u32,
}

/// One result of a run.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(tag = "measure", rename_all = "snake_case")]
pub enum ReplicaResult {
    /// The time from `quorate pg reader add` until the new replica has answered a query.
    Start {
        /// The size of the database.
        database_bytes: u64,
        /// The write load in transactions per second.
        rate: f64,
        /// The median, in seconds.
        median: f64,
        /// The maximum, in seconds.
        max: f64,
    },
    /// The lag at half of the maximum write load.
    Lag {
        /// `quorate`, or `stock` for a stock primary with an asynchronous standby.
        system: &'static str,
        /// The write load in transactions per second.
        rate: f64,
        /// The lag.
        lag: Lag,
    },
    /// The CPU time per transaction, at a fixed rate.
    Cpu {
        /// Without replicas.
        alone: CpuTime,
        /// With four replicas that serve reads.
        with_replicas: CpuTime,
        /// What the replicas add to the writer's time, in percent.
        increase_percent: f64,
    },
}

/// The CPU time that the primary's machine spends per transaction, outside PostgreSQL.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct CpuTime {
    /// Transactions per second on the primary.
    pub rate: f64,
    /// Point reads per second on all replicas.
    pub read_rate: f64,
    /// The writer process, in microseconds.
    pub writer_us: f64,
    /// `quorate serve`, which carries the WAL to the other machines, in microseconds.
    pub serve_us: f64,
}

/// The sums over the turns of one kind.
#[derive(Default)]
struct CpuTotals {
    transactions: f64,
    reads: f64,
    writer_seconds: f64,
    serve_seconds: f64,
}

impl ReplicaBenchmark {
    /// Runs the benchmark, and passes each result to `observe`.
    ///
    /// # Errors
    /// If a process fails to start, or a command or a query fails.
    pub fn run(self, site: &Site, mut observe: impl FnMut(&ReplicaResult) -> Result) -> Result {
        children::stop_on_signal()?;
        let (programs, home) = (Programs::find()?, scratch::create(&stock_home())?);
        Machines::with(site, home.path(), &programs, |own| self.quorate(own, &mut observe))?;
        observe(&self.stock_lag(&programs, &home.path().join("stock"))?)
    }

    fn quorate(
        self,
        machines: &Machines,
        mut observe: impl FnMut(&ReplicaResult) -> Result,
    ) -> Result {
        let primary = &machines.primary;
        for scale in [1, self.scale] {
            initialize(primary, scale)?;
            observe(&self.starts(machines, 0.0)?)?;
        }
        let max = self.max_rate(primary)?;
        observe(&self.starts(machines, max / 2.0)?)?;
        let [other, ..] = machines.all()?;
        let replica = machines.add_replica(other)?;
        observe(&self.lag("quorate", [primary, &replica], max / 2.0)?)?;
        machines.remove_replicas()?;
        observe(&self.cpu(machines, max * CPU_LOAD)?)
    }

    /// Returns the arguments of `pgbench` for one turn.
    fn turn(self) -> String {
        format!("-c {CLIENTS} -j 2 -T {}", self.seconds)
    }

    fn max_rate(self, primary: &Host) -> Result<f64> {
        primary.warm()?;
        rate(&primary.pgbench(&format!("-n {}", self.turn()))?)
    }

    /// Starts replicas one at a time. A load at `rate` runs for a turn before each, and continues.
    fn starts(self, machines: &Machines, rate: f64) -> Result<ReplicaResult> {
        let (primary, [other, ..]) = (&machines.primary, machines.all()?);
        let mut times = Vec::new();
        for _ in 0..self.trials {
            primary.query("checkpoint")?;
            let arguments = format!("-c {CLIENTS} -j 2 -T 600 {}", throttle(rate));
            let load = (rate > 0.0).then(|| primary.start_load(&arguments)).transpose()?;
            if load.is_some() {
                thread::sleep(Duration::from_secs(self.seconds.into()));
            }
            times.push(timed(|| machines.add_replica(other))?.0.as_secs_f64());
            drop(load);
            machines.remove_replicas()?;
        }
        let database_bytes = primary.query("select pg_database_size('postgres')")?.parse()?;
        let [median, _, max] = Distribution::from_iter(times).summary();
        Ok(ReplicaResult::Start { database_bytes, rate, median, max })
    }

    fn lag(self, system: &'static str, hosts: [&Host; 2], rate: f64) -> Result<ReplicaResult> {
        let [primary, replica] = hosts;
        replica.warm()?;
        primary.query("checkpoint")?;
        let lag = Lag::of(&lag::measure(hosts, &self.turn(), Some(rate.max(1.0)))?);
        children::check_interrupt()?;
        Ok(ReplicaResult::Lag { system, rate, lag })
    }

    fn stock_lag(self, programs: &Programs, home: &Path) -> Result<ReplicaResult> {
        let mut stock = Stock::start(programs, home)?;
        let primary = stock.socket_host(programs);
        initialize(&primary, self.scale)?;
        let rate = self.max_rate(&primary)? / 2.0;
        let standby = stock.add_local_standby(programs)?;
        self.lag("stock", [&primary, &standby], rate)
    }

    /// Alternates between turns without replicas and turns with new ones, whose caches are cold.
    fn cpu(self, machines: &Machines, rate: f64) -> Result<ReplicaResult> {
        let [first, second, _] = machines.all()?;
        let [mut alone, mut with_replicas] = [(); 2].map(|()| CpuTotals::default());
        for _ in 0..self.trials {
            self.cpu_turn(machines, rate, None, &mut alone)?;
            for machine in [first, second].into_iter().cycle().take(REPLICAS) {
                machines.add_replica(machine)?;
            }
            self.cpu_turn(machines, rate, Some(&first.read_only), &mut with_replicas)?;
            machines.remove_replicas()?;
        }
        let seconds = f64::from(self.seconds) * f64::from(self.trials);
        let [alone, with_replicas] = [alone, with_replicas].map(|it| CpuTime {
            rate: it.transactions / seconds,
            read_rate: it.reads / seconds,
            writer_us: it.writer_seconds * 1e6 / it.transactions,
            serve_us: it.serve_seconds * 1e6 / it.transactions,
        });
        let increase_percent = (with_replicas.writer_us / alone.writer_us - 1.0) * 100.0;
        Ok(ReplicaResult::Cpu { alone, with_replicas, increase_percent })
    }

    fn cpu_turn(
        self,
        machines: &Machines,
        rate: f64,
        replicas: Option<&Host>,
        totals: &mut CpuTotals,
    ) -> Result {
        let run = |host: &Host, script: &str, rate: f64| {
            let output =
                host.pgbench(&format!("-n -b {script} {} {}", self.turn(), throttle(rate)));
            let label = "number of transactions actually processed: ";
            output.and_then(|output| figure(&output, label)).map_err(|error| error.to_string())
        };
        let [.., own] = machines.all()?;
        let (writer, serve) = (machines.writer()?, own.process.id());
        // No checkpoint then falls into the turn, and every turn has the same work to do.
        machines.primary.query("checkpoint")?;
        totals.writer_seconds -= cpu_seconds(writer)?;
        totals.serve_seconds -= cpu_seconds(serve)?;
        let (transactions, reads) = thread::scope(|scope| {
            let read = |host| run(host, "select-only", rate * READS_PER_WRITE);
            let reads = scope.spawn(move || replicas.map_or(Ok(0.0), read));
            (run(&machines.primary, "tpcb-like", rate), reads.join())
        });
        totals.writer_seconds += cpu_seconds(writer)?;
        totals.serve_seconds += cpu_seconds(serve)?;
        totals.transactions += transactions?;
        totals.reads += reads.map_err(|_| "a thread panicked")??;
        Ok(())
    }
}

pub(super) fn initialize(primary: &Host, scale: u32) -> Result {
    primary.pgbench(&format!("-i -q -I dtGvp -s {scale}")).map(drop)
}

pub(super) fn throttle(rate: f64) -> String {
    format!("-R {:.0}", rate.max(1.0))
}

/// Returns the CPU time of all threads of a process, without its children.
fn cpu_seconds(pid: u32) -> Result<f64> {
    let stat = process::inspect(pid).ok_or("a measured process has exited")?.stat()?;
    Ok((stat.utime + stat.stime) as f64 / procfs::ticks_per_second() as f64)
}
