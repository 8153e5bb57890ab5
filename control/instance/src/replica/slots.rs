//! The two servers of a replica: the current one, and the one that it replaced.

use std::path::PathBuf;
use std::time::Duration;

use quorate_postgres::wal_relay::RelayGroup;
use quorate_postgres::{PostgresError, Programs};
use quorate_runtime::clock::{Clock, Timestamp};

use super::ReplicaLimits;
use super::server::ReplicaServer;
use crate::restart_delay::RestartDelay;

/// How long a replaced server runs at least. Sessions that are still authenticating are invisible.
const DRAIN_MIN: Duration = Duration::from_secs(1);

/// After the grace period, how long a session may be idle. A script pauses for less than this
/// between its statements.
const IDLE_MAX: Duration = Duration::from_secs(1);

/// The running servers of a replica.
pub(super) struct Slots {
    /// The cluster directory.
    cluster: PathBuf,
    pub(super) relays: RelayGroup,
    clock: Clock,
    /// The server that receives new connections, and since when.
    current: Option<(ReplicaServer, Timestamp)>,
    /// The server that only finishes its sessions, and since when.
    draining: Option<(ReplicaServer, Timestamp)>,
    /// Why the current server is to be replaced.
    outdated: Option<&'static str>,
    delay: RestartDelay,
    /// When the next server may start.
    due: Timestamp,
}

impl Slots {
    pub(super) fn new(cluster: PathBuf) -> Self {
        let (clock, delay, due) = (Clock::start(), RestartDelay::default(), Timestamp::default());
        let relays = RelayGroup::default();
        Self { cluster, relays, clock, current: None, draining: None, outdated: None, delay, due }
    }

    /// Keeps both servers following the primary, and stops those that are lost or drained. If
    /// the replica `is_leaving`, the current one is drained too.
    pub(super) fn poll(&mut self, programs: &Programs, limits: ReplicaLimits, is_leaving: bool) {
        let now = self.clock.now();
        if let Some((server, since)) = &mut self.current {
            match server.follow(programs, &self.cluster) {
                Ok(()) => self.outdated = server.outdated(limits),
                Err(reason) => {
                    tracing::warn!(reason, "reinitializing the replica");
                    let delay = self.delay.after_crash(now.since(*since));
                    if !delay.is_zero() || server.is_disk_full() {
                        server.reporter.explain(Some(&reason));
                    }
                    (self.current, self.outdated, self.due) = (None, None, now.after(delay));
                }
            }
        }
        if self.draining.is_some()
            && self.current.take_if(|(server, _)| server.is_stuck()).is_some()
        {
            tracing::warn!("stopping a server that does not follow, to free its slot");
            self.outdated = None;
        }
        if self.draining.is_none()
            && let Some((mut server, _)) =
                self.current.take_if(|(it, _)| is_leaving || it.is_primary_paused())
        {
            let reason =
                if is_leaving { "it is being removed or moved" } else { "the primary is paused" };
            tracing::info!(reason, "draining the replica");
            server.replica.drain();
            (self.draining, self.outdated) = (Some((server, now)), None);
        }
        let Some((server, since)) = &mut self.draining else { return };
        let elapsed = now.since(*since);
        // Its overlay has no size limit, and storage nodes may share the disk.
        if let Err(reason) =
            server.follow(programs, &self.cluster).and_then(|()| server.check_disk())
        {
            tracing::warn!(reason, "the replaced server was stopped");
            self.draining = None;
        } else if elapsed > DRAIN_MIN && !server.replica.has_clients() {
            tracing::info!("the replaced server has no sessions left");
            self.draining = None;
        } else if elapsed > limits.drain_grace {
            // A busy pool's sessions are never idle for long, and would occupy the slot forever.
            let is_urgent = is_leaving || self.outdated.is_some() || server.lacks_wal();
            let idle_max = if is_urgent { Duration::ZERO } else { IDLE_MAX };
            server.replica.close_idle_sessions(Some(idle_max));
        } else {
            // Their reads fail here, and would succeed on the current server.
            server.replica.close_idle_sessions(server.is_stale().then_some(IDLE_MAX));
        }
    }

    /// Returns whether it has a server that needs no replacement.
    pub(super) const fn is_settled(&self) -> bool {
        self.current.is_some() && self.outdated.is_none()
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.current.is_none() && self.draining.is_none()
    }

    /// Returns the slot in which a server should be started now, if any.
    pub(super) fn vacancy(&self) -> Option<usize> {
        let other = match (&self.current, &self.draining) {
            (Some(_), Some(_)) => return None,
            (Some((current, _)), None) => {
                let reason = self.outdated?;
                tracing::info!(reason, "replacing the server");
                Some(current)
            }
            (None, draining) => draining.as_ref().map(|(server, _)| server),
        };
        let slot = usize::from(other.is_some_and(|server| server.slot == 0));
        (self.clock.now() >= self.due).then_some(slot)
    }

    pub(super) fn close_current(&mut self) {
        self.current.iter_mut().for_each(|(server, _)| server.replica.close());
    }

    pub(super) fn reopen_current(&mut self) -> Result<(), PostgresError> {
        self.current.iter_mut().try_for_each(|(server, _)| server.replica.reopen())
    }

    /// Makes `next`, which was started in the [vacancy](Self::vacancy), the current server.
    pub(super) fn install(&mut self, next: ReplicaServer) {
        let now = self.clock.now();
        self.outdated = None;
        if let Some((mut previous, _)) = self.current.replace((next, now)) {
            previous.replica.drain();
            self.draining = Some((previous, now));
        }
    }
}
