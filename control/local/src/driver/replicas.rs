//! What the process of a read replica needs before its start and after its exit.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use quorate_cluster::cluster::{ClusterError, doing};
use quorate_cluster::locate::{ClusterDir, HOSTS_FILE};
use quorate_cluster::replicas::{self, MOUNT_POINT};
use quorate_runtime::hosts;

use super::ProcessEvent;
use super::child::Launch;
use crate::supervisor::own_executable;

/// Makes glibc return large buffers to the system. Each start of a replica's server allocates
/// several, and the process would otherwise keep hundreds of megabytes of freed ones.
const ALLOCATOR: [(&str, &str); 2] =
    [("MALLOC_MMAP_THRESHOLD_", "4194304"), ("MALLOC_TRIM_THRESHOLD_", "4194304")];

/// Where the replicas of a machine run.
#[derive(Debug)]
pub struct ReplicaSite {
    /// The cluster directory.
    pub directory: PathBuf,
    /// The directory of their mounts and sockets.
    pub home: PathBuf,
}

impl ReplicaSite {
    /// Prepares the start of the replica `name`.
    pub fn launch(&self, name: &str) -> Result<Launch, ClusterError> {
        replicas::clean_up(&self.home, name);
        let home = self.directory.join(name);
        // Even creating a directory that exists waits for a hung disk.
        let created = if home.is_dir() { Ok(()) } else { fs::create_dir_all(&home) };
        let executable = created.and_then(|()| own_executable());
        let mut command = Command::new(executable.map_err(doing("starting a read replica"))?);
        command.args(["pg", "reader", "run", name, "--leashed", "--dir"]).arg(&self.directory);
        command.envs(ALLOCATOR);
        if ClusterDir::new(&self.directory).is_machine() {
            command.env(hosts::FILE_VARIABLE, self.directory.join(HOSTS_FILE));
        }
        Ok(Launch { command, home, is_echoed: false, probe: None })
    }

    /// Handles an event of the replica `name`.
    pub fn observe(&self, name: &str, event: &ProcessEvent) {
        event.log(name);
        if matches!(event, ProcessEvent::Exited { .. }) {
            replicas::clean_up(&self.home, name);
        }
    }

    /// Removes what any replica has left. Those started by hand need the cluster too.
    pub fn clear(&self) {
        for slot in fs::read_dir(&self.home).into_iter().flatten().flatten() {
            quorate_postgres::tidy(&slot.path().join(MOUNT_POINT));
        }
    }
}
