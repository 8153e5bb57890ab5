//! Publishes what a replica reads, for a primary that starts on the same machine.

use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quorate_postgres::memory::MemoryShare;
use quorate_postgres::working_set::{ReadRecorder, WorkingSet};
use quorate_runtime::clock::Clock;
use quorate_spec::poll::POLL_INTERVAL;

use super::snapshot::ReplicaFiles;
use crate::signals::StopSignal;

/// How often a working set that has changed is published.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(2);

/// The size of a working set, as a multiple of `shared_buffers`: at most a quarter of the memory.
const BUFFERS_FACTOR: u64 = 2;

/// The working set of a replica, which outlasts the replacement of its server.
pub(super) struct Publisher {
    /// The replica's directory.
    home: PathBuf,
    state: Mutex<Recording>,
}

#[derive(Default)]
struct Recording {
    /// `None` until the first server starts.
    set: Option<WorkingSet>,
    servers: Vec<(Arc<ReadRecorder>, Weak<ReplicaFiles>)>,
}

impl Publisher {
    pub(super) fn new(home: PathBuf) -> Self {
        Self { home, state: Mutex::default() }
    }

    /// Starts to record the reads of a server from its `files`.
    pub(super) fn watch(&self, files: &Arc<ReplicaFiles>, memory: &MemoryShare) {
        let bytes = (memory.buffers_mib() << 20).saturating_mul(BUFFERS_FACTOR);
        let mut state = self.state();
        state.set.get_or_insert_with(|| WorkingSet::new(bytes));
        state.servers.push((files.install(ReadRecorder::default()), Arc::downgrade(files)));
    }

    /// Keeps the published set up to date.
    pub(super) fn run(&self, stop: &StopSignal) {
        let clock = Clock::start();
        let mut published = clock.now();
        while !stop.is_over() {
            if clock.now().since(published) >= PUBLISH_INTERVAL {
                self.publish();
                published = clock.now();
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    fn publish(&self) {
        let Recording { set: Some(set), servers } = &mut *self.state() else { return };
        servers.retain(|(recorder, files)| {
            files.upgrade().map(|files| set.absorb(recorder, &files)).is_some()
        });
        // Best effort: without the file, a new primary only starts with a cold cache.
        let _ = set.save(&self.home);
    }

    fn state(&self) -> MutexGuard<'_, Recording> {
        self.state.lock()
    }
}
