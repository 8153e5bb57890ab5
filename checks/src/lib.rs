//! The implementation of `quorate check`: runs the models of [`quorate_models`], compares the
//! results with pinned values, verifies that seeded bugs are detected, and renders counterexamples.
#![forbid(unsafe_code)]

pub mod command;
pub mod diagram;
pub mod evidence;
pub mod expected;
pub mod explore;
mod global;
pub mod kill;
pub mod label;
pub mod live;
mod memory;
pub mod narration;
pub mod page;
pub mod pitfalls;
mod plane;
mod progress;
pub mod provenance;
pub mod random;
mod refinement;
mod resumed;
pub mod run;
pub mod source;
mod specification;
mod subject;
mod suggest;
pub mod table;
pub mod tla;
pub mod trace;
pub mod verdict;
pub mod workers;
