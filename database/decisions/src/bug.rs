//! The seeded bugs of the data path.

use crate::cutover;

/// A rule that a model switches off, to show that it detects the consequence.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum DatabaseBug {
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
    /// A read waits only for the commits that have reached its replica.
    MissingWalIgnored,
    /// A read does not wait for the replay of what has arrived.
    ReceiptSuffices,
    /// The lease of a new primary covers the answers of a fenced one.
    AnyLeaseCounts,
    /// A fenced primary's answers count for ever.
    ReadLeaseNeverEnds,
    /// A new primary commits before the leases of its predecessor have ended.
    SuccessorCommitsAtOnce,
    /// A lease counts from the end of its confirmation.
    LeaseFromResponse,
    /// A request joins a round whose question is already in flight.
    JoinsRoundInFlight,
    /// A replica's new server is taken to have replayed what its predecessor has.
    ReplayInherited,
    /// The cut-over of an import leaves this step out.
    CutoverSkips(cutover::CutoverStep),
    /// That of a physical import ignores this condition.
    CutoverIgnores(cutover::FenceCheck),
}

/// The seeded bug of a model.
pub type Seeded = Option<DatabaseBug>;

/// What the product passes.
pub const SOUND: Seeded = None;
