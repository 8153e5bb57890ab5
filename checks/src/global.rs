//! Explores the scenarios of a global database, and prints their counterexamples.

use std::convert::Infallible;
use std::fmt;
use std::time::Instant;

use quorate_core::rules::{Bug, Selected};
use quorate_models::global::{Regions, Scenario, Situation, Step, Violation};
use stateright::{Checker, Model};

use crate::run::{Progress, Search, join};

/// The result of a finished search.
#[derive(Clone, Debug)]
pub(crate) struct Outcome {
    pub(crate) size: Progress,
    pub(crate) counterexample: Option<Counterexample>,
    pub(crate) situations: Vec<Situation>,
}

/// The steps from a scenario's initial state to a violation.
#[derive(Clone, Debug)]
pub(crate) struct Counterexample {
    scenario: &'static Scenario,
    pub(crate) violation: Violation,
    pub(crate) steps: Vec<Step>,
}

/// Explores `scenario` exhaustively, and stops at the first violation.
pub(crate) fn try_run<E>(
    scenario: &'static Scenario,
    bug: Option<Bug>,
    (search, seed): (Search, u64),
    watch: impl FnMut(Progress) -> Result<(), E>,
) -> Result<Outcome, E> {
    let (start, builder) = (Instant::now(), Regions::new(scenario, Selected(bug), seed).checker());
    Ok(match search {
        Search::Depth => outcome(scenario, &join(builder.spawn_dfs(), start, watch)?, start),
        Search::Breadth => outcome(scenario, &join(builder.spawn_bfs(), start, watch)?, start),
    })
}

/// Searches breadth first, so that a counterexample is a shortest one.
pub(crate) fn hunt(scenario: &'static Scenario, bug: Bug, seed: u64) -> Outcome {
    let Ok(outcome) =
        try_run(scenario, Some(bug), (Search::Breadth, seed), |_| Ok::<(), Infallible>(()));
    outcome
}

fn outcome(
    scenario: &'static Scenario,
    checker: &impl Checker<Regions<Selected>>,
    start: Instant,
) -> Outcome {
    let counterexample = checker.discoveries().into_values().next().and_then(|path| {
        let violation = checker.model().verdict(path.last_state())?;
        Some(Counterexample { scenario, violation, steps: path.into_actions() })
    });
    let situations = checker.model().situations().collect();
    Outcome { size: Progress::of(checker, start), counterexample, situations }
}

impl Counterexample {
    pub(crate) fn to_json(&self, bug: Bug) -> serde_json::Value {
        let steps: Vec<String> = self.steps.iter().map(Step::to_string).collect();
        serde_json::json!({
            "configuration": self.scenario.name, "bug": bug.name(),
            "broken": self.violation.name(), "steps": steps,
        })
    }
}

impl fmt::Display for Counterexample {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { scenario, violation, steps } = self;
        writeln!(out, "{} violates {}: {}", scenario.name, violation.name(), violation.promise())?;
        writeln!(out, "\nThe regions are P, Q and R. P is the first primary. Setup:\n")?;
        scenario.script().try_for_each(|step| writeln!(out, "     {step}"))?;
        writeln!(out, "\nCounterexample:\n")?;
        steps.iter().zip(1..).try_for_each(|(step, number)| writeln!(out, "{number:>3}. {step}"))
    }
}
