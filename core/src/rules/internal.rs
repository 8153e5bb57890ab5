//! Further seeded bugs. [`Bug`] is released as an exhaustive type, so it cannot gain variants.

use core::hash::{Hash, Hasher};

use super::{Bug, Rules, Seeded};

macro_rules! extra_bugs {
    ($($(#[doc = $doc:literal])+ $name:ident,)*) => {
        /// A seeded bug that [`Bug`] lacks, or a violation of one of the protocol's assumptions.
        #[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
        #[non_exhaustive]
        pub enum ExtraBug {
            $($(#[doc = $doc])+ $name,)*
        }

        impl ExtraBug {
            /// All of them, in alphabetical order.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            const fn name(self) -> &'static str {
                match self {
                    $(Self::$name => stringify!($name),)*
                }
            }

            const fn summary(self) -> &'static str {
                match self {
                    $(Self::$name => concat!($($doc),+),)*
                }
            }
        }
    };
}

extra_bugs! {
    /// A segment sends its base to a peer with another history, which may lose records meanwhile.
    BaseAcrossHistories,
    /// A history is cut at an epoch that may never have opened.
    CutAtUnopenedEpoch,
    /// A cut drops the range of a backtrack.
    CutDropsBacktrack,
    /// An operator replaces a disk with an older copy of itself.
    DiskRolledBack,
    /// A recovery enters an era with a write quorum of the newest membership, but not of the
    /// previous one.
    EraEnteredOnNewOnly,
    /// A recovery trusts a membership from an era's first counter, which a rebuild may share.
    EraStartTrusted,
    /// An operator forces a rebuild while the old writer still reaches the disks declared lost.
    ForcedBesideWriter,
    /// An operator forces a rebuild on both sides of a partition.
    ForcedOnBothSides,
    /// Gossip accepts a membership that was not proposed under the epoch of its history.
    GossipAnyMembership,
    /// A recovery completes an interrupted forced rebuild without starting a new era.
    RebuildResumedInEra,
    /// A damaged segment votes again without the records that a backtrack had set aside.
    RepairedWithoutBranch,
    /// Disks that were declared lost can seal a group if they return.
    RetiredDisksVote,
    /// A segment from before a cut keeps its records when it adopts the shortened history.
    StaleRecordsKept,
    /// A recovery counts the records of a segment from before the cut.
    StaleVoterCounted,
    /// A backtrack is undone although less than a write quorum has the set-aside records.
    UndoFromOneCopy,
    /// The VDL that an undo restored is trusted although the next recovery keeps the backtrack.
    UndoneVdlTrusted,
    /// A writer reports a lagging segment's SCL as the VDL.
    VdlFollowsLastAck,
}

/// Any seeded bug.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Mutant {
    Released(Bug),
    Extra(ExtraBug),
}

impl Mutant {
    /// Returns every seeded bug.
    pub fn all() -> impl Iterator<Item = Self> + Clone {
        let extra = ExtraBug::ALL.iter().copied().map(Self::Extra);
        Bug::ALL.iter().copied().map(Self::Released).chain(extra)
    }

    /// Returns the bug with this name, ignoring case.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::all().find(|bug| bug.name().eq_ignore_ascii_case(name))
    }

    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Released(bug) => bug.name(),
            Self::Extra(bug) => bug.name(),
        }
    }

    #[must_use]
    pub const fn summary(self) -> &'static str {
        match self {
            Self::Released(bug) => bug.summary(),
            Self::Extra(bug) => bug.summary(),
        }
    }

    /// Returns the bug as the released interfaces name it, if they can.
    #[must_use]
    pub const fn released(self) -> Option<Bug> {
        match self {
            Self::Released(bug) => Some(bug),
            Self::Extra(_) => None,
        }
    }

    /// Returns the numbers of the protocol pitfalls that this bug models.
    #[must_use]
    pub const fn edges(self) -> &'static [u8] {
        match self {
            Self::Released(bug) => bug.edges(),
            Self::Extra(_) => &[],
        }
    }
}

impl From<Bug> for Mutant {
    fn from(bug: Bug) -> Self {
        Self::Released(bug)
    }
}

/// The rules of the model checker: [`Selected`](super::Selected) for any seeded bug.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Checked(pub Option<Mutant>);

impl Rules for Checked {
    fn has(self, bug: Bug) -> bool {
        self.0 == Some(Mutant::Released(bug))
    }

    fn is_strict(self) -> bool {
        !matches!(self.0, Some(Mutant::Released(_)))
    }

    fn has_extra(self, bug: ExtraBug) -> bool {
        self.0 == Some(Mutant::Extra(bug))
    }
}

/// Hashes like `Selected`, because saved traces number messages and states by their hashes.
impl Hash for Checked {
    fn hash<H: Hasher>(&self, state: &mut H) {
        if let Some(Mutant::Released(bug)) = self.0 {
            Seeded(bug).hash(state);
        }
    }
}
