//! P4, reads, for backups: a complete scan for changes names every page that has changed.
//!
//! TLA+: none, because the specification has no reads. Evaluated on every state. Every open writer
//! scans every segment between every two durable consistency points of its log, using the machines'
//! own messages.

use quorate_core::changes::ChangeScan;
use quorate_core::effect::{SegmentEffect, SegmentInput};
use quorate_core::id::Position;
use quorate_core::lsn::Lsn;
use quorate_core::message::{Peer, Pull, Pulled, ToSegment};
use quorate_core::record::Record;
use quorate_core::rules::Rules;
use quorate_core::writer::Writer;

use crate::node::Node;

/// Returns whether every scan of `segment` is right, given the `log` of `writer`.
pub(crate) fn holds<R: Rules>(
    rules: R,
    writer: &Writer<R>,
    segment: &Node<R>,
    log: &[Record],
) -> bool {
    let (group, vdl) = (segment.durable().group(), writer.vdl().unwrap_or_default().lsn());
    let durable = log.iter().filter(|record| record.lsn <= vdl);
    let own = durable.clone().filter(|record| record.group == group);
    let points = durable.filter(|record| record.cpl).map(|record| record.lsn).chain([Lsn::ZERO]);
    let mut ranges = points.clone().flat_map(|after| points.clone().map(move |end| (after, end)));
    ranges.all(|(after, end)| {
        let mut changed = own.clone().filter(|record| after < record.lsn && record.lsn <= end);
        let Some(needed) = changed.clone().map(|record| record.lsn).max() else { return true };
        let scan = ChangeScan::new(rules, group, writer.epoch(), after, needed);
        run(scan, segment)
            .is_none_or(|found| changed.all(|record| found.iter().any(|it| it.page == record.page)))
    })
}

/// Returns the records that `scan` lists, or `None` if `segment` cannot complete it.
pub(crate) fn run<R: Rules>(mut scan: ChangeScan<R>, segment: &Node<R>) -> Option<Vec<Record>> {
    let (mut segment, mut found) = (segment.clone(), Vec::new());
    while let Some(pull) = scan.request() {
        let pulled = respond(&mut segment, pull)?;
        found.extend(scan.receive(&pulled).ok()?);
    }
    Some(found)
}

fn respond<R: Rules>(segment: &mut Node<R>, pull: Pull) -> Option<Pulled> {
    let (from, mut effects) = (Peer::Segment(Position::new(0)?), Vec::new());
    segment.step(SegmentInput::Receive { from, message: ToSegment::Pull(pull) }, &mut effects);
    let Some(SegmentEffect::SendSegment { message: ToSegment::Pulled(pulled), .. }) = effects.pop()
    else {
        return None;
    };
    Some(pulled)
}
