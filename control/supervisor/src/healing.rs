//! Carries out the queries and the repairs that the supervisor decides on. A repair is an ordinary
//! operation. Both wait for the writer, so they have a thread of their own.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use quorate_api::operation::{Journal, Operation, OperationReport, State};
use quorate_api::route::{Call, Route};
use quorate_api::server::Service;
use quorate_operations::api::{OperationRequest, RepairOptions};
use quorate_operations::repair::{is_short, left_behind};
use quorate_plane::healing::VolumeView;
use quorate_plane::machine::Input;
use quorate_policy::replacement::in_flight;
use quorate_runtime::env::real::random;
use quorate_spec::Result;
use quorate_spec::locate::ClusterDir;
use quorate_wire::wire::members::GroupMembers;

use crate::events::{RepairProgress, SupervisorEvent};
use crate::operations::Operator;
use crate::repairs::{AUTOMATIC, REPAIR};
use crate::supervisor::Message;

/// How often the progress of a repair is read.
const INTERVAL: Duration = Duration::from_millis(100);

const MEMBERS_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) enum HealingTask {
    Query,
    /// Replace this node, or else add the missing members.
    Repair(Option<String>),
    Cancel,
}

/// The automatic repair of a cluster.
pub(crate) struct AutomaticRepair {
    operator: Operator,
    repair: Option<Repair>,
}

struct Repair {
    id: String,
    /// The number of the last step that was reported.
    reported: u64,
    is_cancelled: bool,
}

impl AutomaticRepair {
    pub(crate) const fn new(operator: Operator) -> Self {
        Self { operator, repair: None }
    }

    pub(crate) fn run(mut self, tasks: &Receiver<HealingTask>) {
        loop {
            match tasks.recv_timeout(self.repair.as_ref().map_or(Duration::MAX, |_| INTERVAL)) {
                Ok(HealingTask::Query) => self.query(),
                Ok(HealingTask::Repair(node)) => {
                    self.operator.context.emit(SupervisorEvent::Replacing(node.clone()));
                    match self.begin(node) {
                        Ok(id) => {
                            self.repair = Some(Repair { id, reported: 0, is_cancelled: false })
                        }
                        Err(error) => self.end(Some(error.to_string())),
                    }
                }
                Ok(HealingTask::Cancel) => self.follow(Route::CancelOperation),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            self.follow(Route::Operation);
        }
    }

    fn query(&self) {
        let context = &*self.operator.context;
        let (volume, leaving) = query(&context.dir).unzip();
        // An operator may have interrupted any other repair on purpose.
        let records = context.records();
        let last = records.iter().rfind(|record| record.operation.kind == REPAIR);
        let is_automatic = last.is_some_and(|last| last.operation.id.starts_with(AUTOMATIC));
        let interrupted = leaving.flatten().filter(|_| is_automatic);
        context.send(Message::Input(Input::Queried { volume, interrupted }));
    }

    fn begin(&self, member: Option<String>) -> Result<String> {
        let request = OperationRequest::Repair(RepairOptions { member, ..Default::default() });
        let id = format!("{AUTOMATIC}{:016x}", random()?);
        let call = Call { id, is_forwarded: true, ..Call::with(&request) };
        self.operator.call(Route::StartOperation, &call)?;
        Ok(call.id)
    }

    /// Reads or cancels the running repair, and reports its progress.
    fn follow(&mut self, route: Route) {
        let Some(mut repair) = self.repair.take() else { return };
        // A shutdown may make it fail before its cancellation arrives.
        let is_leaving = self.operator.context.published.report().is_leaving;
        repair.is_cancelled |= route == Route::CancelOperation || is_leaving;
        let response =
            self.operator.call(route, &Call { id: repair.id.clone(), ..Call::default() });
        let read = || -> Result<OperationReport> { Ok(serde_json::from_value(response?)?) };
        let OperationReport { operation, details, .. } = match read() {
            Ok(report) => report,
            Err(error) => return self.end(Some(error.to_string())),
        };
        let Operation { state, mut steps, .. } = operation;
        steps.retain(|step| step.number > repair.reported);
        for step in steps {
            repair.reported = step.number;
            self.report(RepairProgress::Step(step));
        }
        match state {
            State::Running => self.repair = Some(repair),
            State::Succeeded { result } => {
                let reports: Vec<_> = serde_json::from_value(result).unwrap_or_default();
                reports.into_iter().for_each(|group| self.report(RepairProgress::Finished(group)));
                self.end(None);
            }
            State::Failed { error } => {
                let is_cancelled =
                    repair.is_cancelled || details.code.as_deref() == Some("cancelled");
                self.end((!is_cancelled).then_some(error));
            }
        }
    }

    fn end(&self, failure: Option<String>) {
        let repaired = Input::Repaired { has_failed: failure.is_some() };
        failure.into_iter().for_each(|error| self.report(RepairProgress::Failed(error)));
        self.operator.context.send(Message::Input(repaired));
    }

    fn report(&self, progress: RepairProgress) {
        self.operator.context.emit(SupervisorEvent::Repair(progress));
    }
}

/// Asks the active writer for the members of all groups. Also returns a partly replaced node.
fn query(dir: &ClusterDir) -> Option<(VolumeView<String>, Option<String>)> {
    let file = dir.file().ok()??;
    let groups = file.connect(MEMBERS_TIMEOUT).ok()?.members().ok()?.groups;
    let mut members = BTreeMap::new();
    for segment in groups.iter().flat_map(|group| &group.members) {
        for node in file.nodes.iter().filter(|node| Some(node.address) == segment.address) {
            *members.entry(node.name.clone()).or_default() |= segment.is_up;
        }
    }
    let (first, further) = groups.split_first()?;
    let old = in_flight(&first.membership).map(|(_, (old, _))| old.position);
    let old = first.members.iter().find(|member| Some(member.position) == old);
    let address = old.or_else(|| left_behind(first, further).next()).and_then(|old| old.address);
    let leaving = file.nodes.into_iter().find(|node| Some(node.address) == address);
    let volume = VolumeView {
        members,
        is_blocked: !groups.iter().all(GroupMembers::can_write),
        is_short: groups.iter().any(|group| is_short(&group.membership)),
    };
    Some((volume, leaving.map(|node| node.name)))
}
