//! Decides when a server shows every commit that was acknowledged before a request arrived.
//!
//! A request waits for the next *round*. A round asks the primary for the end of its durable WAL,
//! and is granted once the server has replayed the commits up to there. The answer counts only if
//! the question was asked under that primary's *lease*: a successor takes no client before every
//! such lease has ended.

use alloc::vec::Vec;
use core::time::Duration;

use super::{DatabaseBug, Seeded};

/// How long a lease lasts, from the start of a strict read that has found no newer writer.
pub const LEASE: Duration = Duration::from_millis(200);

/// How long a writer takes no client after it has opened the volume. It exceeds [`LEASE`] by more
/// than the rates of two clocks differ.
pub const SUCCESSOR_DELAY: Duration = Duration::from_millis(220);

/// The most answered rounds that wait. A later round serves the requests of one that is dropped.
const ANSWERS_MAX: usize = 256;

#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
struct Question {
    round: u32,
    epoch: u64,
    asked: Duration,
}

#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
struct Answer {
    question: Question,
    /// The WAL position that must be replayed.
    target: u64,
    /// Whether the WAL up to there has arrived, so that the target leaves out what follows the last
    /// commit. A durable end may be inside a record, where replay never gets.
    is_received: bool,
}

/// The rounds of one server. Their numbers wrap.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub struct ReadIndex {
    begun: u32,
    granted: u32,
    in_flight: Option<Question>,
    /// Oldest first.
    answers: Vec<Answer>,
    /// The newest epoch that was confirmed, and the end of its lease.
    lease: (u64, Duration),
    replayed: u64,
}

impl ReadIndex {
    /// Begins a round, unless a question is in flight. The caller publishes its number, and only
    /// then asks the primary of `epoch`.
    pub fn ask(&mut self, epoch: u64, now: Duration) -> Option<u32> {
        if self.in_flight.is_some() {
            return None;
        }
        self.begun = self.begun.wrapping_add(1);
        self.in_flight = Some(Question { round: self.begun, epoch, asked: now });
        Some(self.begun)
    }

    /// Takes the end of the primary's durable WAL, as the answer to the question in flight.
    pub fn answer(&mut self, flushed: u64) {
        let Some(question) = self.in_flight.take() else { return };
        self.answers.truncate(ANSWERS_MAX - 1);
        self.answers.push(Answer { question, target: flushed, is_received: false });
    }

    /// Records that the WAL has arrived up to `received`, with no commit that ends after
    /// `committed`.
    pub fn receive(&mut self, bug: Seeded, received: u64, committed: u64) {
        for answer in self.answers.iter_mut().filter(|answer| !answer.is_received) {
            if answer.target <= received || bug == Some(DatabaseBug::MissingWalIgnored) {
                answer.target = answer.target.min(committed);
                answer.is_received = true;
            }
        }
    }

    /// Records that the server has replayed the WAL up to `position`.
    pub const fn replay(&mut self, position: u64) {
        self.replayed = position;
    }

    /// Records that a strict read, which has begun at `started`, found no writer after `epoch`.
    pub fn confirm(&mut self, epoch: u64, started: Duration) {
        self.lease = self.lease.max((epoch, started.saturating_add(LEASE)));
    }

    /// Forgets the question of a connection that has ended. The next connection asks again.
    pub const fn disconnect(&mut self) {
        self.in_flight = None;
    }

    /// Returns the last round that is granted. So are all earlier ones.
    pub fn grant(&mut self, bug: Seeded) -> u32 {
        let (epoch, until) = self.lease;
        let is_ready = |Answer { question, target, is_received }: &Answer| {
            let is_current = question.epoch == epoch || bug == Some(DatabaseBug::AnyLeaseCounts);
            let is_timely = question.asked < until || bug == Some(DatabaseBug::ReadLeaseNeverEnds);
            let is_replayed = *target <= self.replayed || bug == Some(DatabaseBug::ReceiptSuffices);
            is_current && is_timely && *is_received && is_replayed
        };
        if let Some(last) = self.answers.iter().rposition(is_ready) {
            let served = self.answers.drain(..=last).next_back();
            self.granted = served.map_or(self.granted, |answer| answer.question.round);
        }
        self.granted
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SOUND;

    #[test]
    fn a_blocked_server_keeps_few_answers_and_then_serves_all_rounds() {
        let mut index = ReadIndex { begun: u32::MAX - 9, ..ReadIndex::default() };
        index.confirm(1, Duration::ZERO);
        for position in 1..=1000 {
            index.ask(1, Duration::ZERO);
            index.answer(position);
            index.receive(SOUND, position, position);
        }
        assert_eq!((index.grant(SOUND), index.answers.len()), (0, ANSWERS_MAX));
        index.replay(1000);
        assert_eq!(index.grant(SOUND), 990);
    }
}
