//! What the endpoints and the status must know about a running server.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A problem of a server that is open.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ServerNotice {
    /// Its data or its rules are out of date, so it must get no new client.
    Stale(String),
    /// It keeps getting clients.
    Warning(String),
}

impl fmt::Display for ServerNotice {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stale(cause) => write!(out, "new connections go elsewhere, because {cause}"),
            Self::Warning(warning) => out.write_str(warning),
        }
    }
}
