//! The output of `quorate bench pg`: each result as it arrives, and a summary.

use std::io::{self, Write};

use quorate_trials::pg::comparison::{
    Comparison, ComparisonEvent, LagComparison, Throughput, Unit,
};
use serde_json::json;

use crate::commands::bench::output;
use crate::ui::{notice, table};

const HEADINGS: [&str; 8] =
    ["workload", "path", "clients", "Quorate", "reference", "unit", "speed", "versus"];

const SUMMARY_HEADINGS: [&str; 6] =
    ["workload", "peer", ">Quorate", ">peer's", ">ratio", ">spread (Quorate, peer)"];

/// The peers in the order of the summary, by their names in a [`Comparison`] and in the summary.
const PEERS: [(&str, &str); 3] = [
    ("stock", "one server"),
    ("two-standbys", "2 standbys, ANY 1"),
    ("standbys", "5 standbys, ANY 3"),
];

pub(super) struct Printer {
    is_json: bool,
    /// The rows that have been printed as text.
    rows: Vec<Comparison>,
}

impl Printer {
    pub(super) const fn new(is_json: bool) -> Self {
        Self { is_json, rows: Vec::new() }
    }

    pub(super) fn print(&mut self, event: ComparisonEvent<'_>) -> io::Result<()> {
        match event {
            ComparisonEvent::Compared(row) if self.is_json => output::json(row),
            ComparisonEvent::Throughput(row) if self.is_json => output::json(row),
            ComparisonEvent::Lag(row) if self.is_json => output::json(row),
            ComparisonEvent::Compared(row) => {
                if self.rows.is_empty() {
                    print_line(HEADINGS.map(String::from))?;
                }
                self.rows.push(row.clone());
                print_line(cells(row))
            }
            ComparisonEvent::Throughput(row) => print_throughput(row),
            ComparisonEvent::Lag(row) => print_lag(row),
            ComparisonEvent::Skipped(workload, reason) => {
                notice(&format!("SKIPPED {}: {reason}", workload.name()));
                let row = json!({ "workload": workload, "skipped": reason });
                if self.is_json { output::json(&row) } else { Ok(()) }
            }
            ComparisonEvent::Notice(message) => {
                notice(message);
                Ok(())
            }
        }
    }

    /// Prints the main rows again, grouped by their peer.
    pub(super) fn print_summary(mut self) -> io::Result<()> {
        self.rows.retain(|row| !row.is_detail());
        let Some(scale) = self.rows.first().map(|row| row.scale) else { return Ok(()) };
        let rank = |row: &Comparison| PEERS.iter().position(|(name, _)| row.versus == Some(name));
        self.rows.sort_by_key(|row| rank(row).unwrap_or(PEERS.len()));
        writeln!(
            io::stdout(),
            "\nMedians at scale {scale}. A ratio above 1 favors Quorate. The spread is \
             (max - min) / median.\n{}",
            table::render(SUMMARY_HEADINGS, self.rows.iter().map(summary_cells))
        )
    }
}

/// The columns have fixed widths, because later rows are not known yet.
fn print_line(
    [name, path, clients, ours, theirs, unit, ratio, versus]: [String; 8],
) -> io::Result<()> {
    writeln!(
        io::stdout(),
        "{name:<25}  {path:<9}  {clients:>7}  {ours:>9}  {theirs:>9}  {unit:<6}  {ratio:>5}  \
         {versus}"
    )
}

fn cells(row: &Comparison) -> [String; 8] {
    let (unit, decimals) = notation(row.unit);
    let figure = |value: f64| format!("{value:.decimals$}");
    [
        name(row),
        row.path.into(),
        row.concurrency.to_string(),
        figure(row.quorate),
        table::cell(row.reference.map(figure)),
        unit.into(),
        ratio(row),
        table::cell(row.versus),
    ]
}

fn summary_cells(row: &Comparison) -> [String; 6] {
    let (unit, decimals) = notation(row.unit);
    let figure = |value: f64| format!("{value:.decimals$} {unit}");
    let percent = |spread: Option<f64>| table::cell(spread.map(|it| format!("{:.0}%", it * 100.0)));
    let mut label = name(row);
    if matches!(row.unit, Unit::Transactions | Unit::Connections) {
        let plural = if row.concurrency == 1 { "" } else { "s" };
        label = format!("{label}, {} client{plural}", row.concurrency);
    }
    if row.path != "endpoint" {
        label = format!("{label}, {}", row.path);
    }
    let peer = PEERS.iter().find(|(name, _)| row.versus == Some(name));
    [
        label,
        table::cell(peer.map(|(_, shown)| *shown).or(row.versus)),
        figure(row.quorate),
        table::cell(row.reference.map(figure)),
        ratio(row),
        format!("{}, {}", percent(row.quorate_spread()), percent(row.reference_spread())),
    ]
}

fn name(row: &Comparison) -> String {
    let name = row.workload.name();
    row.part.map_or_else(|| name.into(), |part| format!("{name}: {part}"))
}

fn ratio(row: &Comparison) -> String {
    table::cell(row.ratio.map(|ratio| format!("{ratio:.2}")))
}

/// Returns the symbol of `unit`, and the number of decimals of its figures.
const fn notation(unit: Unit) -> (&'static str, usize) {
    match unit {
        Unit::Transactions => ("tps", 0),
        Unit::Connections => ("conn/s", 0),
        Unit::Seconds => ("s", 3),
        Unit::Mebibytes => ("MiB", 0),
    }
}

fn print_throughput(row: &Throughput) -> io::Result<()> {
    let Throughput { clients, shipped_bytes, log_bytes, stock_log_bytes, .. } = row;
    writeln!(
        io::stdout(),
        "Bytes per transaction with {clients} clients: {shipped_bytes:.0} to each copy, \
         {log_bytes:.0} of WAL (stock: {stock_log_bytes:.0})"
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
