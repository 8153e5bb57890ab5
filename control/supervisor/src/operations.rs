//! Starts a cluster's operations, and takes over those whose supervisor is lost.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_api::ApiError;
use quorate_api::operation::{Journal, OperationReport, Record, State, Task};
use quorate_api::route::Call;
use quorate_operations::api::{OperationRequest, fail, to_json};
use quorate_operations::crash_point;
use quorate_plane::machine::OperationState;
use quorate_spec::{Result, logs};
use serde_json::Value;

use crate::context::Context;
use crate::repairs::REPAIR;

mod execution;
mod phases;
mod resumption;

pub(crate) use phases::confirm;

/// Runs operations on this machine.
#[derive(Clone, Debug)]
pub(crate) struct Operator {
    pub(crate) context: Arc<Context>,
}

impl Operator {
    /// Returns whether `request` must work while the metadata has no quorum.
    pub(crate) fn is_recovery(&self, request: &OperationRequest) -> bool {
        matches!(request, OperationRequest::Repair(options) if !options.lost.is_empty())
            && !self.context.is_alone()
    }

    /// Starts the operation of `call`, unless the journal has it.
    pub(crate) fn start(&self, call: &Call, request: OperationRequest) -> Result<(), ApiError> {
        let journal: Arc<dyn Journal> = match self.is_recovery(&request) {
            true => Arc::new(Mutex::new(Vec::new())),
            false => self.context.clone(),
        };
        let own = self.clone();
        let body = to_json(&request)?;
        let work = move |task: &Task| {
            run(task, || {
                crash_point("checking");
                if request.overrules_repairs() {
                    own.cancel_adopted_repairs();
                }
                phases::begin(&own.context.dir, &request, task)?;
                own.execute(request, task).inspect(|_| crash_point("done"))
            })
        };
        self.context.operations.start(journal, call, &body, work).map(drop)
    }

    /// Returns the recorded operations, oldest first.
    pub(crate) fn reports(&self) -> Vec<OperationReport> {
        let Context { operations, .. } = &*self.context;
        let records = self.context.records();
        let report = |record: &Record| operations.report(&record.operation.id, &records);
        records.iter().filter_map(report).collect()
    }

    /// Records the results that this supervisor has failed to.
    pub(crate) fn settle(&self) {
        let records = self.context.records();
        let running = records.iter().filter(|record| record.operation.state == State::Running);
        running.for_each(|record| self.context.operations.settle(&record.operation.id));
    }

    /// Finishes or rolls back an operation whose supervisor is lost.
    pub(crate) fn adopt(&self, orphan: &OperationState) -> Result<()> {
        let is_it = |it: &Record| it.operation.id == orphan.id && it.process == orphan.process;
        let Some(record) = self.context.records().into_iter().find(is_it) else { return Ok(()) };
        let own = self.clone();
        let work = move |task: &Task| run(task, || resumption::run(&own, task));
        Ok(self.context.operations.adopt(self.context.clone(), &record, work)?)
    }

    /// The healer cancels only the repairs that it has started itself.
    fn cancel_adopted_repairs(&self) {
        for record in self.context.records() {
            if record.operation.kind == REPAIR && record.is_adopted() {
                self.context.operations.cancel(&record.operation.id);
            }
        }
    }
}

fn run(task: &Task, work: impl FnOnce() -> Result<Value>) -> Result<Value, ApiError> {
    let result = work().map_err(|error| fail(task, &error));
    let (kind, ..) = task.recorded();
    let error = result.as_ref().err().map(|error| format!(" error={:?}", error.error));
    let id = task.id();
    logs::record(&format!("operation finished id={id} kind={kind}{}", error.unwrap_or_default()));
    result
}
