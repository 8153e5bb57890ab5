//! Gives the [`Healer`] its view of the nodes, and passes its remedies on.

use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use super::{DatabaseId, Effect, Event, Machine, NodeState};
use crate::healing::{Grace, Healer, NodeView, Remedy, StorageView, Trouble, VolumeView};

/// How often the writer is asked for the members of its groups, while nothing changes.
const QUERY_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone, Debug)]
pub(super) struct Repairs {
    healer: Healer<String>,
    /// The nodes, and whether repairs were paused, when the last query began.
    seen: Option<(Vec<NodeView<String>>, bool)>,
    /// The time since then, and that before, which the healer has yet to count.
    age: Duration,
    uncounted: Duration,
    /// During a query: whether the machine has been busy since it began. A repair that ends
    /// meanwhile outdates the result.
    query: Option<bool>,
    /// The node of this machine's automatic repair, while that runs.
    running: Option<Option<String>>,
    is_blocked: bool,
    /// Whether the active writer had no write quorum at the last query.
    pub(super) is_stalled: bool,
    /// The lost disks that were last reported to block writes.
    reported: Vec<String>,
}

impl Repairs {
    pub(super) const fn new(grace: Grace) -> Self {
        Self {
            healer: Healer::new(grace),
            seen: None,
            age: Duration::ZERO,
            uncounted: Duration::ZERO,
            query: None,
            running: None,
            is_blocked: false,
            is_stalled: false,
            reported: Vec::new(),
        }
    }

    /// Returns whether lost disks block writes.
    pub(super) const fn is_blocked(&self) -> bool {
        self.is_blocked
    }

    pub(super) fn end(&mut self, has_failed: bool) {
        if let Some(node) = self.running.take().filter(|_| has_failed) {
            self.healer.fail(node);
        }
    }
}

impl Machine {
    fn node_views(&self) -> Vec<NodeView<String>> {
        let view = |node: &NodeState| {
            let report = self.view.report(&node.machine);
            let found = report.and_then(|report| report.troubles.get(&node.name).copied());
            NodeView {
                name: node.name.clone(),
                trouble: self.view.is_lost(node).then_some(Trouble::DiskLost).or(found),
                must_leave: node.must_leave,
                has_room: self.view.place(self.bug, node.position, None).is_ok(),
            }
        };
        self.view.nodes().map(view).collect()
    }

    fn is_paused(&self) -> bool {
        // A repair would outlast the writers of a cluster's only machine.
        (self.view.spec.is_alone() && self.view.own.is_leaving)
            || self.view.cluster.as_ref().is_none_or(|cluster| cluster.is_paused)
    }

    /// Returns whether a repair is running, or whether this machine is not the one to start any.
    fn is_busy(&self) -> bool {
        let Self { view, .. } = self;
        !self.databases.get(&DatabaseId::MAIN).is_some_and(|main| main.is_in_charge(view))
            || view.own.is_leaving
            || self.repairs.running.is_some()
            || view.reports().chain([&view.own]).any(|report| report.is_repairing)
    }

    pub(super) fn watch_nodes(&mut self, elapsed: Duration, effects: &mut Vec<Effect>) {
        if self.view.own.is_starting || self.admitted().is_none() {
            return;
        }
        let is_busy = self.is_busy();
        self.repairs.age = (self.repairs.age + elapsed).min(2 * QUERY_INTERVAL);
        if let Some(was_busy) = &mut self.repairs.query {
            *was_busy |= is_busy;
            return;
        }
        let seen = Some((self.node_views(), self.is_paused()));
        let repairs = &mut self.repairs;
        if seen != repairs.seen || repairs.age >= QUERY_INTERVAL {
            repairs.seen = seen;
            repairs.uncounted = core::mem::take(&mut repairs.age);
            repairs.query = Some(is_busy);
            effects.push(Effect::Query);
        }
    }

    pub(super) fn queried(
        &mut self,
        volume: Option<VolumeView<String>>,
        interrupted: Option<String>,
        effects: &mut Vec<Effect>,
    ) {
        let Some(was_busy) = self.repairs.query.take() else { return };
        let is_busy = was_busy || self.is_busy();
        let is_paused = self.is_paused();
        let mut nodes = self.node_views();
        for node in &mut nodes {
            node.must_leave |= interrupted.as_ref() == Some(&node.name);
        }
        let repairs = &mut self.repairs;
        repairs.is_stalled = volume.as_ref().is_some_and(|volume| volume.is_blocked);
        let storage = StorageView { nodes, volume, is_paused, is_busy };
        let remedy = repairs.healer.step(self.bug, repairs.uncounted, &storage);
        self.view.own.abandoned = repairs.healer.abandoned();
        let lost = if let Remedy::Escalate(lost) = &remedy { lost.clone() } else { Vec::new() };
        repairs.is_blocked = !lost.is_empty();
        // The advice to declare disks lost waits for a repair that may be doing just that.
        if lost != repairs.reported && !is_busy && !is_paused {
            repairs.reported.clone_from(&lost);
            effects.extend(repairs.is_blocked.then_some(Effect::Event(Event::QuorumLost(lost))));
        }
        let node = match remedy {
            Remedy::Wait => return,
            Remedy::Cancel | Remedy::Escalate(_) => {
                return effects.extend(repairs.running.is_some().then_some(Effect::CancelRepair));
            }
            Remedy::Refill => None,
            Remedy::Replace(node) => Some(node),
        };
        repairs.running = Some(node.clone());
        effects.push(Effect::Repair(node));
    }
}
