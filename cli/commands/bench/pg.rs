//! `quorate bench pg`.

use std::cell::Cell;
use std::io::{self, Write};
use std::path::PathBuf;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use quorate_trials::pg::comparison::{
    self, Comparison, ComparisonEvent, ComparisonOptions, LagComparison, Throughput, Unit, Workload,
};
use serde_json::json;

use super::{Common, Outcome, at_least_one, output};
use crate::ui::{notice, table};

/// Measure PostgreSQL on a volume, compared with stock PostgreSQL.
///
/// Each row has both figures and Quorate's relative speed, and is printed as soon as it is
/// measured. The systems run in alternating turns, and the median is reported. The reference is a
/// single stock server, or for `standbys` and `lag` a primary whose commits wait for three of five
/// standbys.
///
/// All use PostgreSQL's default settings, except those that Quorate sets for a volume. As root,
/// Quorate raises the priority of its own processes and of WAL shipping, as it always does. The
/// stock standbys run at normal priority.
///
/// `machines` starts a second cluster on three loopback addresses. Its path `forwarded` leads
/// through the endpoint of a machine without the primary.
///
/// For `memory`, each side gets a quarter of the database's size. The limit covers Quorate's writer
/// and its PostgreSQL, but not the storage nodes, which stand for other machines. That workload
/// needs a writable memory cgroup and a scale of at least 70, and is skipped otherwise.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  quorate bench pg --scale 100 --seconds 5 --clients 32
  quorate bench pg --scale 100 --only reads,scan")]
pub(super) struct Pg {
    /// Measure only these workloads [default: all]
    #[arg(long, value_name = "ROW,..", value_delimiter = ',', value_parser = workload())]
    only: Vec<Workload>,
    /// Numbers of TPC-B clients; `standbys` measures each, and `tpcb` the highest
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
    /// Another `quorate` executable, with which to compare the first scan after a switchover
    #[arg(long, value_name = "PATH")]
    baseline: Option<PathBuf>,
    #[command(flatten)]
    common: Common,
}

fn workload() -> impl TypedValueParser<Value = Workload> {
    PossibleValuesParser::new(Workload::ALL.map(Workload::name))
        .try_map(|it| it.parse::<Workload>())
}

impl Pg {
    pub(super) fn execute(self) -> Outcome {
        let Self { only, clients, turns, seconds, scale, simple_update, baseline, common } = self;
        let workloads = if only.is_empty() { Workload::ALL.into() } else { only };
        if baseline.is_some() && !workloads.contains(&Workload::Switchover) {
            return Err("--baseline applies only to `switchover`. Hint: add it to --only".into());
        }
        let options = ComparisonOptions {
            workloads,
            clients,
            turns,
            seconds,
            scale,
            is_simple_update: simple_update,
            baseline,
        };
        let has_heading = Cell::new(false);
        comparison::run(&common.site()?, &options, &|event| print(event, common.json, &has_heading))
    }
}

fn print(event: ComparisonEvent<'_>, is_json: bool, has_heading: &Cell<bool>) -> io::Result<()> {
    match event {
        ComparisonEvent::Compared(row) if is_json => output::json(row),
        ComparisonEvent::Throughput(row) if is_json => output::json(row),
        ComparisonEvent::Lag(row) if is_json => output::json(row),
        ComparisonEvent::Compared(row) => {
            if !has_heading.replace(true) {
                print_line(HEADINGS.map(String::from))?;
            }
            print_line(cells(row))
        }
        ComparisonEvent::Throughput(row) => print_throughput(row),
        ComparisonEvent::Lag(row) => print_lag(row),
        ComparisonEvent::Skipped(workload, reason) => {
            notice(&format!("SKIPPED {}: {reason}", workload.name()));
            let row = json!({ "workload": workload, "skipped": reason });
            if is_json { output::json(&row) } else { Ok(()) }
        }
        ComparisonEvent::Notice(message) => {
            notice(message);
            Ok(())
        }
    }
}

const HEADINGS: [&str; 8] =
    ["workload", "path", "clients", "Quorate", "reference", "unit", "speed", "versus"];

/// The columns have fixed widths, because later rows are not known yet.
fn print_line(
    [name, path, clients, ours, theirs, unit, ratio, versus]: [String; 8],
) -> io::Result<()> {
    writeln!(
        io::stdout(),
        "{name:<18}  {path:<8}  {clients:>7}  {ours:>9}  {theirs:>9}  {unit:<6}  {ratio:>5}  \
         {versus}"
    )
}

fn cells(row: &Comparison) -> [String; 8] {
    let (unit, decimals) = match row.unit {
        Unit::Transactions => ("tps", 0),
        Unit::Connections => ("conn/s", 0),
        Unit::Seconds => ("s", 3),
    };
    let figure = |value: f64| format!("{value:.decimals$}");
    let name = row.workload.name();
    [
        row.part.map_or_else(|| name.into(), |part| format!("{name}: {part}")),
        row.path.into(),
        row.concurrency.to_string(),
        figure(row.quorate),
        table::cell(row.reference.map(figure)),
        unit.into(),
        table::cell(row.ratio.map(|ratio| format!("{ratio:.2}"))),
        table::cell(row.versus),
    ]
}

fn print_throughput(row: &Throughput) -> io::Result<()> {
    let Throughput { shipped_bytes, log_bytes, stock_log_bytes, .. } = row;
    writeln!(
        io::stdout(),
        "  Bytes per transaction: {shipped_bytes:.0} to each copy, {log_bytes:.0} of WAL (stock: \
         {stock_log_bytes:.0})"
    )
}

fn print_lag(
    &LagComparison { volume, standbys, volume_rate, .. }: &LagComparison,
) -> io::Result<()> {
    let load = if volume_rate.is_some() { "half" } else { "full" };
    writeln!(
        io::stdout(),
        "Replica lag at {load} load: p50 {:.1} ms, p99 {:.1} ms (stock: {:.1}, {:.1})",
        volume.p50_ms,
        volume.p99_ms,
        standbys.p50_ms,
        standbys.p99_ms
    )
}
