//! Simulation tests of four nodes that reach the writer, but not each other.
#![allow(clippy::indexing_slicing)]

use std::time::Duration;

use quorate_runtime::answer::Outcome;
use quorate_volume::volume::BACKTRACK_WINDOW_LSNS;
use quorate_wire::consistency::Consistency;

use super::steady::{Steady, WRITER};

/// More than fit in one gossip response.
const PAGES: u64 = 700;

/// With this backtrack window, the missed records are collected, and a base has to be copied.
const SHORT_WINDOW: u64 = 16;

/// Returns a cluster whose first zone has missed commits, and cannot reach the second zone. The
/// third zone is down.
fn divided(seed: u64, window: u64) -> Steady {
    let mut steady = Steady::start_with(seed, window);
    steady.run_for(Duration::from_secs(1));
    for node in [0, 1] {
        steady.power_off(node);
        steady.part(node, &[2, 3], true);
    }
    for version in [0, 1] {
        for page in 0..PAGES {
            let written = steady.write(page, &(page + version).to_le_bytes());
            steady.wait(&written);
        }
        steady.run_for(Duration::from_secs(30));
    }
    assert_eq!(steady.nodes[&2].1.status().base.get() > 0, window == SHORT_WINDOW);
    [4, 5].into_iter().for_each(|node| steady.power_off(node));
    [0, 1].into_iter().for_each(|node| steady.power_on(node));
    steady
}

/// Commits a write, and reads every earlier one from the first zone alone.
fn check_caught_up(steady: &mut Steady) {
    let written = steady.write(PAGES, b"last");
    steady.wait(&written);
    steady.run_for(Duration::from_secs(30));
    for node in [2, 3] {
        assert_eq!(steady.nodes[&node].1.connections(), (1, 2), "a detour stays open");
    }
    steady.part(WRITER, &[2, 3], true);
    for page in 0..PAGES {
        let read = steady.read(page, Consistency::Snapshot);
        assert_eq!(steady.wait(&read).bytes, (page + 1).to_le_bytes());
    }
}

#[test]
fn commits_resume_through_the_writer() {
    for (seed, window) in (1..).zip([BACKTRACK_WINDOW_LSNS, SHORT_WINDOW].repeat(3)) {
        check_caught_up(&mut divided(seed, window));
    }
}

#[test]
fn a_recovery_completes_through_the_writer() {
    for (seed, window) in (1..).zip([BACKTRACK_WINDOW_LSNS, SHORT_WINDOW].repeat(3)) {
        let mut steady = divided(seed, window);
        let opening = steady.begin_to_take_over();
        steady.switch_to_other();
        steady.wait(&opening);
        check_caught_up(&mut steady);
    }
}

#[test]
fn commits_wait_while_the_sources_refuse_a_detour() {
    let mut steady = divided(7, BACKTRACK_WINDOW_LSNS);
    let refuse = |steady: &Steady, is_on| {
        [2, 3].into_iter().for_each(|node| steady.world.with(|state| state.refuse(node, is_on)));
    };
    refuse(&steady, true);
    let written = steady.write(PAGES, b"waits");
    steady.run_for(Duration::from_secs(30));
    assert!(matches!(written.take(), Outcome::NotYet));
    refuse(&steady, false);
    steady.wait(&written);
}
