//! Items that only Quorate's own crates share. They may change in any release.

pub use crate::split::{RecordStore, Split, SplitBug, anchors, is_needed};
pub use crate::truncation::shortening::Shortening;
