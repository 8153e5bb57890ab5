//! The settings whose defaults differ between two versions of PostgreSQL.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::overrides;

/// The built-in default of each setting.
#[derive(Debug, Deserialize)]
pub(super) struct Defaults(BTreeMap<String, String>);

impl Defaults {
    /// Leaves out what describes the build, and not its behavior.
    pub(super) const QUERY: &str = "select json_object_agg(lower(name), boot_val) from pg_settings \
        where context <> 'internal' and boot_val is not null and name <> 'krb_server_keyfile'";

    /// Returns the note on the settings that change with the `new` version, unless one `is_set`.
    pub(super) fn changes(&self, new: &Self, is_set: impl Fn(&str) -> bool) -> Option<String> {
        let changes = self.0.iter().filter_map(|(name, before)| {
            let after = new.0.get(name).filter(|after| *after != before)?;
            let applies = !is_set(name) && overrides::names().all(|forced| forced != name);
            applies.then(|| format!("{name} ('{before}' to '{after}')"))
        });
        let changes = Vec::from_iter(changes).join(", ");
        (!changes.is_empty()).then(|| {
            format!("defaults change with the version: {changes}. ALTER SYSTEM restores a value")
        })
    }
}
