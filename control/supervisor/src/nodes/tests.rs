#![allow(clippy::unwrap_used)]

use quorate_core::id::{Incarnation, Position};

use super::*;
use crate::up::tests::open;

fn disk(position: usize, incarnation: u32) -> SegmentId {
    let position = Position::new(position).unwrap();
    SegmentId { position, incarnation: Incarnation::new(incarnation) }
}

fn is_lost(outcome: Result<(Node, bool), Unprovided>) -> bool {
    matches!(outcome, Err(Unprovided::Lost(_)))
}

/// An empty disk with a reused identity would be counted as holding the old disk's records.
#[test]
fn a_disk_is_never_provided_twice() {
    let directory = tempfile::tempdir().unwrap();
    let (context, layout) = open(directory.path());
    let owner = Owner::unrecorded(&context);
    let (node, is_added) = enlist(&owner, 5, disk(6, 1)).unwrap();
    assert_eq!((&*node.name, &*node.zone, is_added), ("c3", "c", true));
    assert_eq!(enlist(&owner, 5, disk(6, 1)).unwrap(), (node, false));
    assert!(is_lost(enlist(&owner, 0, disk(6, 1))), "it is in another zone");
    retire(&owner, &Vec::from_iter((0..NODES).map(|position| disk(position, 0)))).unwrap();
    assert!(is_lost(enlist(&owner, 5, disk(6, 1))));

    drop(layout);
    let (context, _layout) = open(directory.path());
    let owner = Owner::unrecorded(&context);
    assert!(is_lost(enlist(&owner, 5, disk(6, 1))));
    assert_eq!(enlist(&owner, 5, disk(6, 2)).unwrap().0.name, "c4");
}

#[test]
fn a_node_that_has_had_a_log_never_starts_without_it() {
    let directory = tempfile::tempdir().unwrap();
    let (context, layout) = open(directory.path());
    let log = directory.path().join("b1").join(quorate_runtime::env::real::LOG_NAME);
    std::fs::write(&log, "").unwrap();
    record_logs(&context).unwrap();
    std::fs::remove_file(log).unwrap();

    drop(layout);
    let (context, _layout) = open(directory.path());
    let metadata = context.metadata().unwrap();
    let usable = Vec::from_iter(context.usable_nodes(&metadata).iter().map(|node| &*node.name));
    assert_eq!(usable, ["a1", "a2", "b2", "c1", "c2"]);
}
