//! The global database: replication between the volumes of several regions (protocol: regions).
//!
//! Each region has an ordinary volume with its own writer, LSNs and epochs. It collects garbage,
//! grows and repairs itself as any volume does. The primary region sends page images, and the
//! writer of a secondary region writes them together with a [`RegionState`] that says which state
//! of the primary they amount to.
//!
//! - [`Region`] decides a region's role, and what it stores about the replication.
//! - [`Lineage`] finds a state that two regions have in common.
//! - [`Sender`] orders the pages that differ since then, and the writes that follow.
//!
//! Seeding, catching up after an outage, following a backtrack and rejoining after a failover are
//! all the same procedure. They differ only in the common state.

mod lineage;
mod region;
mod sender;
mod state;

pub use lineage::{Anchor, Lineage, Offer, Plan, Point, Term};
pub use region::{Admission, Handover, Region, RegionRefusal};
pub use sender::{Batch, Sender};
pub use state::{ANCHORS_MAX, Progress, RegionState, Role};
