#![allow(clippy::unwrap_used, clippy::panic)]

use quorate_plane::{PlaneBug, SOUND};

use super::*;

fn run_seeds(seeds: std::ops::Range<u64>) {
    for seed in seeds {
        run(seed, SOUND).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
    }
}

#[test]
fn a_sample_of_seeds_passes() {
    run_seeds(0..200);
}

#[test]
#[ignore = "long: takes minutes"]
fn ten_thousand_seeds_pass() {
    std::thread::scope(|scope| {
        scope.spawn(|| run_seeds(0..5000));
        run_seeds(5000..10_000);
    });
}

#[test]
fn a_seed_reproduces_its_trace() {
    assert_eq!(run(7, SOUND).unwrap(), run(7, SOUND).unwrap());
    assert_ne!(run(7, SOUND).unwrap(), run(8, SOUND).unwrap());
}

/// Each search begins at a seed that is known to succeed, which saves minutes.
#[test]
fn each_seeded_bug_violates_its_property() {
    for (bug, property, first) in [
        (PlaneBug::RunsUnadmitted, Property::AdmittedFirst, 0),
        (PlaneBug::AdmittedUnchecked, Property::RevertedDiskUnused, 56),
        (PlaneBug::StallCountsAsHang, Property::SymptomObserved, 2),
        (PlaneBug::FreezeCounts, Property::SymptomObserved, 94),
        (PlaneBug::ShutdownUnordered, Property::NodesStopLast, 1),
        (PlaneBug::KillsBelowQuorum, Property::LoglessNodeSpared, 424),
        (PlaneBug::NodesLeaveFirst, Property::CleanStop, 1),
        (PlaneBug::FencedRestarted, Property::MountKeepsVolume, 40),
        (PlaneBug::RunsAmongForeign, Property::OutnumberedRunsNothing, 63),
        (PlaneBug::HungDiskKept, Property::Available, 39),
        (PlaneBug::HungPostmasterKept, Property::Available, 28),
        (PlaneBug::UnattendedKept, Property::Available, 64),
        (PlaneBug::FailedStartKept, Property::Available, 131),
        (PlaneBug::ZoneIgnored, Property::Settles, 32),
    ] {
        let violated = |seed| run(seed, Some(bug)).is_err_and(|found| found.property == property);
        assert!((first..first + 1000).any(violated), "{bug:?}");
    }
}

/// Returns a cluster at its full strength, with an empty trace.
fn settled(shape: Shape, bug: Seeded) -> World {
    let mut world = World::new(shape, 1, bug);
    world.settle().unwrap();
    world.take_trace();
    world
}

#[test]
fn every_operation_ends_after_every_mishap_in_every_step() {
    for shape in [Shape::One, Shape::Three] {
        let start = settled(shape, SOUND);
        for (kind, steps) in
            Kind::all(shape).iter().flat_map(|kind| (0..STEPS).map(move |it| (*kind, it)))
        {
            for mishap in Fault::mishaps(&start, kind, 0, start.coordinator(0)) {
                let (world, duration) = (&mut settled(shape, SOUND), Duration::from_secs(20));
                interrupt(world, Fault::Operate(kind, 0), steps, &[mishap], duration)
                    .unwrap_or_else(|violation| panic!("{violation}"));
            }
        }
    }
}

#[test]
fn each_seeded_bug_of_operations_violates_its_property() {
    use Fault::{ClientsLeave, Crash, Freeze, Operate, PowerLoss};
    use Kind::{Backtrack, Stop};
    use PlaneBug::*;

    let abandoned = [Freeze(0), ClientsLeave];
    for (bug, property, kind, steps, mishaps, seconds) in [
        (PermitNeverExpires, Property::RollbackIsTrue, Backtrack, 5, &[Freeze(0)][..], 20),
        (PermitNeverExpires, Property::ActsOnlyAttended, Stop, 5, &abandoned, 5),
        (ArrivalAttends, Property::ActsOnlyAttended, Backtrack, 2, &abandoned, 5),
        (
            OperationsOverlap,
            Property::OperationsTakeTurns,
            Backtrack,
            2,
            &[Operate(Backtrack, 0)],
            5,
        ),
        (HaltedOrphans, Property::Settles, Stop, 6, &[PowerLoss(0)], 20),
        (RestartUnnoticed, Property::Settles, Backtrack, 2, &[Crash(0)], 5),
    ] {
        let violated = |bug| {
            let (world, duration) = (&mut settled(Shape::Three, bug), Duration::from_secs(seconds));
            let outcome = interrupt(world, Operate(kind, 0), steps, mishaps, duration);
            outcome.err().map(|violation| violation.property)
        };
        assert_eq!((violated(SOUND), violated(Some(bug))), (None, Some(property)), "{bug:?}");
    }
}

/// Returns the trace of an operation with `mishaps` that follow so many `steps`, and last 20 s.
fn interrupted(kind: Kind, steps: u32, mishaps: &[Fault]) -> String {
    let world = &mut settled(Shape::Three, SOUND);
    interrupt(world, Fault::Operate(kind, 0), steps, mishaps, Duration::from_secs(20)).unwrap();
    let mut trace = world.take_trace();
    trace.retain(|line| ["operation", "fault", "heal"].iter().any(|word| line.contains(word)));
    trace.join("\n")
}

#[test]
fn a_supervisor_that_freezes_with_a_permit_does_not_act_later() {
    insta::assert_snapshot!(interrupted(Kind::Backtrack, 5, &[Fault::Freeze(0)]), @"
    00.0 fault Operate(Backtrack, 0)
    00.5 fault Freeze(0)
    14.3 m2: take over operation 0
    17.4 m2: operation 0: RolledBack
    20.5 heal Freeze(0)
    ");
}

#[test]
fn the_next_supervisor_reports_a_stop_that_has_taken_effect() {
    insta::assert_snapshot!(interrupted(Kind::Stop, 6, &[Fault::PowerLoss(0)]), @"
    00.0 fault Operate(Stop, 0)
    00.6 m1: operation 0 acts
    00.6 fault PowerLoss(0)
    03.8 m2: take over operation 0
    06.9 m2: operation 0: Succeeded
    20.6 heal PowerLoss(0)
    ");
}

#[test]
fn an_operation_without_a_client_is_given_up() {
    insta::assert_snapshot!(interrupted(Kind::Backtrack, 1, &[Fault::ClientsLeave]), @"
    00.0 fault Operate(Backtrack, 0)
    00.1 fault ClientsLeave
    10.3 m1: operation 0: RolledBack
    20.1 heal ClientsLeave
    ");
}

#[test]
fn the_second_of_two_operators_is_refused() {
    let second = Fault::Operate(Kind::Backtrack, 0);
    insta::assert_snapshot!(interrupted(Kind::Backtrack, 2, &[second]), @"
    00.0 fault Operate(Backtrack, 0)
    00.2 fault Operate(Backtrack, 0)
    00.5 m1: operation 1: RolledBack
    00.6 m1: operation 0 acts
    02.2 m1: operation 0: Succeeded
    20.2 heal Operate(Backtrack, 0)
    ");
}

#[test]
fn a_failover_of_one_database_leaves_the_other_alone() {
    let mut world = World::new(Shape::Three, 2, SOUND);
    world.settle().unwrap();
    world.take_trace();
    world.inject(Fault::HungPostmaster(1));
    world.advance(Duration::from_secs(20)).unwrap();
    insta::assert_snapshot!(world.take_trace().join("\n"), @"
    00.0 fault HungPostmaster(1)
    12.1 m1: abort other.writer: HungPostmaster
    12.2 m3: spawn other.writer
    12.4 m1: spawn other.writer
    13.1 m2: the primary is open under other.writer
    13.5 m3: stop other.writer
    ");
}

#[test]
fn a_node_on_an_older_copy_of_its_disk_is_replaced() {
    insta::assert_snapshot!(script(Shape::Three, &[(Fault::RevertDisk(5), 20)]), @"
    00.0 fault RevertDisk(5)
    00.2 m3: spawn c1
    00.2 m3: spawn reader1
    10.5 m1: replace c2
    12.5 m3: spawn c3
    ");
}

/// Injects each fault, and then lets that many seconds pass. Returns the trace.
fn script(shape: Shape, steps: &[(Fault, u64)]) -> String {
    let mut world = settled(shape, SOUND);
    for (fault, seconds) in steps {
        world.inject(*fault);
        world.advance(Duration::from_secs(*seconds)).unwrap();
    }
    world.take_trace().join("\n")
}

#[test]
fn a_hung_postmaster_fails_over_on_one_machine() {
    let trace = script(Shape::One, &[(Fault::HungPostmaster(0), 20)]);
    insta::assert_snapshot!(trace, @"
    00.0 fault HungPostmaster(0)
    12.1 m1: abort writer: HungPostmaster
    12.4 m1: spawn writer
    13.2 m1: the primary is open under standby
    ");
}

#[test]
fn a_hung_postmaster_without_a_standby_is_restarted() {
    let trace = script(Shape::LoneWriter, &[(Fault::HungPostmaster(0), 20)]);
    insta::assert_snapshot!(trace, @"
    00.0 fault HungPostmaster(0)
    12.1 m1: abort writer: HungPostmaster
    12.4 m1: spawn writer
    13.5 m1: the primary is open under writer
    ");
}

#[test]
fn a_hung_postmaster_fails_over_on_three_machines() {
    let trace = script(Shape::Three, &[(Fault::HungPostmaster(0), 20)]);
    insta::assert_snapshot!(trace, @"
    00.0 fault HungPostmaster(0)
    12.1 m1: abort writer: HungPostmaster
    12.2 m3: spawn writer
    12.4 m1: spawn writer
    13.1 m2: the primary is open under writer
    13.5 m3: stop writer
    ");
}

#[test]
fn a_machine_with_a_hung_disk_gives_up_the_primary() {
    let trace = script(Shape::Three, &[(Fault::HungDisk(0), 30)]);
    insta::assert_snapshot!(trace, @"
    00.0 fault HungDisk(0)
    15.1 m1: abort writer: HungDisk
    15.1 m1: stop writer
    16.1 m2: the primary is open under writer
    18.0 m3: spawn writer
    ");
}

#[test]
fn the_primary_of_a_frozen_supervisor_is_fenced() {
    let trace = script(Shape::Three, &[(Fault::Freeze(0), 30)]);
    insta::assert_snapshot!(trace, @"
    00.0 fault Freeze(0)
    07.9 m3: spawn writer
    13.1 m2: stop writer
    13.3 m2: spawn writer, which takes over
    14.4 m2: the primary is open under writer
    ");
}

#[test]
fn the_last_running_supervisor_gets_the_primary() {
    let trace = script(Shape::Three, &[(Fault::Freeze(0), 0), (Fault::Freeze(1), 40)]);
    insta::assert_snapshot!(trace, @"
    00.0 fault Freeze(0)
    00.0 fault Freeze(1)
    03.0 m3: spawn writer
    13.2 m3: stop writer
    13.4 m3: spawn writer, which takes over
    14.5 m3: the primary is open under writer
    ");
}

#[test]
fn the_primary_leaves_a_machine_that_no_other_reaches() {
    let trace = script(Shape::Three, &[(Fault::Unreachable(0), 30)]);
    insta::assert_snapshot!(trace, @"
    00.0 fault Unreachable(0)
    07.9 m3: spawn writer
    13.1 m1: abort writer: Unreachable
    14.1 m2: the primary is open under writer
    ");
}

#[test]
fn one_machine_stops_its_replicas_first_and_its_nodes_last() {
    let trace = script(Shape::One, &[(Fault::StopAll, 10)]);
    insta::assert_snapshot!(trace, @"
    00.0 fault StopAll
    00.2 m1: stop reader1
    00.4 m1: stop standby
    00.4 m1: stop writer
    01.5 m1: stop a1
    01.5 m1: stop a2
    01.5 m1: stop b1
    01.5 m1: stop b2
    01.5 m1: stop c1
    01.5 m1: stop c2
    01.7 m1: exit
    ");
}

#[test]
fn nodes_wait_for_the_primary_of_another_machine() {
    let trace = script(Shape::Three, &[(Fault::StopAll, 20)]);
    insta::assert_snapshot!(trace, @"
    00.0 fault StopAll
    00.1 m3: spawn writer
    00.4 m1: stop writer
    00.4 m2: stop writer
    00.4 m3: stop reader1
    00.4 m3: stop writer
    01.5 m1: stop a1
    01.5 m1: stop a2
    01.5 m2: stop b1
    01.5 m2: stop b2
    01.5 m3: stop c1
    01.5 m3: stop c2
    01.7 m1: exit
    01.7 m2: exit
    01.7 m3: exit
    ");
}

#[test]
fn a_node_without_a_log_is_spared_whenever_another_exits() {
    for ticks in 0..25 {
        let mut world = settled(Shape::One, SOUND);
        world.inject(Fault::DeleteLog(0));
        world.advance(TICK * ticks).unwrap();
        world.inject(Fault::KillNode(2));
        world.advance(TICK * 2).unwrap();
    }
}

#[test]
fn a_pause_holds_restarts_on_one_machine() {
    let trace = script(Shape::One, &[(Fault::PauseRepairs, 1), (Fault::KillNode(0), 20)]);
    insta::assert_snapshot!(trace, @"
    00.0 fault PauseRepairs
    01.0 fault KillNode(0)
    ");
}

#[test]
fn a_lost_disk_is_replaced_in_its_zone() {
    let trace = script(Shape::Three, &[(Fault::LoseDisk(5), 20)]);
    insta::assert_snapshot!(trace, @"
    00.0 fault LoseDisk(5)
    10.3 m1: replace c2
    12.3 m3: spawn c3
    ");
}

#[test]
fn a_spare_takes_the_nodes_of_a_lost_machine() {
    let trace = script(Shape::Five, &[(Fault::PowerLoss(0), 620)]);
    insta::assert_snapshot!(trace, @"
    00.0 fault PowerLoss(0)
    01.5 m2: the primary is open under writer
    03.0 m3: spawn writer
    602.1 m2: replace a1
    604.1 m4: spawn a3
    604.3 m2: replace a2
    606.3 m4: spawn a4
    ");
}

/// The first machine's primary still looks open, because it reaches no node to learn otherwise.
#[test]
fn a_fenced_primary_does_not_become_current_when_its_successor_is_cut_off() {
    let primary_for_the_third = |bug| {
        let mut world = settled(Shape::Three, bug);
        world.inject(Fault::Cut(0, 1));
        world.inject(Fault::Cut(0, 2));
        world.advance(Duration::from_secs(2)).unwrap();
        world.inject(Fault::Cut(2, 1));
        world.advance(Duration::from_secs(4)).unwrap();
        world.hosts[2].report().unwrap().main().primary.clone()
    };
    assert_eq!(primary_for_the_third(SOUND), None);
    assert_eq!(primary_for_the_third(Some(PlaneBug::EpochForgotten)), Some((1, "m1".into())));
}

/// The stop would wait behind the start of a node, and the standby may be the primary by then.
#[test]
fn a_spare_standby_is_not_stopped_while_its_machine_waits_for_a_disk() {
    let is_stopped = |bug| {
        let mut world = settled(Shape::Three, bug);
        world.inject(Fault::PowerLoss(1));
        world.advance(Duration::from_secs(5)).unwrap();
        world.inject(Fault::HungDisk(2));
        world.inject(Fault::KillNode(5));
        world.heal(Fault::PowerLoss(1));
        world.advance(Duration::from_secs(5)).unwrap();
        world.take_trace().iter().any(|line| line.ends_with("m3: stop writer"))
    };
    assert!(!is_stopped(SOUND));
    assert!(is_stopped(Some(PlaneBug::StopsLate)));
}
