//! Runs the seeds of the random search in parallel.

use std::ops::Range;
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use quorate_core::rules::{Bug, Selected};
use quorate_models::configuration::Configuration;
use quorate_models::feature::Feature;
use quorate_models::invariant::Property;
use quorate_models::step::Action;
use quorate_models::world::World;
use quorate_models::{BoundError, Bounds, OtherProperties, random};

/// What to search.
#[derive(Debug)]
pub struct Plan<'a> {
    /// The seeds.
    pub seeds: Range<u64>,
    /// No seed starts after this long.
    pub duration: Duration,
    /// The bounds that the seeds do not choose.
    pub bounds: &'a Bounds,
    /// The seeded bug.
    pub bug: Option<Bug>,
}

/// A shrunk counterexample.
#[derive(Debug)]
pub struct Violation {
    /// The seed that has found it.
    pub seed: u64,
    /// Its configuration.
    pub configuration: &'static Configuration,
    /// Its steps.
    pub actions: Vec<Action>,
    /// The property that it violates, unless that is only refinement.
    pub property: Option<Property>,
    /// Why its last step is no sequence of proved actions, if so.
    pub unrefined: Option<String>,
}

/// The result of a search.
#[derive(Debug, Default)]
pub struct Report {
    /// The number of seeds that were searched.
    pub seeds: u64,
    /// The number of steps of their walks.
    pub steps: u64,
    /// The number of pairs of features that some state has shown.
    pub pairs: usize,
    /// Its duration.
    pub seconds: f64,
    /// The violation with the lowest seed.
    pub violation: Option<Violation>,
}

/// Searches with this many `jobs`, until a seed violates a property.
///
/// # Errors
/// [`BoundError`] if one of the plan's bounds is invalid.
pub fn search(plan: &Plan<'_>, jobs: usize) -> Result<Report, BoundError> {
    let start = Instant::now();
    let seeds = Mutex::new(plan.seeds.clone());
    let next = || seeds.lock().ok()?.next().filter(|_| start.elapsed() < plan.duration);
    let work = || -> Result<_, BoundError> {
        let (mut report, mut pairs) = (Report::default(), Vec::new());
        while let Some(seed) = next() {
            let configuration = random::configuration(seed, plan.bounds)?;
            let world = World::new(configuration, Selected(plan.bug), 0);
            let world = world.with_refinement(OtherProperties::On);
            let findings = world.walk(seed);
            report.seeds += 1;
            report.steps += findings.steps;
            let all = Feature::pairs(&Feature::ALL);
            pairs = all.filter(|pair| world.has_seen(*pair) || pairs.contains(pair)).collect();
            if let Some((actions, end)) = findings.violation {
                let (property, unrefined) = (world.verdict(&end), world.refinement_violation(&end));
                report.violation =
                    Some(Violation { seed, configuration, actions, property, unrefined });
                seeds.lock().into_iter().for_each(|mut seeds| *seeds = 0..0);
            }
        }
        Ok((report, pairs))
    };
    let parts = thread::scope(|scope| {
        let workers = Vec::from_iter((0..jobs).map(|_| scope.spawn(work)));
        let parts = workers.into_iter().map(thread::ScopedJoinHandle::join);
        let parts = parts.map(|part| part.unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        parts.collect::<Result<Vec<_>, _>>()
    })?;
    let is_seen = |pair: &_| parts.iter().any(|(_, pairs)| pairs.contains(pair));
    Ok(Report {
        seeds: parts.iter().map(|(own, _)| own.seeds).sum(),
        steps: parts.iter().map(|(own, _)| own.steps).sum(),
        pairs: Feature::pairs(&Feature::ALL).filter(is_seen).count(),
        seconds: start.elapsed().as_secs_f64(),
        violation: parts
            .into_iter()
            .filter_map(|(own, _)| own.violation)
            .min_by_key(|own| own.seed),
    })
}
