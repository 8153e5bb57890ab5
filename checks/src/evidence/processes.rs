//! What real processes went through: ledgers to which runs add, summed by their sources.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

use serde::Deserialize;

use super::origin::{self, Origin};
use super::{POSTGRES, READER, TORTURE};

/// A row of `evidence/torture.jsonl`, as far as it is shown.
#[derive(Deserialize)]
struct Torture {
    #[serde(flatten)]
    origin: Origin,
    core: String,
    node: String,
    cycles: u64,
    acknowledged: u64,
    verified: u64,
    refused: u64,
    faults: BTreeMap<String, u64>,
    #[serde(default)]
    standby: bool,
    takeovers_ms: BTreeMap<String, Vec<f64>>,
}

/// A row of `evidence/reader.jsonl`.
#[derive(Deserialize)]
struct Reader {
    #[serde(flatten)]
    origin: Origin,
    core: String,
    node: String,
    rate_max: f64,
    rate: f64,
    trials: u64,
    stale: u64,
    restarts: u64,
    p50_ms: f64,
    p99_ms: f64,
    max_ms: f64,
}

/// A row of `evidence/postgres.jsonl`.
#[derive(Deserialize)]
struct Postgres {
    #[serde(flatten)]
    origin: Origin,
    node: String,
    mount: String,
    kills_ms: Vec<u64>,
    freezes_ms: Vec<u64>,
    switches_ms: Vec<u64>,
    backtracks: u64,
    #[serde(default)]
    kept: u64,
    prefixes: u64,
    reads: u64,
    acknowledged: u64,
}

/// Groups rows by a pair of source hashes, oldest group first.
pub(super) fn by_sources<T>(
    rows: &[T],
    sources: impl Fn(&T) -> (&str, &str),
) -> Vec<((&str, &str), Vec<&T>)> {
    let mut groups: Vec<(_, Vec<&T>)> = Vec::new();
    for row in rows {
        match groups.iter_mut().find(|(hashes, _)| *hashes == sources(row)) {
            Some((_, group)) => group.push(row),
            None => groups.push((sources(row), vec![row])),
        }
    }
    groups
}

/// Shows what tortured processes acknowledged, and what was found of it.
pub(super) fn render_torture(text: &mut String, folder: &Path) -> Result<(), String> {
    let _ = writeln!(text, "\n## Tortured processes\n");
    let Some(rows) = TORTURE.rows::<Torture>(text, folder)? else { return Ok(()) };
    let _ = writeln!(
        text,
        "Made by {}, which adds to what was found before: in each cycle processes are killed, \
         stopped, cut off or overtaken under load. A run that finds an acknowledged write lost, or \
         one of an overtaken writer acknowledged, fails and adds no row. `--faults` chooses among \
         the kinds. With `--standby` the next writer has to find out by itself, which takes 150 ms \
         after a kill and 600 ms otherwise; in brackets are the milliseconds from the fault to its \
         first durable write, in the median and at p99.\n\n\
         | commit | date | machine | core and node hashes \
         | cycles | with kill -9 | writes acknowledged | read back | of overtaken \
         writers, refused | takeovers with `--standby` |\n\
         |---|---|---|---|---|---|---|---|---|---|",
        TORTURE.remedy()
    );
    for ((core, node), rows) in by_sources(&rows, |row| (&row.core, &row.node)) {
        let origin = origin::cells(rows.iter().map(|row| &row.origin));
        let sum = |of: fn(&Torture) -> u64| rows.iter().map(|row| of(row)).sum::<u64>();
        let faults = rows.iter().flat_map(|row| &row.faults);
        let kills: u64 = faults.filter(|(kind, _)| kind.starts_with("kill")).map(|it| it.1).sum();
        let mut takeovers: BTreeMap<&str, Vec<f64>> = BTreeMap::new();
        for (kind, times) in rows.iter().filter(|row| row.standby).flat_map(|it| &it.takeovers_ms) {
            takeovers.entry(kind).or_default().extend(times);
        }
        let shown = takeovers.into_iter().map(|(kind, times)| format!("{kind} {}", spread(times)));
        let _ = writeln!(
            text,
            "| {origin} | `{core}` `{node}` | {} | {kills} | {} | {} | {} | {} |",
            sum(|row| row.cycles),
            sum(|row| row.acknowledged),
            sum(|row| row.verified),
            sum(|row| row.refused),
            shown.collect::<Vec<_>>().join(", ")
        );
    }
    Ok(())
}

/// Returns how many times there are, and in brackets their median and their p99.
fn spread(mut times: Vec<f64>) -> String {
    times.sort_unstable_by(f64::total_cmp);
    let at = |percent: usize| times.get(times.len() * percent / 100);
    let shown = at(50).zip(at(99)).map(|(half, most)| format!(" ({half:.0}, {most:.0})"));
    format!("{}{}", times.len(), shown.unwrap_or_default())
}

/// Shows how soon a reader sees what is acknowledged, and how often it was stale.
pub(super) fn render_reader(text: &mut String, folder: &Path) -> Result<(), String> {
    let _ = writeln!(text, "\n## A reader beside its writer\n");
    let Some(rows) = READER.rows::<Reader>(text, folder)? else { return Ok(()) };
    let _ = writeln!(
        text,
        "Made by {}, which adds to what was found before: each commit is read from the reader, as \
         soon as it is acknowledged, by a read that names it. Times are from the acknowledgement \
         to the reader's answer. Of several runs: their trials together, the lowest rates, the \
         longest times. A run with a stale read, or in which the reader's stream began anew, fails \
         and adds no row.\n\n\
         | commit | date | machine | core and node hashes \
         | runs | reads that name a commit | stale | streams begun anew | greatest \
         rate, writes/s | rate then | p50 ms | p99 ms | max ms |\n\
         |---|---|---|---|---|---|---|---|---|---|---|---|---|",
        READER.remedy()
    );
    for ((core, node), rows) in by_sources(&rows, |row| (&row.core, &row.node)) {
        let origin = origin::cells(rows.iter().map(|row| &row.origin));
        let sum = |of: fn(&Reader) -> u64| rows.iter().map(|row| of(row)).sum::<u64>();
        let worst = |of: fn(&Reader) -> f64| rows.iter().map(|row| of(row)).fold(0.0, f64::max);
        let least =
            |of: fn(&Reader) -> f64| rows.iter().map(|row| of(row)).fold(f64::INFINITY, f64::min);
        let _ = writeln!(
            text,
            "| {origin} | `{core}` `{node}` | {} | {} | {} | {} | {:.0} | {:.0} \
             | {:.2} | {:.2} | {:.2} |",
            rows.len(),
            sum(|row| row.trials),
            sum(|row| row.stale),
            sum(|row| row.restarts),
            least(|row| row.rate_max),
            least(|row| row.rate),
            worst(|row| row.p50_ms),
            worst(|row| row.p99_ms),
            worst(|row| row.max_ms)
        );
    }
    Ok(())
}

/// Shows what a database went through.
pub(super) fn render_postgres(text: &mut String, folder: &Path) -> Result<(), String> {
    let _ = writeln!(text, "\n## PostgreSQL on a volume\n");
    let Some(rows) = POSTGRES.rows::<Postgres>(text, folder)? else { return Ok(()) };
    let _ = writeln!(
        text,
        "Made by {}, which adds to what was found before: under load, the process that runs the \
         server is killed or frozen, or lets another one take over, or the database goes back to a \
         mini-transaction picked at random, or another server is started beside it at one. Each \
         time all acknowledged rows are there, the balances of `pgbench` agree, and `pg_amcheck \
         --heapallindexed` finds nothing; that looks at every fourth of the servers beside it. \
         A server that only reads has kept its connection each time that another one wrote, and \
         then shows the same. A reader that was to have a commit has shown it. A run that finds \
         anything fails and adds no more rows. In brackets: for how many \
         milliseconds there were no commits, in the median and at p99.\n\n\
         | commit | date | machine | node and mount hashes \
         | kills | freezes | switches | moments gone back to | moments started at | \
         connections kept by readers | reads from readers | rows acknowledged |\n\
         |---|---|---|---|---|---|---|---|---|---|---|---|",
        POSTGRES.remedy()
    );
    for ((node, mount), rows) in by_sources(&rows, |row| (&row.node, &row.mount)) {
        let origin = origin::cells(rows.iter().map(|row| &row.origin));
        let sum = |of: fn(&Postgres) -> u64| rows.iter().map(|row| of(row)).sum::<u64>();
        let pauses = |of: fn(&Postgres) -> &Vec<u64>| {
            spread(rows.iter().flat_map(|row| of(row)).map(|ms| *ms as f64).collect())
        };
        let _ = writeln!(
            text,
            "| {origin} | `{node}` `{mount}` | {} | {} | {} | {} | {} | {} | {} | {} |",
            pauses(|row| &row.kills_ms),
            pauses(|row| &row.freezes_ms),
            pauses(|row| &row.switches_ms),
            sum(|row| row.backtracks),
            sum(|row| row.prefixes),
            sum(|row| row.kept),
            sum(|row| row.reads),
            sum(|row| row.acknowledged),
        );
    }
    Ok(())
}
