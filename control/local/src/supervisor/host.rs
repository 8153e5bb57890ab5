//! A local cluster as one machine of the driver, with all six nodes and both writers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::Receiver;
use std::time::Duration;

use quorate_cluster::cluster::process::Running;
use quorate_cluster::cluster::{ClusterError, Roster, STANDBY};
use quorate_cluster::replicas::{self, ReplicaSet};
use quorate_cluster::{Result, bail, database, logs, process_work, waiting};
use quorate_core::id::Position;
use quorate_plane::agent::{Agent, Intent, Phase, Role, Slot, Want};
use quorate_plane::healing::Trouble;
use quorate_postgres::shutdown::ShutdownWatch;
use quorate_volume::cluster_file::{ClusterFile, Member};

use super::shared::{LocalCluster, Notice};
use super::{Observer, ProcessExit, RepairObserver, RestartEvent, SupervisorEvent};
use crate::autoscaler::Autoscaler;
use crate::driver::child::STOP_TIMEOUT;
use crate::shutdown::check_backup;
use crate::{
    Directions, HealingEvent, Host, Launch, ProcessEvent, ReplicaSite, StorageHost, drive, mount,
};

/// How long the writes to a mounted volume may stall during a shutdown.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(10);

/// How often the nodes' directories and the primary's progress are read.
const INSPECT_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct LocalHost<'a> {
    pub(super) cluster: &'a LocalCluster,
    /// The cluster file at the start.
    pub(super) file: &'a ClusterFile,
    pub(super) notices: Receiver<Notice>,
    pub(super) autoscaler: Option<Autoscaler>,
    pub(super) observer: Observer<'a>,
    pub(super) repair_observer: RepairObserver<'a>,
    pub(super) seen: Observations,
}

#[derive(Default)]
pub(super) struct Observations {
    replicas: Vec<String>,
    /// The slots whose next start is a restart, by name and revision.
    known: BTreeSet<(String, u64)>,
    since_inspection: Duration,
    progress: Option<String>,
    /// Whether PostgreSQL fails to run, which is logged once.
    has_problem: bool,
    missing_log: Option<String>,
    /// The nodes that have responded, until that is in the cluster file.
    unrecorded: Vec<String>,
    shutdown: Option<ShutdownWatch>,
    has_unsynced_mount: bool,
    /// The processes that the shutdown had to kill.
    killed: Vec<String>,
}

fn node_slot(node: &Member, want: Want) -> Slot {
    let revision = (node.position.unwrap_or_default() as u64) << 32 | u64::from(node.incarnation);
    Slot { revision, ..Slot::new(&node.name, Role::Node, want) }
}

impl LocalHost<'_> {
    /// Runs the cluster, which has these `processes`. Fails unless its shutdown is clean.
    pub(super) fn run(mut self, mut processes: BTreeMap<String, Running>) -> Result<()> {
        let slots = self.cluster.with_roster(|roster| self.intent(roster))?.slots;
        let nodes = self.file.nodes.iter().map(|node| node_slot(node, Want::Run));
        self.seen.known.extend(nodes.chain(slots.clone()).map(|slot| (slot.name, slot.revision)));
        let adopt = |slot: Slot| processes.remove(&slot.name).map(|running| (slot, running));
        let _watching = crate::mirror::watch_disk(&self.cluster.directory);
        drive(&mut self, slots.into_iter().filter_map(adopt).collect())?;
        let directory = &self.cluster.directory;
        let file = self.file;
        let shutdown = self.seen.shutdown.take().ok_or("the cluster has not shut down")?;
        let is_brief = shutdown.is_brief();
        if file.postgres.is_some() {
            self.site().clear();
            file.writers().for_each(|writer| quorate_postgres::tidy(&file.files_of(&writer.name)));
        }
        self.cluster.roster.lock().take();
        shutdown.verdict()?;
        if self.seen.has_unsynced_mount {
            bail!(Failed, "the cluster stopped before all writes to its mount were durable");
        }
        if !self.seen.killed.is_empty() {
            let names = self.seen.killed.join(", ");
            let cause = format!("stalled for {STOP_TIMEOUT:?} and had to be killed");
            bail!(Timeout, "{names} did not stop, {cause}");
        }
        check_backup(&shutdown, directory, is_brief)
    }

    fn site(&self) -> ReplicaSite {
        ReplicaSite { directory: self.cluster.directory.clone(), home: replicas::home(self.file) }
    }

    fn intent(&self, roster: &Roster) -> Intent {
        let awaited = self.cluster.exchange.lock().awaited.clone();
        let want = |name: &str| match roster.is_paused() && awaited.as_deref() != Some(name) {
            true => Want::Hold,
            false => Want::Run,
        };
        let own = roster.nodes().filter(|node| roster.elsewhere().all(|name| name != node.name));
        let mut slots = Vec::from_iter(own.map(|node| node_slot(&node, want(&node.name))));
        for Member { name, .. } in self.file.writers() {
            // With PostgreSQL both stop at once: the active one takes longer, whichever that is.
            let stops_first = name == STANDBY && self.file.postgres.is_none();
            let role = if stops_first { Role::Standby } else { Role::Writer };
            // A lone writer that has left the volume to a mount would take it back.
            let has_run = roster.is_running(name) || self.seen.known.contains(&(name.clone(), 0));
            slots.extend(has_run.then(|| Slot::new(name, role, want(name))));
        }
        let replicas = self.seen.replicas.iter();
        slots.extend(replicas.map(|name| Slot::new(name, Role::Replica, Want::Run)));
        Intent {
            slots,
            is_leaving: self.seen.shutdown.is_some(),
            nodes_elsewhere: roster.elsewhere().count(),
            is_blocked: self.cluster.exchange.lock().is_blocked,
        }
    }

    fn record_starts(&mut self) -> Result<(), ClusterError> {
        self.cluster.with_roster(|roster| {
            self.seen
                .unrecorded
                .retain(|name| roster.is_running(name) && roster.set_started(name).is_err());
        })
    }

    fn inspect(&mut self) -> Result<()> {
        self.record_starts()?;
        let progress = waiting::primary_progress(self.file);
        if progress != self.seen.progress {
            progress.as_deref().into_iter().for_each(waiting::log);
            self.seen.progress = progress;
        }
        quorate_cluster::clients::log_migration(self.file);
        let found = database::problems(self.file).pop_first();
        let is_logged = std::mem::replace(&mut self.seen.has_problem, found.is_some());
        if let Some((writer, problem)) = found.filter(|_| !is_logged) {
            tracing::warn!(writer, problem, "PostgreSQL has a problem");
        }
        self.seen.missing_log = self.cluster.with_roster(|roster| match roster.is_paused() {
            true => Ok(None),
            false => roster.take_back().map(|_| roster.missing_log()),
        })??;
        // A running repair may be copying from that node.
        self.seen.missing_log.take_if(|_| self.cluster.is_busy());
        Ok(())
    }

    /// Unmounts the volume while its nodes still run, and starts the shutdown.
    fn leave(&mut self) {
        self.autoscaler = None;
        let nodes = || self.file.nodes.iter().filter_map(|node| node.pid);
        let progress = || Some(process_work::writing("unmounting", nodes()));
        for (at, pid) in mount::user_mounts(self.file) {
            let _ = (self.observer)(SupervisorEvent::Unmounting(&at));
            if let Err(error) = mount::unmount_process(&at, pid, UNMOUNT_TIMEOUT, true, &progress) {
                self.seen.has_unsynced_mount = true;
                let at = at.display();
                tracing::error!(%at, pid, %error, "unmount failed; unsynced writes may be lost");
            }
        }
        let _ = (self.observer)(SupervisorEvent::Stopping);
        logs::record("cluster stopping");
        let shutdown = ShutdownWatch::new(self.file, &self.cluster.directory);
        self.seen.shutdown.insert(shutdown).set_final();
    }

    fn report(&self, event: RestartEvent) -> Result<()> {
        (self.observer)(SupervisorEvent::Restart(event))
    }

    fn deliver(&mut self, notice: Notice) -> Result<()> {
        match notice {
            Notice::Request(answered) => (self.observer)(SupervisorEvent::Request(answered)),
            Notice::Healing(HealingEvent::Progress(progress)) => (self.repair_observer)(progress),
            Notice::Healing(HealingEvent::Started(node)) => {
                logs::record(&format!("repair started node={}", node.as_deref().unwrap_or("any")));
                self.report(node.map_or(RestartEvent::RepairResumed, RestartEvent::Replacing))
            }
            Notice::Healing(HealingEvent::Blocked(lost)) => {
                self.report(RestartEvent::QuorumLost(lost))
            }
        }
    }

    fn handle(&mut self, agent: &Agent, slot: &Slot, event: ProcessEvent) -> Result<()> {
        let Self { cluster, .. } = *self;
        let name = slot.name.clone();
        let is_leaving = self.seen.shutdown.is_some();
        let was_lost = cluster.exchange.lock().troubles.get(&name) == Some(&Trouble::DiskLost);
        match event {
            ProcessEvent::Spawned(pid) => {
                cluster.with_roster(|roster| roster.set_pid(&name, Some(pid)))?;
            }
            ProcessEvent::Ready => {
                self.seen.unrecorded.push(name.clone());
                self.record_starts()?;
                if !self.seen.known.insert((name.clone(), slot.revision)) {
                    self.report(RestartEvent::Restarted(name))?;
                }
            }
            ProcessEvent::Failed(ClusterError::DiskLost { .. }) if was_lost => {}
            ProcessEvent::Failed(error) => self.report(RestartEvent::Failed(name, error))?,
            ProcessEvent::Stopping if self.seen.missing_log.as_ref() == Some(&name) => {
                self.report(RestartEvent::LogLost(name))?;
            }
            ProcessEvent::Stopping => {}
            ProcessEvent::Stalled => self.seen.killed.extend(is_leaving.then_some(name)),
            ProcessEvent::Exited { status, reason, is_expected } => {
                let (process, is_paused) = cluster.with_roster(|roster| {
                    roster.set_pid(&name, None);
                    (roster.ended(&name, status), roster.is_paused())
                })?;
                if !(is_leaving || is_expected && slot.role == Role::Node) {
                    logs::record(&format!("process exited process={name} status={status}"));
                    let restart = match (agent.phase(&name), is_paused) {
                        (Phase::Waiting(delay), false) => Some(delay),
                        _ => None,
                    };
                    let exit = ProcessExit { process: process?, reason, restart };
                    (self.observer)(SupervisorEvent::Exited(exit))?;
                }
            }
        }
        Ok(())
    }
}

/// A full disk, a descriptor limit or a closed output is no reason to stop healthy nodes.
fn tolerate(outcome: Result<()>) {
    if let Err(error) = outcome {
        tracing::warn!(%error, "supervision step failed; the cluster keeps running");
    }
}

impl Host for LocalHost<'_> {
    fn direct(&mut self, _: &Agent, elapsed: Duration) -> Result<Directions> {
        while let Ok(notice) = self.notices.try_recv() {
            tolerate(self.deliver(notice));
        }
        self.seen.missing_log = None;
        self.seen.since_inspection += elapsed;
        if self.cluster.is_over() && self.seen.shutdown.is_none() {
            self.leave();
        } else if self.seen.since_inspection >= INSPECT_INTERVAL {
            self.seen.since_inspection = Duration::ZERO;
            tolerate(self.inspect());
        }
        // A list that cannot be read stops no replica.
        if let Some(list) = self.file.postgres.and(ReplicaSet::load(&self.cluster.directory)) {
            self.seen.replicas = list.names;
        }
        let hand_over = self.cluster.exchange.lock().hand_over.take();
        Ok(Directions {
            intent: self.cluster.with_roster(|roster| self.intent(roster))?,
            hand_over,
            missing_log: self.seen.missing_log.clone(),
        })
    }

    fn launch(&mut self, slot: &Slot) -> Result<Launch, ClusterError> {
        if slot.role == Role::Replica {
            return self.site().launch(&slot.name);
        }
        self.cluster.with_roster(|roster| {
            let node = roster.nodes().find(|node| node.name == slot.name);
            let probe = node.and_then(|node| {
                Some((node.address, roster.access(), Position::new(node.position?)?))
            });
            let home = self.cluster.directory.join(&slot.name);
            Ok(Launch { command: roster.command(&slot.name)?, home, is_echoed: false, probe })
        })?
    }

    fn observe(&mut self, agent: &Agent, slot: &Slot, event: ProcessEvent) {
        if slot.role == Role::Replica {
            return self.site().observe(&slot.name, &event);
        }
        tolerate(self.handle(agent, slot, event));
    }

    fn publish(&mut self, agent: &Agent) {
        self.cluster.exchange.lock().troubles = agent.troubles();
    }

    fn watch_shutdown(&self) -> Option<ShutdownWatch> {
        Some(ShutdownWatch::new(self.file, &self.cluster.directory))
    }

    fn has_standbys(&self) -> bool {
        self.file.standby.is_some()
    }
}
