//! The seeded bugs of the control plane.

use crate::cleanup;

/// A rule that a model switches off, to show that it detects the consequence.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum PlaneBug {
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
    /// A supervisor that reaches no other never takes over.
    NeverAlone,
    /// A supervisor that reaches no other takes over repeatedly.
    AloneRepeatedly,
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
    /// A replacement waits for a node that is up only between its crashes.
    CrashingSuccessorKept,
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
    /// A stall holds back the restore point of one poll only.
    StallForgotten,
    /// A strict read confirms the epoch although the writer has stalled since.
    StaleConfirmation,
    /// The time for which a supervisor was frozen counts as that of a symptom.
    FreezeCounts,
    /// A machine starts processes before the others have checked its identity and its disks.
    RunsUnadmitted,
    /// It counts as checked before it has compared its disks with what the others remember.
    AdmittedUnchecked,
    /// No machine takes over an operation while its database is stopped.
    HaltedOrphans,
    /// An operation counts as running while any supervisor answers for its machine.
    RestartUnnoticed,
    /// A machine whose disk hangs keeps its primary.
    HungDiskKept,
    /// A cluster's only machine keeps a hung postmaster.
    HungPostmasterKept,
    /// A postmaster that waits for a write quorum counts as hung.
    StallCountsAsHang,
    /// The nodes of a machine stop while another machine's primary is still shutting down.
    NodesLeaveFirst,
    /// A writer whose supervisor does not respond is never fenced.
    UnattendedKept,
    /// A machine forgets the epoch of a primary that it no longer reaches.
    EpochForgotten,
    /// A spare standby is told to stop while the processes' thread waits for a disk.
    StopsLate,
    /// A replacement node may go to any zone.
    ZoneIgnored,
    /// A rollout restarts the primary before the replicas have their new servers.
    ReplicasNotAwaited,
    /// It takes a machine that has yet to shut down for one that has restarted.
    LeavingCountsAsDone,
    /// It restarts a machine while the nodes of another are catching up.
    UnreadyIgnored,
    /// It restarts the primary's machine without a switchover.
    PrimaryRestarted,
    /// It repeats a switchover that had no effect.
    SwitchRepeated,
    /// A cleanup leaves this check out.
    CleanupSkips(cleanup::CleanupCheck),
}

/// The seeded bug of a model.
pub type Seeded = Option<PlaneBug>;

/// What the product passes.
pub const SOUND: Seeded = None;
