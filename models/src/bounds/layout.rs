//! The groups, spares, membership steps and roles that a user's bounds imply.

use quorate_core::formula::Term;
use quorate_core::membership::Step;
use quorate_core::quorum::QuorumSet;

use super::Bound;
use crate::configuration::{Configuration, replace_by, steps_to_finish};

/// Returns whether `base` leaves all that to the bounds.
pub(super) fn is_free(base: &Configuration) -> bool {
    base.script.is_empty() && base.steps.is_empty() && base.forced == 0 && base.joining == 0
}

fn to_four() -> Option<Step> {
    Some(Step::Reshape(Term::of(QuorumSet::new(4, 3, 2).ok()?)))
}

pub(super) fn has_reshape(configuration: &Configuration) -> bool {
    configuration.quorums.members() == 6
        && to_four().is_some_and(|step| configuration.steps.contains(&step))
}

/// Returns `base` with the layout that has each bound's `value`. Changes begin at the last members.
pub(super) fn arrange(base: Configuration, value: &dyn Fn(Bound) -> u8) -> Configuration {
    let [groups, growth, spares, reshape, lost] =
        [Bound::Groups, Bound::Growth, Bound::Replacements, Bound::Reshape, Bound::Rebuild]
            .map(value);
    let members = base.quorums.members();
    let is_reshaped = reshape > 0 || lost > 0;
    let mut steps = Vec::from_iter((growth > 0).then_some(Step::Grow));
    for spare in 0..usize::from(spares) {
        // A spare that has lost its disk needs a step for the next one.
        let disks = 1..=1 + u32::from(base.losses > 0);
        steps.extend(disks.map(|disk| replace_by(members - 1 - spare, members + spare, disk)));
    }
    steps.extend(to_four().filter(|_| reshape > 0));
    steps.extend(is_reshaped.then(|| Step::Reshape(Term::of(base.quorums))));
    steps.extend(steps_to_finish(spares.max(is_reshaped.into())));
    let named = usize::from(spares.max(lost).max(2 * reshape));
    let roles = (0..members + usize::from(spares)).zip(1..);
    let roles = roles.map(|(position, own)| if position + named < members { 0 } else { own });
    // Page `p` is in group `p`, or else in one with a lower number.
    let last = u64::from(groups - 1);
    let mut mtrs = base.mtrs.to_vec();
    if base.mtrs.concat().iter().all(|page| *page < last) {
        mtrs.push(Vec::from_iter(0..=last).leak());
    }
    Configuration {
        groups: groups.into(),
        growing: growth.into(),
        mtrs: mtrs.leak(),
        joining: spares.into(),
        changing_groups: if spares > 0 || is_reshaped { groups } else { 1 },
        steps_max: growth + 2 * (spares + reshape) + u8::from(lost > 0),
        steps: steps.leak(),
        forced: (members - usize::from(lost)..members).map(|position| 1 << position).sum(),
        forced_writers: (lost > 0).into(),
        roles: if named > 0 { Vec::from_iter(roles).leak() } else { base.roles },
        ..base
    }
}
