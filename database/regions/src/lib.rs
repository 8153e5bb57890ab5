//! Replicates a volume to other regions. This is the driver of [`quorate_core::global`].
//!
//! The active writer of each region has a [`LocalRegion`]. A session runs over any connection that
//! the caller has authenticated: the primary calls [`LocalRegion::send`] on its end, and the other
//! region [`LocalRegion::receive`].
#![forbid(unsafe_code)]

mod error;
mod link;
mod outbox;
mod receiving;
mod region;
mod sending;
mod state_page;
mod storage;

pub use error::RegionError;
pub use receiving::Received;
pub use region::{LocalRegion, RegionStatus};
pub use sending::SessionProgress;

type Result<T, E = RegionError> = std::result::Result<T, E>;

/// Locks a mutex whose value stays valid if a thread panics.
fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
