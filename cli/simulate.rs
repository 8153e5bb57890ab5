//! `quorate simulate`: whole clusters in simulated worlds, one for each seed.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufWriter, IsTerminal, Write};
use std::panic;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::Duration;

use clap::Args;
use quorate_checks::source::CORE;
use quorate_node::clock::{Clock, Moment};
use quorate_node::recording::Recording;
use quorate_node::simulation::{self, Failure, Mutant, Options, Report, SECONDS_MAX};
use quorate_node::source::NODE;
use serde::{Deserialize, Serialize};

use crate::Outcome;
use crate::resume::Resumed;

/// So many runs make a row of the ledger, at most.
const ROW_RUNS: u64 = 1000;

/// Run whole clusters in a simulated world, with faults that a seed decides, and judge them.
#[derive(Args, Debug)]
#[command(after_help = "\
Example: quorate simulate --seeds 10000 --resume evidence/simulation.jsonl")]
pub(crate) struct SimulateArguments {
    /// The seed; the run that it names is always the same [default: 1, or the next of the ledger]
    #[arg(long, value_name = "SEED")]
    seed: Option<u64>,
    /// How many seconds to simulate
    #[arg(long, value_name = "SECONDS", default_value_t = 10)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=SECONDS_MAX))]
    seconds: u64,
    /// How many runs, with this seed and those after it, as many at once as there are cores
    #[arg(long, value_name = "COUNT", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// Let all nodes lose power at once, too: a volume isn't available then, but nothing is lost
    #[arg(long)]
    blackouts: bool,
    /// Let faults last for seconds and minutes, as between machines of people, and users write as
    /// seldom: a second takes far less time to simulate, and what waits for long comes about too
    #[arg(long)]
    calm: bool,
    /// Simulate something wrong: a seeded bug of `quorate check kill`, or LyingDisk
    #[arg(long, value_name = "NAME", value_parser = parse_mutant)]
    mutant: Option<Mutant>,
    /// If a promise is broken, leave out as many faults as possible, and tell that run
    #[arg(long, conflicts_with = "resume")]
    shrink: bool,
    /// Leave out all faults but those with these numbers, as --shrink prints them; they begin at 1
    #[arg(long, value_name = "N,..", value_delimiter = ',', conflicts_with = "resume")]
    only: Option<Vec<u64>>,
    /// Write a recording of the last run here, for `quorate replay`: of the one that fails, if any
    #[arg(long, value_name = "FILE", conflicts_with = "resume")]
    record: Option<PathBuf>,
    /// A ledger to add to; what is shown is then its sum over these sources, in place of each run
    #[arg(long, value_name = "LEDGER", conflicts_with = "mutant")]
    resume: Option<PathBuf>,
    /// Print one line of JSON for each run
    #[arg(long)]
    json: bool,
}

fn parse_mutant(name: &str) -> Result<Mutant, String> {
    Mutant::named(name).ok_or_else(|| format!("no seeded bug is called {name}"))
}

/// What runs with successive seeds came to.
#[derive(Debug, Default, Deserialize, Serialize)]
struct Runs {
    /// The first seed.
    seed: u64,
    runs: u64,
    /// Simulated ones.
    seconds: f64,
    /// Those of them in which faults and users took their time.
    #[serde(default)]
    calm_seconds: f64,
    events: u64,
    commits: u64,
    reads: u64,
    /// How often a writer opened the volume.
    openings: u64,
    faults: BTreeMap<String, u64>,
}

impl Runs {
    fn add(&mut self, other: &Self) {
        self.runs += other.runs;
        self.seconds += other.seconds;
        self.calm_seconds += other.calm_seconds;
        self.events += other.events;
        self.commits += other.commits;
        self.reads += other.reads;
        self.openings += other.openings;
        for (name, count) in &other.faults {
            *self.faults.entry(name.clone()).or_default() += count;
        }
    }

    fn sum(all: &[Self]) -> Self {
        let mut sum = Self::default();
        all.iter().for_each(|runs| sum.add(runs));
        sum
    }
}

impl Runs {
    fn of(report: &Report, is_calm: bool) -> Self {
        let faults = report.faults.iter().map(|(name, count)| ((*name).to_owned(), *count));
        let seconds = Duration::from_nanos(report.simulated_ns).as_secs_f64();
        Self {
            seed: report.seed,
            runs: 1,
            seconds,
            calm_seconds: if is_calm { seconds } else { 0.0 },
            events: report.events,
            commits: report.commits,
            reads: report.snapshot_reads + report.strict_reads,
            openings: report.takeovers,
            faults: faults.collect(),
        }
    }
}

/// A run that has ended, and how long it took.
struct Ran {
    outcome: Result<Report, Box<Failure>>,
    wall: Duration,
}

impl SimulateArguments {
    /// Runs until a promise is broken; returns whether none was.
    pub(crate) fn execute(&self) -> Result<bool, Box<dyn std::error::Error>> {
        if self.resume.is_some() {
            return self.resume();
        }
        let mut out = io::stdout().lock();
        for (ended, mut ran) in (1..).zip(self.start(self.seed.unwrap_or(1), self.seeds)) {
            if self.shrink {
                let shrink =
                    |it: Box<Failure>| simulation::shrink(&self.options(it.report.seed), it);
                ran.outcome = ran.outcome.map_err(shrink);
            }
            if let Some(path) = &self.record
                && (ran.outcome.is_err() || ended == self.seeds)
            {
                let recorded = self.record(&ran.outcome, path);
                recorded
                    .map_err(|error| format!("cannot record to {}: {error}", path.display()))?;
            }
            if self.json {
                let line = match &ran.outcome {
                    Ok(report) => serde_json::to_string(report)?,
                    Err(failure) => serde_json::to_string(failure)?,
                };
                writeln!(out, "{line}")?;
            }
            match ran.outcome {
                Ok(report) if !self.json => print(&mut out, &report, ran.wall)?,
                Ok(_) => {}
                Err(failure) => {
                    if !self.json {
                        self.explain(&mut out, &failure)?;
                    }
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Runs and adds to the ledger until a promise is broken; returns whether none was.
    fn resume(&self) -> Result<bool, Box<dyn std::error::Error>> {
        let mut ledger = Resumed::<Runs>::read(self.resume.clone())?;
        let next = ledger.found().iter().map(|runs| runs.seed + runs.runs).max().unwrap_or(1);
        let first = self.seed.unwrap_or(next);
        let mut row = Runs { seed: first, ..Runs::default() };
        let shows_progress = io::stderr().is_terminal();
        for (ended, ran) in (1..).zip(self.start(first, self.seeds)) {
            match ran.outcome {
                Ok(report) => row.add(&Runs::of(&report, self.calm)),
                Err(failure) => {
                    let mut out = io::stdout().lock();
                    if self.json {
                        writeln!(out, "{}", serde_json::to_string(&failure)?)?;
                    } else {
                        self.explain(&mut out, &failure)?;
                    }
                    return Ok(false);
                }
            }
            if row.runs == ROW_RUNS || ended == self.seeds {
                let seed = row.seed + row.runs;
                ledger.add(std::mem::replace(&mut row, Runs { seed, ..Runs::default() }))?;
            }
            if shows_progress {
                eprint!("\r{ended} of {} runs", self.seeds);
            }
        }
        if shows_progress {
            eprintln!();
        }
        self.report(&Runs::sum(ledger.found()))?;
        Ok(true)
    }

    /// Makes the run that came to `outcome` once more, and writes its recording.
    fn record(&self, outcome: &Result<Report, Box<Failure>>, path: &Path) -> Outcome {
        let (seed, faults) = match outcome {
            Ok(report) => (report.seed, self.only.as_deref()),
            Err(failure) if self.shrink => (failure.report.seed, Some(failure.faults.as_slice())),
            Err(failure) => (failure.report.seed, self.only.as_deref()),
        };
        let mut lines = Vec::new();
        // It ends as it did before.
        let _ = simulation::record(&self.options(seed), faults, &mut lines);
        Ok(Recording::new(lines)?.write(BufWriter::new(File::create(path)?))?)
    }

    const fn options(&self, seed: u64) -> Options {
        Options {
            seed,
            duration: Duration::from_secs(self.seconds),
            has_blackouts: self.blackouts,
            is_calm: self.calm,
            mutant: self.mutant,
        }
    }

    /// Starts runs with so many seeds; what is returned has them in order. Those under way when it
    /// is dropped end with the process.
    fn start(&self, first: u64, count: u64) -> impl Iterator<Item = Ran> + use<> {
        let options = self.options(first);
        let next = Arc::new(AtomicU64::new(0));
        let (sender, ended) = mpsc::channel();
        let cores = thread::available_parallelism().map_or(1, |cores| cores.get() as u64);
        for _ in 0..cores.min(count) {
            let (next, sender, only) = (Arc::clone(&next), sender.clone(), self.only.clone());
            thread::spawn(move || {
                loop {
                    let more = next.fetch_add(1, Ordering::Relaxed);
                    if more >= count {
                        return;
                    }
                    let clock = Clock::start();
                    let seed = first.wrapping_add(more);
                    let options = Options { seed, ..options };
                    let run = || match &only {
                        Some(faults) => simulation::run_only(&options, faults),
                        None => simulation::run(&options),
                    };
                    let ran = panic::catch_unwind(run).map(|outcome| {
                        let wall = clock.now().since(Moment::default());
                        Ran { outcome, wall }
                    });
                    if ran.is_err() {
                        eprintln!("The run with seed {seed} panicked.");
                    }
                    if !ran.as_ref().is_ok_and(|ran| ran.outcome.is_ok()) {
                        // Nobody will look at later seeds.
                        next.fetch_max(count, Ordering::Relaxed);
                    }
                    if sender.send((more, ran)).is_err() {
                        return;
                    }
                }
            });
        }
        in_order(ended)
    }

    fn explain(&self, out: &mut impl Write, failure: &Failure) -> io::Result<()> {
        write!(out, "{failure}")?;
        let Self { seconds, blackouts, calm, mutant, .. } = self;
        write!(out, "Again: quorate simulate --seed {}", failure.report.seed)?;
        let blackouts = if *blackouts { " --blackouts" } else { "" };
        write!(out, " --seconds {seconds}{blackouts}{}", if *calm { " --calm" } else { "" })?;
        if self.shrink || self.only.is_some() {
            let faults: Vec<String> = failure.faults.iter().map(ToString::to_string).collect();
            write!(
                out,
                " --only {}",
                if faults.is_empty() { "0".into() } else { faults.join(",") }
            )?;
        }
        match mutant {
            Some(Mutant::Core(bug)) => writeln!(out, " --mutant {}", bug.name()),
            Some(Mutant::LyingDisk) => writeln!(out, " --mutant {}", Mutant::LYING_DISK),
            None => writeln!(out),
        }
    }

    fn report(&self, sum: &Runs) -> Outcome {
        let mut out = io::stdout().lock();
        let Runs { runs, seconds, calm_seconds, events, commits, reads, openings, faults, .. } =
            sum;
        if self.json {
            let row = serde_json::json!({
                "core": CORE, "node": NODE, "runs": runs, "seconds": seconds,
                "calm_seconds": calm_seconds, "events": events, "commits": commits,
                "reads": reads, "openings": openings, "faults": faults,
            });
            writeln!(out, "{row}")?;
            return Ok(());
        }
        let (hours, calm) = (seconds / 3600.0, calm_seconds / 3600.0);
        writeln!(
            out,
            "{runs} runs, {hours:.2} hours simulated, {calm:.2} of them calm: {commits} commits, \
             {reads} reads and {openings} writers, no promise broken"
        )?;
        let faults: Vec<String> =
            faults.iter().map(|(name, count)| format!("{name} {count}")).collect();
        writeln!(out, "faults: {}", faults.join(", "))?;
        Ok(())
    }
}

/// Returns what ends out of order in order, and panics where a run did.
fn in_order(ended: Receiver<(u64, thread::Result<Ran>)>) -> impl Iterator<Item = Ran> {
    let mut early = BTreeMap::new();
    (0..).map_while(move |turn| {
        while !early.contains_key(&turn) {
            let (more, ran) = ended.recv().ok()?;
            early.insert(more, ran);
        }
        early.remove(&turn).map(|ran| ran.unwrap_or_else(|cause| panic::resume_unwind(cause)))
    })
}

fn print(out: &mut impl Write, report: &Report, wall: Duration) -> io::Result<()> {
    let simulated = Duration::from_nanos(report.simulated_ns);
    writeln!(
        out,
        "seed {}: {:.1} s simulated in {:.2} s, {} rounds, trace {}",
        report.seed,
        simulated.as_secs_f64(),
        wall.as_secs_f64(),
        report.rounds,
        report.trace_hash
    )?;
    writeln!(
        out,
        "  {} commits, {} snapshot reads, {} strict reads, {} writers opened",
        report.commits, report.snapshot_reads, report.strict_reads, report.takeovers
    )?;
    let rate = report.events as f64 / wall.as_secs_f64();
    writeln!(out, "  {} events, {rate:.0} a second", report.events)?;
    let faults: Vec<String> =
        report.faults.iter().map(|(name, count)| format!("{name} {count}")).collect();
    writeln!(out, "  faults: {}", faults.join(", "))
}
