//! `quorate bench pg`.

use std::cell::RefCell;
use std::path::PathBuf;

use clap::builder::PossibleValuesParser;
use quorate_trials::pg::comparison::{self, ComparisonOptions, Workload};

use super::{Common, Outcome, at_least_one};

mod printer;

use printer::Printer;

/// Measure PostgreSQL on a volume, compared with stock PostgreSQL.
///
/// The peers are a single stock server, a primary whose commits wait for one of two standbys, and
/// a primary whose commits wait for three of five. The systems run in alternating turns. Each row
/// is printed as soon as it is measured, and the run ends with a table of the medians, Quorate's
/// relative speed and the spread of the turns.
///
/// Quorate has its default settings, and clients use its endpoint with TLS. The peers get the same
/// memory settings, data checksums and TLS. A peer that does not fit beside Quorate, on the disk or
/// in memory, runs after it. A peer that does not fit at all is skipped.
///
/// Without --only, it measures load, two-standbys-load, first-scan, first-reads, reads, index,
/// tpcb, two-standbys and five-standbys. `untuned` selects the workloads from toast to write-only.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  quorate bench pg --scale 100
  quorate bench pg --scale 100 --only untuned
  quorate bench pg --scale 1000 --turns 1 --only first-reads,tpcb,lifecycle,mirror")]
pub(super) struct Pg {
    /// Measure only these workloads
    #[arg(long, value_name = "ROW,..", value_delimiter = ',')]
    #[arg(value_parser = PossibleValuesParser::new(Workload::selectors()))]
    only: Vec<String>,
    /// Numbers of TPC-B clients; `standbys` measures each, `two-standbys` the lowest and the
    /// highest, and the others the highest
    #[arg(long, value_name = "N,..", value_delimiter = ',', default_values_t = [1, 8, 32])]
    #[arg(value_parser = at_least_one())]
    clients: Vec<usize>,
    /// Turns per system and row
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = at_least_one())]
    turns: usize,
    /// Duration of a turn
    #[arg(long, value_name = "SECONDS", default_value_t = 10)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
    /// pgbench scale factor; one unit is 100,000 accounts, or 15 MB
    #[arg(long, value_name = "N", default_value_t = 10)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    scale: u32,
    /// Skip the updates of contended rows, like `pgbench -N`
    #[arg(long)]
    simple_update: bool,
    /// Fill the accounts with poorly compressible text
    #[arg(long)]
    random_rows: bool,
    /// Also measure direct connections in `reads`, `connections`, `replica-reads` and TPC-B
    #[arg(long)]
    direct: bool,
    /// Another `quorate` executable, with which to compare the first scan after a switchover
    #[arg(long, value_name = "PATH")]
    baseline: Option<PathBuf>,
    #[command(flatten)]
    common: Common,
}

impl Pg {
    pub(super) fn execute(self) -> Outcome {
        let mut workloads: Vec<_> =
            self.only.iter().flat_map(|name| Workload::select(name)).collect();
        if workloads.is_empty() {
            workloads.extend(Workload::DEFAULT);
            workloads.extend(self.baseline.is_some().then_some(Workload::Switchover));
        }
        if self.baseline.is_some() && !workloads.contains(&Workload::Switchover) {
            return Err("--baseline applies only to `switchover`. Hint: add it to --only".into());
        }
        let options = ComparisonOptions {
            workloads,
            clients: self.clients,
            turns: self.turns,
            seconds: self.seconds,
            scale: self.scale,
            is_simple_update: self.simple_update,
            has_random_rows: self.random_rows,
            has_direct_path: self.direct,
            baseline: self.baseline,
        };
        let site = self.common.site()?;
        let printer = RefCell::new(Printer::new(self.common.json));
        let result = comparison::run(&site, &options, &|event| printer.borrow_mut().print(event));
        // A failed run still shows its completed rows.
        let summary = printer.into_inner().print_summary();
        result.and(summary.map_err(Into::into))
    }
}
