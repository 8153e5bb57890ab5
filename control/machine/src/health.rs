//! Watches whether this machine can run the primary and lead clients to it, and acts if it cannot.
//! This thread never touches the data directory, which may hang.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use quorate_plane::SOUND;
use quorate_plane::standby::WriterState;
use quorate_plane::tenure::{Observation, Symptom, Tenure};
use quorate_postgres::explanation;
use quorate_postgres::postmaster::{self, PostmasterWatch};
use quorate_postgres::state::is_importing;
use quorate_proxy::endpoint::Endpoint;
use quorate_runtime::clock::{Timestamp, since_boot};
use rustix::process::{Signal, pidfd_send_signal};

use crate::config::digest::SettingsDigest;
use crate::context::{Context, Process};
use crate::halt::Halt;
use crate::metadata::Node;
use crate::peers::MachineState;
use crate::{compatibility, history, identity};

const INTERVAL: Duration = Duration::from_millis(100);

/// The most time that one round counts for. The whole machine may have been frozen.
const ELAPSED_MAX: Duration = Duration::from_secs(1);

/// A write to the data directory that takes longer is a symptom.
const DISK_SLOW_AFTER: Duration = Duration::from_secs(3);

/// How long only other machines must reach the primary's, before this one counts as cut off. They
/// notice the loss of that machine at slightly different times.
const BYPASSED_AFTER: Duration = Duration::from_secs(1);

/// How long no machine must reach this one. After its start, they find it a moment later.
const UNREACHED_AFTER: Duration = Duration::from_secs(2);

/// How long the settings of machines may differ in the same way, between two steps of a rolling
/// restart.
const DRIFT_AFTER: Duration = Duration::from_secs(120);

/// A postmaster that has run for this long is recovering, whatever became of the last one.
const RECOVERING_AFTER: Duration = Duration::from_secs(3);

/// The files that a starting primary creates in the runtime directory, each of one block.
const STATE_FILES_MAX: u64 = 32;

/// The operations that handle a failed start themselves.
const RESTARTING: [&str; 3] = ["backtrack", "resize", "upgrade"];

/// Why a machine has withdrawn.
pub(crate) const HUNG_DISK: &str = "the machine's data disk hangs or fails";

pub(crate) struct HealthWatch {
    context: Arc<Context>,
    endpoints: Vec<Endpoint>,
    /// Those of this machine's primary.
    sockets: PathBuf,
    tenure: Tenure,
    postmaster: PostmasterWatch,
    /// Since when another machine reaches a primary that this one does not.
    bypassed: Option<Timestamp>,
    /// Since when none of the machines that this one reaches can connect to it.
    unreached: Option<Timestamp>,
    /// Since when a postmaster runs that accepts no connections yet.
    starting: Option<Timestamp>,
    has_withdrawn: bool,
    /// Since when each other machine has had other settings.
    drift: BTreeMap<String, Option<Timestamp>>,
}

/// Records in `since` when a fact became true. Returns whether it has been so for `duration`.
fn has_lasted(
    since: &mut Option<Timestamp>,
    is_true: bool,
    now: Timestamp,
    duration: Duration,
) -> bool {
    *since = is_true.then(|| since.unwrap_or(now));
    since.is_some_and(|since| now.since(since) >= duration)
}

/// Returns whether the file system that has, or will have, `directory` takes no more state files.
fn is_full(directory: &Path) -> bool {
    let space = directory.ancestors().find_map(|path| rustix::fs::statvfs(path).ok());
    space.is_some_and(|space| {
        (space.f_blocks > 0 && space.f_bavail < STATE_FILES_MAX)
            || (space.f_files > 0 && space.f_favail < STATE_FILES_MAX)
    })
}

/// Returns whether a primary with `symptom` would run better on the machine with this `state`.
fn is_successor(state: &MachineState, symptom: Symptom) -> bool {
    let condition = &state.condition;
    state.writer != WriterState::Unavailable
        && !state.is_leaving
        && !(condition.lacks_quorum || condition.is_disk_slow || condition.is_runtime_full)
        && symptom.is_relieved_by(SOUND, condition.fitness(), condition.last_start_failed)
}

/// Returns whether `symptom` ends with the writer that has it, because the cluster's only machine
/// has a standby or restarts that writer.
fn is_relieved_here(context: &Context, symptom: Symptom) -> bool {
    let writers = context.config.writers_of(&context.own);
    let running =
        writers.iter().filter(|writer| context.processes.lock().contains_key(writer.name));
    let restarts = context.store.chosen().is_some_and(|entry| !entry.value.repairs_paused);
    context.is_alone() && symptom == Symptom::HungPostmaster && (restarts || running.count() > 1)
}

/// Returns the faults of all machines that the status of the volume does not show.
pub(crate) fn warnings(context: &Context) -> Vec<String> {
    let mut warnings: Vec<String> =
        context.expected_peers().filter_map(|peer| peer.warning()).collect();
    warnings.extend(context.condition.lock().drift.clone());
    warnings.extend(history::status(context).and_then(|status| status.warning));
    let misplaced = context.store.chosen().map_or(0, |entry| entry.value.misplaced().count());
    if misplaced > 0 {
        warnings.push(format!("{misplaced} of the copies have yet to move to other machines"));
    }
    for state in
        context.config.machines.iter().filter_map(|machine| context.state_of(&machine.name))
    {
        let MachineState { name, condition, .. } = &*state;
        warnings.extend(condition.disk_warnings.iter().cloned());
        if condition.is_disk_full() {
            warnings.push(format!("the data disk of `{name}` is full"));
        }
        if condition.is_runtime_full {
            warnings.push(format!("`{name}` cannot start a server: its runtime directory is full"));
        }
        let what =
            if condition.sorts_differently { "the primary or a replica" } else { "the primary" };
        if condition.incompatibility.is_none() && compatibility::forbids_replicas(context, name) {
            warnings.push(format!(
                "`{name}` cannot run a replica: its glibc or ICU differs from the primary's"
            ));
        }
        let incompatibility = condition.incompatibility.iter();
        warnings.extend(incompatibility.map(|why| format!("`{name}` cannot run {what}: {why}")));
        warnings
            .extend(condition.cut_off.iter().map(|why| format!("`{name}` refuses clients: {why}")));
    }
    warnings
}

/// Returns the free bytes of each node on the reachable machines.
pub(crate) fn free_space(context: &Context) -> Vec<u64> {
    let machines = context.config.machines.iter();
    let states = machines.filter_map(|machine| context.state_of(&machine.name));
    states.flat_map(|state| state.condition.free_space.clone()).collect()
}

impl HealthWatch {
    pub(crate) fn new(context: &Arc<Context>, endpoints: Vec<Endpoint>) -> Self {
        Self {
            context: Arc::clone(context),
            endpoints,
            sockets: context.sockets(context.own_writer()),
            tenure: Tenure::default(),
            postmaster: PostmasterWatch::default(),
            bypassed: None,
            unreached: None,
            starting: None,
            has_withdrawn: false,
            drift: BTreeMap::new(),
        }
    }

    pub(crate) fn run(mut self) {
        let mut last = since_boot();
        loop {
            thread::sleep(INTERVAL);
            let now = since_boot();
            self.step(now, now.since(last).min(ELAPSED_MAX));
            last = now;
        }
    }

    fn step(&mut self, now: Timestamp, elapsed: Duration) {
        let context = &*Arc::clone(&self.context);
        let others = context.others();
        let writer = context.own_writer();
        self.sockets = context.sockets(writer);
        let active = context.last_writer().filter(|(_, name)| context.is_reachable(name));
        let is_active = active.is_some_and(|(_, name)| name == context.own.name);
        let is_open = active.is_some_and(|(state, _)| state.is_open);
        let is_disk_slow =
            context.disk_polled.lock().is_some_and(|polled| now.since(polled) > DISK_SLOW_AFTER);
        let lacks_quorum = self.lacks_majority(|node| !context.is_lost(node));
        // A machine whose configuration lacks this one lists it nowhere. One without metadata
        // reaches no other yet.
        let misses = |state: &Arc<MachineState>| {
            state.unreachable.contains(&context.own.name)
                || (state.founding.is_some() && !state.processes.contains_key(&context.own.name))
        };
        let is_unreached = !others.is_empty() && others.iter().all(misses);
        let is_runtime_full = is_full(&context.runtime);
        let is_unreachable = has_lasted(&mut self.unreached, is_unreached, now, UNREACHED_AFTER);
        let symptom = match (is_disk_slow, is_active) {
            (true, _) => Some(Symptom::HungDisk),
            (false, true) if lacks_quorum => Some(Symptom::NoQuorum),
            (false, true) => {
                self.server_symptom(is_open, now).or(is_unreachable.then_some(Symptom::Unreachable))
            }
            (false, false) => None,
        };
        let has_successor = symptom.is_some_and(|symptom| {
            is_relieved_here(context, symptom)
                || others.iter().any(|state| is_successor(state, symptom))
        });
        self.has_withdrawn &= is_disk_slow;
        let reason =
            self.tenure.step(SOUND, Observation { elapsed, symptom, has_successor, is_open });
        let reason = reason.filter(|_| !self.has_withdrawn);
        self.has_withdrawn |= reason == Some(Symptom::HungDisk);
        if self.has_withdrawn {
            // A backtrack is a writer within this process, and may be waiting for the disk.
            context.backtracks.close_volume();
        }

        let cut_off = self.cut_off(&others, now);
        let elsewhere =
            cut_off.as_ref().map(|why| format!("{why}. Hint: connect through another machine"));
        // The clients of a stopped database wait for its start.
        let missing = context.halt().filter(|halt| *halt == Halt::NoDatabase);
        let refusal = elsewhere.or(missing.map(|halt| halt.to_string()));
        self.endpoints.iter().for_each(|endpoint| endpoint.set_cut_off(refusal.as_deref()));
        let mut condition = context.condition.lock();
        condition.has_failed = self.tenure.has_failed();
        condition.last_start_failed &= !(is_active && is_open);
        condition.last_start_failed |= symptom == Some(Symptom::FailedStart);
        condition.is_unreachable = is_unreachable;
        condition.is_runtime_full = is_runtime_full;
        condition.lacks_quorum = lacks_quorum;
        condition.is_disk_slow = is_disk_slow;
        condition.has_withdrawn = self.has_withdrawn;
        condition.cut_off = cut_off;
        condition.primary = active.map(|(state, name)| (state.epoch, name.into()));
        condition.drift = self.lasting_drift(&condition.settings, &others, now);
        drop(condition);

        if let Some(reason) = reason {
            if reason == Symptom::Incompatible {
                context.order(|orders| orders.hand_over = Some(writer.name.into()));
            } else if let Some(Process { pidfd: Some(pidfd), .. }) =
                context.processes.lock().get(writer.name)
            {
                // Neither the writer nor the supervisor's loop may be able to act.
                let _ = pidfd_send_signal(pidfd, Signal::KILL);
            }
            tracing::error!(?reason, "giving up the primary");
        }
    }

    fn lasting_drift(
        &mut self,
        own: &SettingsDigest,
        others: &[Arc<MachineState>],
        now: Timestamp,
    ) -> Vec<String> {
        let machine = &self.context.own.name;
        Vec::from_iter(others.iter().filter_map(|state| {
            let keys = own.differences(&state.condition.settings);
            let since = self.drift.entry(state.name.clone()).or_default();
            let is_lasting = has_lasted(since, keys.is_some(), now, DRIFT_AFTER);
            let keys = keys.filter(|_| is_lasting)?;
            Some(format!("quorate.toml on `{machine}` and on `{}` differs in {keys}", state.name))
        }))
    }

    fn server_symptom(&mut self, is_open: bool, now: Timestamp) -> Option<Symptom> {
        let is_hung = self.postmaster.is_hung(&self.sockets, now);
        let is_starting = !is_open && postmaster::is_running(&self.sockets);
        let is_recovering = has_lasted(&mut self.starting, is_starting, now, RECOVERING_AFTER);
        let symptom = match (is_open, is_hung) {
            (true, true) => return Some(Symptom::HungPostmaster),
            (true, false) => self
                .context
                .condition
                .lock()
                .incompatibility
                .as_ref()
                .map(|_| Symptom::Incompatible),
            // It may wait for a region or a clone's origin, so each machine tries only once.
            (false, true) => Some(Symptom::FailedStart),
            (false, false) => {
                explanation(&self.sockets).filter(|_| !is_recovering).map(|_| Symptom::FailedStart)
            }
        }?;
        let is_handled = is_importing(&self.sockets)
            || RESTARTING.iter().any(|kind| !self.context.operations.running(kind).is_empty());
        (!is_handled).then_some(symptom)
    }

    /// Returns whether at most half of the nodes are on reachable machines, and `count`.
    fn lacks_majority(&self, counts: impl Fn(&Node) -> bool) -> bool {
        let context = &self.context;
        context.store.chosen().filter(|_| context.is_admitted()).is_some_and(|entry| {
            let voters = entry.value.nodes.iter().filter(|node| node.is_voter);
            let near =
                voters.clone().filter(|node| context.is_reachable(&node.machine) && counts(node));
            2 * near.count() <= voters.count()
        })
    }

    /// Returns why clients should try another machine, instead of waiting here for the primary.
    fn cut_off(&mut self, others: &[Arc<MachineState>], now: Timestamp) -> Option<String> {
        let context = &*self.context;
        let last = context.last_writer();
        let newest = others.iter().filter_map(|state| state.condition.primary.as_ref()).max();
        let beyond = newest.filter(|(epoch, machine)| {
            last.is_none_or(|(state, _)| state.epoch <= *epoch) && !context.is_reachable(machine)
        });
        let is_bypassed = has_lasted(&mut self.bypassed, beyond.is_some(), now, BYPASSED_AFTER);
        if self.has_withdrawn {
            return Some(HUNG_DISK.into());
        }
        if identity::is_outnumbered(context) {
            return Some(identity::OUTNUMBERED.into());
        }
        if let Some((_, machine)) = beyond.filter(|_| is_bypassed) {
            return Some(format!("the machine cannot reach the primary on `{machine}`"));
        }
        // The endpoints find another machine's primary through copies of its state files.
        let is_unknown = |(epoch, machine): &(u64, String)| {
            *machine != context.own.name
                && last.is_none_or(|(state, _)| (state.epoch, state.is_open) < (*epoch, true))
        };
        if newest.is_some_and(is_unknown) && is_full(&context.runtime) {
            return Some("the machine's runtime directory is full".into());
        }
        // A primary that is not suspended has its lease, and so is still the current one.
        let is_served = |name: &str| match others.iter().find(|state| state.name == name) {
            Some(state) => state.condition.cut_off.is_none(),
            None => name == context.own.name && postmaster::is_running(&self.sockets),
        };
        (self.lacks_majority(|_| true) && !last.is_some_and(|(_, name)| is_served(name)))
            .then(|| "the machine reaches too few storage nodes for a quorum".into())
    }
}
