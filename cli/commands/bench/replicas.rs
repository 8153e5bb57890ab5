//! `quorate bench replicas`.

use quorate_trials::pg::replicas::{ReplicaBenchmark, ReplicaResult};

use super::{Common, Outcome, output};

/// Measure the start time, the lag and the cost of read replicas on other machines.
///
/// Three `quorate serve` processes on loopback addresses act as the machines, so that WAL reaches
/// the replicas through TLS. The lag is compared with that of a stock standby.
#[derive(clap::Args, Debug)]
pub(super) struct Replicas {
    /// pgbench scale factor of the large database; one unit is 100,000 accounts, or 15 MB
    #[arg(long, value_name = "N", default_value_t = 50)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=100_000))]
    scale: u32,
    /// Duration of a turn
    #[arg(long, value_name = "SECONDS", default_value_t = 8)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=300))]
    seconds: u32,
    /// Number of starts of each kind, and of turns with and without replicas
    #[arg(long, value_name = "N", default_value_t = 3)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1000))]
    trials: u32,
    #[command(flatten)]
    common: Common,
}

impl Replicas {
    pub(super) fn execute(self) -> Outcome {
        let Self { scale, seconds, trials, common } = self;
        ReplicaBenchmark { scale, seconds, trials }
            .run(&common.site()?, |result| output::print(common.json, result, sentence(result)))
    }
}

fn sentence(result: &ReplicaResult) -> String {
    match result {
        ReplicaResult::Start { database_bytes, rate, median, max } => format!(
            "Start with {} MB at {rate:.0} tps: median {median:.2} s, maximum {max:.2} s",
            database_bytes / 1_000_000
        ),
        ReplicaResult::Lag { system, rate, lag } => format!(
            "Lag of {system} at half load, {rate:.0} tps: p50 {:.1} ms, p99 {:.1} ms, {} commits",
            lag.p50_ms, lag.p99_ms, lag.trials
        ),
        ReplicaResult::Cpu { alone, with_replicas: with, increase_percent } => format!(
            "Writer CPU per transaction: {:.0} us alone at {:.0} tps, {:.0} us with four replicas \
             at {:.0} tps and {:.0} reads/s ({increase_percent:+.1}%)\n\
             `quorate serve` on its machine: {:.0} us alone, {:.0} us with the replicas",
            alone.writer_us,
            alone.rate,
            with.writer_us,
            with.rate,
            with.read_rate,
            alone.serve_us,
            with.serve_us
        ),
    }
}
