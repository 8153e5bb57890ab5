//! The routes that only read a cluster's state. They need no supervisor.

use quorate_api::operation::Step;
use quorate_api::route::Route;
use quorate_api::{ErrorCode, openapi};
use quorate_spec::locate::{ClusterDir, Target};
use quorate_spec::{Result, fault};
use quorate_status::health::DatabaseHealth;
use quorate_status::monitor::Monitor;
use quorate_status::postgres_status::{PostgresStatus, ReplicaList};
use quorate_status::queries::Queries;
use quorate_status::{Overview, members};
use serde::Serialize;
use serde_json::{Value, json};

use super::OperationRequest;
use crate::manual_repair::{RepairEvent, RepairRequest};
use crate::repair::Progress;
use crate::{import, readers, regions};

/// Converts a result for a response.
pub fn to_json(value: impl Serialize) -> Result<Value> {
    Ok(serde_json::to_value(value)?)
}

/// Returns the progress report for an event of the repair that `request` asked for.
#[must_use]
pub fn repair_step(request: &RepairRequest, event: RepairEvent) -> Step {
    let (data, is_transient) = match event {
        RepairEvent::AutomaticRepairPaused => (Some(json!({"event": "paused"})), false),
        RepairEvent::Reopened | RepairEvent::AlreadyReopened => (None, false),
        RepairEvent::Progress(group, progress) => {
            let mut data = json!(progress);
            data.as_object_mut().map(|fields| fields.insert("group".into(), group.get().into()));
            (Some(data), matches!(progress, Progress::Hydrating { .. }))
        }
    };
    Step { number: 0, message: event.describe(request), is_transient, data }
}

/// Answers a route from the cluster in `dir`.
#[expect(clippy::wildcard_enum_match_arm, reason = "the supervisor has the other routes")]
pub fn query(dir: &ClusterDir, route: Route) -> Result<Value> {
    let target = Target::new(dir.clone(), None);
    match route {
        Route::Version => Ok(json!({"version": env!("CARGO_PKG_VERSION")})),
        Route::Description => Ok(openapi::document::<OperationRequest>()),
        Route::Status => {
            let mut status = Monitor::new(&target, &[])?.observe(&target.cluster()?);
            status.postgres.iter_mut().for_each(DatabaseHealth::reveal_start_errors);
            status.overview = Some(Overview::of(&status, Some(dir)));
            to_json(status)
        }
        Route::Members => to_json(members::list(&target)?),
        Route::Postgres => to_json(PostgresStatus::collect(dir)?),
        Route::Queries => to_json(Queries::collect(dir)?),
        Route::Import => to_json(import::status(dir, &import::StatusRequest {}, &|_| ())?),
        Route::Regions => to_json(regions::status(dir)?),
        Route::Replicas => {
            let list = ReplicaList::collect(&readers::configured(dir)?.0, dir);
            to_json(list.ok_or_else(|| fault!(Damaged, "cannot read the list of replicas"))?)
        }
        _ => Err(ErrorCode::NotFound.error("a local cluster has no other machines").into()),
    }
}
