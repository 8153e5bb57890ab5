//! `quorate bench scaling`.

use std::time::Duration;

use clap::ValueEnum;
use quorate_postgres::instance::SizeRange;
use quorate_trials::pg::scaling::Pair;

use super::{Common, Outcome, output};

/// Compare a primary that scales with its load with one that has the maximum size.
///
/// It needs a cgroup in which it may create others.
#[derive(clap::Args, Debug)]
pub(super) struct Scaling {
    /// The load
    load: Load,
    /// The range within which the primary scales
    #[arg(long, value_name = "SIZE..SIZE", default_value = "0.25cpu,256MB..2cpu,2GB")]
    size: SizeRange,
    /// pgbench scale factor; one unit is 100,000 accounts, or 15 MB
    #[arg(long, value_name = "N", default_value_t = 60)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=10_000))]
    scale: u32,
    /// The number of steps
    #[arg(long, value_name = "N", default_value_t = 3)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// The duration of each hour of the day
    #[arg(long, value_name = "SECONDS", default_value_t = 25)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    hour: u64,
    /// The transactions per second in the day's busiest hour
    #[arg(long, value_name = "N", default_value_t = 1000)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    rate: u32,
    #[command(flatten)]
    common: Common,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Load {
    /// A step from 1 to 32 clients
    Step,
    /// A day with office hours
    Day,
}

impl Scaling {
    pub(super) fn execute(self) -> Outcome {
        let pair = Pair::start(&self.common.site()?, self.size, self.scale)?;
        let line = |name: &str, [own, fixed]: [f64; 2]| {
            format!("{name:<32}{own:>9.1} scaling, {fixed:>9.1} fixed, ratio {:.2}", own / fixed)
        };
        match self.load {
            Load::Step => {
                let result = pair.step(self.rounds)?;
                let lines = [
                    format!("from {} CPUs", result.cpus_before),
                    line("transactions in the 5th second", result.fifth_second),
                    line("transactions in 5 seconds", result.five_seconds),
                ];
                output::print(self.common.json, &result, lines.join("\n"))
            }
            Load::Day => {
                let result = pair.day(Duration::from_secs(self.hour), self.rate)?;
                let lines = [
                    line("memory capacity, GiB-seconds", result.capacity_gib_seconds),
                    line("memory used, GiB-seconds", result.used_gib_seconds),
                    line("latency p50, ms", result.p50_ms),
                    line("latency p99, ms", result.p99_ms),
                ];
                output::print(self.common.json, &result, lines.join("\n"))
            }
        }
    }
}
