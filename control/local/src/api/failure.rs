//! Carries the code of an error through the admin API.

use std::error::Error;
use std::sync::atomic::Ordering;

use quorate_admin::repair::ReplacementError;
use quorate_api::operation::Task;
use quorate_api::{ApiError, ErrorCode};
use quorate_cluster::fault::{Fault, FaultCode};
use quorate_volume::client::Client;
use serde_json::{Value, json};

/// Like [`Fault::of`], but also knows the errors of the API and of repairs.
#[must_use]
pub fn fault_of(error: &(dyn Error + 'static)) -> Fault {
    use ReplacementError::{Cluster, NoGroup, NoMember, NobodyDead, SeveralDead, TimedOut};

    let fault = Fault::of(error);
    let code = match (error.downcast_ref(), error.downcast_ref()) {
        (Some(ApiError { code, .. }), _) => code_named(json!(code)),
        (_, Some(Cluster(cause))) => Fault::of(cause).code,
        (_, Some(NoGroup | NoMember { .. })) => FaultCode::NotFound,
        (_, Some(NobodyDead | SeveralDead { .. })) => FaultCode::Refused,
        (_, Some(TimedOut(_))) => FaultCode::Timeout,
        _ if error.downcast_ref().is_some_and(Client::is_temporary) => FaultCode::Unavailable,
        _ => fault.code,
    };
    Fault { code, ..fault }
}

pub(super) fn code_named(name: Value) -> FaultCode {
    serde_json::from_value(name).unwrap_or_default()
}

/// Records the code and the hint of the `error` that ends `task`.
pub fn fail(task: &Task, error: &(dyn Error + 'static)) -> ApiError {
    let Fault { code, hint, .. } = fault_of(error);
    let is_cancelled = code == FaultCode::Failed && task.cancellation().load(Ordering::Relaxed);
    let code = if is_cancelled { FaultCode::Cancelled } else { code };
    task.explain(json!(code).as_str().map(Into::into), hint);
    ErrorCode::Failed.error(error)
}
