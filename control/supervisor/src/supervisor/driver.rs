//! The thread that starts, stops and polls a machine's processes, and writes its runtime directory.
//! It decides nothing, and may wait for a disk.

use std::collections::BTreeMap;
use std::process::ExitStatus;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, TryRecvError};
use std::thread;
use std::time::Duration;

use quorate_plane::agent::{Role, Slot};
use quorate_plane::machine::Effect;
use quorate_postgres::shutdown::ShutdownWatch;
use quorate_runtime::clock::since_boot;
use quorate_spec::cluster::{ClusterError, doing};
use quorate_spec::exit::ExitReason;
use quorate_spec::replicas::{self, HOME};
use quorate_volume::cluster_file;
use rustix::process::{Pid, PidfdFlags, pidfd_open};

use super::Message;
use super::child::{Child, Sighting};
use super::departure::{self, Departure, Shutdown};
use super::launch::{ChildLogs, directory_of};
use super::servers::LocalServers;
use crate::context::{Context, Process};
use crate::warnings::Warnings;

/// How often the processes are polled, unless the thread is unparked.
const INTERVAL: Duration = Duration::from_millis(40);

/// What has happened to the process of a slot.
#[derive(Debug)]
pub(crate) enum ProcessEvent {
    /// It has completed its start.
    Ready,
    /// Its start makes no progress, as this describes.
    Stalled(String),
    /// It could not be started.
    Failed(ClusterError),
    /// It has exited, and may have reported why.
    Exited(ExitStatus, Option<ExitReason>),
}

pub(super) struct Driver {
    context: Arc<Context>,
    logs: ChildLogs,
    children: BTreeMap<String, Child>,
    /// The events of this round. They are sent once the cluster file has the new pids.
    events: Vec<(Slot, ProcessEvent)>,
    has_new_pids: bool,
    servers: LocalServers,
    warnings: Warnings,
    departure: Option<Departure>,
    shutdown: Shutdown,
}

impl Driver {
    pub(super) fn new(context: &Arc<Context>, logs: ChildLogs) -> Self {
        Self {
            context: Arc::clone(context),
            logs,
            children: BTreeMap::new(),
            events: Vec::new(),
            has_new_pids: false,
            servers: LocalServers::new(context),
            warnings: Warnings::default(),
            departure: None,
            shutdown: Shutdown::default(),
        }
    }

    /// Carries out `effects` up to the exit. If they end without one, it kills all processes.
    pub(super) fn run(mut self, effects: &Receiver<Effect>) -> Shutdown {
        loop {
            *self.context.driver_polled.lock() = since_boot();
            match effects.try_recv() {
                Ok(Effect::Spawn { slot, takes_over }) => self.spawn(slot, takes_over),
                Ok(Effect::Stop(name)) => self.stop(&name),
                Ok(Effect::Kill(name)) => {
                    self.children.get_mut(&name).into_iter().for_each(Child::kill)
                }
                Ok(Effect::Depart) => {
                    self.departure = Some(Departure::begin(&self.context, &mut self.shutdown));
                }
                Ok(Effect::Exit { .. }) => return self.finish(),
                Ok(_) => {}
                Err(TryRecvError::Empty) => {
                    self.poll();
                    thread::park_timeout(INTERVAL);
                }
                Err(TryRecvError::Disconnected) => {
                    // Dropping a child waits for it. One that is stuck must not keep others alive.
                    self.children.values_mut().for_each(Child::kill);
                    return self.shutdown;
                }
            }
        }
    }

    fn finish(mut self) -> Shutdown {
        let context = &*self.context;
        context.history.close();
        self.shutdown.is_brief = self.shutdown.primary.iter().any(ShutdownWatch::is_brief);
        self.servers.stop(context);
        self.shutdown
    }

    fn spawn(&mut self, slot: Slot, takes_over: bool) {
        let context = &*Arc::clone(&self.context);
        let name = directory_of(context, &slot.name);
        let launch = match slot.role {
            Role::Replica => {
                self.servers.claim(context, name);
                self.logs.replica(context, name)
            }
            Role::Node => self.logs.node(context, name),
            Role::Standby | Role::Writer => self.logs.writer(context, name, takes_over),
        };
        let spawn = |launch| Child::spawn(&slot, launch).map_err(doing("starting a process"));
        let child = match launch.and_then(spawn) {
            Ok(child) => child,
            Err(error) => return self.events.push((slot, ProcessEvent::Failed(error))),
        };
        if slot.role != Role::Replica {
            let pid = child.pid();
            let pidfd = Pid::from_raw(pid.cast_signed())
                .and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok());
            context.processes.lock().insert(name.into(), Process { pid, pidfd });
            self.has_new_pids = true;
        }
        self.events.extend(child.is_ready().then(|| (slot.clone(), ProcessEvent::Ready)));
        self.children.insert(slot.name, child);
    }

    fn stop(&mut self, name: &str) {
        let context = &*self.context;
        let Some(child) = self.children.get_mut(name) else { return };
        let is_writer = matches!(child.slot.role, Role::Standby | Role::Writer);
        // The departure of a cluster's only machine has a watch on both of its writers.
        if is_writer && !context.is_alone() {
            self.shutdown.primary = departure::watch_primary(context);
            if context.metadata().is_ok_and(|metadata| metadata.is_stopped) {
                self.shutdown.primary.iter().for_each(ShutdownWatch::set_final);
            }
        }
        child.stop(is_writer.then(|| departure::watch_primary(context)).flatten());
    }

    fn poll(&mut self) {
        let context = &*Arc::clone(&self.context);
        let poll = |child: &mut Child| Some((child.poll()?, child.slot.clone()));
        for (sighting, slot) in Vec::from_iter(self.children.values_mut().filter_map(poll)) {
            let event = match sighting {
                Sighting::Ready => ProcessEvent::Ready,
                Sighting::StartStalled(words) => ProcessEvent::Stalled(words),
                Sighting::StopStalled => {
                    let counts = self.departure.is_some() && slot.role != Role::Replica;
                    self.shutdown.killed.extend(counts.then_some(slot.name));
                    continue;
                }
                Sighting::Exited(status, reason) => {
                    self.clean_up(&slot, reason);
                    ProcessEvent::Exited(status, reason)
                }
            };
            self.events.push((slot, event));
        }
        // With other machines, the tunnels must stay current beside a hung disk.
        if std::mem::take(&mut self.has_new_pids) && context.is_alone() {
            context.write_directory();
        }
        // One machine has no tunnels, and no other machine to inform.
        if !context.is_alone() {
            self.servers.update(context, |name| self.children.contains_key(name));
            if context.published.set_instances(self.servers.read(context)) {
                context.send(Message::Wake);
            }
            self.warnings.publish(context);
        }
        for (slot, event) in self.events.drain(..) {
            context.send(Message::Process(slot, event));
        }
        self.departure.iter_mut().for_each(|departure| departure.poll(context));
    }

    fn clean_up(&mut self, slot: &Slot, reason: Option<ExitReason>) {
        let context = &*self.context;
        let name = directory_of(context, &slot.name);
        self.children.remove(&slot.name).into_iter().for_each(Child::release);
        self.has_new_pids |= context.processes.lock().remove(name).is_some();
        if slot.role != Role::Node {
            replicas::clean_up(&context.runtime.join(HOME), name);
        }
        match slot.role {
            Role::Node if reason == Some(ExitReason::DiskLost) => context.disks.forget(name),
            // A frozen writer on the same machine must still find the epoch of its successor.
            Role::Writer if !context.is_alone() => {
                context.board.forget(name);
                quorate_postgres::tidy(&cluster_file::files(context.config.volume, name));
            }
            Role::Node | Role::Replica | Role::Standby | Role::Writer => {}
        }
    }
}
