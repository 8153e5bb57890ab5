//! The faults, and what heals each.

use quorate_plane::machine::{Ending, Input, Order};

use super::world::{Shape, World};

/// The number in a fault is the index of its machine.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Fault {
    PowerLoss(usize),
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
    FullRuntime(usize),
    /// PostgreSQL does not start there, and the active writer is killed.
    FailingStart(usize),
    HungPostmaster,
    KillWriter,
    Switchover,
    /// The node at this position is killed.
    KillNode(usize),
    /// Its disk is erased, unless two others are.
    LoseDisk(usize),
    /// Its log is deleted while it runs.
    DeleteLog(usize),
    PauseRepairs,
    StopDatabase,
    /// A process outside the cluster opens the volume.
    Mount,
    /// The other machines start on the disks of another founding.
    Outnumber(usize),
}

impl Fault {
    /// Returns a fault that the cluster of `world` can have.
    pub(super) fn any(random: &mut fastrand::Rng, world: &World) -> Self {
        let mut host = || match world.active() {
            Some((active, _)) if random.bool() => active,
            Some(_) | None => random.usize(world.all()),
        };
        let (host, other) = (host(), host());
        let position = random.usize(..world.cluster().nodes.len());
        let mut faults = vec![
            Self::PowerLoss(host),
            Self::Stop(host),
            Self::StopAll,
            Self::Freeze(host),
            Self::HungDisk(host),
            Self::FullRuntime(host),
            Self::FailingStart(host),
            Self::HungPostmaster,
            Self::KillWriter,
            Self::Switchover,
            Self::KillNode(position),
            Self::LoseDisk(position),
            Self::PauseRepairs,
        ];
        if world.is_alone() {
            faults.extend([Self::DeleteLog(position), Self::Mount]);
        } else {
            faults.extend([Self::Unreachable(host), Self::Isolate(host), Self::StopDatabase]);
            faults.extend((host != other).then_some(Self::Cut(host, other)));
            faults.extend((world.shape == Shape::Three).then_some(Self::Outnumber(host)));
        }
        random.choice(faults).unwrap_or(Self::KillWriter)
    }

    /// Returns whether its outcome is defined only without other faults.
    pub(super) const fn must_be_alone(self) -> bool {
        matches!(self, Self::Mount | Self::Outnumber(_))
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

    fn kill_writer(&mut self) {
        self.active().into_iter().for_each(|(host, slot)| self.end(host, slot, Ending::Failed));
    }

    /// Erases the disk at `position` unless two are lost. Returns its machine and its node.
    fn erase(&mut self, position: usize) -> Option<(usize, String)> {
        let nodes = &self.cluster().nodes;
        let lost = nodes
            .iter()
            .filter(|node| !self.hosts[self.host_of(&node.machine)].disks.contains_key(&node.name));
        let node = (lost.count() < 2).then(|| nodes[position].clone())?;
        let host = self.host_of(&node.machine);
        self.hosts[host].disks.remove(&node.name).map(|_| (host, node.name))
    }

    pub(super) fn inject(&mut self, fault: Fault) {
        self.log_line(format!("fault {fault:?}"));
        self.volume.has_forced_shutdown = false;
        self.cuts.extend(self.links(fault));
        match fault {
            Fault::PowerLoss(host) => self.power_off(host),
            Fault::Stop(host) => self.stop(host),
            Fault::StopAll => self.all().for_each(|host| self.stop(host)),
            Fault::Freeze(host) => self.hosts[host].is_frozen = true,
            Fault::Cut(..) | Fault::Unreachable(_) | Fault::Isolate(_) => {}
            Fault::HungDisk(host) => self.hosts[host].disk_hangs_since = Some(self.now),
            Fault::FullRuntime(host) => self.hosts[host].is_runtime_full = true,
            Fault::FailingStart(host) => {
                self.hosts[host].fails_to_start = true;
                self.kill_writer();
            }
            Fault::HungPostmaster => {
                let server =
                    self.active().and_then(|(host, slot)| self.hosts[host].servers.get_mut(slot));
                server.into_iter().for_each(|server| server.is_hung = server.state.is_open);
            }
            Fault::KillWriter => self.kill_writer(),
            Fault::Switchover => {
                let active = self.active().into_iter();
                active
                    .for_each(|(host, slot)| self.send(host, Input::Order(Order::HandOver(slot))));
            }
            Fault::KillNode(position) => {
                let node = self.cluster().nodes[position].clone();
                self.end(self.host_of(&node.machine), &node.name, Ending::Failed);
            }
            Fault::LoseDisk(position) => {
                let erased = self.erase(position).into_iter();
                erased.for_each(|(host, node)| self.end(host, &node, Ending::Failed));
            }
            // The supervisor finds that itself.
            Fault::DeleteLog(position) => drop(self.erase(position)),
            Fault::PauseRepairs => self.update_everywhere(true, None),
            Fault::StopDatabase => self.update_everywhere(self.cluster().is_paused, Some(true)),
            Fault::Mount => self.volume.mount(),
            Fault::Outnumber(own) => {
                for host in self.all().filter(|host| *host != own) {
                    self.power_off(host);
                    self.hosts[host].is_foreign = true;
                }
            }
        }
    }

    fn update_everywhere(&mut self, is_paused: bool, is_halted: Option<bool>) {
        self.update(0, |cluster| {
            cluster.is_paused = is_paused;
            cluster.is_halted = is_halted.unwrap_or(cluster.is_halted);
        });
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
            Fault::HungDisk(host) => self.hosts[host].disk_hangs_since = None,
            Fault::FullRuntime(host) => self.hosts[host].is_runtime_full = false,
            Fault::FailingStart(host) => self.hosts[host].fails_to_start = false,
            Fault::PauseRepairs => self.update_everywhere(false, None),
            Fault::StopDatabase => self.update_everywhere(self.cluster().is_paused, Some(false)),
            Fault::Mount => {
                self.volume.is_mounted = false;
                // A lone writer stays down until its cluster is restarted.
                if self.shape == Shape::LoneWriter {
                    self.send(0, Input::Order(Order::Leave));
                }
            }
            Fault::Cut(..)
            | Fault::Unreachable(_)
            | Fault::Isolate(_)
            | Fault::HungPostmaster
            | Fault::KillWriter
            | Fault::Switchover
            | Fault::KillNode(_)
            | Fault::LoseDisk(_)
            | Fault::DeleteLog(_) => {}
        }
    }
}
