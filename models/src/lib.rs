//! Exhaustive models of the volume protocol.
//!
//! The models contain no protocol logic. A model's state consists of the core's own state machines,
//! the messages between them and their disks, and each model step is a step of those machines.
//!
//! - [`world`] defines the state.
//! - [`step`] defines the steps.
//! - [`invariant`] defines the safety properties.
//! - [`volume_spec`] is the abstract volume against which every transition is checked.
//! - [`configuration`] lists the state spaces that are explored.
//! - [`witness`] lists the situations that the explorations must reach.
//! - [`feature`] lists the features, of which each pair needs a configuration.
//! - [`random`] walks through configurations that are too large to explore.
//! - [`global`] composes several volumes into a global database.
//! - [`inspect`] lets tools inspect a state.
#![forbid(unsafe_code)]

mod action;
pub mod backtrack;
mod bounds;
pub mod configuration;
pub mod feature;
pub mod global;
pub mod inspect;
mod intern;
pub mod invariant;
pub mod liveness;
mod machine;
mod node;
mod operator;
pub mod random;
mod reader;
mod refinement;
mod script;
pub mod step;
pub mod volume_spec;
pub mod witness;
pub mod world;

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod symmetry;

pub use bounds::{Bound, BoundError, Bounds, derive, resolve};
pub use global::inspect::{GlobalView, describe_script};
pub use node::Node;
pub use refinement::{OtherProperties, unproved_feature};
pub use witness::required::missed_witnesses;
