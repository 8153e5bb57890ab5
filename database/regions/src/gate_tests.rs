//! Tests of the gate on one thread.
#![allow(clippy::unwrap_used)]

use std::task::{Context, Poll, Waker};
use std::time::Duration;

use quorate_core::id::RegionId;
use quorate_core::lsn::Lsn;
use quorate_fs::pages::CommitGate;
use quorate_runtime::clock::Timestamp;
use quorate_volume::volume::VolumeError;

use crate::gate::*;

const REGION: RegionId = RegionId::new(1);

fn at(seconds: u64) -> Timestamp {
    Timestamp::new(Duration::from_secs(seconds))
}

#[test]
fn a_bound_of_zero_is_synchronous() {
    let gate = LagGate::new(Lsn::new(10));
    let poll = |cpl| gate.poll(Lsn::new(cpl), &mut Context::from_waker(Waker::noop()));
    assert_eq!(poll(11), Poll::Ready(Ok(())));
    gate.set_bounds(&[(REGION, Some(Duration::ZERO))].into());
    gate.advance(REGION, Some(Lsn::new(10)));
    assert!(poll(12).is_pending() && gate.lag(REGION).lacks_unbounded);
    gate.advance(REGION, Some(Lsn::new(11)));
    assert!(poll(12).is_pending() && gate.lag(REGION).blocks);
    gate.advance(REGION, Some(Lsn::new(12)));
    assert_eq!((poll(12), poll(13)), (Poll::Ready(Ok(())), Poll::Pending));
    gate.set_bounds(&[(REGION, None)].into());
    assert_eq!(poll(13), Poll::Ready(Ok(())));
    gate.fail(VolumeError::Closed);
    assert_eq!(poll(14), Poll::Ready(Err(VolumeError::Closed)));
}

#[test]
fn a_region_that_has_lost_what_it_confirmed_is_not_bounded_until_it_has_that_again() {
    let gate = LagGate::new(Lsn::new(10));
    gate.set_bounds(&[(REGION, Some(Duration::ZERO))].into());
    gate.advance(REGION, Some(Lsn::new(20)));
    assert!(!gate.fall_back(REGION, Lsn::new(20)) && !gate.lag(REGION).lacks_unbounded);
    assert!(gate.fall_back(REGION, Lsn::new(15)) && gate.lag(REGION).lacks_unbounded);
    gate.advance(REGION, Some(Lsn::new(20)));
    assert!(!gate.lag(REGION).lacks_unbounded);
}

#[test]
fn commits_wait_while_the_oldest_missing_one_is_too_old_or_of_unknown_age() {
    let mut state = State { start: Lsn::new(10), ..State::default() };
    let mut waits = |reached: Option<u64>, cpl, second| {
        let bound = Some((Duration::from_secs(5), Lsn::ZERO));
        state.regions.insert(REGION, Follower { bound, reached: reached.map(Lsn::new) });
        state.record(Lsn::new(cpl), at(second));
        state.blocks(state.regions.get(&REGION).unwrap(), Lsn::new(cpl), at(second))
    };
    assert!(waits(None, 11, 0) && waits(Some(9), 11, 0));
    assert!(!waits(Some(11), 11, 1));
    assert!(!waits(Some(11), 12, 100), "idle time is not lag");
    assert!(!waits(Some(11), 13, 104));
    assert!(waits(Some(11), 14, 105));
    assert!(!waits(Some(12), 14, 106));
}

#[test]
fn a_long_outage_needs_little_memory_and_never_understates_the_lag() {
    let mut state = State::default();
    state.regions.insert(REGION, Follower { bound: None, reached: Some(Lsn::ZERO) });
    let end = 10 * WRITES_MAX as u64;
    (1..=end).for_each(|lsn| state.record(Lsn::new(lsn), at(lsn)));
    assert!(state.writes.len() <= WRITES_MAX);
    for reached in [0, 1, end / 2, end - 1] {
        let region = Follower { bound: None, reached: Some(Lsn::new(reached)) };
        assert!(state.lag(&region, at(end)).unwrap().as_secs() >= end - reached - 1);
    }
}
