//! P3, prefix: the recovered log is a prefix of the written log that ends at a consistency point.
//! It has no gap and no partial MTR, and its history does not annul its end.
//!
//! TLA+: `PrefixInv`. Evaluated on every state for every read quorum, and on every opening by the
//! abstract volume ([`crate::volume_spec::Flaw::NotAPrefix`]).

use quorate_core::recovery::Choice;
use quorate_core::rules::Rules;

use crate::volume_spec::Volume;
use crate::world::{State, World};

pub(crate) fn holds(volume: &Volume, choice: &Choice) -> bool {
    let found = choice.recovery_point.lsn();
    let Some(log) = volume.log_through(volume.epochs.len(), found) else { return false };
    // The groups' ends, to which the next records will link back, must match this prefix.
    choice.ends.iter().zip(0u32..).all(|(end, group)| {
        let last = log.iter().rev().find(|record| record.group.get() == group);
        last.map_or(*end == quorate_core::lsn::Lsn::ZERO, |record| record.lsn == *end)
    })
}

/// Returns whether the history of every writer keeps the record at which that writer opens.
pub(crate) fn is_reachable<R: Rules>(world: &World<R>, state: &State) -> bool {
    let records = || world.volumes.get(state.volume).epochs.iter().flat_map(|epoch| &epoch.log);
    let mut histories = world.started(state).filter_map(|(_, node)| node.machine.history());
    world.configuration.backtracks == 0
        || histories
            .all(|it| !records().any(|record| record.lsn == it.after() && it.annuls(record)))
}
