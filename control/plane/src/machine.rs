//! The decisions of one machine's supervisor, as one state machine: which processes run, when the
//! machine gives up or takes over a primary or an operation, when it repairs a node, and how it
//! shuts down.
//!
//! Facts arrive as whole values, and replace earlier ones. [`Input::Decide`] then decides on all of
//! them. Whatever may block is an [`Effect`], whose result is a later input.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use database::Database;
use departure::Departure;
use election::Election;
use maintenance::Maintenance;
use processes::Processes;
use repair::Repairs;

use crate::agent::{self, Agent, Phase, Slot};
use crate::healing::VolumeView;
use crate::tenure::Symptom;
use crate::{PlaneBug, Seeded};

mod admission;
mod database;
mod departure;
mod election;
mod facts;
mod health;
mod maintenance;
mod placement;
mod processes;
mod repair;
mod report;
mod takeover;
mod view;

pub use database::DatabaseId;
pub use facts::{
    ClusterState, DatabaseProbes, DatabaseState, MachineSpec, NodeState, OperationState,
    Postmaster, Probes, ReplicaState, ServerState, Spec,
};
pub use health::{HUNG_DISK, OUTNUMBERED};
pub use maintenance::{Chore, Findings};
pub use placement::NoRoom;
pub use report::{Contact, DatabaseReport, MachineReport};
pub use view::{View, is_disputed};

/// A machine's writer of a database.
pub const WRITER: &str = "writer";

/// The second writer on a cluster's only machine.
pub const STANDBY: &str = "standby";

/// A machine that has not responded for this long is unreachable.
pub const UNREACHABLE_AFTER: Duration = Duration::from_secs(3);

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
        /// Its database.
        database: DatabaseId,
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
    /// The round of [`Effect::Maintain`] has ended.
    Maintained(Findings),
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
    /// Stop this writer of the database, so that a standby takes over.
    HandOver(DatabaseId, &'static str),
    /// Run a writer of the main database, which a start has withheld.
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
    Abort(String, Symptom),
    /// Prepare the shutdown, while all processes still run.
    Depart,
    /// Ask the nodes and the writers which writer of this database is active.
    Examine(DatabaseId),
    /// Do these chores in order, whether or not one fails.
    Maintain(Vec<Chore>),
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
    /// The time since its start, up to [`UNREACHABLE_AFTER`].
    age: Duration,
    /// None of the machines that this one reaches can connect to it.
    unreached: Streak,
    databases: BTreeMap<DatabaseId, Database>,
    agent: Agent,
    processes: Processes,
    maintenance: Maintenance,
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

    /// The same, but then it starts to count again.
    fn has_lapsed(&mut self, holds: bool, elapsed: Duration, limit: Duration) -> bool {
        self.has_lasted(holds, elapsed, limit) && self.0.take().is_some()
    }
}

impl Machine {
    /// Returns a machine that knows nothing of its cluster yet.
    #[must_use]
    pub fn new(bug: Seeded, spec: Spec) -> Self {
        let own = MachineReport {
            process: spec.process,
            is_admitted: spec.is_alone(),
            is_starting: spec.withholds_writers,
            ..MachineReport::default()
        };
        let main =
            Database::new(DatabaseId::MAIN, Election::new(spec.takes_over, spec.withholds_writers));
        Self {
            bug,
            elapsed: Duration::ZERO,
            probes: Probes::default(),
            age: Duration::ZERO,
            unreached: Streak::default(),
            databases: [(DatabaseId::MAIN, main)].into(),
            agent: Agent::default(),
            processes: Processes::default(),
            maintenance: Maintenance::default(),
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
            Input::Cluster(cluster) => self.set_cluster(cluster),
            Input::Peer(name, contact) => drop(self.view.peers.insert(name, contact)),
            Input::Probes(probes) => self.set_probes(probes),
            Input::Order(order) => self.obey(order, effects),
            Input::Ready(name) => self.ready(name, effects),
            Input::Exited(name, ending) => self.exited(&name, ending),
            Input::Prepared => self.departure.set_prepared(),
            Input::Progress => self.departure.note_progress(),
            Input::Examined { database, active, has_quorum } => {
                self.examined(&database, active, has_quorum, effects);
            }
            Input::Maintained(findings) => self.maintained(findings),
            Input::Queried { volume, interrupted } => self.queried(volume, interrupted, effects),
            Input::Repaired { has_failed } => self.repairs.end(has_failed),
        }
    }

    fn obey(&mut self, order: Order, effects: &mut Vec<Effect>) {
        match order {
            Order::Leave => self.depart(false, effects),
            Order::HandOver(id, writer) => {
                self.act(agent::Input::HandOver(&id.slot(writer)), effects)
            }
            Order::Release { slot, takes_over } => {
                let main = self.databases.get_mut(&DatabaseId::MAIN);
                main.into_iter().for_each(|main| main.election.release(slot, takes_over));
            }
            Order::EndStart => self.view.own.is_starting = false,
            Order::Await(node) => self.processes.awaited = node,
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
        self.admit(elapsed);
        self.update_report();
        self.databases.values_mut().for_each(|own| own.remember_servers(self.bug, &self.view));
        self.watch_health(elapsed, effects);
        self.report_databases();
        self.watch_primaries(elapsed, effects);
        let is_leaving = self.advance_departure(elapsed, effects);
        self.run_processes(elapsed, is_leaving, effects);
        self.update_report();
        self.watch_nodes(elapsed, effects);
        self.maintain(elapsed, effects);
        if is_leaving && self.agent.alive().next().is_none() {
            effects.push(Effect::Exit { is_duplicate: self.departure.is_duplicate() });
        }
    }

    /// Copies into the report what other parts of the state own.
    fn update_report(&mut self) {
        let Self { view, agent, databases, .. } = self;
        let is_outnumbered = view.is_outnumbered(self.bug);
        let reached = view.others().map(|(name, report)| (name.into(), report.process));
        let processes: BTreeMap<String, u64> = reached.collect();
        let names = view.spec.machines.iter().map(|machine| &machine.name);
        let unreachable = names.filter(|name| !view.is_reachable(name)).cloned().collect();
        for Database { id, report, .. } in databases.values_mut().filter(|_| view.spec.is_writer())
        {
            report.writer = agent.phase(&id.slot(WRITER)).into();
        }
        let own = &mut view.own;
        own.troubles = agent.troubles();
        own.processes = processes;
        own.unreachable = unreachable;
        own.is_outnumbered = is_outnumbered;
        self.report_databases();
    }

    fn report_databases(&mut self) {
        let report = |database: &Database| (database.id.clone(), database.report.clone());
        self.view.own.databases = self.databases.values().map(report).collect();
    }

    /// Calls `work` with each database, which is not in the machine meanwhile.
    fn for_each_database(&mut self, mut work: impl FnMut(&mut Self, &mut Database)) {
        let mut databases = core::mem::take(&mut self.databases);
        databases.values_mut().for_each(|database| work(self, database));
        self.databases = databases;
    }

    fn set_cluster(&mut self, cluster: ClusterState) {
        self.databases.retain(|id, _| cluster.databases.contains_key(id));
        for id in cluster.databases.keys() {
            let new = || Database::new(id.clone(), Election::default());
            self.databases.entry(id.clone()).or_insert_with(new);
        }
        self.view.cluster = Some(cluster);
    }

    /// The report shows them at once, because the first is published before any decision.
    fn set_probes(&mut self, mut probes: Probes) {
        let own = &mut self.view.own;
        own.has_data = probes.has_data;
        own.disks.clone_from(&probes.disks);
        own.is_repairing = probes.is_repairing;
        own.is_disk_full = probes.is_disk_full;
        own.is_runtime_full = probes.is_runtime_full;
        for (id, database) in &mut self.databases {
            database.set_probes(probes.databases.remove(id).unwrap_or_default());
        }
        self.probes = probes;
        self.report_databases();
    }

    /// Returns the metadata, once the machine may act on it.
    fn admitted(&self) -> Option<&ClusterState> {
        let is_admitted = self.view.own.is_admitted || self.bug == Some(PlaneBug::RunsUnadmitted);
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
