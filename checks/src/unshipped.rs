//! The configurations and seeded bugs of code that no process runs: the relay, shared-storage
//! clones, and the degraded and full/tail quorum shapes. Totals count them separately.

use quorate_core::rules::Bug;
use quorate_models::configuration;

const QUORUM_SHAPES: [&str; 2] = ["degraded", "full-and-tail"];

const BUGS: &[Bug] = &[
    Bug::BacktrackUnderClone,
    Bug::CloneAnywhere,
    Bug::CloneReadsTip,
    Bug::CloneWithoutHold,
    Bug::DegradedWithoutHydration,
    Bug::GateCountsOtherEpochs,
    Bug::PromoteInSameRegion,
    Bug::ReattachByLsn,
    Bug::RelayIgnoresCpls,
    Bug::RelayReportsShipped,
    Bug::RelayShipsAboveVdl,
    Bug::RelaySkipsHole,
    Bug::SwitchBeforeDrained,
    Bug::TailOnlyQuorum,
];

pub(crate) fn has_configuration(name: &str) -> bool {
    let known = configuration::named(name);
    QUORUM_SHAPES.contains(&name)
        || known.is_some_and(|known| known.regions.is_some() || known.clones > 0)
}

pub(crate) fn has_bug(name: &str) -> bool {
    BUGS.iter().any(|bug| bug.name() == name)
}

/// Returns the prefix of a description in a list.
pub(crate) const fn mark(is_shipped: bool) -> &'static str {
    if is_shipped { "" } else { "(not shipped) " }
}

/// Splits `rows` into those of shipped code and the others, with a label for each nonempty part.
pub(crate) fn split<T>(
    rows: &[T],
    is_unshipped: impl Fn(&T) -> bool,
) -> impl Iterator<Item = (&'static str, Vec<&T>)> {
    let (unshipped, shipped): (Vec<_>, Vec<_>) = rows.iter().partition(|row| is_unshipped(row));
    let parts = [("shipped code", shipped), ("code that is not shipped", unshipped)];
    parts.into_iter().filter(|(_, rows)| !rows.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::expected::KILLERS;

    /// Otherwise the total of shipped code would depend on a model of unshipped code.
    #[test]
    fn a_bug_is_unshipped_exactly_if_only_unshipped_configurations_detect_it() {
        for (bug, killers) in KILLERS {
            let is_unshipped = killers.iter().all(|name| has_configuration(name));
            assert_eq!(has_bug(bug.name()), is_unshipped, "{}", bug.name());
        }
    }
}
