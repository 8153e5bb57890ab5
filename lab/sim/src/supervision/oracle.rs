//! What must hold. It is judged by the state of the world, and not by what a machine believes.

use std::time::Duration;

use quorate_plane::agent::Role;
use quorate_plane::machine::Effect;
use quorate_plane::tenure::Symptom;

use super::faults::Fault;
use super::world::{Shape, TICK, World, ZONES};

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
    /// A fault of one machine or process does not keep the database from its clients.
    Available,
    /// Without faults there is one primary, one standby, and two running nodes in each zone.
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
}

impl World {
    pub(super) fn fail(&mut self, property: Property, detail: String) {
        self.violation.get_or_insert(Violation { property, detail, trace: Vec::new() });
    }

    pub(super) fn observe_round(&mut self, host: usize, elapsed: Duration) {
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
        observed.missed = misses.then_some(self.now).or(observed.missed);
    }

    fn responds(&self, host: usize, peer: usize) -> bool {
        self.is_linked(host, peer) && self.hosts[peer].report().is_some()
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "no rule concerns the other effects")]
    pub(super) fn check_effect(&mut self, host: usize, effect: &Effect) {
        let own = &self.hosts[host];
        let Some(supervisor) = &own.supervisor else { return };
        let observed = &supervisor.observed;
        let is_node =
            |slot: &String| own.processes.get(slot).is_some_and(|it| it.role == Role::Node);
        let broken = match effect {
            Effect::Spawn { .. } if !supervisor.is_admitted => Some(Property::AdmittedFirst),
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

    /// Returns whether some endpoint leads to a primary that commits.
    pub(super) fn is_available(&self) -> bool {
        let Some((active, slot)) = self.active() else { return false };
        let own = &self.hosts[active];
        let is_open =
            own.servers.get(slot).is_some_and(|server| server.state.is_open && !server.is_hung);
        let leads = |host: usize| {
            self.hosts[host].report().is_some_and(|report| report.cut_off.is_none())
                && self.responds(host, active)
        };
        is_open
            && self.has_quorum(active)
            && own.disk_hangs_since.is_none()
            && self.all().any(leads)
    }

    /// Checks the state after `fault` has lasted alone.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the cluster tolerates the other faults")]
    pub(super) fn check_outcome(&mut self, fault: Fault) -> Result<(), Violation> {
        let is_stopped = |host: usize| self.hosts[host].processes.is_empty();
        let (property, holds) = match fault {
            Fault::StopAll => (
                Property::CleanStop,
                self.all().all(is_stopped) && !self.volume.has_forced_shutdown,
            ),
            Fault::StopDatabase => {
                (Property::CleanStop, self.active().is_none() && !self.volume.has_forced_shutdown)
            }
            Fault::Outnumber(host) => (Property::OutnumberedRunsNothing, is_stopped(host)),
            Fault::Mount => (Property::MountKeepsVolume, self.volume.is_mounted),
            Fault::PowerLoss(_)
            | Fault::Stop(_)
            | Fault::Freeze(_)
            | Fault::HungDisk(_)
            | Fault::FailingStart(_)
                if self.is_alone() =>
            {
                return Ok(());
            }
            _ => (Property::Available, self.is_available()),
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
        let count = |role| processes().filter(|process| process.role == role).count();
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
                    report.cut_off.is_none() && !report.is_leaving && !report.is_starting
                })
        };
        let writers = if self.shape == Shape::LoneWriter { 1 } else { 2 };
        let checks = [
            (self.all().all(is_steady), "a machine refuses clients"),
            (self.is_available(), "there is no primary"),
            (count(Role::Writer) == writers, "there is not exactly one standby"),
            (ZONES.iter().all(is_placed), "a zone does not have two disks"),
            (cluster.nodes.iter().all(|node| self.serves(node, 0)), "a node is down"),
            (count(Role::Node) == cluster.nodes.len(), "a retired node runs"),
            (count(Role::Replica) == cluster.replicas.len(), "a replica is down"),
            (processes().all(|process| process.stopping_since.is_none()), "a process is stopping"),
        ];
        checks.into_iter().find(|(holds, _)| !holds).map(|(_, weakness)| weakness)
    }

    /// Advances until the cluster has been at its full strength for a while.
    pub(super) fn settle(&mut self) -> Result<(), Violation> {
        let deadline = self.now + SETTLE_MAX;
        let mut weak = self.now;
        while self.now - weak < STEADY_TIME {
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
