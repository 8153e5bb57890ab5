//! Decisions of a database's data path that could lose data or misroute a client, without I/O, a
//! clock or threads.
//!
//! Each has a model in `models/plane`, which runs this code. The crate has no supported API.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

mod bug;
pub mod clock_steps;
pub mod custody;
pub mod cutover;
pub mod deferral;
pub mod handoff;
pub mod mirror;
pub mod offers;
pub mod point_coverage;
pub mod read_index;
pub mod reclaiming;
pub mod sliding;
pub mod succession;

pub use bug::{DatabaseBug, SOUND, Seeded};
