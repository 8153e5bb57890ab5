//! What the nodes, the writers and their servers do by themselves.

use std::time::Duration;

use quorate_plane::agent::Role;
use quorate_plane::healing::VolumeView;
use quorate_plane::machine::{DatabaseId, Ending, Input, NodeState, STANDBY, ServerState, WRITER};

use super::oracle::Property;
use super::world::{DATABASES, Shape, World};

const WRITE_QUORUM: usize = 4;

/// How long the nodes must miss the active writer before a standby takes over.
const SILENCE: Duration = Duration::from_millis(500);

/// How long PostgreSQL takes to start, and to shut down.
const SERVER_TIME: Duration = Duration::from_secs(1);

/// How long a process that does not stop is waited for.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Default)]
pub(super) struct Volume {
    epoch: u64,
    /// When a quorum of nodes last heard the writer of that epoch.
    heard: Duration,
    /// Whether a process outside the cluster is the active writer.
    pub(super) is_mounted: bool,
    /// Whether a primary was killed, because it could not finish its shutdown.
    pub(super) has_forced_shutdown: bool,
}

impl Volume {
    pub(super) const fn mount(&mut self) {
        self.epoch += 1;
        self.is_mounted = true;
    }

    /// Opens it, and closes it again.
    pub(super) const fn fence(&mut self) {
        self.epoch += 1;
    }
}

/// Returns the index of the database of `slot`. A node counts as the first one's.
pub(super) fn database_of(slot: &str) -> usize {
    let (id, _) = DatabaseId::of(slot);
    DATABASES.iter().position(|other| *other == id).unwrap_or_default()
}

pub(super) struct Process {
    pub(super) role: Role,
    takes_over: bool,
    /// When it started, or last opened the volume.
    since: Duration,
    /// The epoch in which it believes to be the active writer.
    epoch: Option<u64>,
    pub(super) stopping_since: Option<Duration>,
}

impl Process {
    pub(super) const fn new(role: Role, takes_over: bool, now: Duration) -> Self {
        Self { role, takes_over, since: now, epoch: None, stopping_since: None }
    }
}

pub(super) struct Server {
    pub(super) state: ServerState,
    pub(super) is_hung: bool,
    pub(super) has_problem: bool,
}

impl World {
    /// Returns whether `node` takes writes from the machine `from`.
    pub(super) fn serves(&self, node: &NodeState, from: usize) -> bool {
        let host = self.host_of(&node.machine);
        let own = &self.hosts[host];
        self.is_linked(from, host)
            && own.disk_hangs_since.is_none()
            && !(own.is_disk_full || self.are_nodes_frozen)
            && own.processes.contains_key(&node.name)
    }

    pub(super) fn has_quorum(&self, host: usize) -> bool {
        self.cluster().nodes.iter().filter(|node| self.serves(node, host)).count() >= WRITE_QUORUM
    }

    /// Returns the machine and the slot of the writer with the newest epoch, if it still runs.
    pub(super) fn active(&self, database: usize) -> Option<(usize, String)> {
        let epoch = Some(self.volumes[database].epoch);
        self.hosts.iter().enumerate().find_map(|(index, host)| {
            let mut writers = host.processes.iter().filter(|(_, writer)| writer.epoch == epoch);
            Some((index, writers.find(|(slot, _)| database_of(slot) == database)?.0.clone()))
        })
    }

    pub(super) fn examine(&self, host: usize, database: DatabaseId) -> Input {
        let active = self.active(database_of(&database.slot(WRITER)));
        let active = active.filter(|(other, _)| self.is_linked(host, *other));
        let active = active.map(|(other, _)| self.hosts[other].name.clone());
        Input::Examined { database, active, has_quorum: self.has_quorum(host) }
    }

    pub(super) fn query(&self, host: usize) -> Input {
        let active = self.active(0).filter(|(other, _)| self.is_linked(host, *other));
        let volume = active.map(|(writer, _)| {
            let member = |node: &NodeState| (node.name.clone(), self.serves(node, writer));
            VolumeView {
                members: self.cluster().nodes.iter().map(member).collect(),
                is_blocked: !self.has_quorum(writer),
                is_short: false,
            }
        });
        Input::Queried { volume, interrupted: None }
    }

    /// Ends the process of `slot`, if there is one.
    pub(super) fn end(&mut self, host: usize, slot: &str, ending: Ending) {
        let is_alone = self.is_alone();
        let own = &mut self.hosts[host];
        let Some(process) = own.processes.remove(slot) else { return };
        // Its connections close, so the nodes need no timeout.
        let volume = &mut self.volumes[database_of(slot)];
        if process.epoch == Some(volume.epoch) {
            volume.heard = self.now.saturating_sub(SILENCE);
        }
        // A cluster's only machine keeps the report, for the epoch in it.
        if let Some(Server { state, .. }) = own.servers.remove(slot).filter(|_| is_alone) {
            let state = ServerState { is_open: false, ..state };
            own.servers.insert(slot.into(), Server { state, is_hung: false, has_problem: false });
        }
        self.send(host, Input::Exited(slot.into(), ending));
    }

    pub(super) fn run_processes(&mut self, host: usize) {
        let has_quorum = self.has_quorum(host);
        let stopping = self.hosts[host].processes.iter().filter_map(|(slot, process)| {
            Some((slot.clone(), process.epoch.is_some(), self.now - process.stopping_since?))
        });
        for (slot, is_primary, time) in Vec::from_iter(stopping) {
            if !is_primary || (has_quorum && time >= SERVER_TIME) {
                self.end(host, &slot, Ending::Clean);
            } else if time >= STOP_TIMEOUT {
                self.volumes[database_of(&slot)].has_forced_shutdown = true;
                self.end(host, &slot, Ending::Failed);
            }
        }
        let writers = self.hosts[host].processes.iter().filter(|(_, it)| it.role == Role::Writer);
        let mut slots =
            Vec::from_iter(writers.filter(|_| has_quorum).map(|(slot, _)| slot.clone()));
        slots.sort_by_key(|slot| slot.ends_with(STANDBY));
        slots.iter().for_each(|slot| self.run_writer(host, slot));
    }

    /// Advances a writer that reaches a write quorum.
    fn run_writer(&mut self, host: usize, slot: &str) {
        let is_lone = self.shape == Shape::LoneWriter;
        let Self { hosts, volumes, now, .. } = self;
        let (own, volume) = (&mut hosts[host], &mut volumes[database_of(slot)]);
        let Some(writer) = own.processes.get_mut(slot) else { return };
        let server = own.servers.get_mut(slot);
        match writer.epoch {
            Some(epoch) if epoch == volume.epoch => {
                volume.heard = *now;
                let is_due = *now - writer.since >= SERVER_TIME;
                let Some(server) = server.filter(|server| is_due && !server.state.is_open) else {
                    return;
                };
                server.has_problem = own.fails_to_start || own.is_runtime_full;
                server.state.is_open = !server.has_problem;
                if server.state.is_open {
                    self.log(host, format!("the primary is open under {slot}"));
                }
            }
            Some(_) if is_lone => self.end(host, slot, Ending::MayBeFenced),
            Some(_) => {
                writer.epoch = None;
                server.into_iter().for_each(|server| {
                    server.state.is_open = false;
                    (server.is_hung, server.has_problem) = (false, false);
                });
            }
            None => {
                let is_vacant = !volume.is_mounted && *now - volume.heard >= SILENCE;
                let may_open = writer.stopping_since.is_none() && own.disk_hangs_since.is_none();
                if !(may_open && (is_vacant || is_lone || writer.takes_over)) {
                    return;
                }
                volume.epoch += 1;
                volume.heard = *now;
                *writer =
                    Process { epoch: Some(volume.epoch), ..Process::new(writer.role, false, *now) };
                let state = ServerState { epoch: volume.epoch, is_open: false };
                own.servers
                    .insert(slot.into(), Server { state, is_hung: false, has_problem: false });
                if std::mem::take(&mut volume.is_mounted) {
                    self.fail(Property::MountKeepsVolume, format!("{slot} has fenced the mount"));
                }
            }
        }
    }
}
