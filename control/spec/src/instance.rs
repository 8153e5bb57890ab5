//! What an instance runs with. Its supervisor sends that as one value, and again after each change.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use quorate_backup::HISTORY_SOCKET;
use quorate_backup::settings::{ArchivePolicy, BackupSettings, Location, RETENTION};
use quorate_plane::machine::DatabaseId;
use quorate_volume::cluster_file::ClusterFile;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};

use crate::Result;
use crate::archive::{BACKTRACK_WINDOW, HISTORY};
use crate::database_settings::DatabaseSettings;
use crate::fault::Fault;

/// The configuration of an instance.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct InstanceSpec {
    /// The database that it serves.
    pub database: DatabaseId,
    /// The settings in effect. An edit of their file, which nothing has validated, does not reach a
    /// supervised instance, and so cannot take effect in a failover.
    #[serde(serialize_with = "to_toml", deserialize_with = "from_toml")]
    pub settings: DatabaseSettings,
    /// Why these are only the defaults. A mistake in the file must not prevent a failover.
    pub problem: Option<Fault>,
    /// Where the backtrack history is, unless the writer belongs to no cluster.
    pub history: Option<PathBuf>,
    /// Whether the cluster has other machines, so that a primary cannot see its successor.
    pub has_other_machines: bool,
    /// The address at which a local cluster's endpoints also accept remote clients.
    pub listen: Option<IpAddr>,
    /// Whether it takes new read-only sessions, unless it is the active writer.
    pub serves_reads: bool,
    /// How many restarts of all replicas have been ordered.
    pub replica_restarts: u64,
    /// Whether the primary is about to restart, so that a new replica takes its pending settings.
    pub expects_restart: bool,
}

/// The settings travel as users write them, so they have one syntax.
fn to_toml<S: Serializer>(settings: &DatabaseSettings, out: S) -> Result<S::Ok, S::Error> {
    out.serialize_str(&toml::to_string(settings).map_err(ser::Error::custom)?)
}

fn from_toml<'de, D: Deserializer<'de>>(text: D) -> Result<DatabaseSettings, D::Error> {
    toml::from_str(&String::deserialize(text)?).map_err(de::Error::custom)
}

impl InstanceSpec {
    /// Returns that of the cluster of `file`, if there is one, at the absolute path `directory`.
    #[must_use]
    pub fn new(settings: DatabaseSettings, directory: &Path, file: Option<&ClusterFile>) -> Self {
        // Of several machines, one keeps the history, and the supervisors lead to it.
        let history = file.map(|file| match file.machines {
            Some(_) => file.mounts().join(HISTORY_SOCKET),
            None => directory.join(HISTORY),
        });
        let has_other_machines = file.is_some_and(|file| file.machines.is_some());
        Self {
            database: DatabaseId::MAIN,
            settings,
            problem: None,
            history,
            has_other_machines,
            listen: None,
            serves_reads: true,
            replica_restarts: 0,
            expects_restart: false,
        }
    }

    /// Reads it from `directory`, for a writer or a command without a supervisor.
    pub fn load(directory: &Path) -> Result<Self> {
        let file = ClusterFile::load(directory)?;
        let real = directory.canonicalize().or_else(|_| std::path::absolute(directory))?;
        Ok(match DatabaseSettings::load(&real) {
            Ok(settings) => Self::new(settings, &real, file.as_ref()),
            Err(error) => {
                let defaults = Self::new(DatabaseSettings::default(), &real, file.as_ref());
                Self { problem: Some(error.into()), ..defaults }
            }
        })
    }

    /// Returns the settings, unless their file is invalid.
    pub fn checked_settings(&self) -> Result<&DatabaseSettings> {
        self.problem.clone().map_or(Ok(&self.settings), Err)
    }

    /// Returns what is archived: a backup if there is one, and otherwise the backtrack history.
    pub fn archive_policy(&self) -> Result<Option<ArchivePolicy>> {
        let saved = self.checked_settings()?;
        if let Some(settings) = saved.backup.clone() {
            let retention = settings.retention.unwrap_or(RETENTION);
            return Ok(Some(ArchivePolicy { settings, retention, budget: None }));
        }
        let retention = saved.backtrack_window.unwrap_or(BACKTRACK_WINDOW);
        let history = self.history.clone().filter(|_| retention.0 > 0);
        Ok(history.map(|path| ArchivePolicy {
            settings: BackupSettings::new(Location::Directory(path)),
            retention,
            budget: Some(saved.backtrack_budget.unwrap_or_default()),
        }))
    }
}
