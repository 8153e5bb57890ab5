//! Merging, retention and rewinds keep every restore point that they promise.

use proptest::prelude::*;

use super::*;
use crate::catalog::RestorePoint;
use crate::markers::Lease;
use crate::retention::FAN_IN;

#[derive(Clone, Debug)]
enum Step {
    Write(Vec<u64>),
    Wait(i64),
    Rewind(prop::sample::Index),
    Snapshot,
    Lease(prop::sample::Index),
    Merge,
    Enforce(Option<u64>),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        12 => prop::collection::vec(1..200u64, 1..100).prop_map(Step::Write),
        2 => (1..20i64).prop_map(Step::Wait),
        2 => any::<prop::sample::Index>().prop_map(Step::Rewind),
        1 => Just(Step::Snapshot),
        1 => any::<prop::sample::Index>().prop_map(Step::Lease),
        3 => Just(Step::Merge),
        4 => prop::option::weighted(0.2, 10_000..60_000u64).prop_map(Step::Enforce),
    ]
}

/// Returns the number of layers, and the IDs of those that no span can stand for.
fn ids(catalog: &Catalog) -> (u64, Vec<u64>) {
    let layers = catalog.layers().iter();
    let special =
        layers.clone().filter(|layer| !layer.is_span() && (layer.level > 0 || layer.parts > 0));
    (layers.map(Layer::count).sum(), special.map(|layer| layer.id).collect())
}

const RETENTION_SECONDS: i64 = 20;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// Every time of the retention, every snapshot and every lease restores exactly. Any other time
    /// restores exactly or is refused.
    #[test]
    fn retention_deletes_nothing_that_a_restorable_point_needs(
        steps in prop::collection::vec(step(), 1..70)
    ) {
        let mut world = World::in_memory();
        let (mut states, mut pinned) = (Vec::<(RestorePoint, State)>::new(), Vec::new());
        // The time from which everything is promised.
        let mut promised = START + 1000;
        for step in [Step::Write(vec![1])].into_iter().chain(steps) {
            let points = world.repository.catalog().unwrap().points();
            let state_of = |point| states.iter().find(|it| it.0 == point).unwrap().1.clone();
            let written = match step {
                Step::Write(pages) => Some(world.write(pages, 40)),
                Step::Rewind(index) => {
                    let target = *index.get(&points);
                    world.rewind(target.point, &state_of(target));
                    Some(world.write([1], 40))
                }
                Step::Wait(seconds) => {
                    world.now += seconds * 1000;
                    None
                }
                Step::Snapshot => {
                    let (name, point) = (format!("s{}", pinned.len()), *points.last().unwrap());
                    world.repository.create_snapshot(name.parse().unwrap(), point).unwrap();
                    pinned.push(point);
                    None
                }
                Step::Lease(index) => {
                    drop(Lease::take(&world.repository, index.get(&points).point.lsn, None));
                    pinned.push(*index.get(&points));
                    None
                }
                Step::Merge => world.maintenance().merge().map(|()| None).unwrap(),
                Step::Enforce(budget) => {
                    world.enforce(RETENTION_SECONDS, budget);
                    let kept = if budget.is_some() { 0 } else { RETENTION_SECONDS * 1000 };
                    promised = promised.max(world.now - kept);
                    None
                }
            };
            states.extend(written.map(|layer| ((&layer).into(), world.state.clone())));
        }
        world.beat();
        let catalog = world.repository.catalog().unwrap();
        prop_assert_eq!(ids(&catalog), ids(&world.archive.view()));
        for time in (START..=world.now).step_by(500) {
            let expected = states.iter().rfind(|(point, _)| point.time <= time).map(|it| it.0);
            match catalog.at_time(time) {
                Ok(point) => prop_assert_eq!(Some(point), expected),
                Err(error) => prop_assert!(time < promised, "{}: {}", time - START, error),
            }
        }
        let points = catalog.points();
        prop_assert!(pinned.iter().all(|point| points.contains(point)));
        for (point, state) in states.iter().filter(|(point, _)| points.contains(point)) {
            prop_assert!(restore(&world.repository, &catalog, point.point).unwrap() == *state);
        }
    }
}

#[test]
fn retention_and_the_budget_bound_the_repository() {
    for (retention, budget, bound) in [(10, None, 100_000), (3600, Some(150_000), 150_000)] {
        let mut world = World::in_memory();
        world.write(1..=50, 400);
        for second in 0..200 {
            world.write((1..=5).map(|page| second % 10 * 5 + page), 400);
            world.maintenance().merge().unwrap();
            world.enforce(retention, budget);
            let bytes = world.archive.view().bytes();
            assert!(bytes <= bound, "{bytes} bytes after {second} s");
        }
        let catalog = world.repository.catalog().unwrap();
        assert!(catalog.at_time(world.now - 10_000).is_ok());
        let error = catalog.at_time(START + 60_000).unwrap_err().to_string();
        assert!(error.contains("outside the retention"), "{error}");
    }
}

/// The rewind is interrupted halfway, and resumed from the superblock.
#[test]
fn a_rewind_by_72_hours_is_undone_and_writes_only_what_differs() {
    let mut world = World::in_memory();
    let target = world.write(1..=5000, 20);
    let before = world.state.clone();
    for turn in 0..72 * 4 {
        world.now += 899_000;
        world.write((0..10).map(|page| 1 + (turn * 10 + page) % 500), 20);
        world.maintenance().merge().unwrap();
        world.enforce(72 * 3600, None);
    }
    let (left, after, lsn) = (world.head, world.state.clone(), world.lsn().get());
    let found = world.outline().at_time(world.now - 72 * 3_600_000).unwrap();
    assert_eq!(found.point, target.to);
    world.rewind(found.point, &before);
    assert_eq!(world.lsn().get() - lsn, 500 + 2, "each changed page once, and two superblocks");
    world.write([4000], 20);
    world.rewind(left, &after);
}

#[test]
fn a_rewind_into_a_merged_layer_reads_only_what_has_changed_since() {
    let mut world = World::in_memory();
    world.write(1..=10, 20);
    let target = world.write(1..=1000, 20).to;
    let before = world.state.clone();
    for page in 1..=FAN_IN as u64 {
        world.write([page], 20);
    }
    world.maintenance().merge().unwrap();
    for (target, from) in [(target, world.head), (world.head, target)] {
        let rewriter = world.outline().prepare(Rewind { target, from: Some(from) }).unwrap();
        assert_eq!(rewriter.measure(&mut |_, _| Ok(())).unwrap().records, FAN_IN as u64);
    }
    world.rewind(target, &before);
}

/// A restore reads one index for each layer of its chain.
#[test]
fn merging_keeps_chains_short() {
    let mut world = World::in_memory();
    let count = FAN_IN * FAN_IN * 2;
    for page in 0..count as u64 {
        world.write([1 + page], 8);
        world.maintenance().merge().unwrap();
    }
    let catalog = world.archive.view();
    let longest = catalog.points().iter().map(|it| catalog.chain(it.point).unwrap().len()).max();
    assert!(longest.unwrap() <= 2 * FAN_IN + 2, "{longest:?} of {count} layers");
}

#[test]
fn a_time_in_a_gap_or_after_the_end_is_refused() {
    let point = |lsn| Point { lsn: Lsn::new(lsn), writer: 1 };
    let layer = |from: Point, to, first: i64, last: i64| {
        let timing = Timing { previous: from.lsn, first: first * 1000, last: last * 1000 };
        Layer::new(from, point(to), timing)
    };
    // Idle until 100 s, then an outage of the bucket until 400 s.
    let layers = vec![layer(Point::EMPTY, 1, 10, 10), layer(point(1), 2, 100, 400)];
    let catalog = Catalog::new(layers, Some(Heartbeat { lsn: Lsn::new(2), time: 500_000 }));
    let at = |seconds: i64| catalog.at_time(seconds * 1000).map(|it| it.point.lsn.get());
    assert_eq!([10, 99, 400, 500].map(at), [Ok(1), Ok(1), Ok(2), Ok(2)]);
    for (seconds, cause) in [(9, "outside the retention"), (103, "gap"), (510, "after the end")] {
        assert!(at(seconds).unwrap_err().to_string().contains(cause), "{seconds}");
    }
    let periods: Vec<_> = catalog.coverage().iter().map(|it| (it.first.time, it.until)).collect();
    assert_eq!(periods, [(10_000, 100_000), (400_000, 500_000)]);
    assert_eq!(catalog.extent().1, Some((100_000, 400_000)));
}

/// The earlier layers were lost, and have been put back.
#[test]
fn a_time_before_a_second_first_copy_is_refused() {
    let base = |lsn, time| {
        let timing = Timing { previous: Lsn::ZERO, first: time, last: time };
        Layer::new(Point::EMPTY, Point { lsn: Lsn::new(lsn), writer: 1 }, timing)
    };
    let catalog = Catalog::new(vec![base(1, 10_000), base(9, 90_000)], None);
    let error = catalog.at_time(50_000).unwrap_err().to_string();
    assert!(error.contains("outside the retention") && error.contains("(LSN 9)"), "{error}");
}

#[test]
fn an_lsn_in_a_gap_is_refused() {
    let point = |lsn| Point { lsn: Lsn::new(lsn), writer: 1 };
    let layer = |from: Point, to, first, last| {
        Layer::new(from, point(to), Timing { previous: from.lsn, first, last })
    };
    let layers = vec![
        layer(Point::EMPTY, 10, 0, 0),
        layer(point(10), 20, 1000, 1900),
        layer(point(20), 30, 2000, 9000),
        // The clock was set back while the backup was off.
        layer(point(30), 40, 9500, 9400),
    ];
    let catalog = Catalog::new(layers, None);
    let at = |lsn| catalog.at_lsn(Lsn::new(lsn)).map(|found| found.point.lsn.get());
    assert_eq!([15, 20, 30].map(at), [Ok(10), Ok(20), Ok(30)]);
    for lsn in [25, 35] {
        assert!(at(lsn).unwrap_err().to_string().contains("is in a gap"), "{lsn}");
    }
}

#[test]
fn a_time_that_the_clock_has_repeated_names_its_candidates() {
    let mut world = World::in_memory();
    let good = world.write([1], 10);
    world.write([2], 10);
    world.now -= 7_200_000;
    let early = world.write([3], 10);
    world.now += 7_300_000;
    let late = world.write([4], 10);
    let error = world.outline().at_time(good.timing.last).unwrap_err().to_string();
    let names = |layer: Layer| error.contains(&format!("(LSN {})", layer.to.lsn));
    assert!(error.contains("is ambiguous") && names(good) && names(early), "{error}");
    assert_eq!(world.outline().at_time(world.now).unwrap().point, late.to);
    // The early point does not make those before it expire.
    world.enforce(3600, None);
    assert_eq!(world.outline().at_lsn(good.to.lsn).unwrap().point, good.to);
}

#[test]
fn a_clock_that_was_ahead_does_not_extend_the_backup() {
    for writes_ahead in [false, true] {
        let mut world = World::in_memory();
        let mut last = world.write([1], 10);
        let corrected = world.now + 60_000;
        world.now += 3_600_000;
        if writes_ahead {
            last = world.write([2], 10);
        }
        let mut newest = Heartbeat { lsn: last.to.lsn, time: world.now };
        world.archive.confirm(&mut newest, corrected);
        world.archive.beat(Upkeep::default()).unwrap();
        // The commits of the next minute are never uploaded.
        let error = world.outline().at_time(corrected + 60_000).unwrap_err().to_string();
        let cause = if writes_ahead { "is ambiguous" } else { "after the end" };
        assert!(error.contains(cause), "{error}");
    }
}
