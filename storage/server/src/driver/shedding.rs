//! Decides when a segment without room to catch up drops the records that it has fetched and starts
//! over.
//!
//! The segments of a node share its memory, and after an outage all of them are behind. A segment
//! that has dropped records lets the others finish first. Otherwise none might finish, although
//! each would fit on its own.

use std::time::Duration;

use quorate_core::id::Position;
use quorate_core::rules::Rules;
use quorate_runtime::clock::Timestamp;
use quorate_runtime::env::Environment;

use super::{Node, NodeError, error};

/// How long a segment waits for room before it drops records: a checkpoint or another segment may
/// free some. Jitter adds up to the same again, so that not all segments give way at once.
const SHED_DELAY: Duration = Duration::from_secs(3);

/// The longest time for which it yields to other segments, which may be unable to finish.
const YIELD_MAX: Duration = Duration::from_secs(600);

/// The shedding timers of one segment.
#[derive(Debug, Default)]
pub(super) struct Shedding {
    /// When it drops records, unless room is freed first.
    due: Option<Timestamp>,
    /// Until when it suspends gossip while another segment of the node is behind.
    yields_until: Option<Timestamp>,
}

impl Shedding {
    pub(super) const fn is_yielding(&self) -> bool {
        self.yields_until.is_some()
    }
}

impl<E: Environment, R: Rules> Node<E, R> {
    /// Makes room for catching up, if there has been none for a while.
    pub(super) fn unstick(&mut self, now: Timestamp) -> Result<(), NodeError> {
        self.shedding.yields_until.take_if(|until| *until <= now || self.share.total().behind == 0);
        match self.shedding.due {
            _ if !self.host.is_stuck() => self.shedding.due = None,
            None => {
                let jitter =
                    (SHED_DELAY / 1000) * u32::try_from(self.env.random()? % 1000).unwrap_or(0);
                self.shedding.due = Some(now.after(SHED_DELAY).after(jitter));
            }
            Some(due) if due <= now && self.host.is_idle() => {
                self.shedding.due = None;
                if self.shed()? {
                    self.shedding.yields_until = Some(now.after(YIELD_MAX));
                    self.env.warn(&error::shed(&self.config.directory));
                }
            }
            Some(_) => {}
        }
        Ok(())
    }

    /// Drops the records above a hole if it can. Returns whether it did.
    pub fn shed(&mut self) -> Result<bool, NodeError> {
        let shed = self.host.shed();
        if !self.check(shed)? {
            return Ok(false);
        }
        // A response omits the records that its pull listed. With a base, it would pass for a
        // complete transfer, so no response to an earlier pull may arrive. Close the links, as a
        // restart would.
        self.held = None;
        let peers: Vec<Position> = self.links.keys().copied().collect();
        peers.into_iter().for_each(|peer| self.give_up_on(peer));
        self.deliver(None);
        self.spare_memory();
        Ok(true)
    }
}
