//! One of several machines, as a host of the driver: its intent follows from the cluster metadata,
//! and it publishes its state to the others.

use std::process::Command;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_cluster::cluster::{ClusterError, WRITER, doing};
use quorate_cluster::exit::ExitReason;
use quorate_cluster::locate::HOSTS_FILE;
use quorate_cluster::{Result, bail, free_space, waiting, warnings};
use quorate_core::id::Position;
use quorate_local::signals::StopSignal;
use quorate_local::supervisor::{own_executable, watch_stuck_mounts};
use quorate_local::{Directions, Host, Launch, ProcessEvent, REPAIR, drive};
use quorate_plane::agent::{Agent, Intent, Phase, Role, Slot, Want};
use quorate_plane::duty::Duty;
use quorate_plane::standby::WriterState;
use quorate_postgres::instance::Capacity;
use quorate_postgres::shutdown::ShutdownWatch;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_runtime::hosts;
use quorate_runtime::stall::StallTimer;
use quorate_runtime::tls::Access;
use quorate_volume::cluster_file::{self, ClusterFile};
use rustix::process::{Pid, PidfdFlags, pidfd_open};

use super::servers::LocalServers;
use super::{ServeOptions, writer};
use crate::context::{Context, Orders};
use crate::metadata::{Metadata, Node};
use crate::peers::MachineState;
use crate::{compatibility, health, history, identity};

/// How long the other machines may take to learn that this one is shutting down.
const NOTICE_TIME: Duration = Duration::from_millis(300);

/// How long the storage nodes wait for the stalled shutdown of a primary on another machine.
const LINGER_MAX: Duration = Duration::from_secs(60);

/// How long the other machines may take to find this process in place of its predecessor.
const DISPUTED_MAX: Duration = Duration::from_secs(10);

/// A node that has run for this long counts as up.
const READY_AFTER: Duration = Duration::from_secs(1);

pub(super) struct MachineHost<'a> {
    context: &'a Arc<Context>,
    options: &'a ServeOptions,
    stop: Arc<StopSignal>,
    /// Finishes when the data directory is emptied or replaced.
    directory_watch: JoinHandle<()>,
    clock: Clock,
    duty: Duty,
    active_epoch: writer::ActiveEpoch,
    writer_pid: Option<u32>,
    /// The last shutdown of the writer.
    shutdown: Option<ShutdownWatch>,
    servers: LocalServers,
    postgres_problem: Option<String>,
    capacity: Capacity,
    /// Why this machine is not ready, for `/ready`.
    problem: Arc<Mutex<Option<String>>>,
    /// When no machine last reached another process under this one's name.
    undisputed: Timestamp,
    departure: Option<Departure>,
}

/// The shutdown of the machine.
struct Departure {
    since: Timestamp,
    is_duplicate: bool,
    /// A last check of what the database needs of its next machine.
    refresh: Option<JoinHandle<()>>,
    /// Runs while the storage nodes may wait for a primary on another machine.
    linger: Option<StallTimer>,
}

impl<'a> MachineHost<'a> {
    pub(super) fn new(
        context: &'a Arc<Context>,
        options: &'a ServeOptions,
        postgres_problem: Option<String>,
        problem: Arc<Mutex<Option<String>>>,
        stop: Arc<StopSignal>,
        directory_watch: JoinHandle<()>,
    ) -> Result<Self> {
        own_executable()?;
        watch_stuck_mounts(context.config.volume)?;
        context.write_directory();
        let mut host = Self {
            context,
            options,
            stop,
            directory_watch,
            clock: Clock::start(),
            duty: Duty::new(options.take_over),
            active_epoch: writer::ActiveEpoch::default(),
            writer_pid: None,
            shutdown: None,
            servers: LocalServers::new(context),
            postgres_problem,
            capacity: Capacity::of_machine(),
            problem,
            undisputed: Timestamp::default(),
            departure: None,
        };
        host.publish(&Agent::default());
        Ok(host)
    }

    /// Runs the machine until it has shut down.
    pub(super) fn run(mut self) -> Result<()> {
        self.undisputed = self.clock.now();
        let _watching = quorate_local::mirror::watch_disk(&self.context.dir.directory);
        drive(&mut self, Vec::new())?;
        let volume = self.context.config.volume;
        let _ = warnings::publish(volume, &[]);
        let _ = free_space::publish(volume, Vec::new());
        let _ = warnings::publish_history(volume, "");
        self.context.history.close();
        self.servers.stop();
        if self.departure.is_some_and(|departure| departure.is_duplicate) {
            bail!(Conflict, "the other machines reach another process as `{}`",
                self.context.own.name;
                "if this is a copy of that machine, give it its own name and an empty data \
                directory. If it replaces that machine, stop the old one first");
        }
        Ok(self.shutdown.as_ref().map_or(Ok(()), ShutdownWatch::verdict)?)
    }

    /// Takes the orders of the other threads. The one to leave waits until the other machines know.
    fn take_orders(&mut self) -> Orders {
        let context = self.context;
        let now = self.clock.now();
        if !identity::is_disputed(context, &context.others()) {
            self.undisputed = now;
        }
        let is_duplicate = now.since(self.undisputed) > DISPUTED_MAX;
        let mut shared = context.orders.lock();
        shared.leave |= self.stop.is_over() || is_duplicate;
        let mut orders = shared.clone();
        shared.hand_over = false;
        shared.take_over = false;
        drop(shared);
        if orders.leave {
            let departure = self.departure.get_or_insert_with(|| Departure {
                since: now,
                is_duplicate,
                refresh: compatibility::refresh(context),
                linger: Some(StallTimer::new(LINGER_MAX)),
            });
            let is_refreshing = departure.refresh.iter().any(|thread| !thread.is_finished());
            let delay = if is_refreshing { compatibility::REFRESH_TIMEOUT } else { NOTICE_TIME };
            orders.leave = now.since(departure.since) > delay;
            let file = ClusterFile::load(&context.dir.directory).ok().flatten();
            let progress = file.as_ref().and_then(waiting::primary_progress);
            departure.linger.take_if(|timer| timer.check(progress).is_err());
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
        let context = self.context;
        // The metadata may be known before the files that the processes read are written.
        let is_written = ClusterFile::path(&context.dir.directory).exists();
        let is_outnumbered = identity::is_outnumbered(context);
        let runs_replicas = !is_outnumbered
            && metadata.halt(&context.config).is_none()
            && !orders.leave
            && !compatibility::forbids_replicas(context, &context.own.name);
        let mut slots = self.servers.update(context, &metadata.replicas, agent, runs_replicas);
        if context.own.is_writer {
            let state = self.writer(agent);
            let Self { duty, active_epoch, .. } = self;
            let want =
                writer::decide(duty, active_epoch, elapsed, context, metadata, orders, state);
            slots.push(Slot::new(WRITER, Role::Writer, want));
        }
        let lingers = self.departure.iter().any(|departure| departure.linger.is_some())
            && context.others().iter().any(|other| other.is_leaving && other.writer.is_running());
        let want = match (is_outnumbered, lingers) {
            (true, _) => Want::Stop,
            (false, true) => Want::Linger,
            (false, false) => Want::Run,
        };
        slots.extend(context.usable_nodes(metadata).iter().map(|node| Slot {
            revision: node.revision.into(),
            ..Slot::new(&node.name, Role::Node, want)
        }));
        for slot in slots.iter_mut().filter(|slot| !is_written && slot.want == Want::Run) {
            slot.want = Want::Hold;
        }
        let runs_elsewhere = |node: &&Node| {
            context.peer(&node.machine).and_then(|peer| peer.state()).is_some_and(|state| {
                state.disks.contains_key(&node.name) && !state.troubles.contains_key(&node.name)
            })
        };
        let nodes_elsewhere = metadata.nodes.iter().filter(runs_elsewhere).count();
        Intent { slots, is_leaving: orders.leave, nodes_elsewhere, is_blocked: false }
    }

    fn writer(&self, agent: &Agent) -> WriterState {
        if self.context.own.is_writer {
            agent.phase(WRITER).into()
        } else {
            WriterState::Unavailable
        }
    }

    /// Returns how to run the process of this `kind` in the subdirectory `name`.
    fn command(&self, kind: &str, name: &str) -> Result<Launch, ClusterError> {
        let directory = &self.context.dir.directory;
        let home = directory.join(name);
        let mut command = Command::new(own_executable().map_err(doing("finding this program"))?);
        command.args([kind, "--leashed", "--config"]).arg(home.join(format!("{kind}.toml")));
        command.args(&self.options.log_arguments);
        command.env(hosts::FILE_VARIABLE, directory.join(HOSTS_FILE));
        Ok(Launch { command, home, is_echoed: true, probe: None })
    }

    fn launch_node(&self, name: &str) -> Result<Launch, ClusterError> {
        let context = self.context;
        // A node must not create a new log in place of one that was deleted.
        let _ = context.disks.check();
        let metadata = context.metadata().unwrap_or_default();
        let node = context.usable_nodes(&metadata).into_iter().find(|node| node.name == name);
        let node = node.ok_or_else(|| ClusterError::DiskLost { name: name.into() })?;
        context.write_directory();
        let volume = context.config.volume;
        let transport = cluster_file::transport(&context.dir.directory, volume, false);
        let probe = Position::new(node.position)
            .map(|position| (context.own.local(node.port), Access { volume, transport }, position));
        Ok(Launch { probe, ..self.command("node", name)? })
    }

    /// Records in the directory which writers are meant to run, for status queries.
    fn record_writers(&self, metadata: &Metadata, agent: &Agent) {
        let context = self.context;
        let peers = context.peers.iter().filter_map(|it| Some((&it.name, it.state()?.writer)));
        let writers = peers.chain([(&context.own.name, agent.phase(WRITER).into())]);
        let is_halted = metadata.halt(&context.config).is_some();
        let idle = writers.filter(|(_, it)| *it == WriterState::Idle && !is_halted);
        let absent = context.config.repair.optional.iter().filter(|name| context.is_absent(name));
        let idle: Vec<String> = idle.map(|(name, _)| name).chain(absent).cloned().collect();
        // The maintenance thread writes the files, and may be doing so now.
        if let Some(mut directory) = context.directory.try_lock() {
            (directory.writer_pid, directory.idle) = (self.writer_pid, idle);
        }
    }

    fn problem(&self, metadata: &Metadata, agent: &Agent) -> Option<String> {
        let is_up = |name| matches!(agent.phase(name), Phase::Up(uptime) if uptime >= READY_AFTER);
        let mut own = metadata.nodes.iter().filter(|node| node.machine == self.context.own.name);
        if self.departure.is_some() {
            return Some("this machine is shutting down".into());
        }
        if identity::is_outnumbered(self.context) {
            return Some(identity::OUTNUMBERED.into());
        }
        own.find(|node| !is_up(&node.name)).map(|node| format!("node {} is not running", node.name))
    }
}

impl Host for MachineHost<'_> {
    fn direct(&mut self, agent: &Agent, elapsed: Duration) -> Result<Directions> {
        // The processes are killed, because an orderly stop would write to the directory.
        if self.directory_watch.is_finished() {
            bail!(Damaged,
                "the data directory {} was emptied or replaced while the machine was running",
                self.context.dir.directory.display();
                "check its mount, and start the service again");
        }
        let orders = self.take_orders();
        let intent = match self.context.store.chosen().filter(|_| self.context.is_admitted()) {
            Some(entry) => self.intent(agent, elapsed, &entry.value, &orders),
            None => Intent { is_leaving: orders.leave, ..Intent::default() },
        };
        let hand_over = orders.hand_over.then(|| WRITER.into());
        Ok(Directions { intent, hand_over, missing_log: None })
    }

    fn launch(&mut self, slot: &Slot) -> Result<Launch, ClusterError> {
        match slot.role {
            Role::Replica => {
                let mut launch = self.servers.site.launch(&slot.name)?;
                launch.command.args(&self.options.log_arguments);
                Ok(Launch { is_echoed: true, ..launch })
            }
            Role::Node => self.launch_node(&slot.name),
            Role::Standby | Role::Writer => {
                let mut launch = self.command("writer", &self.context.own.name)?;
                launch.command.args(self.duty.start().then_some("--take-over"));
                Ok(launch)
            }
        }
    }

    fn observe(&mut self, _: &Agent, slot: &Slot, event: ProcessEvent) {
        let context = self.context;
        match (slot.role, &event) {
            (Role::Replica, _) => return self.servers.site.observe(&slot.name, &event),
            (Role::Node, ProcessEvent::Exited { reason: Some(ExitReason::DiskLost), .. }) => {
                context.disks.forget(&slot.name);
            }
            (Role::Writer, ProcessEvent::Spawned(pid)) => {
                self.writer_pid = Some(*pid);
                *context.writer_process.lock() = Pid::from_raw(pid.cast_signed())
                    .and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok());
            }
            (Role::Writer, ProcessEvent::Stopping) => {
                self.shutdown = self.watch_shutdown();
                if context.metadata().is_ok_and(|metadata| metadata.is_stopped) {
                    self.shutdown.iter().for_each(ShutdownWatch::set_final);
                }
            }
            (Role::Writer, ProcessEvent::Exited { .. }) => {
                self.writer_pid = None;
                let files = cluster_file::files(context.config.volume, &context.own.name);
                quorate_postgres::tidy(&files);
            }
            _ => {}
        }
        event.log(&slot.name);
    }

    fn publish(&mut self, agent: &Agent) {
        let context = self.context;
        let chosen = context.store.chosen();
        match &chosen {
            Some(entry) if context.is_admitted() => {
                self.record_writers(&entry.value, agent);
                *self.problem.lock() = self.problem(&entry.value, agent);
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
            writer: self.writer(agent),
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
        // The next round tries again.
        let _ = warnings::publish(context.config.volume, &health::warnings(context));
        let _ = free_space::publish(context.config.volume, health::free_space(context));
        let history = history::status(context).map(|status| status.line).unwrap_or_default();
        let _ = warnings::publish_history(context.config.volume, &history);
    }

    fn watch_shutdown(&self) -> Option<ShutdownWatch> {
        let directory = &self.context.dir.directory;
        Some(ShutdownWatch::new(&ClusterFile::load(directory).ok()??, directory))
    }
}
