//! Replays a recording against the core and against the storage node, and compares the results.

mod durability;
mod hosting;
pub(crate) mod refinement;
mod staged;

pub use durability::{Finding, Replayed, SegmentRow, replay};
pub use hosting::{Hosted, HostingError, host};
