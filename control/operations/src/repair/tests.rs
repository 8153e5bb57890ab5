#![allow(clippy::unwrap_used)]

use quorate_core::id::Incarnation;
use quorate_core::quorum::QuorumSet;
use quorate_wire::config::FIRST;
use quorate_wire::wire::members::MemberView;

use super::*;

/// A provisioner whose connection attempts fail with these errors, the last one first.
struct Refusing(Vec<ClientError>);

impl NodeProvisioner for Refusing {
    fn connect(&mut self) -> Result<Client, ClientError> {
        Err(self.0.pop().unwrap())
    }

    fn provide(&mut self, _: Position, _: SegmentId) -> Result<Place, ReplacementError> {
        Err(ReplacementError::NoNewcomer)
    }

    fn retire(&mut self, _: &[SegmentId]) -> Result<(), ReplacementError> {
        Ok(())
    }
}

/// A forced recovery fences the only writer, which is a standby until it takes over again.
#[test]
fn a_repair_waits_for_a_standby_to_take_over() {
    let mut provisioner = Refusing(vec![ClientError::Unexpected]);
    provisioner.0.extend((0..5).map(|_| ClientError::Hello(HelloRefusal::Standby)));
    let task = Task { group: FIRST, goal: Goal::Replace(None), patience: Duration::MAX };
    let error = run_all(&mut provisioner, task, &mut |_, _| ()).unwrap_err();
    assert!(matches!(error, ReplacementError::Client(ClientError::Unexpected)), "{error}");
}

/// Returns a group with a member that has caught up, and one that must reach LSN 1,000.
fn group(complete: u64, joining: u64) -> GroupMembers {
    let member = |(position, scl)| MemberView {
        position,
        incarnation: Incarnation::new(0),
        address: None,
        is_up: true,
        scl: Lsn::new(scl),
    };
    GroupMembers {
        group: FIRST,
        membership: Membership::genesis(QuorumSet::AURORA),
        is_settled: true,
        target: Lsn::new(1000),
        pgcl: Lsn::new(complete),
        members: Position::first(2).zip([complete, joining]).map(member).collect(),
    }
}

#[test]
fn copying_is_progress_and_client_writes_are_not() {
    let mut backlog = Backlog::new();
    let first = backlog.update(&group(1000, 0), &[(false, 500), (true, 0)]);
    assert_eq!(backlog.update(&group(1100, 0), &[(false, 600), (true, 100)]), first);
    assert_eq!(backlog.update(&group(1100, 0), &[(false, 600)]), first, "the new node is down");
    let base = backlog.update(&group(1100, 0), &[(false, 600), (true, 101)]);
    assert_ne!(base, first);
    assert_ne!(backlog.update(&group(1100, 1), &[]), base);
}
