//! `quorate bench resume`.

use quorate_trials::pg::resume;

use super::{Common, Outcome, output};

/// Compare resuming a paused database with starting stock PostgreSQL.
///
/// Both are timed to the first row of an index lookup. The paused cluster's memory and CPU use are
/// measured afterwards.
#[derive(clap::Args, Debug)]
pub(super) struct Resume {
    /// pgbench scale factor; one unit is 100,000 accounts, or 15 MB
    #[arg(long, value_name = "N", default_value_t = 7)]
    scale: u32,
    /// The number of starts of each system
    #[arg(long, value_name = "N", default_value_t = 100)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    trials: u32,
    #[command(flatten)]
    common: Common,
}

impl Resume {
    pub(super) fn execute(self) -> Outcome {
        let result = resume::run(&self.common.site()?, self.scale, self.trials)?;
        let ([p50, p99, _], [stock_p50, stock_p99, _]) = (result.resume_ms, result.stock_ms);
        let text = format!(
            "database:     {} MB\n\
             stock start:  p50 {stock_p50:.0} ms, p99 {stock_p99:.0} ms\n\
             resume:       p50 {p50:.0} ms, p99 {p99:.0} ms; the p50 is {:.2} times stock's\n\
             while paused: {} MiB in the active writer, {:.1} % of a core in the cluster",
            result.database_bytes / 1_000_000,
            p50 / stock_p50,
            result.writer_bytes >> 20,
            result.cores * 100.0
        );
        output::print(self.common.json, &result, text)
    }
}
