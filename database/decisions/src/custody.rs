//! Decides which copies of the backtrack history are current, and when a request may be answered.
//!
//! One machine, the *keeper*, orders all writes, and applies each to all its *members*. The
//! [`Roster`] in the cluster metadata lists them before any response relies on them. So each listed
//! copy has every acknowledged write, unless its disk is emptied or reverted. Its [`Stamp`] shows
//! that.
//!
//! A new keeper takes the next generation, seals the copies against earlier keepers, and
//! [chooses](Roster::choose) the first member. Any other copy is made equal to the members before
//! it joins them.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::cmp::Reverse;

use serde::{Deserialize, Serialize};

use super::{DatabaseBug, Seeded};

/// The number of zones that have each acknowledged write.
pub const ZONES_MIN: usize = 2;

/// A position in the order of writes. A copy stores it after the write, and so has at least that.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
pub struct Stamp {
    /// That of the keeper that has ordered the write.
    pub generation: u64,
    /// The number of writes in that generation.
    pub sequence: u64,
}

/// What a machine's disk has. A greater value is newer.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Contents {
    /// Nothing of this cluster's history.
    Empty,
    /// A first copy that is not complete.
    Partial,
    /// A history without a stamp, as a single machine keeps it.
    Unstamped,
    /// A complete copy, with at least the writes up to this position.
    Stamped(Stamp),
}

/// A copy's response to a seal.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub struct SealedCopy {
    /// The number that each further request must have.
    pub session: u64,
    /// What the disk has.
    pub contents: Contents,
    /// Whether its running process has written that stamp, so that the disk has not gone back.
    pub is_continuous: bool,
    /// Whether it has lost, regained or changed a file since it stored that stamp.
    pub is_suspect: bool,
}

/// Admits the requests of one keeper to a copy. It is in memory: a restart ends the session.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub struct Guard {
    /// The highest that has sealed the copy.
    generation: u64,
    /// The open session, and what the disk must have.
    session: Option<(u64, Contents)>,
    /// The last stamp that this process has written.
    written: Option<Stamp>,
}

impl Guard {
    /// Ends the open session and starts the unused `session`, unless `generation` is superseded.
    pub fn seal(
        &mut self,
        bug: Seeded,
        generation: u64,
        session: u64,
        found: Contents,
    ) -> Option<SealedCopy> {
        let is_newer = matches!(found, Contents::Stamped(stamp) if stamp.generation > generation);
        if (self.generation > generation || is_newer) && bug != Some(DatabaseBug::OldKeeperSeals) {
            return None;
        }
        self.generation = generation;
        self.session = Some((session, found));
        let is_continuous = self.written.map(Contents::Stamped) == Some(found);
        Some(SealedCopy { session, contents: found, is_continuous, is_suspect: false })
    }

    /// Returns whether a request of `session` may use a disk that has `found`.
    pub fn admits(&self, bug: Seeded, session: u64, found: Contents) -> bool {
        self.session.is_some_and(|(open, expected)| {
            (open == session || bug == Some(DatabaseBug::SessionIgnored))
                && (expected == found || bug == Some(DatabaseBug::ReplacedCopyTrusted))
        })
    }

    /// Notes that the disk has durably stored `stamp`, or the start of a first copy.
    pub fn stored(&mut self, stamp: Option<Stamp>) {
        self.written = stamp;
        let contents = stamp.map_or(Contents::Partial, Contents::Stamped);
        self.session = self.session.map(|(session, _)| (session, contents));
    }
}

/// What the cluster metadata says about the history.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct Roster<K: Ord> {
    /// The machine that has taken the current generation.
    pub keeper: K,
    /// When all current copies were last found lost, in Unix milliseconds, and the keeper then.
    pub lost: Option<(i64, K)>,
    /// Without this, the keeper has the only copy, which is [`Contents::Unstamped`].
    pub replication: Option<Replication<K>>,
}

/// The generation of a history, and its current copies.
#[derive(Clone, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub struct Replication<K: Ord> {
    generation: u64,
    /// A random number, by which a keeper recognizes its own update.
    claim: u64,
    /// The machines whose copies have every acknowledged write.
    copies: BTreeSet<K>,
    /// The generation that has listed them.
    listed_in: u64,
    /// The number of the last write in that generation that may be acknowledged. A copy without it
    /// is reverted, however many others agree with it.
    #[serde(default)]
    floor: u64,
}

impl<K: Ord> Replication<K> {
    const fn initial(copies: BTreeSet<K>) -> Self {
        Self { generation: 0, claim: 0, copies, listed_in: 0, floor: 0 }
    }
}

/// Where a generation starts.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Choice<K> {
    /// These machines have not responded, and may have the newest copy.
    Wait(Vec<K>),
    /// The generation can start.
    Start {
        /// The first member, which has the newest stamp.
        first: K,
        /// What it has.
        contents: Contents,
        /// The copies that may have objects which it lacks, newest first.
        donors: Vec<K>,
        /// Whether all copies that were known to be current are lost.
        is_loss: bool,
    },
}

impl<K: Clone + Ord> Roster<K> {
    /// Returns the roster of a cluster that has no history yet.
    pub const fn new(keeper: K) -> Self {
        Self { keeper, lost: None, replication: Some(Replication::initial(BTreeSet::new())) }
    }

    /// Returns the roster of a history that `machine` has kept alone.
    pub const fn inherited(machine: K) -> Self {
        Self { keeper: machine, lost: None, replication: None }
    }

    fn replication(&self) -> Replication<K> {
        let inherited = || Replication::initial([self.keeper.clone()].into());
        self.replication.clone().unwrap_or_else(inherited)
    }

    /// Returns the current generation, or zero before the first.
    pub fn generation(&self) -> u64 {
        self.replication.as_ref().map_or(0, |replication| replication.generation)
    }

    /// Returns the machines whose copies are listed.
    pub fn copies(&self) -> BTreeSet<K> {
        self.replication().copies
    }

    /// Makes `keeper` that of the generation after `seen`, unless there is one.
    pub fn take(&mut self, keeper: &K, seen: u64, claim: u64) {
        if self.generation() == seen {
            let generation = seen + 1;
            self.replication = Some(Replication { generation, claim, ..self.replication() });
            self.keeper = keeper.clone();
        }
    }

    /// Returns whether the current generation was taken with `claim`.
    pub fn is_claimed_by(&self, claim: u64) -> bool {
        self.replication.as_ref().is_some_and(|replication| replication.claim == claim)
    }

    /// Lists the members of `term`, and returns whether that is still the current generation.
    pub fn list(&mut self, bug: Seeded, term: &Term<K>) -> bool {
        let listed_in = term.position.generation;
        let is_current = self.generation() == listed_in || bug == Some(DatabaseBug::OldKeeperLists);
        if is_current {
            let copies = term.members.keys().cloned().collect();
            self.replication =
                Some(Replication { copies, listed_in, floor: term.floor, ..self.replication() });
        }
        is_current
    }

    /// Chooses among the copies that the current generation has `sealed`. No other machines than
    /// the `candidates` exist that may have one.
    pub fn choose(
        &self,
        bug: Seeded,
        candidates: &BTreeSet<K>,
        sealed: &BTreeMap<K, SealedCopy>,
    ) -> Choice<K> {
        let Replication { copies, listed_in, floor, .. } = self.replication();
        let sequence = if bug == Some(DatabaseBug::FloorIgnored) { 0 } else { floor };
        let floor = Stamp { generation: listed_in, sequence };
        // On any other machine, an unstamped history is one that was given up.
        let contents = |machine: &K, copy: &SealedCopy| {
            let is_unrelated = copy.contents == Contents::Unstamped && !copies.contains(machine);
            if is_unrelated { Contents::Empty } else { copy.contents }
        };
        let is_current = |(machine, copy): &(&K, &SealedCopy)| {
            (copies.contains(machine) || bug == Some(DatabaseBug::UnlistedCopyTrusted))
                && match copy.contents {
                    Contents::Empty | Contents::Partial => false,
                    Contents::Unstamped => listed_in == 0,
                    Contents::Stamped(stamp) => {
                        stamp >= floor || bug == Some(DatabaseBug::UnlistedCopyTrusted)
                    }
                }
        };
        let current: Vec<_> = sealed.iter().filter(is_current).collect();
        // After a restart, a single copy may be on a reverted disk.
        let is_certain = current.len() > 1
            || current.iter().any(|(_, copy)| {
                copy.is_continuous || bug == Some(DatabaseBug::RestartedCopyTrusted)
            });
        let is_loss = current.is_empty() && !copies.is_empty();
        let rank = |(machine, copy): &(&K, &SealedCopy)| {
            let is_demoted = copy.is_suspect && bug == Some(DatabaseBug::SuspectCopyDemoted);
            (if is_demoted { Contents::Partial } else { contents(machine, copy) }, !copy.is_suspect)
        };
        let mut ranked = Vec::from_iter(sealed);
        ranked.sort_by_key(|entry| Reverse(rank(entry)));
        let best =
            if bug == Some(DatabaseBug::OldestCopyChosen) { ranked.last() } else { ranked.first() };
        // Any other copy may have the file that it has lost.
        let is_suspect = best.is_some_and(|(_, copy)| copy.is_suspect)
            && bug != Some(DatabaseBug::SuspectCopyTrusted);
        let is_awaited = |machine: &&K| {
            let may_be_newer = is_loss || (!is_certain && copies.contains(machine));
            !sealed.contains_key(machine) && (may_be_newer || is_suspect || sealed.is_empty())
        };
        let awaited: Vec<K> = candidates.iter().filter(is_awaited).cloned().collect();
        let Some(&(first, copy)) = best.filter(|_| awaited.is_empty()) else {
            return Choice::Wait(awaited);
        };
        let best = contents(first, copy);
        let is_whole = matches!(best, Contents::Stamped(_)) && !is_suspect;
        let donors = ranked.iter().filter(|(machine, copy)| {
            *machine != first && !is_whole && contents(machine, copy) != Contents::Empty
        });
        let donors = donors.map(|(machine, _)| (*machine).clone()).collect();
        Choice::Start { first: first.clone(), contents: best, donors, is_loss }
    }
}

/// Where the copies belong.
#[derive(Clone, Debug)]
pub struct Placement<K> {
    /// The machines that are to have one, each with its zone.
    pub holders: BTreeMap<K, K>,
    /// The number of zones that a response needs.
    pub zones: usize,
}

impl<K: Ord> Placement<K> {
    /// Returns whether the copies of `machines` are in enough zones.
    pub fn is_met_by<'a>(&self, machines: impl IntoIterator<Item = &'a K>) -> bool
    where
        K: 'a,
    {
        let zones = machines.into_iter().filter_map(|machine| self.holders.get(machine));
        BTreeSet::from_iter(zones).len() >= self.zones
    }
}

/// What has become of a write on one member.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Outcome {
    /// It is durable there.
    Applied,
    /// Its disk is full, and the object is unchanged.
    Full,
    /// The member has failed, or has not responded.
    Unknown,
}

/// What a keeper must do before it responds.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Precondition {
    /// Nothing. It may acknowledge a write, or a read that all members have answered.
    None,
    /// [List](Roster::list) its members.
    List,
    /// Let another copy join.
    Join,
    /// Take a new generation, because it has no member left.
    Restart,
}

/// The state of a keeper in one generation.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct Term<K> {
    position: Stamp,
    /// The copies that are equal, each with its session.
    members: BTreeMap<K, u64>,
    /// The number of a write that they all have stored, for the roster.
    floor: u64,
    /// Whether they have been listed since they or the floor last changed.
    is_listed: bool,
}

impl<K: Clone + Ord> Term<K> {
    /// Returns the state of a keeper that has no members yet.
    pub const fn new(generation: u64) -> Self {
        let position = Stamp { generation, sequence: 0 };
        Self { position, members: BTreeMap::new(), floor: 0, is_listed: false }
    }

    /// Returns the position of the last write.
    pub const fn position(&self) -> Stamp {
        self.position
    }

    /// Returns the members, each with its session.
    pub const fn members(&self) -> &BTreeMap<K, u64> {
        &self.members
    }

    /// Adds a copy that equals the members, and has stored the current position.
    pub fn admit(&mut self, machine: K, session: u64) {
        self.members.insert(machine, session);
        self.is_listed = false;
    }

    /// Removes a copy, unless it has joined again with another session.
    pub fn dismiss(&mut self, machine: &K, session: u64) {
        if self.members.get(machine) == Some(&session) {
            self.members.remove(machine);
            self.is_listed = false;
        }
    }

    /// Returns the stamp of the next write. No other request may run until it is concluded.
    pub const fn advance(&mut self) -> Stamp {
        self.position.sequence += 1;
        self.position
    }

    /// Keeps only members that are still equal after a write, and returns whether they have it.
    pub fn conclude(
        &mut self,
        bug: Seeded,
        placement: &Placement<K>,
        outcomes: &BTreeMap<K, Outcome>,
    ) -> bool {
        let with = |wanted| outcomes.iter().filter(move |(_, own)| **own == wanted).map(|it| it.0);
        // A full copy could not join again, and the deletions that free its disk would then wait.
        let is_undone =
            !placement.is_met_by(with(Outcome::Applied)) && with(Outcome::Full).next().is_some();
        let kept = if is_undone { Outcome::Full } else { Outcome::Applied };
        for (machine, session) in self.members.clone() {
            if outcomes.get(&machine) != Some(&kept) && bug != Some(DatabaseBug::FailedCopyKept) {
                self.dismiss(&machine, session);
            }
        }
        !is_undone
    }

    /// Makes the roster record the last write before any response. The members must have it.
    pub const fn raise_floor(&mut self) {
        self.floor = self.position.sequence;
        self.is_listed = false;
    }

    /// Returns what must happen before the next response.
    pub fn precondition(&self, bug: Seeded, placement: &Placement<K>) -> Precondition {
        if self.members.is_empty() {
            Precondition::Restart
        } else if !placement.is_met_by(self.members.keys())
            && bug != Some(DatabaseBug::OneCopySuffices)
        {
            Precondition::Join
        } else if !self.is_listed && bug != Some(DatabaseBug::MembersNotListed) {
            Precondition::List
        } else {
            Precondition::None
        }
    }

    /// Notes that the roster durably lists the members.
    pub const fn listed(&mut self) {
        self.is_listed = true;
    }
}
