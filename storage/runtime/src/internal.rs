//! Items that only Quorate's own crates share. They may change in any release.

pub mod pinned_directory;
pub mod stall;
