//! Verifies that fusing delivery, sync and response into one step is sound. With the same machines
//! and budgets, the fused and split models reach the same verdict, and the split model detects
//! every bug that the fused model does. Bugs that only the split model detects are listed
//! explicitly; they concern the interval between a delivery and its sync.
#![allow(clippy::unwrap_used)]

use std::num::NonZero;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use quorate_checks::expected::{GLOBAL_KILLERS, KILLERS};
use quorate_checks::kill::hunt;
use quorate_checks::run::{Search, Verdict, run_with};
use quorate_core::quorum::QuorumSet;
use quorate_core::rules::Bug;
use quorate_models::configuration::{Configuration, Granularity};

const ONLY_SPLIT: &[Bug] = &[Bug::AckBeforeDurable, Bug::InstallAckedEarly];

fn configuration(granularity: Granularity) -> Configuration {
    Configuration {
        granularity,
        quorums: QuorumSet::new(3, 2, 2).unwrap(),
        epochs: 2,
        writes: 1,
        ..Configuration::EMPTY
    }
}

fn notices(bug: Bug, granularity: Granularity) -> bool {
    hunt(bug, &configuration(granularity)).verdict != Verdict::Holds
}

#[test]
fn both_granularities_hold() {
    for granularity in [Granularity::Fused, Granularity::Split] {
        let outcome = run_with(&configuration(granularity), None, Search::Depth, 0);
        assert_eq!(outcome.verdict, Verdict::Holds, "{granularity:?}");
    }
}

#[test]
#[ignore = "long: searches twice for every seeded bug"]
fn split_model_detects_every_bug_that_the_fused_model_does() {
    // Run in parallel: most searches are exhaustive, and each uses only one core.
    let next = AtomicUsize::new(0);
    let hunters = thread::available_parallelism().map_or(1, NonZero::get);
    thread::scope(|scope| {
        for _ in 0..hunters {
            scope.spawn(|| {
                while let Some(bug) = Bug::ALL.get(next.fetch_add(1, Ordering::Relaxed)) {
                    compare(*bug);
                }
            });
        }
    });
}

fn compare(bug: Bug) {
    let is_listed = |killers: &[(Bug, &[&str])]| killers.iter().any(|(of, _)| *of == bug);
    if is_listed(GLOBAL_KILLERS) && !is_listed(KILLERS) {
        return;
    }
    let fused = notices(bug, Granularity::Fused);
    let split = notices(bug, Granularity::Split);
    println!("{}: fused {fused}, split {split}", bug.name());
    if ONLY_SPLIT.contains(&bug) {
        assert!(split, "{} is not detected by the split model", bug.name());
        assert!(!fused, "{} is unexpectedly detected by the fused model", bug.name());
    } else {
        assert_eq!(fused, split, "{}", bug.name());
    }
}
