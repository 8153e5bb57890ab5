//! Nodes that are given little memory.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use super::steady::{NODES, Pending, Steady};
use crate::answer::Outcome;
use crate::memory::Memory;
use crate::volume::{Committed, Consistency};

/// For so many records the nodes have room.
const RECORDS: u64 = 5000;

fn restart(steady: &mut Steady, records: u64) {
    steady.memory_bytes = Some(Memory::of(Memory::of_segment(records, 2 * records), None).needed);
    for node in 0..NODES {
        steady.power_off(node);
        steady.power_on(node);
    }
}

fn limited() -> Steady {
    let mut steady = Steady::start_with(1, 500);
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

/// What can be discarded must never keep a write waiting for good.
#[test]
fn pages_that_fit_are_overwritten_for_ever() {
    let mut steady = limited();
    let pages: Vec<u64> = (0..200).collect();
    for turn in 0..400u32 {
        let write = steady.write_all(&pages, &turn.to_le_bytes());
        steady.wait(&write);
    }
}

#[test]
fn writes_wait_for_memory_and_reads_go_on() {
    let mut steady = limited();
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

/// Without a writer nobody reads.
#[test]
fn a_volume_opens_on_full_nodes() {
    let mut steady = limited();
    fill(&mut steady);
    let writer = steady.writer;
    steady.world.with(|state| state.freeze(writer, false));
    let opening = steady.stand_by();
    steady.wait(&opening);
}
