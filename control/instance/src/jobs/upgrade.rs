//! The request and the outcome of a major upgrade.

use std::path::PathBuf;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Upgrades the database, or checks whether it can be upgraded.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct UpgradeRequest {
    /// The new major version. The default is that of `bin`, or else the newest installed.
    pub to: Option<u32>,
    /// The absolute directory of the new version's programs, which must be the same on every
    /// machine. It is needed only if they are not in a place where Quorate looks.
    pub bin: Option<PathBuf>,
    /// Only check, while the database keeps running.
    pub check: bool,
}

/// A completed upgrade or check.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
pub struct UpgradeOutcome {
    /// The major version before.
    pub from: u32,
    /// The requested version. It equals `from` if there was nothing to do.
    pub to: u32,
    /// Whether the version has changed.
    pub upgraded: bool,
    /// How long no server accepted connections, if that is known.
    pub downtime_ms: Option<u64>,
    /// What is left to do after the upgrade.
    pub notes: Vec<String>,
}
