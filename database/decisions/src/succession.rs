//! Orders the promotions of regions that have not followed each other.
//!
//! A generation cannot do that: a region that is cut off raises its own with each failover. So each
//! region keeps a vector clock of the promotions that are known to precede its primary's.

use alloc::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{DatabaseBug, Seeded};

/// For each region, the highest generation in which it has been the primary.
#[derive(Clone, Debug, Default, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
pub struct Promotions<Id: Ord>(BTreeMap<Id, u64>);

impl<Id: Clone + Ord> Promotions<Id> {
    /// Adds the promotion of `region` to `generation`.
    #[must_use]
    pub fn with(mut self, region: Id, generation: u64) -> Self {
        if !self.includes(&region, generation) {
            self.0.insert(region, generation);
        }
        self
    }

    /// Returns whether that promotion is among them. Generation 0 precedes all promotions.
    #[must_use]
    pub fn includes(&self, region: &Id, generation: u64) -> bool {
        generation <= self.0.get(region).copied().unwrap_or(0)
    }

    /// Returns the highest generation among them.
    #[must_use]
    pub fn highest(&self) -> u64 {
        self.0.values().copied().max().unwrap_or(0)
    }

    /// Adds all of `other`.
    pub fn merge(&mut self, other: &Self) {
        for (region, generation) in &other.0 {
            if !self.includes(region, *generation) {
                self.0.insert(region.clone(), *generation);
            }
        }
    }
}

/// What a region knows of the promotions of all regions.
#[derive(Clone, Debug, Default, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
pub struct Succession<Id: Ord> {
    /// Those that its primary replaces without a contest.
    earlier: Promotions<Id>,
    /// Others that it has heard of. Its next failover replaces them.
    rivals: Promotions<Id>,
}

impl<Id: Clone + Default + Ord> Succession<Id> {
    /// Returns the promotions that precede that of this region's primary. It may be among them.
    #[must_use]
    pub const fn earlier(&self) -> &Promotions<Id> {
        &self.earlier
    }

    /// Returns the other promotions that this region has heard of.
    #[must_use]
    pub const fn rivals(&self) -> &Promotions<Id> {
        &self.rivals
    }

    /// Records `promotions` that have happened, and may contest this region's primary.
    pub fn hear_of(&mut self, bug: Seeded, promotions: &Promotions<Id>) {
        if bug != Some(DatabaseBug::RivalsForgotten) {
            self.rivals.merge(promotions);
        }
    }

    /// Takes over the `promotions` of the primary that this region follows.
    pub fn follow(&mut self, promotions: Promotions<Id>) {
        self.earlier = promotions;
    }

    /// Returns the record that holds after a failover to this region. `heard` has its own primary's
    /// promotion, and those of the regions that have responded.
    #[must_use]
    pub fn after_failover(&self, heard: &Promotions<Id>) -> Self {
        let mut earlier = self.earlier.clone();
        earlier.merge(&self.rivals);
        earlier.merge(heard);
        Self { earlier, rivals: Promotions::default() }
    }
}
