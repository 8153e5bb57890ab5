//! The flags that choose bounds, and the search within those bounds.

use std::io::{self, Write};

use clap::builder::RangedI64ValueParser;
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};
use quorate_core::rules::Bug;
use quorate_core::rules::Selected;
use quorate_models::configuration::Configuration;
use quorate_models::{Bound, Bounds, derive};
use serde_json::{Map, json};

use super::{Failure, Run, counterexample, exit_with_usage_error, tell, without_repeats};
use crate::memory::MemoryLimit;
use crate::progress::Screen;
use crate::provenance::Stamped;
use crate::run::{Progress, Search, Verdict, collision_bound, try_run};
use crate::source;
use crate::subject::Subject;
use crate::suggest::parse_subject;
use crate::trace::Trace;
use crate::workers::peak_mib;

/// The configuration that bounds apply to if none is named.
pub(super) const DEFAULT_CONFIGURATION: &str = "zombie-e2r2";

/// Returns the identifiers of the flags.
pub(super) fn flags() -> impl Iterator<Item = &'static str> {
    Bound::ALL.iter().map(|bound| bound.name())
}

/// The bounds that the user has chosen. Each has a flag.
#[derive(Debug, Default)]
pub(super) struct BoundFlags(pub(super) Bounds);

impl Args for BoundFlags {
    fn augment_args(command: Command) -> Command {
        command.args(Bound::ALL.iter().map(|bound| {
            let (least, most) = bound.range().into_inner();
            let values = RangedI64ValueParser::<u8>::new().range(i64::from(least)..=most.into());
            let flag = Arg::new(bound.name()).long(bound.name()).value_name("N");
            flag.value_parser(values).help(bound.summary()).help_heading("Bounds")
        }))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for BoundFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let chosen = |bound: &Bound| Some((*bound, *matches.get_one(bound.name())?));
        Ok(Self(Bound::ALL.iter().filter_map(chosen).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0.extend(Self::from_arg_matches(matches)?.0);
        Ok(())
    }
}

impl BoundFlags {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns `subject` with these bounds. Exits if it does not allow them.
    pub(super) fn apply(&self, subject: Subject) -> &'static Configuration {
        let name = subject.name();
        let bounds = &self.0;
        let Subject::Volume(base) = subject else {
            let flags = bounds.iter().map(|(bound, value)| format!(" --{} {value}", bound.name()));
            let flags: String = flags.collect();
            exit_with_usage_error(&format!(
                "{name}: cannot apply{flags}: the scenarios of a global database have fixed bounds"
            ));
        };
        derive(base, bounds)
            .unwrap_or_else(|error| exit_with_usage_error(&format!("{name}: --{error}")))
    }
}

/// Explores each named configuration within the chosen bounds, until one does not pass.
pub(super) fn run(arguments: &Run) -> Result<bool, Failure> {
    let mut subjects = without_repeats(&arguments.names, |subject| subject.name());
    if subjects.is_empty() {
        subjects.push(parse_subject(DEFAULT_CONFIGURATION)?);
    }
    // Validate all of them before the first search starts.
    let derived: Vec<_> = subjects.into_iter().map(|base| arguments.bounds.apply(base)).collect();
    let limit = arguments.max_memory.unwrap_or_else(MemoryLimit::automatic);
    for configuration in derived {
        if !search(arguments, configuration, limit)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Searches breadth first, prints the result, and returns whether all properties hold.
fn search(
    arguments: &Run,
    configuration: &Configuration,
    limit: MemoryLimit,
) -> Result<bool, Failure> {
    let Run { mutant, seed, json, .. } = *arguments;
    tell(&format!("exploring {}", configuration.purpose));
    let screen = Screen::new(json);
    let result = try_run(configuration, Selected(mutant), Search::Breadth, seed, |progress| {
        screen.progress("explored", &progress);
        limit.check(progress)
    });
    screen.clear();
    let outcome = match result {
        Ok(outcome) => outcome,
        Err(incomplete) => {
            print(arguments, configuration, incomplete.progress, &incomplete.to_string(), None)?;
            tell("Unexplored states may be unsafe. Hint: lower a bound, or raise --max-memory");
            return Ok(false);
        }
    };
    let Verdict::Broken { property, actions } = &outcome.verdict else {
        print(arguments, configuration, outcome.size(), "holds", None)?;
        return Ok(true);
    };
    let trace = Trace::record(configuration, mutant, seed, Some(*property), actions)?;
    counterexample::show(arguments, &trace)?;
    if json {
        let verdict = format!("broken: {}", property.name());
        print(arguments, configuration, outcome.size(), &verdict, Some(&trace))?;
    }
    Ok(false)
}

fn print(
    arguments: &Run,
    configuration: &Configuration,
    size: Progress,
    verdict: &str,
    counterexample: Option<&Trace>,
) -> io::Result<()> {
    let Progress { unique_states, transitions, depth, seconds } = size;
    let name = configuration.name;
    let mut out = io::stdout().lock();
    if !arguments.json {
        let counts = format!("{unique_states} states, {transitions} steps, depth {depth}");
        return writeln!(out, "{counts}, {seconds:.1} s, {:.0} MiB\n{name}: {verdict}", peak_mib());
    }
    let field = |bound: &Bound| (bound.name().replace('-', "_"), bound.of(configuration).into());
    let row = json!({
        "name": name, "bounds": Map::from_iter(Bound::ALL.iter().map(field)),
        "granularity": configuration.granularity.name(), "bug": arguments.mutant.map(Bug::name),
        "verdict": verdict, "counterexample": counterexample, "unique_states": unique_states,
        "transitions": transitions, "depth": depth, "seconds": seconds, "peak_mib": peak_mib(),
        "collision_bound": collision_bound(unique_states), "seed": arguments.seed,
        "core": source::CORE, "models": source::MODELS,
    });
    writeln!(out, "{}", serde_json::to_string(&Stamped::new(&row))?)
}
