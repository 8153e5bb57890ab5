//! Logs a writer's state changes: segment connections, memberships and stalled writes.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_core::id::{PgId, Position, SegmentId};
use quorate_core::membership::Membership;
use quorate_core::rules::Rules;
use quorate_runtime::clock::Timestamp;
use quorate_runtime::env::Environment;
use quorate_runtime::hosts;

use crate::membership::{Change, in_flight};
use crate::volume::driver::VolumeDriver;

/// The polling interval, which limits the log volume of a flapping connection.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A write that takes longer is waiting for a write quorum, not for a busy disk.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// The state that was last logged.
#[derive(Debug, Default)]
pub(super) struct WriterStateLog {
    next: Timestamp,
    /// The connected segments, with their addresses.
    connected: BTreeMap<(PgId, Position), SocketAddr>,
    /// The members of each group, and the replacement in progress.
    members: BTreeMap<PgId, (String, Option<Change>)>,
    /// Whether writes were stalled.
    has_waited: bool,
}

impl WriterStateLog {
    /// Logs what has changed, at most once per polling interval.
    pub(super) fn keep<E: Environment, R: Rules>(&mut self, driver: &VolumeDriver<E, R>) {
        let now = driver.now();
        if now < self.next {
            return;
        }
        self.next = now.after(POLL_INTERVAL);
        let connected: BTreeMap<_, _> = driver.connected().collect();
        for ((group, position), address) in &self.connected {
            if connected.get(&(*group, *position)) != Some(address) {
                let address = hosts::display(*address);
                tracing::warn!(group = group.get(), %position, %address, "segment disconnected");
            }
        }
        for ((group, position), address) in &connected {
            if self.connected.get(&(*group, *position)) != Some(address) {
                let address = hosts::display(*address);
                tracing::info!(group = group.get(), %position, %address, "segment connected");
            }
        }
        self.connected = connected;
        for (group, membership) in driver.memberships() {
            let now = (names(membership), in_flight(membership).map(|(_, change)| change));
            let before = self.members.insert(group, now.clone());
            if before.is_none_or(|before| before == now) {
                continue;
            }
            let (members, group) = (now.0, group.get());
            if let Some(Change { old, new }) = now.1 {
                tracing::info!(group, members, %old, %new, "segment replacement in progress");
            } else {
                tracing::info!(group, members, "group membership changed");
            }
        }
        let waits = driver.longest_wait(now).is_some_and(|wait| wait > WAIT_MAX);
        if waits != self.has_waited {
            self.has_waited = waits;
            if waits {
                tracing::warn!("writes stalled: no write quorum");
            } else {
                tracing::info!("writes resumed");
            }
        }
    }
}

fn names(membership: &Membership) -> String {
    let name = |position| {
        let incarnation = membership.incarnation(position);
        SegmentId { position, incarnation }.to_string()
    };
    membership.quorums().members().iter().map(name).collect::<Vec<_>>().join(" ")
}
