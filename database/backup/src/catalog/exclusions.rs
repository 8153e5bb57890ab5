//! The layers that may exist in a repository, and must not be used.

use std::collections::BTreeSet;

use crate::bugs::{Bug, Seeded};
use crate::layer::Layer;

/// The number of abandoned uploads that are remembered.
const ABANDONED_MAX: usize = 256;

#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub(crate) struct Exclusions {
    /// The layers and spans whose deletion has been announced, sorted.
    pub(crate) expired: Vec<Layer>,
    /// The IDs of uploads whose parts are deleted, oldest first. Their last request may still land.
    pub(crate) abandoned: Vec<u64>,
    /// The writers of copies of the volume.
    pub(crate) rejected: BTreeSet<u64>,
}

impl Exclusions {
    /// Returns whether `layer` is of no use to any reader.
    pub(crate) fn is_invalid(&self, bug: Seeded, layer: &Layer) -> bool {
        self.rejected.contains(&layer.to.writer)
            || (self.abandoned.contains(&layer.id) && bug != Some(Bug::LateLayerUsed))
    }

    /// Logs the rejected writers as the names of their layers have them, if there are any.
    pub(crate) fn log_rejected(&self) {
        if !self.rejected.is_empty() {
            let writers = Vec::from_iter(self.rejected.iter().map(|writer| format!("{writer:x}")));
            tracing::warn!(?writers, "the backup hides any layers of a copy of this cluster");
        }
    }

    pub(crate) fn is_expired(&self, layer: &Layer) -> bool {
        let start = self.expired.partition_point(|other| other.to < layer.to);
        let later = self.expired.iter().skip(start);
        // The spans of one writer do not overlap.
        let span =
            later.clone().find(|other| other.is_span() && other.to.writer == layer.to.writer);
        later
            .take_while(|other| other.to == layer.to)
            .chain(span)
            .any(|other| other.includes(layer))
    }

    pub(crate) fn expire(&mut self, layers: &[Layer]) {
        self.expired.extend(layers);
        self.expired.sort_unstable();
        self.expired.dedup();
    }

    /// Adds `ids`, and returns those that it has room for.
    pub(crate) fn abandon(&mut self, ids: &BTreeSet<u64>) -> BTreeSet<u64> {
        let added: BTreeSet<u64> = ids.iter().copied().take(ABANDONED_MAX).collect();
        self.abandoned.retain(|id| !added.contains(id));
        self.abandoned.extend(&added);
        self.abandoned.drain(..self.abandoned.len().saturating_sub(ABANDONED_MAX));
        added
    }
}
