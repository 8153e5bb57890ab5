//! What a machine of `quorate serve` knows about itself and the other machines.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// Returns the current view without blocking.
pub(super) type MachineSource = Arc<dyn Fn() -> MachineView + Send + Sync>;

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

/// The state of the machine that serves the page, and its view of the cluster's machines.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct MachineView {
    /// The name of this machine.
    pub name: String,
    /// Why this machine is not ready, if it is not.
    pub problem: Option<String>,
    /// All machines of the cluster, including this one.
    pub machines: Vec<MachineSummary>,
}

/// A machine of the cluster.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct MachineSummary {
    /// Its name, which is also that of its writer.
    pub name: String,
    /// Its host name or address.
    pub host: String,
    /// Its availability zone.
    pub zone: String,
    /// Whether the serving machine reaches it.
    pub is_reachable: bool,
    /// The version of Quorate that it runs, if known.
    pub version: Option<String>,
    /// The names of its read replicas.
    pub replicas: Vec<String>,
}
