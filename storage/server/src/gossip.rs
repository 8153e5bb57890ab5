//! Schedules gossip: when a segment pulls missing records, and from which peer (protocol: gossip).
//!
//! One pull is in flight at a time. A periodic round pulls from one peer. After a new history is
//! installed, a round pulls from every peer, because the recovery waits for the missing records.
//! After a response of the maximum size, the same peer is asked again.

use std::time::Duration;

use quorate_core::id::Position;
use quorate_core::lsn::Lsn;
use quorate_runtime::clock::Timestamp;

/// The minimum interval between rounds; jitter adds up to the same again. It doubles with each
/// round after which the segment has written nothing.
const INTERVAL: Duration = Duration::from_millis(100);

/// The maximum number of doublings.
const DOUBLINGS_MAX: u32 = 4;

/// The timeout of a pull, after which another peer is tried.
const PULL_TIMEOUT: Duration = Duration::from_secs(1);

/// The state of one segment's gossip.
#[derive(Debug)]
pub(crate) struct Gossip {
    /// The peer with a pull in flight, and its deadline.
    asked: Option<(Position, Timestamp)>,
    /// Peers still to be asked in this round, the next one last.
    round: Vec<Position>,
    /// When the next round begins.
    next: Timestamp,
    /// The earliest time for the next pull.
    paced: Timestamp,
    /// The segment's write count at the last round, and the number of rounds since it changed.
    idle: (u64, u32),
    /// The peer that last sent a part of its base, and the LSN at which that part began.
    part: Option<(Position, Lsn)>,
}

impl Gossip {
    pub(crate) const fn new(now: Timestamp) -> Self {
        Self { asked: None, round: Vec::new(), next: now, paced: now, idle: (0, 0), part: None }
    }

    /// Begins a round that asks `peers`, the last one first.
    pub(crate) fn begin(&mut self, peers: Vec<Position>) {
        self.round = peers;
    }

    /// Returns whether a round is due for a segment with the write count `writes`, and schedules
    /// the next one.
    pub(crate) fn is_due(&mut self, now: Timestamp, writes: u64, random: u64) -> bool {
        if writes != self.idle.0 {
            self.idle = (writes, 0);
            self.hurry(now);
        }
        if now < self.next {
            return false;
        }
        let interval = INTERVAL.saturating_mul(1 << self.idle.1.min(DOUBLINGS_MAX));
        self.idle.1 = self.idle.1.saturating_add(1);
        let spread = u64::try_from(interval.as_micros()).unwrap_or(u64::MAX).max(1);
        let jitter = Duration::from_micros(random.checked_rem(spread).unwrap_or(0));
        self.next = now.after(interval).after(jitter);
        self.round.is_empty()
    }

    /// Resets the back-off, because there may be new records.
    pub(crate) fn hurry(&mut self, now: Timestamp) {
        self.idle.1 = 0;
        self.next = self.next.min(now.after(INTERVAL));
    }

    /// Returns the peer to ask now, if one is to be asked.
    pub(crate) fn choose(&mut self, now: Timestamp) -> Option<Position> {
        if self.asked.is_some_and(|(_, until)| now < until) {
            return None;
        }
        self.asked = None;
        if now < self.paced {
            return None;
        }
        let peer = self.round.pop()?;
        self.asked = Some((peer, now.after(PULL_TIMEOUT)));
        Some(peer)
    }

    /// Extends the timeout of the pull whose response the segment is holding back.
    pub(crate) fn restart_timeout(&mut self, now: Timestamp) {
        self.asked = self.asked.map(|(peer, _)| (peer, now.after(PULL_TIMEOUT)));
    }

    /// Handles a response from `peer`, which may have more records.
    pub(crate) fn answered(&mut self, peer: Position, has_more: bool) {
        if self.asked.is_some_and(|(asked, _)| asked == peer) {
            self.asked = None;
            if has_more {
                self.round.push(peer);
            }
        }
    }

    /// Records a part of a peer's base. Returns whether it differs from the previous part.
    pub(crate) fn advances(&mut self, peer: Position, after: Lsn) -> bool {
        self.part.replace((peer, after)) != Some((peer, after))
    }

    /// Sends no pull before `until`.
    pub(crate) const fn pace(&mut self, until: Timestamp) {
        self.paced = until;
    }

    /// Handles the loss of the connection to `peer`.
    pub(crate) fn lost(&mut self, peer: Position) {
        self.answered(peer, false);
        self.round.retain(|other| *other != peer);
    }

    /// Returns the next timer deadline. Work that is already due at `now` is waiting for an event,
    /// which wakes the loop.
    pub(crate) fn deadline(&self, now: Timestamp) -> Timestamp {
        let next = match self.asked {
            Some((_, until)) => until,
            None if self.round.is_empty() || self.paced <= now => self.next,
            None => self.paced,
        };
        next.min(self.next)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn at(milliseconds: u64) -> Timestamp {
        Timestamp::new(Duration::from_millis(milliseconds))
    }

    fn position(index: usize) -> Position {
        Position::new(index).unwrap()
    }

    /// A segment far behind must not wait for the next round after every batch.
    #[test]
    fn a_peer_with_more_is_asked_again_at_once() {
        let mut gossip = Gossip::new(at(0));
        gossip.begin(vec![position(1), position(2)]);
        assert_eq!(gossip.choose(at(0)), Some(position(2)));
        assert_eq!(gossip.choose(at(0)), None, "one question at a time");
        gossip.answered(position(2), true);
        assert_eq!(gossip.choose(at(0)), Some(position(2)));
        gossip.answered(position(2), false);
        assert_eq!(gossip.choose(at(0)), Some(position(1)));
    }

    /// A peer that dies or hangs must not end the gossip.
    #[test]
    fn a_silent_peer_is_skipped() {
        let mut gossip = Gossip::new(at(0));
        gossip.begin(vec![position(3), position(1), position(2)]);
        assert_eq!(gossip.choose(at(0)), Some(position(2)));
        assert_eq!(gossip.choose(at(0).after(PULL_TIMEOUT)), Some(position(1)));
        gossip.lost(position(1));
        assert_eq!(gossip.choose(at(0).after(PULL_TIMEOUT)), Some(position(3)));
    }

    /// A joining segment must neither overload its peers nor wait for ever.
    #[test]
    fn a_rate_limited_segment_waits_before_it_pulls() {
        let mut gossip = Gossip::new(at(0));
        assert!(gossip.is_due(at(0), 0, 0));
        gossip.begin(vec![position(1), position(2)]);
        assert_eq!(gossip.choose(at(0)), Some(position(2)));
        gossip.answered(position(2), true);
        gossip.pace(at(40));
        assert_eq!(gossip.choose(at(39)), None);
        assert_eq!(gossip.deadline(at(39)), at(40));
        assert_eq!(gossip.deadline(at(40)), at(100), "a time that has passed makes nobody spin");
        assert_eq!(gossip.choose(at(40)), Some(position(2)));
    }

    #[test]
    fn rounds_come_at_intervals_with_jitter() {
        let mut gossip = Gossip::new(at(0));
        assert!(gossip.is_due(at(0), 1, 50_000));
        assert!(!gossip.is_due(at(149), 2, 0));
        assert!(gossip.is_due(at(150), 3, 0));
        assert_eq!(gossip.deadline(at(150)), at(250));
    }

    /// Gossip ten times a second would dominate the cost of six idle segments. The back-off must
    /// not delay a segment that has missed records.
    #[test]
    fn an_idle_segment_backs_off() {
        let mut gossip = Gossip::new(at(0));
        let rounds: Vec<u64> = (0..10_000).filter(|now| gossip.is_due(at(*now), 7, 0)).collect();
        assert_eq!(rounds.get(..7).unwrap(), [0, 100, 300, 700, 1500, 3100, 4700]);
        assert!(!gossip.is_due(at(10_000), 8, 0));
        assert_eq!(gossip.deadline(at(10_000)), at(10_100));
        assert!(gossip.is_due(at(10_100), 8, 0));
        assert!(gossip.is_due(at(10_200), 8, 0));
        gossip.hurry(at(10_250));
        assert_eq!(gossip.deadline(at(10_250)), at(10_350));
    }
}
