//! The stored catalog and its spans give the same answers as a listing of everything.

use proptest::prelude::*;

use super::*;
use crate::catalog::RestorePoint;
use crate::repository::summary::Summary;

#[derive(Clone, Debug)]
enum Step {
    Writes(u64),
    Clock(i64),
    Rewind(prop::sample::Index),
    Snapshot,
    Merge,
    Seal,
    Enforce,
    Failover,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        10 => (1..12u64).prop_map(Step::Writes),
        6 => (1..5000i64).prop_map(Step::Clock),
        1 => (-8000..0i64).prop_map(Step::Clock),
        1 => any::<prop::sample::Index>().prop_map(Step::Rewind),
        1 => Just(Step::Snapshot),
        5 => Just(Step::Merge),
        5 => Just(Step::Seal),
        2 => Just(Step::Enforce),
        1 => Just(Step::Failover),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn an_outline_agrees_with_a_complete_listing(steps in prop::collection::vec(step(), 1..50)) {
        let mut world = World::in_memory();
        let mut states = Vec::<(RestorePoint, State)>::new();
        for step in [Step::Writes(1)].into_iter().chain(steps) {
            let mut writes = 0;
            match step {
                Step::Writes(count) => writes = count,
                Step::Clock(seconds) => world.now += seconds * 1000,
                Step::Rewind(index) => {
                    let target = *index.get(&world.repository.catalog().unwrap().points());
                    let (_, state) = states.iter().find(|(point, _)| *point == target).unwrap();
                    world.rewind(target.point, state);
                    writes = 1;
                }
                Step::Snapshot => {
                    let name = format!("s{}", world.repository.snapshots().unwrap().len());
                    let point = states.last().unwrap().0;
                    world.outline().create_snapshot(name.parse().unwrap(), point).unwrap();
                }
                Step::Merge => world.maintenance().merge().unwrap(),
                Step::Seal => world.archive.seal().unwrap(),
                Step::Enforce => world.enforce(7200, None),
                Step::Failover => world.archive = attach(&world.repository),
            }
            for _ in 0..writes {
                let layer = world.write([1 + states.len() as u64 % 40], 8);
                states.push(((&layer).into(), world.state.clone()));
            }
        }
        world.beat();
        record(&world, 1, Lsn::ZERO);
        let outline = world.outline();
        prop_assert_eq!(outline.clone().check_one_branch(None), Ok(()));
        let complete = outline.audit().unwrap();
        prop_assert_eq!(outline.catalog().coverage(), complete.coverage());
        prop_assert_eq!(outline.catalog().extent(), complete.extent());
        let stored = world.repository.bucket().list("layers").unwrap().len();
        prop_assert_eq!(stored, complete.layers().len(), "an expired layer is left");
        for (point, state) in &states {
            let by_time = outline.clone().at_time(point.time);
            prop_assert_eq!(by_time.ok(), complete.at_time(point.time).ok());
            let by_lsn = outline.clone().at_lsn(point.point.lsn).ok();
            prop_assert_eq!(by_lsn, complete.at_lsn(point.point.lsn).ok());
            if by_lsn == Some(*point) {
                let pages = Vec::from_iter(state.keys().copied());
                let restored = outline.open(point.point).unwrap().images(&pages).unwrap();
                prop_assert!(restored.iter().eq(state.values()));
            }
        }
    }
}

#[test]
fn a_search_finds_a_point_inside_a_span() {
    let mut world = World::in_memory();
    let mut layers = Vec::new();
    for page in 1..=30 {
        layers.push(world.write([page], 8));
        world.maintenance().merge().unwrap();
    }
    world.now += 3_600_000;
    world.write([31], 8);
    world.archive.seal().unwrap();
    assert!(world.outline().catalog().layers().len() < 20);
    for (page, layer) in (1_u64..).zip(&layers) {
        let found =
            world.outline().search(|pages| Ok::<_, BackupError>(pages.end().cmp(&(page + 1))));
        assert_eq!(found, Ok(Some((layer.into(), true))));
    }
}

/// Records the ancestry of `writer`, whose volume has left the first writer at LSN `found`. With
/// the same claim number for all, no record replaces an earlier one of a higher `writer`.
fn record(world: &World, writer: u64, found: Lsn) {
    let opening = |counter, writer, after: Lsn| {
        let epoch = VolumeEpoch::new(counter, InstanceId::new(writer));
        TruncationRange::new(epoch, after, after.plus(1).unwrap()).unwrap()
    };
    let first = History::new().with(opening(1, 1, Lsn::ZERO));
    let history = if writer == 1 { first } else { first.with(opening(2, writer, found)) };
    world
        .repository
        .record_ancestry(Claim { number: 1, writer, established: 0 }, &history)
        .unwrap();
}

/// Leaves the records of the first writer, and of a copy that has parted from it at `shared`.
fn merge_records(world: &World, shared: &Layer) {
    record(world, 2, shared.to.lsn);
    record(world, 1, Lsn::ZERO);
}

/// Adds a layer of the second writer.
fn plant(world: &World, from: Point, lsn: u64, time: i64) -> Layer {
    let timing = Timing { previous: from.lsn, first: time, last: time };
    let layer = Layer::new(from, Point { lsn: Lsn::new(lsn), writer: 2 }, timing);
    Upload::new(&world.repository, layer, &|_| false).unwrap().finish(Kind::Exact).unwrap()
}

fn is_refused(world: &World, lsn: Option<Lsn>) -> bool {
    matches!(world.outline().check_one_branch(lsn), Err(BackupError::NoPoint(_)))
}

#[test]
fn the_same_layers_are_a_failover_or_a_copy_as_the_successor_has_recorded() {
    let mut world = World::in_memory();
    let shared = world.write([1], 8);
    let late = world.write([2], 8);
    plant(&world, shared.to, 50, START + 9000);
    record(&world, 1, Lsn::ZERO);
    for (found, is_copy) in [(shared.to.lsn, true), (late.to.lsn, false)] {
        let repository = &world.repository;
        repository.bucket().delete("ancestry/000000000001_2").unwrap();
        record(&world, 2, found);
        assert_eq!(
            (is_refused(&world, None), repository.ancestries().unwrap().len()),
            (is_copy, 1)
        );
    }
}

#[test]
fn a_stored_catalog_does_not_hide_another_copy() {
    let mut world = World::in_memory();
    let shared = world.write([1], 8);
    world.write([2], 8);
    world.now += 3_600_000;
    world.write([3], 8);
    world.archive.seal().unwrap();
    let layer = plant(&world, shared.to, 50, START + 5000);
    merge_records(&world, &shared);
    assert!(is_refused(&world, None));
    assert!(matches!(world.outline().audit(), Err(BackupError::NoPoint(_))));

    let mut outline = world.outline();
    outline.check_one_branch(Some(layer.to.lsn)).unwrap();
    assert_eq!(outline.at_lsn(layer.to.lsn), Ok((&layer).into()));
}

#[test]
fn the_retention_of_one_copy_does_not_hide_another() {
    let mut world = World::in_memory();
    let shared = world.write([1], 8);
    world.write([2], 8);
    plant(&world, Point::EMPTY, 50, START + 9000);
    merge_records(&world, &shared);
    let mut summary = Summary::default();
    summary.exclusions.expired.push(shared);
    world.repository.write_summary((9, 1), &summary).unwrap();
    assert!(is_refused(&world, None));
}

#[test]
fn a_snapshot_from_before_a_clock_step_is_no_branch() {
    let mut world = World::in_memory();
    let kept = world.write([1], 8);
    plant(&world, Point::EMPTY, 50, START - 60_000);
    world.outline().create_snapshot("kept".parse().unwrap(), (&kept).into()).unwrap();
    // A mirror that deletes nothing keeps the record of every writer.
    merge_records(&world, &kept);
    assert_eq!(world.outline().check_one_branch(None), Ok(()));
    world.outline().audit().unwrap();
}

#[test]
fn an_lsn_chooses_a_copy_if_only_that_has_a_point_there() {
    let mut world = World::in_memory();
    let shared = world.write([1], 8);
    let own = world.write([2], 8);
    let last = world.write([3], 8);
    world.now += 3_600_000;
    world.write([4], 8);
    world.archive.seal().unwrap();
    let twin = plant(&world, shared.to, own.to.lsn.get(), START + 9000);
    let end = plant(&world, twin.to, 50, START + 10_000);
    merge_records(&world, &shared);
    let targets = [shared.to.lsn, own.to.lsn, last.to.lsn, Lsn::new(49), end.to.lsn];
    assert_eq!(targets.map(|lsn| is_refused(&world, Some(lsn))), [false, true, false, true, false]);
}
