//! Items that only Quorate's own crates share. They may change in any release.

pub mod activity;
pub mod delivery;
pub mod locale;
pub mod own_mount;
pub mod postmaster;
pub mod recovery_budget;
pub mod replica_refusal;
pub mod requirements;
pub mod server_notice;
pub mod sort_versions;
pub mod text_order;
pub mod wal_relay;

pub use crate::history::{handled_backtrack, raise_high_water};
pub use crate::replica::primary_watch::PrimaryReport;
pub use crate::restore_points::ambiguity::{Ambiguity, ambiguity};
pub use crate::restore_points::coverage::point_covers;
pub use crate::restore_points::last_seen::{load_last_seen, store_last_seen};
pub use crate::working_set::primary::PrimaryWorkingSet;
