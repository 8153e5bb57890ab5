//! Searches with refinement as the only property, and the seeded bugs that they must detect.

use quorate_core::rules::Bug;
use quorate_core::rules::Selected;
use quorate_models::configuration::{Configuration, named};
use quorate_models::world::World;
use quorate_models::{OtherProperties, unproved_feature};
use serde::Serialize;

use crate::expected::{GLOBAL_KILLERS, KILLERS, LIVE_KILLERS, killers};
use crate::run::{Findings, Search, explore};

/// Seeded bugs that occur in a covered configuration, but break what no theorem states.
const UNSTATED: &[(&str, &[&str])] = &[
    (
        "reads",
        &[
            "ChangesAcrossGap",
            "ChangesEndAtScl",
            "ChangesEndBelowBase",
            "ConfirmAnyTicket",
            "ConfirmWhenFenced",
            "ForcedBesideWriter",
            "ReadAtPgcl",
            "ReadIncomplete",
            "ReadUnderFloorAnswered",
            "ReadWithoutEpoch",
            "ReaderAppliesAboveVdl",
            "ReaderAppliesHalfMtr",
            "ReaderAppliesTwice",
            "ReaderCachesStalePage",
            "ReaderIgnoresGap",
            "ReaderIgnoresMinimum",
            "ReaderKeepsAboveNewVdl",
            "ReaderNeedsNothing",
        ],
    ),
    (
        "old versions for readers and holds",
        &[
            "CollectAheadOfHold",
            "ExpelWithoutRefusal",
            "FirstHoldOnly",
            "FloorAheadOfReader",
            "FloorOfOldWriter",
            "RegistrationNotAwaited",
        ],
    ),
    ("which disks an operator has declared lost", &["ForcedByPlace"]),
    ("liveness", &["SealWhenFull", "VclIsMinPgcl"]),
    ("messages that no correct peer sends", &["GossipAnyMembership"]),
];

/// The other properties evaluate the recovery that could come next. Refinement sees these bugs only
/// if a further writer runs it, with every segment reachable.
const IN_NEXT_RECOVERY: &[&str] = &["EraEnteredOnNewOnly", "EraStartTrusted", "StaleVoterCounted"];

/// Configurations to try before those of `check kill`.
const FURTHER: &[(Bug, &[&str])] = &[
    (Bug::AnswersNotFiltered, &["history-e3r2"]),
    (Bug::GossipBelowPromise, &["history-e3r2"]),
    (Bug::WalkFromRecoveryPoint, &["history-e3r2"]),
];

#[derive(Default, Serialize)]
pub(super) struct Row {
    bug: Option<&'static str>,
    /// What the bug breaks, if the proof does not cover that.
    pub(super) outside: Option<&'static str>,
    configuration: Option<&'static str>,
    pub(super) states: usize,
    pub(super) violation: Option<String>,
    /// The actions of the proof that the search has not taken.
    untaken: Vec<&'static str>,
}

/// Returns the covered configurations that exercise `bug`.
pub(super) fn configurations(bug: Bug) -> Vec<Configuration> {
    let names = killers(FURTHER, bug).iter().chain(killers(KILLERS, bug));
    let covered = names.filter_map(|name| named(name)).filter(|it| unproved_feature(it).is_none());
    let extend = |base: &Configuration| {
        let symmetric = base.roles.is_empty();
        Configuration { epochs: base.epochs + 1, roles: &[], symmetric, ..*base }
    };
    covered
        .map(|it| if IN_NEXT_RECOVERY.contains(&bug.name()) { extend(it) } else { *it })
        .collect()
}

/// Returns what `bug` breaks, if the proof does not cover that.
pub(super) fn unproved(bug: Bug) -> Option<&'static str> {
    let listed = UNSTATED.iter().find(|(_, names)| names.contains(&bug.name()));
    if listed.is_some() || !configurations(bug).is_empty() {
        return listed.map(|(feature, _)| *feature);
    }
    let of_volume = killers(KILLERS, bug).iter().find_map(|name| unproved_feature(named(name)?));
    let of = |list, feature| (!killers(list, bug).is_empty()).then_some(feature);
    of_volume.or(of(GLOBAL_KILLERS, "regions")).or(of(LIVE_KILLERS, "liveness"))
}

pub(super) fn search(configuration: &Configuration, bug: Option<Bug>) -> (Row, Findings) {
    let world = World::new(configuration, Selected(bug), 0).with_refinement(OtherProperties::Off);
    let Ok((outcome, findings)) = explore(world, Search::Breadth, |_| Ok::<_, !>(()));
    let untaken = findings.proved_actions.iter().filter(|(_, is_taken)| !is_taken);
    let row = Row {
        bug: bug.map(Bug::name),
        outside: None,
        configuration: Some(configuration.name),
        states: outcome.unique_states,
        violation: findings.unrefined.as_ref().map(|(why, _)| why.clone()),
        untaken: untaken.map(|(name, _)| *name).collect(),
    };
    (row, findings)
}

/// Searches for `bug`, if it is within the proof's scope.
pub(super) fn detect(bug: Bug) -> Row {
    let outside = unproved(bug);
    let configurations = configurations(bug).into_iter().filter(|_| outside.is_none());
    let mut rows = configurations.map(|configuration| search(&configuration, Some(bug)).0);
    let undetected = Row { bug: Some(bug.name()), outside, ..Row::default() };
    rows.find(|row| row.violation.is_some()).unwrap_or(undetected)
}
