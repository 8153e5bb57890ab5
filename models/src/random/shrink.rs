//! Removes the steps of a walk that its violation does not need.

use quorate_core::rules::Rules;
use stateright::Model;

use crate::step::Action;
use crate::world::{State, World};

/// An action, with the message that it delivers. Its index changes with the earlier steps.
type Step = (Action, Option<u32>);

impl<R: Rules> World<R> {
    /// Returns a subsequence of `actions` that also leads from `start` to a violation, and the
    /// state with that. No single step of it can be left out.
    pub(super) fn shrink(&self, start: State, actions: &[Action]) -> (Vec<Action>, State) {
        let (mut best, mut end) = self.rerun(start, actions.iter().map(|action| (*action, None)));
        let mut length = best.len().div_ceil(2);
        while length > 0 {
            let (before, mut first) = (best.len(), 0);
            while first < best.len() {
                let kept = best.iter().take(first).chain(best.iter().skip(first + length));
                let (shorter, state) = self.rerun(start, kept.copied());
                if self.is_violated(&state) {
                    (best, end) = (shorter, state);
                } else {
                    first += length.div_ceil(4);
                }
            }
            if best.len() == before {
                length = length * 2 / 3;
            }
        }
        (best.into_iter().map(|(action, _)| action).collect(), end)
    }

    /// Takes those of the `steps` that are possible, up to the first violation.
    fn rerun(&self, mut state: State, steps: impl Iterator<Item = Step>) -> (Vec<Step>, State) {
        let mut taken = Vec::new();
        for (mut action, message) in steps {
            if self.is_violated(&state) {
                break;
            }
            let found = self.messages(&state, &mut action).and_then(|(all, index)| {
                let same = all.iter().zip(0..).find(|(own, _)| Some(**own) == message);
                *index = same.map_or(*index, |(_, same)| same);
                all.get(usize::from(*index)).copied()
            });
            if self.is_possible(&state, action)
                && let Some(next) = self.next_state(&state, action)
            {
                taken.push((action, found));
                state = next;
            }
        }
        (taken, state)
    }

    /// Returns the messages among which `action` selects one, and its index.
    fn messages<'a>(&self, state: &State, action: &'a mut Action) -> Option<(&[u32], &'a mut u8)> {
        if let Action::Deliver { writer, message, .. } = action {
            let id = (*writer < state.budget.writers).then(|| state.writer((*writer).into()))?;
            return Some((&self.writers.get(id).messages, message));
        }
        let Action::Answer { group, position, index } = action else { return None };
        let slot = self.slot(state, self.slot_index((*group).into(), (*position).into()));
        Some((&slot.answers, index))
    }
}
