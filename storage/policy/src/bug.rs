//! The seeded bugs of a volume's policy.

/// A rule that a model switches off, to show that it detects the consequence.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum VolumeBug {
    /// A segment that the standby cannot reach counts against the writer.
    UnreachableIsSilent,
    /// A writer that cannot commit keeps the volume while it may have a quorum.
    StallIgnored,
    /// A node is retired after a step that may still be lost.
    RetiresBeforeSettled,
    /// A replacement waits for a disk that is lost.
    LostSuccessorKept,
    /// Another member's replacement is taken for the requested one.
    AnyChangeCompletes,
}

/// The seeded bug of a model.
pub type Seeded = Option<VolumeBug>;

/// What the product passes.
pub const SOUND: Seeded = None;
