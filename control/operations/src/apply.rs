//! The request and the result of `quorate apply`.

use std::collections::BTreeMap;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::api::default_drain;

/// The name of the rules among the files.
pub const RULES_FILE: &str = "pg_hba.conf";

/// The name of the user name maps.
pub const MAPS_FILE: &str = "pg_ident.conf";

/// Texts by their paths in a bundle.
pub type Files = BTreeMap<String, String>;

/// Returns the revision that a cluster has after a change to these `files`.
#[must_use]
pub fn revision(files: &Files) -> String {
    hex::encode(Sha256::digest(serde_json::to_vec(files).unwrap_or_default()))
}

/// A new configuration.
#[derive(Clone, Default, Deserialize, JsonSchema, Serialize)]
#[serde(deny_unknown_fields)]
pub struct ApplyRequest {
    /// The text of each file: `quorate.toml`, or `database.toml` for a local cluster,
    /// `pg_hba.conf`, `pg_ident.conf`, `postgres.password`, `status.token` and those of
    /// `certificates/`. A file that is left out stays as it is.
    #[serde(default)]
    pub files: Files,
    /// The `revision` of each earlier result that the files include. If the cluster has another,
    /// they may undo that change, and are refused. The default is no such check.
    pub revisions: Option<Vec<String>>,
    /// Only check the files, and list the changes.
    #[serde(default)]
    pub dry_run: bool,
    /// How long a switchover waits for open transactions.
    #[serde(default = "default_drain")]
    pub drain_seconds: u32,
}

impl fmt::Debug for ApplyRequest {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The files hold keys and passwords.
        out.debug_struct("ApplyRequest").field("files", &self.files.keys()).finish_non_exhaustive()
    }
}

/// What it takes for a change to apply.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// No process restarts.
    Reload,
    /// The replicas restart, and the primary is switched over.
    RestartPostgres,
    /// The machines restart, one at a time.
    RestartMachines,
}

/// One difference between the running configuration and the new one.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Change {
    /// A key, a setting, a file or a program.
    pub name: String,
    /// The old value, or a line that is removed. A secret has neither value.
    pub from: Option<String>,
    /// The new value, or a line that is added.
    pub to: Option<String>,
    /// What it takes.
    pub action: Action,
}

/// What was changed, or would be.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct ApplyReport {
    /// The changes.
    pub changes: Vec<Change>,
    /// What was left as it is, and why.
    pub notes: Vec<String>,
    /// The machines that have restarted.
    pub restarted: Vec<String>,
    /// The time without a primary, if it was switched over.
    pub downtime_seconds: Option<f64>,
    /// Identifies the last change of the files, unless those of the request lack it.
    pub revision: Option<String>,
}

impl fmt::Display for Change {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = &self.name;
        match (&self.from, &self.to) {
            (Some(from), Some(to)) => write!(out, "~ {name}: {from} -> {to}"),
            (Some(from), None) => write!(out, "- {name}: {from}"),
            (None, Some(to)) => write!(out, "+ {name}: {to}"),
            (None, None) => write!(out, "~ {name}"),
        }?;
        out.write_str(match self.action {
            Action::Reload => "",
            Action::RestartPostgres => " (restarts PostgreSQL)",
            Action::RestartMachines => " (restarts the machines)",
        })
    }
}
