//! Items that only Quorate's own crates use. They may change in any release.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use quorate_cluster::Result;

use super::{MachineSource, Sampler, listen, locate_in};
use crate::monitor::Monitor;
use crate::overview::OperationSummary;

type Probe = Arc<dyn Fn() -> Option<String> + Send + Sync>;

/// What a machine adds to the health checks.
pub struct MachineProbes {
    /// Returns why its endpoints refuse clients, for `/health`. It must not block.
    pub refusal: Probe,
    /// Returns what its nodes or servers are waiting for, for `/serving`.
    pub awaited: Probe,
}

impl Default for MachineProbes {
    fn default() -> Self {
        Self { refusal: Arc::new(|| None), awaited: Arc::new(|| None) }
    }
}

/// Like [`super::serve_machine`], with the supervisor's operations and probes.
pub fn serve_supervised(
    address: SocketAddr,
    directory: &Path,
    machine: Option<MachineSource>,
    operations: impl Fn() -> Vec<OperationSummary> + Send + 'static,
    probes: MachineProbes,
) -> Result<SocketAddr> {
    let mut sampler = Sampler::new(Monitor::local(directory), locate_in(directory), machine);
    sampler.operations = Box::new(operations);
    listen(address, sampler, probes)
}
