//! What the history needs of the cluster, and the links to its machines.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_decisions::custody::{Placement, Roster};

use super::link::Link;
use super::{Message, Refusal, Reply};

/// The cluster, as one machine's supervisor knows it.
pub trait HistoryMachines: Send + Sync {
    /// Returns the name of this machine.
    fn own(&self) -> &str;

    /// Returns the directory of its copy, unless that must not be used now.
    fn directory(&self) -> io::Result<PathBuf>;

    /// Returns the socket that leads to the service of `machine`.
    fn socket(&self, machine: &str) -> PathBuf;

    /// Returns whether this machine reaches `machine`.
    fn is_reachable(&self, machine: &str) -> bool;

    /// Returns a machine that this one reaches, and that reaches `machine`.
    fn detour(&self, machine: &str) -> Option<String>;

    /// Returns whether `machine` is known to reach too few others to update the metadata.
    fn lacks_quorum(&self, machine: &str) -> bool;

    /// Returns whether this machine is the best of those that could be the keeper.
    fn is_preferred(&self) -> bool;

    /// Returns what this machine knows, once it has the metadata of a cluster with a history.
    fn view(&self) -> Option<HistoryView>;

    /// Updates the roster in the cluster metadata, and returns the result. An update that fails may
    /// take effect, and `change` may be applied repeatedly.
    fn update(&self, change: &dyn Fn(&mut Roster<String>)) -> io::Result<Roster<String>>;

    /// Returns how long a file may be missing from all copies unnoticed. Writes wait during an
    /// audit.
    fn audit_interval(&self) -> Duration {
        Duration::from_secs(600)
    }
}

/// What a machine knows about the history.
#[derive(Clone, Debug)]
pub struct HistoryView {
    /// The ID of the cluster's founding.
    pub founding: u64,
    /// The roster, unless the history has yet to start.
    pub roster: Option<Roster<String>>,
    /// Where the copies belong.
    pub placement: Placement<String>,
    /// All configured machines.
    pub machines: BTreeSet<String>,
}

pub(super) struct Links {
    pub(super) machines: Arc<dyn HistoryMachines>,
    open: Mutex<BTreeMap<String, Arc<Link>>>,
}

impl Links {
    pub(super) fn new(machines: Arc<dyn HistoryMachines>) -> Self {
        Self { machines, open: Mutex::default() }
    }

    /// Like [`Link::call`]. Even this machine is called through its socket: its disk may hang.
    pub(super) fn call(
        &self,
        machine: &str,
        message: &Message,
        object: &[u8],
        timeout: Duration,
    ) -> Reply {
        let open = || Arc::new(Link::new(self.machines.socket(machine)));
        let link = Arc::clone(self.open.lock().entry(machine.into()).or_insert_with(open));
        link.call(message, &[object], timeout, &|| self.machines.is_reachable(machine))
            .unwrap_or_else(|| Err(Refusal::Unavailable(format!("`{machine}` does not respond"))))
    }
}
