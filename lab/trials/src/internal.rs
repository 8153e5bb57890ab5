//! Items that only Quorate's own crates share. They may change in any release.

pub mod deployment;
pub mod machines;
