//! What the driver is to run, as the cluster metadata has it, and what becomes known of that.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_cluster::cluster::{ClusterError, STANDBY, WRITER};
use quorate_cluster::exit::ExitReason;
use quorate_cluster::{Result, bail, free_space, logs, replicas, warnings};
use quorate_local::signals::StopSignal;
use quorate_plane::agent::{Agent, Intent, Phase, Role, Slot, Want};
use quorate_plane::duty::Duty;
use quorate_plane::healing::Trouble;
use quorate_plane::standby::WriterState;
use quorate_postgres::instance::Capacity;
use quorate_postgres::shutdown::ShutdownWatch;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_volume::cluster_file::{self, ClusterFile};
use rustix::process::{Pid, PidfdFlags, pidfd_open};

use super::child::Launch;
use super::departure::{self, Departure, Shutdown};
use super::driver::{Directions, ProcessEvent, drive};
use super::launch::{ChildLogs, config_path};
use super::servers::LocalServers;
use super::writer;
use crate::context::{Context, Orders, Process};
use crate::events::{ProcessExit, SupervisorEvent};
use crate::metadata::{Metadata, Node};
use crate::peers::MachineState;
use crate::repairs::REPAIR;
use crate::replicas::HOME;
use crate::{compatibility, health, history, identity, stored};

/// How long the other machines may take to find this process in place of its predecessor.
const DISPUTED_MAX: Duration = Duration::from_secs(10);

/// A node that has run for this long counts as up.
const READY_AFTER: Duration = Duration::from_secs(1);

pub(super) struct Host {
    context: Arc<Context>,
    logs: ChildLogs,
    stop: Arc<StopSignal>,
    /// Finishes when the data directory is emptied or replaced.
    directory_watch: JoinHandle<()>,
    clock: Clock,
    duty: Duty,
    active_epoch: writer::ActiveEpoch,
    /// How often each node and writer has been started, by slot and revision.
    starts: BTreeMap<(String, u64), u32>,
    /// The events of this round. They are reported once the cluster file has the new pids.
    events: Vec<SupervisorEvent>,
    has_new_pids: bool,
    /// The node that this round stops for its missing log.
    missing_log: Option<String>,
    servers: LocalServers,
    postgres_problem: Option<String>,
    capacity: Capacity,
    /// Why this machine is not ready, for `/ready`.
    problem: Arc<Mutex<Option<String>>>,
    /// When no machine last reached another process under this one's name.
    undisputed: Timestamp,
    departure: Option<Departure>,
    shutdown: Shutdown,
}

/// A replacement node may have the name of a lost one whose directory was removed.
fn node_slot(node: &Node, want: Want) -> Slot {
    let revision = u64::from(node.revision) << 40 | stored::disk(node.position, node.incarnation);
    Slot { revision, ..Slot::new(&node.name, Role::Node, want) }
}

impl Host {
    pub(super) fn new(
        context: &Arc<Context>,
        logs: ChildLogs,
        postgres_problem: Option<String>,
        stop: Arc<StopSignal>,
        directory_watch: JoinHandle<()>,
    ) -> Self {
        context.write_directory();
        let takes_over = std::mem::take(&mut context.orders.lock().take_over);
        let mut host = Self {
            context: Arc::clone(context),
            logs,
            stop,
            directory_watch,
            clock: Clock::start(),
            duty: Duty::new(takes_over),
            active_epoch: writer::ActiveEpoch::default(),
            starts: BTreeMap::new(),
            events: Vec::new(),
            has_new_pids: false,
            missing_log: None,
            servers: LocalServers::new(context),
            postgres_problem,
            capacity: Capacity::of_machine(),
            problem: Arc::new(Mutex::new(Some("starting".into()))),
            undisputed: Timestamp::default(),
            departure: None,
            shutdown: Shutdown::default(),
        };
        host.publish(&Agent::default());
        host
    }

    pub(super) fn problem(&self) -> Arc<Mutex<Option<String>>> {
        Arc::clone(&self.problem)
    }

    /// Runs the machine until it has shut down.
    pub(super) fn run(mut self) -> Result<Shutdown> {
        self.undisputed = self.clock.now();
        drive(&mut self)?;
        let context = &*self.context;
        let volume = context.config.volume;
        let _ = warnings::publish(volume, &[]);
        let _ = free_space::publish(volume, Vec::new());
        let _ = warnings::publish_history(volume, "");
        context.history.close();
        self.shutdown.is_brief = self.shutdown.primary.iter().any(ShutdownWatch::is_brief);
        self.servers.stop(context);
        if self.departure.is_some_and(|departure| departure.is_duplicate) {
            bail!(Conflict, "the other machines reach another process as `{}`", context.own.name;
                "if this is a copy of that machine, give it its own name and an empty data \
                directory. If it replaces that machine, stop the old one first");
        }
        Ok(self.shutdown)
    }

    /// Starts a round, `elapsed` after the last. An error kills all processes.
    pub(super) fn direct(&mut self, agent: &Agent, elapsed: Duration) -> Result<Directions> {
        let context = &*Arc::clone(&self.context);
        // An orderly stop would write to the directory.
        if self.directory_watch.is_finished() {
            bail!(Damaged,
                "the data directory {} was emptied or replaced while the machine was running",
                context.dir.directory.display();
                "check its mount, and start the service again");
        }
        let orders = self.take_orders();
        if orders.abort {
            bail!(Cancelled, "the start was abandoned");
        }
        let intent = match context.store.chosen().filter(|_| context.is_admitted()) {
            Some(entry) => self.intent(agent, elapsed, &entry.value, &orders),
            None => Intent { is_leaving: orders.leave, ..Intent::default() },
        };
        let mut writers = context.config.writers_of(&context.own).into_iter();
        let yielding = writers.find(|writer| orders.hand_over.as_deref() == Some(writer.name));
        self.missing_log.clone_from(&orders.missing_log);
        let hand_over = yielding.map(|writer| writer.slot.into());
        Ok(Directions { intent, hand_over, missing_log: orders.missing_log })
    }

    /// Takes the orders of the other threads. The one to leave waits until the other machines know.
    fn take_orders(&mut self) -> Orders {
        let context = &self.context;
        let now = self.clock.now();
        if !identity::is_disputed(context, &context.others()) {
            self.undisputed = now;
        }
        let is_duplicate = now.since(self.undisputed) > DISPUTED_MAX;
        let mut shared = context.orders.lock();
        shared.leave |= self.stop.is_over() || is_duplicate;
        let mut orders = shared.clone();
        shared.hand_over = None;
        shared.missing_log = None;
        shared.take_over = false;
        drop(shared);
        if orders.leave {
            let begin = || Departure::begin(context, now, is_duplicate, &mut self.shutdown);
            orders.leave = self.departure.get_or_insert_with(begin).is_due(context, now);
        }
        orders
    }

    fn intent(
        &mut self,
        agent: &Agent,
        elapsed: Duration,
        metadata: &Metadata,
        orders: &Orders,
    ) -> Intent {
        let context = &*Arc::clone(&self.context);
        // The metadata may be known before the files that the processes read are written.
        let is_written = ClusterFile::path(&context.dir.directory).exists();
        let is_outnumbered = identity::is_outnumbered(context);
        let runs_replicas = !is_outnumbered
            && metadata.halt(&context.config).is_none()
            && !(orders.leave || orders.is_starting)
            && !compatibility::forbids_replicas(context, &context.own.name);
        let mut slots = self.servers.update(context, &metadata.replicas, agent, runs_replicas);
        slots.extend(self.writer_slots(agent, elapsed, metadata, orders));
        let lingers = self.departure.iter().any(|departure| departure.lingers(context));
        let want = match (is_outnumbered, lingers) {
            (true, _) => Want::Stop,
            (false, true) => Want::Linger,
            (false, false) => Want::Run,
        };
        // Without other machines, only a start finds out that a disk is lost, or has returned.
        let own = match context.is_alone() {
            true => metadata.nodes.iter().collect(),
            false => context.usable_nodes(metadata),
        };
        let mut nodes_elsewhere = 0;
        for slot in own.into_iter().map(|node| node_slot(node, want)) {
            if orders.elsewhere.contains(&slot.name) {
                nodes_elsewhere += 1;
                self.starts.insert((slot.name, slot.revision), 1);
            } else {
                slots.push(slot);
            }
        }
        let holds_restarts = self.holds_restarts(metadata);
        for slot in slots.iter_mut().filter(|slot| slot.want == Want::Run) {
            let is_restart = self.starts.contains_key(&(slot.name.clone(), slot.revision));
            let is_awaited = orders.awaited.as_ref() == Some(&slot.name);
            if !is_written || (holds_restarts && is_restart && !is_awaited) {
                slot.want = Want::Hold;
            }
        }
        let runs_elsewhere = |node: &&Node| {
            context.peer(&node.machine).and_then(|peer| peer.state()).is_some_and(|state| {
                state.disks.contains_key(&node.name) && !state.troubles.contains_key(&node.name)
            })
        };
        nodes_elsewhere += metadata.nodes.iter().filter(runs_elsewhere).count();
        Intent { slots, is_leaving: orders.leave, nodes_elsewhere, is_blocked: orders.is_blocked }
    }

    /// On one machine, a pause lets an operator try failures.
    fn holds_restarts(&self, metadata: &Metadata) -> bool {
        metadata.repairs_paused && self.context.is_alone()
    }

    fn writer_slots(
        &mut self,
        agent: &Agent,
        elapsed: Duration,
        metadata: &Metadata,
        orders: &Orders,
    ) -> Vec<Slot> {
        let state = self.writer_state(agent);
        let Self { context, duty, active_epoch, .. } = self;
        let Context { config, own, .. } = &**context;
        if !own.is_writer {
            return Vec::new();
        }
        if !context.is_alone() {
            let want =
                writer::decide(duty, active_epoch, elapsed, context, metadata, orders, state);
            return vec![Slot::new(WRITER, Role::Writer, want)];
        }
        if orders.take_over {
            *duty = Duty::new(true);
        }
        let slots = config.writers_of(own).into_iter().map(|writer| writer.slot);
        let slot = |name| {
            // With PostgreSQL both stop at once: the active one takes longer, whichever that is.
            let stops_first = name == STANDBY && !config.has_postgres;
            Slot::new(name, if stops_first { Role::Standby } else { Role::Writer }, Want::Run)
        };
        slots.filter(|name| !orders.withheld.contains(name)).map(slot).collect()
    }

    fn writer_state(&self, agent: &Agent) -> WriterState {
        if self.context.own.is_writer {
            agent.phase(WRITER).into()
        } else {
            WriterState::Unavailable
        }
    }

    /// Returns the name of the directory of `slot`.
    fn name_of(&self, slot: &Slot) -> String {
        let writers = self.context.config.writers_of(&self.context.own);
        let writer = writers.iter().find(|writer| writer.slot == slot.name);
        writer.map_or(&*slot.name, |writer| writer.name).into()
    }

    /// Prepares the start of a process.
    pub(super) fn launch(&mut self, slot: &Slot) -> Result<Launch, ClusterError> {
        let name = self.name_of(slot);
        if slot.role != Role::Replica {
            let starts = self.starts.entry((slot.name.clone(), slot.revision)).or_default();
            *starts = starts.saturating_add(1);
        }
        match slot.role {
            Role::Replica => self.logs.replica(&self.context, &name),
            Role::Node => self.logs.node(&self.context, &name),
            Role::Standby | Role::Writer => {
                self.logs.writer(&self.context, &name, self.duty.start())
            }
        }
    }

    /// Receives an event that the `agent` has handled.
    pub(super) fn observe(&mut self, agent: &Agent, slot: &Slot, event: ProcessEvent) {
        let context = &*Arc::clone(&self.context);
        let name = slot.name.clone();
        let is_replica = slot.role == Role::Replica;
        let event = match event {
            ProcessEvent::Spawned(pid) if !is_replica => {
                let pidfd = Pid::from_raw(pid.cast_signed())
                    .and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok());
                context.processes.lock().insert(self.name_of(slot), Process { pid, pidfd });
                self.has_new_pids = true;
                return;
            }
            ProcessEvent::Ready if self.starts.get(&(name.clone(), slot.revision)) > Some(&1) => {
                SupervisorEvent::Restarted(name)
            }
            ProcessEvent::Ready => SupervisorEvent::Started(name),
            // Without a write quorum, a lost disk is tried again and again.
            ProcessEvent::Failed(ClusterError::DiskLost { .. })
                if context.published.get().troubles.get(&name) == Some(&Trouble::DiskLost) =>
            {
                return;
            }
            ProcessEvent::Failed(error) => SupervisorEvent::Failed(name, error),
            ProcessEvent::Stopping if self.missing_log.as_ref() == Some(&name) => {
                SupervisorEvent::LogLost(name)
            }
            ProcessEvent::Stopping if slot.role == Role::Writer && !context.is_alone() => {
                self.shutdown.primary = self.watch_shutdown();
                if context.metadata().is_ok_and(|metadata| metadata.is_stopped) {
                    self.shutdown.primary.iter().for_each(ShutdownWatch::set_final);
                }
                return;
            }
            ProcessEvent::Stalled if self.departure.is_some() && !is_replica => {
                return self.shutdown.killed.push(name);
            }
            ProcessEvent::Spawned(_) | ProcessEvent::Stopping | ProcessEvent::Stalled => return,
            ProcessEvent::Exited { status, reason, is_expected } => {
                self.clean_up(slot, reason);
                let kind = match slot.role {
                    Role::Node if is_expected => return,
                    Role::Node => "node",
                    Role::Replica | Role::Standby | Role::Writer => "writer",
                };
                let config = config_path(context, kind, &self.name_of(slot));
                let is_held =
                    context.store.chosen().is_some_and(|it| self.holds_restarts(&it.value));
                let restart = match (agent.phase(&name), is_held) {
                    (Phase::Waiting(delay), false) => Some(delay),
                    _ => None,
                };
                let again = format!("{kind} --config {}", config.display());
                let log = config.with_file_name(logs::FILE);
                let exit = ProcessExit { name, status, reason, restart, again, is_expected, log };
                SupervisorEvent::Exited(exit)
            }
        };
        if is_replica { event.log() } else { self.events.push(event) }
    }

    fn clean_up(&mut self, slot: &Slot, reason: Option<ExitReason>) {
        let context = &*self.context;
        let name = self.name_of(slot);
        self.has_new_pids |= context.processes.lock().remove(&name).is_some();
        match slot.role {
            Role::Replica => replicas::clean_up(&context.runtime.join(HOME), &name),
            Role::Node if reason == Some(ExitReason::DiskLost) => context.disks.forget(&name),
            // A frozen writer on the same machine must still find the epoch of its successor.
            Role::Writer if !context.is_alone() => {
                quorate_postgres::tidy(&cluster_file::files(context.config.volume, &name));
            }
            Role::Node | Role::Standby | Role::Writer => {}
        }
    }

    /// Ends a round.
    pub(super) fn publish(&mut self, agent: &Agent) {
        let context = &*Arc::clone(&self.context);
        // With other machines, this loop must go on beside a hung disk.
        if std::mem::take(&mut self.has_new_pids) && context.is_alone() {
            context.write_directory();
        }
        let chosen = context.store.chosen();
        match &chosen {
            Some(entry) if context.is_admitted() => {
                self.record_idle_writers(&entry.value, agent);
                *self.problem.lock() = self.find_problem(&entry.value, agent);
            }
            Some(_) => {}
            None => *self.problem.lock() = Some(context.waiting_for_machines()),
        }
        let successor = context.orders.lock().successor.clone();
        let unreachable = context.peers.iter().filter(|peer| peer.state().is_none());
        let condition = context.condition.lock().clone();
        context.published.set(MachineState {
            name: context.own.name.clone(),
            process: context.process,
            version: env!("CARGO_PKG_VERSION").into(),
            disks: context.disks.states(),
            troubles: agent.troubles(),
            metadata: chosen.map(|entry| entry.version),
            writer: self.writer_state(agent),
            is_leaving: self.departure.is_some(),
            successor,
            repairs: context.operations.running(REPAIR),
            postgres_problem: self.postgres_problem.clone(),
            capacity: Some((self.capacity.millicpus, self.capacity.mib)),
            servers: self.servers.read(context, self.clock.now()),
            unreachable: unreachable.map(|peer| peer.name.clone()).collect(),
            processes: context
                .others()
                .iter()
                .map(|state| (state.name.clone(), state.process))
                .collect(),
            founding: context.store.founding(),
            condition,
        });
        self.events.drain(..).for_each(|event| context.report(event));
        // The status of one machine needs no help from its supervisor.
        if context.is_alone() {
            return;
        }
        // The next round tries again.
        let _ = warnings::publish(context.config.volume, &health::warnings(context));
        let _ = free_space::publish(context.config.volume, health::free_space(context));
        let history = history::status(context).map(|status| status.line).unwrap_or_default();
        let _ = warnings::publish_history(context.config.volume, &history);
    }

    /// Records in the directory which writers are meant to run, for status queries.
    fn record_idle_writers(&self, metadata: &Metadata, agent: &Agent) {
        let context = &*self.context;
        let peers = context.peers.iter().filter_map(|it| Some((&it.name, it.state()?.writer)));
        let writers = peers.chain([(&context.own.name, agent.phase(WRITER).into())]);
        let is_halted = metadata.halt(&context.config).is_some();
        let idle = writers.filter(|(_, it)| *it == WriterState::Idle && !is_halted);
        let absent = context.config.repair.optional.iter().filter(|name| context.is_absent(name));
        let idle: Vec<String> = idle.map(|(name, _)| name).chain(absent).cloned().collect();
        // The maintenance thread writes the files, and may be doing so now.
        if let Some(mut directory) = context.directory.try_lock() {
            directory.idle = idle;
        }
    }

    fn find_problem(&self, metadata: &Metadata, agent: &Agent) -> Option<String> {
        let is_up = |name| matches!(agent.phase(name), Phase::Up(uptime) if uptime >= READY_AFTER);
        let mut own = metadata.nodes.iter().filter(|node| node.machine == self.context.own.name);
        if self.departure.is_some() {
            return Some("this machine is shutting down".into());
        }
        if identity::is_outnumbered(&self.context) {
            return Some(identity::OUTNUMBERED.into());
        }
        own.find(|node| !is_up(&node.name)).map(|node| format!("node {} is not running", node.name))
    }

    pub(super) fn watch_shutdown(&self) -> Option<ShutdownWatch> {
        departure::watch_primary(&self.context)
    }

    pub(super) fn has_standbys(&self) -> bool {
        self.context.config.has_standbys()
    }
}
