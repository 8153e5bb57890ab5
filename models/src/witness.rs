//! Reachability witnesses, which guard against a model that passes vacuously.
//!
//! Each witness is a bit that the model sets when a situation occurs. A run passes only if every
//! required situation has occurred.

use std::sync::atomic::{AtomicU64, Ordering};

use quorate_core::refusal::Refusal;

use crate::step::{Action, ReaderStep};

mod membership;
pub(crate) mod required;

macro_rules! witnesses {
    ($($(#[doc = $doc:literal])+ $name:ident,)*) => {
        /// A situation that an exploration must reach.
        #[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
        #[repr(u8)]
        pub enum Witness {
            $($(#[doc = $doc])+ $name,)*
        }

        impl Witness {
            /// All witnesses.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// Returns the witness's name.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$name => stringify!($name),)*
                }
            }
        }
    };
}

witnesses! {
    /// A segment acknowledged.
    Acked,
    /// An acknowledgement reached a writer of another epoch.
    AckOfOtherEpoch,
    /// A segment refused: a record is annulled.
    RefusedAnnulled,
    /// A segment refused: it lacks the history.
    RefusedBehind,
    /// A segment refused: a record is too far beyond the VDL.
    RefusedBeyondLimit,
    /// A segment refused a read below its base.
    RefusedCollected,
    /// A segment refused: another record has this LSN.
    RefusedConflict,
    /// A segment refused: the epoch is too far above the highest that it has seen.
    RefusedEpochAhead,
    /// A segment refused: a higher epoch is promised.
    RefusedFenced,
    /// A segment refused: its log is full.
    RefusedFull,
    /// A segment refused: its history is full.
    RefusedHistoryFull,
    /// A segment refused to vote: its log was damaged.
    RefusedImpaired,
    /// A segment refused a read that needs more than it holds.
    RefusedIncomplete,
    /// A segment refused: the message is malformed.
    RefusedMalformed,
    /// A segment refused: the message is too large.
    RefusedOversized,
    /// A segment refused: too many writes in flight.
    RefusedOverloaded,
    /// A segment refused: the message is for another group.
    RefusedWrongGroup,
    /// A writer refused to allocate beyond the limit.
    Throttled,
    /// A writer opened.
    Opened,
    /// A writer opened after a higher epoch had started.
    OpenedOvertaken,
    /// A writer learned that it is fenced.
    Overtaken,
    /// The VDL advanced.
    Durable,
    /// The VDL advanced in a writer that is fenced but does not know it yet.
    DurableOvertaken,
    /// A recovery found a history with more than one range.
    HistoryGrew,
    /// A recovery adopted a record that was never acknowledged.
    Adopted,
    /// A recovery annulled a record.
    Annulled,
    /// A segment dropped an annulled record.
    Dropped,
    /// Gossip brought a record.
    GossipRecord,
    /// Gossip brought a history.
    GossipHistory,
    /// A gossip response was refused because of its epoch.
    GossipRefused,
    /// A segment's SCL moved over a hole that was filled.
    HoleFilled,
    /// A crash lost a write.
    CrashLost,
    /// A crash tore a write.
    CrashTore,
    /// A write that was not yet reported durable survived a crash.
    CrashKept,
    /// An append became durable after a seal and was not acknowledged.
    DurableAfterSeal,
    /// A strict read arrived while another one was in progress.
    AskedTwice,
    /// A read was answered.
    ReadServed,
    /// A strict read was confirmed.
    Confirmed,
    /// A strict read was refused by a segment that had promised a higher epoch.
    ConfirmRefused,
    /// A backtrack opened at the end of the log because another recovery came first.
    Superseded,
    /// A volume backtracked to an earlier point.
    WentBack,
    /// A volume moved forward on a set-aside branch.
    WentForward,
    /// A damaged segment regained everything that it may have acknowledged.
    Repaired,
    /// A mini-transaction spans groups.
    SpansGroups,
    /// A write was reported durable before an earlier one.
    OutOfOrder,
    /// A joint membership was settled.
    SettledJoint,
    /// A single-term membership was settled after a change was finished or reverted.
    SettledSingle,
    /// A writer refused a step of a membership change.
    StepRefused,
    /// A recovery adopted an unsettled membership.
    AdoptedUnsettled,
    /// A recovery found a membership that includes segments it had not asked at first.
    SealExtended,
    /// An action of this kind changed the state.
    StepLose,
    /// An action of this kind changed the state.
    StepStep,
    /// A group was added to the volume.
    Grown,
    /// A recovery found a group whose growth was not known to be durable.
    GrowthAdopted,
    /// A recovery found an added group.
    GrowthFound,
    /// A writer opened without a group that an older one had begun to add.
    GrowthLeft,
    /// A record was written in an added group.
    GrowthWritten,
    /// A segment discarded a superseded version.
    Discarded,
    /// A segment adopted a peer's base.
    BaseTaken,
    /// A segment received only part of a peer's base.
    BaseInParts,
    /// A reader or a hold kept the GC horizon below the VDL.
    FloorHeld,
    /// A reader began to follow a writer.
    ReaderAttached,
    /// A reader switched to a newer writer.
    ReaderChanged,
    /// A reader dropped redo above the point at which a newer writer opened.
    ReaderDropped,
    /// A reader applied redo to a page that it had cached.
    ReaderApplied,
    /// A reader noticed a gap in its stream.
    ReaderLost,
    /// A reader learned of an added group.
    ReaderGrew,
    /// A reader received a duplicate stream message.
    ReaderRepeated,
    /// A reader learned from a segment that its writer is fenced.
    ReaderOvertaken,
    /// A page arrived after the reader had applied later redo for it.
    ReaderTooLate,
    /// A reader answered a read.
    ReaderServed,
    /// A reader refused a read that asked for a later point.
    ReaderNotYet,
    /// A segment refused a reader's read because the version had been collected.
    ReaderRefused,
    /// A gossip response carried several records.
    BatchGossiped,
    /// A segment stored several records in one write.
    BatchStored,
    /// The later of two concurrent changes was finished first.
    NewerChangeFinished,
    /// A writer opened on the survivors of a forced rebuild.
    Rebuilt,
    /// Such a writer acknowledged a new commit.
    RebuiltAndWritten,
    /// Then the retired disks, with their data, all promised a higher epoch.
    RetiredDisksSealed,
    /// A replacement was finished and settled.
    Replaced,
    /// That happened under a later writer, after the first had acknowledged every write.
    ReplacedAfterCrash,
    /// A node released a record to its page store.
    Released,
    /// A record of a base transfer bypassed the log.
    Staged,
    /// A segment adopted a base, of which the page store has a part.
    StagedBaseTaken,
    /// A stale segment with records adopted a shortened history.
    StaleSegmentReturned,
    /// An action of this kind changed the state.
    StepAnswer,
    /// An action of this kind changed the state.
    StepAsk,
    /// An action of this kind changed the state.
    StepAttach,
    /// An action of this kind changed the state.
    StepCheckpoint,
    /// An action of this kind changed the state.
    StepCollect,
    /// An action of this kind changed the state.
    StepCrash,
    /// An action of this kind changed the state.
    StepDamage,
    /// An action of this kind changed the state.
    StepDeliver,
    /// An action of this kind changed the state.
    StepExpel,
    /// An action of this kind changed the state.
    StepFetch,
    /// An action of this kind changed the state.
    StepFetched,
    /// An action of this kind changed the state.
    StepFollow,
    /// An action of this kind changed the state.
    StepGossip,
    /// A recovery started with a backtrack target.
    StepBacktrack,
    /// An action of this kind changed the state.
    StepPublish,
    /// An action of this kind changed the state.
    StepPull,
    /// An action of this kind changed the state.
    StepRecover,
    /// An action of this kind changed the state.
    StepRelease,
    /// An action of this kind changed the state.
    StepResend,
    /// An action of this kind changed the state.
    StepSync,
    /// An action of this kind changed the state.
    StepTell,
    /// An action of this kind changed the state.
    StepWrite,
}

impl Witness {
    /// Returns the witness for a state change by this kind of action.
    #[must_use]
    pub const fn of_action(action: &Action) -> Self {
        match action {
            Action::Answer { .. } => Self::StepAnswer,
            Action::Ask { .. } => Self::StepAsk,
            Action::Checkpoint { .. } => Self::StepCheckpoint,
            Action::Collect { .. } => Self::StepCollect,
            Action::Crash { .. } => Self::StepCrash,
            Action::Damage { .. } => Self::StepDamage,
            Action::Deliver { .. } => Self::StepDeliver,
            Action::Gossip { .. } => Self::StepGossip,
            Action::Lose { .. } => Self::StepLose,
            Action::Backtrack { .. } => Self::StepBacktrack,
            Action::Publish { .. } => Self::StepPublish,
            Action::Pull { .. } => Self::StepPull,
            Action::Reader(ReaderStep::Attach { .. }) => Self::StepAttach,
            Action::Reader(ReaderStep::Expel { .. }) => Self::StepExpel,
            Action::Reader(ReaderStep::Fetch { .. }) => Self::StepFetch,
            Action::Reader(ReaderStep::Fetched) => Self::StepFetched,
            Action::Reader(ReaderStep::Follow { .. }) => Self::StepFollow,
            Action::Reader(ReaderStep::Release) => Self::StepRelease,
            Action::Reader(ReaderStep::Tell { .. }) => Self::StepTell,
            Action::Recover => Self::StepRecover,
            Action::Resend { .. } => Self::StepResend,
            Action::Step { .. } => Self::StepStep,
            Action::Sync { .. } => Self::StepSync,
            Action::Write { .. } => Self::StepWrite,
        }
    }

    /// Returns the witness for this refusal.
    #[must_use]
    pub const fn of_refusal(refusal: &Refusal) -> Self {
        match refusal {
            Refusal::Annulled { .. } => Self::RefusedAnnulled,
            Refusal::Behind { .. } => Self::RefusedBehind,
            Refusal::BeyondLimit { .. } => Self::RefusedBeyondLimit,
            Refusal::Collected { .. } => Self::RefusedCollected,
            Refusal::Conflict { .. } => Self::RefusedConflict,
            Refusal::EpochAhead { .. } => Self::RefusedEpochAhead,
            Refusal::Fenced { .. } => Self::RefusedFenced,
            Refusal::Full => Self::RefusedFull,
            Refusal::HistoryFull => Self::RefusedHistoryFull,
            Refusal::Impaired => Self::RefusedImpaired,
            Refusal::Incomplete { .. } => Self::RefusedIncomplete,
            Refusal::Malformed => Self::RefusedMalformed,
            Refusal::Oversized => Self::RefusedOversized,
            Refusal::Overloaded => Self::RefusedOverloaded,
            Refusal::WrongGroup => Self::RefusedWrongGroup,
        }
    }
}

const _: () = assert!(Witness::ALL.len() <= 192);

/// The situations that occurred.
#[derive(Debug, Default)]
pub struct Witnesses {
    words: [AtomicU64; 3],
}

impl Witnesses {
    pub(crate) fn clear(&self) {
        for word in &self.words {
            word.store(0, Ordering::Relaxed);
        }
    }

    pub(crate) fn saw(&self, witness: Witness) {
        // Most have been seen before: a load leaves the cache line shared.
        if !self.has(witness) {
            self.word(witness).fetch_or(1 << (witness as u8 % 64), Ordering::Relaxed);
        }
    }

    pub(crate) fn saw_if(&self, condition: bool, witness: Witness) {
        if condition {
            self.saw(witness);
        }
    }

    /// Returns whether the situation occurred.
    #[must_use]
    pub fn has(&self, witness: Witness) -> bool {
        self.word(witness).load(Ordering::Relaxed) & (1 << (witness as u8 % 64)) != 0
    }

    const fn word(&self, witness: Witness) -> &AtomicU64 {
        let [low, middle, high] = &self.words;
        match witness as u8 / 64 {
            0 => low,
            1 => middle,
            _ => high,
        }
    }

    /// Returns the situations that occurred.
    pub fn seen(&self) -> impl Iterator<Item = Witness> {
        Witness::ALL.iter().copied().filter(|witness| self.has(*witness))
    }
}
