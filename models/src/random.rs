//! Random walks through configurations that mix all features.
//!
//! A seed selects the bounds of a configuration, and several walks through it. Each walk has its
//! own weights for the kinds of step, and changes the segments that are unreachable now and then.
//! Every state is checked as in an exhaustive search.

use fastrand::Rng;
use quorate_core::rules::Rules;
use stateright::Model;

use crate::configuration::{Configuration, MIXED};
use crate::step::Action;
use crate::world::{GROUPS, State, World};
use crate::{Bound, BoundError, Bounds, derive};

mod shrink;

/// The walks of one seed, which share their memoized steps.
const WALKS: usize = 8;

/// After this many draws, the user's bounds count as invalid.
const DRAWS_MAX: usize = 1000;

/// The most steps of a walk.
const STEPS_MAX: usize = 400;

/// Returns the configuration of `seed`, with the bounds that the user has `fixed`.
///
/// # Errors
/// [`BoundError`] if one of those is invalid.
pub fn configuration(seed: u64, fixed: &Bounds) -> Result<&'static Configuration, BoundError> {
    let mut rng = Rng::with_seed(seed);
    let mut draw = || Bounds::from_iter(draw_bounds(&mut rng).into_iter().chain(fixed.clone()));
    let (mut bounds, mut draws) = (draw(), 1);
    loop {
        match derive(&MIXED, &bounds) {
            Err(error) if !fixed.contains_key(&error.bound) => drop(bounds.remove(&error.bound)),
            // The user's bounds need other ones than this draw has.
            Err(_) if draws < DRAWS_MAX => {
                (bounds, draws) = (draw(), draws + 1);
            }
            outcome => return outcome,
        }
    }
}

/// Each feature is absent from many configurations, so that the others get further.
fn draw_bounds(rng: &mut Rng) -> Bounds {
    let segments = rng.choice([6, 6, 6, 6, 7, 8, 4]).unwrap_or(6);
    let (groups, epochs) = (rng.choice([1, 1, 1, 2, 2, 2, 3]).unwrap_or(1), rng.u8(2..=10));
    let mut bounds = Bounds::from([
        (Bound::Segments, segments),
        (Bound::Groups, groups),
        (Bound::Epochs, epochs),
        (Bound::Writes, rng.u8(2..=12)),
        (Bound::Batch, rng.u8(1..=3)),
        (Bound::Steps, rng.u8(2..=12)),
    ]);
    let optional = [
        (Bound::Crashes, 4, 1..=3),
        (Bound::Growth, 2, 1..=2),
        (Bound::Replacements, 2, 1..=2),
        (Bound::Reshape, 5, 1..=1),
        (Bound::Rebuild, 4, 2..=3),
        (Bound::Damages, 3, 1..=2),
        (Bound::Losses, 5, 1..=1),
        (Bound::Backtracks, 3, 1..=4),
        (Bound::Collect, 2, 1..=1),
        (Bound::Cuts, 2, 1..=3),
        (Bound::StrictReads, 4, 1..=3),
        (Bound::Streams, 6, 1..=3),
    ];
    for (bound, one_in, values) in optional {
        bounds.extend((rng.u8(0..one_in) == 0).then(|| (bound, rng.u8(values))));
    }
    if bounds.contains_key(&Bound::Collect) {
        bounds.extend(rng.bool().then(|| (Bound::Hold, rng.u8(4..=24))));
        bounds.extend(rng.bool().then_some((Bound::Checkpoints, 1)));
    }
    if bounds.contains_key(&Bound::Rebuild) {
        bounds.insert(Bound::RebuildAt, rng.u8(1..epochs));
        bounds.insert(Bound::RebuildGroups, rng.u8(1..=groups));
        bounds.insert(Bound::Rebuilds, rng.u8(1..=2));
    }
    bounds
}

/// The steps that share a weight.
#[derive(Clone, Copy)]
enum Kind {
    /// A message of the newest writer, a sync or a response.
    Progress,
    /// A message of an earlier writer.
    Late,
    Gossip,
    Write,
    Membership,
    /// The start of a writer.
    Takeover,
    Backtrack,
    Fault,
    Garbage,
    /// A retransmission, or a read.
    Other,
}

/// The usual weight of each kind.
const WEIGHTS: [u32; 10] = [200, 20, 40, 20, 20, 4, 6, 3, 20, 10];

/// Returns the kind of `action`, and the segments that must be reachable for it.
fn classify(action: Action, newest: u8) -> (Kind, u8, u8) {
    let (kind, group, positions) = match action {
        Action::Deliver { writer, group, position, .. } => {
            (if writer == newest { Kind::Progress } else { Kind::Late }, group, 1 << position)
        }
        Action::Answer { group, position, .. } | Action::Sync { group, position, .. } => {
            (Kind::Progress, group, 1 << position)
        }
        Action::Gossip { group, position } => (Kind::Gossip, group, 1 << position),
        Action::Pull { group, into, from } => (Kind::Gossip, group, 1 << into | 1 << from),
        Action::Write { .. } => (Kind::Write, 0, 0),
        Action::Step { .. } => (Kind::Membership, 0, 0),
        Action::Recover => (Kind::Takeover, 0, 0),
        Action::Backtrack { .. } => (Kind::Backtrack, 0, 0),
        Action::Crash { .. } | Action::Damage { .. } | Action::Lose { .. } => (Kind::Fault, 0, 0),
        Action::Checkpoint { .. } | Action::Collect { .. } | Action::Publish { .. } => {
            (Kind::Garbage, 0, 0)
        }
        Action::Ask { .. } | Action::Reader(_) | Action::Resend { .. } => (Kind::Other, 0, 0),
    };
    (kind, group, positions)
}

/// What the walks of one seed have found.
#[derive(Debug)]
pub struct Findings {
    /// The number of steps that they have taken.
    pub steps: u64,
    /// The steps to a violation, after shrinking, and the state with it.
    pub violation: Option<(Vec<Action>, State)>,
}

impl<R: Rules> World<R> {
    /// Takes the walks of `seed`, until one violates a property.
    #[must_use]
    pub fn walk(&self, seed: u64) -> Findings {
        let (mut rng, start) = (Rng::with_seed(!seed), self.play());
        let mut steps = 0;
        for _ in 0..WALKS {
            let (actions, end) = self.walk_from(start, &mut rng);
            steps += actions.len() as u64;
            if self.is_violated(&end) {
                return Findings { steps, violation: Some(self.shrink(start, &actions)) };
            }
        }
        Findings { steps, violation: None }
    }

    fn is_violated(&self, state: &State) -> bool {
        self.witness_pairs(state);
        state.proof.violation.is_some() || self.verdict(state).is_some()
    }

    fn walk_from(&self, mut state: State, rng: &mut Rng) -> (Vec<Action>, State) {
        let weights = WEIGHTS.map(|usual| (usual << rng.u32(0..=4)).div_ceil(4));
        let (patience, mut unreachable) = (4 << rng.u32(0..4), [0; GROUPS]);
        let mut taken = Vec::new();
        while taken.len() < STEPS_MAX && !self.is_violated(&state) {
            if rng.u32(0..patience) == 0 {
                let count = rng.usize(0..=self.members() / 2);
                let draw = |_| (0..count).fold(0, |all, _| all | 1 << rng.usize(..self.members()));
                unreachable = [(); GROUPS].map(draw);
            }
            let step = self.choose(&state, weights, unreachable, rng);
            let Some((action, next)) = step.or_else(|| self.choose(&state, weights, [0; _], rng))
            else {
                break;
            };
            taken.push(action);
            state = next;
        }
        (taken, state)
    }

    /// Returns a step that changes `state`, and its result.
    fn choose(
        &self,
        state: &State,
        weights: [u32; WEIGHTS.len()],
        unreachable: [u8; GROUPS],
        rng: &mut Rng,
    ) -> Option<(Action, State)> {
        let (mut all, mut kinds) = (Vec::new(), weights.map(|weight| (weight, Vec::new())));
        self.actions(state, &mut all);
        for action in all {
            let (kind, group, positions) = classify(action, state.budget.writers - 1);
            if unreachable.get(usize::from(group))? & positions == 0 {
                kinds.get_mut(kind as usize)?.1.push(action);
            }
        }
        loop {
            let mut open = Vec::from_iter(kinds.iter_mut().filter(|(_, own)| !own.is_empty()));
            let total: u32 = open.iter().map(|(weight, _)| weight).sum();
            let mut point = (total > 0).then(|| rng.u32(0..total))?;
            let (_, actions) = open.iter_mut().find(|(weight, _)| {
                point.checked_sub(*weight).inspect(|rest| point = *rest).is_none()
            })?;
            // Most messages have arrived already, and change nothing.
            while !actions.is_empty() {
                let action = actions.swap_remove(rng.usize(..actions.len()));
                if let Some(next) = self.next_state(state, action) {
                    return Some((action, next));
                }
            }
        }
    }
}
