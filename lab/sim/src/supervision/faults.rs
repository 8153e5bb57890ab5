//! The faults, and what heals each.

use quorate_plane::machine::{ClusterState, Ending, Input, Order};

use super::operations::Kind;
use super::world::{Shape, World};

/// Unless a fault says otherwise, its number is the index of its machine.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Fault {
    PowerLoss(usize),
    /// The supervisor crashes, and is replaced at once.
    Crash(usize),
    /// The service is stopped in order.
    Stop(usize),
    /// All services are, at once.
    StopAll,
    /// The supervisor is frozen, and its processes are not.
    Freeze(usize),
    /// The first machine cannot connect to the second.
    Cut(usize, usize),
    /// No machine can connect to this one.
    Unreachable(usize),
    Isolate(usize),
    HungDisk(usize),
    FullDisk(usize),
    FullRuntime(usize),
    /// PostgreSQL does not start there, and the active writer is killed.
    FailingStart(usize),
    /// The primary of this database hangs.
    HungPostmaster(usize),
    /// Its active writer is killed.
    KillWriter(usize),
    /// An operator requests an operation on this database.
    Operate(Kind, usize),
    /// The clients of all operations leave.
    ClientsLeave,
    /// No node responds, so every primary waits.
    FreezeNodes,
    /// The node at this position is killed.
    KillNode(usize),
    /// Its disk is erased, unless two others are.
    LoseDisk(usize),
    /// Its machine restarts with an older copy of its disk.
    RevertDisk(usize),
    /// Its log is deleted while it runs.
    DeleteLog(usize),
    PauseRepairs,
    /// A process outside the cluster opens the volume.
    Mount,
    /// The other machines start on the disks of another founding.
    Outnumber(usize),
}

impl Fault {
    /// Returns a fault that the cluster of `world` can have.
    pub(super) fn any(random: &mut fastrand::Rng, world: &World) -> Self {
        let database = random.usize(world.databases());
        let mut host = || match world.active(database) {
            Some((active, _)) if random.bool() => active,
            Some(_) | None => random.usize(world.all()),
        };
        let (host, other) = (host(), host());
        let position = random.usize(..world.cluster().nodes.len());
        let mut faults = vec![
            Self::PowerLoss(host),
            Self::Crash(host),
            Self::Stop(host),
            Self::StopAll,
            Self::Freeze(host),
            Self::HungDisk(host),
            Self::FullDisk(host),
            Self::FullRuntime(host),
            Self::FailingStart(host),
            Self::HungPostmaster(database),
            Self::KillWriter(database),
            Self::ClientsLeave,
            Self::FreezeNodes,
            Self::KillNode(position),
            Self::LoseDisk(position),
            Self::PauseRepairs,
        ];
        faults.extend(Kind::all(world.shape).iter().map(|kind| Self::Operate(*kind, database)));
        if world.is_alone() {
            faults.extend([Self::DeleteLog(position), Self::Mount]);
        } else {
            faults.extend([
                Self::Unreachable(host),
                Self::Isolate(host),
                Self::RevertDisk(position),
            ]);
            faults.extend((host != other).then_some(Self::Cut(host, other)));
            faults.extend((world.shape == Shape::Three).then_some(Self::Outnumber(host)));
        }
        random.choice(faults).unwrap_or(Self::StopAll)
    }

    /// Returns what can befall an operation of this `kind` on `database`, which `host` runs.
    pub(super) fn mishaps(world: &World, kind: Kind, database: usize, host: usize) -> Vec<Self> {
        let mut faults = vec![
            Self::Freeze(host),
            Self::PowerLoss(host),
            Self::Crash(host),
            Self::Stop(host),
            Self::HungDisk(host),
            Self::ClientsLeave,
            Self::Operate(kind, database),
        ];
        faults.extend((!world.is_alone()).then_some(Self::Isolate(host)));
        faults
    }

    /// Returns whether its outcome is defined only without other faults.
    pub(super) const fn must_be_alone(self) -> bool {
        matches!(self, Self::Mount | Self::Outnumber(_) | Self::FreezeNodes)
    }
}

impl World {
    fn links(&self, fault: Fault) -> Vec<(usize, usize)> {
        let is_cut = |(from, to): &(usize, usize)| {
            from != to
                && [
                    Fault::Cut(*from, *to),
                    Fault::Unreachable(*to),
                    Fault::Isolate(*from),
                    Fault::Isolate(*to),
                ]
                .contains(&fault)
        };
        self.all().flat_map(|from| self.all().map(move |to| (from, to))).filter(is_cut).collect()
    }

    fn stop(&mut self, host: usize) {
        self.hosts[host].is_enabled = false;
        self.send(host, Input::Order(Order::Leave));
    }

    fn kill_writer(&mut self, database: usize) {
        let active = self.active(database).into_iter();
        active.for_each(|(host, slot)| self.end(host, &slot, Ending::Failed));
    }

    fn crash(&mut self, host: usize) {
        if self.hosts[host].supervisor.is_some() {
            self.power_off(host);
            self.boot(host);
        }
    }

    /// Returns the machine and the name of the node at `position`, unless two disks are lost.
    fn spare_node(&self, position: usize) -> Option<(usize, String)> {
        let nodes = &self.cluster().nodes;
        let lost = nodes.iter().filter(|node| {
            let host = &self.hosts[self.host_of(&node.machine)];
            !host.disks.contains_key(&node.name) || host.reverted.contains(&node.name)
        });
        let node = (lost.count() < 2).then_some(&nodes[position])?;
        Some((self.host_of(&node.machine), node.name.clone()))
    }

    /// Erases the disk of that node.
    fn erase(&mut self, position: usize) -> Option<(usize, String)> {
        let (host, node) = self.spare_node(position)?;
        self.hosts[host].disks.remove(&node).map(|_| (host, node))
    }

    pub(super) fn inject(&mut self, fault: Fault) {
        self.log_line(format!("fault {fault:?}"));
        self.volumes.iter_mut().for_each(|volume| volume.has_forced_shutdown = false);
        self.cuts.extend(self.links(fault));
        match fault {
            Fault::PowerLoss(host) => self.power_off(host),
            Fault::Crash(host) => self.crash(host),
            Fault::Stop(host) => self.stop(host),
            Fault::StopAll => self.all().for_each(|host| self.stop(host)),
            Fault::Freeze(host) => self.hosts[host].is_frozen = true,
            Fault::Cut(..) | Fault::Unreachable(_) | Fault::Isolate(_) => {}
            Fault::HungDisk(host) => self.hosts[host].disk_hangs_since = Some(self.now),
            Fault::FullDisk(host) => self.hosts[host].is_disk_full = true,
            Fault::FullRuntime(host) => self.hosts[host].is_runtime_full = true,
            Fault::FailingStart(host) => {
                self.hosts[host].fails_to_start = true;
                self.databases().for_each(|database| self.kill_writer(database));
            }
            Fault::HungPostmaster(database) => {
                let active = self.active(database);
                let server =
                    active.and_then(|(host, slot)| self.hosts[host].servers.get_mut(&slot));
                server.into_iter().for_each(|server| server.is_hung = server.state.is_open);
            }
            Fault::KillWriter(database) => self.kill_writer(database),
            Fault::Operate(kind, database) => self.request(kind, database),
            Fault::ClientsLeave => self.dismiss_clients(),
            Fault::FreezeNodes => self.are_nodes_frozen = true,
            Fault::KillNode(position) => {
                let node = self.cluster().nodes[position].clone();
                self.end(self.host_of(&node.machine), &node.name, Ending::Failed);
            }
            Fault::LoseDisk(position) => {
                let erased = self.erase(position).into_iter();
                erased.for_each(|(host, node)| self.end(host, &node, Ending::Failed));
            }
            Fault::RevertDisk(position) => {
                if let Some((host, node)) = self.spare_node(position) {
                    self.hosts[host].reverted.insert(node);
                    self.crash(host);
                }
            }
            // The supervisor finds that itself.
            Fault::DeleteLog(position) => drop(self.erase(position)),
            Fault::PauseRepairs => self.update_everywhere(|cluster| cluster.is_paused = true),
            Fault::Mount => self.volumes[0].mount(),
            Fault::Outnumber(own) => {
                for host in self.all().filter(|host| *host != own) {
                    self.power_off(host);
                    self.hosts[host].is_foreign = true;
                }
            }
        }
    }

    pub(super) fn update_everywhere(&mut self, change: impl FnOnce(&mut ClusterState)) {
        self.update(0, change);
        let newest = self.metadata.len() - 1;
        self.hosts.iter_mut().for_each(|host| host.known = newest);
    }

    pub(super) fn heal(&mut self, fault: Fault) {
        self.log_line(format!("heal {fault:?}"));
        for link in self.links(fault) {
            self.cuts.remove(&link);
        }
        match fault {
            Fault::PowerLoss(host) | Fault::Stop(host) => self.boot(host),
            Fault::StopAll | Fault::Outnumber(_) => {
                for host in self.all() {
                    self.hosts[host].is_foreign = false;
                    self.boot(host);
                }
            }
            Fault::Freeze(host) => self.hosts[host].is_frozen = false,
            Fault::FreezeNodes => self.are_nodes_frozen = false,
            Fault::HungDisk(host) => self.hosts[host].disk_hangs_since = None,
            Fault::FullDisk(host) => self.hosts[host].is_disk_full = false,
            Fault::FullRuntime(host) => self.hosts[host].is_runtime_full = false,
            Fault::FailingStart(host) => self.hosts[host].fails_to_start = false,
            Fault::PauseRepairs => self.update_everywhere(|cluster| cluster.is_paused = false),
            Fault::Mount => {
                self.volumes[0].is_mounted = false;
                // A lone writer stays down until its cluster is restarted.
                if self.shape == Shape::LoneWriter {
                    self.send(0, Input::Order(Order::Leave));
                }
            }
            Fault::Cut(..)
            | Fault::Unreachable(_)
            | Fault::Isolate(_)
            | Fault::Crash(_)
            | Fault::HungPostmaster(_)
            | Fault::KillWriter(_)
            | Fault::Operate(..)
            | Fault::ClientsLeave
            | Fault::RevertDisk(_)
            | Fault::KillNode(_)
            | Fault::LoseDisk(_)
            | Fault::DeleteLog(_) => {}
        }
    }
}
