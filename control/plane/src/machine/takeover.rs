//! Fences an active writer whose supervisor no machine can reach, for example because it is frozen.
//! Its primary may be running, but no client can connect to it.

use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use super::{Effect, Event, Machine, MachineReport, Streak};
use crate::PlaneBug;
use crate::unattended::{PeerView, UnattendedWatch};

/// How long the active writer's supervisor may be unreachable.
const TAKE_OVER_AFTER: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Takeover {
    /// This machine has a standby, misses another machine, and knows no open primary.
    closed: Streak,
    unattended: UnattendedWatch,
}

impl Machine {
    pub(super) fn watch_primary(&mut self, elapsed: Duration, effects: &mut Vec<Effect>) {
        let is_open = self.last_writer().is_some_and(|(server, _)| server.is_open);
        let own = &self.view.own;
        let is_closed = !is_open && own.writer.is_running() && !own.unreachable.is_empty();
        if self.view.reports().next().is_some() {
            self.takeover.unattended.meet_peer();
        }
        if self.takeover.closed.has_lasted(is_closed, elapsed, TAKE_OVER_AFTER) {
            self.takeover.closed = Streak::default();
            effects.extend((self.bug != Some(PlaneBug::UnattendedKept)).then_some(Effect::Examine));
        }
    }

    pub(super) fn examined(
        &mut self,
        active: Option<String>,
        has_quorum: bool,
        effects: &mut Vec<Effect>,
    ) {
        let view = &self.view;
        let Some(active) = active.filter(|name| view.own.unreachable.contains(name)) else {
            return;
        };
        let is_agreed = view.reports().all(|other| other.unreachable.contains(&active));
        // Of several standbys, one is enough.
        let rank = |name, report: &MachineReport| {
            (report.fitness(), view.spec.machine(name).map(|machine| machine.priority), name)
        };
        let own = rank(&*view.spec.own, &view.own);
        let is_first = view
            .others()
            .all(|(name, other)| !other.writer.is_running() || rank(name, other) > own);
        let peers = match (view.reports().next().is_none(), is_agreed && is_first) {
            (true, _) => PeerView::Alone,
            (false, true) => PeerView::Agreed,
            (false, false) => PeerView::Opposed,
        };
        if self.takeover.unattended.step(self.bug, peers, has_quorum) {
            self.processes.must_take_over = true;
            effects.push(Effect::Event(Event::TakingOver(active)));
        }
    }
}
