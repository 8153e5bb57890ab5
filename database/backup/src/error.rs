//! Why a backup cannot be written or read.

use quorate_volume::volume::VolumeError;
use quorate_wire::config::VolumeId;

use crate::format::VERSION;

/// The result of an operation on a backup.
pub type Result<T> = std::result::Result<T, BackupError>;

/// An error of a backup. No message contains a credential or a key.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum BackupError {
    /// A setting, or a file that it names, is unusable.
    #[error("{0}")]
    Settings(String),
    /// The storage does not respond, or fails. A later attempt may succeed.
    #[error("cannot access {location}: {cause}")]
    Unavailable {
        /// The repository.
        location: String,
        /// What failed.
        cause: String,
    },
    /// The storage refuses the credentials.
    #[error(
        "access to {location} is denied ({cause}). Hint: check the credentials, and their \
         permissions on the bucket"
    )]
    Denied {
        /// The repository.
        location: String,
        /// The server's error code.
        cause: String,
    },
    /// A directory repository would fill its disk.
    #[error("cannot write to {0}: its disk is nearly full")]
    DiskFull(String),
    /// The location has no repository.
    #[error("there is no backup in {0}. Hint: check the URL or the path")]
    NoRepository(String),
    /// The repository is that of another volume.
    #[error(
        "{location} holds the backup of volume {found}, and not of this cluster's. Hint: if the \
         data is missing, mount its disk or restore the backup. Otherwise give each cluster a \
         prefix of its own"
    )]
    OtherVolume {
        /// The repository.
        location: String,
        /// Its volume.
        found: VolumeId,
    },
    /// The repository has writes that the volume never had.
    #[error(
        "{0} either has history that this volume lacks, as after a start on empty or copied disks, \
         or has missed over 100 starts and failovers. Hint: if this is the right database, back \
         up to a new prefix or directory. Otherwise mount the real disks, or restore the backup"
    )]
    Diverged(String),
    /// The format is newer than this build.
    #[error(
        "the backup has format version {0}, but this build supports version {VERSION}. Hint: use \
         the Quorate release that wrote it"
    )]
    Version(u32),
    /// The key is missing, wrong or superfluous.
    #[error("the backup in {location} {problem}")]
    Key {
        /// The repository.
        location: String,
        /// The mismatch.
        problem: &'static str,
    },
    /// An object does not exist.
    #[error("the backup is incomplete: {0} is missing")]
    Missing(String),
    /// An object has other contents than were written.
    #[error("the backup is damaged: object {object} {problem}")]
    Damaged {
        /// Its name in the repository.
        object: String,
        /// What is wrong with it.
        problem: &'static str,
    },
    /// The backup has no restore point for the target.
    #[error("{0}")]
    NoPoint(String),
    /// The volume cannot be read or written.
    #[error("cannot access the volume: {0}")]
    Volume(String),
    /// The process is stopping.
    #[error("the operation was interrupted")]
    Interrupted,
}

impl BackupError {
    /// Returns whether objects of the backup are lost.
    #[must_use]
    pub const fn is_loss(&self) -> bool {
        matches!(self, Self::Missing(_) | Self::Damaged { .. })
    }
}

impl From<VolumeError> for BackupError {
    fn from(error: VolumeError) -> Self {
        Self::Volume(error.to_string())
    }
}
