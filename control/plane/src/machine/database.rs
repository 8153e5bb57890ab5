//! What a machine keeps for each database.

use alloc::borrow::Cow;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use core::fmt;

use serde::{Deserialize, Serialize};

use super::election::Election;
use super::health::Health;
use super::takeover::Takeover;
use super::{DatabaseProbes, DatabaseReport, MachineSpec, ServerState, View, WRITER};
use crate::{PlaneBug, Seeded};

/// The name of a database. It has no dot.
#[derive(Clone, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub struct DatabaseId(pub Cow<'static, str>);

impl Default for DatabaseId {
    fn default() -> Self {
        Self::MAIN
    }
}

impl fmt::Display for DatabaseId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

impl DatabaseId {
    /// The database that every cluster has. The machine of its primary repairs the nodes.
    pub const MAIN: Self = Self(Cow::Borrowed("main"));

    /// Returns the slot of its `instance`.
    #[must_use]
    pub fn slot(&self, instance: &str) -> String {
        if *self == Self::MAIN { instance.into() } else { format!("{}.{instance}", self.0) }
    }

    /// Returns the database and the instance of a `slot` that is not a node's.
    #[must_use]
    pub fn of(slot: &str) -> (Self, &str) {
        let named = slot.split_once('.').map(|(id, name)| (Self(String::from(id).into()), name));
        named.unwrap_or((Self::MAIN, slot))
    }
}

#[derive(Clone, Debug)]
pub(super) struct Database {
    pub(super) id: DatabaseId,
    pub(super) probes: DatabaseProbes,
    /// What the machine's next report says about it.
    pub(super) report: DatabaseReport,
    /// The last known server of each machine's writer.
    servers: BTreeMap<String, ServerState>,
    pub(super) election: Election,
    pub(super) health: Health,
    pub(super) takeover: Takeover,
}

impl Database {
    pub(super) fn new(id: DatabaseId, election: Election) -> Self {
        Self {
            id,
            probes: DatabaseProbes::default(),
            report: DatabaseReport::default(),
            servers: BTreeMap::new(),
            election,
            health: Health::default(),
            takeover: Takeover::default(),
        }
    }

    pub(super) fn set_probes(&mut self, probes: DatabaseProbes) {
        self.report.server = probes.server.map(|(_, server)| server);
        self.report.successor.clone_from(&probes.successor);
        self.report.is_incompatible = probes.is_incompatible;
        self.probes = probes;
    }

    /// Returns the slot of the machine's writer that has opened the volume last.
    pub(super) fn own_writer(&self) -> String {
        self.id.slot(self.probes.server.map_or(WRITER, |(writer, _)| writer))
    }

    /// The server of an unreachable machine stays, as closed. Without its epoch, a fenced primary
    /// could appear to be the current one.
    pub(super) fn remember_servers(&mut self, bug: Seeded, view: &View) {
        for MachineSpec { name, .. } in &view.spec.machines {
            let remembered =
                self.servers.get(name).filter(|_| bug != Some(PlaneBug::EpochForgotten));
            let closed = remembered.map(|server| ServerState { is_open: false, ..*server });
            match view.report(name).map_or(closed, |report| report.database(&self.id).server) {
                Some(server) if remembered == Some(&server) => {}
                Some(server) => drop(self.servers.insert(name.clone(), server)),
                None => drop(self.servers.remove(name)),
            }
        }
    }

    /// Returns the server that has opened the volume last, and its machine.
    pub(super) fn last_writer(&self) -> Option<(ServerState, &str)> {
        self.servers.iter().map(|(machine, server)| (*server, &**machine)).max()
    }

    /// Returns whether this machine decides for the database: that of its primary does.
    pub(super) fn is_in_charge(&self, view: &View) -> bool {
        view.spec.is_alone() || self.last_writer().is_some_and(|(_, name)| name == view.spec.own)
    }
}
