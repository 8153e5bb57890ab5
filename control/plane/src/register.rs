//! A replicated register with atomic updates: single-decree Paxos over the whole value (CASPaxos),
//! with joint consensus for a change of voters.
//!
//! A voter is a disk, named by a random number. A replaced or erased disk is another voter, so no
//! voter ever forgets a promise. The value itself names its voters.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::{PlaneBug, Seeded};

#[cfg(test)]
mod simulation;

/// The ID of a disk that votes.
pub type Voter = u64;
/// A set of them.
pub type Voters = BTreeSet<Voter>;

/// What a register holds.
pub trait Value: Clone {
    /// Returns the disks that vote on the next change.
    fn voters(&self) -> Voters;
}

/// Orders the attempts to update the register. No two attempts have the same ballot.
#[derive(
    Clone, Copy, Debug, Default, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize,
)]
pub struct Ballot {
    /// Exceeds every round that the proposer has seen.
    pub round: u64,
    /// Breaks ties between proposers.
    pub proposer: u64,
}

/// Orders the entries. One ballot may propose several.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
pub struct Version {
    /// The ballot under which it was proposed.
    pub ballot: Ballot,
    step: usize,
}

/// A proposed or chosen value.
#[derive(Clone, Debug, Deserialize, Hash, PartialEq, Serialize)]
pub struct Entry<T> {
    /// Orders it among the other entries.
    pub version: Version,
    /// During a change of voters, the earlier ones. A quorum then needs a majority of both sets.
    previous: Option<Voters>,
    /// The contents of the register.
    pub value: T,
}

impl<T> Entry<T> {
    /// Returns the entry of a `value` that has one owner, and so needs no votes.
    pub fn unreplicated(value: T) -> Self {
        Self { version: Version { ballot: Ballot::default(), step: 0 }, previous: None, value }
    }

    /// Returns whether voters have been asked for it.
    pub fn is_replicated(&self) -> bool {
        self.version.ballot != Ballot::default()
    }
}

/// A proposer's message to a voter.
#[derive(Clone, Debug, Deserialize, Hash, PartialEq, Serialize)]
pub enum Request<T> {
    /// Asks for a promise to refuse lower ballots.
    Prepare(Ballot),
    /// Asks the voter to store this entry.
    Accept(Entry<T>),
}

/// The durable state of a voter, which is also its reply to every request.
#[derive(Clone, Debug, Deserialize, Hash, PartialEq, Serialize)]
pub struct Acceptor<T> {
    /// The highest ballot that it has seen.
    pub promised: Ballot,
    /// The last entry that it has stored.
    pub accepted: Option<Entry<T>>,
}

impl<T> Default for Acceptor<T> {
    fn default() -> Self {
        Self { promised: Ballot::default(), accepted: None }
    }
}

impl<T: Clone> Acceptor<T> {
    /// Returns the version of the accepted entry.
    pub fn version(&self) -> Option<Version> {
        self.accepted.as_ref().map(|entry| entry.version)
    }

    /// Returns the state after `request`, if it differs. It must be durable before the reply.
    pub fn after(&self, bug: Seeded, request: &Request<T>) -> Option<Self> {
        match request {
            Request::Prepare(ballot) => (*ballot > self.promised)
                .then(|| Self { promised: *ballot, accepted: self.accepted.clone() }),
            Request::Accept(entry) => {
                let promised = entry.version.ballot;
                let is_allowed = promised >= self.promised || bug == Some(PlaneBug::PromiseIgnored);
                (is_allowed && Some(entry.version) > self.version())
                    .then(|| Self { promised, accepted: Some(entry.clone()) })
            }
        }
    }
}

/// What a proposer does after a reply.
#[derive(Debug)]
pub enum Next<T> {
    /// More replies are needed.
    Wait,
    /// Send this to all voters.
    Send(Request<T>),
    /// The update is durable.
    Chosen(Entry<T>),
    /// Another attempt has this higher ballot. The update may still take effect.
    Preempted(Ballot),
}

/// One attempt to update the register. It starts by sending `Request::Prepare(ballot)`.
#[derive(Clone, Debug, Hash, PartialEq)]
pub struct Proposer<T> {
    bug: Seeded,
    ballot: Ballot,
    /// The value of a new register. It needs all its voters, to show that there is no other.
    pub initial: Option<T>,
    /// Voters that are declared permanently lost. Half of a set is then a quorum, if the others
    /// are among these. That half has every chosen value.
    pub lost: Voters,
    /// The newest entry that a promise has reported.
    base: Option<Entry<T>>,
    /// The entries that remain to be chosen, in order. Empty while promises are collected.
    plan: VecDeque<Entry<T>>,
    /// Who has promised, or has accepted the first entry of the plan.
    agreed: Voters,
}

impl<T: Value> Proposer<T> {
    /// Returns a proposer that begins with the promises for `ballot`.
    pub fn new(bug: Seeded, ballot: Ballot) -> Self {
        let (lost, agreed, plan) = (Voters::new(), Voters::new(), VecDeque::new());
        Self { bug, ballot, initial: None, lost, base: None, plan, agreed }
    }

    /// Handles the reply of `voter` to any request of this attempt, which makes the `change`.
    pub fn receive(
        &mut self,
        voter: Voter,
        reply: Acceptor<T>,
        change: &dyn Fn(&mut T),
    ) -> Next<T> {
        if reply.promised > self.ballot {
            return Next::Preempted(reply.promised);
        }
        if let Some(entry) = self.plan.front() {
            if reply.version() == Some(entry.version) {
                self.agreed.insert(voter);
            }
            if !self.is_quorum_of(entry) {
                return Next::Wait;
            }
            if let Some(chosen) = self.plan.pop_front().filter(|_| self.plan.is_empty()) {
                return Next::Chosen(chosen);
            }
        } else if reply.promised == self.ballot {
            self.agreed.insert(voter);
            let known = self.base.as_ref().map(|base| base.version);
            if reply.version() > known
                && !(known.is_some() && self.bug == Some(PlaneBug::FirstEntryKept))
            {
                self.base = reply.accepted;
            }
            self.make_plan(change);
        }
        let Some(next) = self.plan.front() else { return Next::Wait };
        self.agreed.clear();
        Next::Send(Request::Accept(next.clone()))
    }

    /// Plans the update, if the promises suffice.
    fn make_plan(&mut self, change: &dyn Fn(&mut T)) {
        let (previous, before) = match (&self.base, &self.initial) {
            (Some(base), _) if self.is_quorum_of(base) => (base.previous.clone(), &base.value),
            (None, Some(initial)) if initial.voters().is_subset(&self.agreed) => (None, initial),
            (None, Some(initial)) if self.bug == Some(PlaneBug::FoundedByAny) => (None, initial),
            _ => return,
        };
        let mut after = before.clone();
        change(&mut after);
        let mut entries = Vec::new();
        // An unfinished change of voters must be chosen before the earlier ones are dropped.
        if previous.is_some() && self.bug != Some(PlaneBug::JointEntryDropped) {
            entries.push((previous, before.clone()));
        }
        if after.voters() != before.voters() && self.bug != Some(PlaneBug::VotersChangeAtOnce) {
            entries.push((Some(before.voters()), after.clone()));
        }
        entries.push((None, after));
        let entry = |(step, (previous, value))| Entry {
            version: Version { ballot: self.ballot, step },
            previous,
            value,
        };
        self.plan = entries.into_iter().enumerate().map(entry).collect();
    }

    fn is_quorum_of(&self, entry: &Entry<T>) -> bool {
        let is_quorum = |voters: &Voters| {
            let twice = 2 * voters.intersection(&self.agreed).count();
            let are_others_lost = voters.difference(&self.agreed).all(|it| self.lost.contains(it));
            let is_half_enough = are_others_lost || self.bug == Some(PlaneBug::HalfIsQuorum);
            twice > voters.len() || (twice == voters.len() && is_half_enough)
        };
        is_quorum(&entry.value.voters()) && entry.previous.iter().all(is_quorum)
    }
}
