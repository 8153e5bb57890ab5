//! Keeps a primary that may pause running while an endpoint has clients.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quorate_postgres::ServerView;
use quorate_postgres::pause::{Hold, HoldStatus};

/// The one hold that all clients of an endpoint share, and the epoch of its writer.
#[derive(Debug, Default)]
pub(crate) struct SharedHold(Mutex<Option<(u64, Arc<Hold>)>>);

impl SharedHold {
    /// Returns a hold on `primary`, which may be pending. There is none if it never pauses.
    pub(crate) fn share(&self, primary: &ServerView) -> io::Result<Option<Arc<Hold>>> {
        let mut current = self.lock();
        current.take_if(|(epoch, hold)| {
            *epoch != primary.epoch() || hold.wait(Duration::ZERO) == HoldStatus::Lost
        });
        if current.is_none() {
            *current = Hold::request(primary)?.map(|hold| (primary.epoch(), Arc::new(hold)));
        }
        Ok(current.as_ref().map(|(_, hold)| Arc::clone(hold)))
    }

    /// Releases the hold, unless a client in its startup still uses it.
    pub(crate) fn release(&self) {
        self.lock().take_if(|(_, hold)| Arc::strong_count(hold) == 1);
    }

    fn lock(&self) -> MutexGuard<'_, Option<(u64, Arc<Hold>)>> {
        self.0.lock()
    }
}
