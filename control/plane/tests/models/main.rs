//! Exhaustive models of the decisions. Each pins its state count, and fails with each seeded bug.
#![allow(clippy::indexing_slicing, clippy::unwrap_used)]

use std::fmt::Debug;
use std::hash::Hash;

use stateright::{Checker, Model};

mod census;
mod cleanup;
mod cutover;
mod disk_history;
mod founding;
mod offers;
mod reclaiming;
mod sliding;
mod takeover;
mod tenure;
mod unattended;

/// Checks all properties and witnesses, and returns the number of states.
fn verify<M>(model: M) -> usize
where
    M: Model<
            State: Debug + Hash + Send + Sync + Clone + PartialEq,
            Action: Debug + Clone + PartialEq,
        > + Send
        + Sync
        + 'static,
{
    let checker = model.checker().spawn_bfs().join();
    checker.assert_properties();
    checker.unique_state_count()
}

/// Returns whether the model violates `property`.
fn violates<M>(model: M, property: &'static str) -> bool
where
    M: Model<State: Hash + Send + Sync + Clone + PartialEq, Action: Clone + PartialEq>
        + Send
        + Sync
        + 'static,
{
    model.checker().spawn_bfs().join().discovery(property).is_some()
}
