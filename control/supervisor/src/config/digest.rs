//! Compares the settings that must not change when the primary moves.

use std::collections::{BTreeMap, BTreeSet};

use quorate_backup::settings::{Location, RETENTION};
use quorate_spec::archive::BACKTRACK_WINDOW;
use quorate_spec::database_settings::DatabaseSettings;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// Settings by key, without secrets and without the paths of one machine.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub(crate) struct SettingsDigest(pub(crate) BTreeMap<String, Value>);

impl SettingsDigest {
    pub(crate) fn new(settings: &DatabaseSettings, backtrack_window_lsns: u64) -> Self {
        let set = |ranges: &[_]| BTreeSet::from_iter(ranges.iter().map(ToString::to_string));
        let backup = settings.backup.as_ref().map(|backup| {
            let bucket = (!matches!(backup.url, Location::Directory(_))).then_some(&backup.url);
            let retention = backup.retention.unwrap_or(RETENTION);
            (bucket, &backup.endpoint, &backup.region, retention, backup.key_file.is_some())
        });
        let values = [
            ("memory", json!(settings.memory.map(|size| size.to_string()))),
            ("direct", json!(settings.direct)),
            ("allow", json!(set(&settings.allow))),
            ("deny", json!(set(&settings.deny))),
            ("backtrack_window", json!(settings.backtrack_window.unwrap_or(BACKTRACK_WINDOW))),
            ("backtrack_window_lsns", json!(backtrack_window_lsns)),
            ("backtrack_budget", json!(settings.backtrack_budget.unwrap_or_default())),
            ("pause_after", json!(settings.pause_after)),
            ("standby_reads", json!(settings.standby_reads)),
            ("compute", json!(settings.compute)),
            ("backup", json!(backup)),
        ];
        Self(values.map(|(key, value)| (key.into(), value)).into())
    }

    /// Lists the keys that both have, with different values.
    pub(crate) fn differences(&self, other: &Self) -> Option<String> {
        let pairs = self.0.iter().filter_map(|(key, own)| Some((key, own, other.0.get(key)?)));
        let keys =
            pairs.filter(|(_, own, theirs)| own != theirs).map(|(key, ..)| format!("`{key}`"));
        keys.reduce(|list, key| format!("{list}, {key}"))
    }
}
