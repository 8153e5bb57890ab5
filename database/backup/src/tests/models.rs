//! Exhaustive models of the planners. Each pins its state count, and fails with each seeded bug.

use std::fmt::Debug;
use std::hash::Hash;

use stateright::{Checker, Model};

mod copies;
mod repository;
mod rewind;

/// A model that has no end fails by its state count.
const STATES_MAX: usize = 1_000_000;

/// Checks all properties and witnesses, and returns the number of states.
fn verify<M>(model: M) -> usize
where
    M: Model<State: Debug + Hash + Send + Sync + Clone + PartialEq> + Send + Sync + 'static,
    M::Action: Debug + Clone + PartialEq,
{
    let checker = model.checker().target_state_count(STATES_MAX).spawn_bfs().join();
    checker.assert_properties();
    checker.unique_state_count()
}

/// Returns whether the model violates `property`.
fn violates<M>(model: M, property: &'static str) -> bool
where
    M: Model<State: Hash + Send + Sync + Clone + PartialEq> + Send + Sync + 'static,
    M::Action: Clone + PartialEq,
{
    let goal = stateright::HasDiscoveries::AnyOf([property].into());
    model.checker().finish_when(goal).spawn_bfs().join().discovery(property).is_some()
}
