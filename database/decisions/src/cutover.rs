//! Ends an import so that the copy has all of the source's rows, and the source accepts no write.
//!
//! A logical import closes the source's databases. A physical one makes the source's next start
//! read-only, and waits for its shutdown. After a failed step or a failover, the writer begins
//! again from the recorded [`Fence`].

use serde::{Deserialize, Serialize};

use super::{DatabaseBug, Seeded};

/// What an import has recorded about its measure against further writes on the source.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, Hash, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Fence {
    /// The source is as it was.
    #[default]
    Open,
    /// The source may be closed.
    Unknown,
    /// The source of a physical import was closed at this WAL position.
    Set(u64),
}

/// One step. Those on the source use the session of [`Self::Connect`].
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum CutoverStep {
    /// Opens a session on the source.
    Connect,
    /// Ends the sessions of earlier writers there.
    EndEarlierSessions,
    /// Repeats the checks, and notes the schemas and the replication connections.
    CheckSource,
    /// Fails if a table has other rows in the copy, at a snapshot that both servers share.
    CompareRows,
    /// Waits until the copy is close behind.
    CatchUp,
    /// Durably records [`Fence::Unknown`]. This fails on a fenced writer.
    RecordClosed,
    /// Makes the source refuse new clients, or writes after its next start.
    Close,
    /// Durably records [`Fence::Set`].
    RecordFenced,
    /// Ends the sessions of its clients.
    Disconnect,
    /// Waits until the copy has all of the source's commits.
    AwaitCommits,
    /// Fails if replication has been interrupted since the checks. It may have skipped changes.
    CheckStream,
    /// Fails if a schema has changed, or a table whose changes replication does not prove.
    CompareRest,
    /// Gives the copy's sequences the positions of the source's.
    CopySequences,
    /// Durably records that the copy is the database.
    Decide,
    /// Undoes [`Self::Close`].
    Reopen,
    /// Durably records [`Fence::Open`].
    RecordOpen,
}

/// The remaining steps of one attempt.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct Cutover {
    steps: &'static [CutoverStep],
    bug: Seeded,
}

/// What a writer sees of the source of a physical import.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum PhysicalSource {
    /// It accepts connections.
    Running,
    /// It does not, and may have WAL that the copy lacks.
    Silent,
    /// It has not run since its shutdown checkpoint at this position, which the copy has replayed.
    ShutDown(u64),
}

/// What the writer of a physical import does next.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum PhysicalAction {
    /// It keeps observing the source.
    Wait,
    /// It performs these steps.
    Perform(Cutover),
    /// It records that the copy is the database.
    Decide,
    /// It refuses the cut-over, because the source would accept writes after its next start.
    Refuse,
}

/// A condition that a seeded bug of [`PhysicalAction::next`] ignores.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum FenceCheck {
    /// The fence is set.
    IsSet,
    /// The shutdown came after it.
    PrecedesShutdown,
}

impl Cutover {
    /// Returns the steps of an undecided logical import. Unless its `fence` is open, they only
    /// undo that.
    #[must_use]
    pub const fn logical(bug: Seeded, fence: Fence) -> Self {
        use CutoverStep::*;
        if !matches!(fence, Fence::Open) {
            return Self::reopening(bug);
        }
        let steps = &[
            Connect,
            EndEarlierSessions,
            CheckSource,
            CompareRows,
            CatchUp,
            RecordClosed,
            Close,
            Disconnect,
            AwaitCommits,
            CheckStream,
            CompareRest,
            CopySequences,
            Decide,
        ];
        Self { steps, bug }
    }

    const fn fencing(bug: Seeded) -> Self {
        use CutoverStep::*;
        Self { steps: &[Connect, EndEarlierSessions, RecordClosed, Close, RecordFenced], bug }
    }

    const fn reopening(bug: Seeded) -> Self {
        use CutoverStep::*;
        Self { steps: &[Connect, EndEarlierSessions, RecordClosed, Reopen, RecordOpen], bug }
    }
}

impl Iterator for Cutover {
    type Item = CutoverStep;

    fn next(&mut self) -> Option<CutoverStep> {
        let step = *self.steps.split_off_first()?;
        if self.bug == Some(DatabaseBug::CutoverSkips(step)) { self.next() } else { Some(step) }
    }
}

impl PhysicalAction {
    /// Decides for an undecided import. `is_wanted` says whether a client waits for the cut-over.
    #[must_use]
    pub fn next(bug: Seeded, fence: Fence, source: PhysicalSource, is_wanted: bool) -> Self {
        let ignores = |check| bug == Some(DatabaseBug::CutoverIgnores(check));
        match (source, fence) {
            (PhysicalSource::Running, Fence::Open) if is_wanted => {
                Self::Perform(Cutover::fencing(bug))
            }
            (PhysicalSource::Running, Fence::Set(_)) if is_wanted => Self::Wait,
            (PhysicalSource::Running, Fence::Unknown | Fence::Set(_)) => {
                Self::Perform(Cutover::reopening(bug))
            }
            (PhysicalSource::ShutDown(checkpoint), _) if is_wanted => {
                let is_fenced = match fence {
                    Fence::Set(position) => {
                        position <= checkpoint || ignores(FenceCheck::PrecedesShutdown)
                    }
                    Fence::Open | Fence::Unknown => ignores(FenceCheck::IsSet),
                };
                if is_fenced { Self::Decide } else { Self::Refuse }
            }
            (PhysicalSource::Running, Fence::Open)
            | (PhysicalSource::Silent | PhysicalSource::ShutDown(_), _) => Self::Wait,
        }
    }
}
