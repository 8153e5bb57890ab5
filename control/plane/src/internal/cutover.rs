//! The steps that end a logical import, whose source cannot be stopped and is closed instead.
//!
//! After a failed step or a failover, the writer [begins](Cutover::begin) again from its record.

use super::{PlaneBug, Seeded};

/// One step. Those on the source use the session of [`Self::Connect`].
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum CutoverStep {
    /// Opens a session on the source.
    Connect,
    /// Ends the sessions of earlier writers there.
    EndEarlierSessions,
    /// Repeats the checks, and waits until the copy is close behind.
    CatchUp,
    /// Durably records that the source may be closed. This fails on a fenced writer.
    RecordClosed,
    /// Makes the source refuse new clients.
    Close,
    /// Ends the sessions of its clients.
    Disconnect,
    /// Waits until the copy has all of the source's commits.
    AwaitCommits,
    /// Fails if the source's schema has changed, or rows are found to differ.
    Compare,
    /// Gives the copy's sequences the positions of the source's.
    CopySequences,
    /// Durably records that the copy is the database.
    Decide,
    /// Makes the source admit clients again.
    Reopen,
    /// Durably records that the source is open.
    RecordOpen,
}

/// The remaining steps of one attempt.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct Cutover {
    steps: &'static [CutoverStep],
    bug: Seeded,
}

impl Cutover {
    /// Returns the steps of an undecided import. If its record says that the source
    /// `may_be_closed`, they only undo that.
    #[must_use]
    pub const fn begin(bug: Seeded, may_be_closed: bool) -> Self {
        use CutoverStep::*;
        let steps: &[_] = if may_be_closed {
            &[Connect, EndEarlierSessions, RecordClosed, Reopen, RecordOpen]
        } else {
            &[
                Connect,
                EndEarlierSessions,
                CatchUp,
                RecordClosed,
                Close,
                Disconnect,
                AwaitCommits,
                Compare,
                CopySequences,
                Decide,
            ]
        };
        Self { steps, bug }
    }
}

impl Iterator for Cutover {
    type Item = CutoverStep;

    fn next(&mut self) -> Option<CutoverStep> {
        let step = *self.steps.split_off_first()?;
        if self.bug == Some(PlaneBug::CutoverSkips(step)) { self.next() } else { Some(step) }
    }
}
