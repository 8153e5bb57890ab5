//! Finds, prints and replays counterexamples: `run --mutant` and `replay`.

use std::fs;
use std::io::{self, IsTerminal, Write};
use std::path::Path;

use quorate_core::rules::Bug;

use quorate_core::rules::Selected;
use quorate_models::configuration::Configuration;
use quorate_models::global::{Scenario, Violation};
use quorate_models::invariant::Property;
use serde_json::{Value, json};

use super::{Failure, Replay, Run, tell, without_repeats};
use crate::global::narration::GlobalReplay;
use crate::global::trace::GlobalTrace;
use crate::memory::MemoryLimit;
use crate::page::{self, Colour};
use crate::run::{Search, Verdict, try_run};
use crate::subject::Subject;
use crate::trace::{self, Trace, TraceError, Under};
use crate::{diagram, expected, global};

/// Returns the configurations to search for `bug`, starting with those known to detect it.
fn candidate_configurations(arguments: &Run, bug: Bug) -> Vec<Subject> {
    if !arguments.names.is_empty() {
        return without_repeats(&arguments.names, |it| it.name());
    }
    let names = [
        expected::killers(expected::KILLERS, bug),
        expected::killers(expected::GLOBAL_KILLERS, bug),
    ]
    .concat();
    let mut quick: Vec<Subject> = Subject::quick().collect();
    quick.sort_by_key(|it| names.iter().position(|name| *name == it.name()).unwrap_or(usize::MAX));
    quick
}

/// Prints a shortest counterexample. A violation is expected here, but the exit code still reports
/// it so that scripts can detect it.
pub(super) fn run_mutant(arguments: &Run, bug: Bug) -> Result<bool, Failure> {
    let limit = arguments.max_memory.unwrap_or(MemoryLimit::NONE);
    for subject in candidate_configurations(arguments, bug) {
        let is_detected = match subject {
            Subject::Volume(configuration) => search_volume(arguments, configuration, bug, limit)?,
            Subject::Global(scenario) => search_global(arguments, scenario, bug, limit)?,
        };
        if is_detected {
            return Ok(false);
        }
    }
    let none = if arguments.names.is_empty() { "no configuration" } else { "none of these" };
    let message = format!("{none} detects {}", bug.name());
    if arguments.json {
        tell(&message);
    } else {
        writeln!(io::stdout().lock(), "{message}")?;
    }
    Ok(true)
}

/// Prints a shortest counterexample in a volume, and returns whether there is one.
fn search_volume(
    arguments: &Run,
    configuration: &Configuration,
    bug: Bug,
    limit: MemoryLimit,
) -> Result<bool, Failure> {
    let seed = arguments.seed;
    let watch = |progress| limit.check(progress);
    let outcome = try_run(configuration, Selected(Some(bug)), Search::Breadth, seed, watch)?;
    let Verdict::Broken { property, actions } = &outcome.verdict else {
        tell(&format!("{}: no violation in {} states", configuration.name, outcome.unique_states));
        return Ok(false);
    };
    let trace = Trace::record(configuration, Some(bug), seed, Some(*property), actions)?;
    show(arguments, &trace)?;
    if arguments.json {
        writeln!(io::stdout().lock(), "{}", trace.to_json()?)?;
    }
    Ok(true)
}

/// Prints a shortest counterexample in a global database, and returns whether there is one.
fn search_global(
    arguments: &Run,
    scenario: &'static Scenario,
    bug: Bug,
    limit: MemoryLimit,
) -> Result<bool, Failure> {
    let watch = |progress| limit.check(progress);
    let outcome = global::try_run(scenario, Some(bug), (Search::Breadth, arguments.seed), watch)?;
    let Some(counterexample) = outcome.counterexample else {
        tell(&format!("{}: no violation in {} states", scenario.name, outcome.size.unique_states));
        return Ok(false);
    };
    let trace = GlobalTrace::record(&counterexample, bug, arguments.seed)?;
    if let Some(file) = &arguments.trace {
        trace.write(file)?;
    }
    let rendered = Rendered::of_global(&trace.replay(Under::Recorded)?);
    rendered.write(arguments.svg.as_deref(), arguments.json)?;
    if arguments.json {
        writeln!(io::stdout().lock(), "{}", serde_json::to_string(&trace)?)?;
    }
    Ok(true)
}

/// Writes the requested files, and prints the counterexample unless the output is JSON.
pub(super) fn show(arguments: &Run, trace: &Trace) -> Result<(), Failure> {
    show_in(trace, arguments.trace.as_deref(), arguments.svg.as_deref(), arguments.json)
}

/// The same, with the paths of the trace's `file` and of its diagram.
pub(super) fn show_in(
    trace: &Trace,
    file: Option<&Path>,
    svg: Option<&Path>,
    json: bool,
) -> Result<(), Failure> {
    file.map(|file| trace.write(file)).transpose()?;
    Rendered::of_volume(trace, Under::Recorded)?.write(svg, json)
}

pub(super) fn run_replay(arguments: &Replay) -> Result<bool, Failure> {
    let path = arguments.file.display().to_string();
    let text =
        fs::read_to_string(&arguments.file).map_err(|source| TraceError::File { path, source })?;
    let under = match arguments.mutant {
        None if !arguments.sound => Under::Recorded,
        bug => bug.map_or(Under::Sound, Under::Seeded),
    };
    let rendered = match GlobalTrace::from_json(&text)? {
        Some(trace) => Rendered::of_global(&trace.replay(under)?),
        None => Rendered::of_volume(&Trace::from_json(&text)?, under)?,
    };
    if arguments.json {
        writeln!(io::stdout().lock(), "{}", rendered.summary)?;
    }
    rendered.write(arguments.svg.as_deref(), arguments.json)?;
    // A recorded trace with an unexpected outcome has already returned an error.
    Ok(under == Under::Recorded || !rendered.is_violation)
}

/// A replay in each output format.
struct Rendered {
    page: String,
    diagram: String,
    summary: Value,
    is_violation: bool,
}

impl Rendered {
    fn of_volume(trace: &Trace, under: Under) -> Result<Self, TraceError> {
        let replay = trace::replay(trace, under)?;
        Ok(Self {
            page: page::page(&replay, colour()),
            diagram: diagram::diagram(&replay),
            summary: json!({
                "configuration": replay.configuration.name, "bug": replay.bug.map(Bug::name),
                "steps": replay.played.len(), "broken": replay.broken.map(Property::name),
                "explanation": replay.explanation,
            }),
            is_violation: replay.broken.is_some(),
        })
    }

    fn of_global(replay: &GlobalReplay) -> Self {
        Self {
            page: page::global::page(replay, colour()),
            diagram: diagram::global::diagram(replay),
            summary: json!({
                "configuration": replay.scenario.name, "bug": replay.bug.map(Bug::name),
                "steps": replay.steps.len(), "broken": replay.end.violation.map(Violation::name),
                "explanation": replay.end.explanation,
            }),
            is_violation: replay.end.violation.is_some(),
        }
    }

    /// Prints the page unless the output is JSON, and writes the diagram if requested.
    fn write(&self, svg: Option<&Path>, json: bool) -> Result<(), Failure> {
        let mut out = io::stdout().lock();
        if !json {
            write!(out, "{}", self.page)?;
        }
        let Some(file) = svg else { return Ok(()) };
        fs::write(file, &self.diagram)
            .map_err(|error| format!("cannot write the diagram to {}: {error}", file.display()))?;
        if !json {
            writeln!(out, "diagram written to {}", file.display())?;
        }
        Ok(())
    }
}

fn colour() -> Colour {
    if io::stdout().is_terminal() { Colour::Coloured } else { Colour::Plain }
}
