//! Items that only Quorate's own crates share. They may change in any release.

use std::sync::{Mutex, MutexGuard, PoisonError};

pub mod open_files;
pub mod pinned_directory;
pub mod prefetch;
pub mod split_log;
pub mod stall;
pub mod state_file;

/// Locks `mutex`, even if a thread has panicked while it held it.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
