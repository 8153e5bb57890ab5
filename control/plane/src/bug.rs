//! The seeded bugs of the control plane.

use crate::{cleanup, cutover};

/// A rule that a model switches off, to show that it detects the consequence.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum PlaneBug {
    /// A segment that the standby cannot reach counts against the writer.
    UnreachableIsSilent,
    /// A writer that cannot commit keeps the volume while it may have a quorum.
    StallIgnored,
    /// A machine on which PostgreSQL has failed to start still counts as able.
    FailureForgotten,
    /// The primary is given up although no other machine can run it.
    YieldsToNone,
    /// Short symptoms add up.
    SymptomsAccumulate,
    /// A failed start is only retried on the same machine.
    FailedStartKept,
    /// A primary that does not start never goes to a machine that lacks something.
    NoLastResort,
    /// A running primary moves to a machine on which the last start has failed.
    ReturnsToFailedStart,
    /// Metadata without an ID belongs to any founding.
    UnnamedMatchesAny,
    /// Metadata without an ID belongs to no founding that has one.
    OnlyIdsCompared,
    /// A machine runs its processes beside any number of machines of another founding.
    RunsAmongForeign,
    /// It takes a machine that does not respond for none of theirs.
    SilentMachinesAreOwn,
    /// Runs are compared by number, so a reverted disk catches up by restarting.
    RunsByNumber,
    /// A revert within a run is not noticed.
    TicksIgnored,
    /// A tick overwrites the history of a copy that was restored under the running supervisor.
    StoredHistoryIgnored,
    /// A secondary region follows a new primary without saving what that lacks.
    SecondaryNotSaved,
    /// A higher generation always replaces a primary region.
    HigherGenerationWins,
    /// A secondary region leaves its primary for any higher generation.
    SecondaryFollowsAnyFailover,
    /// A failover replaces only the primaries that respond to it.
    RivalsForgotten,
    /// A rebuilt or reverted primary region is followed.
    SourceNotChecked,
    /// A secondary region follows its primary although its own epoch is before that one's cut.
    ForgottenEpochTrusted,
    /// Regions do not compare their foundings.
    FoundingsNotCompared,
    /// A supervisor that reaches no other never takes over.
    NeverAlone,
    /// A supervisor that reaches no other takes over repeatedly.
    AloneRepeatedly,
    /// A clone records its new point before it has copied the pages that have changed.
    SlideRecordedFirst,
    /// A clone needs the very point to which it has slid.
    OnlyLastPointPinned,
    /// A clone reads at the target of any backtrack.
    PinsBeforeClone,
    /// Freed pages are emptied although the archive lacks older states of the window.
    EarlierGapIgnored,
    /// States count as archived before they are uploaded.
    ArchiveLagIgnored,
    /// The window is shortened past the point of a clone.
    WindowPassesPin,
    /// A cleanup scrubs a member before that has all its records.
    ScrubsIncompleteMember,
    /// A voter accepts an entry below its promise.
    PromiseIgnored,
    /// A proposer builds on the first entry that it hears of, not on the newest.
    FirstEntryKept,
    /// Any empty voter lets a proposer found the register.
    FoundedByAny,
    /// An unfinished change of voters is not chosen again.
    JointEntryDropped,
    /// Voters change without a joint entry.
    VotersChangeAtOnce,
    /// Half of the voters are always a quorum.
    HalfIsQuorum,
    /// A fenced writer without a standby role is restarted.
    FencedRestarted,
    /// A node without a log is killed while others are down.
    KillsBelowQuorum,
    /// A slot gets a new process before the old one has exited.
    SlotReusedEarly,
    /// A shutdown stops all processes at once.
    ShutdownUnordered,
    /// A restored disk is not noticed.
    LostDiskNeverRetried,
    /// A standby stops before the better one is ready.
    StandbyStopsEarly,
    /// Only the best machines ever run a writer.
    NeverOverdue,
    /// Automatic repair continues while it is paused.
    PauseIgnored,
    /// A repair starts without a write quorum.
    RepairsWithoutQuorum,
    /// A repair starts beside another.
    RepairsOverlap,
    /// Nodes that crash together are replaced.
    CommonCrashReplaced,
    /// A repair starts although its zone has no machine.
    ReplacesWithoutRoom,
    /// A node is replaced as soon as its machine returns from a long outage.
    ReturningReplaced,
    /// An unreachable node is never replaced.
    UnreachableKept,
    /// Short outages of a node add up.
    OutagesAccumulate,
    /// A node is retired after a step that may still be lost.
    RetiresBeforeSettled,
    /// A replacement waits for a disk that is lost.
    LostSuccessorKept,
    /// A replacement waits for a node that is up only between its crashes.
    CrashingSuccessorKept,
    /// Another member's replacement is taken for the requested one.
    AnyChangeCompletes,
    /// A healthy node is moved while another is down.
    MovesWhileDegraded,
    /// A node of a cluster that has grown stays on the first machine.
    MisplacedKept,
    /// A supervisor records the phases of an operation that another has taken over.
    DeposedContinues,
    /// A supervisor continues an operation that the journal has forgotten.
    ForgottenContinues,
    /// A supervisor that has stalled runs a request whose client has given up.
    ActsLate,
    /// An action relies on a request from before its client was asked for.
    ConfirmedEarlier,
    /// A request that has waited in a stalled process counts as a sign of life.
    ArrivalAttends,
    /// A client that returns after a long silence still attends.
    AbsenceForgotten,
    /// A process that has stalled acts on an old permit.
    PermitNeverExpires,
    /// The next supervisor reports a rollback while a permit is valid.
    JudgedUnderPermit,
    /// A region failover does not ask the primary.
    PrimaryPresumedLost,
    /// It takes a primary that has answered for lost at its first silence.
    AnswerForgotten,
    /// It replaces a primary that cannot write, although that has further commits.
    HaltedPrimaryIgnored,
    /// Two operations restart the primary at once.
    OperationsOverlap,
    /// A backtrack's outcome is decided before its supervisor is fenced.
    JudgedUnfenced,
    /// A backtrack from the archive counts as applied once it has annulled a write.
    AnnulledIsRewound,
    /// The same once it has recorded its last phase.
    RecordedIsRewound,
    /// A write to the backtrack history is acknowledged with one copy.
    OneCopySuffices,
    /// A keeper of the history responds before the metadata lists its members.
    MembersNotListed,
    /// A copy of the history that has missed a write stays a member.
    FailedCopyKept,
    /// A copy that has been left behind counts as current.
    UnlistedCopyTrusted,
    /// A single copy counts as current after a restart.
    RestartedCopyTrusted,
    /// A copy whose files have changed ranks below older ones.
    SuspectCopyDemoted,
    /// Such a copy is the only source of the others.
    SuspectCopyTrusted,
    /// Two copies that are reverted to below the recorded floor count as current.
    FloorIgnored,
    /// A copy that is replaced while its machine runs stays a member.
    ReplacedCopyTrusted,
    /// A generation starts from a copy with a lower stamp.
    OldestCopyChosen,
    /// A copy accepts the requests of an earlier session.
    SessionIgnored,
    /// A superseded keeper can seal a copy.
    OldKeeperSeals,
    /// A superseded keeper can list its members.
    OldKeeperLists,
    /// A time without restore points counts as one without commits.
    SilenceIsIdleness,
    /// So does the time until a backtrack has returned to a point.
    ReturnIsIdleness,
    /// A stall holds back the restore point of one poll only.
    StallForgotten,
    /// A strict read confirms the epoch although the writer has stalled since.
    StaleConfirmation,
    /// A client is offered to the next server while the last one can still accept it.
    RetryWithoutWithdrawal,
    /// An acceptance that has arrived just before the withdrawal does not count.
    LateAcceptanceIgnored,
    /// A client that a fenced server has accepted is offered to the next one.
    AcceptedClientMoved,
    /// A server takes a client although it could not send its acceptance.
    FailedAcceptanceIgnored,
    /// A client is left to a fenced server that has accepted it.
    FencedAcceptanceServed,
    /// The sessions of a fenced server stay open.
    FencedSessionKept,
    /// A server accepts clients after it has closed.
    ClosedServerAccepts,
    /// The entries of a mirror's manifest are used before the changes since its point are known.
    ManifestTrustedAtOnce,
    /// They are listed in the next manifest before that.
    DoubtfulEntryListed,
    /// A manifest lists a page whose last write is not durable.
    UnsettledPageListed,
    /// The pages that have changed since a manifest's point stay in the mirror.
    ChangesIgnored,
    /// A manifest is used although the volume has been backtracked since.
    BacktrackKeepsMirror,
    /// What is read from the mirror's file is trusted.
    NoHashCheck,
    /// A page that was written while it was being fetched enters the mirror in its old version.
    LateFetchRecorded,
    /// Servers can still read a page that the mirror has dropped.
    TagKept,
    /// A sync, or a write of `pg_control`, does not wait for deferred pages.
    NoBarrier,
    /// A deferred page that is written again counts as deferred after an earlier barrier.
    RewriteEscapesBarrier,
    /// A new page is logged before the inode that names it.
    AllocationDeferred,
    /// A deferred page is shipped although a later version has been logged.
    ReplacedPageStaysDeferred,
    /// An inode is logged before its new pages.
    NewPageNotEmptied,
    /// A cleanup leaves this check out.
    CleanupSkips(cleanup::CleanupCheck),
    /// The cut-over of an import leaves this step out.
    CutoverSkips(cutover::CutoverStep),
    /// That of a physical import ignores this condition.
    CutoverIgnores(cutover::FenceCheck),
}

/// The seeded bug of a model.
pub type Seeded = Option<PlaneBug>;

/// What the product passes.
pub const SOUND: Seeded = None;
