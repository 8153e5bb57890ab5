//! Items that only Quorate's own crates share. They may change in any release.

pub mod open_files;
pub mod pinned_directory;
pub mod prefetch;
pub mod split_log;
pub mod stall;
pub mod state_file;
