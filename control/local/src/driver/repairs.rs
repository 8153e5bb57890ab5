//! Starts the repairs that the [`Healer`] decides on, as ordinary operations. It waits for the
//! writer, so it has a thread of its own.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use parking_lot::Mutex;
use quorate_admin::manual_repair::RepairReport;
use quorate_admin::repair::{is_short, left_behind};
use quorate_api::operation::{Operation, State, Step};
use quorate_api::route::{Call, Route};
use quorate_api::server::Service;
use quorate_cluster::Result;
use quorate_plane::SOUND;
use quorate_plane::healing::{Grace, Healer, NodeView, Remedy, StorageView, VolumeView};
use quorate_policy::replacement::in_flight;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_runtime::env::real::random;
use quorate_volume::cluster_file::ClusterFile;
use quorate_wire::wire::members::GroupMembers;

use crate::api::controller::{AUTOMATIC, REPAIR};
use crate::api::{OperationRequest, RepairOptions};

const INTERVAL: Duration = Duration::from_millis(100);

/// How often the writer is asked for the members of its groups, while nothing changes.
const MEMBERS_INTERVAL: Duration = Duration::from_secs(2);

const MEMBERS_TIMEOUT: Duration = Duration::from_secs(2);

/// Each waits up to a second for the repair to stop.
const CANCEL_ATTEMPTS: usize = 3;

/// What automatic repair does.
#[derive(Debug)]
pub enum HealingEvent {
    /// It replaces this node, or else adds missing members.
    Started(Option<String>),
    /// That repair has advanced.
    Progress(RepairProgress),
    /// There is no write quorum without these lost disks. Only an operator can help.
    Blocked(Vec<String>),
}

/// The progress of an automatic repair.
#[derive(Debug)]
pub enum RepairProgress {
    /// It has taken a step.
    Step(Step),
    /// It has finished in a group.
    Finished(RepairReport),
    /// It has failed, and is tried again.
    Failed(String),
}

/// What automatic repair needs of a cluster.
pub trait StorageHost: Send + Sync {
    /// Returns the storage nodes.
    fn nodes(&self) -> Vec<NodeView<String>>;

    /// Returns whether automatic repair is paused.
    fn is_paused(&self) -> bool;

    /// Returns whether a repair is running, or whether starting one is another machine's task.
    fn is_busy(&self) -> bool;

    /// Receives whether lost disks block writes.
    fn set_blocked(&self, _is_blocked: bool) {}

    /// Receives the nodes that count as lost if a repair waits for them.
    fn set_abandoned(&self, nodes: Vec<String>);

    /// Receives an event.
    fn report(&self, event: HealingEvent);
}

/// The automatic repair of a cluster, until this value is dropped.
pub struct AutomaticRepair {
    host: Arc<dyn StorageHost>,
    service: Arc<dyn Service>,
    healing: Mutex<Healing>,
}

struct Healing {
    healer: Healer<String>,
    repair: Option<Repair>,
    blocked: Vec<String>,
}

struct Repair {
    id: String,
    node: Option<String>,
    /// The number of the last step that was reported.
    reported: u64,
    is_cancelled: bool,
}

impl AutomaticRepair {
    /// Watches the cluster in `directory`, whose operations `service` runs.
    pub fn start(
        directory: PathBuf,
        grace: Grace,
        host: Arc<dyn StorageHost>,
        service: Arc<dyn Service>,
    ) -> io::Result<Arc<Self>> {
        let healing = Healing { healer: Healer::new(grace), repair: None, blocked: Vec::new() };
        let own = Arc::new(Self { host, service, healing: Mutex::new(healing) });
        let shared = Arc::downgrade(&own);
        thread::Builder::new().name("healing".into()).spawn(move || {
            let clock = Clock::start();
            let mut last = (Timestamp::default(), None);
            while let Some(own) = shared.upgrade() {
                own.follow(Route::Operation);
                let now = (clock.now(), Some((own.host.nodes(), own.host.is_paused())));
                let elapsed = now.0.since(last.0);
                if now.1 != last.1 || elapsed >= MEMBERS_INTERVAL {
                    // The whole machine may have been frozen.
                    own.step(&directory, elapsed.min(2 * MEMBERS_INTERVAL));
                    last = now;
                }
                thread::sleep(INTERVAL);
            }
        })?;
        Ok(own)
    }

    /// Cancels the running repair, and briefly waits for that. The next one resumes it.
    pub fn interrupt(&self) {
        (0..CANCEL_ATTEMPTS).for_each(|_| self.follow(Route::CancelOperation));
    }

    fn step(&self, directory: &Path, elapsed: Duration) {
        // A repair that ends during the query outdates its result.
        let was_busy = self.host.is_busy();
        let (volume, leaving) = query(directory).unzip();
        let interrupted = leaving.flatten().filter(|_| self.was_last_repair_automatic());
        let mut healing = self.healing.lock();
        let is_busy = was_busy || self.host.is_busy() || healing.repair.is_some();
        let is_paused = self.host.is_paused();
        let mut nodes = self.host.nodes();
        for node in &mut nodes {
            node.must_leave |= interrupted.as_ref() == Some(&node.name);
        }
        let storage = StorageView { nodes, volume, is_paused, is_busy };
        let remedy = healing.healer.step(SOUND, elapsed, &storage);
        self.host.set_abandoned(healing.healer.abandoned());
        let blocked = if let Remedy::Escalate(lost) = &remedy { lost.clone() } else { Vec::new() };
        self.host.set_blocked(!blocked.is_empty());
        // The advice to declare disks lost waits for a repair that may be doing just that.
        if blocked != healing.blocked && !is_busy {
            healing.blocked.clone_from(&blocked);
            if !blocked.is_empty() {
                self.host.report(HealingEvent::Blocked(blocked));
            }
        }
        let node = match remedy {
            Remedy::Wait => return,
            Remedy::Cancel | Remedy::Escalate(_) => {
                drop(healing);
                return self.interrupt();
            }
            Remedy::Refill => None,
            Remedy::Replace(node) => Some(node),
        };
        self.host.report(HealingEvent::Started(node.clone()));
        match self.begin(node.clone()) {
            Ok(id) => healing.repair = Some(Repair { id, node, reported: 0, is_cancelled: false }),
            Err(error) => {
                healing.healer.fail(node);
                self.report(RepairProgress::Failed(error.to_string()));
            }
        }
    }

    /// An operator may have interrupted any other repair on purpose.
    fn was_last_repair_automatic(&self) -> bool {
        let all = self.service.call(Route::Operations, &Call::default()).unwrap_or_default();
        let all: Vec<Operation> = serde_json::from_value(all).unwrap_or_default();
        let last = all.iter().rfind(|operation| operation.kind == REPAIR);
        last.is_some_and(|repair| repair.id.starts_with(AUTOMATIC))
    }

    fn begin(&self, member: Option<String>) -> Result<String> {
        let request = OperationRequest::Repair(RepairOptions { member, ..Default::default() });
        let id = format!("{AUTOMATIC}{:016x}", random()?);
        let call = Call { id, is_forwarded: true, ..Call::with(&request) };
        self.service.call(Route::StartOperation, &call)?;
        Ok(call.id)
    }

    /// Reads or cancels the running repair, and reports its progress.
    fn follow(&self, route: Route) {
        let mut healing = self.healing.lock();
        let Some(mut repair) = healing.repair.take() else { return };
        repair.is_cancelled |= route == Route::CancelOperation;
        let response = self.service.call(route, &Call { id: repair.id.clone(), ..Call::default() });
        let Ok(Ok(Operation { state, mut steps, .. })) = response.map(serde_json::from_value)
        else {
            return healing.healer.fail(repair.node);
        };
        steps.retain(|step| step.number > repair.reported);
        for step in steps {
            repair.reported = step.number;
            self.report(RepairProgress::Step(step));
        }
        match state {
            State::Running => healing.repair = Some(repair),
            State::Succeeded { result } => {
                let reports: Vec<_> = serde_json::from_value(result).unwrap_or_default();
                reports.into_iter().for_each(|group| self.report(RepairProgress::Finished(group)));
            }
            State::Failed { .. } if repair.is_cancelled => {}
            State::Failed { error } => {
                healing.healer.fail(repair.node);
                self.report(RepairProgress::Failed(error));
            }
        }
    }

    fn report(&self, progress: RepairProgress) {
        self.host.report(HealingEvent::Progress(progress));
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
