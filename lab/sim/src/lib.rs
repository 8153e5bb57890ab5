//! Test tooling that runs the shipped code deterministically.
//!
//! [`simulation`] runs whole clusters in a simulated [`world`] and checks their [`history`].
//! [`regions`] does that for a global database, and [`supervision`] for the supervisors.
//! [`faults`] injects power loss and disk faults under the log. [`replay`] checks a recording
//! against the core, and [`decoders`] holds the fuzzing targets.
#![forbid(unsafe_code)]

pub mod campaign;
pub mod decoders;
pub mod faults;
pub mod history;
pub mod regions;
pub mod replay;
pub mod simulation;
pub mod supervision;
#[cfg(feature = "traces")]
pub mod traces;
pub mod world;
