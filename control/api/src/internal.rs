//! The parts of the API that the released types cannot gain. The Rust items may change in any
//! release.

use quorate_plane::internal::operation::Phase;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::operation::Operation;

/// The route that takes a [`LogQuery`], by `POST`.
pub(crate) const LOGS_PATH: &str = "/v1/logs";

/// The route that upgrades a `POST` to a stream to the backtrack history.
pub(crate) const HISTORY_PATH: &str = "/v1/history";

/// The `id` of the call that stands for that route in a tunnel.
pub const HISTORY: &str = "history";

/// The most lines of one log in a response.
pub const LOG_LINES_MAX: u16 = 5000;

/// Selects logs of the responding machine.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[serde(deny_unknown_fields)]
pub struct LogQuery {
    /// A node, a writer, a replica or `supervisor`. The default is all.
    pub process: Option<String>,
    /// How many lines of each log to return.
    #[schemars(range(max = LOG_LINES_MAX))]
    pub lines: u16,
    /// Return PostgreSQL's logs instead of Quorate's.
    #[serde(default)]
    pub postgres: bool,
}

/// The end of a log.
#[derive(Debug, Deserialize, JsonSchema, Serialize)]
pub struct LogTail {
    /// The name of its process.
    pub process: String,
    /// Its last lines, oldest first.
    pub lines: Vec<String>,
}

/// What is known of an operation besides its state.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema, PartialEq, Serialize)]
pub struct Details {
    /// When it started, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_ms: Option<i64>,
    /// Its last recorded phase: `checking`, `fencing`, `applying` or `rewinding`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(with = "String")]
    pub phase: Phase,
    /// How often another supervisor has taken it over.
    #[serde(default, skip_serializing_if = "is_default")]
    pub takeovers: u32,
    /// The kind of its failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
    /// What to do about its failure. `error` ends with this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
}

/// The state of an operation.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[schemars(rename = "Operation")]
pub struct OperationReport {
    /// The released fields.
    #[serde(flatten)]
    pub operation: Operation,
    /// The others.
    #[serde(flatten)]
    pub details: Details,
    /// Whether it waits for another request of this client before a destructive action.
    #[serde(default, skip_serializing_if = "is_default")]
    pub awaits_client: bool,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
