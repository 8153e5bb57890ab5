//! Decides the number of read replicas from their load. One step is one second.

use quorate_spec::compute::CountRange;

/// A replica is added if all together use more than this share of their maximum CPUs.
const BUSY: f64 = 0.7;

/// The steps for which that must hold. A server's own capacity follows shorter peaks.
const BUSY_STEPS: u32 = 5;

/// One is removed if the others would then use less than this share.
const CALM: f64 = 0.4;

/// The steps for which that must hold.
const CALM_STEPS: u32 = 60;

/// A replica that has not run for this many steps is no longer expected to take load.
const DOWN_STEPS: u32 = 30;

/// What to do with the replicas.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Change {
    Add,
    Remove,
}

/// For how many steps the replicas have been busy, calm, and not all running.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CountPolicy {
    busy: u32,
    calm: u32,
    down: u32,
}

impl CountPolicy {
    /// `loads` has the share of its maximum CPUs that each replica uses, if it is running.
    pub(super) fn step(self, range: CountRange, loads: &[Option<f64>]) -> (Self, Option<Change>) {
        let count = loads.len();
        let (running, total) =
            (loads.iter().flatten().count(), loads.iter().flatten().sum::<f64>());
        let held = |holds, steps: u32| if holds { steps.saturating_add(1) } else { 0 };
        let down = held(running < count, self.down);
        // While a replica is starting, the load says nothing about the next one.
        let is_busy = (down == 0 || down > DOWN_STEPS) && total > BUSY * running as f64;
        let is_calm = down == 0 && total < CALM * count.saturating_sub(1) as f64;
        let next = Self { busy: held(is_busy, self.busy), calm: held(is_calm, self.calm), down };
        if count < range.min || (count < range.max && next.busy >= BUSY_STEPS) {
            (Self::default(), Some(Change::Add))
        } else if count > range.max || (count > range.min && next.calm >= CALM_STEPS) {
            (Self::default(), Some(Change::Remove))
        } else {
            (next, None)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Spreads each second's demand, in replicas, evenly. Returns the changes and their times.
    fn play(count: &mut usize, demand: impl Iterator<Item = f64>) -> Vec<(usize, Change)> {
        let (mut policy, mut changes) = (CountPolicy::default(), Vec::new());
        for (second, demand) in demand.enumerate() {
            let loads = vec![Some((demand / *count as f64).min(1.0)); *count];
            let change;
            (policy, change) = policy.step(CountRange { min: 1, max: 4 }, &loads);
            match change {
                Some(Change::Add) => *count += 1,
                Some(Change::Remove) => *count -= 1,
                None => {}
            }
            changes.extend(change.map(|change| (second + 1, change)));
        }
        changes
    }

    #[test]
    fn replicas_are_added_quickly_and_removed_slowly_within_the_range() {
        let (mut count, steady) = (0, |demand| std::iter::repeat_n(demand, 600));
        assert_eq!(play(&mut count, steady(9.0)), [1, 6, 11, 16].map(|it| (it, Change::Add)));
        assert_eq!(play(&mut count, steady(0.0)), [60, 120, 180].map(|it| (it, Change::Remove)));
        let starting = [Some(1.0), None];
        let busy = CountPolicy { busy: BUSY_STEPS, ..CountPolicy::default() };
        assert_eq!(busy.step(CountRange { min: 1, max: 4 }, &starting).1, None);
    }

    #[test]
    fn a_replica_that_stays_down_does_not_keep_the_others_overloaded() {
        let first_change = |loads: &[Option<f64>]| {
            let mut policy = CountPolicy::default();
            (1..600).find_map(|second| {
                let change;
                (policy, change) = policy.step(CountRange { min: 1, max: 4 }, loads);
                Some((second, change?))
            })
        };
        assert_eq!(first_change(&[Some(1.0), None]), Some((35, Change::Add)));
        assert_eq!(first_change(&[Some(0.0), None]), None);
        assert_eq!(first_change(&[None, None]), None);
    }

    #[test]
    fn a_noisy_steady_load_moves_the_count_in_one_direction() {
        for (mut count, tenths) in (1..=4).flat_map(|count| (0..50).map(move |it| (count, it))) {
            let noise = |second: u32| if (second / 90).is_multiple_of(2) { 0.85 } else { 1.15 };
            let demand = (0..3600).map(|second| f64::from(tenths) / 10.0 * noise(second));
            let mut changes: Vec<_> = play(&mut count, demand).into_iter().map(|it| it.1).collect();
            changes.dedup();
            assert!(changes.len() <= 1, "{tenths}: {changes:?}");
        }
    }
}
