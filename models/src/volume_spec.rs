//! The abstract volume: the protocol's guarantees, specified as one sequential object.
//!
//! It has no segments, quorums or messages. Every explored step of the core is checked against it:
//! a writer's reports must be valid steps of this volume. Each kind of invalid step is a [`Flaw`],
//! and each flaw violates one property.

use std::collections::BTreeMap;

use quorate_core::id::{PageId, PgId, Ticket};
use quorate_core::lsn::Lsn;
use quorate_core::record::Record;

use crate::invariant::monotone;

/// What one writer has done, as its clients saw it.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub struct EpochLog {
    /// The recovery point at which this epoch opened; `None` before that.
    pub base: Option<Lsn>,
    /// The highest VDL acknowledged to this epoch's clients.
    pub told: Lsn,
    /// The log that this epoch extends: what it adopted, then what it wrote.
    pub log: Vec<Record>,
    /// The backtrack target at which this epoch is to open, if any.
    pub target: Option<Lsn>,
    /// The backtracks in the history with which this epoch opened.
    pub backtracks: Vec<Taken>,
}

/// A backtrack: the index of its epoch, and its target.
pub type Taken = (usize, Lsn);

/// Returns whether one of `backtracks` revoked the LSN `told`, which the epoch with index `told_by`
/// acknowledged.
#[must_use]
pub fn is_taken_back(backtracks: &[Taken], told_by: usize, told: Lsn) -> bool {
    backtracks.iter().any(|(epoch, after)| told_by < *epoch && told > *after)
}

/// A step that a writer reports.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub enum Event {
    /// A strict read arrived.
    Asked(Ticket),
    /// This epoch's recovery starts, with this backtrack target.
    Backtracking(Lsn),
    /// That strict read may be answered at this read point.
    Confirmed(Ticket, Lsn),
    /// Commits at or below this LSN are acknowledged.
    Durable(Lsn),
    /// The epoch opened at this recovery point, with a history that contains these backtracks.
    Opened(Lsn, Vec<Taken>),
    /// A mini-transaction was assigned its LSNs.
    Written(Vec<Record>),
}

/// A step that the abstract volume rejects.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Flaw {
    /// P1: a recovery opens without something that a lower epoch acknowledged.
    Lost,
    /// P2: an LSN is used twice, or a record doesn't follow the last one of its epoch's log.
    LsnReused,
    /// P4: a strict read is served below an LSN that was acknowledged before the read arrived.
    StaleRead,
    /// P2: a commit is acknowledged that a higher, open epoch's log doesn't contain.
    StaleAck,
    /// P3: a recovery point, or an acknowledged point, is not a consistency point of the log.
    NotAPrefix,
    /// P5: a writer's VDL decreases, or it acts before it has opened.
    WentBack,
}

/// The abstract volume: one log for each epoch that has opened, lowest epoch first.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub struct Volume {
    /// The logs, in epoch order.
    pub epochs: Vec<EpochLog>,
    /// For each writer, its last strict read and the highest LSN acknowledged when that read
    /// arrived. A later read replaces the earlier one, which is never answered.
    pub asked: BTreeMap<usize, (Ticket, Lsn)>,
}

impl Volume {
    /// Returns the volume after the writer number `epoch` (by the order of epochs) took a step.
    ///
    /// # Errors
    /// The [`Flaw`] that makes the step impossible.
    pub fn step(&self, epoch: usize, event: &Event) -> Result<Self, Flaw> {
        let mut next = self.clone();
        if next.epochs.len() <= epoch {
            next.epochs.resize_with(epoch.saturating_add(1), EpochLog::default);
        }
        match event {
            Event::Asked(ticket) => {
                let own = self.epochs.get(epoch).map_or(&[][..], |own| &own.backtracks);
                let told = self.epochs.iter().map(|other| other.told).enumerate();
                let kept = told.filter(|(by, told)| !is_taken_back(own, *by, *told));
                let told = kept.map(|(_, told)| told).max().unwrap_or(Lsn::ZERO);
                next.asked.insert(epoch, (*ticket, told));
            }
            Event::Confirmed(ticket, read_point) => match next.asked.remove(&epoch) {
                Some((asked, told)) if asked == *ticket && told <= *read_point => {}
                Some(_) | None => return Err(Flaw::StaleRead),
            },
            Event::Durable(vdl) => next.acknowledge(epoch, *vdl)?,
            Event::Backtracking(target) => {
                if let Some(own) = next.epochs.get_mut(epoch) {
                    own.target = Some(*target);
                }
            }
            Event::Opened(base, backtracks) => next.open(epoch, *base, backtracks)?,
            Event::Written(records) => next.write(epoch, records)?,
        }
        Ok(next)
    }

    fn open(&mut self, epoch: usize, base: Lsn, backtracks: &[Taken]) -> Result<(), Flaw> {
        let log = self.log_through(epoch, base).ok_or(Flaw::NotAPrefix)?;
        let lower = self.epochs.get(..epoch).unwrap_or(&[]);
        for (told_by, told) in lower.iter().map(|lower| lower.told).enumerate() {
            let is_kept = told == Lsn::ZERO || log.iter().any(|record| record.lsn == told);
            if !is_kept && !is_taken_back(backtracks, told_by, told) {
                return Err(Flaw::Lost);
            }
        }
        if !self.continues(epoch, base) {
            return Err(Flaw::NotAPrefix);
        }
        let Some(opening) = self.epochs.get_mut(epoch) else { return Err(Flaw::WentBack) };
        if !monotone::may_open(opening) {
            return Err(Flaw::WentBack);
        }
        let backtracks = backtracks.to_vec();
        let target = opening.target;
        *opening = EpochLog { base: Some(base), told: base, log, target, backtracks };
        self.check_told(epoch, base)
    }

    /// Returns whether opening `epoch` at `base` continues the log of the highest open epoch below
    /// it, or reaches the target of a later backtrack.
    fn continues(&self, epoch: usize, base: Lsn) -> bool {
        let lower = self.epochs.iter().take(epoch);
        let Some(at) = lower.clone().rposition(|lower| lower.base.is_some()) else { return true };
        let is_of = |lower: &EpochLog| lower.log.iter().any(|record| record.lsn == base);
        let is_of_newest = self.epochs.get(at).is_some_and(is_of);
        base == Lsn::ZERO || is_of_newest || self.has_gone(at, base)
    }

    /// Returns whether a backtrack after the epoch with index `at`, the highest open one, can have
    /// led to `found`, either backward or forward on a set-aside branch. Records that were never
    /// acknowledged may be lost in the process.
    #[must_use]
    pub fn has_gone(&self, at: usize, found: Lsn) -> bool {
        let Some(newest) = self.epochs.get(at) else { return false };
        let targets = self.epochs.iter().skip(at.saturating_add(1));
        targets
            .filter_map(|epoch| epoch.target)
            .any(|target| found == target || (newest.told <= found && found <= target))
    }

    fn write(&mut self, epoch: usize, records: &[Record]) -> Result<(), Flaw> {
        for record in records {
            let is_used = |log: &EpochLog| log.log.iter().any(|known| known.lsn >= record.lsn);
            let lower = self.epochs.get(..=epoch).unwrap_or(&[]);
            let is_taken = |log: &EpochLog| log.log.iter().any(|known| known.lsn == record.lsn);
            if lower.iter().any(is_used) || self.epochs.iter().any(is_taken) {
                return Err(Flaw::LsnReused);
            }
            let Some(own) = self.epochs.get_mut(epoch) else { return Err(Flaw::WentBack) };
            if !monotone::may_write(own) {
                return Err(Flaw::WentBack);
            }
            let last = |group: Option<PgId>| {
                let is_of = |known: &&Record| group.is_none_or(|group| known.group == group);
                own.log.iter().rev().find(is_of).map_or(Lsn::ZERO, |known| known.lsn)
            };
            if record.prev_volume != last(None) || record.prev_group != last(Some(record.group)) {
                return Err(Flaw::LsnReused);
            }
            own.log.push(*record);
        }
        let closes = records.iter().rev().map(|record| record.cpl);
        if !closes.eq((0..records.len()).map(|index| index == 0)) {
            return Err(Flaw::NotAPrefix);
        }
        Ok(())
    }

    fn acknowledge(&mut self, epoch: usize, vdl: Lsn) -> Result<(), Flaw> {
        let Some(own) = self.epochs.get_mut(epoch) else { return Err(Flaw::WentBack) };
        if !monotone::may_tell(own, vdl) {
            return Err(Flaw::WentBack);
        }
        if !own.log.iter().any(|record| record.lsn == vdl && record.cpl) {
            return Err(Flaw::NotAPrefix);
        }
        own.told = vdl;
        self.check_told(epoch, vdl)
    }

    /// Checks that the LSN acknowledged by `epoch` is in the log of every higher open epoch, at or
    /// below the point at which that epoch opened.
    fn check_told(&self, epoch: usize, vdl: Lsn) -> Result<(), Flaw> {
        for higher in self.epochs.iter().skip(epoch.saturating_add(1)) {
            let Some(base) = higher.base else { continue };
            let is_kept = vdl == Lsn::ZERO || higher.log.iter().any(|record| record.lsn == vdl);
            let is_taken_back = is_taken_back(&higher.backtracks, epoch, vdl);
            if (vdl > base || !is_kept) && !is_taken_back {
                return Err(Flaw::StaleAck);
            }
        }
        Ok(())
    }

    /// Returns the log up to the consistency point `through`, as the writers below `epoch` wrote
    /// it; `None` if none of them has such a point.
    #[must_use]
    pub fn log_through(&self, epoch: usize, through: Lsn) -> Option<Vec<Record>> {
        if through == Lsn::ZERO {
            return Some(Vec::new());
        }
        self.epochs.iter().take(epoch).rev().find_map(|lower| {
            let at = lower.log.iter().position(|r| r.lsn == through && r.cpl)?;
            lower.log.get(..=at).map(<[Record]>::to_vec)
        })
    }

    /// Returns the highest LSN that any epoch acknowledged to a client.
    #[must_use]
    pub fn told(&self) -> Lsn {
        self.epochs.iter().map(|epoch| epoch.told).max().unwrap_or(Lsn::ZERO)
    }

    /// Returns the record that a read of `page` at `read_point` in epoch number `epoch` must see.
    #[must_use]
    pub fn version(&self, epoch: usize, page: PageId, read_point: Lsn) -> Option<Record> {
        let log = &self.epochs.get(epoch)?.log;
        log.iter().rev().find(|record| record.page == page && record.lsn <= read_point).copied()
    }
}
