//! Which repository a cluster archives to, and which one a new cluster is restored from.

use std::path::{Path, PathBuf};

use quorate_backup::HISTORY_SOCKET;
use quorate_backup::markers::SnapshotName;
use quorate_backup::settings::{ArchivePolicy, BackupSettings, Location, RETENTION};
use quorate_backup::units::Period;
use quorate_runtime::config_file;
use quorate_volume::cluster_file::ClusterFile;
use serde::{Deserialize, Serialize};

use crate::database_settings::DatabaseSettings;
use crate::locate::ClusterDir;
use crate::restore::RestoreTarget;
use crate::{Result, fault};

/// The default backtrack window.
pub const BACKTRACK_WINDOW: Period = Period::days(1);

/// The subdirectory that holds a backtrack history.
pub const HISTORY: &str = "history";

/// The file in a cluster directory that says what a new volume is restored from.
pub const RESTORE_FILE: &str = "restore.toml";

/// Returns what the cluster in `directory` archives: a backup if it has one, and otherwise the
/// backtrack history. Of several machines, one keeps that, and the supervisors lead to it.
pub fn policy(directory: &Path) -> Result<Option<ArchivePolicy>> {
    let saved = DatabaseSettings::active(directory)?;
    if let Some(settings) = saved.backup {
        let retention = settings.retention.unwrap_or(RETENTION);
        return Ok(Some(ArchivePolicy { settings, retention, budget: None }));
    }
    let retention = saved.backtrack_window.unwrap_or(BACKTRACK_WINDOW);
    if !ClusterFile::path(directory).exists() || retention == Period(0) {
        return Ok(None);
    }
    let path = match ClusterDir::new(directory).is_machine().then(|| ClusterFile::load(directory)) {
        Some(file) => file?.map(|file| file.mounts()).unwrap_or_default().join(HISTORY_SOCKET),
        None => directory.canonicalize()?.join(HISTORY),
    };
    let settings = BackupSettings::new(Location::Directory(path));
    Ok(Some(ArchivePolicy {
        settings,
        retention,
        budget: saved.backtrack_budget.or(Some(Default::default())),
    }))
}

/// [`policy`], or an error if the cluster archives nothing.
pub fn require_policy(dir: &ClusterDir) -> Result<ArchivePolicy> {
    policy(&dir.directory)?.ok_or_else(|| {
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
