//! Simulation tests of nodes with little memory.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use quorate_runtime::answer::Outcome;
use quorate_server::usage::{Share, Total, Usage};
use quorate_wire::consistency::{Committed, Consistency};
use quorate_wire::memory::Memory;
use quorate_wire::wire::Status;

use super::steady::{NODES, Pending, Steady};

/// The number of records for which the nodes have memory.
const RECORDS: u64 = 5000;

/// The node that falls behind.
const LAST: usize = NODES - 1;

const fn bytes_for(records: u64) -> u64 {
    Memory::of(Memory::of_segment(records, 2 * records), None).needed
}

fn restart(steady: &mut Steady, records: u64) {
    steady.memory_bytes = Some(bytes_for(records));
    for node in 0..NODES {
        steady.power_off(node);
        steady.power_on(node);
    }
}

fn limited(window: u64) -> Steady {
    let mut steady = Steady::start_with(1, window);
    restart(&mut steady, RECORDS);
    steady
}

/// Writes new pages; returns the first write that waits.
fn fill(steady: &mut Steady) -> Pending<Committed> {
    let mut writes = (0..2 * RECORDS).step_by(200).map(|first| {
        let write = steady.write_all(&(first..first + 200).collect::<Vec<_>>(), b"new");
        steady.run_for(Duration::from_secs(20));
        write
    });
    writes.find(|write| matches!(write.take(), Outcome::NotYet)).unwrap()
}

/// Garbage that can be collected must never block a write permanently.
#[test]
fn pages_that_fit_can_be_overwritten_indefinitely() {
    let mut steady = limited(500);
    let pages: Vec<u64> = (0..200).collect();
    for turn in 0..400u32 {
        let write = steady.write_all(&pages, &turn.to_le_bytes());
        steady.wait(&write);
    }
}

#[test]
fn more_pages_than_fit_into_memory_are_stored_and_copied() {
    let mut steady = limited(500);
    steady.power_off(LAST);
    for first in (0..10 * RECORDS).step_by(200) {
        let write = steady.write_all(&Vec::from_iter(first..first + 200), b"new");
        steady.wait(&write);
    }
    steady.power_on(LAST);
    assert_catches_up(&mut steady);
    assert!(last(&steady).records >= 10 * RECORDS, "{:?}", last(&steady));
}

#[test]
fn writes_wait_for_memory_and_reads_continue() {
    let mut steady = limited(4 * RECORDS);
    let waiting = fill(&mut steady);
    let statuses = || steady.nodes.values().map(|(_, node)| node.status());
    assert!(statuses().all(|status| status.records >= RECORDS));
    // One that has just made a checkpoint has a little more room.
    assert!(statuses().filter(|status| status.memory.is_full()).count() >= NODES / 2);
    let read = steady.read(7, Consistency::Strict);
    assert_eq!(steady.wait(&read).bytes, b"new");
    restart(&mut steady, 2 * RECORDS);
    steady.wait(&waiting);
}

/// Reads need a writer, so opening the volume must succeed on full nodes.
#[test]
fn a_volume_opens_on_full_nodes() {
    let mut steady = limited(4 * RECORDS);
    fill(&mut steady);
    let writer = steady.writer;
    steady.world.with(|state| state.freeze(writer, false));
    let opening = steady.stand_by();
    steady.wait(&opening);
}

impl Steady {
    /// Cuts the last node off from its peers. They also refuse the connections of a detour.
    fn isolate_last(&mut self, is_on: bool) {
        for peer in 0..LAST {
            self.part(LAST, &[peer], is_on);
            self.world.with(|state| state.refuse(peer, is_on));
        }
    }
}

/// Makes the last node miss a write, and then receive `writes` more of 200 pages while partitioned
/// from its peers.
fn fall_behind(steady: &mut Steady, writes: u32) {
    let pages: Vec<u64> = (0..200).collect();
    steady.run_for(Duration::from_secs(10));
    steady.power_off(LAST);
    steady.isolate_last(true);
    for turn in 0..=writes {
        let write = steady.write_all(&pages, &turn.to_le_bytes());
        steady.wait(&write);
        // The GC horizon rises with time.
        steady.run_for(Duration::from_millis(500));
        if turn == 0 {
            steady.power_on(LAST);
            steady.run_for(Duration::from_secs(5));
        }
    }
}

fn last(steady: &Steady) -> Status {
    steady.nodes.get(&LAST).unwrap().1.status()
}

/// Records above a gap cannot be collected, so they must not take the memory needed to fill the
/// gap.
#[test]
fn a_node_that_is_behind_keeps_room_to_catch_up() {
    let mut steady = limited(500);
    fall_behind(&mut steady, 50);
    assert!((200..RECORDS / 2).contains(&last(&steady).records), "{:?}", last(&steady));
    steady.isolate_last(false);
    steady.level();
}

/// Returns a cluster whose last node has far more above a hole than it will have memory for.
fn overfull() -> Steady {
    let mut steady = Steady::start_with(1, 500);
    fall_behind(&mut steady, 150);
    assert!(last(&steady).records > 5 * RECORDS);
    steady.memory_bytes = Some(bytes_for(RECORDS));
    steady
}

fn start_anew(steady: &mut Steady) {
    steady.power_off(LAST);
    steady.power_on(LAST);
}

fn assert_catches_up(steady: &mut Steady) {
    steady.isolate_last(false);
    let scl = steady.nodes.get(&0).unwrap().1.status().scl;
    steady.run_until(Duration::from_secs(60), |steady| last(steady).scl == scl);
    assert_eq!(steady.nodes.get(&LAST).unwrap().1.find_damage(last(steady).base), None);
}

/// Without dropping those records, the node could neither fetch from its peers nor free any memory.
#[test]
fn a_node_whose_memory_is_full_above_a_gap_catches_up() {
    let mut steady = overfull();
    start_anew(&mut steady);
    steady.run_for(Duration::from_secs(2));
    assert!(
        last(&steady).records > 5 * RECORDS,
        "the node must first wait for memory to be \
        freed"
    );
    steady.run_for(Duration::from_secs(10));
    // The dropped records stay dropped after a restart.
    start_anew(&mut steady);
    assert!(last(&steady).records < RECORDS, "{:?}", last(&steady));
    assert_catches_up(&mut steady);
}

/// Records set aside by a backtrack are dropped with the next write, which may need this very node.
#[test]
fn a_node_with_full_memory_catches_up_after_a_backtrack() {
    let mut steady = overfull();
    let point = steady.write(1, b"kept");
    let point = steady.wait(&point).cpl;
    let left = steady.write(1, b"left");
    steady.wait(&left);
    let back = steady.backtrack(point);
    steady.wait(&back);
    steady.run_for(Duration::from_secs(1));
    start_anew(&mut steady);
    assert_catches_up(&mut steady);
}

/// Two segments that each fetch most of the node's memory at once would both reinitialize forever.
#[test]
fn a_reinitialized_segment_waits_for_another_on_its_node() {
    let (mut steady, total) = (overfull(), Total::default());
    let mut other = Share::of(total.clone());
    other.set(Usage { behind: 1, ..Usage::default() });
    steady.total = Some(total);
    start_anew(&mut steady);
    steady.isolate_last(false);
    let scl = last(&steady).scl;
    steady.run_for(Duration::from_secs(60));
    assert!(last(&steady).records < RECORDS && last(&steady).scl == scl, "{:?}", last(&steady));
    drop(other);
    assert_catches_up(&mut steady);
}
