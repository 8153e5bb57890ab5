//! Decides which of several copies of a volume may write to its repository.
//!
//! A copy that starts looks like a successor. But a successor fences the writer before it, and a
//! copy cannot. So a writer that finds another's claim, and still has its volume, is the original.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::bugs::{Bug, Seeded};
use crate::catalog::Catalog;
use crate::layer::{Kind, Layer, Point};

/// For how long a claim can be contested. Later, the writer that it replaced may be a machine that
/// was suspended, and has been given up.
pub(crate) const CONTEST_PERIOD: Duration = Duration::from_secs(600);

/// Returns whether a writer that has had its claim for `held` milliseconds must establish it before
/// anything expires. From then on, the retention may take the point at which a copy has branched.
pub(crate) fn outlasts_retention(bug: Seeded, held: i64, retention: i64) -> bool {
    held >= retention && bug != Some(Bug::ContestOutlastsRetention)
}

/// Returns whether a writer with the catalog `own` may take back a repository in which it has
/// `found` another. A copy leaves the original's newest point restorable. Without that point, the
/// repository has been replaced, and may be the only one with its layers.
pub(crate) fn may_reclaim(bug: Seeded, own: &Catalog, found: &Catalog) -> bool {
    let mut routed = found.layers().iter().filter(|layer| found.last_layer(layer.to).is_some());
    let newest = own.layers().last();
    newest.is_none_or(|newest| routed.any(|layer| layer.to == newest.to || layer.includes(newest)))
        || bug == Some(Bug::OtherRepositoryContested)
}

/// Returns the points that a volume's history must have for its writer to take a repository.
/// `recent` are the writers since the history's cut.
///
/// The newest layer is not enough: an upload may land in a repository that has just been put in
/// place of the writer's own. So the last one of each recent writer counts too, and unless the
/// `claimant` is among them, the newest one with a chain.
pub(crate) fn required_points(
    bug: Seeded,
    found: &Catalog,
    recent: &BTreeSet<u64>,
    claimant: Option<u64>,
) -> Vec<Point> {
    // A copy that rewinds itself leaves a link, which must not make it the owner.
    let layers = found.layers().iter().filter(|layer| layer.kind != Kind::Link);
    let ends = layers.map(|layer| layer.to);
    let mut required = Vec::from_iter(ends.clone().next_back());
    if bug != Some(Bug::AncestorsBranchIgnored) {
        required
            .extend(recent.iter().filter_map(|own| ends.clone().rfind(|end| end.writer == *own)));
    }
    if claimant.is_none_or(|own| !recent.contains(&own)) && bug != Some(Bug::StrayLayerTrusted) {
        required.extend(ends.clone().rfind(|end| found.last_layer(*end).is_some()));
    }
    required
}

/// Returns the writers whose layers were copied in from another branch: they are not `possible` in
/// the volume's history, and its newest state does not descend from them.
pub(crate) fn strangers(bug: Seeded, found: &Catalog, possible: &BTreeSet<u64>) -> BTreeSet<u64> {
    if bug == Some(Bug::MergedLayersAdopted) {
        return BTreeSet::new();
    }
    let writers = |layers: &[Layer]| BTreeSet::from_iter(layers.iter().map(|own| own.to.writer));
    let newest = found.exact().rfind(|layer| possible.contains(&layer.to.writer));
    let chain = newest.and_then(|newest| found.chain(newest.to).ok()).unwrap_or_default();
    &(&writers(found.layers()) - possible) - &writers(&chain)
}

/// Returns whether the catalog that was `stored` under that claim number has landed in a repository
/// that was put in place of its writer's own. It may hide the layers that tell the two apart.
/// `is_recent` says whether the claimant has opened the volume since the history's cut.
pub(crate) fn is_stray_catalog(bug: Seeded, stored: u64, newest: Claim, is_recent: bool) -> bool {
    stored > newest.number && !is_recent && bug != Some(Bug::StrayCatalogTrusted)
}

/// A writer's claim to a repository. The one with the highest number holds.
#[derive(
    Clone, Copy, Debug, Default, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize,
)]
pub(crate) struct Claim {
    pub(crate) number: u64,
    pub(crate) writer: u64,
    /// The number of the last claim that can no longer be contested.
    pub(crate) established: u64,
}

impl Claim {
    /// Returns the claim with which its writer ends the [`CONTEST_PERIOD`].
    pub(crate) const fn establish(self) -> Self {
        Self { number: self.number + 1, established: self.number + 1, ..self }
    }
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Verdict {
    /// Write this claim, unless the newest layer is not in the volume's history.
    Take(Claim),
    /// Write this claim, and reject the layers of the copy, if [`may_reclaim`].
    Reclaim(Claim),
    Refuse,
}

/// Judges the `newest` claim for `writer`, whose last claim was `own`. The writer must have
/// confirmed its epoch after it read the claim. `is_ancestor` says whether its volume's history has
/// the claimant.
pub(crate) fn judge(
    bug: Seeded,
    writer: u64,
    own: Option<Claim>,
    newest: Option<Claim>,
    is_ancestor: bool,
) -> Verdict {
    let last = Claim { writer, ..newest.max(own).unwrap_or_default() };
    let next = Claim { number: last.number + 1, ..last };
    let Some((own, newest)) = own.zip(newest) else { return Verdict::Take(next) };
    // The original is an ancestor of its copy too, but its claim is established at once.
    let is_final = newest.established > own.number && bug != Some(Bug::ClaimsNeverEstablished);
    // A copy claims after this writer. An older claim is from an earlier state of the repository,
    // and a cut may have removed its writer from the history.
    let is_later = newest.number >= own.number || bug == Some(Bug::OlderClaimContested);
    if is_final && newest.writer != writer {
        Verdict::Refuse
    } else if (is_final || (is_later && !is_ancestor)) && bug != Some(Bug::CopiesNotRejected) {
        Verdict::Reclaim(last.establish())
    } else {
        Verdict::Take(next)
    }
}
