//! Finds the group's last record at a backtrack target (protocol: backtrack).

use alloc::vec::Vec;

use super::Segment;
use crate::effect::SegmentEffect;
use crate::lsn::Lsn;
use crate::message::{Locate, Place, ToWriter};
use crate::record::Record;
use crate::refusal::Refusal;
use crate::rules::Rules;

impl<R: Rules> Segment<R> {
    pub(super) fn receive_locate(
        &self,
        locate: Locate,
        effects: &mut Vec<SegmentEffect>,
    ) -> Result<(), Refusal> {
        if locate.group != self.durable.group {
            return Err(Refusal::WrongGroup);
        }
        self.check_epoch(locate.epoch)?;
        let scl = self.durable.scl();
        let history = &self.durable.history;
        let reaches = |tip| history.after() < locate.target && locate.target <= tip;
        let is_on_branch = history.branch().is_some_and(|branch| reaches(branch.tip()));
        if scl.lsn() < if is_on_branch { self.durable.end } else { locate.needed } {
            return Err(Refusal::Incomplete { scl });
        }
        // The versions at the point are gone.
        let base = self.durable.base();
        if base > locate.target {
            return Err(Refusal::Collected { base });
        }
        let place = if is_on_branch {
            self.place_on_branch(locate).ok_or(Refusal::Incomplete { scl })?
        } else {
            let records = self.durable.records().up_to(locate.target);
            let tip = self.durable.aside.as_ref().and_then(|aside| aside.tip);
            Place { tip, ..place(records) }
        };
        let (epoch, ticket) = (locate.epoch, locate.ticket);
        let incarnation = self.durable.incarnation;
        let message = ToWriter::Located { epoch, incarnation, ticket, place };
        effects.push(SegmentEffect::SendWriter { to: epoch, message });
        Ok(())
    }

    /// Returns the end of the log at the target on the set-aside branch. The segment knows it if it
    /// has the whole branch, or all records up to the end that another segment has reported.
    fn place_on_branch(&self, Locate { target, needed, .. }: Locate) -> Option<Place> {
        let tip = self.durable.aside.as_ref()?.tip;
        let linked = self.durable.linked_aside();
        let (beyond, _) = linked.split_at(linked.partition_point(|record| record.lsn <= target));
        let has_needed = beyond.last().is_some_and(|record| record.lsn == needed);
        let kept = self.durable.records().up_to(self.durable.history.after());
        (has_needed || !self.durable.lacks_branch())
            .then(|| Place { tip, ..place(kept.chain(beyond)) })
    }
}

/// Returns the last record and the last consistency point of `records`, which must ascend.
fn place<'a>(records: impl DoubleEndedIterator<Item = &'a Record> + Clone) -> Place {
    let end = records.clone().next_back().map_or(Lsn::ZERO, |record| record.lsn);
    let cpl = records.rev().find(|record| record.cpl).map_or(Lsn::ZERO, |record| record.lsn);
    Place { end, cpl, tip: None }
}
