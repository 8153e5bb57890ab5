//! Rules of the planners that a model switches off, to show that it detects the consequence.

#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(crate) enum Bug {
    /// The last restore point with an early enough time is selected.
    AmbiguityIgnored,
    /// The wall clock decides what has expired.
    RetentionByWallClock,
    /// The original takes the claim of a copy for that of a predecessor.
    CopiesNotRejected,
    /// The claim in an older state of the repository is taken for that of a copy.
    OlderClaimContested,
    /// The repository of another branch is put in place, and its claim is taken for that of a copy.
    OtherRepositoryContested,
    /// An upload that has landed in a reverted repository makes that look like the writer's.
    StrayLayerTrusted,
    /// Such an upload hides the layers that an ancestor has written on another branch.
    AncestorsBranchIgnored,
    /// A stored catalog that has landed there makes it look like the writer's.
    StrayCatalogTrusted,
    /// Layers that were copied in from another branch become restore points when a writer attaches.
    MergedLayersAdopted,
    /// The original takes the repository back from a copy of any age.
    ClaimsNeverEstablished,
    /// A copy lets the original's newest point expire while its claim can be contested.
    ContestOutlastsRetention,
    /// A layer whose parts were deleted as orphans is used if its own object arrives later.
    LateLayerUsed,
    /// A lease keeps only the chain that is the best one now.
    LeaseKeepsBestChain,
    /// All points of an ancestor count as this volume's, also those after a copy has parted.
    EndsIgnored,
    /// A writer records only the openings since the cut of its history.
    AncestryNotInherited,
    /// It omits the openings after the cut that have written nothing, as its history does.
    IdleWritersForgotten,
    /// A backtrack's predecessor is taken to have ended at the target.
    BacktrackEndsAtTarget,
    /// A rewind waits for its repository for ever.
    RewindNeverRolledBack,
    /// The nodes discard old page versions during a rewind.
    RewindKeepsNoVersions,
}

/// The seeded bug of a model.
pub(crate) type Seeded = Option<Bug>;

/// What the product passes.
pub(crate) const SOUND: Seeded = None;
