//! Gossips through the writer, if the peers that have the missing records are unreachable.
//!
//! In the gossip schedule, the segment's own position stands for that route.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::consistency::Scl;
use quorate_core::rules::Rules;
use quorate_runtime::clock::Timestamp;
use quorate_runtime::env::{Environment, Token};

use super::Node;
use super::inbound::obeys;

/// How long the reachable peers have to advance the SCL. A detour costs the writer bandwidth.
const DIRECT_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Detour {
    /// The SCL at which the segment is stuck, and since when.
    pub(super) stuck: Option<(Scl, Timestamp)>,
    /// The only inbound connection that may deliver a gossip response.
    pub(super) asked: Option<Token>,
}

impl<E: Environment, R: Rules> Node<E, R> {
    /// Returns whether the gossip round that starts now includes the writer.
    pub(super) fn needs_detour(&mut self, now: Timestamp) -> bool {
        let scl = self.host.durable().scl();
        let lacks_records = self.host.has_hole() || scl.lsn() < self.host.durable().end();
        let is_stuck = lacks_records && self.links.values().any(|link| !link.is_up());
        let earlier = self.detour.stuck.filter(|(at, _)| *at == scl);
        self.detour.stuck = is_stuck.then(|| earlier.unwrap_or((scl, now)));
        self.detour.stuck.is_some_and(|(_, since)| now.since(since) >= DIRECT_TIMEOUT)
    }

    /// Sends a pull on the writer's newest connection.
    pub(super) fn pull_through_writer(&mut self, frame: Vec<u8>) {
        let writer = self.callers.iter_mut().rfind(|(_, caller)| obeys(&self.host, caller.role));
        let Some((token, writer)) = writer else { return self.gossip.lost(self.config.position) };
        writer.connection.send(Arc::new(frame));
        self.detour.asked = Some(*token);
    }
}
