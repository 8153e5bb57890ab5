//! A global database, for what the models' short logs do not reach.
#![allow(clippy::unwrap_used)]

use quorate_core::global::{ANCHORS_MAX, Offer, Progress, Region, RegionRefusal, RegionState};
use quorate_core::id::RegionId;
use quorate_core::lsn::Lsn;
use quorate_core::truncation::{History, TruncationRange};

use crate::support::epoch;

fn region(number: u64, state: fn(RegionId) -> RegionState) -> Region {
    let (id, range) =
        (RegionId::new(number), TruncationRange::new(epoch(1), Lsn::ZERO, Lsn::new(1)));
    Region::new(id, History::new().with(range.unwrap()), state(id), Lsn::ZERO)
}

/// Returns a region that has followed `offer` through one write at each LSN up to `last`.
fn follower(number: u64, offer: &Offer, last: u64) -> Region {
    let mut follower = region(number, RegionState::empty);
    follower.step_down(offer, Lsn::ZERO).unwrap();
    follower.durable(Lsn::new(1));
    follower.follow(offer, Lsn::new(1)).unwrap();
    for lsn in (2..=last).map(Lsn::new) {
        follower.apply(Progress::At(lsn)).unwrap();
        follower.durable(lsn);
    }
    follower
}

/// A gap is how much too far back a copy after a backtrack may start.
#[test]
fn the_gaps_between_anchors_stay_below_twice_their_age() {
    let last = 50_000;
    let follower = follower(2, &region(1, RegionState::first).offer(Lsn::ZERO).unwrap(), last);
    let locals: Vec<u64> =
        follower.state().anchors(Lsn::new(last)).map(|it| it.local.get()).collect();
    assert_eq!((locals.len(), locals.last()), (ANCHORS_MAX + 1, Some(&last)));
    for (before, after) in [0].iter().chain(&locals).zip(&locals) {
        assert!(after - before <= 2 * (last - after + 1), "{locals:?}");
    }
}

#[test]
fn two_primaries_of_one_generation_refuse_each_other_until_one_is_promoted_again() {
    let offer = region(1, RegionState::first).offer(Lsn::ZERO).unwrap();
    let promote = |region: &mut Region, lsn| {
        assert_eq!(region.begin_promotion(0), Ok(None));
        region.promote(true).unwrap();
        region.durable(Lsn::new(lsn));
        region.offer(Lsn::new(lsn)).unwrap()
    };
    let (mut one, mut other) = (follower(2, &offer, 2), follower(3, &offer, 2));
    let offers = [promote(&mut one, 3), promote(&mut other, 3)];
    assert_eq!(one.admit(&offers[1]), Err(RegionRefusal::Conflict));
    assert_eq!(other.admit(&offers[0]), Err(RegionRefusal::Conflict));
    assert!(other.step_down(&promote(&mut one, 4), Lsn::new(3)).is_ok());
}
