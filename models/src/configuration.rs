//! Model configurations: which machines are explored, how many, and within which budgets.

use quorate_core::epoch::VolumeEpoch;
use quorate_core::geometry::{Limits, VolumeGeometry};
use quorate_core::hold::{HoldName, Holds};
use quorate_core::id::{InstanceId, PgId};
use quorate_core::lsn::Lsn;
use quorate_core::membership::Step;
use quorate_core::quorum::QuorumSet;

mod backtracks;
pub(crate) mod global;
mod growth;
mod histories;
mod list;
mod pairs;
mod readers;
mod rebuilds;
mod replacements;
mod scripts;
mod splits;

pub use list::ALL;
pub(crate) use pairs::MIXED;
pub(crate) use scripts::{replace_by, steps_to_finish};

use crate::feature::Feature;

/// The role of a segment that is unreachable once the script has run. The safety properties still
/// include the read quorums that it would join if it returned.
const DOWN: u8 = u8::MAX;

/// How much happens in one step of a model.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Granularity {
    /// Delivery to a segment, the durable write and the writer's receipt of the answer are one
    /// step.
    Fused,
    /// Delivery, durable write and receipt are separate steps.
    Split,
}

impl Granularity {
    /// Returns the name that reports show.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Fused => "fused",
            Self::Split => "split",
        }
    }
}

/// A scripted step that runs before the exploration. The core itself executes the script, so the
/// resulting initial state is reachable. Sets of segments are bit masks by position.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Scripted {
    /// All appends of the writer reach these segments.
    Append {
        /// The writer.
        writer: u8,
        /// The segments.
        to: u8,
    },
    /// The next writer starts, and backtracks to a point that the newest one locates.
    Backtrack {
        /// The LSN of that point.
        target: u8,
    },
    /// These segments collect garbage.
    Collect {
        /// The segments.
        on: u8,
    },
    /// These segments of every group get all that the newest writer sends, until it sends no more.
    Settle {
        /// The segments.
        on: u8,
    },
    /// The writer's newest install reaches these segments.
    Install {
        /// The writer.
        writer: u8,
        /// The segments.
        to: u8,
    },
    /// These segments lose their disks, which are replaced by empty ones.
    Lose {
        /// The segments.
        of: u8,
    },
    /// Selects the group to which later steps apply. The default is the first group.
    Group {
        /// The group.
        group: u8,
    },
    /// A segment pulls from another.
    Pull {
        /// The position of the requester.
        into: u8,
        /// The position of the responder.
        from: u8,
    },
    /// The next writer starts.
    Recover,
    /// The writer's seal reaches these segments.
    Seal {
        /// The writer.
        writer: u8,
        /// The segments.
        to: u8,
    },
    /// The writer takes a membership step.
    Step {
        /// The writer.
        writer: u8,
        /// The index into the configuration's membership steps.
        step: u8,
    },
    /// The writer writes a mini-transaction.
    Write {
        /// The writer.
        writer: u8,
        /// The index into the configuration's mini-transactions.
        mtr: u8,
    },
}

/// When a configuration is run.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Tier {
    /// On every change.
    Quick,
    /// Before a release.
    Full,
}

/// One state space, defined by its machines, granularity and budgets. The search is bounded by
/// budgets in the state, never by depth.
#[derive(Clone, Copy, Debug)]
pub struct Configuration {
    /// The name used on the command line.
    pub name: &'static str,
    /// A one-line description of the scenario.
    pub purpose: &'static str,
    /// When it is run.
    pub tier: Tier,
    /// How much happens in one step.
    pub granularity: Granularity,
    /// The size and quorums of each group.
    pub quorums: QuorumSet,
    /// The number of protection groups, including those that may be added.
    pub groups: u32,
    /// How many of those groups start as empty segments that are not yet part of the volume.
    pub growing: u32,
    /// The number of writers. The first is open in the initial state.
    pub epochs: u8,
    /// The maximum total number of mini-transactions.
    pub writes: u8,
    /// The mini-transactions to choose from, each as the list of pages that it changes. Page `p` is
    /// in group `p % groups`, or in group `p` if the volume grows.
    pub mtrs: &'static [&'static [u64]],
    /// The LSN allocation limit (LAL).
    pub allocation_max: u64,
    /// The maximum number of ranges in a history. The first writer uses one.
    pub history_ranges_max: u32,
    /// The number of ranges to which each recovery cuts the history, or zero for no cuts.
    pub kept_ranges: u8,
    /// The most records in one message.
    pub batch: u8,
    /// Whether nodes release old records to a page store, and stage those of a base transfer.
    pub checkpoints: bool,
    /// The features of which each pair must show in one state.
    pub features: &'static [Feature],
    /// The maximum total number of segment crashes.
    pub crashes: u8,
    /// The maximum total number of log corruptions.
    pub damages: u8,
    /// The maximum total number of backtracks.
    pub backtracks: u8,
    /// Whether segments pull from each other.
    pub gossip: bool,
    /// Whether gossip requests and responses are separate messages that can be delayed.
    pub gossip_messages: bool,
    /// Whether writers publish the VDL without writing.
    pub publish: bool,
    /// Whether writers retransmit what a segment may lack.
    pub resend: bool,
    /// The maximum total number of strict reads.
    pub strict_reads: u8,
    /// How many times the reader, if any, may start a stream.
    pub attaches: u8,
    /// Whether the reader caches pages. Its reads are checked in every state either way.
    pub caches: bool,
    /// Whether messages of a stream arrive in order, as they do over one connection.
    pub in_order: bool,
    /// How many times a writer may expel the reader.
    pub expels: u8,
    /// Whether writers advance the GC horizon and segments collect garbage below it.
    pub collect: bool,
    /// The LSN of the lowest of three permanent holds.
    pub hold: Option<u64>,
    /// Whether all recoveries use one counter and differ in their instance only.
    pub one_counter: bool,
    /// Whether undelivered seals are lost once their writer has decided. They could only raise a
    /// promise, which the following install does too.
    pub seals_stop: bool,
    /// Whether to apply symmetry reduction, which merges states that differ only in segment names.
    pub symmetric: bool,
    /// The number of spare segments per group: empty disks that may join it.
    pub joining: usize,
    /// Steps of a membership change to choose from.
    pub steps: &'static [Step],
    /// The number of leading groups in which those can be taken.
    pub changing_groups: u8,
    /// The number of leading entries of `steps` that only the script may take.
    pub steps_scripted: u8,
    /// The maximum total number of membership steps.
    pub steps_max: u8,
    /// The maximum total number of lost disks.
    pub losses: u8,
    /// The segments whose original disks an operator declares permanently lost, as a bit mask by
    /// position.
    pub forced: u8,
    /// The number of leading groups that have lost those disks.
    pub forced_groups: u8,
    /// The number of the first writer that is forced to open without them, from zero.
    pub first_forced: u8,
    /// How many writers are forced to open.
    pub forced_writers: u8,
    /// Whether the first of those is an ordinary writer instead, with the next one's epoch counter.
    pub forced_tie: bool,
    /// A role for each position. Only segments with the same role are treated alike by every
    /// reachable membership. If empty, all segments are.
    pub roles: &'static [u8],
    /// The steps that lead to the initial state of the exploration.
    pub script: &'static [Scripted],
    /// Whether any finished write, not only the oldest, may be reported durable first.
    pub any_order: bool,
    /// Extra log capacity, in mini-transactions beyond `writes`.
    pub spare_writes: u8,
}

impl Configuration {
    /// The default values, from which other configurations are derived.
    pub const EMPTY: Self = Self {
        name: "",
        purpose: "",
        tier: Tier::Quick,
        granularity: Granularity::Fused,
        quorums: QuorumSet::AURORA,
        groups: 1,
        growing: 0,
        epochs: 1,
        writes: 1,
        mtrs: &[&[0]],
        allocation_max: 2,
        history_ranges_max: 16,
        kept_ranges: 0,
        batch: 1,
        checkpoints: false,
        features: &[],
        changing_groups: 1,
        forced_groups: 1,
        first_forced: 1,
        forced_tie: false,
        crashes: 0,
        damages: 0,
        backtracks: 0,
        gossip: true,
        gossip_messages: false,
        publish: false,
        resend: false,
        strict_reads: 0,
        attaches: 0,
        caches: true,
        in_order: false,
        expels: 0,
        collect: false,
        hold: None,
        one_counter: false,
        seals_stop: false,
        symmetric: true,
        any_order: false,
        joining: 0,
        steps: &[],
        steps_scripted: 0,
        steps_max: 0,
        losses: 0,
        forced: 0,
        forced_writers: 0,
        roles: &[],
        script: &[],
        spare_writes: 0,
    };

    /// Returns the number of segments per group, including spares.
    #[must_use]
    #[inline]
    pub const fn members(&self) -> usize {
        self.quorums.members().saturating_add(self.joining)
    }

    /// Returns all groups, including those that may be added.
    pub fn groups(&self) -> impl Iterator<Item = PgId> + Clone + use<> {
        (0..self.groups).map(PgId::new)
    }

    /// Returns the volume's initial geometry.
    ///
    /// # Panics
    /// Panics if the configuration is inconsistent.
    #[must_use]
    pub fn geometry(&self) -> VolumeGeometry {
        // The core requires room for one whole batch.
        let batch = u32::from(self.batch);
        let limits = Limits {
            allocation_max: self.allocation_max.max(u64::from(batch)),
            batch_records_max: batch,
            // Exactly as many as may be written, so that one more hits the limit.
            log_records_max: self.records_max().max(batch),
            history_ranges_max: self.history_ranges_max,
            pending_writes_max: 2,
        };
        let groups = self.groups.saturating_sub(self.growing);
        let geometry = VolumeGeometry::new(groups, self.quorums, limits);
        let bounded = |it: VolumeGeometry| {
            if self.growing == 0 { Ok(it) } else { it.with_group_pages(1) }
        };
        match geometry.and_then(bounded) {
            Ok(geometry) => geometry,
            Err(error) => panic!("configuration {}: {error:?}", self.name),
        }
    }

    /// Returns whether the members of a group can change.
    #[must_use]
    pub fn has_changes(&self) -> bool {
        let changes_members = self.steps.iter().any(|step| *step != Step::Grow);
        (self.steps_max > 0 && changes_members)
            || self.joining > 0
            || self.losses > 0
            || self.forced != 0
    }

    pub(crate) fn is_down(&self, position: usize) -> bool {
        self.roles.get(position) == Some(&DOWN)
    }

    fn records_max(&self) -> u32 {
        let longest = self.mtrs.iter().map(|mtr| mtr.len()).max().unwrap_or(1);
        // Set-aside records are stored in addition to the records that replace them.
        let aside = self.backtracks;
        let writes = [self.writes, self.spare_writes, aside];
        let writes = writes.map(u32::from).into_iter().sum();
        u32::try_from(longest).unwrap_or(1).saturating_mul(writes).max(1)
    }

    /// Returns the holds that every writer receives when it opens.
    #[must_use]
    pub fn holds(&self) -> Holds {
        // The lowest is neither the first nor the last by name.
        self.hold.map_or_default(|lsn| {
            let holds = Holds::new().with(HoldName::Archive, Lsn::new(lsn + 1));
            holds.with(HoldName::Backtrack, Lsn::new(lsn)).with(HoldName::Writer, Lsn::new(lsn + 2))
        })
    }

    /// Returns the number of the writer with this epoch.
    #[must_use]
    pub fn number(&self, epoch: VolumeEpoch) -> Option<u8> {
        (0..self.epochs).find(|index| self.epoch(*index) == epoch)
    }

    /// Returns the epoch of writer number `index`.
    #[must_use]
    pub fn epoch(&self, index: u8) -> VolumeEpoch {
        let number = u64::from(index).saturating_add(1);
        let counter = if self.one_counter { number.min(2) } else { self.counter(index) };
        VolumeEpoch::new(counter, InstanceId::new(number))
    }
}

/// Returns the configuration called `name`.
#[must_use]
pub fn named(name: &str) -> Option<&'static Configuration> {
    ALL.iter().find(|configuration| configuration.name == name)
}
