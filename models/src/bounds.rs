//! Configurations that are derived at run time, from a built-in one and bounds that a user chose.
//!
//! The name of a derived configuration defines it: `zombie-e2r2+write-quorum=3`. A trace therefore
//! needs only the name.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;

use parking_lot::Mutex;
use quorate_core::membership::Step;
use quorate_core::quorum::QuorumSet;

use crate::configuration::{self, Configuration, Granularity, Scripted};
use crate::step::as_u8;
use crate::world::{GROUPS, MEMBERS, WRITERS};

mod layout;

/// The limit of most budgets, and of the batch size. Actions store LSNs and indices in one byte,
/// and the property "bad input" expects a batch of nine records to be refused.
const BUDGET_MAX: u8 = 8;

/// Precedes each bound in the name of a derived configuration.
const SEPARATOR: char = '+';

macro_rules! bounds {
    ($($(#[doc = $doc:literal])+ $bound:ident $name:literal $range:expr,)*) => {
        /// A bound that a user can choose.
        #[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
        pub enum Bound {
            $($(#[doc = $doc])+ $bound,)*
        }

        impl Bound {
            /// Every bound.
            pub const ALL: &'static [Self] = &[$(Self::$bound,)*];

            /// Returns the bound's name.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$bound => $name,)*
                }
            }

            /// Returns its description.
            #[must_use]
            pub const fn summary(self) -> &'static str {
                match self {
                    $(Self::$bound => concat!($($doc),+).trim_ascii(),)*
                }
            }

            /// Returns the values that the models support. A configuration may allow fewer.
            #[must_use]
            pub fn range(self) -> RangeInclusive<u8> {
                match self {
                    $(Self::$bound => $range,)*
                }
            }
        }
    };
}

bounds! {
    /// Segments per protection group; the quorums then default to the smallest safe sizes
    Segments "segments" 1..=as_u8(MEMBERS),
    /// Segments that must store a write; unsafe sizes are allowed
    WriteQuorum "write-quorum" 1..=as_u8(MEMBERS),
    /// Segments that a recovery must read; unsafe sizes are allowed
    ReadQuorum "read-quorum" 1..=as_u8(MEMBERS),
    /// Writers; each one after the first runs a recovery
    Epochs "epochs" 1..=as_u8(WRITERS),
    /// Mini-transactions of all writers together
    Writes "writes" 1..=2 * BUDGET_MAX,
    /// Segment crashes; above 0, delivery, sync and response are separate steps
    Crashes "crashes" 0..=BUDGET_MAX,
    /// Maximum number of records in one message
    Batch "batch" 1..=BUDGET_MAX,
    /// Protection groups, including those that growth adds
    Groups "groups" 1..=as_u8(GROUPS),
    /// Groups that the volume can add
    Growth "growth" 0..=as_u8(GROUPS - 1),
    /// Spare segments per group, each of which can replace a member
    Replacements "replacements" 0..=2,
    /// 1 lets a group of six be reshaped to four segments and back
    Reshape "reshape" 0..=1,
    /// Disks that an operator declares lost in a forced rebuild
    Rebuild "rebuild" 0..=3,
    /// Groups that have lost those disks
    RebuildGroups "rebuild-groups" 1..=as_u8(GROUPS),
    /// The writer that the rebuild forces to open; the first is 0
    RebuildAt "rebuild-at" 1..=as_u8(WRITERS - 1),
    /// How many writers in a row it forces
    Rebuilds "rebuilds" 0..=2,
    /// Steps of membership changes and of growth
    Steps "steps" 0..=2 * BUDGET_MAX,
    /// Damaged logs
    Damages "damages" 0..=BUDGET_MAX,
    /// Disks that are replaced by empty ones
    Losses "losses" 0..=3,
    /// Backtracks
    Backtracks "backtracks" 0..=BUDGET_MAX,
    /// 1 lets segments collect garbage
    Collect "collect" 0..=1,
    /// The LSN of the lowest hold, or 0 for none
    Hold "hold" 0..=u8::MAX,
    /// 1 lets nodes release records to a page store
    Checkpoints "checkpoints" 0..=1,
    /// The ranges to which each recovery cuts the history, or 0 for no cuts
    Cuts "cuts" 0..=BUDGET_MAX,
    /// The most ranges of a history
    History "history" 2..=16,
    /// The LSN allocation limit
    Allocation "allocation" 1..=BUDGET_MAX,
    /// 1 lets segments pull from each other
    Gossip "gossip" 0..=1,
    /// Strict reads
    StrictReads "strict-reads" 0..=BUDGET_MAX,
    /// Streams that a reader can start
    Streams "streams" 0..=BUDGET_MAX,
}

/// The chosen bounds. The others keep the value of the built-in configuration.
pub type Bounds = BTreeMap<Bound, u8>;

impl Bound {
    /// Returns the bound's value in `configuration`.
    #[must_use]
    pub fn of(self, configuration: &Configuration) -> u8 {
        let narrow = |value: u64| u8::try_from(value).unwrap_or(u8::MAX);
        match self {
            Self::Segments => as_u8(configuration.quorums.members()),
            Self::WriteQuorum => as_u8(configuration.quorums.write()),
            Self::ReadQuorum => as_u8(configuration.quorums.read()),
            Self::Epochs => configuration.epochs,
            Self::Writes => configuration.writes,
            Self::Crashes => configuration.crashes,
            Self::Batch => configuration.batch,
            Self::Groups => narrow(configuration.groups.into()),
            Self::Growth => narrow(configuration.growing.into()),
            Self::Replacements => as_u8(configuration.joining),
            Self::Reshape => layout::has_reshape(configuration).into(),
            Self::Rebuild => narrow(configuration.forced.count_ones().into()),
            Self::RebuildGroups => configuration.forced_groups,
            Self::RebuildAt => configuration.first_forced,
            Self::Rebuilds => configuration.forced_writers,
            Self::Steps => configuration.steps_max,
            Self::Damages => configuration.damages,
            Self::Losses => configuration.losses,
            Self::Backtracks => configuration.backtracks,
            Self::Collect => configuration.collect.into(),
            Self::Hold => narrow(configuration.hold.unwrap_or(0)),
            Self::Checkpoints => configuration.checkpoints.into(),
            Self::Cuts => configuration.kept_ranges,
            Self::History => narrow(configuration.history_ranges_max.into()),
            Self::Allocation => narrow(configuration.allocation_max),
            Self::Gossip => configuration.gossip.into(),
            Self::StrictReads => configuration.strict_reads,
            Self::Streams => configuration.attaches,
        }
    }
}

/// A value that a configuration does not allow.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct BoundError {
    /// The bound.
    pub bound: Bound,
    /// The chosen value.
    pub value: u8,
    /// The values that are allowed.
    pub allowed: RangeInclusive<u8>,
    reason: &'static str,
}

impl fmt::Display for BoundError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {} is invalid: ", self.bound.name(), self.value)?;
        match (self.allowed.start(), self.allowed.end()) {
            (least, most) if least == most => write!(out, "it must be {least}")?,
            (least, most) => write!(out, "it must be between {least} and {most}")?,
        }
        write!(out, ", because {}", self.reason)
    }
}

impl std::error::Error for BoundError {}

/// Returns the built-in configuration `base` with `bounds`. Its quorums need not intersect.
///
/// # Errors
/// [`BoundError`] for the first value that `base` does not allow.
pub fn derive(base: &Configuration, bounds: &Bounds) -> Result<&'static Configuration, BoundError> {
    let value = |bound: Bound| bounds.get(&bound).copied().unwrap_or_else(|| bound.of(base));
    let outside = bounds.iter().find(|(bound, chosen)| !bound.range().contains(*chosen));
    if let Some((&bound, &value)) = outside {
        let reason = "the model supports no other value";
        return Err(BoundError { bound, value, allowed: bound.range(), reason });
    }
    for (&bound, &chosen) in bounds {
        let (allowed, reason) = allowed(base, bound, &value);
        if !allowed.contains(&chosen) {
            return Err(BoundError { bound, value: chosen, allowed, reason });
        }
    }
    let crashes = value(Bound::Crashes);
    let derived = Configuration {
        quorums: quorums(base, bounds, value(Bound::Segments)),
        epochs: value(Bound::Epochs),
        writes: value(Bound::Writes),
        crashes,
        batch: value(Bound::Batch),
        forced_groups: value(Bound::RebuildGroups),
        first_forced: value(Bound::RebuildAt),
        damages: value(Bound::Damages),
        losses: value(Bound::Losses),
        backtracks: value(Bound::Backtracks),
        collect: value(Bound::Collect) > 0,
        hold: Some(value(Bound::Hold).into()).filter(|lsn| *lsn > 0),
        checkpoints: value(Bound::Checkpoints) > 0,
        kept_ranges: value(Bound::Cuts),
        history_ranges_max: value(Bound::History).into(),
        allocation_max: value(Bound::Allocation).into(),
        gossip: value(Bound::Gossip) > 0,
        strict_reads: value(Bound::StrictReads),
        attaches: value(Bound::Streams),
        features: &[],
        // A fused step leaves no unsynced write for a crash to lose.
        granularity: if crashes > 0 { Granularity::Split } else { base.granularity },
        ..*base
    };
    let derived = if layout::is_free(base) { layout::arrange(derived, &value) } else { derived };
    let derived = Configuration {
        steps_max: bounds.get(&Bound::Steps).copied().unwrap_or(derived.steps_max),
        forced_writers: bounds.get(&Bound::Rebuilds).copied().unwrap_or(derived.forced_writers),
        ..derived
    };
    let suffixes = bounds.iter().map(|(bound, to)| format!("{SEPARATOR}{}={to}", bound.name()));
    Ok(intern(format!("{}{}", base.name, suffixes.collect::<String>()), derived, bounds))
}

/// Returns the built-in or derived configuration called `name`.
#[must_use]
pub fn resolve(name: &str) -> Option<&'static Configuration> {
    let base = configuration::named(base_name(name))?;
    let bounds: Bounds = bounds_in(name).collect::<Option<_>>()?;
    if bounds.is_empty() { Some(base) } else { derive(base, &bounds).ok() }
}

/// Returns the name of the built-in configuration that `name` is, or is derived from.
fn base_name(name: &str) -> &str {
    name.split_once(SEPARATOR).map_or(name, |(base, _)| base)
}

/// Parses the bounds in `name`, and yields `None` for a malformed one.
fn bounds_in(name: &str) -> impl Iterator<Item = Option<(Bound, u8)>> {
    name.split(SEPARATOR).skip(1).map(|suffix| {
        let (key, value) = suffix.split_once('=')?;
        Some((Bound::ALL.iter().copied().find(|bound| bound.name() == key)?, value.parse().ok()?))
    })
}

/// Returns the values of `bound` that `base` allows beside the `value` of each other one, and why.
fn allowed(
    base: &Configuration,
    bound: Bound,
    value: &dyn Fn(Bound) -> u8,
) -> (RangeInclusive<u8>, &'static str) {
    use Bound::*;

    let unchanged = bound.of(base)..=bound.of(base);
    let (least, most) = bound.range().into_inner();
    let segments = value(Segments);
    let is_scripted = !base.script.is_empty();
    let names_segments = is_scripted
        || base.forced != 0
        || (0..MEMBERS).any(|position| base.is_down(position))
        || base.steps.iter().any(|step| *step != Step::Grow);
    let must_stay_fused =
        base.granularity == Granularity::Fused && (is_scripted || value(Streams) > 0);
    let changes = [Growth, Replacements, Reshape, Rebuild].into_iter().any(|own| value(own) > 0);
    let scripted = |is_counted: fn(&Scripted) -> bool| {
        as_u8(base.script.iter().filter(|step| is_counted(step)).count())
    };
    let backtracks = scripted(|step| matches!(step, Scripted::Backtrack { .. }));
    let in_script = "it includes those of the configuration's script";
    match bound {
        Segments | WriteQuorum | ReadQuorum if names_segments => {
            (unchanged, "the configuration's script or steps name particular segments")
        }
        Groups | Growth | Replacements | Reshape | Rebuild if !layout::is_free(base) => {
            (unchanged, "the configuration has its own script or membership steps")
        }
        RebuildGroups | RebuildAt | Rebuilds | History | Allocation | Collect | Hold | Cuts
            if is_scripted =>
        {
            (unchanged, "the configuration's script depends on it")
        }
        Segments => (1..=most - value(Replacements), "the model has no room for more with spares"),
        WriteQuorum | ReadQuorum if changes => {
            // The core refuses to change unsafe quorums, so the search would pass vacuously.
            let quorums = quorums(base, &Bounds::new(), segments);
            let size = bound.of(&Configuration { quorums, ..*base });
            (size..=size, "a volume that grows or changes its members keeps its default quorums")
        }
        WriteQuorum | ReadQuorum => (1..=segments, "a quorum cannot exceed the number of segments"),
        Growth => (0..=value(Groups) - 1, "it must be less than the number of groups"),
        Replacements => {
            let room = as_u8(MEMBERS).saturating_sub(segments);
            (0..=most.min(room).min(segments), "each needs a member, and room for a spare")
        }
        Reshape if segments != 6 => (0..=0, "only a group of six is reshaped"),
        Rebuild => {
            let read = as_u8(quorums(base, &Bounds::new(), segments).read());
            (0..=most.min(segments - read), "a read quorum must survive")
        }
        RebuildGroups => {
            (1..=value(Groups).saturating_sub(value(Growth)), "added groups lose no disks")
        }
        Rebuilds if value(Rebuild) == 0 => (0..=0, "no disk is declared lost"),
        Epochs if is_scripted => {
            let writers = scripted(|step| matches!(step, Scripted::Recover)) + backtracks + 1;
            (writers..=most, "it includes the writers of the configuration's script")
        }
        Writes if is_scripted => {
            let writes = scripted(|step| matches!(step, Scripted::Write { .. }));
            (writes.max(1)..=most, "it includes the writes of the configuration's script")
        }
        Steps => (scripted(|step| matches!(step, Scripted::Step { .. }))..=most, in_script),
        Backtracks => (backtracks..=most, in_script),
        Crashes if must_stay_fused => {
            (unchanged, "crashes need split steps, and the configuration has only fused steps")
        }
        Streams if base.granularity == Granularity::Split => {
            (unchanged, "a reader needs fused steps, and the configuration has split steps")
        }
        Epochs | Writes | Crashes | Batch | Groups | Reshape | RebuildAt | Rebuilds | Damages
        | Losses | Collect | Hold | Checkpoints | Cuts | History | Allocation | Gossip
        | StrictReads | Streams => (least..=most, "the model supports no other value"),
    }
}

/// A resized group defaults to a majority for writes, and the smallest read quorum that meets it.
fn quorums(base: &Configuration, bounds: &Bounds, segments: u8) -> QuorumSet {
    let is_resized = segments != Bound::Segments.of(base);
    let size = |bound: Bound, resized: u8| {
        bounds.get(&bound).copied().unwrap_or(if is_resized { resized } else { bound.of(base) })
    };
    let write = size(Bound::WriteQuorum, segments / 2 + 1);
    let read = size(Bound::ReadQuorum, segments.div_ceil(2));
    match QuorumSet::without_intersection_check(segments, write, read) {
        Ok(quorums) => quorums,
        Err(error) => unreachable!("the sizes have been validated: {error:?}"),
    }
}

/// Names and describes `derived`, and keeps one copy of it for the life of the process.
fn intern(name: String, derived: Configuration, bounds: &Bounds) -> &'static Configuration {
    static DERIVED: Mutex<BTreeMap<String, &Configuration>> = Mutex::new(BTreeMap::new());
    let mut known = DERIVED.lock();
    known.entry(name).or_insert_with_key(|name| {
        let named = Configuration { name: name.clone().leak(), ..derived };
        let shown =
            Bound::ALL.iter().filter(|own| **own <= Bound::Batch || bounds.contains_key(own));
        let values = Vec::from_iter(shown.map(|own| format!("{} {}", own.name(), own.of(&named))));
        let purpose = format!("{}, {} steps", values.join(", "), named.granularity.name()).leak();
        Box::leak(Box::new(Configuration { purpose, ..named }))
    })
}
