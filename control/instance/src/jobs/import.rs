//! The request and the status of an import.

use std::fmt;

use quorate_core::lsn::Lsn;
use quorate_fs::overlay::Snapshot;
use quorate_postgres::import::is_in_progress_at;
use quorate_spec::fault::Fault;
use quorate_spec::{Result, fault};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Starts an import.
#[derive(Clone, Default, Deserialize, JsonSchema, Serialize)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ImportStartRequest")]
pub struct StartRequest {
    /// The source, as a libpq connection string or URI. Without a superuser, it is copied
    /// through logical replication.
    pub source: String,
    /// The role's password, unless `source` has one.
    #[serde(default)]
    pub password: Option<String>,
    /// Import although the contents of unlogged tables are lost.
    #[serde(default)]
    pub skip_unlogged: bool,
    /// Whether a logical import may compute materialized views again, instead of refusing them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub refresh_views: bool,
    /// Databases that a logical import leaves on the source.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skip_databases: Vec<String>,
}

impl fmt::Debug for StartRequest {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Both strings may hold the password.
        out.debug_struct("StartRequest").finish_non_exhaustive()
    }
}

/// How far an import is.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ImportPhase {
    /// There is no import.
    #[default]
    Idle,
    /// The source's files are being copied.
    Copying,
    /// The copy replays the source's WAL, and serves reads.
    Following,
    /// The copy is being promoted.
    Finishing,
    /// The copy is the database.
    Finished,
    /// The previous database is being restored.
    Cancelling,
}

/// What is known of the source while the copy follows it.
#[derive(Clone, Copy, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum SourceStatus {
    /// It sends its WAL.
    Streaming,
    /// It accepts connections, but sends no WAL.
    NotStreaming,
    /// It is shutting down or starting.
    Rejecting,
    /// It does not answer, and may be running.
    Unreachable,
    /// It is down, and its shutdown checkpoint has not been replayed.
    Down,
    /// Its last known record is a shutdown checkpoint, but it may have run since.
    Unconfirmed,
    /// It was shut down cleanly, and all of its WAL is replayed.
    Stopped,
}

/// The state of an import.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema, Serialize)]
pub struct ImportStatus {
    /// How far it is.
    pub phase: ImportPhase,
    /// The source, as `user@host:port`.
    pub source: Option<String>,
    /// The replication slot on the source.
    pub slot: Option<String>,
    /// How much is copied, while copying.
    pub copied_bytes: Option<u64>,
    /// The source's size, while copying.
    pub total_bytes: Option<u64>,
    /// What is known of the source, while following.
    pub source_status: Option<SourceStatus>,
    /// The WAL position up to which the copy has replayed, while following.
    pub replayed_lsn: Option<String>,
    /// The WAL that the copy has yet to replay, while following.
    pub lag_bytes: Option<u64>,
    /// The position of the last record, if it is a shutdown checkpoint.
    pub last_checkpoint: Option<String>,
    /// The database or table whose rows the cut-over of a logical import is comparing.
    #[serde(default)]
    pub comparing: Option<String>,
    /// Whether the next start of a physical import's source is as a standby, so it can be stopped.
    #[serde(default)]
    pub is_source_fenced: bool,
    /// Why the import makes no progress, or why the last one failed.
    pub problem: Option<String>,
    /// What does not carry over from the source, and what is left to do.
    pub notes: Vec<String>,
}

impl fmt::Display for ImportStatus {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let source = self.source.as_deref().unwrap_or_default();
        match self.phase {
            ImportPhase::Idle => write!(out, "no import is in progress"),
            ImportPhase::Copying => {
                let [copied, total] = [self.copied_bytes, self.total_bytes];
                let [copied, total] = [copied, total].map(|it| it.unwrap_or_default() / 1_000_000);
                write!(out, "copying {source}: {copied} of {total} MB")
            }
            ImportPhase::Following => write!(out, "following {source}: {}", self.following()),
            ImportPhase::Finishing => write!(out, "promoting the copy of {source}"),
            ImportPhase::Finished => write!(out, "imported {source}; the database accepts writes"),
            ImportPhase::Cancelling => write!(out, "cancelling the import of {source}"),
        }
    }
}

impl ImportStatus {
    fn following(&self) -> String {
        if let Some(table) = &self.comparing {
            return format!("comparing the rows of {table}");
        }
        let Some(status) = self.source_status else {
            let state = if self.problem.is_some() { "is stalled" } else { "is starting" };
            return format!("the copy {state}");
        };
        match status {
            SourceStatus::Streaming => format!("{} bytes behind", self.lag_bytes.unwrap_or(0)),
            SourceStatus::NotStreaming => "it is running, but sends no WAL. Hint: if this lasts, \
                see postgres.log in the active writer's directory"
                .into(),
            SourceStatus::Rejecting => "it is shutting down or starting".into(),
            SourceStatus::Unreachable => "it does not answer, and may still be running".into(),
            SourceStatus::Down => "it is down, and its shutdown checkpoint has not been replayed. \
                Hint: if this lasts, start it, and stop it with `pg_ctl stop -m fast` when the \
                cut-over asks for that"
                .into(),
            SourceStatus::Unconfirmed => format!(
                "it was shut down at {}, but may have run since. Hint: start it and finish again, \
                 or finish with the latest checkpoint location that pg_controldata prints for it",
                self.last_checkpoint.as_deref().unwrap_or_default()
            ),
            SourceStatus::Stopped => "it has stopped, and all of its WAL is replayed".into(),
        }
    }
}

/// The same for any `snapshot`, which is of the LSN `point`.
pub fn check_archived(snapshot: &impl Snapshot, point: Lsn) -> Result<()> {
    if is_in_progress_at(snapshot)? { Err(inside_import(point)) } else { Ok(()) }
}

/// Returns the refusal of a restore `point` at which an import was in progress.
#[must_use]
pub fn inside_import(point: Lsn) -> Fault {
    fault!(OutOfRange, "cannot use LSN {point}: an import was in progress at that point";
        "choose a point before its start or after its end")
}
