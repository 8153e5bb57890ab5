//! Runs searches, and collects their results.

use std::fmt::Debug;
use std::hash::Hash;

use serde::Serialize;
use stateright::{Checker, Expectation, HasDiscoveries, Model};

/// A model that the checker can search and explain.
pub(crate) trait Searchable:
    Model<State: Hash + Send + Sync + Clone + PartialEq, Action: Debug + Clone + PartialEq>
    + Send
    + Sync
    + 'static
{
}

impl<M> Searchable for M where
    M: Model<State: Hash + Send + Sync + Clone + PartialEq, Action: Debug + Clone + PartialEq>
        + Send
        + Sync
        + 'static
{
}

/// A seeded bug that a model has detected.
#[derive(Debug, Serialize)]
pub struct DetectedBug {
    /// Its name.
    pub bug: String,
    /// The property that it violates.
    pub property: &'static str,
    /// The steps of a counterexample.
    pub steps: Vec<String>,
}

/// The result of all searches of one model.
#[derive(Debug, Default, Serialize)]
pub struct PlaneReport {
    /// The number of states without a seeded bug.
    pub states: usize,
    /// The number of witnesses reached.
    pub witnesses: usize,
    /// The seeded bugs that were detected.
    pub bugs: Vec<DetectedBug>,
    /// Empty if the model passes.
    pub failures: Vec<String>,
}

impl PlaneReport {
    /// Checks all properties and witnesses of `model`, and its `pinned` number of states.
    pub(crate) fn verify(&mut self, model: impl Searchable, pinned: usize) {
        let checker = model.checker().spawn_bfs().join();
        for property in checker.model().properties() {
            let name = property.name;
            let is_witness = property.expectation == Expectation::Sometimes;
            match (checker.discovery(name), is_witness) {
                (Some(_), true) => self.witnesses += 1,
                (None, true) => self.failures.push(format!("the witness `{name}` is not reached")),
                (Some(path), false) => {
                    self.failures
                        .push(format!("`{name}` is violated by {:?}", path.into_actions()));
                }
                (None, false) => {}
            }
        }
        let states = checker.unique_state_count();
        self.states += states;
        if states != pinned {
            self.failures.push(format!("{states} states were found, but {pinned} are pinned"));
        }
    }

    /// Checks that the `model` with the seeded `bug` violates `property`.
    pub(crate) fn detect<B: Debug, M: Searchable>(
        &mut self,
        model: impl FnOnce(Option<B>) -> M,
        bug: B,
        property: &'static str,
    ) {
        let name = format!("{bug:?}");
        let search =
            model(Some(bug)).checker().finish_when(HasDiscoveries::AnyOf([property].into()));
        let Some(path) = search.spawn_bfs().join().discovery(property) else {
            return self.failures.push(format!("the bug {name} does not violate `{property}`"));
        };
        let steps = path.into_actions().iter().map(|step| format!("{step:?}")).collect();
        self.bugs.push(DetectedBug { bug: name, property, steps });
    }
}
