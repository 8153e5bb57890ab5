//! What must hold. It is judged by the state of the world, and not by what a machine believes.

use std::time::Duration;

use quorate_plane::agent::Role;
use quorate_plane::machine::{Effect, UNREACHABLE_AFTER};
use quorate_plane::tenure::Symptom;

use super::faults::Fault;
use super::operations::Kind;
use super::volume::database_of;
use super::world::{DATABASES, Shape, TICK, World, ZONES};

/// How long a cluster without faults may take to return to its full strength.
const SETTLE_MAX: Duration = Duration::from_secs(150);

/// How long it must then stay so.
const STEADY_TIME: Duration = Duration::from_secs(3);

/// The most that the gap between two rounds shows about the time between them.
const GAP_MAX: Duration = Duration::from_secs(1);

/// How long after its supervisor has returned a writer may still be fenced for its absence.
const FENCING_DELAY_MAX: Duration = Duration::from_secs(30);

/// A rule of supervision.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Property {
    /// A machine starts nothing before the others have checked its identity and its disks.
    AdmittedFirst,
    /// No node starts on an older copy of its disk, if a reachable machine knows of that.
    RevertedDiskUnused,
    /// A writer is killed for a hang only after its supervisor has watched that for its limit.
    SymptomObserved,
    /// A writer is fenced only if its supervisor does not respond.
    FencedOnlyUnattended,
    /// A machine's nodes stop after its writers and its replicas.
    NodesStopLast,
    /// A node without a log is stopped only while all others run.
    LoglessNodeSpared,
    /// A stop of all machines lets the primary shut down.
    CleanStop,
    /// No writer of the cluster takes the volume from a mount.
    MountKeepsVolume,
    /// A machine that another founding outnumbers runs nothing.
    OutnumberedRunsNothing,
    /// A destructive action begins only while its client attends.
    ActsOnlyAttended,
    /// An operation that is reported as rolled back has had no effect, and has none later.
    RollbackIsTrue,
    /// A backtrack does not begin while another operation is restarting its primary.
    OperationsTakeTurns,
    /// A fault of one machine or process does not keep the database from its clients.
    Available,
    /// Without faults each database has one primary and one standby, each zone has two running
    /// nodes, and every operation ends.
    Settles,
}

/// A run that has broken a rule.
#[derive(Debug, thiserror::Error)]
#[error("{property:?}: {detail}\n{}", trace.join("\n"))]
pub struct Violation {
    /// The rule.
    pub property: Property,
    /// What has happened.
    pub detail: String,
    /// The faults and effects before it.
    pub trace: Vec<String>,
}

/// What a running supervisor has had the chance to see.
#[derive(Default)]
pub(super) struct Observed {
    hung_disk: Duration,
    hung_postmaster: Duration,
    /// When it last missed a machine.
    missed: Option<Duration>,
    /// Whether it has heard another before it was admitted.
    has_witness: bool,
}

impl World {
    pub(super) fn fail(&mut self, property: Property, detail: String) {
        self.violation.get_or_insert(Violation { property, detail, trace: Vec::new() });
    }

    pub(super) fn observe_round(&mut self, host: usize, elapsed: Duration, was_admitted: bool) {
        let misses = self.all().any(|peer| !self.responds(host, peer));
        let own = &mut self.hosts[host];
        let Some(supervisor) = &mut own.supervisor else { return };
        let observed = &mut supervisor.observed;
        let count = |time: Duration, holds| {
            if holds { time + elapsed.min(GAP_MAX) } else { Duration::ZERO }
        };
        observed.hung_disk = count(observed.hung_disk, own.disk_hangs_since.is_some());
        let is_hung = own.servers.values().any(|server| server.is_hung);
        observed.hung_postmaster = count(observed.hung_postmaster, is_hung);
        let has_heard = supervisor.heard.contains(&Some(self.now));
        observed.has_witness |= has_heard && !was_admitted;
        observed.missed = misses.then_some(self.now).or(observed.missed);
    }

    pub(super) fn responds(&self, host: usize, peer: usize) -> bool {
        self.is_linked(host, peer) && self.hosts[peer].report().is_some()
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "no rule concerns the other effects")]
    pub(super) fn check_effect(&mut self, host: usize, effect: &Effect) {
        let own = &self.hosts[host];
        let Some(supervisor) = &own.supervisor else { return };
        let observed = &supervisor.observed;
        let is_node =
            |slot: &String| own.processes.get(slot).is_some_and(|it| it.role == Role::Node);
        let is_informed = supervisor.heard.iter().flatten().count() + 1 == self.hosts.len()
            || self.now - supervisor.started >= UNREACHABLE_AFTER;
        let is_admitted = self.is_alone() || (is_informed && supervisor.checked.is_some());
        let broken = match effect {
            Effect::Spawn { .. } if !is_admitted => Some(Property::AdmittedFirst),
            Effect::Spawn { slot, .. } if own.reverted.contains(&slot.name) => {
                observed.has_witness.then_some(Property::RevertedDiskUnused)
            }
            Effect::Spawn { takes_over: true, .. } if !self.is_alone() => {
                let is_recent = observed.missed.is_some_and(|at| self.now - at < FENCING_DELAY_MAX);
                (!is_recent).then_some(Property::FencedOnlyUnattended)
            }
            Effect::Abort(_, symptom @ Symptom::HungDisk) => {
                (observed.hung_disk < symptom.limit()).then_some(Property::SymptomObserved)
            }
            Effect::Abort(_, symptom @ Symptom::HungPostmaster) => {
                (observed.hung_postmaster < symptom.limit()).then_some(Property::SymptomObserved)
            }
            Effect::Stop(slot) if is_node(slot) && !supervisor.machine.report().is_outnumbered => {
                (!own.processes.keys().all(is_node)).then_some(Property::NodesStopLast)
            }
            Effect::Kill(slot)
                if is_node(slot) && self.is_alone() && !own.disks.contains_key(slot) =>
            {
                let nodes = &self.cluster().nodes;
                let is_listed = nodes.iter().any(|node| node.name == *slot);
                // An exit reaches the supervisor a round later.
                let is_down = |name: &String| !supervisor.machine.phase(name).is_alive();
                let has_others_down = nodes.iter().any(|node| is_down(&node.name));
                let is_leaving = supervisor.machine.report().is_leaving;
                (is_listed && has_others_down && !is_leaving).then_some(Property::LoglessNodeSpared)
            }
            _ => None,
        };
        if let Some(property) = broken {
            self.fail(property, format!("{}: {effect:?}", own.name));
        }
    }

    /// Returns whether `database` has a primary that commits.
    pub(super) fn is_open(&self, database: usize) -> bool {
        self.active(database).is_some_and(|(active, slot)| {
            let own = &self.hosts[active];
            own.servers.get(&slot).is_some_and(|server| server.state.is_open && !server.is_hung)
                && self.has_quorum(active)
                && own.disk_hangs_since.is_none()
        })
    }

    /// Returns whether some endpoint leads to that.
    fn is_available(&self, database: usize) -> bool {
        let Some((active, _)) = self.active(database) else { return false };
        let leads = |host: usize| {
            let report = self.hosts[host].report();
            report.is_some_and(|report| report.database(&DATABASES[database]).cut_off.is_none())
                && self.responds(host, active)
        };
        self.is_open(database) && self.all().any(leads)
    }

    /// Checks the state after `fault` has lasted alone.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the cluster tolerates the other faults")]
    pub(super) fn check_outcome(&mut self, fault: Fault) -> Result<(), Violation> {
        let is_stopped = |host: usize| self.hosts[host].processes.is_empty();
        let is_clean = !self.volumes.iter().any(|volume| volume.has_forced_shutdown);
        let (property, holds) = match fault {
            Fault::StopAll => (Property::CleanStop, self.all().all(is_stopped) && is_clean),
            Fault::Operate(Kind::Stop, stopped) if !self.is_alone() => {
                let is_right = |database| self.is_available(database) == (database != stopped);
                let has_stopped = self.active(stopped).is_none() && is_clean;
                (Property::CleanStop, has_stopped && self.databases().all(is_right))
            }
            Fault::Outnumber(host) => (Property::OutnumberedRunsNothing, is_stopped(host)),
            Fault::Mount => (Property::MountKeepsVolume, self.volumes[0].is_mounted),
            Fault::FreezeNodes => return Ok(()),
            Fault::PowerLoss(_)
            | Fault::Stop(_)
            | Fault::Freeze(_)
            | Fault::HungDisk(_)
            | Fault::FullDisk(_)
            | Fault::FailingStart(_)
                if self.is_alone() =>
            {
                return Ok(());
            }
            _ => (Property::Available, self.databases().all(|it| self.is_available(it))),
        };
        if !holds {
            self.fail(property, format!("after {fault:?}"));
        }
        self.advance(Duration::ZERO)
    }

    /// Returns what the cluster lacks of its full strength.
    fn weakness(&self) -> Option<&'static str> {
        let cluster = self.cluster();
        let processes = || self.hosts.iter().flat_map(|host| host.processes.values());
        let count = |role, database| {
            let all = self.hosts.iter().flat_map(|host| &host.processes);
            all.filter(|(slot, it)| it.role == role && database_of(slot) == database).count()
        };
        let each = |holds: &dyn Fn(usize) -> bool| self.databases().all(holds);
        let is_placed = |zone: &&str| {
            let is_there = |machine: &str| self.zones_of(machine).contains(&zone.to_string());
            let nodes =
                cluster.nodes.iter().filter(|node| node.zone == *zone && is_there(&node.machine));
            nodes
                .filter(|node| {
                    self.hosts[self.host_of(&node.machine)].disks.contains_key(&node.name)
                })
                .count()
                == 2
        };
        let is_steady = |host| {
            self.responds(host, host)
                && self.hosts[host].report().is_some_and(|report| {
                    report.databases.values().all(|own| own.cut_off.is_none())
                        && !report.is_leaving
                        && !report.is_starting
                })
        };
        let writers = if self.shape == Shape::LoneWriter { 1 } else { 2 };
        let checks = [
            (self.all().all(is_steady), "a machine refuses clients"),
            (!self.has_operations(), "an operation has not ended"),
            (each(&|it| self.is_available(it)), "there is no primary"),
            (each(&|it| count(Role::Writer, it) == writers), "there is not exactly one standby"),
            (ZONES.iter().all(is_placed), "a zone does not have two disks"),
            (cluster.nodes.iter().all(|node| self.serves(node, 0)), "a node is down"),
            (count(Role::Node, 0) == cluster.nodes.len(), "a retired node runs"),
            (each(&|it| count(Role::Replica, it) == 1), "a replica is down"),
            (processes().all(|process| process.stopping_since.is_none()), "a process is stopping"),
        ];
        checks.into_iter().find(|(holds, _)| !holds).map(|(_, weakness)| weakness)
    }

    /// Advances until the cluster has been at its full strength for a while. An operator starts a
    /// stopped database once all operations have ended.
    pub(super) fn settle(&mut self) -> Result<(), Violation> {
        let deadline = self.now + SETTLE_MAX;
        let mut weak = self.now;
        while self.now - weak < STEADY_TIME {
            if !self.has_operations() && self.cluster().databases.values().any(|it| it.is_halted) {
                self.update_everywhere(|cluster| {
                    cluster.databases.values_mut().for_each(|it| it.is_halted = false);
                });
            }
            if let Some(weakness) = self.weakness() {
                weak = self.now;
                if self.now > deadline {
                    self.fail(Property::Settles, weakness.into());
                }
            }
            self.advance(TICK)?;
        }
        Ok(())
    }
}
