//! Instance sizes: the CPU and the memory of one server, fixed or scaled with its load.
//!
//! A thread of the process that serves a server's files measures its load, asks the [`policy`] for
//! a capacity, and applies that to the caches and to a cgroup. Only PostgreSQL is in that cgroup:
//! throttling the file system with its clients would stall every commit and the writer's heartbeat.

use serde::{Deserialize, Serialize};

pub(crate) use self::cgroup::Cgroup;
pub(crate) use self::scaler::Scaler;
pub use self::scaler::{Caches, Scaling};
pub(crate) use self::settings::MemorySettings;
pub use self::size::{Capacity, SizeRange};

mod cgroup;
mod meter;
mod policy;
mod scaler;
mod settings;
mod size;

/// The file next to a server's sockets that tells the next server that this one has run out of
/// memory.
pub(crate) const KILLED_FILE: &str = "out-of-memory";

/// What a running server reports if it has a size, or was started with one.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct InstanceStatus {
    /// The configured size. Without one, the server has the whole machine.
    pub size: Option<SizeRange>,
    /// The current CPU capacity.
    pub cpus: f64,
    /// The current memory capacity.
    pub memory_bytes: u64,
    /// The CPUs that it used during the last second.
    pub used_cpus: f64,
    /// The memory that it uses. That includes its share of the kernel's cache if `is_enforced`.
    pub used_memory_bytes: u64,
    /// Whether a cgroup limits it to its capacity.
    pub is_enforced: bool,
    /// Whether its `shared_buffers` is still that of an earlier size.
    pub needs_restart: bool,
    /// Why the size does not apply as configured, if so.
    pub problem: Option<String>,
}
