//! A server that scales with its load, beside one that has the maximum size all the time.

use std::path::Path;
use std::time::Duration;
use std::{fs, thread};

use parking_lot::Mutex;
use quorate_postgres::instance::{InstanceStatus, SizeRange};
use quorate_spec::reports::Reports;
use serde::Serialize;

use super::database::{ClusterOptions, Database};
use super::{Result, Site, in_parallel};
use crate::stats::{Distribution, median};
use crate::timing::retry;

/// The load of each hour of a day in percent, from midnight: a service with office hours.
const DAY: [u32; 24] =
    [5, 3, 2, 2, 2, 4, 10, 25, 55, 85, 100, 95, 75, 85, 95, 85, 70, 50, 35, 28, 22, 16, 11, 7];

/// Nine lookups and one update of the accounts that are active in an hour.
const SCRIPTS: [(&str, &str); 2] = [
    ("select abalance from pgbench_accounts where aid = :aid;", "9"),
    ("update pgbench_accounts set abalance = abalance + 1 where aid = :aid;", "1"),
];

/// How long an idle server may take to reach its minimum CPUs.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(480);

/// The medians of the rounds of a step from 1 to 32 clients. Each pair is the scaling server and
/// the fixed one.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct StepComparison {
    /// The CPU capacity of the scaling server before the step.
    pub cpus_before: f64,
    /// The transactions in the fifth second.
    pub fifth_second: [f64; 2],
    /// The transactions in the first five seconds.
    pub five_seconds: [f64; 2],
}

/// The result of a day. Each pair is the scaling server and the fixed one.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct DayComparison {
    /// The memory capacity, integrated over time.
    pub capacity_gib_seconds: [f64; 2],
    /// The memory that was in use, including the kernel's cache.
    pub used_gib_seconds: [f64; 2],
    /// The median latency in milliseconds, including any delay of a transaction's start.
    pub p50_ms: [f64; 2],
    /// The 99th percentile of it.
    pub p99_ms: [f64; 2],
}

/// Two clusters with the same data: one that scales, and one with the maximum size.
pub struct Pair {
    clusters: [Database; 2],
    size: SizeRange,
    scale: u32,
}

impl Pair {
    /// Starts the clusters, and loads the `pgbench` scale factor `scale` into them.
    ///
    /// # Errors
    /// If a command fails, or no cgroup enforces the sizes.
    pub fn start(site: &Site, size: SizeRange, scale: u32) -> Result<Self> {
        let start = |size, extension| -> Result<Database> {
            let site = Site { directory: site.directory.with_extension(extension), ..site.clone() };
            let options = ClusterOptions { size: Some(size), ..ClusterOptions::default() };
            let cluster = Database::start(&site, options)?;
            let status = retry(SETTLE_TIMEOUT, || status(&cluster))?;
            status.problem.map_or(Ok(()), Err)?;
            cluster.host.pgbench(&format!("-i -q -s {scale}"))?;
            cluster.host.query("checkpoint")?;
            cluster.host.warm()?;
            Ok(cluster)
        };
        let fixed = size.max().to_string().parse()?;
        Ok(Self { clusters: [start(size, "scaling")?, start(fixed, "fixed")?], size, scale })
    }

    /// Waits until the scaling server has its minimum CPUs, and returns those.
    fn settle(&self) -> Result<f64> {
        let [scaling, _] = &self.clusters;
        retry(SETTLE_TIMEOUT, || match status(scaling)?.cpus {
            cpus if cpus <= self.size.min().cpus() => Ok(cpus),
            cpus => Err(format!("the server stays at {cpus} CPUs").into()),
        })
    }

    /// Adds 31 clients to one that commits ten times a second, on each server in turn.
    ///
    /// # Errors
    /// If a session is dropped.
    pub fn step(&self, rounds: u32) -> Result<StepComparison> {
        let (mut before, mut counts) = (Vec::new(), [Vec::new(), Vec::new()]);
        for _ in 0..rounds {
            for (index, (cluster, counts)) in self.clusters.iter().zip(&mut counts).enumerate() {
                let mut first = cluster.host.start_load("-R 10 -T 3600")?;
                if index == 0 {
                    before.push(self.settle()?);
                }
                let log = transactions(cluster, "-c 31 -j 2 -T 6")?;
                if first.0.try_wait()?.is_some() {
                    return Err("the first client's session was dropped".into());
                }
                let start = log.iter().map(|(end, latency)| end - latency).fold(f64::MAX, f64::min);
                let count = |seconds: std::ops::Range<f64>| {
                    log.iter().filter(|(end, _)| seconds.contains(&(end - start))).count() as f64
                };
                counts.push((count(4.0..5.0), count(0.0..5.0)));
            }
        }
        Ok(StepComparison {
            cpus_before: median(before),
            fifth_second: counts.each_ref().map(|it| median(it.iter().map(|it| it.0))),
            five_seconds: counts.each_ref().map(|it| median(it.iter().map(|it| it.1))),
        })
    }

    /// Plays a day on both servers at once. The rate and the share of the accounts that are used
    /// both follow its curve, up to `peak_rate` transactions per second and all accounts.
    ///
    /// # Errors
    /// If a session is dropped.
    pub fn day(&self, hour: Duration, peak_rate: u32) -> Result<DayComparison> {
        self.settle()?;
        let results = Mutex::new([[0.0; 2]; 4]);
        in_parallel(2, |index| {
            let index = usize::try_from(index)?;
            let cluster = self.clusters.get(index).ok_or("no such cluster")?;
            let figures = self.play(cluster, hour, peak_rate)?;
            let mut results = results.lock();
            for (pair, figure) in results.iter_mut().zip(figures) {
                pair.get_mut(index).into_iter().for_each(|it| *it = figure);
            }
            Ok(())
        })?;
        let [capacity_gib_seconds, used_gib_seconds, p50_ms, p99_ms] = results.into_inner();
        Ok(DayComparison { capacity_gib_seconds, used_gib_seconds, p50_ms, p99_ms })
    }

    /// Returns one server's figures, in the order of [`DayComparison`].
    fn play(&self, cluster: &Database, hour: Duration, peak_rate: u32) -> Result<[f64; 4]> {
        let mut options = format!("-c 16 -T {}", hour.as_secs());
        for (statement, weight) in SCRIPTS {
            let path = cluster.site.directory.join(format!("script{weight}.sql"));
            fs::write(&path, format!("\\set aid random(1, :accounts)\n{statement}\n"))?;
            options += &format!(" -f {}@{weight}", path.display());
        }
        let load = || {
            let hours = DAY.map(|percent| {
                let (rate, accounts) = (peak_rate * percent / 100, self.scale * 1000 * percent);
                format!("{options} -R {} -D accounts={accounts}", rate.max(1))
            });
            let logs = hours.iter().map(|options| transactions(cluster, options));
            logs.collect::<Result<Vec<_>>>().map_err(|error| error.to_string())
        };
        let (mut capacity, mut used) = (0, 0);
        let logs = thread::scope(|scope| -> Result<_> {
            let load = scope.spawn(load);
            while !load.is_finished() {
                let status = status(cluster)?;
                (capacity, used) =
                    (capacity + status.memory_bytes, used + status.used_memory_bytes);
                thread::sleep(Duration::from_secs(1));
            }
            Ok(load.join().map_err(|_| "a thread panicked")??)
        })?;
        let latencies: Distribution = logs.iter().flatten().map(|it| it.1 * 1e3).collect();
        let ([p50, p99, _], gib) = (latencies.summary(), f64::from(1 << 30));
        Ok([capacity as f64 / gib, used as f64 / gib, p50, p99])
    }
}

fn status(cluster: &Database) -> Result<InstanceStatus> {
    let primary = Reports::ask(&cluster.file).require_primary()?;
    Ok(primary.server.report.instance.clone().ok_or("the primary has published no capacity")?)
}

/// Runs `pgbench`, and returns the end and the latency of each transaction in seconds.
fn transactions(cluster: &Database, options: &str) -> Result<Vec<(f64, f64)>> {
    let home = cluster.site.directory.join("transactions");
    fs::create_dir(&home)?;
    cluster.host.pgbench(&format!("-n {options} -l --log-prefix={}/log", home.display()))?;
    let logs = fs::read_dir(&home)?.map(|entry| read_log(&entry?.path()));
    let transactions = logs.collect::<Result<Vec<_>>>()?.concat();
    fs::remove_dir_all(home)?;
    Ok(transactions)
}

fn read_log(path: &Path) -> Result<Vec<(f64, f64)>> {
    let parse = |line: &str| {
        let columns =
            line.split(' ').map(str::parse).collect::<std::result::Result<Vec<f64>, _>>().ok()?;
        let [_, _, latency, _, seconds, micros, ..] = *columns else { return None };
        Some((seconds + micros / 1e6, latency / 1e6))
    };
    let lines: Option<_> = fs::read_to_string(path)?.lines().map(parse).collect();
    Ok(lines.ok_or("pgbench has logged a failed transaction")?)
}
