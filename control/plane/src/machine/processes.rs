//! Which processes a machine is meant to run. The [`Agent`](crate::agent::Agent) starts and stops
//! them.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use super::{ClusterState, DatabaseId, Effect, Ending, Event, Machine, NodeState};
use crate::agent::{self, Exit, Intent, Phase, Role, Slot, Want};

#[derive(Clone, Debug, Default)]
pub(super) struct Processes {
    /// The node that a repair waits for.
    pub(super) awaited: Option<String>,
    /// The revision of each node and writer that has been started, and whether more than once.
    starts: BTreeMap<String, (u64, bool)>,
}

impl Processes {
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
                    let database = self.databases.get_mut(&DatabaseId::of(&slot.name).0);
                    let writer = database.filter(|_| is_writer);
                    Effect::Spawn {
                        takes_over: writer.is_some_and(|it| it.election.duty.start()),
                        slot,
                    }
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
            self.for_each_database(|machine, database| {
                intent.slots.extend(machine.writers(database, elapsed, is_leaving));
                intent.slots.extend(machine.replicas(database, is_leaving));
            });
        }
        let mut foreign = Vec::new();
        if let Some(cluster) = self.admitted() {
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
}
