//! The cost of a paused database, and its time to the first row beside a stock PostgreSQL start.

use std::time::Duration;
use std::{fs, thread};

use quorate_postgres::Programs;
use quorate_spec::reports::Reports;
use quorate_volume::cluster_file::ClusterFile;
use serde::Serialize;

use super::database::{ClusterOptions, Database};
use super::sql::Host;
use super::stock::Stock;
use super::{Result, Site, stock_home};
use crate::stats::Distribution;
use crate::timing::{retry, timed};

const TIMEOUT: Duration = Duration::from_secs(600);

/// How long the CPU time of the paused cluster is measured.
const QUIET: Duration = Duration::from_secs(10);

/// The result of the benchmark.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct ResumeComparison {
    /// The size of the database.
    pub database_bytes: u64,
    /// The p50, the p99 and the maximum of the time to the first row, in milliseconds.
    pub resume_ms: [f64; 3],
    /// The same from the start of a stock server with the same `shared_buffers`.
    pub stock_ms: [f64; 3],
    /// The resident memory of the active writer while paused, without its executable.
    pub writer_bytes: u64,
    /// The share of one core that all processes of the cluster use while paused.
    pub cores: f64,
}

/// Resumes a database of the `pgbench` scale factor `scale`, and starts a stock one, in turns.
///
/// # Errors
/// If a command fails, or the database does not pause.
pub fn run(site: &Site, scale: u32, trials: u32) -> Result<ResumeComparison> {
    let programs = Programs::find()?;
    let cluster = Database::start(site, ClusterOptions { pauses: true, ..Default::default() })?;
    let mut stock = Stock::start(&programs, &stock_home())?;
    let stock_host = stock.socket_host(&programs);
    for host in [&cluster.host, &stock_host] {
        host.pgbench(&format!("-i -q -s {scale}"))?;
    }
    let database_bytes = cluster.host.query("select pg_database_size('postgres')")?.parse()?;
    let buffers = cluster.host.query("show shared_buffers")?;
    stock.configure(&programs, &[("shared_buffers", &buffers)])?;
    stock.shut_down()?;
    let (mut resumes, mut starts) = (Vec::new(), Vec::new());
    for _ in 0..trials {
        wait_until_paused(&cluster.file)?;
        let start = || stock.restart(&programs).map_err(Into::into).and_then(|()| row(&stock_host));
        starts.push(timed(start)?.0);
        stock.shut_down()?;
        resumes.push(timed(|| row(&cluster.host))?.0);
    }
    wait_until_paused(&cluster.file)?;
    // The nodes and the archiver finish their work for the last checkpoint.
    thread::sleep(QUIET);
    let before = cpu_time(&cluster)?;
    thread::sleep(QUIET);
    let cores = cpu_time(&cluster)?.saturating_sub(before).div_duration_f64(QUIET);
    let status = fs::read_to_string(format!("/proc/{}/status", cluster.primary_process()?))?;
    let resident = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
    let resident: u64 = resident.unwrap_or_default().trim_end_matches("kB").trim().parse()?;
    let [resume_ms, stock_ms] = [resumes, starts].map(|it| Distribution::of_millis(&it).summary());
    Ok(ResumeComparison {
        database_bytes,
        resume_ms,
        stock_ms,
        writer_bytes: resident << 10,
        cores,
    })
}

fn row(host: &Host) -> Result {
    host.query("select abalance from pgbench_accounts where aid = 1").map(drop)
}

fn wait_until_paused(file: &ClusterFile) -> Result {
    retry(TIMEOUT, || {
        let is_paused = Reports::ask(file).last_server().is_some_and(|server| {
            server.report.is_paused() && !quorate_postgres::socket(&server.sockets).exists()
        });
        is_paused.ok_or("the database does not pause")
    })?;
    // The postmaster removes its socket shortly before it exits.
    thread::sleep(Duration::from_millis(500));
    Ok(())
}

fn cpu_time(cluster: &Database) -> Result<Duration> {
    let mut sum = Duration::ZERO;
    let file = &cluster.file;
    let members = file.nodes.iter().chain(file.writers()).filter_map(|it| it.pid);
    for pid in members.chain([cluster.supervisor_process().as_raw_pid().cast_unsigned()]) {
        for task in fs::read_dir(format!("/proc/{pid}/task"))? {
            let times = fs::read_to_string(task?.path().join("schedstat"))?;
            sum += Duration::from_nanos(times.split(' ').next().unwrap_or_default().parse()?);
        }
    }
    Ok(sum)
}
