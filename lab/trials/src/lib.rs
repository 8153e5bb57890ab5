//! Fault injection, benchmarks and the demo, all run against real Quorate processes.
//!
//! - [`torture`] injects process and network faults under load and verifies every acknowledged
//!   write.
//! - [`bench`](mod@bench) measures the volume, and [`demo`] walks through its failure handling.
//! - [`pg`] has the fault tests and benchmarks of PostgreSQL on a volume.
//! - [`launcher`], [`results`], [`scratch`] and [`stats`] are what they share.
//!
//! No product crate depends on this one.
#![forbid(unsafe_code)]

pub mod bench;
pub mod demo;
pub mod deployment;
pub mod launcher;
pub mod machines;
pub mod pg;
mod pipeline;
mod process;
pub mod results;
pub mod scratch;
pub mod stats;
mod timing;
pub mod torture;
