//! The cut-over of an import.

use crate::report::PlaneReport;

mod logical;
mod physical;

const COMPLETE: &str = "the copy that takes over lacks nothing";
const FENCED: &str = "the source accepts no write after the cut-over";
const RECORDED: &str = "a closed source is on record";

pub(crate) fn check(report: &mut PlaneReport) {
    logical::check(report);
    physical::check(report);
}
