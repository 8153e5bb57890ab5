//! The decisions of one machine's supervisor, as one state machine: which processes run, when the
//! machine gives up or takes over the primary, when it repairs a node, and how it shuts down.
//!
//! Facts arrive as whole values, and replace earlier ones. [`Input::Decide`] then decides on all of
//! them. Whatever may block is an [`Effect`], whose result is a later input.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use crate::agent::{self, Agent, Phase, Slot};
use crate::healing::VolumeView;
use crate::tenure::Symptom;
use crate::{PlaneBug, Seeded};

mod departure;
mod facts;
mod health;
mod placement;
mod processes;
mod repair;
mod takeover;
mod view;

use departure::Departure;
pub use facts::{
    ClusterState, Contact, MachineReport, MachineSpec, NodeState, Postmaster, Probes, ReplicaState,
    ServerState, Spec,
};
use health::Health;
pub use health::{HUNG_DISK, OUTNUMBERED};
pub use placement::NoRoom;
use processes::Processes;
use repair::Repairs;
use takeover::Takeover;
pub use view::{View, is_disputed};

/// The slot of a machine's writer.
pub const WRITER: &str = "writer";

/// The slot of the second writer on a cluster's only machine.
pub const STANDBY: &str = "standby";

/// The most time that one round counts for. The supervisor may have been frozen.
const ELAPSED_MAX: Duration = Duration::from_secs(1);

/// What a machine reacts to.
#[derive(Clone, Debug)]
pub enum Input {
    /// This much time has passed. It precedes the inputs that have arrived meanwhile.
    Elapsed(Duration),
    /// The inputs of this round are complete.
    Decide,
    /// The newest metadata that is known to be chosen.
    Cluster(ClusterState),
    /// The state of another machine.
    Peer(String, Contact),
    /// What the machine has measured of itself.
    Probes(Probes),
    /// A request of an operation, or of the operator.
    Order(Order),
    /// The process of this slot has completed its start.
    Ready(String),
    /// The process of this slot has exited, or could not be started.
    Exited(String, Ending),
    /// [`Effect::Depart`] is done.
    Prepared,
    /// The shutdown of the primary, on whichever machine, has advanced.
    Progress,
    /// The result of [`Effect::Examine`].
    Examined {
        /// The machine whose writer is active, if any responds.
        active: Option<String>,
        /// Whether most nodes respond.
        has_quorum: bool,
    },
    /// The result of [`Effect::Query`].
    Queried {
        /// The members of the volume, if a writer responds.
        volume: Option<VolumeView<String>>,
        /// The node that an interrupted automatic repair has partly replaced.
        interrupted: Option<String>,
    },
    /// The repair of [`Effect::Repair`] has ended. One that was cancelled has not failed.
    Repaired {
        /// Whether it has failed.
        has_failed: bool,
    },
}

/// A request to the machine.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Order {
    /// Shut down.
    Leave,
    /// Stop the writer of this slot, so that a standby takes over.
    HandOver(&'static str),
    /// Run the writer of this slot, which a start has withheld.
    Release {
        /// Its slot.
        slot: &'static str,
        /// Whether it fences any active writer.
        takes_over: bool,
    },
    /// The start has succeeded, so replicas and repairs may begin.
    EndStart,
    /// Start this node even while restarts are paused, or no longer any.
    Await(Option<String>),
    /// Stop this node if the others run. Its log has been deleted.
    LogMissing(String),
}

/// How a process has ended.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Ending {
    /// Without an error.
    Clean,
    /// With an error that may mean that another writer has opened the volume.
    MayBeFenced,
    /// Its data is missing or unusable.
    DiskLost,
    /// In any other way.
    Failed,
}

/// What the supervisor must do.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Effect {
    /// Start a process.
    Spawn {
        /// Its slot.
        slot: Slot,
        /// Whether it is a writer that fences the active one.
        takes_over: bool,
    },
    /// Ask the process of this slot to shut down.
    Stop(String),
    /// Kill the process of this slot.
    Kill(String),
    /// Kill the writer of this slot for a symptom, without waiting for any earlier effect.
    Abort(&'static str, Symptom),
    /// Prepare the shutdown, while all processes still run.
    Depart,
    /// Ask the nodes and the writers which writer is active.
    Examine,
    /// Ask the active writer for the members of the volume.
    Query,
    /// Replace this node, or else add the missing members.
    Repair(Option<String>),
    /// Cancel that repair. The next one resumes it.
    CancelRepair,
    /// Tell the operator.
    Event(Event),
    /// All processes have stopped, so the supervisor exits.
    Exit {
        /// Whether the reason is that the other machines reach another process under its name.
        is_duplicate: bool,
    },
}

/// A decision that an operator may want to know of.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Event {
    /// The process of this slot has completed its first start.
    Started(String),
    /// It has completed a later one.
    Restarted(String),
    /// This node is stopped, because its log is gone.
    LogLost(String),
    /// The primary is handed over for this reason.
    HandingOver(Symptom),
    /// The writer of this machine is fenced, because its supervisor does not respond.
    TakingOver(String),
    /// There is no write quorum without these lost disks. Only an operator can help.
    QuorumLost(Vec<String>),
}

/// The state of one machine's supervisor.
#[derive(Clone, Debug)]
pub struct Machine {
    bug: Seeded,
    /// The time since the last decision.
    elapsed: Duration,
    view: View,
    probes: Probes,
    /// The last known server of each machine's writer.
    servers: BTreeMap<String, ServerState>,
    agent: Agent,
    processes: Processes,
    health: Health,
    takeover: Takeover,
    repairs: Repairs,
    departure: Departure,
}

/// Counts how long a fact has held without a gap.
#[derive(Clone, Copy, Debug, Default)]
struct Streak(Option<Duration>);

impl Streak {
    /// Returns whether it has held for `limit`.
    fn has_lasted(&mut self, holds: bool, elapsed: Duration, limit: Duration) -> bool {
        self.0 = holds.then(|| self.0.map_or(Duration::ZERO, |time| (time + elapsed).min(limit)));
        self.0 == Some(limit)
    }
}

impl Machine {
    /// Returns a machine that knows nothing of its cluster yet.
    #[must_use]
    pub fn new(bug: Seeded, spec: Spec) -> Self {
        let own = MachineReport {
            process: spec.process,
            is_starting: spec.withholds_writers,
            ..MachineReport::default()
        };
        Self {
            bug,
            elapsed: Duration::ZERO,
            probes: Probes::default(),
            servers: BTreeMap::new(),
            agent: Agent::default(),
            processes: Processes::new(&spec),
            health: Health::default(),
            takeover: Takeover::default(),
            repairs: Repairs::new(spec.grace),
            departure: Departure::default(),
            view: View { spec, cluster: None, own, peers: BTreeMap::new() },
        }
    }

    /// Handles one input.
    pub fn step(&mut self, input: Input, effects: &mut Vec<Effect>) {
        match input {
            Input::Elapsed(elapsed) => self.pass(elapsed),
            Input::Decide => self.decide(effects),
            Input::Cluster(cluster) => self.view.cluster = Some(cluster),
            Input::Peer(name, contact) => drop(self.view.peers.insert(name, contact)),
            Input::Probes(probes) => self.set_probes(probes),
            Input::Order(order) => self.obey(order, effects),
            Input::Ready(name) => self.ready(name, effects),
            Input::Exited(name, ending) => self.exited(&name, ending),
            Input::Prepared => self.departure.set_prepared(),
            Input::Progress => self.departure.note_progress(),
            Input::Examined { active, has_quorum } => self.examined(active, has_quorum, effects),
            Input::Queried { volume, interrupted } => self.queried(volume, interrupted, effects),
            Input::Repaired { has_failed } => self.repairs.end(has_failed),
        }
    }

    fn obey(&mut self, order: Order, effects: &mut Vec<Effect>) {
        match order {
            Order::Leave => self.depart(false, effects),
            Order::HandOver(slot) => self.act(agent::Input::HandOver(slot), effects),
            Order::Release { slot, takes_over } => self.processes.release(slot, takes_over),
            Order::EndStart => self.view.own.is_starting = false,
            Order::Await(node) => self.processes.awaited = node,
            Order::LogMissing(node) => self.stop_without_log(node, effects),
        }
    }

    fn pass(&mut self, elapsed: Duration) {
        let is_bounded = self.bug != Some(PlaneBug::FreezeCounts);
        let elapsed = if is_bounded { elapsed.min(ELAPSED_MAX) } else { elapsed };
        self.elapsed += elapsed;
        self.agent.step(self.bug, agent::Input::Elapsed(elapsed));
        if self.view.own.is_leaving {
            self.departure.pass(elapsed);
        }
    }

    fn decide(&mut self, effects: &mut Vec<Effect>) {
        let elapsed = core::mem::take(&mut self.elapsed);
        self.update_report();
        self.remember_servers();
        self.watch_health(elapsed, effects);
        self.watch_primary(elapsed, effects);
        let is_leaving = self.advance_departure(elapsed, effects);
        self.run_processes(elapsed, is_leaving, effects);
        self.update_report();
        self.watch_nodes(elapsed, effects);
        if is_leaving && self.agent.alive().next().is_none() {
            effects.push(Effect::Exit { is_duplicate: self.departure.is_duplicate() });
        }
    }

    /// Copies into the report what other parts of the state own.
    fn update_report(&mut self) {
        let Self { view, agent, .. } = self;
        let is_outnumbered = view.is_outnumbered(self.bug);
        let reached = view.others().map(|(name, report)| (name.into(), report.process));
        let processes: BTreeMap<String, u64> = reached.collect();
        let names = view.spec.machines.iter().map(|machine| &machine.name);
        let unreachable = names.filter(|name| !view.is_reachable(name)).cloned().collect();
        let is_writer = view.spec.machine(&view.spec.own).is_some_and(|own| own.is_writer);
        let own = &mut view.own;
        own.writer = if is_writer { agent.phase(WRITER).into() } else { Default::default() };
        own.troubles = agent.troubles();
        own.processes = processes;
        own.unreachable = unreachable;
        own.is_outnumbered = is_outnumbered;
    }

    /// The report shows them at once, because the first is published before any decision.
    fn set_probes(&mut self, probes: Probes) {
        let own = &mut self.view.own;
        own.has_data = probes.has_data;
        own.disks.clone_from(&probes.disks);
        own.server = probes.server;
        own.successor.clone_from(&probes.successor);
        own.is_repairing = probes.is_repairing;
        own.is_disk_full = probes.is_disk_full;
        own.is_runtime_full = probes.is_runtime_full;
        own.is_incompatible = probes.is_incompatible;
        self.probes = probes;
    }

    /// The server of an unreachable machine stays, as closed. Without its epoch, a fenced primary
    /// could appear to be the current one.
    fn remember_servers(&mut self) {
        for MachineSpec { name, .. } in &self.view.spec.machines {
            let remembered =
                self.servers.get(name).filter(|_| self.bug != Some(PlaneBug::EpochForgotten));
            let closed = remembered.map(|server| ServerState { is_open: false, ..*server });
            match self.view.report(name).map_or(closed, |report| report.server) {
                Some(server) if remembered == Some(&server) => {}
                Some(server) => drop(self.servers.insert(name.clone(), server)),
                None => drop(self.servers.remove(name)),
            }
        }
    }

    /// Returns the server that has opened the volume last, and its machine.
    fn last_writer(&self) -> Option<(ServerState, &str)> {
        self.servers.iter().map(|(machine, server)| (*server, &**machine)).max()
    }

    /// Returns the metadata, once the machine may act on it.
    fn admitted(&self) -> Option<&ClusterState> {
        let is_admitted = self.probes.is_admitted || self.bug == Some(PlaneBug::RunsUnadmitted);
        self.view.cluster.as_ref().filter(|_| is_admitted)
    }

    /// Returns what the machine publishes about itself.
    #[must_use]
    pub const fn report(&self) -> &MachineReport {
        &self.view.own
    }

    /// Returns the cluster as the machine sees it.
    #[must_use]
    pub const fn view(&self) -> &View {
        &self.view
    }

    /// Returns the state of the process of `slot`.
    #[must_use]
    pub fn phase(&self, slot: &str) -> Phase {
        self.agent.phase(slot)
    }
}
