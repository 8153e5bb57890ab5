//! The supervisor's loop. It gives the [`Machine`] its inputs, publishes its report, and passes its
//! effects on to other threads. It never writes a file or waits for one, so it runs beside a hung
//! disk.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_instance::signals::StopSignal;
use quorate_plane::agent::{Phase, Role, Slot};
use quorate_plane::healing::Trouble;
use quorate_plane::machine::{
    Chore, DatabaseId, Effect, Ending, Event, Input, Machine, OUTNUMBERED, Order,
};
use quorate_plane::standby::WriterState;
use quorate_postgres::instance::Capacity;
use quorate_proxy::endpoint::Endpoint;
use quorate_runtime::clock::since_boot;
use quorate_runtime::env::Waker;
use quorate_spec::cluster::ClusterError;
use quorate_spec::exit::{ExitReason, may_be_fenced};
use quorate_spec::{Result, bail, logs};
use quorate_status::cluster_status::examine;
use rustix::process::{Signal, pidfd_send_signal};

use super::departure::Shutdown;
use super::driver::{Driver, ProcessEvent};
use super::launch::{config_path, directory_of};
use super::periodic::Periodic;
use super::probes;
use crate::context::{Context, Process};
use crate::events::{ProcessExit, SupervisorEvent};
use crate::halt::Halt;
use crate::healing::HealingTask;
use crate::peers::MachineState;
use crate::repairs::REPAIR;

/// The time between two ticks. A message causes a further round.
pub(crate) const TICK: Duration = Duration::from_millis(100);

/// A node that has run for this long counts as up.
const READY_AFTER: Duration = Duration::from_secs(1);

/// What other threads send to the loop.
#[derive(Debug)]
pub(crate) enum Message {
    Input(Input),
    Process(Slot, ProcessEvent),
    /// The shared state has changed.
    Wake,
    /// The data directory was emptied or replaced.
    DirectoryLost,
    /// Kill all processes, and end.
    Abort,
}

/// Wakes the loop for a signal.
#[derive(Clone, Debug)]
pub(super) struct InboxWaker(pub(super) Sender<Message>);

impl Waker for InboxWaker {
    fn wake(&self) {
        let _ = self.0.send(Message::Wake);
    }
}

pub(super) struct Host {
    pub(super) context: Arc<Context>,
    pub(super) machine: Machine,
    pub(super) inbox: Receiver<Message>,
    pub(super) healing: Sender<HealingTask>,
    pub(super) stop: Arc<StopSignal<InboxWaker>>,
    pub(super) maintenance: Sender<Vec<Chore>>,
    pub(super) workers: Vec<Periodic>,
    pub(super) endpoints: Vec<Endpoint>,
    pub(super) postgres_problem: Option<String>,
    pub(super) capacity: Capacity,
    /// Why this machine is not ready, for `/ready`.
    pub(super) problem: Arc<Mutex<Option<String>>>,
}

impl Host {
    /// Publishes the first report. The other machines take a disk that it lacks for lost.
    pub(super) fn introduce(&mut self) {
        let probes = probes::measure(&self.context, &mut probes::HangWatch::default());
        self.machine.step(Input::Probes(probes), &mut Vec::new());
        self.publish();
    }

    /// Runs the machine until it has shut down. After an error, its processes were killed.
    pub(super) fn run(mut self, driver: Driver) -> Result<Shutdown> {
        let (effects, queue) = mpsc::channel();
        let driver =
            thread::Builder::new().name("driver".into()).spawn(move || driver.run(&queue))?;
        self.context.driver.get_or_init(|| driver.thread().clone());
        let outcome = self.decide(&effects, &driver);
        drop(effects);
        driver.thread().unpark();
        let shutdown =
            driver.join().map_err(|_| "the thread that runs the processes has failed")?;
        if outcome? {
            bail!(Conflict, "the other machines reach another process as `{}`",
                self.context.own.name;
                "if this is a copy of that machine, give it its own name and an empty data \
                directory. If it replaces that machine, stop the old one first");
        }
        Ok(shutdown)
    }

    /// Runs rounds until the last. Returns whether the machine has left for being a duplicate.
    fn decide(&mut self, queue: &Sender<Effect>, driver: &JoinHandle<Shutdown>) -> Result<bool> {
        let context = &*Arc::clone(&self.context);
        let mut postmaster = probes::HangWatch::default();
        let mut last = since_boot();
        let mut tick = last;
        while !driver.is_finished() {
            let mut effects = Vec::new();
            let first = self.inbox.recv_timeout(tick.since(since_boot())).ok();
            let messages = Vec::from_iter(first.into_iter().chain(self.inbox.try_iter()));
            // A machine is reachable only once its metadata is known, so that is read after it.
            let peers =
                context.peers.iter().map(|peer| Input::Peer(peer.name.clone(), peer.contact()));
            let now = since_boot();
            let mut inputs = vec![Input::Elapsed(now.since(std::mem::replace(&mut last, now)))];
            inputs.extend(peers);
            let cluster = context.store.chosen().map(|entry| entry.value.state(&context.config));
            inputs.extend(cluster.map(Input::Cluster));
            inputs.push(Input::Probes(probes::measure(context, &mut postmaster)));
            inputs.extend(self.stop.is_over().then_some(Input::Order(Order::Leave)));
            inputs.into_iter().for_each(|input| self.machine.step(input, &mut effects));
            for message in messages {
                match message {
                    Message::Input(input) => self.machine.step(input, &mut effects),
                    Message::Process(slot, event) => self.observe(slot, event, &mut effects),
                    Message::Wake => {}
                    // An orderly stop would write to the directory.
                    Message::DirectoryLost => bail!(Damaged,
                        "the data directory {} was emptied or replaced while the machine was \
                        running", context.dir.directory.display();
                        "check its mount, and start the service again"),
                    Message::Abort => bail!(Cancelled, "the start was abandoned"),
                }
            }
            self.machine.step(Input::Decide, &mut effects);
            self.publish();
            if now >= tick {
                // Ticks are evenly spaced, unless one was missed.
                tick = if now >= tick.after(TICK) { now } else { tick };
                self.workers.iter_mut().for_each(|worker| worker.tick(tick));
                tick = tick.after(TICK);
            }
            for effect in effects {
                let exit = if let Effect::Exit { is_duplicate } = effect {
                    Some(is_duplicate)
                } else {
                    None
                };
                if let Some(effect) = self.perform(effect) {
                    let _ = queue.send(effect);
                    driver.thread().unpark();
                }
                if let Some(is_duplicate) = exit {
                    return Ok(is_duplicate);
                }
            }
        }
        Ok(false)
    }

    /// Passes on what the driver has seen of the process of `slot`.
    fn observe(&mut self, slot: Slot, event: ProcessEvent, effects: &mut Vec<Effect>) {
        let name = slot.name.clone();
        let event = match event {
            // Its event must precede that of an exit in the same round.
            ProcessEvent::Ready => {
                let mut events = Vec::new();
                self.machine.step(Input::Ready(name), &mut events);
                return effects.extend(events.into_iter().filter_map(|event| self.perform(event)));
            }
            // From now on it is like any node that hangs, and is eventually replaced.
            ProcessEvent::Stalled(words) => {
                self.machine.step(Input::Ready(name.clone()), &mut Vec::new());
                SupervisorEvent::Failed(name, ClusterError::Said { words })
            }
            ProcessEvent::Failed(error) => {
                let is_lost = matches!(error, ClusterError::DiskLost { .. });
                let was_lost =
                    self.machine.report().troubles.get(&name) == Some(&Trouble::DiskLost);
                let ending = if is_lost { Ending::DiskLost } else { Ending::Failed };
                self.machine.step(Input::Exited(name.clone(), ending), effects);
                // Without a write quorum, a lost disk is tried again and again.
                if is_lost && was_lost {
                    return;
                }
                SupervisorEvent::Failed(name, error)
            }
            ProcessEvent::Exited(status, reason) => {
                let is_expected = matches!(self.machine.phase(&name), Phase::Stopping(_));
                let ending = match reason {
                    _ if status.success() => Ending::Clean,
                    Some(ExitReason::DiskLost) => Ending::DiskLost,
                    _ if may_be_fenced(status, reason) => Ending::MayBeFenced,
                    _ => Ending::Failed,
                };
                self.machine.step(Input::Exited(name.clone(), ending), effects);
                let kind = match slot.role {
                    Role::Node if is_expected => return,
                    Role::Node => "node",
                    Role::Replica | Role::Standby | Role::Writer => "writer",
                };
                let config = config_path(&self.context, kind, directory_of(&self.context, &name));
                let again = format!("{kind} --config {}", config.display());
                let log = config.with_file_name(logs::FILE);
                let restart = self.machine.restart_delay(&name);
                let exit = ProcessExit { name, status, reason, restart, again, is_expected, log };
                SupervisorEvent::Exited(exit)
            }
        };
        if slot.role == Role::Replica { event.log() } else { self.context.emit(event) }
    }

    /// Carries `effect` out, or returns it if it is the driver's.
    fn perform(&self, effect: Effect) -> Option<Effect> {
        let context = &self.context;
        match effect {
            Effect::Spawn { .. }
            | Effect::Stop(_)
            | Effect::Kill(_)
            | Effect::Depart
            | Effect::Exit { .. } => {
                return Some(effect);
            }
            Effect::Abort(slot, reason) => {
                if let Some(Process { pidfd: Some(pidfd), .. }) =
                    context.processes.lock().get(directory_of(context, &slot))
                {
                    let _ = pidfd_send_signal(pidfd, Signal::KILL);
                }
                tracing::error!(?reason, "giving up the primary");
            }
            Effect::Examine(database) => {
                let context = Arc::clone(context);
                // Without a thread, the machine asks again later.
                let _ = thread::Builder::new()
                    .name("examine".into())
                    .spawn(move || find_active(&context, database));
            }
            Effect::Maintain(chores) => drop(self.maintenance.send(chores)),
            Effect::Query => drop(self.healing.send(HealingTask::Query)),
            Effect::Repair(node) => drop(self.healing.send(HealingTask::Repair(node))),
            Effect::CancelRepair => drop(self.healing.send(HealingTask::Cancel)),
            Effect::Event(event) => match event {
                Event::Started(name) => context.emit(SupervisorEvent::Started(name)),
                Event::Restarted(name) => context.emit(SupervisorEvent::Restarted(name)),
                Event::LogLost(name) => context.emit(SupervisorEvent::LogLost(name)),
                Event::QuorumLost(names) => context.emit(SupervisorEvent::QuorumLost(names)),
                Event::HandingOver(reason) => tracing::error!(?reason, "giving up the primary"),
                Event::TakingOver(machine) => {
                    tracing::warn!(machine, "taking over from an unreachable machine");
                }
            },
        }
        None
    }

    /// Makes the machine's report known to the other threads and machines, and to clients.
    fn publish(&self) {
        let context = &*self.context;
        let report = self.machine.report();
        if report.has_withdrawn {
            // A backtrack is a writer within this process, and may be waiting for the disk.
            context.backtracks.close_volume();
        }
        context.is_admitted.store(report.is_admitted, Ordering::Release);
        let elsewhere = report
            .main()
            .cut_off
            .as_ref()
            .map(|why| format!("{why}. Hint: connect through another machine"));
        // The clients of a stopped database wait for its start.
        let missing = context.halt().filter(|halt| *halt == Halt::NoDatabase);
        let refusal = elsewhere.or(missing.map(|halt| halt.to_string()));
        self.endpoints.iter().for_each(|endpoint| endpoint.set_cut_off(refusal.as_deref()));
        let chosen = context.store.chosen();
        if chosen.is_none() {
            *self.problem.lock() = Some(context.waiting_for_machines());
        } else if context.is_admitted() && self.machine.view().cluster.is_some() {
            self.record_idle_writers();
            *self.problem.lock() = self.find_problem();
        }
        let condition = context.condition.lock().clone();
        context.published.set(MachineState {
            name: context.own.name.clone(),
            report: report.clone(),
            version: env!("CARGO_PKG_VERSION").into(),
            metadata: chosen.map(|entry| entry.version),
            repairs: context.operations.running(REPAIR),
            postgres_problem: self.postgres_problem.clone(),
            capacity: Some((self.capacity.millicpus, self.capacity.mib)),
            instances: Default::default(),
            founding: context.store.founding(),
            condition,
        });
    }

    /// Records which writers are meant to run, for status queries.
    fn record_idle_writers(&self) {
        let context = &*self.context;
        let peers = context
            .peers
            .iter()
            .filter_map(|it| Some((&it.name, it.state()?.report.main().writer)));
        let writers = peers.chain([(&context.own.name, self.machine.report().main().writer)]);
        let is_halted = context.halt().is_some();
        let idle = writers.filter(|(_, it)| *it == WriterState::Idle && !is_halted);
        let absent = context.config.repair.optional.iter().filter(|name| context.is_absent(name));
        *context.idle.lock() = idle.map(|(name, _)| name).chain(absent).cloned().collect();
    }

    fn find_problem(&self) -> Option<String> {
        let view = self.machine.view();
        let is_up =
            |name| matches!(self.machine.phase(name), Phase::Up(time) if time >= READY_AFTER);
        let nodes = view.cluster.iter().flat_map(|cluster| &cluster.nodes);
        let mut own = nodes.filter(|node| node.machine == view.spec.own);
        if view.own.is_leaving {
            return Some("this machine is shutting down".into());
        }
        if view.own.is_outnumbered {
            return Some(OUTNUMBERED.into());
        }
        own.find(|node| !is_up(&node.name)).map(|node| format!("node {} is not running", node.name))
    }
}

/// Answers [`Effect::Examine`].
fn find_active(context: &Context, database: DatabaseId) {
    let Some(file) = context.cluster_file() else { return };
    let status = examine(&file);
    let has_quorum = 2 * status.nodes.iter().filter(|node| node.up).count() > status.nodes.len();
    let active = status.writer.up.then_some(status.writer.name);
    context.send(Message::Input(Input::Examined { database, active, has_quorum }));
}
