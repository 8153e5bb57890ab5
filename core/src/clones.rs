//! Copy-on-write clones of a volume at a consistency point (protocol: clones).
//!
//! A clone is an ordinary volume that starts empty. A page that the clone has not written is read
//! from the parent at the clone point, so the parent must retain that version. [`Clones`] is the
//! registry that the parent's driver maintains, and [`Lineage`] resolves a clone's reads.
// The test harness would warn about each unit test of a deprecated module.
#![cfg_attr(not(test), deprecated(note = "no process uses shared-storage clones"))]
#![allow(deprecated, reason = "this is the deprecated code")]

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::effect::{CommandRefusal, WriterInput};
use crate::epoch::VolumeEpoch;
use crate::hold::{HoldName, Holds};
use crate::id::Ticket;
use crate::lsn::Lsn;
use crate::record::Record;
use crate::recovery::Backtrack;
use crate::rules::{Bug, Rules, Sound};

/// The maximum number of clones per volume. Every writer receives a hold for each.
const CLONES_MAX: usize = 1_024;

/// The maximum depth of a clone chain, which a read may have to traverse sequentially.
const DEPTH_MAX: usize = 16;

/// The point in the parent from which a clone inherits its pages.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub struct Origin {
    /// The clone's identifier, unique among all clones of its parent.
    pub clone: u64,
    /// The parent's consistency point.
    pub at: Lsn,
    /// The epoch of the parent's writer that located it.
    pub under: VolumeEpoch,
}

/// An input to the parent's clone registry.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub enum ClonesInput {
    /// Requests permission to backtrack the volume, backward or forward, to `target` when the next
    /// writer opens.
    Backtrack {
        /// The backtrack target.
        target: Lsn,
        /// The epoch of the writer that will open at the target.
        epoch: VolumeEpoch,
    },
    /// Creates a clone.
    Create {
        /// An identifier that no clone of this volume has ever used.
        clone: u64,
        /// The clone point, an LSN of the parent.
        at: Lsn,
    },
    /// Deletes a clone that is no longer read.
    Delete {
        /// The clone.
        clone: u64,
    },
    /// The most recently persisted list is durable.
    Durable,
    /// The active writer has applied the holds requested by [`ClonesEffect::Hold`].
    Held,
    /// The active writer's response to [`WriterInput::Locate`].
    Located {
        /// The request's ticket.
        ticket: Ticket,
        /// The located point.
        backtrack: Backtrack,
    },
    /// The active writer refused the [`WriterInput::Locate`].
    NotLocated(CommandRefusal),
    /// A writer of the parent has opened.
    Opened {
        /// Its epoch.
        epoch: VolumeEpoch,
    },
}

/// An effect of the parent's clone registry.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "taken at once, and never kept")]
pub enum ClonesEffect {
    /// Send a command to the active writer.
    Command(WriterInput),
    /// Send [`Clones::holds`], merged with all other holds, to the active writer. Then report
    /// [`ClonesInput::Held`].
    Hold,
    /// Persist this list. A restart begins from it.
    Persist {
        /// Each clone's identifier and clone point.
        clones: Vec<(u64, Lsn)>,
    },
    /// Report the outcome to the requester.
    Report(ClonesReport),
}

/// The outcome of a request to the clone registry.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum ClonesReport {
    /// The backtrack may proceed: no clone point is above the target.
    Allowed {
        /// The backtrack target.
        target: Lsn,
    },
    /// The clone can be read.
    Created(Origin),
    /// The parent no longer retains versions for the clone.
    Deleted {
        /// The clone.
        clone: u64,
    },
    /// The request was refused and had no effect.
    Refused(CloneRefusal),
}

/// Why the clone registry refused a request.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum CloneRefusal {
    /// A backtrack is pending. Retry after a writer has opened.
    Backtracking,
    /// Another change to the registry is in progress.
    Busy,
    /// A clone point lies above the backtrack target (pitfall 57).
    HeldBy {
        /// The clone.
        clone: u64,
        /// Its clone point.
        at: Lsn,
    },
    /// The identifier is in use, or the volume has the maximum number of clones.
    Taken,
    /// There is no such clone.
    Unknown,
    /// The active writer cannot locate the clone point.
    Unlocated(CommandRefusal),
}

/// The clone registry of one volume, maintained by the driver of its writers. A new clone is first
/// persisted, then protected by a hold, then located. Only then can it be read (pitfalls 44 and
/// 47).
///
/// ```text
///  Create --> durable? --> held? --> located? --> Created
///                                      '--> refused: durable without it
/// ```
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct Clones<R: Rules = Sound> {
    rules: R,
    /// The existing clones, including one that is being created or deleted.
    clones: BTreeMap<u64, Lsn>,
    change: Option<Change>,
    /// The epoch of a pending backtrack. Cleared when a writer of that or a later epoch opens.
    backtracking: Option<VolumeEpoch>,
    tickets: u64,
}

/// A registry change in progress.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
enum Change {
    Creating {
        clone: u64,
        stage: Stage,
    },
    Deleting {
        clone: u64,
    },
    /// Removing a clone whose point could not be located.
    Undoing {
        refusal: CommandRefusal,
    },
}

#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
enum Stage {
    Persisting,
    Holding,
    Locating,
}

impl Clones {
    /// Creates the registry from the list that was last persisted.
    #[must_use]
    pub fn new(durable: &[(u64, Lsn)]) -> Self {
        Self::new_under(Sound, durable)
    }
}

impl<R: Rules> Clones<R> {
    /// [`Clones::new`] under `rules`.
    #[must_use]
    pub fn new_under(rules: R, durable: &[(u64, Lsn)]) -> Self {
        let clones = durable.iter().copied().collect();
        Self { rules, clones, change: None, backtracking: None, tickets: 0 }
    }

    /// Processes one input and appends the resulting effects to `effects`. See [`crate::effect`]
    /// for the contract.
    pub fn step(&mut self, input: ClonesInput, effects: &mut Vec<ClonesEffect>) {
        match input {
            ClonesInput::Backtrack { target, epoch } => {
                effects.push(ClonesEffect::Report(match self.go_back(target, epoch) {
                    Ok(()) => ClonesReport::Allowed { target },
                    Err(refusal) => ClonesReport::Refused(refusal),
                }));
            }
            ClonesInput::Create { clone, at } => {
                if let Some(refusal) = self.refuse_create(clone) {
                    effects.push(refused(refusal));
                    return;
                }
                self.clones.insert(clone, at);
                self.change = Some(Change::Creating { clone, stage: Stage::Persisting });
                self.persist(None, effects);
            }
            ClonesInput::Delete { clone } => {
                if self.change.is_some() || !self.clones.contains_key(&clone) {
                    let is_busy = self.change.is_some();
                    let refusal = if is_busy { CloneRefusal::Busy } else { CloneRefusal::Unknown };
                    effects.push(refused(refusal));
                    return;
                }
                self.change = Some(Change::Deleting { clone });
                self.persist(Some(clone), effects);
            }
            ClonesInput::Durable => self.durable(effects),
            ClonesInput::Held => self.held(effects),
            ClonesInput::Located { ticket, backtrack } => {
                self.located(ticket, &backtrack, effects);
            }
            ClonesInput::NotLocated(refusal) => self.not_located(refusal, effects),
            ClonesInput::Opened { epoch } => self.opened(epoch, effects),
        }
    }

    /// A clone point must stay in the parent's log. No clone is created until the next writer has
    /// opened, because the backtrack might abandon its point.
    fn go_back(&mut self, target: Lsn, epoch: VolumeEpoch) -> Result<(), CloneRefusal> {
        let above = self.clones.iter().find(|(_, at)| **at > target);
        if let Some((clone, at)) = above
            && !self.rules.has(Bug::BacktrackUnderClone)
        {
            return Err(CloneRefusal::HeldBy { clone: *clone, at: *at });
        }
        self.backtracking = self.backtracking.max(Some(epoch));
        Ok(())
    }

    fn refuse_create(&self, clone: u64) -> Option<CloneRefusal> {
        if self.backtracking.is_some() && !self.rules.has(Bug::BacktrackUnderClone) {
            return Some(CloneRefusal::Backtracking);
        }
        if self.change.is_some() {
            return Some(CloneRefusal::Busy);
        }
        let is_full = self.clones.len() >= CLONES_MAX;
        (is_full || self.clones.contains_key(&clone)).then_some(CloneRefusal::Taken)
    }

    fn persist(&self, without: Option<u64>, effects: &mut Vec<ClonesEffect>) {
        let left = self.clones.iter().filter(|(clone, _)| Some(**clone) != without);
        let clones = left.map(|(clone, at)| (*clone, *at)).collect();
        effects.push(ClonesEffect::Persist { clones });
    }

    fn durable(&mut self, effects: &mut Vec<ClonesEffect>) {
        match self.change {
            Some(Change::Creating { clone, stage: Stage::Persisting }) => {
                self.change = Some(Change::Creating { clone, stage: Stage::Holding });
            }
            Some(Change::Deleting { clone }) => {
                self.clones.remove(&clone);
                self.change = None;
                effects.push(ClonesEffect::Report(ClonesReport::Deleted { clone }));
            }
            Some(Change::Undoing { refusal }) => {
                self.change = None;
                effects.push(refused(CloneRefusal::Unlocated(refusal)));
            }
            Some(Change::Creating { .. }) | None => return,
        }
        effects.push(ClonesEffect::Hold);
    }

    /// With the hold in place, ask the writer whether the point is still retained and is a
    /// consistency point.
    fn held(&mut self, effects: &mut Vec<ClonesEffect>) {
        let Some(Change::Creating { clone, stage: Stage::Holding }) = self.change else { return };
        let Some(target) = self.clones.get(&clone).copied() else { return };
        self.change = Some(Change::Creating { clone, stage: Stage::Locating });
        self.tickets = self.tickets.wrapping_add(1);
        let ticket = Ticket::new(self.tickets);
        effects.push(ClonesEffect::Command(WriterInput::Locate { ticket, target }));
    }

    fn located(&mut self, ticket: Ticket, found: &Backtrack, effects: &mut Vec<ClonesEffect>) {
        let Some(Change::Creating { clone, stage: Stage::Locating }) = self.change else { return };
        let at = self.clones.get(&clone).copied();
        if ticket != Ticket::new(self.tickets) || at != Some(found.target) {
            return;
        }
        self.change = None;
        // The clone's named hold now protects the point, so release the temporary one.
        effects.push(ClonesEffect::Command(WriterInput::Stay));
        let origin = Origin { clone, at: found.target, under: found.under };
        effects.push(ClonesEffect::Report(ClonesReport::Created(origin)));
    }

    fn not_located(&mut self, refusal: CommandRefusal, effects: &mut Vec<ClonesEffect>) {
        let Some(Change::Creating { clone, stage: Stage::Locating }) = self.change else { return };
        self.clones.remove(&clone);
        self.change = Some(Change::Undoing { refusal });
        effects.push(ClonesEffect::Command(WriterInput::Stay));
        self.persist(None, effects);
    }

    /// A new writer has no holds and no outstanding request, so both must be sent again.
    fn opened(&mut self, epoch: VolumeEpoch, effects: &mut Vec<ClonesEffect>) {
        if self.backtracking.is_some_and(|backtracking| epoch >= backtracking) {
            self.backtracking = None;
        }
        if let Some(Change::Creating { clone, stage: Stage::Locating }) = self.change {
            self.change = Some(Change::Creating { clone, stage: Stage::Holding });
        }
        effects.push(ClonesEffect::Hold);
    }

    /// Returns `others` extended by one hold per clone.
    #[must_use]
    pub fn holds(&self, others: Holds) -> Holds {
        if self.rules.has(Bug::CloneWithoutHold) {
            return others;
        }
        let with =
            |holds: Holds, (clone, at): (&u64, &Lsn)| holds.with(HoldName::Clone(*clone), *at);
        self.clones.iter().fold(others, with)
    }

    /// Returns each clone's identifier and clone point, ordered by identifier.
    pub fn iter(&self) -> impl Iterator<Item = (u64, Lsn)> + '_ {
        self.clones.iter().map(|(clone, at)| (*clone, *at))
    }
}

/// The chain of volumes from which a clone's pages come: the clone, its parent, and so on.
#[derive(Clone, Debug, Default, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub struct Lineage {
    #[serde(deserialize_with = "crate::list::deserialize")]
    origins: Vec<Origin>,
}

/// The next step of a read on a clone.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Lookup {
    /// Read the page from a volume in the lineage.
    Ask {
        /// The volume's level: zero is the clone, one its parent, and so on.
        level: usize,
        /// The read point in that volume, or `None` for the clone's own read point.
        at: Option<Lsn>,
    },
    /// The read is complete.
    Found {
        /// The level of the volume that supplied the result.
        level: usize,
        /// The record, `None` for a page that was never written.
        version: Option<Record>,
    },
}

impl Lineage {
    /// Returns the lineage of a volume that is not a clone.
    #[must_use]
    pub const fn new() -> Self {
        Self { origins: Vec::new() }
    }

    /// Returns the lineage of a clone of this volume at `origin`, or `None` if the chain would be
    /// too deep.
    #[must_use]
    pub fn child(&self, origin: Origin) -> Option<Self> {
        if self.origins.len() >= DEPTH_MAX {
            return None;
        }
        let origins = core::iter::once(origin).chain(self.origins.iter().copied()).collect();
        Some(Self { origins })
    }

    /// Returns the first step of a read.
    #[must_use]
    pub const fn first(&self) -> Lookup {
        Lookup::Ask { level: 0, at: None }
    }

    /// Returns the next step after the volume at `level` has returned `version`.
    #[must_use]
    pub fn after<R: Rules>(&self, rules: R, level: usize, version: Option<Record>) -> Lookup {
        match (version, self.origins.get(level)) {
            (None, Some(origin)) => {
                let at = (!rules.has(Bug::CloneReadsTip)).then_some(origin.at);
                Lookup::Ask { level: level.saturating_add(1), at }
            }
            (Some(_), _) | (None, None) => Lookup::Found { level, version },
        }
    }
}

const fn refused(refusal: CloneRefusal) -> ClonesEffect {
    ClonesEffect::Report(ClonesReport::Refused(refusal))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{InstanceId, PageId, PgId};
    use crate::record::Payload;

    const E: VolumeEpoch = VolumeEpoch::new(1, InstanceId::new(1));

    fn record(page: u64, lsn: u64) -> Record {
        Record {
            lsn: Lsn::new(lsn),
            epoch: E,
            prev_volume: Lsn::ZERO,
            prev_group: Lsn::ZERO,
            group: PgId::new(0),
            page: PageId::new(page),
            cpl: true,
            payload: Payload::default(),
        }
    }

    fn origin(clone: u64, at: u64) -> Origin {
        Origin { clone, at: Lsn::new(at), under: E }
    }

    /// A clone of a clone must read its grandparent at the right point.
    #[test]
    fn read_ascends_the_lineage_at_each_clone_point() {
        let child = Lineage::new().child(origin(1, 7)).and_then(|it| it.child(origin(1, 3)));
        let Some(lineage) = child else { unreachable!("two levels") };
        assert_eq!(lineage.first(), Lookup::Ask { level: 0, at: None });
        let up = |level| lineage.after(Sound, level, None);
        assert_eq!(up(0), Lookup::Ask { level: 1, at: Some(Lsn::new(3)) });
        assert_eq!(up(1), Lookup::Ask { level: 2, at: Some(Lsn::new(7)) });
        assert_eq!(up(2), Lookup::Found { level: 2, version: None });
        let version = Some(record(4, 2));
        assert_eq!(lineage.after(Sound, 1, version), Lookup::Found { level: 1, version });
    }

    /// A clone's versions must be held before its first read and released after its deletion.
    #[test]
    fn a_clone_is_durable_then_held_then_located() {
        let (mut clones, mut effects) = (Clones::new(&[]), Vec::new());
        let mut step = |clones: &mut Clones, input| {
            clones.step(input, &mut effects);
            core::mem::take(&mut effects)
        };
        let at = Lsn::new(5);
        let list = alloc::vec![(1, at)];
        let created = step(&mut clones, ClonesInput::Create { clone: 1, at });
        assert_eq!(created, [ClonesEffect::Persist { clones: list }]);
        assert_eq!(step(&mut clones, ClonesInput::Held), []);
        assert_eq!(step(&mut clones, ClonesInput::Durable), [ClonesEffect::Hold]);
        assert_eq!(clones.holds(Holds::new()).lowest(), Some(at));
        let ticket = Ticket::new(1);
        let locate = ClonesEffect::Command(WriterInput::Locate { ticket, target: at });
        assert_eq!(step(&mut clones, ClonesInput::Held), [locate]);
        let backtrack = Backtrack { under: E, target: at, ends: Vec::new(), tips: Vec::new() };
        let located = step(&mut clones, ClonesInput::Located { ticket, backtrack });
        let stay = ClonesEffect::Command(WriterInput::Stay);
        let created = ClonesEffect::Report(ClonesReport::Created(origin(1, 5)));
        assert_eq!(located, [stay, created]);
        // The clone point stays held by every later writer, and no backtrack may pass it.
        let refusal = CloneRefusal::HeldBy { clone: 1, at };
        let back = ClonesInput::Backtrack { target: Lsn::new(4), epoch: E };
        assert_eq!(step(&mut clones, back), [refused(refusal)]);
        assert_eq!(step(&mut clones, ClonesInput::Opened { epoch: E }), [ClonesEffect::Hold]);
        let deleted = step(&mut clones, ClonesInput::Delete { clone: 1 });
        assert_eq!(deleted, [ClonesEffect::Persist { clones: Vec::new() }]);
        assert_eq!(clones.holds(Holds::new()).lowest(), Some(at), "until that is durable");
        step(&mut clones, ClonesInput::Durable);
        assert_eq!(clones.holds(Holds::new()).lowest(), None);
    }

    /// A clone must not be created at a point that a pending backtrack revokes.
    #[test]
    fn clone_is_refused_during_a_backtrack() {
        let (mut clones, mut effects) = (Clones::new(&[]), Vec::new());
        let next = VolumeEpoch::new(2, InstanceId::new(2));
        clones.step(ClonesInput::Backtrack { target: Lsn::ZERO, epoch: next }, &mut effects);
        let create = ClonesInput::Create { clone: 1, at: Lsn::new(5) };
        clones.step(create.clone(), &mut effects);
        clones.step(ClonesInput::Opened { epoch: E }, &mut effects);
        clones.step(create.clone(), &mut effects);
        let refusal = refused(CloneRefusal::Backtracking);
        assert_eq!(effects.iter().filter(|effect| **effect == refusal).count(), 2);
        clones.step(ClonesInput::Opened { epoch: next }, &mut effects);
        clones.step(create, &mut effects);
        assert!(matches!(effects.last(), Some(ClonesEffect::Persist { .. })));
    }
}
