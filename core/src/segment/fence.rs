//! Seals and installs, which switch a segment to a new writer (protocol: recovery, steps 1 and 3).

use alloc::vec::Vec;

use super::{Pending, Reply, Segment, refuse};
use crate::consistency::{Scl, Vdl};
use crate::effect::{SegmentEffect, SegmentWrite};
use crate::epoch::VolumeEpoch;
use crate::geometry::Added;
use crate::id::PgId;
use crate::image::SetAside;
use crate::lsn::Lsn;
use crate::membership::Membership;
use crate::message::{Aside, Install, Seal, SealAnswer, ToWriter};
use crate::record::Record;
use crate::refusal::Refusal;
use crate::rules::{Bug, Rules};
use crate::truncation::History;

impl<R: Rules> Segment<R> {
    pub(super) fn receive_seal(
        &mut self,
        seal: Seal,
        effects: &mut Vec<SegmentEffect>,
    ) -> Result<(), Refusal> {
        if seal.group != self.durable.group {
            return Err(Refusal::WrongGroup);
        }
        self.check_fence(seal.epoch)?;
        self.check_vote()?;
        self.check_reach(seal.epoch)?;
        self.check_room_for_range(seal.epoch)?;
        if self.rules.has(Bug::ReadThenFence) {
            self.send_seal_answer(seal.epoch, seal.at, effects);
            return Ok(());
        }
        // From this moment nothing is acknowledged to an older epoch, not even an append that the
        // disk already has (pitfall 64).
        self.heard = self.heard.max(seal.epoch);
        if self.durable.promised >= seal.epoch {
            self.answer_seal(seal.epoch, seal.at, effects);
        } else if !self.is_pending(Reply::Sealed(seal.epoch)) {
            self.check_room_to_fence()?;
            let write = SegmentWrite {
                promised: seal.epoch,
                history: None,
                membership: None,
                end: Lsn::ZERO,
                tip: None,
                floor: None,
                vdl: Vdl::ZERO,
                records: Vec::new(),
                base: Lsn::ZERO,
            };
            self.persist(write, Reply::Sealed(seal.epoch), effects);
            if self.rules.has(Bug::PromiseNotDurable) {
                self.send_seal_answer(seal.epoch, seal.at, effects);
            }
        }
        Ok(())
    }

    pub(super) fn receive_install(
        &mut self,
        install: Install,
        effects: &mut Vec<SegmentEffect>,
    ) -> Result<(), Refusal> {
        if install.group != self.durable.group {
            return Err(Refusal::WrongGroup);
        }
        let epoch = install.history.epoch();
        let limits = self.durable.geometry.limits();
        if install.history.ranges().len() > limits.history_ranges_max as usize {
            return Err(Refusal::Oversized);
        }
        // A seeded bug may link to a record above the recovery point, and must pass this check.
        let is_end_kept = install.end <= install.history.after() || !self.rules.is_strict();
        let is_proposed = install.membership.epoch().volume == epoch
            || self.rules.has(Bug::AdoptWithoutRepropose);
        if epoch == VolumeEpoch::ZERO
            || !is_end_kept
            || !is_proposed
            || !self.may_count(&install.membership)
            || (!install.history.is_well_formed() && !self.rules.has(Bug::MergeHistories))
        {
            return Err(Refusal::Malformed);
        }
        // A membership obeys the same fence as a write (pitfall 70).
        if self.rules.has(Bug::MembershipNotFenced) && epoch < self.heard {
            self.take_unfenced(install, effects);
            return Ok(());
        }
        self.check_fence(epoch)?;
        self.check_reach(epoch)?;
        self.check_base(&install.history)?;
        self.heard = self.heard.max(epoch);
        let has_history = self.durable.history.epoch() == epoch;
        let has_membership = !self.durable.membership.yields_to(self.rules, &install.membership);
        let is_on_its_way = |pending: &Pending| {
            let is_newest = |known: &Membership| !known.yields_to(self.rules, &install.membership);
            pending.reply == Reply::Ack(epoch)
                && pending.write.membership.as_ref().is_some_and(is_newest)
        };
        if has_history && has_membership {
            self.acknowledge(epoch, effects);
        } else if !self.pending.iter().any(is_on_its_way) {
            self.check_room_to_fence()?;
            let write = SegmentWrite {
                promised: epoch,
                history: (!has_history).then_some(install.history),
                membership: Some(install.membership),
                end: install.end,
                tip: install.tip,
                floor: None,
                vdl: self.carried_vdl(Vdl::ZERO),
                records: Vec::new(),
                base: Lsn::ZERO,
            };
            self.persist(write, Reply::Ack(epoch), effects);
            if self.rules.has(Bug::InstallAckedEarly) {
                self.acknowledge_unsynced(epoch, effects);
            }
        }
        Ok(())
    }

    /// Returns whether the number of added groups in `membership` is valid: within the volume's
    /// limit, and nonzero only in the first group.
    pub(super) fn may_count(&self, membership: &Membership) -> bool {
        let added = membership.added();
        let is_first = self.durable.group == PgId::new(0);
        added == Added::NONE || (is_first && self.durable.geometry.can_have(added))
    }

    /// Seeded bug: accepts and acknowledges a fenced writer's membership.
    fn take_unfenced(&mut self, install: Install, effects: &mut Vec<SegmentEffect>) {
        let epoch = install.history.epoch();
        self.durable.membership =
            if self.durable.membership.yields_to(self.rules, &install.membership) {
                install.membership
            } else {
                self.durable.membership
            };
        self.send_ack(epoch, self.durable.scl(), effects);
    }

    /// Checks that the segment may vote. A damaged segment may not until it is repaired.
    pub(super) fn check_vote(&self) -> Result<(), Refusal> {
        match self.durable.floor {
            Some(_) if !self.rules.has(Bug::ImpairedVotes) => Err(Refusal::Impaired),
            Some(_) | None => Ok(()),
        }
    }

    /// Checks that `history` does not backtrack below this segment's base.
    pub(super) fn check_base(&self, history: &History) -> Result<(), Refusal> {
        let (mut base, mut vdl) = (self.durable.base(), self.durable.vdl.lsn());
        for pending in self.pending.iter().filter(|pending| pending.write.base > Lsn::ZERO) {
            base = base.max(pending.write.base);
            vdl = vdl.max(pending.write.vdl.lsn());
        }
        let valid = history.valid_vdl(self.rules, vdl.max(base), self.durable.history.epoch());
        if valid < base && !self.rules.has(Bug::BacktrackBelowBase) {
            return Err(Refusal::Collected { base });
        }
        Ok(())
    }

    /// Checks that the history, including any in flight, has room for another recovery's range.
    ///
    /// This runs before the epoch is recorded or promised: a recovery that cannot be installed must
    /// not fence the active writer.
    fn check_room_for_range(&self, epoch: VolumeEpoch) -> Result<(), Refusal> {
        let ranges_max = self.durable.geometry.limits().history_ranges_max as usize;
        let in_flight = self.pending.iter().filter_map(|pending| pending.write.history.as_ref());
        let mut histories = in_flight.chain([&self.durable.history]);
        let is_full = histories.any(|history| history.ranges().len() >= ranges_max);
        if is_full && epoch > self.heard && !self.rules.has(Bug::SealWhenFull) {
            return Err(Refusal::HistoryFull);
        }
        Ok(())
    }

    /// Seals and installs get twice the queue limit of appends, so appends cannot block a recovery.
    fn check_room_to_fence(&self) -> Result<(), Refusal> {
        let bound = self.durable.geometry.limits().pending_writes_max as usize;
        if self.pending.len() >= bound.saturating_mul(2) {
            return Err(Refusal::Overloaded);
        }
        Ok(())
    }

    /// Answers the seal of `epoch`, whose promise is durable now.
    pub(super) fn answer_seal(
        &self,
        epoch: VolumeEpoch,
        at: Option<Lsn>,
        effects: &mut Vec<SegmentEffect>,
    ) {
        if self.heard > epoch && !self.rules.has(Bug::CounterOnlyEpochs) {
            refuse(epoch, None, Refusal::Fenced { promised: self.heard }, effects);
        } else {
            self.send_seal_answer(epoch, at, effects);
        }
    }

    fn send_seal_answer(
        &self,
        epoch: VolumeEpoch,
        at: Option<Lsn>,
        effects: &mut Vec<SegmentEffect>,
    ) {
        let message = ToWriter::Sealed { epoch, answer: self.seal_answer(at) };
        effects.push(SegmentEffect::SendWriter { to: epoch, message });
    }

    /// Builds the seal response from durable records only: those above the known VDL, and the last
    /// one at or below it, which is the group's end if nothing lies above. If `at` is set, includes
    /// the segment's last record at that point.
    pub(super) fn seal_answer(&self, at: Option<Lsn>) -> SealAnswer {
        let log = &self.durable.log;
        let vdl = self.durable.vdl;
        let anchor = log.last_at_or_under(vdl.lsn());
        SealAnswer {
            geometry: self.durable.geometry,
            history: self.durable.history.clone(),
            incarnation: self.durable.incarnation,
            membership: self.durable.membership,
            scl: log.scl(),
            vdl,
            records: anchor.into_iter().chain(log.records().above(vdl.lsn())).copied().collect(),
            anchor: at.map(|at| (at, self.chain_end(at))),
            aside: self.aside_answer(),
        }
    }

    /// Returns the last record at or below `at` in the unbroken chain of the log merged with the
    /// set-aside records. All records at or below the base count as part of the chain.
    ///
    /// This skips what the SCL already covers: a recovery repeats its seal until it is answered, so
    /// a segment that scanned its whole log for each would never catch up.
    fn chain_end(&self, at: Lsn) -> Lsn {
        let log = &self.durable.log;
        let aside = self.durable.aside.as_ref().map_or(&[][..], |aside| &aside.records);
        let sure = aside.first().map_or(at, |first| first.lsn.min(at)).min(log.scl().lsn());
        let mut end = log.last_at_or_under(sure).map_or(Lsn::ZERO, |record| record.lsn);
        for record in merge(log.records().above(end), aside.iter()) {
            let is_linked = record.lsn <= log.base() || record.prev_group == end;
            if !is_linked || record.lsn > at {
                break;
            }
            end = record.lsn;
        }
        end
    }

    /// Builds the response as if the last backtrack had not happened, from the merged records.
    fn aside_answer(&self) -> Option<Aside> {
        let SetAside { vdl, records: aside, .. } = self.durable.aside.as_ref()?;
        if self.rules.has(Bug::AsideNotReported) {
            return None;
        }
        let log = &self.durable.log;
        let scl = Scl::of_chain(self.chain_end(Lsn::new(u64::MAX)));
        let (known, above) = aside.split_at(aside.partition_point(|it| it.lsn <= vdl.lsn()));
        let own = log.last_at_or_under(vdl.lsn());
        let anchor = own.into_iter().chain(known.last()).max_by_key(|record| record.lsn);
        let above = merge(log.records().above(vdl.lsn()), above.iter());
        Some(Aside { scl, vdl: *vdl, records: anchor.into_iter().chain(above).copied().collect() })
    }

    /// Seeded bugs: acknowledges as if everything in flight were durable.
    pub(super) fn acknowledge_unsynced(
        &self,
        epoch: VolumeEpoch,
        effects: &mut Vec<SegmentEffect>,
    ) {
        let mut image = self.durable.clone();
        for pending in &self.pending {
            if image.apply_under(self.rules, &pending.write).is_err() {
                return;
            }
        }
        self.send_ack(epoch, image.scl(), effects);
    }
}

/// Merges two sequences that are in ascending LSN order.
fn merge<'a>(
    left: impl Iterator<Item = &'a Record>,
    right: impl Iterator<Item = &'a Record>,
) -> impl Iterator<Item = &'a Record> {
    let (mut left, mut right) = (left.peekable(), right.peekable());
    core::iter::from_fn(move || match right.peek() {
        Some(other) => left.next_if(|record| record.lsn <= other.lsn).or_else(|| right.next()),
        None => left.next(),
    })
}
