//! A recovery that misses or undoes a backtrack depends on the records that it set aside, which
//! gossip does not copy.
#![allow(
    clippy::indexing_slicing,
    clippy::unwrap_used,
    reason = "a test stops where something is not as it should be"
)]

use quorate_core::consistency::Vdl;
use quorate_core::effect::{CommandRefusal, Report, WriterInput};
use quorate_core::image::SegmentImage;
use quorate_core::lsn::Lsn;
use quorate_core::message::ToSegment;

use crate::support::{Cluster, Envelope, WIDE, geometry};

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;
const D: usize = 3;
const E: usize = 4;
const F: usize = 5;

/// A volume with three commits in its first group. E and F were down for the last.
struct Written {
    cluster: Cluster,
    first: Lsn,
    middle: Lsn,
    last: Lsn,
    /// The state of A before the last commit.
    prefix: SegmentImage,
}

fn written(groups: u32) -> Written {
    let mut cluster = Cluster::opened(geometry(groups, WIDE));
    let first = commit(&mut cluster, 0);
    let middle = commit(&mut cluster, 0);
    let prefix = cluster.segment(0, A).durable().clone();
    cluster.down(&[E, F]);
    let last = commit(&mut cluster, 0);
    Written { cluster, first, middle, last, prefix }
}

fn commit(cluster: &mut Cluster, page: u64) -> Lsn {
    cluster.write(cluster.writers.len() - 1, &[page]).unwrap();
    cluster.settle().unwrap();
    end(cluster).unwrap()
}

/// Returns the VDL of the last writer, if it is open.
fn end(cluster: &Cluster) -> Option<Lsn> {
    cluster.writers.last().unwrap().vdl().map(Vdl::lsn)
}

/// Lets the recovery in progress seal only `sealed`, and install its history only on `installed`.
fn interrupt(cluster: &mut Cluster, sealed: &[usize], installed: &[usize]) {
    cluster.down(&[]);
    while let Some(envelope) = cluster.flight.pop_front() {
        let arrives = match &envelope {
            Envelope::Segment { node, message: ToSegment::Seal(_), .. } => sealed.contains(node),
            Envelope::Segment { node, .. } => installed.contains(node),
            Envelope::Writer { .. } => true,
        };
        if arrives {
            cluster.deliver(envelope).unwrap();
        }
        for node in 0..cluster.nodes.len() {
            cluster.sync(node, 0).unwrap();
        }
    }
}

/// A loses the last commit and the backtrack. Whether or not it copies the backtrack's history from
/// B, a recovery that hears A, E and F must not decide without that commit.
#[test]
fn damage_after_a_failed_backtrack_loses_no_commit() {
    for repairs_under_backtrack in [true, false] {
        let Written { mut cluster, first, last, prefix, .. } = written(1);
        assert!(cluster.backtrack(first).unwrap());
        interrupt(&mut cluster, &[A, B, C], &[A, B, C]);
        cluster.damage(A, prefix);
        if repairs_under_backtrack {
            cluster.down(&[C, D, E, F]);
            cluster.gossip().unwrap();
            assert!(cluster.segment(0, A).durable().aside().is_some());
        }

        cluster.recover().unwrap();
        interrupt(&mut cluster, &[D, E, F], &[E, F]);
        cluster.down(&[B, C, D]);
        cluster.gossip().unwrap();
        cluster.recover().unwrap();
        cluster.gossip().unwrap();

        cluster.down(&[]);
        cluster.recover().unwrap();
        cluster.gossip().unwrap();
        assert_eq!(end(&cluster), Some(last));
        assert!(cluster.segment(0, A).has_vote());
    }
}

/// The volume stays available meanwhile, even without a zone. The write may be in another group.
#[test]
fn the_first_write_after_a_backtrack_restores_the_vote() {
    for page in [0, 1] {
        let Written { mut cluster, first, prefix, .. } = written(2);
        assert!(cluster.backtrack(first).unwrap());
        cluster.settle().unwrap();
        cluster.damage(A, prefix);
        cluster.recover().unwrap();
        cluster.gossip().unwrap();
        assert_eq!(end(&cluster), Some(first));
        assert!(!cluster.segment(0, A).has_vote());

        assert!(commit(&mut cluster, page) > first);
        cluster.command(2, WriterInput::Publish).unwrap();
        cluster.gossip().unwrap();
        assert!(cluster.segment(0, A).has_vote(), "page {page}");
    }
}

#[test]
fn a_damaged_segment_with_the_whole_branch_needs_no_write() {
    let Written { mut cluster, first, .. } = written(1);
    let before_backtrack = cluster.segment(0, A).durable().clone();
    assert!(cluster.backtrack(first).unwrap());
    cluster.settle().unwrap();
    cluster.damage(A, before_backtrack);
    assert!(!cluster.segment(0, A).has_vote());
    cluster.gossip().unwrap();
    assert!(cluster.segment(0, A).has_vote());
}

/// If the undo were interrupted, a recovery could find it on three segments that lack a commit.
#[test]
fn an_undo_needs_a_write_quorum_with_the_records_up_to_its_target() {
    let Written { mut cluster, first, middle, last, .. } = written(1);
    cluster.down(&[]);
    assert!(cluster.backtrack(first).unwrap());
    cluster.settle().unwrap();

    for down in [A, D] {
        cluster.down(&[down]);
        assert!(!cluster.backtrack(last).unwrap());
    }
    let mut partial = cluster.clone();
    assert!(partial.backtrack(middle).unwrap());
    partial.gossip().unwrap();
    assert_eq!(end(&partial), Some(middle));

    cluster.down(&[]);
    assert!(cluster.backtrack(last).unwrap());
    cluster.gossip().unwrap();
    assert_eq!(end(&cluster), Some(last));
}

/// Segments that agree on a group's last record may all lack the next. Only A has the first half of
/// the last mini-transaction.
#[test]
fn an_undo_needs_one_segment_with_the_whole_branch() {
    let Written { mut cluster, first, last, .. } = written(2);
    cluster.down(&[]);
    cluster.gossip().unwrap();
    cluster.write(0, &[0, 1]).unwrap();
    let tip = cluster.writers[0].tail().unwrap();
    cluster.reach(0, &[A]).unwrap();
    cluster.reach(1, &[A, B, C, D, E, F]).unwrap();
    cluster.flight.clear();
    assert!(cluster.backtrack(first).unwrap());
    cluster.settle().unwrap();
    assert_eq!(cluster.writers[1].history().unwrap().branch().unwrap().tip(), tip);

    cluster.down(&[A]);
    assert!(!cluster.backtrack(tip).unwrap());
    cluster.down(&[]);
    assert!(cluster.backtrack(last).unwrap());
    cluster.gossip().unwrap();
    assert_eq!(end(&cluster), Some(last));
}

/// The write is not durable, but a competing recovery that finds it would discard the branch.
#[test]
fn a_write_cancels_an_undo_that_is_being_located() {
    let Written { mut cluster, first, last, .. } = written(1);
    assert!(cluster.backtrack(first).unwrap());
    cluster.settle().unwrap();

    let ticket = cluster.ticket();
    cluster.command(1, WriterInput::Locate { ticket, target: last }).unwrap();
    let requests = cluster.flight.clone();
    cluster.write(1, &[0]).unwrap();
    cluster.flight = requests;
    cluster.reports();
    cluster.settle().unwrap();
    assert_eq!(cluster.reports(), [(1, Report::Refused(CommandRefusal::TargetAhead))]);
}
