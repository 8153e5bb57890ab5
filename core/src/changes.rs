//! Lists the pages of a group that have changed since an LSN, for an incremental backup.
//!
//! The scan sends gossip requests, as if it were a segment whose SCL is that LSN. A segment keeps
//! the newest version of every page, so it can respond even after it has collected that LSN.

use alloc::vec::Vec;

use crate::consistency::Scl;
use crate::epoch::VolumeEpoch;
use crate::id::PgId;
use crate::lsn::Lsn;
use crate::message::{Pull, Pulled};
use crate::record::Record;
use crate::rules::{Bug, Rules};

/// A scan of one group's records above an LSN.
///
/// Once it is complete, it has returned a record for every page that changed between that LSN and
/// a durable point. It may also return records above the point. Any segments may respond, in any
/// order.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct ChangeScan<R: Rules> {
    rules: R,
    group: PgId,
    epoch: VolumeEpoch,
    /// The LSN of the last record that was returned.
    cursor: Lsn,
    /// The highest base that the scan has relied on. A collected version is represented by a newer
    /// one, which may be anywhere up to that base.
    base: Lsn,
    needed: Lsn,
    is_complete: bool,
}

/// The responding segment lacks records, or has the history of another epoch.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct UnusableSegment;

impl<R: Rules> ChangeScan<R> {
    /// Starts a scan above `after`, which is part of the history of `epoch`. `needed` is at or
    /// above the group's last record at the durable point.
    #[must_use]
    pub const fn new(rules: R, group: PgId, epoch: VolumeEpoch, after: Lsn, needed: Lsn) -> Self {
        Self { rules, group, epoch, cursor: after, base: Lsn::ZERO, needed, is_complete: false }
    }

    /// Returns the next request, or `None` if the scan is complete.
    #[must_use]
    pub fn request(&self) -> Option<Pull> {
        (!self.is_complete).then(|| Pull {
            group: self.group,
            history: self.epoch,
            scl: Scl::of_chain(self.cursor),
            base: Lsn::ZERO,
            through: Lsn::ZERO,
            beyond: Vec::new(),
        })
    }

    /// Takes the response to the last request, and returns its records that count.
    ///
    /// # Errors
    /// [`UnusableSegment`] if the scan made no progress. Another segment must be asked.
    pub fn receive<'a>(&mut self, pulled: &'a Pulled) -> Result<&'a [Record], UnusableSegment> {
        if pulled.group != self.group || pulled.history.epoch() != self.epoch {
            return Err(UnusableSegment);
        }
        let mut count = 0;
        for record in &pulled.records {
            let is_linked = record.prev_group <= self.cursor.max(pulled.base);
            if record.lsn <= self.cursor || !(is_linked || self.rules.has(Bug::ChangesAcrossGap)) {
                break;
            }
            self.cursor = record.lsn;
            count += 1;
        }
        if !self.rules.has(Bug::ChangesEndBelowBase) {
            self.base = self.base.max(pulled.base);
        }
        // Without a further record that counts, the segment has nothing more up to its base.
        let covered = if count == 0 { self.cursor.max(pulled.base) } else { self.cursor };
        self.is_complete = covered >= self.needed.max(self.base)
            || (count == 0 && self.rules.has(Bug::ChangesEndAtScl));
        if count == 0 && !self.is_complete {
            return Err(UnusableSegment);
        }
        Ok(pulled.records.get(..count).unwrap_or_default())
    }
}
