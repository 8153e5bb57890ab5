//! The random search.

use std::time::Duration;

use quorate_checks::random::{Plan, Report, search};
use quorate_checks::trace::{Trace, Under, replay};
use quorate_core::rules::Bug;
use quorate_models::{Bound, BoundError, Bounds, random};

fn run(seeds: u64, bug: Option<Bug>) -> Result<Report, BoundError> {
    // The proof does not cover backtracks, so each violation is of a property.
    let bounds = &Bounds::from([(Bound::Groups, 1), (Bound::Crashes, 0), (Bound::Backtracks, 1)]);
    search(&Plan { seeds: 0..seeds, duration: Duration::MAX, bounds, bug }, 1)
}

#[test]
fn the_same_seeds_take_the_same_steps_without_a_violation() -> Result<(), BoundError> {
    let [first, second] = [run(2, None)?, run(2, None)?];
    assert!(first.violation.is_none(), "{first:?}");
    assert!(first.steps > 100 && first.pairs > 0, "{first:?}");
    assert_eq!(first.steps, second.steps);
    Ok(())
}

#[test]
fn a_violation_is_shrunk_to_a_trace_that_replays() -> Result<(), Box<dyn std::error::Error>> {
    let bug = Some(Bug::WriteQuorumTooSmall);
    let found = run(20, bug)?.violation.ok_or("the bug was not found")?;
    assert!(found.actions.len() <= 20, "{found:?}");
    let trace = Trace::record(found.configuration, bug, 0, found.property, &found.actions)?;
    let trace = Trace::from_json(&trace.to_json()?)?;
    assert!(replay(&trace, Under::Recorded)?.broken.is_some());
    assert_eq!(replay(&trace, Under::Sound)?.broken, None);
    Ok(())
}

#[test]
fn each_seed_has_a_configuration_with_the_bounds_of_the_user() -> Result<(), BoundError> {
    let fixed = Bounds::from([(Bound::Replacements, 2), (Bound::Crashes, 1)]);
    for seed in 0..500 {
        let configuration = random::configuration(seed, &fixed)?;
        assert!(fixed.iter().all(|(bound, value)| bound.of(configuration) == *value), "{seed}");
    }
    let invalid = Bounds::from([(Bound::Segments, 2), (Bound::WriteQuorum, 3)]);
    assert!(random::configuration(0, &invalid).is_err());
    Ok(())
}
