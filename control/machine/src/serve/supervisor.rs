//! The loop that keeps a machine's processes, mirrors and published state up to date. It never
//! waits for another machine.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{io, thread};

use quorate_cluster::Result;
use quorate_cluster::exit::ExitReason;
use quorate_cluster::internal::{free_space, waiting, warnings};
use quorate_cluster::locate::HOSTS_FILE;
use quorate_local::supervisor::{own_executable, watch_stuck_mounts};
use quorate_postgres::instance::Capacity;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_runtime::hosts;
use quorate_runtime::internal::stall::StallTimer;
use quorate_volume::cluster_file::ClusterFile;

use super::ServeOptions;
use super::servers::LocalServers;
use super::writer::Writer;
use crate::context::{Context, Orders};
use crate::metadata::Metadata;
use crate::peers::MachineState;
use crate::process::Process;
use crate::repairs::REPAIR;
use crate::standby::WriterState;
use crate::{compatibility, health, identity, lock};

/// How often the local processes and state files are polled.
const INTERVAL: Duration = Duration::from_millis(40);

/// How long the other machines may take to learn that this one is shutting down.
const NOTICE_TIME: Duration = Duration::from_millis(300);

/// How long the storage nodes wait for the stalled shutdown of a primary on another machine.
const LINGER_MAX: Duration = Duration::from_secs(60);

/// How long the other machines may take to find this process in place of its predecessor.
const DISPUTED_MAX: Duration = Duration::from_secs(10);

/// A node that has run for this long counts as up.
const READY_AFTER: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Supervisor<'a> {
    context: &'a Arc<Context>,
    options: &'a ServeOptions,
    clock: Clock,
    writer: Writer,
    /// By name, each with the revision of the address that it was started with.
    nodes: BTreeMap<String, (Process, u32)>,
    servers: LocalServers,
    postgres_problem: Option<String>,
    capacity: Capacity,
    /// Why this machine is not ready, for `/ready`.
    problem: Arc<Mutex<Option<String>>>,
    /// Since when it is shutting down.
    leaving: Option<Timestamp>,
    /// Whether its shutdown still waits for servers that need its storage nodes.
    may_linger: bool,
    has_mirror_error: bool,
}

impl<'a> Supervisor<'a> {
    pub(super) fn new(
        context: &'a Arc<Context>,
        options: &'a ServeOptions,
        postgres_problem: Option<String>,
        problem: Arc<Mutex<Option<String>>>,
    ) -> Result<Self> {
        own_executable()?;
        watch_stuck_mounts(context.config.volume)?;
        context.write_directory();
        let mut supervisor = Self {
            context,
            options,
            clock: Clock::start(),
            writer: Writer::new(options.take_over),
            nodes: BTreeMap::new(),
            servers: LocalServers::new(context)?,
            postgres_problem,
            capacity: Capacity::of_machine(),
            problem,
            leaving: None,
            may_linger: true,
            has_mirror_error: false,
        };
        supervisor.publish(&Orders::default(), Timestamp::default());
        Ok(supervisor)
    }

    /// Runs until `is_over`, and then stops the processes in order. If the data directory
    /// `is_replaced`, they are killed instead, because an orderly stop writes to it.
    pub(super) fn run(
        &mut self,
        is_over: &dyn Fn() -> bool,
        is_replaced: &dyn Fn() -> bool,
    ) -> Result<()> {
        let volume = self.context.config.volume;
        let mut linger = None;
        let mut refresh = None;
        let mut undisputed = self.clock.now();
        let mut is_duplicate = false;
        loop {
            if is_replaced() {
                return Err(format!(
                    "the data directory {} was emptied or replaced while the machine was running. \
                     Hint: check its mount, and start the service again",
                    self.context.dir.directory.display()
                )
                .into());
            }
            let now = self.clock.now();
            if !identity::is_disputed(self.context, &self.context.others()) {
                undisputed = now;
            }
            is_duplicate |= now.since(undisputed) > DISPUTED_MAX;
            let mut orders = {
                let mut shared = lock(&self.context.orders);
                shared.leave |= is_over() || is_duplicate;
                let orders = shared.clone();
                (shared.hand_over, shared.take_over) = (false, false);
                orders
            };
            if orders.leave {
                let is_refreshing = refresh
                    .get_or_insert_with(|| compatibility::refresh(self.context))
                    .as_ref()
                    .is_some_and(|thread| !thread.is_finished());
                let delay =
                    if is_refreshing { compatibility::REFRESH_TIMEOUT } else { NOTICE_TIME };
                orders.leave = now.since(*self.leaving.get_or_insert(now)) > delay;
                let timer = linger.get_or_insert_with(|| StallTimer::new(LINGER_MAX));
                let file = ClusterFile::load(&self.context.dir.directory).ok().flatten();
                self.may_linger &=
                    timer.check(file.as_ref().and_then(waiting::primary_progress)).is_ok();
            }
            if let Some(entry) = self.context.store.chosen().filter(|_| self.context.is_admitted())
            {
                self.step(&entry.value, &orders, now);
            }
            self.publish(&orders, now);
            // The next round tries again.
            let _ = warnings::publish(volume, &health::warnings(self.context));
            let _ = free_space::publish(volume, health::free_space(self.context));
            if orders.leave && self.nodes.is_empty() && !self.has_servers() {
                break;
            }
            thread::park_timeout(INTERVAL);
        }
        let _ = warnings::publish(volume, &[]);
        let _ = free_space::publish(volume, Vec::new());
        self.servers.stop();
        if is_duplicate {
            return Err(format!(
                "the other machines reach another process as `{}`. Hint: if this is a copy of that \
                 machine, give it its own name and an empty data directory. If it replaces that \
                 machine, stop the old one first",
                self.context.own.name
            )
            .into());
        }
        Ok(self.writer.verdict()?)
    }

    fn has_servers(&self) -> bool {
        self.writer.pid().is_some() || (self.servers.has_replicas() && self.may_linger)
    }

    fn step(&mut self, metadata: &Metadata, orders: &Orders, now: Timestamp) {
        let (context, options) = (self.context, self.options);
        // The metadata may be known before the files that the processes read are written.
        let is_written =
            context.dir.directory.join(quorate_volume::cluster_file::CLUSTER_FILE).exists();
        let is_outnumbered = identity::is_outnumbered(context);
        let may_run = is_written
            && !is_outnumbered
            && !metadata.is_stopped
            && !orders.leave
            && !compatibility::forbids_replicas(context, &context.own.name);
        let updated = self.servers.update(context, &metadata.replicas, may_run);
        if let (false, Err(error)) =
            (std::mem::replace(&mut self.has_mirror_error, updated.is_err()), updated)
        {
            tracing::warn!(%error, "cannot mirror the servers of other machines");
        }
        if context.own.is_writer && is_written {
            let command = || command(context, options, "writer", &context.own.name);
            self.writer.update(context, metadata, orders, now, command);
        }
        let mut others = context.peers.iter().filter_map(|peer| peer.state());
        let is_needed = self.has_servers()
            || (self.may_linger && others.any(|it| it.is_leaving && it.writer.is_running()));
        if is_written {
            self.update_nodes(metadata, (!orders.leave || is_needed) && !is_outnumbered, now);
        }
        self.record_writers(metadata, now);
        *lock(&self.problem) = self.problem(metadata, now);
    }

    fn update_nodes(&mut self, metadata: &Metadata, may_run: bool, now: Timestamp) {
        let (context, options) = (self.context, self.options);
        let usable = if may_run { context.usable_nodes(metadata) } else { Vec::new() };
        for node in &usable {
            let entry = self.nodes.entry(node.name.clone());
            entry.or_insert_with(|| (Process::new(&node.name), node.revision));
        }
        self.nodes.retain(|name, (process, revision)| {
            if process.reap(now) == Some(Some(ExitReason::DiskLost)) {
                context.disks.forget(name);
                return false;
            }
            if !usable.iter().any(|node| node.name == *name && node.revision == *revision) {
                process.stop(false);
                return process.pid().is_some();
            }
            if process.may_start(now) {
                // A node must not create a new log in place of one that was deleted.
                let _ = context.disks.check();
                if context.usable_nodes(metadata).iter().any(|node| node.name == *name) {
                    context.write_directory();
                    process.start(command(context, options, "node", name), now);
                }
            }
            true
        });
    }

    /// Records in the directory which writers are meant to run, for status queries.
    fn record_writers(&self, metadata: &Metadata, now: Timestamp) {
        let context = self.context;
        let peers = context.peers.iter().filter_map(|it| Some((&it.name, it.state()?.writer)));
        let writers = peers.chain([(&context.own.name, self.writer.state(now))]);
        let idle = writers.filter(|(_, it)| *it == WriterState::Idle && !metadata.is_stopped);
        let idle: Vec<String> = idle.map(|(name, _)| name.clone()).collect();
        // The maintenance thread writes the files, and may be doing so now.
        if let Ok(mut directory) = context.directory.try_lock() {
            (directory.writer_pid, directory.idle) = (self.writer.pid(), idle);
        }
    }

    fn problem(&self, metadata: &Metadata, now: Timestamp) -> Option<String> {
        let is_up =
            |name| self.nodes.get(name).and_then(|(it, _)| it.uptime(now)) >= Some(READY_AFTER);
        let mut own = metadata.nodes.iter().filter(|node| node.machine == self.context.own.name);
        if self.leaving.is_some() {
            return Some("this machine is shutting down".into());
        }
        if identity::is_outnumbered(self.context) {
            return Some(identity::OUTNUMBERED.into());
        }
        own.find(|node| !is_up(&node.name)).map(|node| format!("node {} is not running", node.name))
    }

    fn publish(&mut self, orders: &Orders, now: Timestamp) {
        let context = self.context;
        let unreachable = context.peers.iter().filter(|peer| peer.state().is_none());
        let metadata = context.store.chosen().map(|entry| entry.version);
        let condition = lock(&context.condition).clone();
        context.published.set(MachineState {
            name: context.own.name.clone(),
            process: context.process,
            version: env!("CARGO_PKG_VERSION").into(),
            disks: context.disks.states(),
            metadata,
            writer: if context.own.is_writer {
                self.writer.state(now)
            } else {
                WriterState::Unavailable
            },
            is_leaving: self.leaving.is_some(),
            successor: orders.successor.clone(),
            repairs: context.operations.running(REPAIR),
            postgres_problem: self.postgres_problem.clone(),
            capacity: Some((self.capacity.millicpus, self.capacity.mib)),
            servers: self.servers.read(context, now),
            unreachable: unreachable.map(|peer| peer.name.clone()).collect(),
            processes: context
                .others()
                .iter()
                .map(|state| (state.name.clone(), state.process))
                .collect(),
            founding: context.store.founding(),
            condition,
        });
        if metadata.is_none() {
            *lock(&self.problem) = Some(context.waiting_for_machines());
        }
    }
}

/// Returns the command that runs the process of this `kind` in the subdirectory `name`.
fn command(
    context: &Context,
    options: &ServeOptions,
    kind: &str,
    name: &str,
) -> io::Result<Command> {
    let directory = &context.dir.directory;
    let mut command = Command::new(own_executable()?);
    command
        .args([kind, "--leashed", "--config"])
        .arg(directory.join(name).join(format!("{kind}.toml")));
    command.args(&options.log_arguments).env(hosts::FILE_VARIABLE, directory.join(HOSTS_FILE));
    Ok(command)
}
