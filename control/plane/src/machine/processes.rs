//! Which processes a machine is meant to run. The [`Agent`](crate::agent::Agent) starts and stops
//! them.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;

use super::{ClusterState, Effect, Ending, Event, Machine, NodeState, STANDBY, Spec, WRITER};
use crate::PlaneBug;
use crate::agent::{self, Exit, Intent, Phase, Role, Slot, Want};
use crate::duty::{Circumstances, Duty};
use crate::standby::{Candidate, Situation};
use crate::tenure::Fitness;

#[derive(Clone, Debug)]
pub(super) struct Processes {
    duty: Duty,
    /// Whether the next round restarts the writer, so that it fences the active one.
    pub(super) must_take_over: bool,
    /// The epoch of the last writer that this machine has known to be active.
    active_epoch: u64,
    /// The writers that are not to be started.
    withheld: Vec<&'static str>,
    /// The node that a repair waits for.
    pub(super) awaited: Option<String>,
    /// The revision of each node and writer that has been started, and whether more than once.
    starts: BTreeMap<String, (u64, bool)>,
}

impl Processes {
    pub(super) fn new(spec: &Spec) -> Self {
        Self {
            duty: Duty::new(spec.takes_over),
            must_take_over: false,
            active_epoch: 0,
            withheld: if spec.withholds_writers { vec![WRITER, STANDBY] } else { Vec::new() },
            awaited: None,
            starts: BTreeMap::new(),
        }
    }

    pub(super) fn release(&mut self, slot: &str, takes_over: bool) {
        self.withheld.retain(|withheld| *withheld != slot);
        self.duty = Duty::new(takes_over);
    }

    fn has_started(&self, slot: &Slot) -> bool {
        self.starts.get(&slot.name).is_some_and(|(revision, _)| *revision == slot.revision)
    }

    fn record_start(&mut self, slot: &Slot) {
        let is_restart = self.has_started(slot);
        self.starts.insert(slot.name.clone(), (slot.revision, is_restart));
    }
}

impl Machine {
    /// Passes `input` to the agent.
    pub(super) fn act(&mut self, input: agent::Input<'_>, effects: &mut Vec<Effect>) {
        for effect in self.agent.step(self.bug, input) {
            effects.push(match effect {
                agent::Effect::Spawn(slot) => {
                    if slot.role != Role::Replica {
                        self.processes.record_start(&slot);
                    }
                    let is_writer = matches!(slot.role, Role::Standby | Role::Writer);
                    Effect::Spawn { takes_over: is_writer && self.processes.duty.start(), slot }
                }
                agent::Effect::Stop(name) => Effect::Stop(name),
                agent::Effect::Kill(name) => Effect::Kill(name),
            });
        }
    }

    pub(super) fn ready(&mut self, name: String, effects: &mut Vec<Effect>) {
        self.act(agent::Input::Ready(&name), effects);
        effects.extend(self.processes.starts.get(&name).map(|(_, is_restart)| {
            Effect::Event(if *is_restart { Event::Restarted(name) } else { Event::Started(name) })
        }));
    }

    pub(super) fn exited(&mut self, name: &str, ending: Ending) {
        let is_writer = |slot: &Slot| matches!(slot.role, Role::Standby | Role::Writer);
        let is_writer = self.agent.alive().any(|slot| slot.name == name && is_writer(slot));
        // A writer that restarts as a standby fences no other.
        let has_standbys = !self.view.spec.is_alone() || self.view.spec.has_standby;
        let exit = match ending {
            Ending::Clean if is_writer && has_standbys => Exit::HandedOver,
            Ending::MayBeFenced if is_writer && !has_standbys => Exit::Fenced,
            Ending::DiskLost => Exit::DiskLost,
            Ending::Clean | Ending::MayBeFenced | Ending::Failed => Exit::Failed,
        };
        self.agent.step(self.bug, agent::Input::Exited(name, exit));
    }

    pub(super) fn stop_without_log(&mut self, node: String, effects: &mut Vec<Effect>) {
        // A running repair may be copying from that node.
        if self.holds_restarts() || self.probes.is_repairing {
            return;
        }
        let before = effects.len();
        self.act(agent::Input::LogMissing(&node), effects);
        if effects.len() > before {
            effects.push(Effect::Event(Event::LogLost(node)));
        }
    }

    /// On one machine, a pause lets an operator try failures.
    pub(super) fn holds_restarts(&self) -> bool {
        self.view.spec.is_alone() && self.view.cluster.iter().any(|cluster| cluster.is_paused)
    }

    /// Returns the delay until the process of `slot` is restarted or replaced, if it will be.
    #[must_use]
    pub fn restart_delay(&self, slot: &str) -> Option<Duration> {
        let Phase::Waiting(delay) = self.agent.phase(slot) else { return None };
        (!self.holds_restarts()).then_some(delay)
    }

    pub(super) fn run_processes(
        &mut self,
        elapsed: Duration,
        is_leaving: bool,
        effects: &mut Vec<Effect>,
    ) {
        let mut intent =
            Intent { is_leaving, is_blocked: self.repairs.is_blocked(), ..Intent::default() };
        if self.admitted().is_some() {
            intent.slots = self.writers(elapsed, is_leaving);
        }
        let mut foreign = Vec::new();
        if let Some(cluster) = self.admitted() {
            intent.slots.extend(self.replicas(cluster, is_leaving));
            let is_foreign = |slot: &Slot| self.probes.elsewhere.contains(&slot.name);
            let own: Vec<Slot>;
            (foreign, own) = self.nodes(cluster).partition(is_foreign);
            intent.slots.extend(own);
            let remote = cluster.nodes.iter().filter(|node| self.runs_on_another_machine(node));
            intent.nodes_elsewhere = foreign.len() + remote.count();
        }
        foreign.iter().for_each(|slot| self.processes.record_start(slot));
        let holds_restarts = self.holds_restarts();
        let is_ending = self.view.spec.is_alone() && self.view.own.is_leaving;
        for slot in intent.slots.iter_mut().filter(|slot| slot.want == Want::Run) {
            let is_awaited = self.processes.awaited.as_ref() == Some(&slot.name);
            let is_held = holds_restarts && self.processes.has_started(slot) && !is_awaited;
            let is_late = is_ending && slot.role != Role::Node;
            if is_held || is_late || !self.probes.has_files {
                slot.want = Want::Hold;
            }
        }
        self.act(agent::Input::Intent(&intent), effects);
    }

    fn replicas<'a>(
        &'a self,
        cluster: &'a ClusterState,
        is_leaving: bool,
    ) -> impl Iterator<Item = Slot> {
        let own = &self.view.own;
        let is_barred = own.is_outnumbered || own.is_starting || self.probes.forbids_replicas;
        let may_run = !(is_barred || cluster.is_halted || is_leaving);
        let replicas = cluster.replicas.iter();
        let own = replicas.filter(move |replica| may_run && replica.machine == self.view.spec.own);
        own.map(|replica| Slot::new(&replica.name, Role::Replica, Want::Run))
    }

    fn nodes<'a>(&'a self, cluster: &'a ClusterState) -> impl Iterator<Item = Slot> {
        let want = match (self.view.own.is_outnumbered, self.lingers()) {
            (true, _) => Want::Stop,
            (false, true) => Want::Linger,
            (false, false) => Want::Run,
        };
        // Without other machines, only a start finds out that a disk is lost, or has returned.
        let has_disk = |node: &&NodeState| {
            self.view.spec.is_alone() || self.probes.disks.get(&node.name) == Some(&node.disk)
        };
        cluster.nodes.iter().filter(has_disk).map(move |node| Slot {
            revision: node.revision,
            ..Slot::new(&node.name, Role::Node, want)
        })
    }

    fn runs_on_another_machine(&self, node: &NodeState) -> bool {
        let report = self.view.report(&node.machine).filter(|_| node.machine != self.view.spec.own);
        report.is_some_and(|report| {
            report.disks.contains_key(&node.name) && !report.troubles.contains_key(&node.name)
        })
    }

    fn writers(&mut self, elapsed: Duration, is_leaving: bool) -> Vec<Slot> {
        let spec = &self.view.spec;
        if !spec.machine(&spec.own).is_some_and(|own| own.is_writer) {
            return Vec::new();
        }
        if !spec.is_alone() {
            return vec![Slot::new(WRITER, Role::Writer, self.elect(elapsed, is_leaving))];
        }
        // With PostgreSQL both stop at once: the active one takes longer, whichever that is.
        let second = if spec.has_postgres { Role::Writer } else { Role::Standby };
        let all = [(WRITER, Role::Writer)]
            .into_iter()
            .chain(spec.has_standby.then_some((STANDBY, second)));
        let released = all.filter(|(slot, _)| !self.processes.withheld.contains(slot));
        released.map(|(slot, role)| Slot::new(slot, role, Want::Run)).collect()
    }

    /// Returns what is wanted of this machine's writer, among those of all machines.
    fn elect(&mut self, elapsed: Duration, is_leaving: bool) -> Want {
        let Self { view, servers, processes, .. } = self;
        let own = &*view.spec.own;
        // A fenced writer keeps its server's state as a standby, and that is the highest again when
        // its successor exits.
        let last = servers.iter().map(|(machine, server)| (*server, &**machine)).max();
        let current =
            last.filter(|(server, _)| server.is_open || server.epoch >= processes.active_epoch);
        processes.active_epoch = current.map_or(processes.active_epoch, |(server, _)| server.epoch);
        let runs_writer = |name| view.report(name).is_some_and(|report| report.writer.is_running());
        let active = current.filter(|(_, name)| runs_writer(name));
        let replicas = view.cluster.iter().flat_map(|cluster| &cluster.replicas);
        let writers = view.spec.machines.iter().filter(|machine| machine.is_writer);
        let candidates = writers.filter_map(|machine| {
            let name = &*machine.name;
            let report = view.report(name).filter(|report| name == own || !report.is_leaving)?;
            Some(Candidate {
                name,
                priority: machine.priority,
                has_replica: replicas.clone().any(|replica| replica.machine == name),
                fitness: report.fitness(),
                writer: report.writer,
            })
        });
        let situation = Situation {
            candidates: candidates.collect(),
            active: active.map(|(_, name)| name),
            is_open: active.is_some_and(|(server, _)| server.is_open),
            successor: view.reports().find_map(|report| report.successor.as_deref()),
        };
        let report = &view.own;
        // A start that cannot write its state files cannot report its failure either.
        let cannot_start =
            report.is_runtime_full && !(situation.active == Some(own) && situation.is_open);
        let machine = Circumstances {
            own,
            writer: report.writer,
            is_unfit: report.fitness() != Fitness::Fit,
            is_barred: report.has_withdrawn || cannot_start || report.is_outnumbered,
            lacks_quorum: report.lacks_quorum,
            is_stopped: view.cluster.iter().any(|cluster| cluster.is_halted),
            is_leaving,
            has_other_writer: view.reports().any(|other| other.writer.is_running()),
            must_take_over: core::mem::take(&mut processes.must_take_over),
        };
        let want = processes.duty.step(self.bug, elapsed, &situation, &machine);
        // A standby that is merely spare may be the primary by the time of a late stop.
        let must_stop =
            is_leaving || machine.is_stopped || machine.is_barred || machine.must_take_over;
        let may_wait = self.probes.is_driver_stalled && self.bug != Some(PlaneBug::StopsLate);
        if want == Want::Stop && !must_stop && may_wait { Want::Hold } else { want }
    }
}
