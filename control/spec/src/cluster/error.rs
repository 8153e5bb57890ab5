//! Errors in starting and supervising a local cluster.

use std::io;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

use quorate_runtime::config_file::ConfigFileError;
use quorate_runtime::tls::IssueError;
use quorate_volume::client::ClientError;
use quorate_volume::cluster_file::{CLUSTER_FILE, NAMES};
use quorate_wire::config::VolumeId;

use crate::fault::Fault;
use crate::locate::ClusterDir;

/// A node that did not start with its cluster.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Absent {
    /// Its name.
    pub name: String,
    /// The reason, as a message.
    pub why: String,
}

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
        NAMES.len(),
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
    /// The directory of an earlier release cannot be converted.
    #[error(transparent)]
    Migration(#[from] Fault),
    /// No ports are free.
    #[error(
        "no free ports on 127.0.0.1 between 20000 and 32000. Hint: stop some of the \
             processes that use them"
    )]
    NoPorts,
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
}

/// Wraps an I/O error with the operation that failed.
pub fn doing(doing: &'static str) -> impl FnOnce(io::Error) -> ClusterError {
    move |error| ClusterError::Io { doing, error }
}

fn listed(absent: &[Absent]) -> String {
    absent.iter().map(|Absent { name, why }| format!("\n{name}: {why}")).collect()
}
