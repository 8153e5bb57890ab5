//! Replicates a volume to other regions. This is the driver of [`quorate_core::global`].
//!
//! The active writer of each region has a [`LocalRegion`]. A session runs over any connection that
//! the caller has authenticated: the primary calls [`LocalRegion::send`] on its end, and the other
//! region [`LocalRegion::receive`]. A session also carries [`Channels`] to PostgreSQL.
//! The primary's [`LagGate`] delays commits while a region is too far behind.
#![forbid(unsafe_code)]

mod channels;
mod error;
mod gate;
#[cfg(test)]
mod gate_tests;
#[cfg(test)]
mod golden;
mod host;
#[cfg(test)]
mod interleavings;
mod link;
mod outbox;
mod receiving;
mod region;
mod sending;
mod state_page;
mod storage;
mod sync;

pub use channels::{Channels, Destination};
pub use error::RegionError;
pub use gate::{LagGate, RegionLag};
pub use host::{RegionHost, ask};
pub use receiving::{Received, Upstream};
pub use region::{LocalRegion, RegionStatus};
pub use sending::{SessionHost, SessionProgress};
pub use state_page::stored_role;

type Result<T, E = RegionError> = std::result::Result<T, E>;
