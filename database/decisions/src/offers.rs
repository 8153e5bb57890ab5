//! Keeps a region from losing the only copy of a commit to another region's offer.
//!
//! [`Region::admit`] orders terms. This adds what the order cannot show: whether the offering
//! region has ever had this region's state.

use quorate_core::global::{Offer, Point, Region, Role, Term};
use quorate_core::lsn::Lsn;
use quorate_core::rules::Rules;

use super::{DatabaseBug, Seeded};

/// What a region does about an offer, provided that [`Region::admit`] allows it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum OfferVerdict {
    /// Go ahead. A primary always saves its state when it steps down.
    Accept,
    /// Save the state at this LSN of the region's own volume, and then go ahead.
    SaveFirst(Lsn),
    /// Refuse: neither promotion is known to be the later one, so an operator must choose.
    Contest,
    /// Refuse: the region that it followed has been rebuilt, or reverted to an older copy, or its
    /// history is too short to rule that out.
    Foreign,
}

/// What a region knows about the promotion of its primary, which may be the region itself.
#[derive(Clone, Copy, Debug)]
pub struct Mandate {
    /// Whether that was a failover. It matters only in the primary.
    pub is_failover: bool,
    /// Whether it precedes the offering region's, by that region's [record](super::succession).
    pub is_overruled: bool,
}

/// Judges `offer` for `region`.
#[must_use]
pub fn judge<R: Rules>(
    bug: Seeded,
    region: &Region<R>,
    mandate: Mandate,
    offer: &Offer,
) -> OfferVerdict {
    let position = region.position();
    match (region.state().role, region.term()) {
        (Role::Primary { generation }, Some(term)) if offer.generation > generation => {
            let predecessor = position.map(|anchor| anchor.point.term.region);
            let is_later = generation == 0
                || mandate.is_overruled
                || has_followed(offer, Point { term, lsn: Lsn::ZERO })
                || (!mandate.is_failover && predecessor == Some(offer.lineage.region))
                || bug == Some(DatabaseBug::HigherGenerationWins);
            if is_later { OfferVerdict::Accept } else { OfferVerdict::Contest }
        }
        (Role::HandingOver { .. }, Some(term)) => {
            let end = region.handover().map(|handover| handover.lsn);
            let unsaved = end.filter(|lsn| !has_followed(offer, Point { term, lsn: *lsn }));
            unsaved.map_or(OfferVerdict::Accept, OfferVerdict::SaveFirst)
        }
        (Role::Secondary { source, .. }, _) if is_same_primary(source, offer.term()) => {
            // What it has from earlier primaries was judged when it began to follow this one.
            let point = position.map(|anchor| anchor.point);
            let point = point.filter(|point| is_same_primary(point.term, source));
            let point = point.unwrap_or(Point { term: source, lsn: Lsn::ZERO });
            if has_written(offer, point) || bug == Some(DatabaseBug::SourceNotChecked) {
                OfferVerdict::Accept
            } else if let Some(anchor) = position
                && bug == Some(DatabaseBug::ForgottenEpochTrusted)
                && offer.lineage.history.may_have_forgotten(point.lsn)
            {
                OfferVerdict::SaveFirst(anchor.local)
            } else {
                OfferVerdict::Foreign
            }
        }
        (Role::Secondary { source, .. }, _) => {
            let is_later = source.generation == 0
                || source.region == offer.lineage.region
                || mandate.is_overruled
                || has_followed(offer, Point { term: source, lsn: Lsn::ZERO })
                || bug == Some(DatabaseBug::SecondaryFollowsAnyFailover);
            if offer.generation > source.generation && !is_later {
                return OfferVerdict::Contest;
            }
            let is_kept = |point| has_written(offer, point) || has_passed(offer, region, point);
            let unsaved = position.filter(|anchor| {
                !is_kept(anchor.point) && bug != Some(DatabaseBug::SecondaryNotSaved)
            });
            unsaved.map_or(OfferVerdict::Accept, |anchor| OfferVerdict::SaveFirst(anchor.local))
        }
        (Role::Empty | Role::Primary { .. } | Role::HandingOver { .. }, _) => OfferVerdict::Accept,
    }
}

/// Returns whether two regions are known to come from different foundings. [`judge`] recognizes
/// that only within one generation, so a primary checks this before any other offer.
#[must_use]
pub fn are_foreign<Id: PartialEq>(bug: Seeded, own: Option<Id>, other: Option<Id>) -> bool {
    own.zip(other).is_some_and(|(own, other)| own != other)
        && bug != Some(DatabaseBug::FoundingsNotCompared)
}

fn is_same_primary(one: Term, other: Term) -> bool {
    (one.generation, one.region) == (other.generation, other.region)
}

/// Returns whether the offering region has followed the primary of `point` at least that far. The
/// LSNs of one volume rise from each epoch to the next.
fn has_followed(offer: &Offer, point: Point) -> bool {
    let mut reached = offer.lineage.anchors.iter().map(|anchor| anchor.point);
    reached.any(|reached| is_same_primary(reached.term, point.term) && reached.lsn >= point.lsn)
}

/// Returns whether the offering region has passed the `point` of `region` in the same epoch.
/// Another epoch may belong to a reverted copy of that primary.
fn has_passed<R: Rules>(offer: &Offer, region: &Region<R>, point: Point) -> bool {
    // An epoch without a write, as after a handover, has only given the same state another name.
    let own = region.state().anchors(Lsn::ZERO).map(|anchor| anchor.point);
    let mut names = own.filter(|own| is_same_primary(own.term, point.term) && own.lsn == point.lsn);
    names.any(|name| {
        let mut reached = offer.lineage.anchors.iter().map(|anchor| anchor.point);
        reached.any(|reached| reached.term == name.term && reached.lsn >= name.lsn)
    })
}

/// Returns whether the offering region's own volume has been at `point`, even if an operator has
/// backtracked it since. An epoch has a random instance, so no other founding has it.
fn has_written(offer: &Offer, point: Point) -> bool {
    let ranges = offer.lineage.history.since_cut().iter();
    let mut from = ranges.skip_while(|range| range.epoch() != point.term.epoch);
    point.term.region == offer.lineage.region
        && from.next().is_some()
        && from.next().map_or(point.lsn <= offer.lineage.vdl, |next| {
            next.is_backtrack() || point.lsn <= next.after()
        })
}
