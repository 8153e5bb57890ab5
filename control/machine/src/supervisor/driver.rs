//! The loop that runs a machine's processes.
//!
//! The [`Agent`] decides, this loop acts, and the [`Host`] knows what the machine is meant to run.
//! The loop never waits for a process or for another machine.

use std::collections::BTreeMap;
use std::process::ExitStatus;
use std::thread;
use std::time::Duration;

use quorate_cluster::Result;
use quorate_cluster::cluster::{ClusterError, doing};
use quorate_cluster::exit::{ExitReason, may_be_fenced};
use quorate_plane::SOUND;
use quorate_plane::agent::{Agent, Effect, Exit, Input, Intent, Phase, Role, Slot};
use quorate_runtime::clock::Clock;

use super::child::{Child, Sighting};
use super::host::Host;

/// How often the processes and the host are polled, unless the thread is unparked.
const INTERVAL: Duration = Duration::from_millis(40);

/// What a host asks of the next round.
#[derive(Debug, Default)]
pub(super) struct Directions {
    /// What is meant to run.
    pub(super) intent: Intent,
    /// The writer that is to leave the volume to its standby.
    pub(super) hand_over: Option<String>,
    /// A node whose log has been deleted.
    pub(super) missing_log: Option<String>,
}

/// What has happened to the process of a slot.
#[derive(Debug)]
pub(super) enum ProcessEvent {
    /// It was started, with this pid.
    Spawned(u32),
    /// It has completed its start.
    Ready,
    /// It could not be started, or its start has stalled.
    Failed(ClusterError),
    /// It is about to be stopped or killed.
    Stopping,
    /// Its shutdown has stalled, and it is killed.
    Stalled,
    /// It has exited.
    Exited {
        /// Its exit status.
        status: ExitStatus,
        /// The reason that it reported.
        reason: Option<ExitReason>,
        /// Whether the driver had stopped it.
        is_expected: bool,
    },
}

/// Runs the processes of `host` until it has shut down. An error kills them.
pub(super) fn drive(host: &mut Host) -> Result<()> {
    let mut driver = Driver { host, agent: Agent::default(), children: BTreeMap::new() };
    let clock = Clock::start();
    let mut last = clock.now();
    loop {
        let now = clock.now();
        let elapsed = now.since(std::mem::replace(&mut last, now));
        driver.step(Input::Elapsed(elapsed));
        driver.poll();
        let directions = driver.host.direct(&driver.agent, elapsed)?;
        directions.hand_over.iter().for_each(|name| driver.step(Input::HandOver(name)));
        driver.step(Input::Intent(&directions.intent));
        directions.missing_log.iter().for_each(|name| driver.step(Input::LogMissing(name)));
        driver.host.publish(&driver.agent);
        if directions.intent.is_leaving && driver.children.is_empty() {
            return Ok(());
        }
        thread::park_timeout(INTERVAL);
    }
}

struct Driver<'a> {
    host: &'a mut Host,
    agent: Agent,
    children: BTreeMap<String, Child>,
}

impl Drop for Driver<'_> {
    /// Dropping a child waits for it, and one that is stuck must not keep the others alive.
    fn drop(&mut self) {
        self.children.values_mut().for_each(Child::kill);
    }
}

impl Driver<'_> {
    fn step(&mut self, input: Input<'_>) {
        for effect in self.agent.step(SOUND, input) {
            match effect {
                Effect::Spawn(slot) => self.spawn(&slot),
                Effect::Stop(name) => self.end(&name, false),
                Effect::Kill(name) => self.end(&name, true),
            }
        }
    }

    fn spawn(&mut self, slot: &Slot) {
        let spawn = |launch| Child::spawn(slot, launch).map_err(doing("starting a process"));
        match self.host.launch(slot).and_then(spawn) {
            Ok(child) => {
                self.host.observe(&self.agent, slot, ProcessEvent::Spawned(child.pid()));
                if self.children.entry(slot.name.clone()).insert_entry(child).get().is_ready() {
                    self.handle(slot, Sighting::Ready);
                }
            }
            Err(error) => {
                let is_lost = matches!(error, ClusterError::DiskLost { .. });
                let exit = if is_lost { Exit::DiskLost } else { Exit::Failed };
                self.step(Input::Exited(&slot.name, exit));
                self.host.observe(&self.agent, slot, ProcessEvent::Failed(error));
            }
        }
    }

    fn end(&mut self, name: &str, is_killed: bool) {
        if let Some(child) = self.children.get_mut(name) {
            self.host.observe(&self.agent, &child.slot, ProcessEvent::Stopping);
            match child.slot.role {
                _ if is_killed => child.kill(),
                Role::Standby | Role::Writer => child.stop(self.host.watch_shutdown()),
                Role::Node | Role::Replica => child.stop(None),
            }
        }
    }

    fn poll(&mut self) {
        let poll = |child: &mut Child| Some((child.poll()?, child.slot.clone()));
        for (sighting, slot) in Vec::from_iter(self.children.values_mut().filter_map(poll)) {
            self.handle(&slot, sighting);
        }
    }

    fn handle(&mut self, slot: &Slot, sighting: Sighting) {
        let name = &slot.name;
        let event = match sighting {
            Sighting::Ready => {
                self.step(Input::Ready(name));
                ProcessEvent::Ready
            }
            // From now on it is like any node that hangs, and is eventually replaced.
            Sighting::StartStalled(words) => {
                self.step(Input::Ready(name));
                ProcessEvent::Failed(ClusterError::Said { words })
            }
            Sighting::StopStalled => ProcessEvent::Stalled,
            Sighting::Exited(status, reason) => {
                self.children.remove(name).into_iter().for_each(Child::release);
                let is_expected = matches!(self.agent.phase(name), Phase::Stopping(_));
                let is_writer = matches!(slot.role, Role::Standby | Role::Writer);
                let exit = match (is_writer, self.host.has_standbys()) {
                    (true, true) if status.success() => Exit::HandedOver,
                    (true, false) if may_be_fenced(status, reason) => Exit::Fenced,
                    _ if reason == Some(ExitReason::DiskLost) => Exit::DiskLost,
                    _ => Exit::Failed,
                };
                self.step(Input::Exited(name, exit));
                ProcessEvent::Exited { status, reason, is_expected }
            }
        };
        self.host.observe(&self.agent, slot, event);
    }
}
