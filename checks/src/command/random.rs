//! Arguments and output of `quorate check random`.

use std::io::{self, Write};
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use quorate_core::rules::{Bug, Selected};
use quorate_models::world::World;
use serde_json::json;

use super::bounds::BoundFlags;
use super::{Failure, counterexample, exit_with_usage_error, jobs};
use crate::page::{self, Colour};
use crate::provenance::Stamped;
use crate::random::{Plan, Violation, search};
use crate::suggest::{parse_bug, parse_jobs};
use crate::trace::{Trace, retell};

#[derive(Args, Debug)]
pub(super) struct Random {
    /// Start no further seed after this long
    #[arg(long, default_value_t = 60)]
    seconds: u32,
    /// The first seed
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Stop after this many seeds
    #[arg(long, value_name = "N")]
    seeds: Option<u64>,
    /// Enable this seeded bug
    #[arg(long, value_name = "BUG", value_parser = parse_bug)]
    mutant: Option<Bug>,
    /// Save a counterexample to FILE for `replay`
    #[arg(long, value_name = "FILE")]
    trace: Option<PathBuf>,
    /// Write its SVG sequence diagram to FILE
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
    /// Number of seeds to search in parallel [default: the number of cores]
    #[arg(long, value_parser = parse_jobs)]
    jobs: Option<NonZeroUsize>,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    bounds: BoundFlags,
}

impl Random {
    /// Returns whether no property was violated.
    pub(super) fn run(&self) -> Result<bool, Failure> {
        let plan = Plan {
            seeds: self.seed..self.seed.saturating_add(self.seeds.unwrap_or(u64::MAX)),
            duration: Duration::from_secs(self.seconds.into()),
            bounds: &self.bounds.0,
            bug: self.mutant,
        };
        let report = search(&plan, jobs(self.jobs))
            .unwrap_or_else(|error| exit_with_usage_error(&format!("--{error}")));
        let verdict = match &report.violation {
            Some(violation) => self.show(violation)?,
            None => "no violation".into(),
        };
        let mut out = io::stdout().lock();
        if self.json {
            let violation = report.violation.as_ref();
            let row = json!({
                "verdict": verdict, "bug": self.mutant.map(Bug::name), "first_seed": self.seed,
                "seeds": report.seeds, "steps": report.steps, "seconds": report.seconds,
                "pairs": report.pairs, "seed": violation.map(|own| own.seed),
                "configuration": violation.map(|own| own.configuration.name),
                "length": violation.map(|own| own.actions.len()),
            });
            writeln!(out, "{}", serde_json::to_string(&Stamped::new(&row))?)?;
        } else {
            writeln!(
                out,
                "{} seeds, {} steps, {} pairs of features, {:.0} s: {verdict}",
                report.seeds, report.steps, report.pairs, report.seconds
            )?;
        }
        Ok(report.violation.is_none())
    }

    /// Prints and saves the counterexample, and returns what it violates.
    fn show(&self, violation: &Violation) -> Result<String, Failure> {
        let Violation { seed, configuration, actions, property, unrefined } = violation;
        if property.is_some() {
            let trace = Trace::record(configuration, self.mutant, 0, *property, actions)?;
            counterexample::show_in(&trace, self.trace.as_deref(), self.svg.as_deref(), self.json)?;
        } else if !self.json {
            let world = World::new(configuration, Selected(self.mutant), 0);
            let replay = retell(&world, self.mutant, actions);
            write!(io::stdout(), "{}", page::page(&replay, Colour::Plain))?;
        }
        let cause = match (property, unrefined) {
            (Some(property), _) => property.name().into(),
            (None, why) => format!("refinement: {}", why.as_deref().unwrap_or_default()),
        };
        Ok(format!("seed {seed} violates {cause}"))
    }
}
