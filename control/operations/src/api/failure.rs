//! Carries the code of an error through the admin API.

use std::sync::atomic::Ordering;

use quorate_api::operation::Task;
use quorate_api::{ApiError, ErrorCode};
use quorate_spec::fault::{Fault, FaultCode};
use serde_json::{Value, json};

pub(super) fn code_named(name: Value) -> FaultCode {
    serde_json::from_value(name).unwrap_or_default()
}

/// Records the code and the hint of the `error` that ends `task`.
pub fn fail(task: &Task, error: &Fault) -> ApiError {
    let Fault { code, hint, .. } = error.clone();
    let is_cancelled = code == FaultCode::Failed && task.cancellation().load(Ordering::Relaxed);
    let code = if is_cancelled { FaultCode::Cancelled } else { code };
    task.explain(json!(code).as_str().map(Into::into), hint);
    ErrorCode::Failed.error(error)
}
