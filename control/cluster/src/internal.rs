//! Items that only Quorate's own crates share. They may change in any release.

pub mod process_work;
pub mod region_founding;
pub mod superseding;
pub mod waiting;
pub mod warnings;

pub use crate::cluster::node_start::NodeStart;
