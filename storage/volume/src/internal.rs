//! Items that only Quorate's own crates use. They may change in any release.

pub mod member_record;
pub mod rebuild;
