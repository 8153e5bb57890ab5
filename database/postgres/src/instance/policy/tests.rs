//! Replays the loads that `quorate bench scaling day|step --scale 20` recorded.
//!
//! A trace has one line per step: the fields of the writer's `load` message at `QUORATE_LOG=debug`.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use super::*;

const DAY: &str = include_str!("day.trace");
const STEP: &str = include_str!("step.trace");

const MIN: Capacity = Capacity { millicpus: 250, mib: 256 };
const MAX: Capacity = Capacity { millicpus: 2000, mib: 2048 };
const IDLE: Load = Load { millicpus: 0, pinned_mib: 64, used_mib: Some(128), missed_kib: 0 };

const RESOURCES: [fn(Capacity) -> u64; 2] = [|it| it.millicpus, |it| it.mib];

fn parse(trace: &str) -> impl Iterator<Item = Load> {
    trace.lines().map(|line| {
        let fields: Vec<u64> = line.split(' ').map(|field| field.parse().unwrap()).collect();
        let (used_mib, missed_kib) = (Some(fields[2]), fields[3]);
        Load { millicpus: fields[0], pinned_mib: fields[1], used_mib, missed_kib }
    })
}

/// Returns the capacity before each step, the load that it permits, and the capacity afterwards.
fn play(demand: impl Iterator<Item = Load>) -> Vec<(Capacity, Load, Capacity)> {
    let mut policy = Policy::new(MIN);
    let steps = demand.map(|demand| {
        let before = policy.capacity;
        let millicpus = demand.millicpus.min(before.millicpus);
        let load = Load { millicpus, used_mib: demand.used_mib.min(Some(before.mib)), ..demand };
        policy = policy.clone().step(SizeRange { min: MIN, max: MAX }, load);
        (before, load, policy.capacity)
    });
    steps.collect()
}

/// Returns the step of each change of a resource, and whether it is a rise.
fn changes(trace: &str, resource: fn(Capacity) -> u64) -> Vec<(usize, bool)> {
    let steps = play(parse(trace)).into_iter().map(|it| (resource(it.0), resource(it.2)));
    let changed = steps.enumerate().filter(|(_, (before, after))| before != after);
    changed.map(|(step, (before, after))| (step, after > before)).collect()
}

#[test]
fn capacity_rises_in_the_step_that_needs_it_and_stays_in_its_range() {
    let mut throttled = 0;
    for (before, load, after) in [DAY, STEP].into_iter().flat_map(|trace| play(parse(trace))) {
        assert!(RESOURCES.iter().all(|of| (of(MIN)..=of(MAX)).contains(&of(after))), "{after:?}");
        assert!(after.mib >= load.pinned_mib + HEADROOM_MIB, "{load:?}: {after:?}");
        if load.millicpus * 10 >= before.millicpus * 9 {
            assert_eq!(after.millicpus, (before.millicpus * 4).min(MAX.millicpus));
            throttled += 1;
        }
    }
    assert!(throttled >= 3, "the traces reach the limit only {throttled} times");
}

#[test]
fn capacity_falls_late_and_by_a_quarter_at_a_time() {
    for (trace, resource) in [DAY, STEP].into_iter().flat_map(|it| RESOURCES.map(|of| (it, of))) {
        let changes = changes(trace, resource);
        assert!(changes.iter().any(|(_, is_rise)| !is_rise));
        for pair in changes.windows(2).filter(|pair| !pair[1].1) {
            let least = if pair[0].1 { WINDOW } else { SPACING };
            assert!(pair[1].0 - pair[0].0 >= least as usize, "{pair:?}");
        }
        // CPUs are rounded down to a hundredth.
        let is_gentle = |it: &(_, _, _)| resource(it.2) + 10 > resource(it.0) * 3 / 4;
        assert!(play(parse(trace)).iter().all(is_gentle));
    }
}

/// The trace has the initial load of the tables, a night and a day, so two reductions are undone.
#[test]
fn the_bursts_of_a_day_cause_no_oscillation() {
    for resource in RESOURCES {
        let changes = changes(DAY, resource);
        let undone = changes.windows(2).filter(|pair| !pair[0].1 && pair[1].1);
        assert!(undone.clone().count() <= 3, "{:?}", undone.collect::<Vec<_>>());
    }
}

#[test]
fn a_day_takes_under_half_of_the_maximum_memory() {
    let steps = play(parse(DAY));
    let total: u64 = steps.iter().map(|(_, _, after)| after.mib).sum();
    assert!(total * 2 < MAX.mib * steps.len() as u64);
}

#[test]
fn an_idle_server_returns_to_its_minimum() {
    for trace in [DAY, STEP] {
        let idle = std::iter::repeat_n(IDLE, (COOLDOWN_MAX + 10 * SPACING) as usize);
        assert_eq!(play(parse(trace).chain(idle)).last().unwrap().2, MIN);
    }
}

#[test]
fn a_calm_period_restores_the_shortest_wait() {
    let burst = [Load { millicpus: 250, ..IDLE }];
    let idle = |steps: u32| std::iter::repeat_n(IDLE, steps as usize);
    let loads = parse(DAY).chain(idle(2 * CALM)).chain(burst).chain(idle(WINDOW));
    assert_eq!(play(loads).last().unwrap().2.millicpus, 750);
}
