//! Changes the sizes of a running cluster's servers.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_postgres::instance::{InstanceStatus, SizeRange};
use quorate_spec::compute::{ComputeChanges, ComputeSettings, CountRange, Optional};
use quorate_spec::database_settings::DatabaseSettings;
use quorate_spec::fault::Fault;
use quorate_spec::locate::ClusterDir;
use quorate_spec::poll::poll_until;
use quorate_spec::{Result, bail, database, fault};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::readers;
use crate::switchover::Switchover;

/// How long a running primary may take to apply a size.
const APPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// The settings to change. At least one is required, and the others are kept.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
#[serde(deny_unknown_fields)]
pub struct ResizeRequest {
    /// The size of the primary: `2cpu,4GB`, a range such as `0.5cpu,1GB..4cpu,16GB`, or `auto`.
    #[schemars(with = "Option<String>")]
    pub size: Option<Optional<SizeRange>>,
    /// The size of all read replicas, or `auto` for that of the primary.
    #[schemars(with = "Option<String>")]
    pub replica_size: Option<Optional<SizeRange>>,
    /// The sizes of single replicas, by name.
    #[serde(default)]
    #[schemars(with = "BTreeMap<String, String>")]
    pub replica_sizes: BTreeMap<String, Optional<SizeRange>>,
    /// The number of replicas, as a range such as `1..4`, or `off`.
    #[schemars(with = "Option<String>")]
    pub replica_count: Option<Optional<CountRange>>,
    /// Leave `shared_buffers` of the primary as it is until its next start.
    #[serde(default)]
    pub no_restart: bool,
    /// How long a switchover waits for open transactions.
    #[serde(default = "crate::api::default_drain")]
    pub drain_seconds: u32,
}

impl ResizeRequest {
    /// Returns the changes. Fails if there are none.
    pub fn changes(&self) -> Result<ComputeChanges, Fault> {
        let Self { size, replica_size, replica_sizes, replica_count, .. } = self.clone();
        let changes = ComputeChanges { size, replica_size, replica_count, replica_sizes };
        let is_empty = changes == ComputeChanges::default();
        if is_empty { bail!(Invalid, "a size or a replica count is required") } else { Ok(changes) }
    }
}

/// The result of a resize.
#[derive(Debug, Deserialize, Serialize)]
pub struct Resized {
    /// The settings that apply now.
    pub compute: ComputeSettings,
    /// The switchover, if one was needed.
    pub switchover: Option<Switchover>,
    /// The primary, if it runs and has a size or needs a restart.
    pub primary: Option<InstanceStatus>,
}

/// Validates and saves the settings of a local cluster. The edits of its file that wait for a
/// restart are kept, unless `request` replaces them.
pub fn store(dir: &ClusterDir, request: &ResizeRequest, compute: &ComputeSettings) -> Result<()> {
    compute.check_locally().map_err(|text| fault!(Invalid, "{text}"))?;
    let saved = DatabaseSettings::load(&dir.directory)?;
    let compute = request.changes()?.apply_to(&saved.compute);
    Ok(DatabaseSettings { compute, ..saved }.save(&dir.directory)?)
}

/// Changes the settings with `store`, and waits for the primary to apply them. Calls `switch` if
/// it has to restart for that. Replicas replace their servers in the background.
pub fn run(
    dir: &ClusterDir,
    request: &ResizeRequest,
    store: &dyn Fn(&ComputeSettings) -> Result<()>,
    switch: &dyn Fn() -> Result<Switchover>,
) -> Result<Resized> {
    let (file, _) = database::running(dir)?;
    let mut sized = request.replica_sizes.iter().filter(|(_, size)| size.0.is_some());
    if let Some((name, _)) = sized.find(|(name, _)| !file.replicas.contains(name)) {
        return Err(readers::unknown(dir, name));
    }
    let compute = request.changes()?.apply_to(&dir.settings()?.compute);
    store(&compute).map_err(|error| error.context("cannot resize"))?;
    // A primary that is down or paused gets the size when it starts.
    let applied = || {
        let mut status = None;
        let is_applied = poll_until(APPLY_TIMEOUT, || {
            let primary = dir.reports().primary().map(|primary| primary.server.report);
            let running = primary.filter(|report| !report.is_paused());
            status = running.as_ref().and_then(|report| report.instance.clone());
            running.is_none() || status.as_ref().and_then(|it| it.size) == compute.size.0
        });
        let late = "the size is saved, but the primary has not applied it. Hint: see its log";
        if is_applied { Ok(status) } else { Err(late) }
    };
    let (mut primary, mut switchover) = (applied()?, None);
    let may_restart = request.size.is_some() && !request.no_restart && file.all_writers().len() > 1;
    if may_restart && primary.as_ref().is_some_and(|it| it.needs_restart) {
        switchover = Some(switch().map_err(|error| {
            let step = "the size is saved, but the switchover for its shared_buffers failed";
            error.context(step)
        })?);
        primary = applied()?;
    }
    Ok(Resized { compute, switchover, primary })
}
