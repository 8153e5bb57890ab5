//! Fences an active writer whose supervisor no machine can reach, for example because it is frozen.
//! Its primary may be running, but no client can connect to it.

use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use super::{DatabaseId, Effect, Event, Machine, MachineReport, Streak};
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
    pub(super) fn watch_primaries(&mut self, elapsed: Duration, effects: &mut Vec<Effect>) {
        let Self { view, databases, bug, .. } = self;
        for database in databases.values_mut() {
            let is_open = database.last_writer().is_some_and(|(server, _)| server.is_open);
            let is_closed =
                !is_open && database.report.writer.is_running() && !view.own.unreachable.is_empty();
            let takeover = &mut database.takeover;
            if view.reports().next().is_some() {
                takeover.unattended.meet_peer();
            }
            if takeover.closed.has_lapsed(is_closed, elapsed, TAKE_OVER_AFTER) {
                let examine = Effect::Examine(database.id.clone());
                effects.extend((*bug != Some(PlaneBug::UnattendedKept)).then_some(examine));
            }
        }
    }

    pub(super) fn examined(
        &mut self,
        id: &DatabaseId,
        active: Option<String>,
        has_quorum: bool,
        effects: &mut Vec<Effect>,
    ) {
        let view = &self.view;
        let active = active.filter(|name| view.own.unreachable.contains(name));
        let Some((active, database)) = active.zip(self.databases.get_mut(id)) else { return };
        let is_agreed = view.reports().all(|other| other.unreachable.contains(&active));
        // Of several standbys, one is enough.
        let rank = |name, report: &MachineReport| {
            (report.fitness(id), view.spec.machine(name).map(|machine| machine.priority), name)
        };
        let own = rank(&*view.spec.own, &view.own);
        let is_first = view.others().all(|(name, other)| {
            !other.database(id).writer.is_running() || rank(name, other) > own
        });
        let peers = match (view.reports().next().is_none(), is_agreed && is_first) {
            (true, _) => PeerView::Alone,
            (false, true) => PeerView::Agreed,
            (false, false) => PeerView::Opposed,
        };
        if database.takeover.unattended.step(self.bug, peers, has_quorum) {
            database.election.must_take_over = true;
            effects.push(Effect::Event(Event::TakingOver(active)));
        }
    }
}
