//! The machines of a simulated cluster, their links and their metadata.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::time::Duration;

use quorate_plane::Seeded;
use quorate_plane::healing::{Grace, REPLACE_AFTER};
use quorate_plane::machine::{
    ClusterState, Contact, DatabaseId, DatabaseState, Effect, Input, MachineSpec, NodeState,
    ReplicaState, Spec, UNREACHABLE_AFTER,
};

use super::host::Host;
use super::operations::Operation;
use super::oracle::Violation;
use super::volume::Volume;

pub(super) const TICK: Duration = Duration::from_millis(100);

pub(super) const DATABASES: [DatabaseId; 2] =
    [DatabaseId::MAIN, DatabaseId(Cow::Borrowed("other"))];

pub(super) const ZONES: [&str; 3] = ["a", "b", "c"];

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Shape {
    /// One machine without a standby.
    LoneWriter,
    One,
    Three,
    /// Three, a spare that is a writer, and one for a replica.
    Five,
}

pub(super) struct World {
    pub(super) shape: Shape,
    pub(super) bug: Seeded,
    pub(super) now: Duration,
    pub(super) hosts: Vec<Host>,
    /// The machine that cannot connect, and the one to which it cannot.
    pub(super) cuts: BTreeSet<(usize, usize)>,
    pub(super) are_nodes_frozen: bool,
    /// Every chosen value of the metadata, oldest first.
    pub(super) metadata: Vec<ClusterState>,
    /// That of each of the first [`DATABASES`].
    pub(super) volumes: Vec<Volume>,
    /// All that were requested. The index is the ID.
    pub(super) operations: Vec<Operation>,
    /// The last ID of a process or a disk.
    pub(super) last_id: u64,
    pub(super) violation: Option<Violation>,
    trace: Vec<String>,
    /// The time from which the trace counts.
    traced_since: Duration,
}

fn machines(shape: Shape) -> Vec<MachineSpec> {
    let machine = |number: u8, zones: &[&str], nodes| MachineSpec {
        name: format!("m{number}"),
        zones: zones.iter().map(ToString::to_string).collect(),
        nodes,
        is_writer: number < 5,
        priority: number,
    };
    let three = (1..).zip(ZONES).map(|(number, zone)| machine(number, &[zone], 2));
    match shape {
        Shape::LoneWriter | Shape::One => vec![machine(1, &ZONES, 6)],
        Shape::Three => three.collect(),
        Shape::Five => three.chain([machine(4, &["a"], 0), machine(5, &[], 0)]).collect(),
    }
}

impl World {
    /// Returns a cluster whose supervisors have just started.
    pub(super) fn new(shape: Shape, databases: usize, bug: Seeded) -> Self {
        let specs = machines(shape);
        let mut hosts = Vec::from_iter(specs.iter().map(|spec| Host::new(&spec.name)));
        let mut cluster = ClusterState::default();
        for (position, zone) in ZONES.iter().flat_map(|zone| [zone; 2]).enumerate() {
            let host = &mut hosts[position / 2 % specs.len()];
            let (name, disk) = (format!("{zone}{}", position % 2 + 1), position as u64);
            host.disks.insert(name.clone(), disk);
            cluster.nodes.push(NodeState {
                name,
                machine: host.name.clone(),
                zone: zone.to_string(),
                position,
                revision: disk,
                disk,
                is_voter: true,
                must_leave: false,
            });
        }
        let last = specs.iter().rev().take(1).map(|machine| machine.name.clone());
        let replicas = last.map(|machine| ReplicaState { name: "reader1".into(), machine });
        let database = DatabaseState { replicas: replicas.collect(), is_halted: false };
        cluster
            .databases
            .extend(DATABASES.map(|id| (id, database.clone())).into_iter().take(databases));
        let mut world = Self {
            shape,
            bug,
            now: Duration::ZERO,
            hosts,
            cuts: BTreeSet::new(),
            are_nodes_frozen: false,
            last_id: cluster.nodes.len() as u64,
            metadata: vec![cluster],
            volumes: vec![Volume::default(); databases],
            operations: Vec::new(),
            violation: None,
            trace: Vec::new(),
            traced_since: Duration::ZERO,
        };
        world.all().for_each(|host| world.boot(host));
        world
    }

    pub(super) fn all(&self) -> std::ops::Range<usize> {
        0..self.hosts.len()
    }

    pub(super) fn databases(&self) -> std::ops::Range<usize> {
        0..self.volumes.len()
    }

    pub(super) const fn is_alone(&self) -> bool {
        self.hosts.len() == 1
    }

    pub(super) fn cluster(&self) -> &ClusterState {
        &self.metadata[self.metadata.len() - 1]
    }

    pub(super) fn host_of(&self, machine: &str) -> usize {
        self.hosts.iter().position(|host| host.name == machine).unwrap_or_default()
    }

    pub(super) fn zones_of(&self, machine: &str) -> Vec<String> {
        machines(self.shape).swap_remove(self.host_of(machine)).zones
    }

    pub(super) fn is_linked(&self, from: usize, to: usize) -> bool {
        !self.cuts.contains(&(from, to))
    }

    pub(super) fn spec(&mut self, host: usize) -> Spec {
        self.last_id += 1;
        let lost = if self.is_alone() { Duration::ZERO } else { Duration::from_secs(10) };
        Spec {
            own: self.hosts[host].name.clone(),
            process: self.last_id,
            machines: machines(self.shape),
            has_standby: self.shape == Shape::One,
            has_postgres: true,
            grace: Grace { lost, unreachable: REPLACE_AFTER },
            takes_over: false,
            withholds_writers: self.is_alone(),
        }
    }

    /// Returns whether `host` reaches enough voters to update the metadata.
    pub(super) fn can_update(&self, host: usize) -> bool {
        let votes = |node: &&NodeState| {
            let voter = self.host_of(&node.machine);
            let own = &self.hosts[voter];
            let is_writable = own.disks.contains_key(&node.name) && !own.is_disk_full;
            // A cluster's only machine has no votes, and runs operations on a full disk.
            self.responds(host, voter)
                && own.disk_hangs_since.is_none()
                && (is_writable || self.is_alone())
        };
        2 * self.cluster().nodes.iter().filter(votes).count() > self.cluster().nodes.len()
    }

    /// Chooses new metadata, which `host` knows first.
    pub(super) fn update(&mut self, host: usize, change: impl FnOnce(&mut ClusterState)) {
        let mut next = self.cluster().clone();
        change(&mut next);
        self.metadata.push(next);
        self.hosts[host].known = self.metadata.len() - 1;
    }

    pub(super) fn log(&mut self, host: usize, text: impl std::fmt::Display) {
        self.log_line(format!("{}: {text}", self.hosts[host].name));
    }

    pub(super) fn log_line(&mut self, line: String) {
        let time = (self.now - self.traced_since).as_secs_f64();
        self.trace.push(format!("{time:04.1} {line}"));
    }

    /// Returns what has happened since the last call.
    pub(super) fn take_trace(&mut self) -> Vec<String> {
        self.traced_since = self.now;
        std::mem::take(&mut self.trace)
    }

    pub(super) fn advance(&mut self, duration: Duration) -> Result<(), Violation> {
        let end = self.now + duration;
        while self.now < end && self.violation.is_none() {
            self.now += TICK;
            for host in self.all() {
                self.run_processes(host);
                self.run_supervisor(host);
            }
        }
        match self.violation.take() {
            Some(violation) => Err(Violation { trace: self.take_trace(), ..violation }),
            None => Ok(()),
        }
    }

    /// Returns what `host` hears of `peer` now, unless that is nothing new yet.
    fn poll(&mut self, host: usize, peer: usize) -> Option<Contact> {
        let other = &self.hosts[peer];
        let is_linked = self.is_linked(host, peer);
        if other.is_foreign && is_linked {
            return Some(Contact::Foreign);
        }
        let Some(report) = other.report().filter(|_| is_linked).cloned() else {
            let own = self.hosts[host].supervisor.as_ref()?;
            let last = own.machine.view().peers.get(&other.name);
            let has_left = matches!(last, Some(Contact::Reachable(report)) if report.is_leaving);
            let is_silent = own.heard[peer].is_none_or(|at| self.now - at >= UNREACHABLE_AFTER);
            return (has_left || is_silent).then_some(Contact::Silent);
        };
        let known = other.known;
        let own = &mut self.hosts[host];
        own.known = own.known.max(known);
        own.supervisor.as_mut()?.heard[peer] = Some(self.now);
        Some(Contact::Reachable(report))
    }

    fn run_supervisor(&mut self, host: usize) {
        if self.hosts[host].supervisor.is_none() || self.hosts[host].is_frozen {
            return;
        }
        let mut inputs = Vec::new();
        for peer in self.all().filter(|peer| *peer != host) {
            let name = self.hosts[peer].name.clone();
            inputs.extend(self.poll(host, peer).map(|contact| Input::Peer(name, contact)));
        }
        let probes = self.probe(host);
        let Host { supervisor: Some(own), known, .. } = &mut self.hosts[host] else { return };
        if own.told.replace(*known) != Some(*known) {
            inputs.push(Input::Cluster(self.metadata[*known].clone()));
        }
        inputs.push(Input::Probes(probes));
        inputs
            .extend(own.inbox.extract_if(.., |(due, _)| *due <= self.now).map(|(_, input)| input));
        let elapsed = self.now - std::mem::replace(&mut own.last_round, self.now);
        inputs.insert(0, Input::Elapsed(elapsed));
        inputs.push(Input::Decide);
        let was_admitted = own.machine.report().is_admitted;
        let mut effects: Vec<Effect> = Vec::new();
        inputs.into_iter().for_each(|input| own.machine.step(input, &mut effects));
        self.observe_round(host, elapsed, was_admitted);
        for effect in effects {
            self.check_effect(host, &effect);
            self.perform(host, effect);
        }
        self.drive(host);
        self.continue_repair(host);
        self.run_tasks(host);
    }
}
