//! What a supervisor reports while it runs.

use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

use quorate_api::operation::Step;
use quorate_operations::manual_repair::RepairReport;
use quorate_spec::cluster::ClusterError;
use quorate_spec::cluster::process::last_words;
use quorate_spec::exit::ExitReason;

/// An event of the storage nodes and the writers. Read replicas have only log lines.
#[derive(Debug)]
pub enum SupervisorEvent {
    /// This process has completed its first start.
    Started(String),
    /// This process has completed a later one.
    Restarted(String),
    /// This process could not be started, or its start has stalled.
    Failed(String, ClusterError),
    /// A process has exited.
    Exited(ProcessExit),
    /// This node was stopped because its log disappeared while it was running.
    LogLost(String),
    /// Automatic repair replaces this node, or else adds the missing members of a group.
    Replacing(Option<String>),
    /// That repair has advanced.
    Repair(RepairProgress),
    /// These nodes have lost their disks, and the others do not form a write quorum.
    QuorumLost(Vec<String>),
    /// Automatic repair was paused (`true`) or resumed (`false`).
    Paused(bool),
    /// A replacement node with this name was added.
    Provided(String),
    /// These nodes were removed from the cluster.
    Retired(Vec<String>),
    /// The shutdown is unmounting this mount point.
    Unmounting(PathBuf),
    /// The shutdown is stopping the processes.
    Stopping,
}

/// The exit of a process.
#[derive(Debug)]
pub struct ProcessExit {
    /// Its name.
    pub name: String,
    /// Its exit status.
    pub status: ExitStatus,
    /// The reason that it reported.
    pub reason: Option<ExitReason>,
    /// The delay until it is restarted or replaced; `None` if it stays down.
    pub restart: Option<Duration>,
    /// The command-line arguments that restart it.
    pub again: String,
    /// Whether the supervisor had stopped it.
    pub(crate) is_expected: bool,
    pub(crate) log: PathBuf,
}

impl ProcessExit {
    /// Reads the end of its output. A restart replaces that.
    #[must_use]
    pub fn words(&self) -> String {
        last_words(&self.log)
    }
}

/// The progress of an automatic repair.
#[derive(Debug)]
pub enum RepairProgress {
    /// It has taken a step.
    Step(Step),
    /// It has finished in a group.
    Finished(RepairReport),
    /// It has failed, and is tried again.
    Failed(String),
}

impl SupervisorEvent {
    /// Logs the event, if it is a fault. An operation logs its own outcome.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others are routine")]
    pub(crate) fn log(self) {
        match self {
            Self::Exited(ProcessExit { name, status, is_expected: false, .. }) => {
                tracing::warn!(process = name, %status, "process exited");
            }
            Self::Failed(process, error) => {
                tracing::error!(process, %error, "cannot start a process");
            }
            Self::Replacing(node) => {
                tracing::warn!(node, "replacing a node that has failed or is misplaced");
            }
            Self::QuorumLost(lost) => {
                tracing::error!(?lost, "too many disks are lost for an automatic repair");
            }
            _ => {}
        }
    }
}

/// Receives the events, on any thread. It must not block.
pub(crate) struct Observer(pub(crate) Box<dyn Fn(SupervisorEvent) + Send + Sync>);

impl std::fmt::Debug for Observer {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("Observer")
    }
}
