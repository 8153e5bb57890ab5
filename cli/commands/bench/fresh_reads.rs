//! `quorate bench fresh-reads`.

use quorate_trials::pg::fresh_reads::{FreshReadBenchmark, FreshReadResult, Pair};

use super::{Common, Outcome, output};

/// Measure what fresh reads cost, and the promotion of a read replica.
///
/// Three `quorate serve` processes on loopback addresses act as the machines, with a replica on
/// each but the primary's. A stock primary with two `remote_apply` standbys runs afterwards.
#[derive(clap::Args, Debug)]
pub(super) struct FreshReads {
    /// pgbench scale factor; one unit is 100,000 accounts, or 15 MB
    #[arg(long, value_name = "N", default_value_t = 100)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=100_000))]
    scale: u32,
    /// Duration of a turn
    #[arg(long, value_name = "SECONDS", default_value_t = 5)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=300))]
    seconds: u32,
    /// Number of turns of each kind
    #[arg(long, value_name = "N", default_value_t = 5)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1000))]
    trials: u32,
    #[command(flatten)]
    common: Common,
}

impl FreshReads {
    pub(super) fn execute(self) -> Outcome {
        let Self { scale, seconds, trials, common } = self;
        let print = &mut |result: &_| output::print(common.json, result, sentence(result));
        FreshReadBenchmark { scale, seconds, trials }.run(&common.site()?, print)
    }
}

fn sentence(result: &FreshReadResult) -> String {
    let rates = |Pair { fresh, eventual }: &Pair| {
        format!("{fresh:.0} fresh, {eventual:.0} eventual, ratio {:.2}", fresh / eventual)
    };
    match result {
        FreshReadResult::Reads { system, path, rate } => {
            format!("Point reads per second of {system}, at the {path}: {}", rates(rate))
        }
        FreshReadResult::IdleRead { ms: Pair { fresh, eventual } } => format!(
            "Idle read: {fresh:.3} ms fresh, {eventual:.3} ms eventual ({:+.3} ms)",
            fresh - eventual
        ),
        FreshReadResult::Commits { system, rate } => {
            format!("TPC-B per second of {system}: {}", rates(rate))
        }
        FreshReadResult::Promotion {
            database_bytes,
            downtime_seconds,
            rate_before,
            rate_after,
        } => {
            format!(
                "Promotion with {} MB: {downtime_seconds:.2} s; {rate_after:.0} reads in the fifth \
                 second, {:.2} of the old primary's",
                database_bytes / 1_000_000,
                rate_after / rate_before
            )
        }
    }
}
