//! Disk fault injection for the production log and page store.
//!
//! A segment's log runs on an in-memory disk. All code above
//! [`quorate_runtime::env::real::Directory`] is a storage node's own, including its threads and its
//! page store. The disk records every change, so each state that a power loss could leave can be
//! reconstructed and started. It can also inject every kind of disk fault at every call site that
//! accesses it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use self::checker::Verdict;
use self::trials::Trials;

mod bytes;
mod checker;
mod crash;
mod directory;
mod disk;
mod kind;
mod model;
mod player;
mod scenario;
mod script;
mod trials;

pub use kind::{Call, Kind, Mutant, Site};

/// The options of a run.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Determines the workload and the sampled crash states. Zero is a fixed scenario that reaches
    /// every call site.
    pub seed: u64,
    /// The maximum number of crash states tried between two changes of the disk.
    pub states_max: usize,
    /// A seeded bug in the log, which the run must detect.
    pub mutant: Option<Mutant>,
}

/// The counts of what a successful run tested.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct Findings {
    /// Disk changes, after each of which a power loss was simulated.
    pub changes: u64,
    /// Crash states, each of which was started.
    pub crashes: u64,
    /// Flipped bits, each followed by a start.
    pub flips: u64,
    /// Injected faults, by kind.
    pub faults: BTreeMap<Kind, u64>,
    /// The call sites at which faults were injected.
    pub sites: BTreeSet<String>,
    /// Faults that did not fire, because their call site was reached less often than when
    /// recording.
    pub missed: BTreeSet<String>,
    /// Starts after a fault or a flipped bit that found all data.
    pub whole: u64,
    /// Starts that replaced a damaged log.
    pub repaired: u64,
    /// Starts that refused to serve.
    pub refused: u64,
}

impl Findings {
    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Self) {
        self.changes = self.changes.saturating_add(other.changes);
        self.crashes = self.crashes.saturating_add(other.crashes);
        self.flips = self.flips.saturating_add(other.flips);
        for (kind, count) in &other.faults {
            let sum = self.faults.entry(*kind).or_default();
            *sum = sum.saturating_add(*count);
        }
        self.sites.extend(other.sites.iter().cloned());
        self.missed.extend(other.missed.iter().cloned());
        self.whole = self.whole.saturating_add(other.whole);
        self.repaired = self.repaired.saturating_add(other.repaired);
        self.refused = self.refused.saturating_add(other.refused);
    }

    fn count(&mut self, verdict: Verdict) {
        let count = match verdict {
            Verdict::Whole => &mut self.whole,
            Verdict::Repaired => &mut self.repaired,
            Verdict::Refused => &mut self.refused,
        };
        *count = count.saturating_add(1);
    }
}

/// One run as the results file stores it, or the sum of several.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct FaultRun {
    /// The first seed.
    pub seed: u64,
    /// The number of scenarios.
    pub stories: u64,
    /// The elapsed time.
    pub seconds: f64,
    /// The counts of what was tested.
    #[serde(flatten)]
    pub findings: Findings,
}

impl FaultRun {
    /// Adds another run.
    pub fn add(&mut self, other: &Self) {
        self.stories = self.stories.saturating_add(other.stories);
        self.seconds += other.seconds;
        self.findings.add(&other.findings);
    }
}

/// A failed check: the log lost data, returned wrong data, or did not start.
#[derive(Clone, Debug, thiserror::Error)]
#[error("seed {seed}, {place}: {flaw}")]
pub struct Failure {
    /// The seed of the run.
    pub seed: u64,
    /// The crash state or fault that was tested.
    pub place: String,
    /// What went wrong.
    pub flaw: String,
}

/// Runs one scenario against power losses, flipped bits and injected faults.
///
/// # Errors
/// Returns a [`Failure`] for the first guarantee of the log that is violated.
pub fn run(options: &Options) -> Result<Findings, Failure> {
    let mut random = fastrand::Rng::with_seed(options.seed);
    let steps = scenario::story(options.seed, &mut random);
    let mut trials = Trials { options: *options, random, steps, findings: Findings::default() };
    let tried = trials.record().and_then(|recorded| {
        trials.lose_power(&recorded)?;
        trials.flip(&recorded)?;
        trials.inject(&recorded)
    });
    match tried {
        Ok(()) => Ok(trials.findings),
        Err((place, flaw)) => Err(Failure { seed: options.seed, place, flaw }),
    }
}

#[cfg(test)]
mod conversion_tests;
#[cfg(test)]
mod full_disk_tests;
#[cfg(test)]
mod tests;
