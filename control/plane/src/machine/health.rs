//! Whether a machine can run a primary and lead clients to it, and what it does if it cannot.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use super::database::Database;
use super::{DatabaseId, Effect, Event, Machine, MachineReport, STANDBY, Streak, WRITER};
use crate::standby::WriterState;
use crate::tenure::{Observation, Symptom, Tenure};
use crate::{PlaneBug, agent};

/// A write to the data directory that takes longer is a symptom.
const DISK_SLOW_AFTER: Duration = Duration::from_secs(3);

/// How long only other machines must reach the primary's, before this one counts as cut off. They
/// notice the loss of that machine at slightly different times.
const BYPASSED_AFTER: Duration = Duration::from_secs(1);

/// How long no machine must reach this one. After its start, they find it a moment later.
const UNREACHED_AFTER: Duration = Duration::from_secs(2);

/// A postmaster that has run for this long is recovering, whatever became of the last one.
const RECOVERING_AFTER: Duration = Duration::from_secs(3);

/// Why a machine has withdrawn.
pub const HUNG_DISK: &str = "the machine's data disk hangs or fails";

/// Why a machine runs no process and takes no command.
pub const OUTNUMBERED: &str = "most machines may hold another database than this one, which was \
    created with the same configuration. Hint: check that every machine has its real data disk \
    mounted";

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Health {
    tenure: Tenure,
    /// Another machine reaches a primary that this one does not.
    bypassed: Streak,
    /// A postmaster runs that accepts no connections yet.
    starting: Streak,
}

impl Database {
    fn server_symptom(&mut self, is_open: bool, elapsed: Duration) -> Option<Symptom> {
        let postmaster = self.probes.postmaster;
        let is_starting = !is_open && postmaster.is_running;
        let is_recovering = self.health.starting.has_lasted(is_starting, elapsed, RECOVERING_AFTER);
        let symptom = match (is_open, postmaster.is_hung) {
            (true, true) => return Some(Symptom::HungPostmaster),
            (true, false) => self.probes.is_incompatible.then_some(Symptom::Incompatible),
            // It may wait for a region or a clone's origin, so each machine tries only once.
            (false, true) => Some(Symptom::FailedStart),
            (false, false) => {
                (postmaster.has_problem && !is_recovering).then_some(Symptom::FailedStart)
            }
        };
        symptom.filter(|_| !postmaster.is_attended)
    }
}

impl Machine {
    pub(super) fn watch_health(&mut self, elapsed: Duration, effects: &mut Vec<Effect>) {
        let lacks_quorum =
            self.admitted().is_some() && self.view.lacks_majority(|node| !self.view.is_lost(node));
        let is_unreached = self.is_unreached();
        let own = &mut self.view.own;
        own.lacks_quorum = lacks_quorum;
        own.is_unreachable = self.unreached.has_lasted(is_unreached, elapsed, UNREACHED_AFTER);
        own.is_disk_slow =
            self.probes.disk_wait > DISK_SLOW_AFTER && self.bug != Some(PlaneBug::HungDiskKept);
        own.has_withdrawn &= own.is_disk_slow;
        let had_withdrawn = own.has_withdrawn;
        self.for_each_database(|machine, database| {
            let slot = database.own_writer();
            match machine.watch_server(database, elapsed).filter(|_| !had_withdrawn) {
                Some(Symptom::HungDisk) => machine.view.own.has_withdrawn = true,
                Some(reason @ Symptom::Incompatible) => {
                    effects.push(Effect::Event(Event::HandingOver(reason)));
                    machine.act(agent::Input::HandOver(&slot), effects);
                }
                // The writer may be unable to act.
                Some(reason) => effects.push(Effect::Abort(slot, reason)),
                None => {}
            }
        });
        self.for_each_database(|machine, database| {
            database.report.cut_off = machine.cut_off(database, elapsed);
            // A machine that answers no request can keep no primary.
            if machine.view.own.has_withdrawn && !had_withdrawn {
                effects.push(Effect::Abort(database.own_writer(), Symptom::HungDisk));
            }
        });
    }

    /// Returns why the machine is to give up the primary of `database` now, if it is.
    fn watch_server(&self, database: &mut Database, elapsed: Duration) -> Option<Symptom> {
        let own = &self.view.own;
        let active = database.last_writer().filter(|(_, name)| self.view.is_reachable(name));
        let is_active = active.is_some_and(|(_, name)| name == self.view.spec.own);
        let is_open = active.is_some_and(|(server, _)| server.is_open);
        database.report.primary = active.map(|(server, name)| (server.epoch, String::from(name)));
        // A server waits for stalled nodes, or is suspended without its lease. So would the next.
        let is_stalled = self.repairs.is_stalled && self.bug != Some(PlaneBug::StallCountsAsHang);
        let symptom = match (own.is_disk_slow, is_active) {
            (true, _) => Some(Symptom::HungDisk),
            (false, true) if own.lacks_quorum => Some(Symptom::NoQuorum),
            (false, true) => database
                .server_symptom(is_open, elapsed)
                .filter(|symptom| !(is_stalled && *symptom == Symptom::HungPostmaster))
                .or(own.is_unreachable.then_some(Symptom::Unreachable)),
            (false, false) => None,
        };
        let has_successor = symptom.is_some_and(|symptom| self.is_relieved(&database.id, symptom));
        let Database { health, report, .. } = database;
        let reason =
            health.tenure.step(self.bug, Observation { elapsed, symptom, has_successor, is_open });
        report.has_failed = health.tenure.has_failed();
        report.last_start_failed &= !(is_active && is_open);
        report.last_start_failed |= symptom == Some(Symptom::FailedStart);
        reason
    }

    /// Returns whether it reaches other machines, and none of them reaches it.
    fn is_unreached(&self) -> bool {
        let own = &self.view.spec.own;
        // A machine whose configuration lacks this one lists it nowhere. One without metadata
        // reaches no other yet.
        let misses = |other: &MachineReport| {
            other.unreachable.contains(own)
                || (other.has_data && !other.processes.contains_key(own))
        };
        self.view.reports().next().is_some() && self.view.reports().all(misses)
    }

    /// Returns whether a primary with `symptom` would run better after this writer has stopped.
    fn is_relieved(&self, id: &DatabaseId, symptom: Symptom) -> bool {
        if self.view.spec.is_alone() {
            let has_standby =
                [WRITER, STANDBY].iter().all(|slot| self.agent.phase(&id.slot(slot)).is_alive());
            return symptom == Symptom::HungPostmaster
                && (has_standby || !self.holds_restarts())
                && self.bug != Some(PlaneBug::HungPostmasterKept);
        }
        self.view.reports().any(|other| {
            let database = other.database(id);
            database.writer != WriterState::Unavailable
                && !other.is_leaving
                && !(other.lacks_quorum || other.is_disk_slow || other.is_runtime_full)
                && symptom.is_relieved_by(self.bug, other.fitness(id), database.last_start_failed)
        })
    }

    /// Returns why clients should try another machine, instead of waiting here for the primary.
    fn cut_off(&self, database: &mut Database, elapsed: Duration) -> Option<String> {
        let last = database.last_writer().map(|(server, name)| (server, String::from(name)));
        let is_admitted = self.admitted().is_some();
        let (view, Database { id, probes, health, .. }) = (&self.view, database);
        let newest = view.reports().filter_map(|other| other.database(id).primary.as_ref()).max();
        let beyond = newest.filter(|(epoch, machine)| {
            last.as_ref().is_none_or(|(server, _)| server.epoch <= *epoch)
                && !view.is_reachable(machine)
        });
        let is_bypassed = health.bypassed.has_lasted(beyond.is_some(), elapsed, BYPASSED_AFTER);
        if view.own.has_withdrawn {
            return Some(HUNG_DISK.into());
        }
        if view.own.is_outnumbered {
            return Some(OUTNUMBERED.into());
        }
        if let Some((_, machine)) = beyond.filter(|_| is_bypassed) {
            return Some(format!("the machine cannot reach the primary on `{machine}`"));
        }
        // The endpoints find another machine's primary through tunnels, which need sockets.
        let is_unknown = |(epoch, machine): &(u64, String)| {
            *machine != view.spec.own
                && probes
                    .routed
                    .is_none_or(|server| (server.epoch, server.is_open) < (*epoch, true))
        };
        if newest.is_some_and(is_unknown) && view.own.is_runtime_full {
            return Some("the machine's runtime directory is full".into());
        }
        // A primary that is not suspended has its lease, and so is still the current one.
        let is_served = |name: &String| match *name == view.spec.own {
            true => probes.postmaster.is_running,
            false => view.report(name).is_some_and(|other| other.database(id).cut_off.is_none()),
        };
        (is_admitted
            && view.lacks_majority(|_| true)
            && !last.is_some_and(|(_, name)| is_served(&name)))
        .then(|| "the machine reaches too few storage nodes for a quorum".into())
    }
}
