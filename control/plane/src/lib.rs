//! Decisions that move the primary or could discard data, without I/O, a clock or threads.
//!
//! Each has a model in `models/plane`, which runs this code. [`machine`] composes those of a
//! supervisor, and `lab/sim` runs that. The crate has no supported API.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

pub mod agent;
pub mod attendance;
mod bug;
pub mod cleanup;
pub mod disk_history;
pub mod duty;
pub mod founding;
pub mod healing;
pub mod machine;
pub mod operation;
pub mod region_failover;
pub mod register;
pub mod rollout;
pub mod stall_guard;
pub mod standby;
pub mod tenure;
pub mod unattended;

pub use bug::{PlaneBug, SOUND, Seeded};
