//! Items that only Quorate's own crates share. They may change in any release.

pub mod activity;
pub mod postmaster;
pub mod replica_refusal;
pub mod requirements;
pub mod sort_versions;
pub mod text_order;

pub use crate::restore_points::ambiguity::{Ambiguity, ambiguity};
pub use crate::restore_points::last_seen::{load_last_seen, store_last_seen};
