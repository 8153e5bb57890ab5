//! Starts the repairs that the [`Healer`] decides on, as ordinary operations. It waits for the
//! writer, so it has a thread of its own.

use std::collections::BTreeMap;
use std::path::Path;
use std::thread;
use std::time::Duration;

use quorate_admin::repair::{is_short, left_behind};
use quorate_api::operation::{Journal, Operation, OperationReport, State};
use quorate_api::route::{Call, Route};
use quorate_api::server::Service;
use quorate_cluster::Result;
use quorate_local::api::{OperationRequest, RepairOptions};
use quorate_plane::SOUND;
use quorate_plane::healing::{Healer, NodeView, Remedy, StorageView, Trouble, VolumeView};
use quorate_policy::replacement::in_flight;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_runtime::env::real::random;
use quorate_volume::cluster_file::ClusterFile;
use quorate_wire::wire::members::GroupMembers;

use crate::context::Context;
use crate::events::{RepairProgress, SupervisorEvent};
use crate::metadata::Node;
use crate::nodes;
use crate::operations::Operator;
use crate::repairs::{self, AUTOMATIC, REPAIR};

const INTERVAL: Duration = Duration::from_millis(100);

/// How often the writer is asked for the members of its groups, while nothing changes.
const MEMBERS_INTERVAL: Duration = Duration::from_secs(2);

const MEMBERS_TIMEOUT: Duration = Duration::from_secs(2);

/// The automatic repair of a cluster.
pub(crate) struct AutomaticRepair {
    operator: Operator,
    healer: Healer<String>,
    repair: Option<Repair>,
    /// The lost disks that were last reported to block writes.
    blocked: Vec<String>,
}

struct Repair {
    id: String,
    node: Option<String>,
    /// The number of the last step that was reported.
    reported: u64,
}

fn nodes(context: &Context) -> Vec<NodeView<String>> {
    let Some(entry) = context.store.chosen() else { return Vec::new() };
    let view = |node: &Node| {
        let found = context.state_of(&node.machine);
        let found = found.and_then(|state| state.troubles.get(&node.name).copied());
        NodeView {
            name: node.name.clone(),
            trouble: context.is_lost(node).then_some(Trouble::DiskLost).or(found),
            must_leave: entry.value.misplaced().any(|misplaced| misplaced == node),
            has_room: nodes::choose(context, &entry.value, node.position).is_ok(),
        }
    };
    entry.value.nodes.iter().map(view).collect()
}

fn is_paused(context: &Context) -> bool {
    let orders = context.orders.lock().clone();
    orders.is_starting
        || (orders.leave && context.is_alone())
        || context.store.chosen().is_none_or(|entry| entry.value.repairs_paused)
}

/// Returns whether a repair is running, or whether this machine is not the one to start any.
fn is_busy(context: &Context) -> bool {
    let is_leaving = context.orders.lock().leave;
    is_leaving || !context.is_in_charge() || !repairs::running(context).is_empty()
}

impl AutomaticRepair {
    pub(crate) fn new(operator: Operator) -> Self {
        let healer = Healer::new(operator.context.config.repair.grace);
        Self { operator, healer, repair: None, blocked: Vec::new() }
    }

    pub(crate) fn run(mut self) {
        let clock = Clock::start();
        let mut last = (Timestamp::default(), None);
        loop {
            self.follow(Route::Operation);
            let context = &*self.operator.context;
            let now = (clock.now(), Some((nodes(context), is_paused(context))));
            let elapsed = now.0.since(last.0);
            if now.1 != last.1 || elapsed >= MEMBERS_INTERVAL {
                // The whole machine may have been frozen.
                self.step(elapsed.min(2 * MEMBERS_INTERVAL));
                last = now;
            }
            thread::sleep(INTERVAL);
        }
    }

    fn step(&mut self, elapsed: Duration) {
        let context = &*self.operator.context.clone();
        // A repair that ends during the query outdates its result.
        let was_busy = is_busy(context);
        let is_starting = context.orders.lock().is_starting;
        let found = (!is_starting).then(|| query(&context.dir.directory));
        let (volume, leaving) = found.flatten().unzip();
        // An operator may have interrupted any other repair on purpose.
        let records = context.records();
        let last = records.iter().rfind(|record| record.operation.kind == REPAIR);
        let is_automatic = last.is_some_and(|last| last.operation.id.starts_with(AUTOMATIC));
        let interrupted = leaving.flatten().filter(|_| is_automatic);
        let is_busy = was_busy || is_busy(context) || self.repair.is_some();
        let is_paused = is_starting || is_paused(context);
        let mut nodes = nodes(context);
        for node in &mut nodes {
            node.must_leave |= interrupted.as_ref() == Some(&node.name);
        }
        let storage = StorageView { nodes, volume, is_paused, is_busy };
        let remedy = self.healer.step(SOUND, elapsed, &storage);
        *context.abandoned.lock() = self.healer.abandoned();
        let blocked = if let Remedy::Escalate(lost) = &remedy { lost.clone() } else { Vec::new() };
        context.orders.lock().is_blocked = !blocked.is_empty();
        // The advice to declare disks lost waits for a repair that may be doing just that.
        if blocked != self.blocked && !is_busy && !is_paused {
            self.blocked.clone_from(&blocked);
            if !blocked.is_empty() {
                context.report(SupervisorEvent::QuorumLost(blocked));
            }
        }
        let node = match remedy {
            Remedy::Wait => return,
            // The next repair resumes it.
            Remedy::Cancel | Remedy::Escalate(_) => return self.follow(Route::CancelOperation),
            Remedy::Refill => None,
            Remedy::Replace(node) => Some(node),
        };
        context.report(SupervisorEvent::Replacing(node.clone()));
        match self.begin(node.clone()) {
            Ok(id) => self.repair = Some(Repair { id, node, reported: 0 }),
            Err(error) => self.fail(node, error.to_string()),
        }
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
        let is_cancelled = route == Route::CancelOperation || is_paused(&self.operator.context);
        let response =
            self.operator.call(route, &Call { id: repair.id.clone(), ..Call::default() });
        let Ok(Ok(OperationReport { operation, details, .. })) =
            response.map(serde_json::from_value)
        else {
            return self.healer.fail(repair.node);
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
            }
            State::Failed { .. }
                if is_cancelled || details.code.as_deref() == Some("cancelled") => {}
            State::Failed { error } => self.fail(repair.node, error),
        }
    }

    fn fail(&mut self, node: Option<String>, error: String) {
        self.healer.fail(node);
        self.report(RepairProgress::Failed(error));
    }

    fn report(&self, progress: RepairProgress) {
        self.operator.context.report(SupervisorEvent::Repair(progress));
    }
}

/// Asks the active writer for the members of all groups. Also returns a partly replaced node.
fn query(directory: &Path) -> Option<(VolumeView<String>, Option<String>)> {
    let file = ClusterFile::load(directory).ok()??;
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
