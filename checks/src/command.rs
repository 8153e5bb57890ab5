//! Arguments and output of `quorate check`.

use std::error::Error;
use std::io::{self, Write};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use clap::error::ErrorKind;
use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use quorate_core::rules::Bug;
use quorate_models::configuration::{self, Tier};
use quorate_models::unproved_feature;
use quorate_models::witness::Witness;
use serde::Serialize;

use crate::memory::MemoryLimit;
use crate::page::{self, Colour};
use crate::progress::Screen;
use crate::provenance::{Provenance, Stamped};
use crate::resumed::{Entry, Resumed};
use crate::run::{Search, Verdict, run_with};
use crate::subject::Subject;
use crate::suggest::{parse_bug, parse_jobs, parse_specification, parse_subject};
use crate::trace::{Trace, Under, replay};
use crate::workers::{self, WorkerEvent};
use crate::{evidence, expected, explore, kill, live, pitfalls, plane, refinement, tla};

mod bounds;
mod counterexample;
mod random;

use bounds::{BoundFlags, DEFAULT_CONFIGURATION};
use counterexample::{run_mutant, run_replay};

/// An error with a human-readable message.
pub type Failure = Box<dyn Error + Send + Sync>;

/// Model-check the protocol core and verify that the checks detect seeded bugs.
#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Check {
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List known protocol pitfalls and the checks that cover them.
    ///
    /// Exits with 1 if a pitfall is not covered.
    Edges(EdgesArguments),
    /// Generate EVIDENCE.md from the results files in ./evidence.
    ///
    /// Exits with 1 if a results file of the quick tier is missing.
    Evidence,
    /// Browse the state space of a configuration in a web browser (loopback only).
    Explore(Explore),
    /// Verify that the model checker detects every seeded bug.
    Kill(Kill),
    /// Check liveness: once faults stop, a fair schedule must make progress from every state.
    ///
    /// Exits with 0 if all checks pass and 1 otherwise. With --mutant, exits with 1 if the bug
    /// prevents progress.
    Live(live::command::Live),
    /// List the model configurations and the seeded bugs.
    List(List),
    /// Check the models of the control plane, with their witnesses and seeded bugs.
    ///
    /// Exits with 0 if all checks pass and 1 otherwise.
    Plane(plane::Plane),
    /// Take random walks through large configurations that mix all features.
    ///
    /// Each seed selects its own bounds, apart from those that you set. A violation is shrunk to a
    /// short counterexample. Exits with 0 if there is none, and 1 otherwise.
    Random(random::Random),
    /// Check that each step of the core is a sequence of proved actions, with no other property.
    ///
    /// Without arguments, verifies that this alone detects the seeded bugs within the proof's
    /// scope. `run` checks the same property together with the others.
    ///
    /// Exits with 0 if all checks pass and 1 otherwise. With --mutant, exits with 1 if the bug is
    /// detected.
    Refinement(refinement::Refinement),
    /// Replay and print a saved counterexample.
    ///
    /// Exits with 0 if the outcome matches the file. With --sound or --mutant, exits with 1 if a
    /// property is violated.
    Replay(Replay),
    /// Explore configurations exhaustively (default: the quick tier).
    ///
    /// Exits with 0 if all checks pass and 1 otherwise. With --mutant, exits with 1 if the bug is
    /// detected.
    ///
    /// With bounds, explores the named configurations (default: zombie-e2r2) within those bounds,
    /// compares no pinned counts, and prints a shortest counterexample if there is one.
    Run(Run),
    /// Check the TLA+ specification; also runs TLC if TLC_JAR is set to its jar file.
    Tla(Tla),
    /// Explore one configuration in this process (the worker for `run`).
    #[command(hide = true)]
    Work(Work),
}

#[derive(Args, Debug)]
struct EdgesArguments {
    /// Print one JSON object per pitfall
    #[arg(long)]
    json: bool,
}

#[derive(Args, Debug)]
struct Explore {
    /// The configuration to explore
    #[arg(default_value = DEFAULT_CONFIGURATION, value_parser = parse_subject)]
    name: Subject,
    /// Enable this seeded bug
    #[arg(long, value_name = "BUG", value_parser = parse_bug)]
    mutant: Option<Bug>,
    /// The loopback address to listen on
    #[arg(long, default_value = "127.0.0.1:3000")]
    address: String,
    #[command(flatten)]
    bounds: BoundFlags,
}

#[derive(Args, Debug)]
struct Kill {
    /// The seeded bugs to check [default: all]
    #[arg(value_name = "BUG", value_parser = parse_bug)]
    bugs: Vec<Bug>,
    /// Run every quick configuration on every bug, not only those known to detect it
    #[arg(long)]
    all: bool,
    /// Print one JSON object per bug
    #[arg(long)]
    json: bool,
    /// Instead of running checks, read the output of `kill --all --json` from FILE and list the
    /// bugs that only one quick configuration detects
    #[arg(long, value_name = "FILE", conflicts_with_all = ["all", "bugs", "jobs"])]
    summary: Option<PathBuf>,
    /// Number of bugs to check in parallel [default: the number of cores]
    #[arg(long, value_parser = parse_jobs)]
    jobs: Option<NonZeroUsize>,
}

#[derive(Args, Debug)]
struct List {
    /// Print one JSON object per configuration, then one per bug
    #[arg(long)]
    json: bool,
}

#[derive(Args, Debug)]
struct Replay {
    /// A trace file written by `run --trace`
    file: PathBuf,
    /// Replay without the seeded bug, as a regression test: no property may be violated
    #[arg(long, conflicts_with = "mutant")]
    sound: bool,
    /// Replay with this seeded bug instead of the recorded one
    #[arg(long, value_name = "BUG", value_parser = parse_bug)]
    mutant: Option<Bug>,
    /// Write an SVG sequence diagram to FILE
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
    /// Print one JSON object with the violated property and the number of steps
    #[arg(long)]
    json: bool,
}

#[derive(Args, Debug, Default)]
#[command(
    group = ArgGroup::new("counterexample")
        .arg("mutant")
        .args(bounds::flags())
        .multiple(true)
)]
struct Run {
    /// The configurations to explore [default: all in the tier]
    #[arg(value_parser = parse_subject)]
    names: Vec<Subject>,
    /// The tier to run if no configuration is named; the full tier includes the quick tier
    #[arg(long, default_value = "quick", conflicts_with_all = ["mutant", "names"])]
    #[arg(conflicts_with_all = bounds::flags())]
    tier: TierName,
    /// Print one JSON object per configuration; with --mutant, print the counterexample as JSON
    #[arg(long)]
    json: bool,
    /// Enable this seeded bug and print a shortest counterexample
    #[arg(long, value_name = "BUG", value_parser = parse_bug)]
    mutant: Option<Bug>,
    /// With --mutant or bounds: save the counterexample to FILE for `replay`
    #[arg(long, value_name = "FILE", requires = "counterexample")]
    trace: Option<PathBuf>,
    /// With --mutant or bounds: write an SVG sequence diagram to FILE
    #[arg(long, value_name = "FILE", requires = "counterexample")]
    svg: Option<PathBuf>,
    /// Number of configurations to explore in parallel [default: the number of cores]
    #[arg(long, value_parser = parse_jobs, conflicts_with = "mutant")]
    #[arg(conflicts_with_all = bounds::flags())]
    jobs: Option<NonZeroUsize>,
    /// Seed for state fingerprints; different seeds have independent hash collisions
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Append results to this file and skip configurations that it already covers for the same
    /// sources and seed
    #[arg(long, value_name = "FILE", conflicts_with = "mutant")]
    #[arg(conflicts_with_all = bounds::flags())]
    resume: Option<PathBuf>,
    /// Stop a search as incomplete once it uses this much memory, such as 4GB; applies to each job
    /// [default: with bounds, half of the available memory; otherwise no limit]
    #[arg(long, value_name = "SIZE", value_parser = MemoryLimit::parse)]
    max_memory: Option<MemoryLimit>,
    #[command(flatten)]
    bounds: BoundFlags,
}

#[derive(Args, Debug)]
struct Tla {
    /// The configurations to check, such as MCVolume_tie [default: all except the largest]
    names: Vec<String>,
    /// Print one JSON object per configuration
    #[arg(long)]
    json: bool,
    /// The directory that contains the specification
    ///
    /// If the default directory does not exist, the copy built into this program is checked.
    /// New and edited .cfg files are checked without pinned counts.
    #[arg(long, default_value = TLA_DIRECTORY)]
    dir: PathBuf,
    /// Number of configurations to check in parallel [default: the number of cores]
    #[arg(long, value_parser = parse_jobs)]
    jobs: Option<NonZeroUsize>,
}

#[derive(Args, Debug)]
struct Work {
    #[arg(value_parser = parse_subject)]
    name: Subject,
    #[arg(long, value_parser = parse_bug)]
    mutant: Option<Bug>,
    #[arg(long, default_value_t = 0)]
    seed: u64,
    #[arg(long, value_parser = MemoryLimit::parse)]
    max_memory: Option<MemoryLimit>,
}

#[derive(Clone, Copy, Debug, Default, ValueEnum)]
pub(crate) enum TierName {
    Full,
    #[default]
    Quick,
}

impl Check {
    /// Runs the command and returns whether all checks passed. As in argument parsing, a usage
    /// error exits the process with 2.
    ///
    /// # Errors
    /// Fails if the command cannot run, for example because a file cannot be read.
    pub fn execute(self) -> Result<bool, Failure> {
        let Some(command) = self.command else {
            // These searches use one core, so they would leave the others idle afterwards.
            let rows = std::thread::spawn(|| Vec::from_iter(plane::Plane::default().rows()));
            let is_core_good = run_sound(&Run::default())?;
            writeln!(io::stdout())?;
            let rows = rows.join().map_err(|_| "a model of the control plane has panicked")?;
            return Ok(plane::Plane::default().report(rows)? && is_core_good);
        };
        match command {
            Command::Edges(arguments) => pitfalls::print(arguments.json),
            Command::Evidence => run_evidence(),
            Command::Explore(arguments) => run_explore(&arguments),
            Command::Kill(kill) => match &kill.summary {
                None => run_kill(&kill),
                Some(file) => summarise(file, kill.json),
            },
            Command::Live(arguments) => live::command::run(&arguments),
            Command::List(list) => run_list(&list),
            Command::Plane(arguments) => arguments.report(arguments.rows()),
            Command::Random(arguments) => arguments.run(),
            Command::Refinement(arguments) => arguments.run(),
            Command::Replay(replay) => run_replay(&replay),
            Command::Run(run) if !run.bounds.is_empty() => bounds::run(&run),
            Command::Run(run) => match run.mutant {
                None => run_sound(&run),
                Some(bug) => run_mutant(&run, bug),
            },
            Command::Tla(arguments) => run_tla(&arguments),
            Command::Work(work) => {
                let limit = work.max_memory.unwrap_or(MemoryLimit::NONE);
                workers::work_on(work.name, work.mutant, work.seed, limit)?;
                Ok(true)
            }
        }
    }
}

fn run_evidence() -> Result<bool, Failure> {
    let folder = Path::new("evidence");
    if !folder.is_dir() {
        return Err("./evidence not found. Hint: run this in a source checkout".into());
    }
    std::fs::write("EVIDENCE.md", evidence::render(folder)?)?;
    for complaint in evidence::complaints(folder, evidence::When::Release)? {
        tell(&complaint);
    }
    Ok(evidence::has_required_ledgers(folder))
}

fn run_explore(arguments: &Explore) -> Result<bool, Failure> {
    let Explore { name, mutant, address, bounds } = arguments;
    match *name {
        base if !bounds.is_empty() => explore::explore(bounds.apply(base), *mutant, address)?,
        Subject::Volume(configuration) => explore::explore(configuration, *mutant, address)?,
        Subject::Global(scenario) => explore::global::explore(scenario, *mutant, address)?,
    }
    Ok(true)
}

fn run_list(list: &List) -> Result<bool, Failure> {
    let mut out = io::stdout().lock();
    let widest = |names: &mut dyn Iterator<Item = &str>| names.map(str::len).max().unwrap_or(0);
    let of_names = widest(&mut Subject::all().map(Subject::name));
    let of_bugs = widest(&mut Bug::ALL.iter().copied().map(Bug::name));
    for c in Subject::all().map(Subject::summary) {
        let tier = if c.tier == Tier::Quick { "quick" } else { "full" };
        if list.json {
            let row = serde_json::json!({
                "configuration": c.name, "tier": tier, "granularity": c.granularity.name(),
                "segments": c.quorums.members(), "write_quorum": c.quorums.write(),
                "read_quorum": c.quorums.read(), "groups": c.groups, "epochs": c.epochs,
                "writes": c.writes, "crashes": c.crashes, "purpose": c.purpose,
                "shipped": true,
            });
            writeln!(out, "{row}")?;
        } else {
            let grain = c.granularity.name();
            writeln!(out, "{:<of_names$} {tier:<6} {grain:<6} {}", c.name, c.purpose)?;
        }
    }
    if !list.json {
        writeln!(out)?;
    }
    for bug in Bug::ALL.iter().copied() {
        if list.json {
            let row = serde_json::json!({
                "bug": bug.name(), "edges": bug.edges(), "summary": bug.summary().trim(),
                "shipped": true,
            });
            writeln!(out, "{row}")?;
        } else {
            writeln!(out, "{:<of_bugs$} {}", bug.name(), bug.summary().trim())?;
        }
    }
    Ok(true)
}

fn run_sound(arguments: &Run) -> Result<bool, Failure> {
    let mut configurations: Vec<Subject> = match arguments.tier {
        _ if !arguments.names.is_empty() => without_repeats(&arguments.names, |it| it.name()),
        TierName::Full => Subject::all().collect(),
        TierName::Quick => Subject::quick().collect(),
    };
    // Read the commit now: the first result may take an hour.
    let _ = Provenance::current();
    let screen = Screen::new(arguments.json);
    screen.head()?;
    let (mut is_good, mut seen) = (true, Vec::<String>::new());
    let mut rows = Vec::new();
    let resumed = Resumed::read(arguments.resume.as_deref(), arguments.seed)?;
    for entry in resumed.found() {
        let row = &entry.row;
        let before = configurations.len();
        configurations.retain(|it| it.name() != row.name);
        if configurations.len() < before {
            is_good &= row.is_good();
            seen.extend(row.witnesses.iter().cloned());
            rows.push(row.clone());
            screen.row(entry)?;
        }
    }
    expected::sort(&mut configurations);
    let (jobs, seed) = (jobs(arguments.jobs), arguments.seed);
    let limit = arguments.max_memory.unwrap_or(MemoryLimit::NONE);
    workers::explore_subjects(&configurations, jobs, seed, limit, |news| match news {
        WorkerEvent::Done(row) => {
            is_good &= row.is_good();
            seen.extend(row.witnesses.iter().cloned());
            let entry = Entry::new(*row)?;
            rows.push(entry.row.clone());
            resumed.add(&entry)?;
            screen.row(&entry)
        }
        WorkerEvent::Failed { name, reason } => {
            is_good = false;
            screen.clear();
            tell(&format!("{name}: {reason}"));
            Ok(())
        }
        WorkerEvent::Progress { name, progress } => {
            screen.progress(name, &progress);
            Ok(())
        }
    })?;
    screen.clear();
    screen.totals(&rows)?;
    if arguments.names.is_empty() {
        is_good &= all_reached(&seen);
    }
    if !arguments.json && is_good {
        let all = "all properties hold in every reachable state; all pinned counts match";
        let volumes = rows.iter().filter_map(|row| configuration::named(&row.name));
        let refined = volumes.filter(|it| unproved_feature(it).is_none()).count();
        let mut out = io::stdout().lock();
        writeln!(out, "{refined} of {} configurations were checked against the proof", rows.len())?;
        writeln!(out, "{all}")?;
    }
    Ok(is_good)
}

/// Checks that every witness was reached. A model that never reaches the interesting states passes
/// vacuously.
fn all_reached(seen: &[String]) -> bool {
    let mut is_good = true;
    for witness in Witness::ALL {
        let is_excused = expected::UNREACHED.iter().any(|(known, _)| known == witness);
        let is_reached = seen.iter().any(|name| name == witness.name());
        if is_reached == is_excused {
            let is = if is_reached { "reached but listed as unreached" } else { "never reached" };
            tell(&format!("witness {} was {is}", witness.name()));
            is_good = false;
        }
    }
    is_good
}

fn run_kill(arguments: &Kill) -> Result<bool, Failure> {
    let named = without_repeats(&arguments.bugs, |bug| bug.name());
    let bugs = if named.is_empty() { Bug::ALL.to_vec() } else { named };
    let mut is_good = true;
    let mut rows = Vec::new();
    if !arguments.json {
        let mut out = io::stdout().lock();
        writeln!(out, "{:<22} {:>5} {:>8}  killed by", "bug", "steps", "seconds")?;
    }
    kill::matrix(bugs, arguments.all, jobs(arguments.jobs), |row| {
        is_good &= row.is_good();
        rows.push(row.clone());
        let mut out = io::stdout().lock();
        if arguments.json {
            return writeln!(out, "{}", serde_json::to_string(&Stamped::new(&row))?);
        }
        let depth = row.depth.map_or_else(|| "-".to_owned(), |depth| depth.to_string());
        writeln!(out, "{:<22} {depth:>5} {:>8.1}  {}", row.bug, row.seconds, row.by())
    })?;
    if arguments.bugs.is_empty() {
        for problem in kill::property_problems(&rows) {
            tell(&problem);
            is_good = false;
        }
    }
    if !arguments.json {
        let killed = rows.iter().filter(|row| !row.killed_by.is_empty()).count();
        let total = rows.len();
        writeln!(io::stdout().lock(), "{killed} of {total} seeded bugs detected")?;
    }
    // Unique kills are known only if every configuration ran on every bug.
    if arguments.all && arguments.bugs.is_empty() && !arguments.json {
        writeln!(io::stdout().lock())?;
        is_good &= show_unique(&rows, false)?;
    }
    Ok(is_good)
}

/// Summarizes a results file of `kill --all` by quick configuration.
fn summarise(file: &Path, json: bool) -> Result<bool, Failure> {
    let rows = evidence::ledger::<kill::Row>(file)?;
    let rows = rows.ok_or_else(|| format!("results file {} not found", file.display()))?;
    show_unique(&rows, json)
}

/// Prints the bugs that only one quick configuration detects. Returns whether each configuration
/// either has such a bug or is listed as redundant.
fn show_unique(rows: &[kill::Row], json: bool) -> Result<bool, Failure> {
    let unique = kill::unique(rows)?;
    let mut out = io::stdout().lock();
    let mut is_good = true;
    if !json {
        writeln!(out, "{:<22} unique kills", "configuration")?;
    }
    for row in unique {
        is_good &= row.is_good();
        if json {
            writeln!(out, "{}", serde_json::to_string(&row)?)?;
        } else {
            writeln!(out, "{:<22} {}", row.configuration, row.reason())?;
        }
    }
    Ok(is_good)
}

/// The location of the specification in a checkout.
const TLA_DIRECTORY: &str = "tla";

fn run_tla(arguments: &Tla) -> Result<bool, Failure> {
    let jar = std::env::var_os("TLC_JAR").map(PathBuf::from);
    let is_embedded = arguments.dir == Path::new(TLA_DIRECTORY) && !arguments.dir.exists();
    let embedded = is_embedded.then(crate::specification::extract).transpose();
    let embedded =
        embedded.map_err(|error| format!("cannot extract the specification: {error}"))?;
    let directory = embedded.as_ref().map_or(arguments.dir.as_path(), tempfile::TempDir::path);
    if !directory.join("MCVolume.tla").is_file() {
        let folder = arguments.dir.display();
        return Err(format!("MCVolume.tla not found in {folder}. Hint: set --dir").into());
    }
    let known = tla::custom::configurations(directory)
        .map_err(|error| format!("cannot list {}: {error}", directory.display()))?;
    let named = arguments.names.iter().map(|name| parse_specification(name, &known));
    let wanted = match named.collect::<Result<Vec<_>, _>>() {
        Ok(named) if named.is_empty() => {
            known.iter().filter(|expected| !expected.is_large || jar.is_some()).collect()
        }
        Ok(named) => without_repeats(&named, |expected| expected.name),
        Err(message) => {
            drop(embedded);
            exit_with_usage_error(&message)
        }
    };
    let check = |expected: &_| tla::custom::check(directory, expected, jar.as_deref());
    let mut is_good = true;
    tla::explore_with(wanted, jobs(arguments.jobs), &check, |row| {
        is_good &= row.is_good;
        let mut out = io::stdout().lock();
        if arguments.json {
            return writeln!(out, "{}", serde_json::to_string(&Stamped::new(&row))?);
        }
        writeln!(
            out,
            "{:<34} {:<12} {:>8} states, depth {:>3}, {:>6.1} s  {}",
            row.name, row.engine, row.states, row.depth, row.seconds, row.verdict
        )
    })?;
    Ok(is_good)
}

/// Returns `named` without duplicates, preserving order.
pub(crate) fn without_repeats<T: Copy>(named: &[T], name: impl Fn(&T) -> &'static str) -> Vec<T> {
    let mut kept: Vec<T> = Vec::new();
    for one in named {
        if !kept.iter().any(|known| name(known) == name(one)) {
            kept.push(*one);
        }
    }
    kept
}

/// Exits with 2, as clap does, for a value that is invalid only in view of other arguments.
pub(crate) fn exit_with_usage_error(message: &str) -> ! {
    clap::Error::raw(ErrorKind::ValueValidation, format!("{message}\n")).exit()
}

/// Prints a diagnostic to stderr, ignoring write errors.
fn tell(message: &str) {
    let _ = writeln!(io::stderr().lock(), "{message}");
}

pub(crate) fn jobs(asked: Option<NonZeroUsize>) -> usize {
    let cores = || std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
    asked.map_or_else(cores, NonZeroUsize::get)
}

/// Statistics from the demo's exploration of one configuration without seeded bugs.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Explored {
    /// The configuration's name.
    pub configuration: &'static str,
    /// The number of distinct states.
    pub states: u64,
    /// The number of state transitions.
    pub steps: u64,
    /// The elapsed time in seconds.
    pub seconds: f64,
}

/// Explores one small configuration and prints one counterexample, for the demo.
///
/// # Errors
/// Fails if the unmodified protocol violates a property, or if `bug` is not detected.
pub fn demonstrate(out: &mut dyn Write, bug: Bug) -> Result<Explored, Failure> {
    let Some(configuration) = configuration::named("zombie-e2r2") else {
        return Err("the demo's model configuration does not exist".into());
    };
    let sound = run_with(configuration, None, Search::Depth, 0);
    if sound.verdict != Verdict::Holds {
        return Err("a property is violated. Hint: run `quorate check` for details".into());
    }
    writeln!(
        out,
        "explored {}: {} distinct states, {} steps of the production core, {:.1} s: all \
         properties hold",
        configuration.name,
        sound.unique_states,
        sound.transitions,
        sound.elapsed.as_secs_f64()
    )?;
    let broken = run_with(configuration, Some(bug), Search::Breadth, 0);
    let Verdict::Broken { property, actions } = &broken.verdict else {
        return Err(format!("seeded bug {} was not detected", bug.name()).into());
    };
    let trace = Trace::record(configuration, Some(bug), 0, Some(*property), actions)?;
    writeln!(out, "{}", page::page(&replay(&trace, Under::Recorded)?, Colour::Plain))?;
    Ok(Explored {
        configuration: configuration.name,
        states: sound.unique_states as u64,
        steps: sound.transitions as u64,
        seconds: sound.elapsed.as_secs_f64(),
    })
}
