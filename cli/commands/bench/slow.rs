//! `quorate bench slow`.

use std::time::Duration;

use quorate_trials::bench::Options;
use quorate_trials::bench::slow::{self, Row, ZoneKilled};

use super::output::{self, Table};
use super::{Common, Outcome, at_least_one};

/// Measure commit latency with slow segments and while a zone is killed.
///
/// Zero, one and two segments are made 100 times slower than the others. Commit latency is compared
/// with the fourth acknowledgement by a healthy segment, which is its lower bound.
#[derive(clap::Args, Debug)]
pub(super) struct Slow {
    /// Numbers of writes in flight, each measured separately
    #[arg(long, value_name = "N,..", value_delimiter = ',', default_values_t = [1, 8, 64])]
    #[arg(value_parser = at_least_one())]
    in_flight: Vec<usize>,
    /// Turns per number of slow segments, and number of zone kills
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = at_least_one())]
    turns: usize,
    /// Duration of a turn
    #[arg(long, value_name = "SECONDS", default_value_t = 2.0)]
    seconds: f64,
    #[command(flatten)]
    common: Common,
}

impl Slow {
    pub(super) fn execute(self) -> Outcome {
        let Self { in_flight, turns, seconds, common } = self;
        // This process is the writer, which always runs at raised priority.
        quorate_instance::priority::raise();
        let span = Duration::try_from_secs_f64(seconds)?;
        let (_scratch, executable, directory) = common.prepare()?;
        let options = Options { executable, directory, in_flight, bytes: 1024, turns, span };
        let title = "Commit latency in us (the fourth healthy acknowledgement)";
        let headings = [">in flight", ">slow", ">delay ms", ">p50", ">p99", ">p99 ratio"];
        let mut table = Table::new(common.json, title, headings);
        let zones = slow::run(&options, move |row| {
            let Row { in_flight, slow, delay_ms, quorate, fourth, p99_ratio: ratio, .. } = row;
            let p50 = format!("{:.0} ({:.0})", quorate.p50_us, fourth.p50_us);
            let p99 = format!("{:.0} ({:.0})", quorate.p99_us, fourth.p99_us);
            let cells =
                cells!["{in_flight}", "{slow}", "{delay_ms:.1}", "{p50}", "{p99}", "{ratio:.2}"];
            table.push(row, cells)
        })?;
        let ZoneKilled { pause_p50_ms, pause_max_ms, calm_p50_ms, calm_max_ms, .. } = zones;
        let text = format!(
            "Slowest commit of a turn, over {turns} zone kills: p50 {pause_p50_ms:.1} ms, max \
             {pause_max_ms:.1} ms (without a kill: {calm_p50_ms:.1}, {calm_max_ms:.1})"
        );
        output::print(common.json, &zones, text)
    }
}
