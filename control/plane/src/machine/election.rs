//! Which of a database's instances a machine is meant to run.

use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;

use super::database::Database;
use super::{Machine, STANDBY, WRITER};
use crate::PlaneBug;
use crate::agent::{Role, Slot, Want};
use crate::duty::{Circumstances, Duty};
use crate::standby::{Candidate, Situation};
use crate::tenure::Fitness;

#[derive(Clone, Debug, Default)]
pub(super) struct Election {
    pub(super) duty: Duty,
    /// Whether the next round restarts the writer, so that it fences the active one.
    pub(super) must_take_over: bool,
    /// The epoch of the last writer that this machine has known to be active.
    active_epoch: u64,
    /// The writers that are not to be started.
    withheld: Vec<&'static str>,
}

impl Election {
    pub(super) fn new(takes_over: bool, withholds_writers: bool) -> Self {
        let withheld = if withholds_writers { vec![WRITER, STANDBY] } else { Vec::new() };
        Self { duty: Duty::new(takes_over), withheld, ..Self::default() }
    }

    pub(super) fn release(&mut self, writer: &str, takes_over: bool) {
        self.withheld.retain(|withheld| *withheld != writer);
        self.duty = Duty::new(takes_over);
    }
}

impl Machine {
    pub(super) fn replicas(&self, database: &Database, is_leaving: bool) -> Vec<Slot> {
        let Database { id, probes, .. } = database;
        let own = &self.view.own;
        let is_barred = own.is_outnumbered || own.is_starting || probes.forbids_replicas;
        let may_run = !(is_barred || self.view.is_halted(id) || is_leaving);
        let replicas = self.view.replicas(id);
        let own = replicas.filter(|replica| may_run && replica.machine == self.view.spec.own);
        own.map(|replica| Slot::new(&id.slot(&replica.name), Role::Replica, Want::Run)).collect()
    }

    pub(super) fn writers(
        &self,
        database: &mut Database,
        elapsed: Duration,
        is_leaving: bool,
    ) -> Vec<Slot> {
        let spec = &self.view.spec;
        if !spec.is_writer() {
            return Vec::new();
        }
        if !spec.is_alone() {
            let want = self.elect(database, elapsed, is_leaving);
            return vec![Slot::new(&database.id.slot(WRITER), Role::Writer, want)];
        }
        let want = if self.view.is_halted(&database.id) { Want::Stop } else { Want::Run };
        // With PostgreSQL both stop at once: the active one takes longer, whichever that is.
        let second = if spec.has_postgres { Role::Writer } else { Role::Standby };
        let all = [(WRITER, Role::Writer)]
            .into_iter()
            .chain(spec.has_standby.then_some((STANDBY, second)));
        let released = all.filter(|(writer, _)| !database.election.withheld.contains(writer));
        released.map(|(writer, role)| Slot::new(&database.id.slot(writer), role, want)).collect()
    }

    /// Returns what is wanted of this machine's writer, among those of all machines.
    fn elect(&self, database: &mut Database, elapsed: Duration, is_leaving: bool) -> Want {
        let view = &self.view;
        let own = &*view.spec.own;
        // A fenced writer keeps its server's state as a standby, and that is the highest again when
        // its successor exits.
        let known = database.election.active_epoch;
        let current = database.last_writer().filter(|(it, _)| it.is_open || it.epoch >= known);
        let current = current.and_then(|(server, name)| Some((server, view.spec.machine(name)?)));
        let Database { id, election, .. } = database;
        election.active_epoch = current.map_or(known, |(server, _)| server.epoch);
        let writer = |name| Some(view.report(name)?.database(id).writer);
        let active = current.filter(|(_, it)| writer(&it.name).is_some_and(|it| it.is_running()));
        let writers = view.spec.machines.iter().filter(|machine| machine.is_writer);
        let candidates = writers.filter_map(|machine| {
            let name = &*machine.name;
            let report = view.report(name).filter(|report| name == own || !report.is_leaving)?;
            Some(Candidate {
                name,
                priority: machine.priority,
                has_replica: view.replicas(id).any(|replica| replica.machine == name),
                fitness: report.fitness(id),
                writer: report.database(id).writer,
            })
        });
        let situation = Situation {
            candidates: candidates.collect(),
            active: active.map(|(_, machine)| &*machine.name),
            is_open: active.is_some_and(|(server, _)| server.is_open),
            successor: view.reports().find_map(|report| report.database(id).successor.as_deref()),
        };
        let report = &view.own;
        // A start that cannot create its sockets fails.
        let cannot_start =
            report.is_runtime_full && !(situation.active == Some(own) && situation.is_open);
        let machine = Circumstances {
            own,
            writer: report.database(id).writer,
            is_unfit: report.fitness(id) != Fitness::Fit,
            is_barred: report.has_withdrawn || cannot_start || report.is_outnumbered,
            lacks_quorum: report.lacks_quorum,
            is_stopped: view.is_halted(id),
            is_leaving,
            has_other_writer: view.reports().any(|other| other.database(id).writer.is_running()),
            must_take_over: core::mem::take(&mut election.must_take_over),
        };
        let want = election.duty.step(self.bug, elapsed, &situation, &machine);
        // A standby that is merely spare may be the primary by the time of a late stop.
        let must_stop =
            is_leaving || machine.is_stopped || machine.is_barred || machine.must_take_over;
        let may_wait = self.probes.is_driver_stalled && self.bug != Some(PlaneBug::StopsLate);
        if want == Want::Stop && !must_stop && may_wait { Want::Hold } else { want }
    }
}
