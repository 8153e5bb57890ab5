//! Chooses the server for a client, and disconnects clients that can no longer be served.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{fmt, thread};

use parking_lot::Mutex;
use quorate_decisions::handoff;
use quorate_postgres::{Reporter, ServerView};
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_runtime::hosts;
use rustix::net::Shutdown;

use crate::addresses::{MissingAddresses, local_address};
use crate::holds::SharedHold;

/// How often the proxy checks for a new primary.
const WATCH_INTERVAL: Duration = Duration::from_millis(100);

/// The same, while it has no clients.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);

/// How long an unresponsive replica is tried last: it is frozen, or more clients would slow it
/// down.
const UNRESPONSIVE_PENALTY: Duration = Duration::from_secs(10);

/// How long clients wait for a read replica while it is being replaced or the primary changes. The
/// primary would show them data that the replicas may not have yet.
const REPLICA_WAIT: Duration = Duration::from_secs(10);

/// How long a client with a minimum LSN waits for a read replica before it goes to the primary.
const CATCH_UP_WAIT: Duration = Duration::from_secs(1);

/// The servers of a database.
#[derive(Clone, Debug, Default)]
pub struct Routes {
    /// The server of the writer that has opened the volume last, whether or not it is open.
    pub primary: Option<ServerView>,
    /// The servers of the read replicas that have an epoch.
    pub replicas: Vec<ServerView>,
}

/// Supplies the endpoints with their routing table.
pub trait RouteSource: fmt::Debug + Send + Sync {
    /// Returns the current one, without blocking.
    fn routes(&self) -> Routes;
}

/// The server of one process, without replicas.
impl RouteSource for Reporter {
    fn routes(&self) -> Routes {
        Routes { primary: Some(self.view()), replicas: Vec::new() }
    }
}

/// What the clients of an endpoint may do.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum EndpointKind {
    /// They get the primary.
    ReadWrite,
    /// They get a read replica if there is one.
    ReadOnly,
}

/// The server that was chosen for a client.
#[derive(Clone, Debug)]
pub(crate) struct Route {
    pub(crate) server: ServerView,
    pub(crate) is_replica: bool,
}

/// All candidate servers of an endpoint, and the clients that they serve.
#[derive(Debug)]
pub(crate) struct Router {
    source: Arc<dyn RouteSource>,
    kind: EndpointKind,
    clock: Clock,
    /// When a read replica was last available.
    replica_seen: Mutex<Option<Timestamp>>,
    /// The replicas that did not respond, and when.
    unresponsive: Mutex<HashMap<PathBuf, Timestamp>>,
    /// The turn of the next client that needs a server.
    turn: AtomicU64,
    /// By their numbers.
    clients: Mutex<HashMap<u64, Client>>,
    pub(crate) hold: SharedHold,
    /// Why the primary is out of this machine's reach, if it is.
    cut_off: Mutex<Option<String>>,
}

#[derive(Debug)]
struct Client {
    route: Route,
    socket: Arc<OwnedFd>,
    /// The address that it has connected to, unless it uses a Unix socket.
    local: Option<SocketAddr>,
}

/// Keeps a client registered until dropped.
#[derive(Debug)]
pub(crate) struct Registration {
    router: Arc<Router>,
    number: u64,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.router.clients.lock().remove(&self.number);
    }
}

impl Router {
    pub(crate) fn new(source: Arc<dyn RouteSource>, kind: EndpointKind) -> Self {
        let (replica_seen, unresponsive, clients, hold, cut_off) = Default::default();
        Self {
            source,
            kind,
            clock: Clock::start(),
            replica_seen,
            unresponsive,
            turn: AtomicU64::new(0),
            clients,
            hold,
            cut_off,
        }
    }

    pub(crate) fn cut_off(&self) -> Option<String> {
        self.cut_off.lock().clone()
    }

    pub(crate) fn set_cut_off(&self, reason: Option<&str>) {
        *self.cut_off.lock() = reason.map(String::from);
        if reason.is_some() {
            let clients = self.clients.lock();
            for client in clients.values().filter(|client| !client.route.is_replica) {
                let _ = rustix::net::shutdown(&client.socket, Shutdown::Both);
            }
        }
    }

    /// Returns the name of the endpoint, for logs.
    pub(crate) const fn name(&self) -> &'static str {
        if self.is_read_only() { "read-only" } else { "read-write" }
    }

    pub(crate) const fn is_read_only(&self) -> bool {
        matches!(self.kind, EndpointKind::ReadOnly)
    }

    /// Returns whether the server of `route` would accept writes that this endpoint must refuse.
    pub(crate) const fn needs_write_guard(&self, route: &Route) -> bool {
        self.is_read_only() && !route.is_replica
    }

    /// Registers client `number`, so that [`Self::watch`] can disconnect it.
    pub(crate) fn register(
        self: &Arc<Self>,
        number: u64,
        route: Route,
        socket: Arc<OwnedFd>,
    ) -> Registration {
        let local = local_address(&socket);
        self.clients.lock().insert(number, Client { route, socket, local });
        Registration { router: Arc::clone(self), number }
    }

    /// Records that a replica did not respond.
    pub(crate) fn penalize(&self, route: Route) {
        self.unresponsive.lock().insert(route.server.sockets, self.clock.now());
    }

    /// Returns the servers that this endpoint may use.
    pub(crate) fn routes(&self) -> Routes {
        let mut routes = self.source.routes();
        routes.replicas.retain(|_| self.is_read_only());
        routes
    }

    pub(crate) fn primary(&self) -> Option<ServerView> {
        self.source.routes().primary
    }

    /// Returns a client's turn among the replicas. Connections that send nothing must take none:
    /// if a port check preceded each client, all clients would get the same one of two replicas.
    pub(crate) fn take_turn(&self) -> u64 {
        self.turn.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns the servers to try for the client with this `turn`, best first. On a read-only
    /// endpoint, these are the replicas that have replayed up to `lsn`. The primary comes first if
    /// no replica is responsive, or if the client has `waited` too long.
    pub(crate) fn candidates(&self, turn: u64, lsn: Option<u64>, waited: Duration) -> Vec<Route> {
        let Routes { primary: Some(primary), replicas: mut open } = self.routes() else {
            return Vec::new();
        };
        let mut is_expected = !open.is_empty();
        // A replica of an earlier epoch may have data that was never committed.
        open.retain(|replica| replica.report.is_open() && replica.epoch() == primary.epoch());
        is_expected &= open.is_empty();
        // A replica cannot tell a primary that is down from one that commits out of its reach.
        let is_cut_off = self.cut_off().is_some();
        open.retain(|ServerView { report, .. }| {
            !report.is_stale() && (!is_cut_off || report.lag.is_some_and(|lag| lag.is_following))
        });
        let now = self.clock.now();
        let mut seen = self.replica_seen.lock();
        if !open.is_empty() {
            *seen = Some(now);
        } else if is_expected && seen.is_some_and(|at| now.since(at) < REPLICA_WAIT) {
            return Vec::new();
        }
        drop(seen);
        let turn = turn.checked_rem(open.len() as u64).unwrap_or_default();
        open.rotate_left(usize::try_from(turn).unwrap_or_default());
        let mut unresponsive = self.unresponsive.lock();
        unresponsive.retain(|_, since| now.since(*since) < UNRESPONSIVE_PENALTY);
        let has_replicas = open.iter().any(|replica| !unresponsive.contains_key(&replica.sockets));
        open.sort_by_key(|replica| unresponsive.contains_key(&replica.sockets));
        drop(unresponsive);
        let mut timeout = REPLICA_WAIT;
        if let Some(lsn) = lsn {
            timeout = CATCH_UP_WAIT;
            open.retain(|replica| replica.report.lag.is_some_and(|lag| lag.applied >= lsn));
        }
        let is_due =
            primary.report.is_open() && !is_cut_off && (!has_replicas || waited >= timeout);
        let first = is_due.then_some(Route { server: primary, is_replica: false });
        let replicas = open.into_iter().map(|server| Route { server, is_replica: true });
        first.into_iter().chain(replicas).collect()
    }

    /// Returns the server of the replica `name`, unless it is about to have one. Fails with the
    /// reason if it is not expected to, or the client has `waited` too long.
    pub(crate) fn named(&self, name: &str, waited: Duration) -> Result<Option<Route>, String> {
        let Routes { primary, replicas } = self.routes();
        let is_named = |server: &&ServerView| server.report.replica.as_deref() == Some(name);
        if !replicas.iter().any(|server| is_named(&server)) {
            let names =
                BTreeSet::from_iter(replicas.iter().flat_map(|it| it.report.replica.clone()));
            let names = names.into_iter().reduce(|list, name| format!("{list}, {name}"));
            let hint = names.map_or("none runs".into(), |names| format!("these run: {names}"));
            return Err(format!("no replica named {name:?} is running. Hint: {hint}"));
        }
        let open = replicas.iter().filter(is_named).find(|server| {
            server.report.is_open()
                && primary.as_ref().is_some_and(|it| it.epoch() == server.epoch())
        });
        let stale = open.filter(|server| server.report.is_stale());
        if waited >= REPLICA_WAIT {
            let cause = stale.and_then(ServerView::notice).map_or_default(|it| format!(": {it}"));
            return Err(format!("{name} takes no connections{cause}"));
        }
        let usable = open.filter(|_| stale.is_none());
        Ok(usable.map(|server| Route { server: server.clone(), is_replica: true }))
    }

    /// Closes connections to fenced servers, which may never close them themselves. Read replicas
    /// get a grace period to follow the new primary, unless the database was backtracked.
    ///
    /// Also closes connections to addresses that this machine has lost, and holds the primary while
    /// there are clients.
    pub(crate) fn watch(&self) {
        let (mut latest, mut since) = (0, self.clock.now());
        let mut missing = MissingAddresses::default();
        let mut is_idle = false;
        loop {
            thread::sleep(if std::mem::take(&mut is_idle) {
                IDLE_INTERVAL
            } else {
                WATCH_INTERVAL
            });
            self.close_lost_addresses(&mut missing);
            let Some(primary) = self.primary() else { continue };
            let (epoch, kept_since) = (primary.epoch(), primary.report.kept_since);
            let now = self.clock.now();
            if latest != epoch {
                (latest, since) = (epoch, now);
            }
            // This records whether a read replica is available.
            let _ = self.candidates(0, None, Duration::ZERO);
            // With the lock held, no client is registered for a replica that is not listed yet.
            let clients = self.clients.lock();
            is_idle = clients.is_empty();
            if is_idle {
                self.hold.release();
            } else {
                // The sessions of a replica outlive a writer. The next round repeats a failure.
                let _ = self.hold.share(&primary);
            }
            let replicas = self.routes().replicas;
            let required = if now.since(since) > REPLICA_WAIT { epoch } else { kept_since };
            for Client { route, socket, .. } in clients.values() {
                let is_fenced = if route.is_replica {
                    let current = replicas.iter().find(|now| now.sockets == route.server.sockets);
                    current.is_none_or(|current| current.epoch() < required)
                } else {
                    handoff::is_fenced(route.server.epoch(), epoch)
                };
                if is_fenced {
                    let _ = rustix::net::shutdown(socket, Shutdown::Both);
                }
            }
        }
    }

    fn close_lost_addresses(&self, missing: &mut MissingAddresses) {
        let (clients, now) = (self.clients.lock(), self.clock.now());
        let in_use: HashSet<SocketAddr> = clients.values().filter_map(|it| it.local).collect();
        missing.update(in_use.into_iter().filter(|address| hosts::is_missing(*address)), now);
        for Client { socket, local, .. } in clients.values() {
            if local.is_some_and(|address| missing.is_lost(address, now)) {
                let _ = rustix::net::shutdown(socket, Shutdown::Both);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use quorate_postgres::replica::Lag;
    use quorate_postgres::server_notice::ServerNotice;

    use super::*;
    use crate::mock::Table;

    #[test]
    fn a_client_that_names_a_replica_gets_no_other_server() {
        let table = Arc::new(Table::default());
        let router = Router::new(Arc::clone(&table) as _, EndpointKind::ReadOnly);
        table.publish("writer".into(), 3, true);
        for (slot, name, is_open) in [("a", "a", true), ("b", "b", false), ("b.next", "b", true)] {
            let sockets = PathBuf::from("readers").join(slot);
            table.publish(sockets.clone(), 3, is_open);
            table.update(sockets, |report| report.replica = Some(name.into()));
        }
        let named = |name, waited| {
            router.named(name, waited).map(|route| route.map(|route| route.server.sockets))
        };
        assert_eq!(named("b", Duration::ZERO), Ok(Some("readers/b.next".into())));
        assert!(named("c", Duration::ZERO).unwrap_err().ends_with("these run: a, b"));
        let stale = Some(ServerNotice::Stale("it is paused".into()));
        table.update("readers/a".into(), |report| report.notice = stale);
        assert_eq!(named("a", Duration::ZERO), Ok(None), "it is about to be replaced");
        assert!(named("a", REPLICA_WAIT).unwrap_err().ends_with("it is paused"));
        table.publish("standby".into(), 4, true);
        assert_eq!(named("b", Duration::ZERO), Ok(None), "it is about to follow");
        assert!(named("b", REPLICA_WAIT).is_err());
    }

    /// Connections to a replica that is gone would fail, and those to a replica of an earlier
    /// writer could see data that was never committed.
    #[test]
    fn read_only_clients_are_routed_to_replicas() {
        let table = Arc::new(Table::default());
        let publish = |name: &str, epoch, is_open| table.publish(name.into(), epoch, is_open);
        let servers = |kind| Router::new(Arc::clone(&table) as _, kind);
        let (writing, reading) =
            (servers(EndpointKind::ReadWrite), servers(EndpointKind::ReadOnly));
        let tried = |servers: &Router, number, wanted, waited| -> Vec<String> {
            let name = |path: PathBuf| path.file_name().unwrap().display().to_string();
            let open = servers.candidates(number, wanted, waited).into_iter();
            open.map(|route| name(route.server.sockets)).collect()
        };
        let order = |servers, number| tried(servers, number, None, Duration::ZERO);
        assert_eq!(order(&reading, 0), [""; 0]);
        publish("writer", 3, true);
        publish("readers/a", 3, true);
        publish("readers/b", 3, true);
        publish("readers/c", 3, false);
        publish("readers/d", 2, true);
        assert_eq!(order(&writing, 0), ["writer"]);
        assert_eq!(order(&reading, 0), ["a", "b"]);
        assert_eq!(order(&reading, 1), ["b", "a"]);
        // They may hang.
        assert_eq!(tried(&reading, 0, None, REPLICA_WAIT), ["writer", "a", "b"]);
        // A replacement replica is starting, and may not yet have what the primary shows.
        publish("readers/a", 3, false);
        publish("readers/b", 3, false);
        assert_eq!(order(&reading, 0), [""; 0]);
        // No replacement is starting.
        table.remove_replicas();
        assert_eq!(order(&reading, 0), ["writer"]);
        publish("readers/c", 3, true);
        assert_eq!(order(&reading, 0), ["c"]);
        let fresh = |lsn, waited| tried(&reading, 0, Some(lsn), waited);
        let lag = Lag { applied: 7, ..Lag::default() };
        table.update("readers/c".into(), |report| report.lag = Some(lag));
        assert_eq!(fresh(7, Duration::ZERO), ["c"]);
        assert_eq!(fresh(8, Duration::ZERO), [""; 0]);
        assert_eq!(fresh(8, CATCH_UP_WAIT), ["writer"]);
        publish("standby", 4, false);
        assert_eq!(order(&reading, 0), [""; 0]);
        publish("standby", 4, true);
        assert_eq!(order(&reading, 0), [""; 0], "clients wait for the replicas to follow");
        publish("readers/c", 4, true);
        assert_eq!(order(&reading, 0), ["c"]);
        let notify = |notice| table.update("readers/c".into(), |report| report.notice = notice);
        notify(Some(ServerNotice::Stale(String::new())));
        assert_eq!(order(&reading, 0), ["standby"]);
        notify(None);
        reading.set_cut_off(Some(""));
        assert_eq!(order(&reading, 0), [""; 0], "it does not follow");
    }
}
