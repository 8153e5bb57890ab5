//! Decides which layers are merged, and which are deleted.
//!
//! The history starts at a *cutoff*, a restore point. Moving the base up to the cutoff frees the
//! layers before it, but rewrites the whole database, so it must be worth that.

use quorate_core::lsn::Lsn;

use crate::ages::Ages;
use crate::bugs::{Bug, Seeded};
use crate::catalog::Catalog;
use crate::layer::{BASE_LEVEL, Kind, Layer, Point};

/// This many layers are merged into one of the next level: about four minutes of writes, and then
/// about 16 hours. A chain has at most about twice as many of each level. Tests merge sooner.
pub(crate) const FAN_IN: usize = if cfg!(test) { 6 } else { 256 };

/// What a repository must keep, and may use.
#[derive(Clone, Debug, Default)]
pub struct Limits {
    /// The current time, in Unix milliseconds.
    pub now: i64,
    /// For how many milliseconds every second stays restorable.
    pub retention: i64,
    /// The most bytes. It takes precedence over the retention.
    pub budget: Option<u64>,
    /// Restore points that are kept in any case.
    pub pinned: Vec<Lsn>,
}

/// [`Limits`] with restore points in the place of times.
#[derive(Clone, Debug, Default)]
pub(crate) struct Goal {
    /// The history may start at this point.
    pub(crate) cutoff: Lsn,
    /// A base up to this point is twice as old as the retention.
    stale: Lsn,
    pub(crate) budget: Option<u64>,
    pub(crate) pinned: Vec<Lsn>,
}

impl Goal {
    /// Returns the goal of an archiver, which trusts no wall clock.
    pub(crate) fn new(bug: Seeded, catalog: &Catalog, limits: &Limits, ages: &Ages) -> Self {
        if bug == Some(Bug::RetentionByWallClock) {
            return Self::by_wall_clock(catalog, limits);
        }
        Self::with(limits, |age| ages.older_than(age))
    }

    pub(crate) fn by_wall_clock(catalog: &Catalog, limits: &Limits) -> Self {
        Self::with(limits, |age| {
            let old = catalog.exact().take_while(|layer| layer.timing.last <= limits.now - age);
            old.last().map_or(Lsn::ZERO, |layer| layer.to.lsn)
        })
    }

    fn with(limits: &Limits, older_than: impl Fn(i64) -> Lsn) -> Self {
        Self {
            cutoff: older_than(limits.retention),
            stale: older_than(2 * limits.retention),
            budget: limits.budget,
            pinned: limits.pinned.clone(),
        }
    }
}

/// The restore points that markers keep.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pins {
    pub(crate) snapshots: Vec<Lsn>,
    pub(crate) leases: Vec<Lsn>,
}

impl Pins {
    pub(crate) fn all(&self) -> Vec<Lsn> {
        [&self.snapshots[..], &self.leases].concat()
    }
}

/// The next step towards a repository that is within its [`Limits`].
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Step {
    /// Write this base from the chain of its end.
    Rebase(Layer),
    /// Delete these layers, which are sorted.
    Delete(Vec<Layer>),
}

/// Returns the layer that should replace the newest ones of the newest chain, and those layers.
#[must_use]
pub fn merge(catalog: &Catalog) -> Option<(Layer, Vec<Layer>)> {
    let chain = catalog.chain(catalog.exact().next_back()?.to).ok()?;
    (0..2).find_map(|level| {
        let is_merged = |layer: &&Layer| layer.level <= level && !layer.is_base();
        let count = chain.iter().rev().take_while(is_merged).count();
        let run = chain.get(chain.len() - count..).filter(|_| count >= FAN_IN)?;
        Some((Layer { from: run.first()?.from, level: level + 1, ..*run.last()? }, run.to_vec()))
    })
}

/// Returns the next step, or `None` if nothing is worth doing.
#[must_use]
pub fn plan(catalog: &Catalog, limits: &Limits) -> Option<Step> {
    decide(catalog, &Goal::by_wall_clock(catalog, limits))
}

/// Returns the layers at whose ends the history may start.
fn cutoffs(catalog: &Catalog) -> impl DoubleEndedIterator<Item = &Layer> {
    catalog.exact().filter(|layer| !layer.is_span())
}

/// Returns the next step towards `goal`.
pub(crate) fn decide(catalog: &Catalog, goal: &Goal) -> Option<Step> {
    let by_time = cutoffs(catalog).rfind(|layer| layer.to.lsn <= goal.cutoff);
    let budget = goal.budget.filter(|budget| catalog.bytes() > *budget);
    let by_size = budget.and_then(|budget| cutoff_within(catalog, budget, &goal.pinned));
    let cutoff = by_time.into_iter().chain(by_size).max_by_key(|layer| layer.to)?;
    let expired = expired(catalog, cutoff.to.lsn, &goal.pinned);
    let chain = catalog.chain(cutoff.to).ok()?;
    let base = chain.first()?;
    if base.to != cutoff.to {
        // A full copy in slices ends with the layer after them.
        let copy = chain.split_inclusive(|layer| !layer.is_slice()).next()?;
        let new = Layer { from: Point::EMPTY, level: BASE_LEVEL, bytes: bytes(copy), ..*cutoff };
        let rebased = Catalog::new([catalog.layers(), &[new]].concat(), None);
        let freed = bytes(&self::expired(&rebased, cutoff.to.lsn, &goal.pinned));
        let gain = freed.saturating_sub(bytes(&expired)).saturating_sub(new.bytes);
        // Deleted rows must not stay in the backup for ever, however little is written.
        let is_old = base.to.lsn <= goal.stale;
        // Snapshots alone may exceed the budget, which must not cause one rebase after another.
        let is_urgent =
            budget.is_some_and(|it| catalog.bytes() - bytes(&expired) > it && gain >= it / 8);
        if gain >= new.bytes / 2 || is_urgent || (gain > 0 && is_old) {
            return Some(Step::Rebase(new));
        }
    }
    (!expired.is_empty()).then_some(Step::Delete(expired))
}

/// Returns the oldest cutoff with which three quarters of `budget` suffice, or else the newest.
fn cutoff_within<'a>(catalog: &'a Catalog, budget: u64, pinned: &[Lsn]) -> Option<&'a Layer> {
    let unpinned = bytes(&expired(catalog, Lsn::new(u64::MAX), pinned));
    let mut bytes = base_bytes(catalog) + catalog.bytes() - unpinned;
    let fits = |layer: &&Layer| {
        bytes += if layer.is_base() { 0 } else { layer.bytes };
        bytes <= budget / 4 * 3
    };
    let kept = catalog.layers().iter().rev().take_while(fits).last();
    let cutoff = kept.and_then(|kept| cutoffs(catalog).find(|layer| layer.to >= kept.to));
    cutoff.or_else(|| cutoffs(catalog).next_back())
}

/// Returns the oldest layers that free `wanted` bytes without a new base, if there are enough.
pub(crate) fn trim(catalog: &Catalog, wanted: u64, pinned: &[Lsn]) -> Option<Vec<Layer>> {
    let cutoffs = Vec::from_iter(cutoffs(catalog).map(|layer| layer.to.lsn));
    let index = cutoffs.partition_point(|lsn| bytes(&expired(catalog, *lsn, pinned)) < wanted);
    Some(expired(catalog, *cutoffs.get(index)?, pinned))
}

/// Returns those `announced` layers that may be deleted. `pins` were listed after the announcement.
///
/// A lease may have been taken before it, on any chain. So may a snapshot that `catalog` lacks.
pub(crate) fn deletable(
    bug: Seeded,
    catalog: &Catalog,
    announced: &[Layer],
    pins: &Pins,
) -> Vec<Layer> {
    let is_omitted = |lsn: &&Lsn| is_omitted(catalog, **lsn);
    let leases =
        pins.leases.iter().filter(|lsn| bug != Some(Bug::LeaseKeepsBestChain) || is_omitted(lsn));
    let limit = pins.snapshots.iter().filter(is_omitted).chain(leases).max();
    let is_later =
        |layer: &&Layer| limit.is_none_or(|lsn| layer.to.lsn > *lsn && !layer.surrounds(*lsn));
    announced.iter().filter(is_later).copied().collect()
}

/// Returns whether `catalog` has no chain to the point at `lsn`.
pub(crate) fn is_omitted(catalog: &Catalog, lsn: Lsn) -> bool {
    let mut routed = catalog.layers().iter().filter(|layer| catalog.last_layer(layer.to).is_some());
    !routed.any(|layer| layer.to.lsn == lsn || layer.surrounds(lsn))
}

/// Returns whether a whole chain may be missing: since the last rebase, a layer names a previous
/// restore point on another chain, and `catalog` lacks that. It may also have expired.
pub(crate) fn may_lack_chain(catalog: &Catalog) -> bool {
    let is_rebase =
        |layer: &Layer| layer.is_base() && layer.level == BASE_LEVEL && layer.kind == Kind::Exact;
    let recent = catalog.layers().iter().rev().take_while(|layer| !is_rebase(layer));
    recent.filter(|layer| layer.level == 0).any(|layer| {
        let previous = layer.timing.previous;
        // The full copy of an idle volume ends at the point that it replaces.
        ![Lsn::ZERO, layer.from.lsn].contains(&previous)
            && (previous == layer.to.lsn || is_omitted(catalog, previous))
    })
}

pub(crate) fn bytes(layers: &[Layer]) -> u64 {
    layers.iter().map(|layer| layer.bytes).sum()
}

/// Returns the size of the newest base.
pub(crate) fn base_bytes(catalog: &Catalog) -> u64 {
    catalog.layers().iter().rfind(|layer| layer.is_base()).map_or(0, |base| base.bytes)
}

/// Returns the layers that no point from `cutoff` on needs, and no `pinned` one.
#[must_use]
pub fn expired(catalog: &Catalog, cutoff: Lsn, pinned: &[Lsn]) -> Vec<Layer> {
    let mut is_needed = vec![false; catalog.layers().len()];
    for layer in catalog.layers() {
        let is_retained = layer.to.lsn >= cutoff;
        let is_pinned = |lsn: &Lsn| layer.to.lsn == *lsn || layer.surrounds(*lsn);
        if !is_retained && !pinned.iter().any(is_pinned) {
            continue;
        }
        if is_retained && catalog.last_layer(layer.to).is_none() {
            // An object is missing. It may be put back, and its ancestors are unknown until then.
            return Vec::new();
        }
        let mut end = layer.to;
        while let Some((index, layer)) = catalog.last_layer(end)
            && is_needed.get_mut(index).is_some_and(|it| !std::mem::replace(it, true))
        {
            end = layer.from;
        }
    }
    let layers = catalog.layers().iter().zip(is_needed);
    let expired = layers.filter(|(layer, is_needed)| !is_needed && layer.from.lsn < cutoff);
    expired.map(|(layer, _)| *layer).collect()
}
