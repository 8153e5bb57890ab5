//! The requests that start operations.

use quorate_backup::markers::SnapshotName;
use quorate_spec::regions::parse_name;
use quorate_spec::restore::{RestoreTarget, wal_position};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::apply::ApplyRequest;
use crate::backtrack::BacktrackRequest;
use crate::import::{CancelRequest, FinishRequest, StartRequest};
use crate::regions::{AddRegion, SetRegion};
use crate::resize::ResizeRequest;
use crate::upgrade::UpgradeRequest;

/// The longest timeout of a repair: a week.
const REPAIR_SECONDS_MAX: u64 = 604_800;

/// The longest name of a machine, node, replica or setting. Errors and results quote names, and the
/// journal keeps those.
const NAME_BYTES_MAX: usize = 128;

/// What an operation does.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[serde(deny_unknown_fields, rename_all = "snake_case", tag = "kind")]
pub enum OperationRequest {
    /// Check a configuration on every machine and roll it out, with newly installed programs.
    Apply(ApplyRequest),
    /// Move the primary to the standby writer.
    Switchover {
        /// The machine that is to run the primary, or the read replica whose place that is to take.
        /// The default is the current standby.
        to: Option<String>,
        /// How long to wait for open transactions.
        #[serde(default = "default_drain")]
        drain_seconds: u32,
    },
    /// Rewind the database in place.
    Backtrack(BacktrackOptions),
    /// Find the point for a clone, and write a checkpoint if it is the current state.
    PrepareClone(RestoreOptions),
    /// Give the current state a name, which keeps it in the backup until the name is deleted.
    CreateSnapshot {
        /// Up to 63 letters, digits, `.`, `_` and `-`.
        #[schemars(with = "String")]
        name: SnapshotName,
    },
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
    /// Change the sizes of the servers, or the number of replicas between which they scale.
    Resize(ResizeRequest),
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
    /// Describe this cluster for `join_regions` and `add_region`. Nothing changes.
    DescribeRegion {
        /// Its name as a region, unless it has one.
        name: String,
        /// The port at which it is to accept other regions.
        port: Option<u16>,
    },
    /// In a new secondary region: trust the primary region.
    JoinRegions(AddRegion),
    /// In the primary region: replicate to a region that has joined.
    AddRegion(AddRegion),
    /// In the primary region: change a region's bound on loss, or its addresses.
    SetRegion(SetRegion),
    /// Remove a secondary region, in the primary region or in itself.
    RemoveRegion {
        /// Its name.
        name: String,
    },
    /// In the primary region: make another one the primary, without losing a commit.
    RegionSwitchover {
        /// Its name.
        to: String,
        /// How long to wait for open transactions.
        #[serde(default = "default_drain")]
        drain_seconds: u32,
    },
    /// Make this region the primary: by a switchover if the current one answers, and otherwise
    /// with the commits that it has.
    RegionFailover {
        /// Do not ask the current primary to hand over, and give up its later commits.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        allow_data_loss: bool,
    },
    /// Replace a storage node.
    Repair(RepairOptions),
    /// Pause or resume automatic repairs.
    PauseRepairs {
        /// Whether they are to be paused.
        paused: bool,
    },
    /// Verify the data on every node, and repair damaged records.
    Scrub {},
    /// Create the database of a new cluster of several machines, or restore the one that its
    /// configuration names, and wait for the primary. An existing database is left as it is.
    Init {},
    /// Stop a local cluster, or PostgreSQL on all machines of another one.
    Stop {},
    /// Start PostgreSQL again on a cluster of several machines, and wait for the primary.
    Start {},
}

/// A past state of the database. At most one field may be set.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema, Serialize)]
#[serde(deny_unknown_fields)]
pub struct RestoreOptions {
    /// A volume LSN, a WAL position, or a time with its zone.
    pub to: Option<String>,
    /// The age of the restore point.
    pub ago_seconds: Option<u32>,
    /// A named snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub snapshot: Option<SnapshotName>,
}

/// The target of a backtrack. Exactly one of the first three fields must be set.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema, Serialize)]
#[serde(deny_unknown_fields)]
pub struct BacktrackOptions {
    /// A volume LSN, a WAL position, or a time with its zone.
    pub to: Option<String>,
    /// The age of the restore point.
    pub ago_seconds: Option<u32>,
    /// A named snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub snapshot: Option<SnapshotName>,
    /// Do not archive the current state first, so that the backtrack cannot be undone.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_undo: bool,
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
    /// How long the repair may make no progress.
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

pub(crate) const fn default_drain() -> u32 {
    10
}

impl Default for RepairOptions {
    fn default() -> Self {
        Self { member: None, revert: false, lost: Vec::new(), timeout_seconds: 3600 }
    }
}

impl From<Option<RestoreTarget>> for RestoreOptions {
    fn from(target: Option<RestoreTarget>) -> Self {
        let to = |text| Self { to: Some(text), ..Self::default() };
        match target {
            None => Self::default(),
            Some(RestoreTarget::Ago(seconds)) => {
                Self { ago_seconds: Some(seconds), ..Self::default() }
            }
            Some(RestoreTarget::Lsn(lsn)) => to(lsn.to_string()),
            Some(RestoreTarget::Time(time)) => to(time.to_string()),
            Some(RestoreTarget::Wal(position)) => to(wal_position(position)),
            Some(RestoreTarget::Snapshot(name)) => Self { snapshot: Some(name), ..Self::default() },
        }
    }
}

impl RestoreOptions {
    /// Returns the point that it names, if any.
    pub fn target(&self) -> Result<Option<RestoreTarget>, String> {
        match (&self.to, self.ago_seconds, &self.snapshot) {
            (Some(text), None, None) => {
                text.parse().map(Some).map_err(|error| format!("`to`: {error}"))
            }
            (None, seconds, None) => Ok(seconds.map(RestoreTarget::Ago)),
            (None, None, Some(name)) => Ok(Some(RestoreTarget::Snapshot(name.clone()))),
            _ => Err("`to`, `ago_seconds` and `snapshot` exclude each other".into()),
        }
    }
}

impl BacktrackOptions {
    /// Returns the options for a backtrack to `target`.
    #[must_use]
    pub fn new(target: Option<RestoreTarget>, no_undo: bool) -> Self {
        let RestoreOptions { to, ago_seconds, snapshot } = target.into();
        Self { to, ago_seconds, snapshot, no_undo }
    }

    /// Returns the request, if the options are valid.
    pub fn request(&self) -> Result<BacktrackRequest, String> {
        let Self { to, ago_seconds, snapshot, no_undo } = self.clone();
        let target = RestoreOptions { to, ago_seconds, snapshot }.target()?;
        let target = target.ok_or("`to`, `ago_seconds` or `snapshot` is required")?;
        Ok(BacktrackRequest { target, no_undo })
    }
}

impl OperationRequest {
    /// Parses and validates the body of a request.
    pub fn of(call: &quorate_api::route::Call) -> Result<Self, quorate_api::ApiError> {
        let request: Self = call.parse()?;
        let invalid = |it| quorate_api::ErrorCode::Invalid.error(format!("invalid request: {it}"));
        request.check().map_err(invalid).map(|()| request)
    }

    /// Returns whether it takes effect only while its client attends.
    pub const fn is_attended(&self) -> bool {
        matches!(
            self,
            Self::AddRegion(_)
                | Self::Backtrack(_)
                | Self::CancelImport(_)
                | Self::FinishImport(_)
                | Self::Init {}
                | Self::JoinRegions(_)
                | Self::RegionFailover { .. }
                | Self::RemoveRegion { .. }
                | Self::Stop {}
                | Self::Upgrade(UpgradeRequest { check: false, .. })
        ) || matches!(self, Self::Repair(options) if !options.lost.is_empty())
    }

    /// Returns whether it has no meaning on a volume without PostgreSQL.
    pub(super) const fn needs_database(&self) -> bool {
        !matches!(
            self,
            Self::PauseRepairs { .. } | Self::Repair(_) | Self::Scrub {} | Self::Stop {}
        )
    }

    /// Returns whether a running repair that has no client must make way for it.
    pub const fn overrules_repairs(&self) -> bool {
        matches!(self, Self::PauseRepairs { paused: true })
            || matches!(self, Self::Repair(options) if options.revert || !options.lost.is_empty())
    }

    /// Returns whether it reads or changes the database, which a secondary region cannot do.
    pub const fn needs_primary_region(&self) -> bool {
        matches!(
            self,
            Self::Switchover { .. }
                | Self::Backtrack(_)
                | Self::PrepareClone(_)
                | Self::CreateSnapshot { .. }
                | Self::ResetSetting { .. }
                | Self::ApplyPassword {}
                | Self::StartImport(_)
                | Self::FinishImport(_)
                | Self::CancelImport(_)
                | Self::Upgrade(_)
        )
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the other names have rules of their own")]
    fn names(&self) -> Vec<&String> {
        match self {
            Self::Switchover { to: name, .. } | Self::AddReplica { machine: name } => {
                name.iter().collect()
            }
            Self::RemoveReplica { name } | Self::ResetSetting { name, .. } => vec![name],
            Self::Resize(request) => request.replica_sizes.keys().collect(),
            Self::Repair(options) => options.member.iter().chain(&options.lost).collect(),
            _ => Vec::new(),
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the types constrain the other requests")]
    fn check(&self) -> Result<(), String> {
        if let Some(bytes) = self.names().into_iter().map(String::len).max()
            && bytes > NAME_BYTES_MAX
        {
            return Err(format!("a name has {bytes} bytes, and may have {NAME_BYTES_MAX}"));
        }
        match self {
            Self::Backtrack(options) => options.request().map(drop),
            Self::PrepareClone(options) => options.target().map(drop),
            Self::Resize(request) => request.changes().map(drop).map_err(Into::into),
            Self::DescribeRegion { port: Some(0), .. } => Err("`port` must not be 0".into()),
            Self::DescribeRegion { name, .. }
            | Self::SetRegion(SetRegion { name, .. })
            | Self::RemoveRegion { name }
            | Self::RegionSwitchover { to: name, .. } => parse_name(name).map(drop),
            Self::JoinRegions(it) | Self::AddRegion(it) => {
                it.primary.check().and_then(|()| it.secondary.check())
            }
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_long_name_is_refused_without_being_quoted() -> serde_json::Result<()> {
        for bytes in [NAME_BYTES_MAX, NAME_BYTES_MAX + 1] {
            let name = "x".repeat(bytes);
            for body in [
                json!({"kind": "switchover", "to": name}),
                json!({"kind": "add_replica", "machine": name}),
                json!({"kind": "remove_replica", "name": name}),
                json!({"kind": "reset_setting", "name": name}),
                json!({"kind": "resize", "replica_sizes": {&name: "auto"}}),
                json!({"kind": "repair", "member": name}),
                json!({"kind": "repair", "lost": ["a1", name]}),
            ] {
                let refusal = OperationRequest::deserialize(&body)?.check().err();
                let expected = "a name has 129 bytes, and may have 128";
                assert_eq!(refusal.as_deref(), (bytes > NAME_BYTES_MAX).then_some(expected));
            }
        }
        Ok(())
    }
}
