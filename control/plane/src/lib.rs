//! Decisions that move the primary or could discard data, without I/O, a clock or threads.
//!
//! Each has a model in `models/plane`, which runs this code. The crate has no supported API.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

pub mod agent;
pub mod attendance;
mod bug;
pub mod cleanup;
pub mod clock_steps;
pub mod custody;
pub mod cutover;
pub mod deferral;
pub mod disk_history;
pub mod duty;
pub mod founding;
pub mod handoff;
pub mod healing;
pub mod mirror;
pub mod offers;
pub mod operation;
pub mod point_coverage;
pub mod reclaiming;
pub mod region_failover;
pub mod register;
pub mod replacement;
pub mod sliding;
pub mod stall_guard;
pub mod standby;
pub mod succession;
pub mod takeover;
pub mod tenure;
pub mod unattended;

pub use bug::{PlaneBug, SOUND, Seeded};
