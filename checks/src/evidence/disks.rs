//! What simulated worlds, disks and strangers did to the code that ships: ledgers to which runs
//! add, summed by their sources.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::path::Path;

use serde::Deserialize;

use super::origin::{self, Origin};
use super::processes::by_sources;
use super::{FAULTS, FUZZ, SIMULATION};

/// A row of `evidence/simulation.jsonl`, as far as it is shown.
#[derive(Deserialize)]
struct Simulation {
    #[serde(flatten)]
    origin: Origin,
    core: String,
    node: String,
    runs: u64,
    seconds: f64,
    #[serde(default)]
    calm_seconds: f64,
    commits: u64,
    reads: u64,
    openings: u64,
    faults: BTreeMap<String, u64>,
}

/// A row of `evidence/faults.jsonl`, as far as it is shown.
#[derive(Deserialize)]
struct Faults {
    #[serde(flatten)]
    origin: Origin,
    core: String,
    node: String,
    stories: u64,
    changes: u64,
    crashes: u64,
    flips: u64,
    faults: BTreeMap<String, u64>,
    sites: BTreeSet<String>,
}

/// A row of `evidence/fuzz.jsonl`.
#[derive(Deserialize)]
struct Fuzz {
    #[serde(flatten)]
    origin: Origin,
    core: String,
    sources: String,
    decoder: String,
    executions: u64,
    /// Of a processor.
    seconds: f64,
    /// Edges between basic blocks that were taken.
    edges: u64,
}

/// Shows for how long clusters were simulated, and what was done to them.
pub(super) fn render_simulation(text: &mut String, folder: &Path) -> Result<(), String> {
    let _ = writeln!(text, "\n## Simulated clusters\n");
    let Some(rows) = SIMULATION.rows::<Simulation>(text, folder)? else { return Ok(()) };
    let _ = writeln!(
        text,
        "Made by {}, which adds to what was found before: whole clusters in worlds that a seed \
         decides, with faults of nodes, disks, links, clocks and writers. A run that breaks a \
         promise to a client, or doesn't come level once all is healed, ends the command; its row \
         isn't added, so this table shows no failure: seeds that still fail are among the known \
         limits in ARCHITECTURE.md. In calm hours, of `--calm`, faults last for seconds and \
         minutes, and users write as seldom.\n\n\
         | commit | date | machine | core and node hashes \
         | runs | hours simulated | calm ones | commits | reads \
         | writers that opened | faults |\n\
         |---|---|---|---|---|---|---|---|---|---|---|",
        SIMULATION.remedy()
    );
    for ((core, node), rows) in by_sources(&rows, |row| (&row.core, &row.node)) {
        let origin = origin::cells(rows.iter().map(|row| &row.origin));
        let sum = |of: fn(&Simulation) -> u64| rows.iter().map(|row| of(row)).sum::<u64>();
        let seconds: f64 = rows.iter().map(|row| row.seconds).sum();
        let calm: f64 = rows.iter().map(|row| row.calm_seconds).sum();
        let _ = writeln!(
            text,
            "| {origin} | `{core}` `{node}` | {} | {:.1} | {:.1} | {} | {} | {} | {} |",
            sum(|row| row.runs),
            seconds / 3600.0,
            calm / 3600.0,
            sum(|row| row.commits),
            sum(|row| row.reads),
            sum(|row| row.openings),
            sum(|row| row.faults.values().sum())
        );
    }
    Ok(())
}

/// Shows what disks did to logs.
pub(super) fn render_faults(text: &mut String, folder: &Path) -> Result<(), String> {
    let _ = writeln!(text, "\n## Faults of disks\n");
    let Some(rows) = FAULTS.rows::<Faults>(text, folder)? else { return Ok(()) };
    let _ = writeln!(
        text,
        "Made by {}, which adds to what was found before: power is lost after every change that a \
         log makes to its disk, bits are flipped, and every kind of fault happens at every place \
         in the sources that asks something of the disk. Each state left is started. A run that \
         finds something acknowledged lost, or a wrong byte served, fails and adds no row.\n\n\
         | commit | date | machine | core and node hashes \
         | stories | changes | states left by a loss of power | flipped bits \
         | faults | kinds | places |\n\
         |---|---|---|---|---|---|---|---|---|---|---|",
        FAULTS.remedy()
    );
    for ((core, node), rows) in by_sources(&rows, |row| (&row.core, &row.node)) {
        let origin = origin::cells(rows.iter().map(|row| &row.origin));
        let sum = |of: fn(&Faults) -> u64| rows.iter().map(|row| of(row)).sum::<u64>();
        let kinds: BTreeSet<&String> = rows.iter().flat_map(|row| row.faults.keys()).collect();
        let places: BTreeSet<&String> = rows.iter().flat_map(|row| &row.sites).collect();
        let _ = writeln!(
            text,
            "| {origin} | `{core}` `{node}` | {} | {} | {} | {} | {} | {} | {} |",
            sum(|row| row.stories),
            sum(|row| row.changes),
            sum(|row| row.crashes),
            sum(|row| row.flips),
            sum(|row| row.faults.values().sum()),
            kinds.len(),
            places.len()
        );
    }
    Ok(())
}

/// Shows how many bytes decoders were given.
pub(super) fn render_fuzz(text: &mut String, folder: &Path) -> Result<(), String> {
    let _ = writeln!(text, "\n## Bytes from strangers\n");
    let Some(rows) = FUZZ.rows::<Fuzz>(text, folder)? else { return Ok(()) };
    let _ = writeln!(
        text,
        "Made by {}: each decoder is given what libFuzzer thinks of, guided by coverage. One that \
         panics, or says something else when it is encoded again, ends the run, which adds no \
         row. Each decoder is shown with the runs on its most recently fuzzed sources. Edges are \
         those between basic blocks that were taken; the rate is of one core.\n\n\
         | decoder | commit | date | machine | source hash | executions | a second | edges |\n\
         |---|---|---|---|---|---|---|---|",
        FUZZ.remedy()
    );
    let newest: BTreeMap<&String, &Fuzz> = rows.iter().map(|row| (&row.decoder, row)).collect();
    for (decoder, last) in newest {
        let is_same = |row: &&Fuzz| {
            (&row.decoder, &row.core, &row.sources) == (decoder, &last.core, &last.sources)
        };
        let own: Vec<&Fuzz> = rows.iter().filter(is_same).collect();
        let origin = origin::cells(own.iter().map(|row| &row.origin));
        let executions: u64 = own.iter().map(|row| row.executions).sum();
        let rate = executions as f64 / own.iter().map(|row| row.seconds).sum::<f64>();
        let (sources, edges) = (&last.sources, own.iter().fold(0, |most, row| row.edges.max(most)));
        let _ = writeln!(
            text,
            "| {decoder} | {origin} | `{sources}` | {executions} | {rate:.0} | {edges} |"
        );
    }
    Ok(())
}
