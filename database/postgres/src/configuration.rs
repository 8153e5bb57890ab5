//! PostgreSQL's configuration files: whether a server starts with them, and the last ones that
//! worked.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use self::files::Part;
use self::source::Served;
use crate::settings::{self, SettingReset};
use crate::sql::{Session, after};
use crate::{PostgresError, Programs, ServerView};

pub mod edit;
pub(crate) mod fallback;
pub(crate) mod files;
pub(crate) mod keeper;
pub(crate) mod kept;
pub(crate) mod lines;
pub mod pending;
pub(crate) mod references;
pub(crate) mod source;
pub(crate) mod trial;
pub mod vetting;

pub use self::trial::Trial;
pub use crate::overrides::is_decided;

/// How long a primary may take to send its files.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// The state of a primary's configuration files.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
pub struct ConfigurationReport {
    /// Why no server would start with them. It quotes a log.
    pub error: Option<String>,
    /// The settings that change with the next start.
    pub pending_restart: Vec<String>,
    /// Whether they have been replaced by kept ones.
    pub fallback: Option<Fallback>,
}

/// A start that has replaced configuration files by the last ones that worked.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct Fallback {
    /// The epoch of that start.
    pub epoch: u64,
    /// Why it could not use them. It quotes a log.
    pub cause: String,
    /// Where they are now, from the volume's root.
    pub rejected: Vec<String>,
    /// The settings that have their earlier lines again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub settings: Vec<String>,
}

impl fmt::Display for Fallback {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cause = &self.cause;
        write!(out, "PostgreSQL runs with its last working configuration, because: {cause}")?;
        if !self.settings.is_empty() {
            write!(out, "\n  the changes to these were undone: {}", self.settings.join(", "))?;
        }
        self.rejected.iter().try_for_each(|path| {
            write!(out, "\n  the changed file is now {}", path.trim_start_matches("data/"))
        })
    }
}

impl ConfigurationReport {
    /// Returns what needs attention, without quoting a log.
    #[must_use]
    pub const fn warning(&self) -> Option<&'static str> {
        match self {
            Self { error: Some(_), .. } => Some("PostgreSQL's configuration has an error"),
            Self { fallback: Some(_), .. } => Some(
                "a change to PostgreSQL's configuration was undone, because it could not start",
            ),
            Self { .. } => None,
        }
    }
}

/// Returns why no server would start with the files of `primary` after the `resets`, if so. The
/// primary must run on this machine.
///
/// # Errors
/// The files cannot be read, or the trial cannot run.
pub fn start_failure(
    primary: &ServerView,
    resets: &[SettingReset],
) -> Result<Option<String>, PostgresError> {
    let is_over = &after(READ_TIMEOUT);
    let source = Served { session: &Session::connect(&primary.address(), is_over)?, is_over };
    let mut parts = Part::gather_all(&source)?;
    settings::reset_in(parts.entry(Part::Settings).or_default(), resets);
    let programs = Programs::of_server(&primary.report)?;
    Trial::new(&parts, &source)?.failure(&programs, fallback::trial_parent(&primary.sockets))
}
