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

#[test]
fn a_stored_catalog_does_not_hide_another_copy() {
    let mut world = World::in_memory();
    let shared = world.write([1], 8);
    world.write([2], 8);
    world.now += 3_600_000;
    world.write([3], 8);
    world.archive.seal().unwrap();
    let timing = Timing { previous: shared.to.lsn, first: START + 5000, last: START + 5000 };
    let layer = Layer::new(shared.to, Point { lsn: Lsn::new(50), writer: 2 }, timing);
    Upload::new(&world.repository, layer, &|_| false).unwrap().finish(Kind::Exact).unwrap();
    assert!(matches!(world.outline().audit(), Err(BackupError::NoPoint(_))));

    let mut outline = world.outline();
    outline.check_one_branch(Some(layer.to.lsn)).unwrap();
    assert_eq!(outline.at_lsn(layer.to.lsn), Ok((&layer).into()));

    world.repository.write_summary((0, 1), &Summary::default()).unwrap();
    assert!(matches!(world.outline().check_one_branch(None), Err(BackupError::NoPoint(_))));
}

#[test]
fn the_retention_of_one_copy_does_not_hide_another() {
    let mut world = World::in_memory();
    let shared = world.write([1], 8);
    world.write([2], 8);
    world.now += 3000;
    world.write([3], 8);
    let timing = Timing { previous: Lsn::new(49), first: START + 2000, last: START + 2000 };
    let base = Layer::new(Point::EMPTY, Point { lsn: Lsn::new(50), writer: 2 }, timing);
    Upload::new(&world.repository, base, &|_| false).unwrap().finish(Kind::Exact).unwrap();
    let mut summary = Summary::default();
    summary.exclusions.expired.push(shared);
    world.repository.write_summary((9, 1), &summary).unwrap();
    assert!(matches!(world.outline().check_one_branch(None), Err(BackupError::NoPoint(_))));
}

#[test]
fn a_snapshot_from_before_a_clock_step_is_no_branch_unless_another_catalog_exists() {
    let mut world = World::in_memory();
    let kept = world.write([1], 8);
    let timing = Timing { previous: Lsn::new(49), first: START - 60_000, last: START - 60_000 };
    let base = Layer::new(Point::EMPTY, Point { lsn: Lsn::new(50), writer: 2 }, timing);
    Upload::new(&world.repository, base, &|_| false).unwrap().finish(Kind::Exact).unwrap();
    world.outline().create_snapshot("kept".parse().unwrap(), (&kept).into()).unwrap();
    assert_eq!(world.outline().check_one_branch(None), Ok(()));
    world.outline().audit().unwrap();

    for version in [(0, 1), (9, 1)] {
        world.repository.write_summary(version, &Summary::default()).unwrap();
    }
    assert!(matches!(world.outline().check_one_branch(None), Err(BackupError::NoPoint(_))));
}

#[test]
fn a_full_listing_finds_an_lsn_that_two_copies_have() {
    let mut world = World::in_memory();
    let shared = world.write([1], 8);
    let own = world.write([2], 8);
    world.write([3], 8);
    world.now += 3_600_000;
    world.write([4], 8);
    world.archive.seal().unwrap();
    let mut from = shared.to;
    for (lsn, time) in [(own.to.lsn, START + 9000), (Lsn::new(50), START + 10_000)] {
        let timing = Timing { previous: from.lsn, first: time, last: time };
        let layer = Layer::new(from, Point { lsn, writer: 2 }, timing);
        Upload::new(&world.repository, layer, &|_| false).unwrap().finish(Kind::Exact).unwrap();
        from = layer.to;
    }
    let outcome = Outline::list(world.repository).unwrap().check_one_branch(Some(own.to.lsn));
    assert!(matches!(outcome, Err(BackupError::NoPoint(_))), "{outcome:?}");
}
