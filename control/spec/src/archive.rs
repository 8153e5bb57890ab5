//! Which repository a cluster archives to, and which one a new cluster is restored from.

use std::path::{Path, PathBuf};

use quorate_backup::markers::SnapshotName;
use quorate_backup::settings::{ArchivePolicy, BackupSettings};
use quorate_backup::units::Period;
use quorate_runtime::config_file;
use serde::{Deserialize, Serialize};

use crate::locate::ClusterDir;
use crate::restore::RestoreTarget;
use crate::{Result, fault};

/// The default backtrack window.
pub const BACKTRACK_WINDOW: Period = Period::days(1);

/// The subdirectory that holds a backtrack history.
pub const HISTORY: &str = "history";

/// The file in a cluster directory that says what a new volume is restored from.
pub const RESTORE_FILE: &str = "restore.toml";

/// Returns what the cluster in `dir` archives, if anything.
pub fn policy(dir: &ClusterDir) -> Result<Option<ArchivePolicy>> {
    dir.spec()?.archive_policy()
}

/// [`policy`], or an error if the cluster archives nothing.
pub fn require_policy(dir: &ClusterDir) -> Result<ArchivePolicy> {
    policy(dir)?.ok_or_else(|| {
        let shown = dir.directory.display();
        fault!(Refused, "there is no cluster with a backup or a backtrack history in {shown}";
            "start it with `--backup`, or add `[backup]` to its quorate.toml")
    })
}

/// What a new volume is restored from.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct RestoreSource {
    /// A time, an LSN or a WAL position. The default is the newest restore point.
    pub to: Option<String>,
    /// A named snapshot, instead.
    pub snapshot: Option<SnapshotName>,
    /// The repository.
    pub from: BackupSettings,
}

impl RestoreSource {
    /// Returns the target, or `None` for the newest restore point.
    pub fn target(&self) -> std::result::Result<Option<RestoreTarget>, String> {
        match (&self.to, &self.snapshot) {
            (Some(_), Some(_)) => Err("`to` and `snapshot` exclude each other".into()),
            (Some(text), None) => text.parse().map(Some).map_err(|error| format!("`to`: {error}")),
            (None, name) => Ok(name.clone().map(RestoreTarget::Snapshot)),
        }
    }

    /// Reads the source of the cluster in `directory`, if it has one.
    pub fn load(directory: &Path) -> Result<Option<Self>> {
        let mut source: Option<Self> = config_file::read_generated(&Self::path(directory))?;
        source.iter_mut().for_each(|source| source.from.anchor(directory));
        Ok(source)
    }

    /// Makes this the source of the cluster in `directory`.
    pub fn save(&self, directory: &Path) -> Result<()> {
        let comment = "The backup that this cluster reads until it has copied all pages.";
        Ok(config_file::write(&Self::path(directory), comment, self)?)
    }

    fn path(directory: &Path) -> PathBuf {
        directory.join(RESTORE_FILE)
    }
}
