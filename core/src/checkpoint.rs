//! Checkpoints: a segment's durable state as a storable value, so that a restart need not replay
//! every write since the segment was created.
//!
//! A checkpoint replaces all earlier writes. After restoring one, apply only the later writes: an
//! older write may carry a VDL that a backtrack has since revoked.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::consistency::{Scl, Vdl};
use crate::epoch::VolumeEpoch;
use crate::floor::Floor;
use crate::geometry::VolumeGeometry;
use crate::id::{Incarnation, PgId};
use crate::image::{CorruptImage, SegmentImage, SetAside};
use crate::log::Log;
use crate::lsn::Lsn;
use crate::membership::Membership;
use crate::record::Record;
use crate::rules::{Bug, Rules, Sound};
use crate::truncation::History;

/// A [`SegmentImage`] without its records, which are stored individually.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Checkpoint {
    /// The group.
    pub group: PgId,
    /// The volume's geometry.
    pub geometry: VolumeGeometry,
    /// The highest epoch durably promised.
    pub promised: VolumeEpoch,
    /// The truncation history.
    pub history: History,
    /// The incarnation of the segment's disk.
    pub incarnation: Incarnation,
    /// The membership.
    pub membership: Membership,
    /// The group's last record that the history's newest range retains.
    pub end: Lsn,
    /// The tip and previous VDL of the branch that the latest backtrack set aside, without its
    /// records.
    pub aside: Option<(Option<Lsn>, Vdl)>,
    /// The high-water mark, if the segment's log was damaged and is not yet repaired.
    pub floor: Option<Floor>,
    /// The highest VDL that the segment knows.
    pub vdl: Vdl,
    /// The base LSN; see [`SegmentImage::base`].
    pub base: Lsn,
    /// The SCL: the end of the unbroken backlink chain.
    pub scl: Scl,
}

impl SegmentImage {
    /// Returns this image without its records, which are available from [`SegmentImage::records`]
    /// and [`SegmentImage::aside`].
    #[must_use]
    pub fn checkpoint(&self) -> Checkpoint {
        Checkpoint {
            group: self.group,
            geometry: self.geometry,
            promised: self.promised,
            history: self.history.clone(),
            incarnation: self.incarnation,
            membership: self.membership,
            end: self.end,
            aside: self.aside.as_ref().map(|aside| (aside.tip, aside.vdl)),
            floor: self.floor,
            vdl: self.vdl,
            base: self.log.base(),
            scl: self.log.scl(),
        }
    }

    /// Rebuilds an image from `checkpoint`, its records and its set-aside records. Both lists must
    /// be in ascending LSN order.
    ///
    /// # Errors
    /// [`CorruptImage`] if the result is not a state that a segment can reach.
    pub fn restore(
        checkpoint: Checkpoint,
        records: Vec<Record>,
        aside: Vec<Record>,
    ) -> Result<Self, CorruptImage> {
        Self::restore_under(Sound, checkpoint, records, aside)
    }

    /// [`SegmentImage::restore`] under `rules`.
    ///
    /// # Errors
    /// As that.
    pub fn restore_under<R: Rules>(
        rules: R,
        checkpoint: Checkpoint,
        records: Vec<Record>,
        aside: Vec<Record>,
    ) -> Result<Self, CorruptImage> {
        let Checkpoint { group, geometry, history, vdl, base, scl, .. } = checkpoint;
        if !geometry.may_have(group) {
            return Err(CorruptImage::WrongGroup { lsn: Lsn::ZERO });
        }
        if !history.is_well_formed() || history.epoch() > checkpoint.promised {
            return Err(CorruptImage::History);
        }
        if base > vdl.lsn() {
            return Err(CorruptImage::Base);
        }
        if records.len() > geometry.limits().log_records_max as usize {
            return Err(CorruptImage::Full);
        }
        check(group, &records)?;
        check(group, &aside)?;
        if let Some(record) = records.iter().find(|record| history.annuls(record)) {
            return Err(CorruptImage::Record { lsn: record.lsn });
        }
        let aside = match (checkpoint.aside, history.branch()) {
            (None, _) if aside.is_empty() => None,
            (Some((tip, before)), Some(branch)) => {
                if let Some(record) = aside.iter().find(|record| !branch.contains(record)) {
                    return Err(CorruptImage::Record { lsn: record.lsn });
                }
                Some(SetAside { tip, vdl: before, records: aside })
            }
            (None | Some(_), _) => return Err(CorruptImage::History),
        };
        let log = Log::restore(records, base, scl.lsn()).ok_or(CorruptImage::Chain)?;
        Ok(Self {
            group,
            geometry,
            promised: checkpoint.promised,
            history,
            incarnation: checkpoint.incarnation,
            membership: checkpoint.membership,
            end: checkpoint.end,
            aside,
            floor: checkpoint.floor.filter(|_| !rules.has(Bug::CheckpointForgetsDamage)),
            vdl,
            log,
        })
    }
}

/// Validates records read from disk: each must be well formed, and their LSNs must ascend.
fn check(group: PgId, records: &[Record]) -> Result<(), CorruptImage> {
    let mut before = Lsn::ZERO;
    for record in records {
        let lsn = record.lsn;
        if !record.is_well_formed() {
            return Err(CorruptImage::Record { lsn });
        }
        if record.group != group {
            return Err(CorruptImage::WrongGroup { lsn });
        }
        if lsn <= before {
            return Err(CorruptImage::Conflict { lsn });
        }
        before = lsn;
    }
    Ok(())
}
