//! The seeded bugs. Each has the numbers of the pitfalls that it models, and is marked `validated`
//! if its consequences show although segments validate their peers' messages.

macro_rules! bugs {
    ($($(#[doc = $doc:literal])+ $name:ident [$($edge:literal),*] $($validated:ident)?,)*) => {
        /// A seeded bug: one protocol rule that is deliberately disabled or implemented
        /// incorrectly, or a violation of one of the protocol's assumptions.
        #[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
        pub enum Bug {
            $($(#[doc = $doc])+ $name,)*
        }

        impl Bug {
            /// Every seeded bug, in alphabetical order.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// Returns the bug's name, as used on the command line.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$name => stringify!($name),)*
                }
            }

            /// Returns a one-sentence description of the bug.
            #[must_use]
            pub const fn summary(self) -> &'static str {
                match self {
                    $(Self::$name => concat!($($doc),+),)*
                }
            }

            /// Returns the numbers of the protocol pitfalls that this bug models.
            #[must_use]
            pub const fn edges(self) -> &'static [u8] {
                match self {
                    $(Self::$name => &[$($edge),*],)*
                }
            }

            /// Returns whether segments keep validating their peers' messages under this bug.
            pub(super) const fn is_validated(self) -> bool {
                match self {
                    $(Self::$name => !concat!($(stringify!($validated))?).is_empty(),)*
                }
            }

            /// Returns the bug with this name, ignoring case.
            #[must_use]
            pub fn named(name: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|bug| bug.name().eq_ignore_ascii_case(name))
            }
        }
    };
}

bugs! {
    /// A segment acknowledges an append when it is received, before it is durable.
    AckBeforeDurable [26],
    /// A segment acknowledges its highest LSN even if there are gaps below it.
    AckCountsHoles [9],
    /// A writer counts a removed segment's acknowledgement as a member's.
    AckFromEvicted [25, 29],
    /// A promise becomes durable ahead of earlier appends, which are still acknowledged to the
    /// older epoch.
    AckOldEpochAfterSeal [64],
    /// A recovery keeps the membership that it finds under its original proposer's epoch.
    AdoptWithoutRepropose [67],
    /// A writer ignores the allocation limit.
    AllocateBeyondLimit [18],
    /// A region lists its changes from an anchor after the common state, not from one before it.
    AnchorPastCommonPoint [60],
    /// A recovery counts seal responses without applying the chosen history to them.
    AnswersNotFiltered [4, 20],
    /// A segment accepts appends from an epoch whose history it does not have.
    AppendWithoutHistory [24],
    /// A recovery ignores a segment's set-aside records even if the backtrack is void.
    AsideNotReported [57],
    /// The first record of an epoch links back to an annulled record.
    BacklinkToAnnulled [20],
    /// A backtrack may target any LSN, not only the end of a mini-transaction.
    BacktrackAnywhere [58],
    /// A segment installs a history that backtracks below its base.
    BacktrackBelowBase [77],
    /// A backtrack is applied although another writer has opened since its target was located.
    BacktrackUnderOtherHistory [57],
    /// A primary region is backtracked to before its promotion.
    BacktrackUndoesPromotion [60],
    /// A segment sends its base to a peer with another history, which may lose records meanwhile.
    BaseAcrossHistories [] validated,
    /// A segment that copies a peer's base does not raise its SCL.
    BaseWithoutScl [39],
    /// A recovery lets a joining member vote if it appears to have caught up.
    CandidateJudgesHydration [69],
    /// A scan for changed pages continues past a gap in a segment's log.
    ChangesAcrossGap [9],
    /// A scan for changed pages ends where a segment's log ends.
    ChangesEndAtScl [],
    /// A scan for changed pages ends below the base that stands for collected versions.
    ChangesEndBelowBase [39],
    /// A segment that restarts from a checkpoint forgets that its log was damaged.
    CheckpointForgetsDamage [75] validated,
    /// A segment discards versions up to its SCL, ignoring the VDL and the GC horizon.
    CollectAboveVdl [23],
    /// A writer's GC horizon passes its holds.
    CollectAheadOfHold [47],
    /// A writer's GC horizon passes the target of a pending backtrack.
    CollectWhereToGo [77],
    /// Two regions count a state as common although a backtrack has undone it.
    CommonPointIgnoresBacktrack [60],
    /// A recovery opens when a read quorum of each group, not a write quorum, is complete.
    CompleteOnReadQuorum [8],
    /// A recovery counts the SCLs in seal responses toward completion.
    CompletionCountsSeals [71],
    /// Confirmations of an earlier request count for the current one.
    ConfirmAnyTicket [52],
    /// A segment confirms a strict read although it has promised a higher epoch.
    ConfirmWhenFenced [52],
    /// A secondary region counts as consistent while it still lacks pages.
    CopyEndsEarly [59],
    /// A page is copied as it was before a write whose image has been shed.
    CopyIsStale [59],
    /// A page is copied as it was before a write that has already been sent.
    CopyOverwritesWrite [59],
    /// A secondary region collects its last consistent state during a copy.
    CopyWithoutHold [47],
    /// The fence compares epoch counters without the writer's instance.
    CounterOnlyEpochs [3],
    /// A record loses its CPL flag when it travels by gossip.
    CplLostInGossip [16],
    /// A history is cut at an epoch that may never have opened.
    CutAtUnopenedEpoch [] validated,
    /// A cut drops the range of a backtrack.
    CutDropsBacktrack [] validated,
    /// A promoted region steps down for the primary that it has replaced.
    DemotedByOldPrimary [60],
    /// An operator replaces a disk with an older copy of itself.
    DiskRolledBack [] validated,
    /// A writer counts acknowledgements instead of distinct segments.
    DuplicateAckCounted [29],
    /// A segment counts a write as durable while an earlier one is still in progress.
    DurableOutOfOrder [26],
    /// A recovery enters an era with a write quorum of the newest membership, but not of the
    /// previous one.
    EraEnteredOnNewOnly [] validated,
    /// Only the last group decides whether a recovery needs a new era.
    EraOfLastGroup [] validated,
    /// A recovery trusts a membership from an era's first counter, which a rebuild may share.
    EraStartTrusted [] validated,
    /// An expelled reader is registered again at its old read point, below the GC horizon.
    ExpelWithoutRefusal [45],
    /// A writer that filled the history is fenced by a recovery that cannot be installed.
    FencedWhenFull [74],
    /// A writer's GC horizon stops at the first of its holds, not at the lowest.
    FirstHoldOnly [47] validated,
    /// A writer's GC horizon passes its readers' read points.
    FloorAheadOfReader [44],
    /// A segment accepts the GC horizon of a fenced writer.
    FloorOfOldWriter [46],
    /// A damaged segment restarts without the promise that it may have made.
    FloorPromiseForgotten [26, 75],
    /// A secondary region follows a writer that is older than one it has followed.
    FollowsFencedSource [61],
    /// An operator forces a rebuild while the old writer still reaches the disks declared lost.
    ForcedBesideWriter [] validated,
    /// A forced rebuild treats the replacements of lost disks as lost too.
    ForcedByPlace [27],
    /// An operator forces a rebuild on both sides of a partition.
    ForcedOnBothSides [] validated,
    /// A forced rebuild lets a single survivor seal before all survivors have caught up.
    ForcedTooEarly [65],
    /// A backtrack is undone although the volume has been written since.
    ForwardAfterWrite [57],
    /// A recovery backtracks to a record that stays annulled, because of a write after the record
    /// was located.
    ForwardToFinalBranch [57],
    /// Gossip adopts a history that is older than the segment's own.
    GossipAnyHistory [24, 71],
    /// Gossip accepts a membership that was not proposed under the epoch of its history.
    GossipAnyMembership [] validated,
    /// Gossip adopts a history below the segment's promise.
    GossipBelowPromise [71],
    /// A segment never sends its last record by gossip.
    GossipKeepsLast [],
    /// Gossip inserts records that the history annuls.
    GossipWithoutHistory [24],
    /// A new group receives records before a write quorum of the first group knows of it.
    GrowthBeforeFirstGroup [55],
    /// A new group receives records before a write quorum of its segments has the history.
    GrowthBeforeOwnQuorum [55],
    /// A recovery takes the number of groups from the membership with the highest number.
    GrowthByNumber [55, 66],
    /// A segment of a new group accepts appends from any writer until it has a history.
    GrowthFreshUnfenced [55, 56],
    /// A recovery seals only the groups that its process knew of at startup.
    GrowthNotFound [55],
    /// A recovery seals a newly found group, but proposes the old number of groups.
    GrowthNotReproposed [55, 67],
    /// A primary region hands over before it has durably stopped accepting writes.
    HandoverBeforeDurable [60],
    /// A recovery ignores the histories that it finds and installs only its own range.
    HistoryNotCarried [4],
    /// A writer never retransmits its history to a segment that missed it.
    HistoryNotResent [],
    /// A disk that lost its data rejoins under its old incarnation.
    IdentityReused [27],
    /// A recovery opens when one group is sealed and installed, not all.
    IdleGroupIgnored [54, 56],
    /// A damaged segment never counts as repaired.
    ImpairedForEver [],
    /// A damaged segment votes before it is repaired.
    ImpairedVotes [27, 75],
    /// A segment acknowledges an install before it is durable.
    InstallAckedEarly [22],
    /// A recovery opens when all members of each group are complete, not a write quorum.
    InstallOnAll [],
    /// A recovery installs on a write quorum of the adopted membership, but not of the previous
    /// one.
    InstallOnNewOnly [34, 65],
    /// A membership change that a recovery finds in progress can be neither finished nor reverted.
    JointForEver [],
    /// A VDL that a backtrack revoked is still trusted.
    KnownVdlNotLowered [72],
    /// A recovery keeps only the last range of the history that it finds.
    LastRangeOnly [6],
    /// A recovery takes the allocation limit from its own configuration.
    LimitsFromWriter [19],
    /// A recovery takes the lowest SCL among a group's responses as the group's end.
    LowestSclChosen [10],
    /// A writer starts allocating right after the recovery point.
    LsnReuse [17],
    /// Memberships are ordered by their number first.
    MembershipByNumber [66],
    /// A fenced writer's memberships are still accepted.
    MembershipNotFenced [70],
    /// A recovery applies every truncation range that any response reports.
    MergeHistories [5],
    /// The consistency point nearest to a backtrack's target is that of the last response.
    NearestOfLastAnswer [58] validated,
    /// A writer takes the next step of a membership change before the last one is settled.
    NextBeforeSettled [38],
    /// After a recovery, a writer may not allocate any LSN.
    NoAllowance [63],
    /// Segments do not compare epochs at all.
    NoFence [1],
    /// A writer keeps counting under the old quorums after a joint membership takes effect.
    OldFormulaAfterSwitch [36],
    /// A recovery opens as soon as its history is installed, before the records are copied.
    OpenBeforeComplete [7],
    /// A recovery does not ask segments that missed a backtrack for their state at its target.
    PointNotAsked [72],
    /// A segment answers a seal before its promise is durable.
    PromiseNotDurable [26],
    /// A region is promoted before its first copy is complete.
    PromotedWhileSeeding [59],
    /// A region is promoted with the pages of an unfinished copy.
    PromotedWithoutRollback [59],
    /// Reads are answered at the group's PGCL instead of the volume's VDL.
    ReadAtPgcl [15],
    /// A segment serves a read although it lacks records that the read needs.
    ReadIncomplete [42],
    /// A segment serves a read only if its SCL reaches the read point, which fails in an idle
    /// group.
    ReadNeedsPoint [42],
    /// In a joint membership, a read quorum of the new members is enough to seal.
    ReadQuorumOfJointWithNew [30],
    /// A recovery's read quorum is one too small.
    ReadQuorumTooSmall [2],
    /// A segment answers a seal without promising anything.
    ReadThenFence [1, 2],
    /// A segment serves a read below its base, where it has discarded versions.
    ReadUnderFloorAnswered [44, 45],
    /// A segment serves reads without checking the epoch.
    ReadWithoutEpoch [52],
    /// A reader applies redo on arrival, even above the VDL.
    ReaderAppliesAboveVdl [49],
    /// A reader applies a mini-transaction without its last record.
    ReaderAppliesHalfMtr [15],
    /// A reader treats a duplicate message as new and applies its records again.
    ReaderAppliesTwice [51],
    /// A reader caches a page that it requested before it applied a later record of that page.
    ReaderCachesStalePage [50],
    /// A reader ignores a gap in its stream.
    ReaderIgnoresGap [50],
    /// A reader ignores added groups and accepts whatever their segments return.
    ReaderIgnoresGrowth [42, 55],
    /// A reader serves a read whose minimum LSN it has not reached.
    ReaderIgnoresMinimum [52],
    /// A reader that switches to a newer writer keeps redo above that writer's recovery point.
    ReaderKeepsAboveNewVdl [49],
    /// A reader requests pages without stating the SCL that the segment needs.
    ReaderNeedsNothing [42],
    /// A recovery completes an interrupted forced rebuild without starting a new era.
    RebuildResumedInEra [] validated,
    /// The recovery point is the VCL, even if that is not a consistency point.
    RecoverAtVcl [14],
    /// A segment counts a part of a peer's base although it has refused that part.
    RefusedBaseCounted [39],
    /// A reader reads under an epoch whose writer has not yet registered it.
    RegistrationNotAwaited [44],
    /// A region keeps the pages that only it has changed since the common state.
    RejoinKeepsOwnWrites [60],
    /// A damaged segment counts as repaired before it has the records that it may have
    /// acknowledged.
    RepairedTooEarly [39, 75],
    /// A damaged segment counts as repaired under a history older than the one that it had.
    RepairedUnderOldHistory [62, 75],
    /// A damaged segment counts as repaired under a membership older than the one that it had.
    RepairedUnderOldMembership [75],
    /// A damaged segment votes again without the records that a backtrack had set aside.
    RepairedWithoutBranch [] validated,
    /// A secondary region reports a write before it is durable there.
    ReportsBeforeDurable [61],
    /// A reshape finishes once the joining members have caught up, even if the others have not.
    ReshapedTooEarly [41],
    /// A resumed copy skips the copied pages even if they have changed since.
    ResumeIgnoresLaterWrites [59],
    /// Disks that were declared lost can seal a group if they return.
    RetiredDisksVote [] validated,
    /// A finished membership change is reverted as if it were still in progress.
    RevertFromSingle [32],
    /// A copy is resumed after an interrupted promotion has undone part of it.
    RollbackKeepsProgress [59],
    /// A segment adopts a peer's base after receiving only the first part of it.
    SclBeforeBase [39],
    /// A truncation drops records without lowering the SCL.
    SclNotLowered [21],
    /// A disk's acknowledgements count for the disk that replaces it.
    SclOfFormerDisk [76],
    /// A recovery seals a read quorum of the members that it first asked, ignoring newer
    /// memberships.
    SealNotExtended [35],
    /// A writer never retransmits its seal to a segment that missed it.
    SealNotResent [],
    /// A recovery waits until a write quorum of each group is sealed, not a read quorum.
    SealOnWriteQuorum [],
    /// A segment accepts a seal although its history has no room for another recovery.
    SealWhenFull [74],
    /// A step of a membership change carries its settled mark from the start.
    SettledTooEarly [70],
    /// The writes that are shed for a slow secondary region are never copied.
    ShedPagesForgotten [59],
    /// A writer counts acknowledgements that were given to another epoch.
    StaleAckCounted [28],
    /// A segment from before a cut keeps its records when it adopts the shortened history.
    StaleRecordsKept [] validated,
    /// A recovery counts the records of a segment from before the cut.
    StaleVoterCounted [] validated,
    /// A secondary region takes over in a switchover before it has all writes.
    TakeoverBeforeDrained [60],
    /// A new member's catch-up target is the group's last record below the VDL, not its PGCL.
    TargetAtVdl [31, 68] validated,
    /// A recovery that finds a joint membership sets no catch-up target for the joining members.
    TargetLostInRecovery [31, 68],
    /// A new member's catch-up target is computed under the joint quorums.
    TargetRecomputed [31, 68],
    /// A torn write is accepted when a segment restarts.
    TornTailAccepted [22],
    /// A backtrack is undone although less than a write quorum has the set-aside records.
    UndoFromOneCopy [] validated,
    /// The VDL that an undo restored is trusted although the next recovery keeps the backtrack.
    UndoneVdlTrusted [] validated,
    /// A backtrack's truncation range extends by the allocation limit from its target instead of
    /// from the end of the log.
    UsedFromTarget [72],
    /// A recovery's VCL is the highest end of any group, ignoring gaps in the volume's chain.
    VclIsHighestEnd [12, 13],
    /// The writer's VCL is the minimum of the groups' PGCLs.
    VclIsMinPgcl [11],
    /// A writer reports a lagging segment's SCL as the VDL.
    VdlFollowsLastAck [] validated,
    /// The writer reports the VCL as the VDL.
    VdlIgnoresCpls [14],
    /// A write queued behind a newer history carries the VDL from before that history.
    VdlOfOldHistory [72],
    /// A recovery follows backlinks from the recovery point of the history that it found.
    WalkFromRecoveryPoint [73],
    /// The write quorum is one too small.
    WriteQuorumTooSmall [2],
}

impl Bug {
    /// Returns whether this is an operator's mistake, which only a model can make.
    #[must_use]
    pub const fn is_operator_mistake(self) -> bool {
        matches!(self, Self::DiskRolledBack | Self::ForcedBesideWriter | Self::ForcedOnBothSides)
    }
}
