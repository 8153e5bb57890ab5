//! Released entry points, as adapters of the driver.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use quorate_cluster::Result;
use quorate_cluster::cluster::ClusterError;
use quorate_plane::internal::agent::{Agent, Intent, Role, Slot, Want};
use serde_json::json;

use super::startup::supervise;
use super::{Observer, SupervisorOptions};
use crate::internal::{Directions, Host, Launch, ProcessEvent, RepairProgress, ReplicaSite, drive};

/// Runs the cluster in `directory`, creating it if necessary, until SIGINT, SIGTERM or SIGHUP.
/// Fails if the cluster does not start, or if its shutdown is not clean.
pub fn run(directory: &Path, options: &SupervisorOptions, observe: Observer<'_>) -> Result<()> {
    supervise(directory, options, observe, &|progress| {
        let line = match progress {
            RepairProgress::Step(step) => step.data,
            RepairProgress::Finished(report) => Some(json!(report)),
            RepairProgress::Failed(error) => Some(json!({ "error": error })),
        };
        let mut lines = line.iter().filter(|_| options.json);
        Ok(lines.try_for_each(|line| writeln!(io::stdout(), "{line}"))?)
    })
}

/// The thread that supervises the read replicas.
#[derive(Debug)]
pub struct ReplicaSupervisor {
    is_stopping: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl ReplicaSupervisor {
    /// Runs the replicas that `wanted` names, for the cluster in `directory`. Their slots are in
    /// `home`.
    pub fn start(
        directory: &Path,
        home: PathBuf,
        wanted: impl Fn() -> Vec<String> + Send + 'static,
    ) -> io::Result<Self> {
        let is_stopping = Arc::default();
        let site = ReplicaSite { directory: directory.into(), home };
        let mut host = ReplicaHost { site, wanted, is_stopping: Arc::clone(&is_stopping) };
        let thread = thread::Builder::new().name("replicas".into()).spawn(move || {
            // This host never fails.
            let _ = drive(&mut host, Vec::new());
            host.site.clear();
        })?;
        Ok(Self { is_stopping, thread })
    }

    /// Stops all replicas and waits for them.
    pub fn stop(self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        let _ = self.thread.join();
    }
}

struct ReplicaHost<F> {
    site: ReplicaSite,
    wanted: F,
    is_stopping: Arc<AtomicBool>,
}

impl<F: Fn() -> Vec<String>> Host for ReplicaHost<F> {
    fn direct(&mut self, _: &Agent, _: Duration) -> Result<Directions> {
        let names = (self.wanted)();
        let slots = names.iter().map(|name| Slot::new(name, Role::Replica, Want::Run)).collect();
        let is_leaving = self.is_stopping.load(Ordering::Relaxed);
        let intent = Intent { slots, is_leaving, ..Intent::default() };
        Ok(Directions { intent, ..Directions::default() })
    }

    fn launch(&mut self, slot: &Slot) -> Result<Launch, ClusterError> {
        self.site.launch(&slot.name)
    }

    fn observe(&mut self, _: &Agent, slot: &Slot, event: ProcessEvent) {
        self.site.observe(&slot.name, &event);
    }
}
