//! Errors in starting and supervising a local cluster.

use std::io;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

use quorate_core::id::Position;
use quorate_runtime::env::is_full;
use quorate_runtime::tls::IssueError;
use quorate_volume::client::ClientError;
use quorate_volume::status::StatusError;
use quorate_wire::config::VolumeId;

use super::{Absent, CLUSTER_FILE, ConfigError, ConfigFileError};
use crate::locate::ClusterDir;

/// An error in starting or supervising a local cluster.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// The existing volume was created with a different protection group size.
    #[error(
        "cannot change the protection group size: the volume was created with {found} pages \
         per group. Hint: omit the size, or create a new volume in another directory"
    )]
    GroupPages {
        /// The volume's pages per group.
        found: u64,
    },
    /// The volume's configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A cluster with the same volume is running from another directory.
    #[error(
        "cannot start the cluster: a copy of it with the same volume {volume} is running from \
         another directory on this machine, and their nodes would join each other. Hint: run \
         `quorate down --dir COPY` first"
    )]
    Copy {
        /// The volume.
        volume: VolumeId,
    },
    /// A node's log is missing.
    #[error(
        "cannot start node {name}: its log is missing, and it must not rejoin under its old \
         identity. Hint: restore the log, or replace the node with `quorate repair`"
    )]
    DiskLost {
        /// The node.
        name: String,
    },
    /// The certificates are missing and cannot be issued.
    #[error(transparent)]
    Certificates(#[from] IssueError),
    /// A process exited unexpectedly.
    #[error("{name} exited unexpectedly ({status}). Last output: {words}")]
    Ended {
        /// Its name.
        name: String,
        /// Its exit status.
        status: ExitStatus,
        /// The end of its output.
        words: String,
    },
    /// Too few nodes started for a write quorum.
    #[error(
        "cannot start the cluster: {left} of {} nodes are available, and a write quorum needs \
         4:{}",
        super::NAMES.len(),
        listed(.absent)
    )]
    TooFew {
        /// The number of available nodes.
        left: usize,
        /// The nodes that did not start.
        absent: Vec<Absent>,
    },
    /// A configuration can't be read or written.
    #[error(transparent)]
    File(#[from] ConfigFileError),
    /// An operating system call failed.
    #[error("{doing}: {error}")]
    Io {
        /// The operation that failed.
        doing: &'static str,
        /// The cause.
        error: io::Error,
    },
    /// Another process already runs the cluster.
    #[error(
        "a cluster is already running in {}. Hint: use it, stop it with `{}`, or choose another \
         directory",
        .directory.display(),
        ClusterDir::new(.directory).command("down")
    )]
    Live {
        /// The cluster directory.
        directory: PathBuf,
    },
    /// The directory has node logs, but no file that identifies their volume.
    #[error(
        "{} contains node logs but no {CLUSTER_FILE}, which identifies their volume. Hint: \
         restore that file, or choose another directory",
        .directory.display()
    )]
    Lost {
        /// The cluster directory.
        directory: PathBuf,
    },
    /// No ports are free.
    #[error(
        "no free ports on 127.0.0.1 between 20000 and 32000. Hint: stop some of the \
             processes that use them"
    )]
    NoPorts,
    /// A node did not become ready in time.
    #[error("node {position} did not respond within {waited:?}: {error}")]
    NotReady {
        /// The node's position.
        position: Position,
        /// The time waited.
        waited: Duration,
        /// The error of the last attempt.
        error: StatusError,
    },
    /// Another repair is in progress.
    #[error(
        "another repair is in progress in {}, started by `quorate repair` or `quorate up`. \
         Hint: wait for it to finish, or stop it; an interrupted repair resumes on the next \
         run",
        .directory.display()
    )]
    OtherSteward {
        /// The cluster directory.
        directory: PathBuf,
    },
    /// The nodes did not catch up with each other in time.
    #[error("the nodes did not catch up within {waited:?}")]
    NotLevel {
        /// The time waited.
        waited: Duration,
    },
    /// The cluster's supervisor is not running or does not respond.
    #[error(
        "the supervisor of the cluster in {} is not running or does not respond. Hint: start \
         the cluster with `{}`",
        .directory.display(),
        ClusterDir::new(.directory).command("up")
    )]
    NotRunning {
        /// The cluster directory.
        directory: PathBuf,
    },
    /// The cluster's supervisor could not carry out a request.
    #[error("the cluster's supervisor reported an error: {words}")]
    Said {
        /// The supervisor's error message.
        words: String,
    },
    /// The writer did not open the volume in time.
    #[error("the writer did not respond within {waited:?}: {error}")]
    NoWriter {
        /// The time waited.
        waited: Duration,
        /// The error of the last attempt.
        error: ClientError,
    },
    /// There is no such node.
    #[error("the cluster has no node {position}")]
    Unknown {
        /// The requested position.
        position: Position,
    },
}

impl ClusterError {
    /// Returns whether the cause is a full disk or an exhausted quota.
    pub(super) fn is_full(&self) -> bool {
        let (Self::File(ConfigFileError::Write { error, .. }) | Self::Io { error, .. }) = self
        else {
            return false;
        };
        is_full(error.kind())
    }
}

/// Wraps an I/O error with the operation that failed.
pub fn doing(doing: &'static str) -> impl FnOnce(io::Error) -> ClusterError {
    move |error| ClusterError::Io { doing, error }
}

fn listed(absent: &[Absent]) -> String {
    absent.iter().map(|Absent { name, why }| format!("\n{name}: {why}")).collect()
}
