//! The requests that start operations.

use quorate_cluster::restore::RestoreTarget;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::import::{CancelRequest, FinishRequest, StartRequest};
use crate::upgrade::UpgradeRequest;

/// The longest timeout of a repair: a week.
const REPAIR_SECONDS_MAX: u64 = 604_800;

/// What an operation does.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[serde(deny_unknown_fields, rename_all = "snake_case", tag = "kind")]
pub enum OperationRequest {
    /// Move the primary to the standby writer.
    Switchover {
        /// The machine that is to run the primary. The default is the current standby.
        to: Option<String>,
        /// How long to wait for open transactions.
        #[serde(default = "default_drain")]
        drain_seconds: u32,
    },
    /// Rewind the database in place.
    Backtrack(RestoreOptions),
    /// Find the point for a clone, and write a checkpoint if it is the current state.
    PrepareClone(RestoreOptions),
    /// Add a read replica, and wait until it accepts connections.
    AddReplica {
        /// The machine that is to run it. The default is one with few replicas.
        machine: Option<String>,
    },
    /// Remove a read replica.
    RemoveReplica {
        /// Its name.
        name: String,
    },
    /// Set a PostgreSQL setting at the next start, even if it prevents the server from starting.
    ResetSetting {
        /// The name of the setting.
        name: String,
        /// Its value. The default is PostgreSQL's.
        value: Option<String>,
    },
    /// Set the superuser's password to that in the cluster's password file.
    ApplyPassword {},
    /// Copy a running PostgreSQL server, and keep following it.
    StartImport(StartRequest),
    /// Wait for the source of the import to stop, and make the copy accept writes.
    FinishImport(FinishRequest),
    /// Discard the import, and restore the previous database.
    CancelImport(CancelRequest),
    /// Upgrade the database to a new major version of PostgreSQL.
    Upgrade(UpgradeRequest),
    /// Replace a storage node.
    Repair(RepairOptions),
    /// Pause or resume automatic repairs.
    PauseRepairs {
        /// Whether they are to be paused.
        paused: bool,
    },
    /// Verify the data on every node, and repair damaged records.
    Scrub {},
    /// Stop a local cluster, or PostgreSQL on all machines of another one.
    Stop {},
    /// Start PostgreSQL again on a cluster of several machines, and wait for the primary.
    Start {},
}

/// A past state of the database. At most one field may be set.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema, Serialize)]
#[serde(deny_unknown_fields)]
pub struct RestoreOptions {
    /// A volume LSN, or a time with its zone.
    pub to: Option<String>,
    /// The age of the restore point.
    pub ago_seconds: Option<u32>,
}

/// What to repair.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct RepairOptions {
    /// The name or position of the node to replace. The default is the one that is down.
    pub member: Option<String>,
    /// Undo the replacement in progress instead.
    pub revert: bool,
    /// Discard these permanently lost nodes, when fewer than four are left.
    pub lost: Vec<String>,
    /// The timeout for the whole repair.
    #[schemars(range(min = 1, max = REPAIR_SECONDS_MAX))]
    pub timeout_seconds: u64,
}

/// The result of adding a read replica.
#[derive(Debug, Deserialize, Serialize)]
pub struct AddedReplica {
    /// Its name.
    pub name: String,
    /// A read-only endpoint that leads to it.
    pub address: String,
}

const fn default_drain() -> u32 {
    10
}

impl Default for RepairOptions {
    fn default() -> Self {
        Self { member: None, revert: false, lost: Vec::new(), timeout_seconds: 3600 }
    }
}

impl From<Option<RestoreTarget>> for RestoreOptions {
    fn from(target: Option<RestoreTarget>) -> Self {
        let (to, ago_seconds) = match target {
            None => (None, None),
            Some(RestoreTarget::Ago(seconds)) => (None, Some(seconds)),
            Some(RestoreTarget::Lsn(lsn)) => (Some(lsn.to_string()), None),
            Some(RestoreTarget::Time(time)) => (Some(time.to_string()), None),
        };
        Self { to, ago_seconds }
    }
}

impl RestoreOptions {
    pub(super) fn target(&self) -> Result<Option<RestoreTarget>, String> {
        match (&self.to, self.ago_seconds) {
            (Some(_), Some(_)) => Err("`to` and `ago_seconds` exclude each other".into()),
            (Some(text), None) => text.parse().map(Some).map_err(|error| format!("`to`: {error}")),
            (None, seconds) => Ok(seconds.map(RestoreTarget::Ago)),
        }
    }

    pub(super) fn required(&self) -> Result<RestoreTarget, String> {
        self.target()?.ok_or_else(|| "`to` or `ago_seconds` is required".into())
    }
}

impl OperationRequest {
    /// Parses and validates the body of a request.
    pub fn of(call: &quorate_api::route::Call) -> Result<Self, quorate_api::ApiError> {
        let request: Self = call.parse()?;
        let invalid = |it| quorate_api::ErrorCode::Invalid.error(format!("invalid request: {it}"));
        request.check().map_err(invalid).map(|()| request)
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the types constrain the other requests")]
    fn check(&self) -> Result<(), String> {
        match self {
            Self::Backtrack(options) => options.required().map(drop),
            Self::PrepareClone(options) => options.target().map(drop),
            Self::ResetSetting { name, value } => {
                crate::settings::parse_name(name)?;
                value.as_deref().map(crate::settings::parse_value).transpose().map(drop)
            }
            Self::Repair(it) if !(1..=REPAIR_SECONDS_MAX).contains(&it.timeout_seconds) => {
                Err(format!("`timeout_seconds` must be from 1 to {REPAIR_SECONDS_MAX}"))
            }
            Self::Repair(it) if !it.lost.is_empty() && (it.revert || it.member.is_some()) => {
                Err("`lost` excludes `member` and `revert`".into())
            }
            _ => Ok(()),
        }
    }
}
