//! What a machine's watches have found out about it. The other machines read that in its state.

use std::collections::BTreeMap;

use quorate_backup::HistoryReport;
use quorate_plane::disk_history::{DiskHistory, Mark};
use quorate_plane::register::Voter;
use serde::{Deserialize, Serialize};

use crate::config::digest::SettingsDigest;

/// The default is that of a healthy machine.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
pub(crate) struct Condition {
    /// What it lacks to run the database correctly.
    pub(crate) incompatibility: Option<String>,
    /// Whether that includes a version of a collation.
    pub(crate) sorts_differently: bool,
    /// The histories of its disks.
    pub(crate) histories: BTreeMap<Voter, DiskHistory>,
    /// What it remembers of the other machines' disks.
    pub(crate) witnessed: BTreeMap<Voter, Mark>,
    /// Why it does not use some of its node directories.
    pub(crate) disk_warnings: Vec<String>,
    /// Which of its certificates expires soon.
    pub(crate) expiry: Option<String>,
    /// Whether it has opened its copy of the backtrack history.
    pub(crate) can_copy_history: bool,
    /// The state of that history, if it is the keeper.
    pub(crate) history: Option<HistoryReport>,
    /// The free bytes of each of its nodes.
    pub(crate) free_space: Vec<u64>,
    /// What it has read from `quorate.toml`.
    pub(crate) settings: SettingsDigest,
}

impl Condition {
    /// Returns whether a node has under a mebibyte free. Its log may still take writes.
    pub(crate) fn is_disk_full(&self) -> bool {
        self.free_space.iter().any(|bytes| *bytes < 1 << 20)
    }
}
