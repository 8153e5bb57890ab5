//! When a machine that has started may vote and run processes. Its disks may be an older copy, and
//! it may itself be a copy of a running machine. Only the others can tell.

use core::time::Duration;

use super::{Machine, UNREACHABLE_AFTER};
use crate::PlaneBug;

impl Machine {
    pub(super) fn admit(&mut self, elapsed: Duration) {
        let Self { view, probes, age, bug, .. } = self;
        *age = (*age + elapsed).min(UNREACHABLE_AFTER);
        let has_all = view.others().count() + 1 == view.spec.machines.len();
        let is_informed = has_all || *age == UNREACHABLE_AFTER;
        let is_checked = probes.checked.as_ref().is_some_and(|checked| {
            view.others().all(|(name, _)| checked.contains(name))
                || *bug == Some(PlaneBug::AdmittedUnchecked)
        });
        view.own.is_admitted |= is_informed && is_checked && !view.is_disputed();
    }
}
