//! The locks of the journal and the clone copier. `interleavings.rs` compiles those files a second
//! time, against loom's.

pub(crate) use std::sync::atomic::AtomicU64;
pub(crate) use std::sync::{Condvar, Mutex, MutexGuard, RwLock};

/// Returns `guard`. To seed a race, a loom test releases the lock here for a moment.
pub(crate) const fn keep_locked<T, G>(_: &Mutex<T>, guard: G) -> G {
    guard
}
