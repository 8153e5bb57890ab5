//! `quorate bench regions`.

use std::time::Duration;

use quorate_trials::pg::regions::{self, RegionOptions, RegionResult};

use super::{Common, Outcome, output};

/// Measure a second region beside a stock standby, and switch and fail over between regions.
///
/// Two local clusters replicate through a proxy that delays their link. Lag and traffic are
/// measured at half of the maximum load. Each switchover and failover is followed by a check of the
/// data.
#[derive(clap::Args, Debug)]
pub(super) struct Regions {
    /// The round trip of the link
    #[arg(long, value_name = "MS", default_value_t = 80)]
    round_trip: u16,
    /// The pgbench scale factor
    #[arg(long, value_name = "N", default_value_t = 10)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    scale: u32,
    /// How long each system's lag is measured; 300 is PostgreSQL's checkpoint interval, 0 skips it
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    seconds: u32,
    /// The number of switchovers, and of failovers with and without a bound of zero
    #[arg(long, value_name = "N", default_value_t = 20)]
    trials: u32,
    #[command(flatten)]
    common: Common,
}

impl Regions {
    pub(super) fn execute(self) -> Outcome {
        let Self { scale, seconds, trials, .. } = self;
        let round_trip = Duration::from_millis(self.round_trip.into());
        let options = RegionOptions { round_trip, scale, seconds, trials };
        let print = &mut |result| output::print(self.common.json, &result, describe(result));
        regions::run(&self.common.site()?, options, print)
    }
}

fn describe(result: RegionResult) -> String {
    match result {
        RegionResult::Replication(it) => format!(
            "{}: at {:.0} transactions per second, lag p50 {:.0} ms, p99 {:.0} ms; {:.1} MB on the \
             link",
            it.system,
            it.rate,
            it.lag.p50_ms,
            it.lag.p99_ms,
            it.link_bytes as f64 / 1e6
        ),
        RegionResult::Switchovers(it) => format!(
            "{} switchovers: pause p50 {:.2} s, at most {:.2} s; no row lost, and the slot kept",
            it.switchovers, it.pause_p50, it.pause_most
        ),
        RegionResult::Failovers(it) => format!(
            "{} failovers {}: p50 {:.2} s, at most {:.2} s; {} rows lost; rejoining sent at most \
             {:.2} of the changed bytes",
            it.failovers,
            if it.is_synchronous { "with a bound of zero" } else { "without a bound" },
            it.p50,
            it.most,
            it.lost_rows,
            it.rejoin_ratio
        ),
    }
}
