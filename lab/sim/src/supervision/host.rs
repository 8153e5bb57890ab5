//! One simulated machine: what its supervisor measures, and how its effects turn out.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use quorate_plane::agent::Role;
use quorate_plane::machine::{
    Chore, Contact, DatabaseId, DatabaseProbes, Effect, Ending, Findings, Input, Machine,
    MachineReport, NodeState, Order, Postmaster, Probes, STANDBY, WRITER,
};

use super::operations::Task;
use super::oracle::Observed;
use super::volume::{Process, Server};
use super::world::{DATABASES, TICK, World};

/// How long a replacement takes.
const REPAIR_TIME: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Host {
    pub(super) name: String,
    pub(super) supervisor: Option<Supervisor>,
    /// By slot.
    pub(super) processes: BTreeMap<String, Process>,
    /// Its writers' servers, by slot.
    pub(super) servers: BTreeMap<String, Server>,
    pub(super) disks: BTreeMap<String, u64>,
    /// Those that are older copies. Any other machine knows that.
    pub(super) reverted: BTreeSet<String>,
    /// The index of the newest metadata that it knows.
    pub(super) known: usize,
    /// Whether the service manager starts the supervisor when there is none.
    pub(super) is_enabled: bool,
    pub(super) is_frozen: bool,
    pub(super) disk_hangs_since: Option<Duration>,
    pub(super) is_disk_full: bool,
    pub(super) is_runtime_full: bool,
    pub(super) fails_to_start: bool,
    /// Whether a machine of another founding answers in its place.
    pub(super) is_foreign: bool,
}

pub(super) struct Supervisor {
    pub(super) machine: Machine,
    pub(super) started: Duration,
    pub(super) last_round: Duration,
    /// The machines with whose memory it has compared its disks.
    pub(super) checked: Option<BTreeSet<String>>,
    /// When each machine last responded.
    pub(super) heard: Vec<Option<Duration>>,
    /// The index of the last metadata that the machine was given.
    pub(super) told: Option<usize>,
    /// Inputs, each with the time at which it arrives.
    pub(super) inbox: Vec<(Duration, Input)>,
    /// The effects on processes. A start waits for a hung disk, and the others for that.
    queue: VecDeque<Effect>,
    /// The node that it is replacing, and when that is done.
    repair: Option<(Option<String>, Duration)>,
    pub(super) tasks: Vec<Task>,
    pub(super) observed: Observed,
}

impl Host {
    pub(super) fn new(name: &str) -> Self {
        Self { name: name.into(), ..Self::default() }
    }

    /// Returns the report with which it responds to another machine, if it does.
    pub(super) fn report(&self) -> Option<&MachineReport> {
        let report = self.supervisor.as_ref()?.machine.report();
        (!self.is_frozen && !report.has_withdrawn).then_some(report)
    }

    /// Returns the writer whose server has the highest state.
    fn last_server(&self, id: &DatabaseId) -> Option<(&'static str, &Server)> {
        let server = |writer| Some((writer, self.servers.get(&id.slot(writer))?));
        [WRITER, STANDBY].into_iter().filter_map(server).max_by_key(|(_, server)| server.state)
    }
}

impl World {
    /// Starts the supervisor of `host`, unless it has one, and again whenever that exits.
    pub(super) fn boot(&mut self, host: usize) {
        self.hosts[host].is_enabled = true;
        if self.hosts[host].supervisor.is_some() {
            return;
        }
        let spec = self.spec(host);
        let is_mounted = self.volumes[0].is_mounted;
        // The orders with which `quorate up` follows a start.
        let start = [
            Order::Release { slot: WRITER, takes_over: !is_mounted },
            Order::Release { slot: STANDBY, takes_over: false },
            Order::EndStart,
        ];
        let times = (1..).map(|seconds| self.now + Duration::from_secs(seconds));
        let inbox = times.zip(start.map(Input::Order)).filter(|_| spec.withholds_writers).collect();
        self.hosts[host].supervisor = Some(Supervisor {
            machine: Machine::new(self.bug, spec),
            started: self.now,
            last_round: self.now,
            checked: None,
            heard: vec![None; self.hosts.len()],
            told: None,
            inbox,
            queue: VecDeque::new(),
            repair: None,
            tasks: Vec::new(),
            observed: Observed::default(),
        });
    }

    /// Ends the supervisor of `host`. Its processes exit with it.
    pub(super) fn power_off(&mut self, host: usize) {
        let own = &mut self.hosts[host];
        own.supervisor = None;
        own.processes.clear();
        own.servers.clear();
    }

    /// Gives `input` to the supervisor of `host` in its next round.
    pub(super) fn send(&mut self, host: usize, input: Input) {
        let due = self.now + TICK;
        self.hosts[host].supervisor.iter_mut().for_each(|own| own.inbox.push((due, input.clone())));
    }

    /// Compares the disks of `host` with what the machines remember that it has heard earlier.
    fn check_disks(&mut self, host: usize) {
        let names = Vec::from_iter(self.hosts.iter().map(|host| host.name.clone()));
        let Host { supervisor: Some(own), disks, reverted, disk_hangs_since: None, .. } =
            &mut self.hosts[host]
        else {
            return;
        };
        let is_known = |name: &String| {
            matches!(own.machine.view().peers.get(name), Some(Contact::Reachable(_)))
        };
        let checked = BTreeSet::from_iter(names.into_iter().filter(is_known));
        if !checked.is_empty() {
            std::mem::take(reverted).iter().for_each(|node| _ = disks.remove(node));
        }
        own.checked = Some(checked);
    }

    pub(super) fn probe(&mut self, host: usize) -> Probes {
        self.check_disks(host);
        let own = &self.hosts[host];
        let mut probes = Probes { has_files: true, has_data: true, ..Probes::default() };
        if let Some(supervisor) = &own.supervisor {
            probes.checked.clone_from(&supervisor.checked);
            probes.is_driver_stalled = !supervisor.queue.is_empty();
            probes.is_repairing = supervisor.repair.is_some();
        }
        // A cluster's only machine has no watch on its disks.
        if !self.is_alone() {
            probes.disks.clone_from(&own.disks);
            probes.disk_wait =
                own.disk_hangs_since.map_or(Duration::ZERO, |since| self.now - since);
            probes.is_disk_full = own.is_disk_full;
        }
        probes.is_runtime_full = own.is_runtime_full;
        let ids = DATABASES.into_iter().take(self.volumes.len());
        probes.databases.extend(ids.map(|id| (id.clone(), self.probe_database(host, &id))));
        probes
    }

    fn probe_database(&self, host: usize, id: &DatabaseId) -> DatabaseProbes {
        let own = &self.hosts[host];
        let last = own.last_server(id);
        let postmaster = last.map(|(_, server)| Postmaster {
            is_running: server.state.is_open && self.has_quorum(host),
            is_hung: server.is_hung || (server.state.is_open && self.are_nodes_frozen),
            has_problem: server.has_problem,
            is_attended: false,
        });
        let routed = self.hosts.iter().filter(|_| !own.is_runtime_full);
        let routed = routed.filter_map(|other| other.last_server(id)).chain(last);
        DatabaseProbes {
            server: last.map(|(writer, server)| (writer, server.state)),
            postmaster: postmaster.unwrap_or_default(),
            routed: routed.map(|(_, server)| server.state).max(),
            ..DatabaseProbes::default()
        }
    }

    fn maintain(&mut self, host: usize, chores: Vec<Chore>) {
        for chore in chores {
            if let Chore::Adopt(operation) = chore {
                self.adopt(host, &operation);
            }
        }
        let Host { processes, disks, .. } = &self.hosts[host];
        let mut nodes = processes.iter().filter(|(_, it)| it.role == Role::Node && self.is_alone());
        let missing = nodes.find(|(name, _)| !disks.contains_key(*name));
        let missing_log = missing.map(|(name, _)| name.clone());
        self.send(host, Input::Maintained(Findings { missing_log, ..Findings::default() }));
    }

    pub(super) fn perform(&mut self, host: usize, effect: Effect) {
        match &effect {
            Effect::Spawn { slot, takes_over: true } => {
                self.log(host, format!("spawn {}, which takes over", slot.name))
            }
            Effect::Spawn { slot, .. } => self.log(host, format!("spawn {}", slot.name)),
            Effect::Stop(slot) => self.log(host, format!("stop {slot}")),
            Effect::Kill(slot) => self.log(host, format!("kill {slot}")),
            Effect::Abort(slot, symptom) => self.log(host, format!("abort {slot}: {symptom:?}")),
            Effect::Repair(node) => {
                self.log(host, format!("replace {}", node.as_deref().unwrap_or("any")))
            }
            Effect::Exit { .. } => self.log(host, "exit"),
            Effect::Depart
            | Effect::Examine(_)
            | Effect::Maintain(_)
            | Effect::Query
            | Effect::CancelRepair
            | Effect::Event(_) => {}
        }
        let now = self.now;
        let Some(supervisor) = &mut self.hosts[host].supervisor else { return };
        match effect {
            Effect::Spawn { .. } | Effect::Stop(_) | Effect::Kill(_) | Effect::Depart => {
                supervisor.queue.push_back(effect);
            }
            Effect::Abort(slot, _) => self.end(host, &slot, Ending::Failed),
            Effect::Examine(database) => self.send(host, self.examine(host, database)),
            Effect::Maintain(chores) => self.maintain(host, chores),
            Effect::Query => self.send(host, self.query(host)),
            Effect::Repair(node) => supervisor.repair = Some((node, now + REPAIR_TIME)),
            Effect::CancelRepair => {
                if supervisor.repair.take().is_some() {
                    self.send(host, Input::Repaired { has_failed: false });
                }
            }
            Effect::Event(_) => {}
            Effect::Exit { .. } => {
                self.power_off(host);
                if self.hosts[host].is_enabled {
                    self.boot(host);
                }
            }
        }
    }

    /// Carries out the queued effects of `host`, as far as its disk allows.
    #[expect(clippy::wildcard_enum_match_arm, reason = "no other is queued")]
    pub(super) fn drive(&mut self, host: usize) {
        let can_start = self.hosts[host].disk_hangs_since.is_none();
        while let Some(supervisor) = &mut self.hosts[host].supervisor
            && let Some(effect) = supervisor
                .queue
                .pop_front_if(|next| can_start || !matches!(next, Effect::Spawn { .. }))
        {
            match effect {
                Effect::Spawn { slot, .. }
                    if slot.role == Role::Node
                        && !self.hosts[host].disks.contains_key(&slot.name) =>
                {
                    self.send(host, Input::Exited(slot.name, Ending::DiskLost));
                }
                Effect::Spawn { slot, takes_over } => {
                    let process = Process::new(slot.role, takes_over, self.now);
                    self.hosts[host].processes.insert(slot.name.clone(), process);
                    self.send(host, Input::Ready(slot.name));
                }
                Effect::Stop(slot) => {
                    let process = self.hosts[host].processes.get_mut(&slot);
                    process.into_iter().for_each(|process| process.stopping_since = Some(self.now));
                }
                Effect::Kill(slot) => self.end(host, &slot, Ending::Failed),
                _ => self.send(host, Input::Prepared),
            }
        }
    }

    /// Finishes the replacement of `host` once it is due. The new node takes over in one step.
    pub(super) fn continue_repair(&mut self, host: usize) {
        let now = self.now;
        let Some(supervisor) = &mut self.hosts[host].supervisor else { return };
        let Some((name, _)) = supervisor.repair.take_if(|(_, due)| *due <= now) else { return };
        let view = supervisor.machine.view().clone();
        let old =
            self.cluster().nodes.iter().find(|node| Some(&node.name) == name.as_ref()).cloned();
        let is_possible = self.has_quorum(host) && self.active(0).is_some();
        let placed = old.filter(|_| is_possible).and_then(|old| {
            let (machine, zone) = view.place(self.bug, old.position, None).ok()?;
            Some((old, machine.to_owned(), zone.to_owned()))
        });
        self.send(host, Input::Repaired { has_failed: placed.is_none() });
        let Some((old, machine, zone)) = placed else { return };
        self.last_id += 1;
        let disk = self.last_id;
        let name = format!("{zone}{}", self.metadata.len() + 2);
        let target = self.host_of(&machine);
        self.hosts[target].disks.insert(name.clone(), disk);
        let new = NodeState { name, machine, zone, disk, revision: disk, ..old.clone() };
        self.update(host, |cluster| cluster.nodes[old.position] = new);
    }
}
