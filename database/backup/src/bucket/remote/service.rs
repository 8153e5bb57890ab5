//! One machine's part in the history: its copy, the way to the keeper, and at times the keeper.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use parking_lot::Mutex;
use quorate_decisions::custody::Roster;
use quorate_runtime::env::real::random;
use serde::{Deserialize, Serialize};

use super::copy::LocalCopy;
use super::keeper::Keeper;
use super::machines::{HistoryMachines, HistoryView, Links};
use super::outage::Outage;
use super::server::HistoryServer;
use super::{Message, Progress, Refusal, Reply, Request};

/// How long another machine may take for a request. A client waits a little longer.
pub(super) const FORWARD_TIMEOUT: Duration = Duration::from_secs(25);

/// The most machines that forward a request: the client's, and one around a broken link.
const HOPS_MAX: u8 = 2;

/// What a keeper says about the history.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct HistoryReport {
    /// The machines whose copies are current.
    pub current: BTreeSet<String>,
    /// The other machines that are to have one, each with the last failure to copy it there.
    pub missing: BTreeMap<String, Option<String>>,
    /// Why requests are refused.
    pub outage: Option<String>,
}

/// The history on one machine.
pub struct HistoryService {
    links: Arc<Links>,
    copy: LocalCopy,
    keeper: Mutex<Option<Arc<Keeper>>>,
    /// Why the last attempt to become the keeper has failed, if it has.
    failure: Mutex<Option<String>>,
    outage: Outage,
}

impl fmt::Debug for HistoryService {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "HistoryService({})", self.links.machines.own())
    }
}

impl HistoryService {
    /// Returns a service that has not touched its copy yet.
    pub fn new(machines: Arc<dyn HistoryMachines>) -> Self {
        let links = Arc::new(Links::new(machines));
        Self {
            links,
            copy: LocalCopy::default(),
            keeper: Mutex::default(),
            failure: Mutex::default(),
            outage: Outage::default(),
        }
    }

    /// Serves clients and other machines at this machine's socket.
    pub fn listen(self: &Arc<Self>) -> io::Result<HistoryServer> {
        let (machines, service) = (&self.links.machines, Arc::clone(self));
        HistoryServer::listen(&machines.socket(machines.own()), move |message, object, progress| {
            service.handle(message, object, progress)
        })
    }

    /// Becomes the keeper if that is due, and then restores missing copies. One thread calls this
    /// regularly. Returns `None` unless this machine is to be the keeper.
    pub fn tend(&self) -> Option<HistoryReport> {
        let view = self.links.machines.view()?;
        let generation = view.roster.as_ref().map_or(0, Roster::generation);
        let ended =
            self.keeper.lock().take_if(|own| own.is_over() || own.generation() < generation);
        ended.iter().for_each(|keeper| keeper.resign());
        let running = self.keeper.lock().clone();
        let keeper = match running {
            Some(keeper) => keeper,
            None if self.is_due(&view) => match self.take(&view, generation) {
                Ok(keeper) => keeper?,
                Err(error) => {
                    let outage = Some(error.to_string());
                    return Some(HistoryReport { outage, ..HistoryReport::default() });
                }
            },
            None => return None,
        };
        let outage = keeper.tend(view.placement.clone(), &view.machines).err();
        let current = BTreeSet::from_iter(keeper.members().into_keys());
        let missing = view.placement.holders.into_keys().filter(|name| !current.contains(name));
        let missing = missing.map(|machine| (machine.clone(), keeper.failure(&machine))).collect();
        Some(HistoryReport { current, missing, outage: outage.map(|cause| cause.to_string()) })
    }

    /// Gives up being the keeper, and ends the transfers.
    pub fn resign(&self) {
        self.keeper.lock().take().iter().for_each(|keeper| keeper.resign());
    }

    /// A change of the keeper loses nothing, so it needs no grace period.
    fn is_due(&self, view: &HistoryView) -> bool {
        let machines = &self.links.machines;
        let keeper = view.roster.as_ref().map(|roster| &roster.keeper);
        let is_absent =
            |keeper: &String| self.next_hop(keeper).is_none() || machines.lacks_quorum(keeper);
        keeper.is_some_and(|keeper| keeper == machines.own())
            || (keeper.is_none_or(is_absent) && machines.is_preferred())
    }

    /// Takes the generation after `seen`, unless another machine has.
    fn take(&self, view: &HistoryView, seen: u64) -> io::Result<Option<Arc<Keeper>>> {
        let (own, claim) = (self.links.machines.own().to_owned(), random()?);
        let updated = self.links.machines.update(&|roster| roster.take(&own, seen, claim));
        *self.failure.lock() = updated.as_ref().err().map(ToString::to_string);
        let roster = updated?;
        if !roster.is_claimed_by(claim) {
            return Ok(None);
        }
        tracing::info!(generation = roster.generation(), "keeping the backtrack history");
        let links = Arc::clone(&self.links);
        let keeper = Arc::new(Keeper::new(links, view.founding, roster, view.placement.clone()));
        *self.keeper.lock() = Some(Arc::clone(&keeper));
        Ok(Some(keeper))
    }

    fn next_hop(&self, keeper: &str) -> Option<String> {
        let machines = &self.links.machines;
        if machines.is_reachable(keeper) { Some(keeper.into()) } else { machines.detour(keeper) }
    }

    fn handle(&self, message: Message, object: &[u8], progress: Progress<'_>) -> Reply {
        let root = || self.links.machines.directory();
        match message {
            Message::Seal { founding, generation } => {
                self.copy.seal(&root()?, founding, generation, progress)
            }
            Message::Order { session, order } => {
                self.copy.obey(&root()?, session, order, object, progress)
            }
            Message::Forwarded { request, hops } => self.route(&request, object, hops),
            Message::Request(request) => self.outage.hold(|| self.route(&request, object, 0)),
        }
    }

    fn route(&self, request: &Request, object: &[u8], hops: u8) -> Reply {
        let unavailable = |cause: String| Err(Refusal::Unavailable(cause));
        let Some(roster) = self.links.machines.view().and_then(|view| view.roster) else {
            return unavailable("the backtrack history has not started".into());
        };
        if roster.keeper == self.links.machines.own() {
            let keeper = self.keeper.lock().clone();
            let Some(keeper) = keeper else {
                let failure = self.failure.lock().clone();
                return unavailable(failure.unwrap_or_else(|| "its keeper is starting".into()));
            };
            return keeper.respond(request.clone(), object);
        }
        let Some(next) = self.next_hop(&roster.keeper).filter(|_| hops < HOPS_MAX) else {
            return unavailable(format!("its keeper, `{}`, is unreachable", roster.keeper));
        };
        let message = Message::Forwarded { request: request.clone(), hops: hops + 1 };
        self.links.call(&next, &message, object, FORWARD_TIMEOUT)
    }
}
