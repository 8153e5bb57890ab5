//! Completeness: a segment's SCL is the end of the chain of `prev_group` backlinks that starts at
//! zero or at its base. It never skips a missing record (protocol: SCL; pitfalls 21 and 39).
//!
//! TLA+: `CompletenessInv`. Evaluated on every distinct segment, which must also be restored
//! unchanged from its checkpoint.

use quorate_core::image::SegmentImage;
use quorate_core::lsn::Lsn;

pub(crate) fn holds(image: &SegmentImage) -> bool {
    // At or below the base only the newest versions remain. The last of them is the group's last
    // record there, and the chain continues from it.
    let is_under = |record: &&quorate_core::record::Record| record.lsn <= image.base();
    let anchor = image.records().iter().rev().find(is_under);
    let mut end = anchor.map_or(Lsn::ZERO, |record| record.lsn);
    for record in image.records().iter().filter(|record| record.lsn > image.base()) {
        if record.prev_group != end {
            break;
        }
        end = record.lsn;
    }
    image.scl().lsn() == end
}
