//! The cluster metadata: what changes at run time, and must survive a backtrack and a lost zone.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use quorate_api::operation::Record;
use quorate_core::id::SEGMENTS_MAX;
use quorate_decisions::custody::{Replication, Roster};
use quorate_plane::founding::Founding;
use quorate_plane::register::{self, Voter, Voters};
use quorate_runtime::hosts::Host;
use quorate_spec::compute::ComputeSettings;
use quorate_spec::region_founding::RegionFounding;
use quorate_spec::regions::RegionList;
use quorate_spec::reports::Failover;
use quorate_spec::superseding::SupersedingRegions;
use quorate_wire::config::{DEFAULT_GROUP_PAGES, GROUP_PAGES};
use serde::{Deserialize, Serialize};

use crate::apply::rollout::Rollout;
use crate::config::{ClusterConfig, Machine};
use crate::halt::Halt;

/// The number of storage nodes outside a replacement.
pub(crate) const NODES: usize = 6;

pub(crate) const NODES_PER_ZONE: usize = 2;

#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub(crate) struct Metadata {
    /// The random ID of this cluster's founding. Version 0.1.0 created none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) founding: Option<u64>,
    /// The pages per protection group, unless they are those of version 0.1.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) group_pages: Option<u64>,
    pub(crate) nodes: Vec<Node>,
    /// The highest incarnation that each position has had.
    pub(crate) incarnations: [u32; SEGMENTS_MAX],
    /// How many nodes each machine has had. They are numbered in order.
    pub(crate) node_counts: BTreeMap<String, usize>,
    pub(crate) replicas: Vec<Replica>,
    /// Whether PostgreSQL is stopped on all machines.
    pub(crate) is_stopped: bool,
    /// Whether the cluster was founded on blank disks, and no command has given it a database yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) awaits_init: bool,
    pub(crate) repairs_paused: bool,
    /// The lines of the pending setting resets, each with the ID of its operation.
    pub(crate) resets: Vec<(String, String)>,
    /// The restore point file's lines for the ranges that recent backtracks have discarded.
    pub(crate) discarded: Vec<String>,
    /// The WAL high-water marks of all writers.
    pub(crate) wal_marks: String,
    pub(crate) operations: Vec<Record>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) resize: Option<Resize>,
    /// The regions of a global database.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) regions: Option<RegionList>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) superseding: Option<SupersedingRegions>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) region_founding: Option<RegionFounding>,
    /// What the database needs of a machine. It is untyped, because later versions may add kinds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) requirements: Option<serde_json::Value>,
    /// What the backup lacked at the last stop, which a repeated one reports again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) unarchived: Option<String>,
    /// The keeper of the backtrack history, while there is no backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    history: Option<History>,
    /// Its copies. Every version keeps an unknown field here, but none within `history`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    history_copies: Option<Replication<String>>,
    /// The nodes of a local cluster that have yet to leave its machine.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) misplaced: Vec<String>,
    /// The names of the configured replicas of optional machines that have stopped, each with its
    /// machine. `synchronous_standby_names` may list them, so they return with it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) withdrawn: BTreeMap<String, String>,
    /// The machine of the primary, until a replica has been chosen to take its place there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) primary_machine: Option<String>,
    /// The replica that a switchover has named.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) promoted: Option<String>,
    /// The last change of the configuration, until every machine has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) rollout: Option<Rollout>,
    /// How many restarts of all replicas have been ordered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) replica_restarts: Option<u64>,
    /// The last failovers, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) failovers: Vec<Failover>,
    /// The fields of later versions, which an update during a rolling upgrade must keep.
    #[serde(flatten)]
    unknown: serde_json::Map<String, serde_json::Value>,
}

/// A storage node.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub(crate) struct Node {
    /// Its name, and that of its directory.
    pub(crate) name: String,
    pub(crate) machine: String,
    pub(crate) zone: String,
    pub(crate) host: Host,
    pub(crate) port: u16,
    /// How often its address has changed.
    pub(crate) revision: u32,
    pub(crate) position: usize,
    pub(crate) incarnation: u32,
    /// The ID in its directory. The node never runs on a directory without it.
    pub(crate) disk: Voter,
    /// A replacement votes on the metadata once the node that it replaces is retired.
    pub(crate) is_voter: bool,
    /// Whether it may still create its log. With several machines, its vote has that instead.
    #[serde(skip)]
    pub(crate) is_new: bool,
}

/// A read replica.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub(crate) struct Replica {
    pub(crate) name: String,
    pub(crate) machine: String,
    /// The operation that added it, or `None` if the configuration asks for it.
    pub(crate) operation: Option<String>,
    /// Whether it is removed after its last session.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_draining: bool,
    /// The machine to which it moves after its last session.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) destination: Option<String>,
    /// The machine on which it was added, if it has moved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) home: Option<String>,
}

impl Replica {
    /// Returns the machine whose configuration counts it.
    pub(crate) fn home(&self) -> &str {
        self.home.as_ref().unwrap_or(&self.machine)
    }
}

/// The other fields of a [`Roster`].
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
struct History {
    machine: String,
    lost: Option<(i64, String)>,
}

/// The result of `quorate pg resize`. It replaces `[compute]` until that table is edited.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub(crate) struct Resize {
    /// The table at the time.
    pub(crate) from: ComputeSettings,
    pub(crate) to: ComputeSettings,
}

impl register::Value for Metadata {
    fn voters(&self) -> Voters {
        self.nodes.iter().filter(|node| node.is_voter).map(|node| node.disk).collect()
    }
}

impl Metadata {
    /// Returns the metadata of a new cluster, if `disk` knows the ID of each of its nodes by name.
    pub(crate) fn initial(
        config: &ClusterConfig,
        disk: impl Fn(&str) -> Option<Voter>,
    ) -> Option<Self> {
        let group_pages = Some(config.storage.group_pages.unwrap_or(DEFAULT_GROUP_PAGES));
        let mut metadata = Self { awaits_init: true, group_pages, ..Self::default() };
        // The quorum rules expect the nodes of a zone at adjacent positions.
        let mut machines: Vec<&Machine> = config.machines.iter().collect();
        machines.sort_by_key(|machine| &machine.zone);
        let hosts = machines.into_iter().flat_map(|it| std::iter::repeat_n(it, it.nodes));
        for (position, machine) in hosts.enumerate() {
            let disk = disk(&metadata.next_node_name(&machine.name))?;
            metadata.add_node(Node { disk, ..metadata.next_node(config, machine, (position, 0)) });
        }
        metadata.nodes.iter_mut().for_each(|node| node.is_voter = true);
        metadata.name_founding();
        Some(metadata)
    }

    /// Returns why no writer is to run, if so. That of a secondary region creates no database, and
    /// must run to receive one.
    pub(crate) const fn halt(&self, config: &ClusterConfig) -> Option<Halt> {
        if self.awaits_init && !config.database.secondary {
            Some(Halt::NoDatabase)
        } else if self.is_stopped {
            Some(Halt::Stopped)
        } else {
            None
        }
    }

    /// Returns the nodes that have yet to move to another machine.
    pub(crate) fn misplaced(&self) -> impl Iterator<Item = &Node> {
        let is_third = |node: &Node| self.voters_in(&node.zone).nth(NODES_PER_ZONE) == Some(node);
        self.nodes.iter().filter(move |node| self.misplaced.contains(&node.name) || is_third(node))
    }

    pub(crate) fn voters_in(&self, zone: &str) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(move |node| node.is_voter && node.zone == zone)
    }

    /// Gives the founding an ID, unless it has one: the random ID of a disk, which it then
    /// outlasts.
    pub(crate) fn name_founding(&mut self) {
        self.founding = self.founding.or(self.nodes.first().map(|node| node.disk));
    }

    pub(crate) fn group_pages(&self) -> u64 {
        self.group_pages.unwrap_or(GROUP_PAGES)
    }

    pub(crate) fn founding(&self) -> Founding {
        Founding { id: self.founding, disks: self.nodes.iter().map(|node| node.disk).collect() }
    }

    /// Returns the roster of the backtrack history, unless that has yet to start.
    pub(crate) fn roster(&self) -> Option<Roster<String>> {
        let History { machine, lost } = self.history.clone()?;
        Some(Roster { keeper: machine, lost, replication: self.history_copies.clone() })
    }

    pub(crate) fn set_roster(&mut self, roster: Roster<String>) {
        self.history = Some(History { machine: roster.keeper, lost: roster.lost });
        self.history_copies = roster.replication;
    }

    pub(crate) fn next_node_name(&self, machine: &str) -> String {
        node_name(machine, self.node_counts.get(machine).map_or(1, |count| count + 1))
    }

    /// Returns the next node of `machine`, without its disk.
    pub(crate) fn next_node(
        &self,
        config: &ClusterConfig,
        machine: &Machine,
        (position, incarnation): (usize, u32),
    ) -> Node {
        Node {
            name: self.next_node_name(&machine.name),
            machine: machine.name.clone(),
            zone: machine.zone.clone(),
            host: machine.host.clone(),
            port: node_port(config, position),
            revision: 0,
            position,
            incarnation,
            disk: 0,
            is_voter: false,
            is_new: false,
        }
    }

    /// Adds a node, in place of any earlier one at its position.
    pub(crate) fn add_node(&mut self, node: Node) {
        *self.node_counts.entry(node.machine.clone()).or_default() += 1;
        if let Some(highest) = self.incarnations.get_mut(node.position) {
            *highest = node.incarnation;
        }
        self.nodes.retain(|other| other.position != node.position);
        self.nodes.push(node);
    }
}

impl Node {
    pub(crate) fn address(&self) -> SocketAddr {
        self.host.address(self.port)
    }
}

/// Returns the name of a machine's node. No machine has a dot in its name.
pub(crate) fn node_name(machine: &str, number: usize) -> String {
    format!("{machine}.{number}")
}

pub(crate) fn node_port(config: &ClusterConfig, position: usize) -> u16 {
    config.ports.nodes.saturating_add(position.try_into().unwrap_or(u16::MAX))
}
