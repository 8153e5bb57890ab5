//! P7, garbage: no truncated record reappears, and no version that an active read point or a hold
//! may need is discarded.
//!
//! TLA+: `NoResurrectionInv` for the first half; the specification has no garbage collection.
//!
//! Evaluated on every distinct segment:
//!
//! - Its log holds no record that its own history annuls.
//! - All its set-aside records belong to the abandoned branch.
//! - Its base is not above the VDL that it knows (pitfall 23).
//!
//! Evaluated on every state:
//!
//! - No base is above a read point registered with the writer of the segment's epoch (pitfall 44).
//! - No base is above the read point of a reader that has not been expelled.
//! - No base is above a hold (pitfall 47).
//! - A write quorum of each group can adopt every backtrack: its bases are not above the target
//!   (pitfall 77). Other segments may have collected more under an earlier writer.
//! - No segment uses a GC horizon that the writer of its epoch did not send (pitfall 46).

use quorate_core::epoch::VolumeEpoch;
use quorate_core::image::SegmentImage;
use quorate_core::lsn::Lsn;
use quorate_core::rules::Rules;

use crate::world::{State, World};

pub(crate) fn holds(image: &SegmentImage) -> bool {
    let branch = image.history().branch();
    let is_left = |record| branch.is_some_and(|branch| branch.contains(record));
    !image.records().iter().any(|record| image.history().annuls(record))
        && image.aside().is_none_or(|aside| aside.records.iter().all(is_left))
        && image.base() <= image.vdl().lsn()
}

/// Returns whether every segment of `state` keeps what may still be needed.
pub(crate) fn is_kept<R: Rules>(world: &World<R>, state: &State) -> bool {
    if !world.configuration.collect {
        return true;
    }
    let hold = world.configuration.hold.map(Lsn::new);
    let can_adopt = |(later, target): (VolumeEpoch, Lsn)| {
        (0..world.groups()).all(|group| {
            let slots =
                (0..world.members()).map(|at| world.slot(state, world.slot_index(group, at)));
            let images = slots.map(|node| node.slot.segment.durable());
            let able = images.filter(|it| it.history().epoch() >= later || it.base() <= target);
            able.count() >= world.configuration.quorums.write()
        })
    };
    if !gone_back(world, state).into_iter().all(can_adopt) {
        return false;
    }
    (0..world.slots_count()).all(|index| {
        let segment = &world.slot(state, index).slot.segment;
        let (base, epoch) = (segment.durable().base(), segment.durable().history().epoch());
        let is_held = hold.is_none_or(|hold| base <= hold);
        let mut writers = world.started(state).filter(|(_, node)| node.machine.epoch() == epoch);
        let is_registered = writers.all(|(_, node)| {
            let floor = node.machine.floor();
            floor.is_none_or(|floor| segment.floor() <= floor)
                && node.machine.readers().all(|(_, point)| base <= point.lsn())
        });
        is_held && is_registered && reader_keeps(world, state, base, epoch)
    })
}

/// Returns the epoch and target of every backtrack in any segment's history.
fn gone_back<R: Rules>(world: &World<R>, state: &State) -> Vec<(VolumeEpoch, Lsn)> {
    if world.configuration.backtracks == 0 {
        return Vec::new();
    }
    let slots = (0..world.slots_count()).map(|index| world.slot(state, index));
    let histories = slots.map(|node| node.slot.segment.durable().history());
    let ranges = histories.flat_map(|history| history.ranges().iter());
    let backtracks = ranges.filter(|range| range.is_backtrack());
    backtracks.map(|range| (range.epoch(), range.after())).collect()
}

/// Returns whether `base` still allows the reader's lowest read point, provided that the reader
/// follows `epoch` and has not been expelled.
fn reader_keeps<R: Rules>(world: &World<R>, state: &State, base: Lsn, epoch: VolumeEpoch) -> bool {
    let Some(reader) = world.reader(state) else { return true };
    let is_live = state.budget.expels == world.configuration.expels;
    !is_live || reader.epoch() != Some(epoch) || reader.floor().is_none_or(|p| base <= p.lsn())
}
