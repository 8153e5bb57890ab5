//! `quorate bench` and its subcommands.

use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::RangedU64ValueParser;
use clap::{Args, Subcommand};
use quorate_trials::bench::report::{self, Row};
use quorate_trials::bench::{Options, baseline, etcd, plain};
use quorate_trials::pg::Site;
use serde_json::json;
use tempfile::TempDir;

use super::lab;
use crate::Outcome;
use crate::ui::print_json;

/// Formats each literal as one cell of a table row.
macro_rules! cells {
    ($($cell:literal),*) => { [$(format!($cell)),*] };
}

mod backtrack;
mod backup;
mod blips;
mod failover;
mod first_query;
mod fresh_reads;
mod full;
mod groups;
mod growth;
mod memory;
mod output;
mod pg;
mod reader;
mod regions;
mod repair;
mod replicas;
mod resize;
mod resume;
mod scaling;
mod slow;
mod start;
mod takeover;

/// Measure durable writes, failover, repair and PostgreSQL.
///
/// Without a subcommand, this measures durable writes in alternating turns with two minimal
/// programs that only write to four of six disks: `floor` overwrites one file, and `keeper`
/// appends.
///
/// A warm-up first writes half a gigabyte to each of the six logs, so that log files are reused as
/// on any volume that is not new. The benchmark volume has a small backtrack window.
#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Bench {
    #[command(subcommand)]
    benchmark: Option<Benchmark>,
    /// Numbers of writes in flight, each measured separately
    #[arg(long, value_name = "N,..", value_delimiter = ',', default_values_t = [1, 8, 64, 1024])]
    #[arg(value_parser = at_least_one())]
    in_flight: Vec<usize>,
    /// Size of a write in bytes, from 1 to 8192
    #[arg(long, value_name = "BYTES", default_value_t = 1024)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=8192))]
    bytes: u16,
    /// Turns per system and number of writes in flight
    #[arg(long, value_name = "N", default_value_t = 9, value_parser = at_least_one())]
    turns: usize,
    /// Duration of a turn
    #[arg(long, value_name = "SECONDS", default_value_t = 1.0)]
    seconds: f64,
    /// Compare with a three-member etcd, driven through its JSON gateway; skipped without `etcd` on
    /// PATH
    #[arg(long)]
    etcd: bool,
    /// Compare with a volume without TLS, to measure the cost of TLS
    #[arg(long, conflicts_with = "etcd")]
    plain: bool,
    #[command(flatten)]
    common: Common,
}

// The options of every benchmark that starts processes.
#[derive(Args, Debug)]
struct Common {
    /// Working directory; must not exist yet, and is removed afterwards
    #[arg(long, value_name = "DIR", default_value = "quorate-bench")]
    dir: PathBuf,
    /// Print one JSON object per result
    #[arg(long)]
    json: bool,
}

impl Common {
    /// Creates the working directory. Returns its guard, this executable and its path.
    fn prepare(&self) -> Result<(TempDir, PathBuf, PathBuf), Box<dyn std::error::Error>> {
        Ok((lab::scratch(&self.dir, "--dir")?, std::env::current_exe()?, self.dir.clone()))
    }

    /// Returns the site of a benchmark that creates the working directory itself.
    fn site(&self) -> Result<Site, Box<dyn std::error::Error>> {
        lab::require_absent(&self.dir)?;
        Ok(Site { executable: std::env::current_exe()?, directory: self.dir.clone() })
    }
}

#[derive(Debug, Subcommand)]
enum Benchmark {
    Backtrack(backtrack::Backtrack),
    Backup(backup::Backup),
    Resize(resize::Resize),
    Resume(resume::Resume),
    Scaling(scaling::Scaling),
    Blips(blips::Blips),
    Failover(failover::Failover),
    FirstQuery(first_query::FirstQuery),
    /// Run one node of a baseline.
    #[command(hide = true)]
    FloorNode {
        #[arg(long)]
        dir: PathBuf,
        #[arg(long)]
        listen: SocketAddr,
        #[arg(long)]
        keeps: bool,
    },
    Full(full::Full),
    Groups(groups::Groups),
    Memory(memory::Memory),
    Growth(growth::Growth),
    Pg(pg::Pg),
    Reader(reader::Reader),
    Regions(regions::Regions),
    Repair(repair::Repair),
    Replicas(replicas::Replicas),
    FreshReads(fresh_reads::FreshReads),
    Slow(slow::Slow),
    Start(start::Start),
    Takeover(takeover::Takeover),
}

fn at_least_one() -> RangedU64ValueParser<usize> {
    (1..).into()
}

impl Bench {
    pub(crate) fn execute(self) -> Outcome {
        match self.benchmark {
            None => self.compare(),
            Some(Benchmark::Backtrack(it)) => it.execute(),
            Some(Benchmark::Backup(it)) => it.execute(),
            Some(Benchmark::Resize(it)) => it.execute(),
            Some(Benchmark::Resume(it)) => it.execute(),
            Some(Benchmark::Scaling(it)) => it.execute(),
            Some(Benchmark::Blips(it)) => it.execute(),
            Some(Benchmark::Failover(it)) => it.execute(),
            Some(Benchmark::FirstQuery(it)) => it.execute(),
            Some(Benchmark::FloorNode { dir, listen, keeps }) => {
                Ok(baseline::serve(&dir, listen, keeps)?)
            }
            Some(Benchmark::Full(it)) => it.execute(),
            Some(Benchmark::Groups(it)) => it.execute(),
            Some(Benchmark::Memory(it)) => it.execute(),
            Some(Benchmark::Growth(it)) => it.execute(),
            Some(Benchmark::Pg(it)) => it.execute(),
            Some(Benchmark::Reader(it)) => it.execute(),
            Some(Benchmark::Regions(it)) => it.execute(),
            Some(Benchmark::Repair(it)) => it.execute(),
            Some(Benchmark::Replicas(it)) => it.execute(),
            Some(Benchmark::FreshReads(it)) => it.execute(),
            Some(Benchmark::Slow(it)) => it.execute(),
            Some(Benchmark::Start(it)) => it.execute(),
            Some(Benchmark::Takeover(it)) => it.execute(),
        }
    }

    fn compare(self) -> Outcome {
        let Self { in_flight, turns, common, .. } = self;
        let etcd = etcd::find().filter(|_| self.etcd);
        if self.etcd && etcd.is_none() {
            let reason = "etcd is not on PATH (Debian: apt-get install etcd-server)";
            eprintln!("SKIPPED: {reason}");
            return if common.json { print_json(&json!({ "skipped": reason })) } else { Ok(()) };
        }
        let (_scratch, executable, directory) = common.prepare()?;
        let (bytes, span) = (self.bytes.into(), Duration::try_from_secs_f64(self.seconds)?);
        let options = Options { executable, directory, in_flight, bytes, turns, span };
        let mut out = io::stdout();
        if self.etcd && !common.json {
            writeln!(out, "etcd is driven through its JSON gateway, which is slower than gRPC.")?;
        }
        if !common.json {
            report::heading(&mut out)?;
        }
        let print = |row: &Row| match (common.json, self.etcd) {
            (false, _) => report::line(&mut out, row),
            (true, false) => output::json(row),
            (true, true) => {
                let more = json!({ "etcd_client": "json_gateway" });
                output::json(&output::Extended { result: row, more })
            }
        };
        Ok(match etcd {
            Some(etcd) => etcd::run(&options, &etcd, print),
            None if self.plain => plain::run(&options, print),
            None => baseline::run(&options, print),
        }?)
    }
}
