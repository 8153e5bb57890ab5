//! An operation as the API reports it.

use quorate_plane::machine::DatabaseId;
use quorate_plane::operation::Phase;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Operation;

/// What is known of an operation besides its state.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema, PartialEq, Serialize)]
pub struct Details {
    /// Its database, unless that is `main`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(with = "String")]
    pub database: DatabaseId,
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
    /// Its state and progress.
    #[serde(flatten)]
    pub operation: Operation,
    /// What the journal has besides.
    #[serde(flatten)]
    pub details: Details,
    /// Whether it waits for another request of this client before a destructive action.
    #[serde(default, skip_serializing_if = "is_default")]
    pub awaits_client: bool,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
