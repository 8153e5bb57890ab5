//! Items that only Quorate's own crates share. They may change in any release.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use quorate_runtime::internal::state_file;
use serde::{Deserialize, Serialize};

use crate::BackupError;
pub use crate::bucket::remote::machines::{HistoryMachines, HistoryView};
pub use crate::bucket::remote::server::HistoryServer;
pub use crate::bucket::remote::service::{HistoryReport, HistoryService};
pub use crate::bucket::remote::{SOCKET as HISTORY_SOCKET, with_short_path};
use crate::bugs::SOUND;
pub use crate::outline::Outline;
pub use crate::repository::KnownRepository;
use crate::rewind::{self, Advance, Rewriter};
use crate::status::{ArchiveStatus, STATUS_FILE};

/// What an archiver publishes in the same file as its [`ArchiveStatus`].
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub struct Assurance {
    /// When the archive was last read back, in Unix milliseconds.
    pub verified: Option<i64>,
    /// What needs attention, although the newest state is restorable.
    pub warnings: Vec<String>,
}

impl Assurance {
    /// Reads what the writer with the socket directory `sockets` has published.
    #[must_use]
    pub fn load(sockets: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(sockets.with_file_name(STATUS_FILE)).ok()?).ok()
    }

    /// Atomically publishes this and `status`.
    pub fn publish(&self, status: &ArchiveStatus, sockets: &Path) -> io::Result<()> {
        #[derive(Serialize)]
        struct Both<'a> {
            #[serde(flatten)]
            status: &'a ArchiveStatus,
            #[serde(flatten)]
            assurance: &'a Assurance,
        }
        let path = sockets.with_file_name(STATUS_FILE);
        state_file::publish(&path, serde_json::to_vec(&Both { status, assurance: self })?)
    }
}

/// Returns whether the nodes must keep all page versions of a volume with this `superblock`.
#[must_use]
pub fn keeps_versions(superblock: &[u8]) -> bool {
    rewind::keeps_versions(SOUND, superblock)
}

/// What a rewind adds to each storage node, which discards nothing meanwhile.
#[derive(Clone, Copy, Debug)]
pub struct RewindSize {
    /// The most records.
    pub records: u64,
    /// An estimate of the bytes on its disk.
    pub bytes: u64,
}

/// Reads the pages of a rewind once, and returns its size.
pub fn check_rewind(rewriter: &Rewriter, advance: Advance<'_>) -> crate::Result<RewindSize> {
    rewriter.measure(advance)
}

/// Returns whether a rewind is rolled back that has been `failing` without progress, last with
/// `error`.
#[must_use]
pub fn rolls_back(error: &BackupError, failing: Duration) -> bool {
    rewind::rolls_back(SOUND, error, failing)
}
