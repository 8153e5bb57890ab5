//! Decisions about a volume that the protocol leaves open: when a standby takes over, and the steps
//! by which a segment is replaced. There is no I/O, no clock and no thread.
//!
//! Each has a model in `models/plane`, which runs this code. The crate has no supported API.
#![no_std]
#![forbid(unsafe_code)]

mod bug;
pub mod replacement;
pub mod takeover;

pub use bug::{SOUND, Seeded, VolumeBug};
