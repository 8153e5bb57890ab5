//! The situations that each configuration exists to explore. A search that misses one is vacuous.

use quorate_core::rules::Rules;

use super::Witness::{self, *};
use crate::feature::Feature;
use crate::world::World;

const REQUIRED: &[(&[&str], &[Witness])] = &[
    (&["write-split"], &[Durable, OutOfOrder, HoleFilled]),
    (&["crash-split"], &[Durable, CrashLost, CrashTore, CrashKept]),
    (
        &["zombie-e2r2", "zombie-e3r2", "history-e3r2"],
        &[Adopted, Annulled, Dropped, GossipRecord, Overtaken],
    ),
    (
        &["zombie-e3r1", "zombie-e4r1", "competing", "one-counter"],
        &[Adopted, Annulled, HistoryGrew, GossipRefused],
    ),
    (&["mtr-e2", "mtr-small", "mtr-e2r2"], &[Adopted, Annulled, HoleFilled]),
    (&["batch-six"], &[Adopted, Annulled, BatchStored, BatchGossiped]),
    (&["limit-e2"], &[Throttled, Annulled]),
    (&["strict-e2"], &[Confirmed, ConfirmRefused]),
    (&["strict-two"], &[Confirmed, ConfirmRefused, AskedTwice]),
    (&["recovery-split"], &[Adopted, Annulled, DurableAfterSeal]),
    (&["recovery-split-gossip"], &[Adopted, GossipRecord, DurableAfterSeal]),
    (&["crash-recovery"], &[Opened, CrashLost, CrashTore, CrashKept]),
    (&["history-full"], &[Opened, RefusedHistoryFull]),
    (
        &["damage-small", "damage-twice", "damage-e2", "damage-split", "damage-change"],
        &[Repaired, Opened],
    ),
    (&["damage-collect"], &[Repaired, BaseTaken, Replaced]),
    (&["two-groups", "two-groups-e3", "two-groups-e3-four"], &[SpansGroups, Adopted, Annulled]),
    (&["two-groups-r2"], &[Adopted, Annulled]),
    (&["gossip-messages"], &[StepGossip, Opened]),
    (&["resend-e2"], &[StepResend, StepPublish, Opened]),
    (&["publish-e3r1"], &[StepPublish, HistoryGrew]),
    (&["collect-e2"], &[Discarded, BaseTaken, BaseInParts, Opened]),
    (&["collect-six"], &[Discarded, BaseTaken, Opened]),
    (&["collect-hold"], &[FloorHeld, Opened]),
    (&["collect-changes"], &[Discarded]),
    (&["collect-split"], &[Discarded, Opened]),
    (&["base-refused"], &[BaseInParts, BaseTaken]),
    (&["reader-stream"], &[ReaderApplied, ReaderLost, ReaderRepeated, ReaderTooLate]),
    (&["reader-e2", "reader-six"], &[ReaderApplied, ReaderChanged, ReaderServed]),
    (&["reader-backtrack"], &[ReaderChanged, WentBack]),
    (&["reader-annulled"], &[ReaderDropped]),
    (&["reader-garbage", "reader-garbage-three"], &[StepExpel, FloorHeld, Discarded]),
    (&["reader-garbage-e2"], &[ReaderChanged, StepCollect]),
    (&["reader-idle"], &[ReaderServed, SpansGroups, Opened]),
    (&["change-begin"], &[SettledJoint, AdoptedUnsettled, Opened]),
    (&["change-joint"], &[Opened, Replaced]),
    (&["change-again"], &[SettledJoint, Opened, Replaced]),
    (&["change-single"], &[SealExtended, StepRefused, Opened]),
    (&["change-repropose"], &[AdoptedUnsettled, SealExtended, Opened]),
    (&["change-adopt"], &[AdoptedUnsettled, Opened, Replaced]),
    (&["change-collect"], &[BaseTaken, Opened, Replaced]),
    (&["change-split"], &[SettledJoint, Opened]),
    (&["change-split-ends"], &[Durable, Replaced]),
    (&["change-split-gossip"], &[SettledJoint, GossipRecord]),
    (&["change-seven"], &[SettledSingle, Opened]),
    (&["change-twice"], &[SettledJoint, Opened]),
    (&["replace-six"], &[GossipRecord, Annulled, ReplacedAfterCrash]),
    (&["replace-two"], &[Durable, NewerChangeFinished]),
    (&["disk-loss"], &[StepLose, Opened]),
    (&["forced", "forced-back"], &[SettledSingle, Rebuilt]),
    (&["forced-again"], &[Opened, Durable]),
    (&["forced-return"], &[Confirmed, RetiredDisksSealed]),
    (&["forced-six"], &[GossipRecord, RetiredDisksSealed]),
    (&["forced-interrupted"], &[HistoryGrew, RetiredDisksSealed]),
    (&["forced-retried", "forced-tie"], &[HistoryGrew, RebuiltAndWritten]),
    (&["forced-change"], &[AdoptedUnsettled, RebuiltAndWritten]),
    (&["reshape-four"], &[SettledSingle, Opened]),
    (&["growth-write"], &[Grown, GrowthWritten, SpansGroups]),
    (&["growth-e2", "growth-split"], &[Grown, GrowthWritten, GrowthAdopted]),
    (&["growth-e3"], &[GrowthFound, GrowthLeft]),
    (&["growth-number"], &[Grown, GrowthFound, GrowthWritten]),
    (&["growth-fresh"], &[GrowthFound, GrowthWritten]),
    (&["growth-change"], &[GrowthFound, Opened]),
    (&["growth-reader"], &[ReaderGrew]),
    (&["growth-backtrack"], &[Grown, WentBack]),
    (
        &["backtrack-small", "backtrack-forward", "backtrack-e3r2", "backtrack-split-again"],
        &[WentBack, WentForward],
    ),
    (
        &["backtrack-damage", "backtrack-damages"],
        &[WentBack, WentForward, Repaired, RefusedImpaired],
    ),
    (&["undo-abandoned"], &[WentForward, Durable]),
    (&["undo-replaced"], &[WentForward, GossipRecord]),
    (&["cut-sleeper", "cut-competing"], &[Opened, GossipRecord, StaleSegmentReturned]),
    (&["cut-damage"], &[Repaired, BaseTaken, StaleSegmentReturned]),
    (&["cut-backtrack"], &[WentBack, StaleSegmentReturned]),
    (&["cut-undo"], &[WentBack, WentForward, StaleSegmentReturned]),
    (&["base-competing"], &[BaseTaken, Dropped]),
    (&["mixed"], &[Durable, StepPublish, StepResend]),
    (&["old-backtrack", "forced-backtrack"], &[WentBack, Opened]),
    (&["old-damage", "growth-damage", "forced-damage"], &[Repaired, Opened]),
    (&["hold-in-mtr"], &[Discarded, WentBack]),
    (&["old-change"], &[BaseTaken, Replaced, Opened]),
    (&["old-forced"], &[BaseTaken, Opened]),
    (&["old-growth", "growth-forced"], &[GrowthFound, GrowthWritten]),
    (&["growth-replace"], &[Replaced, GrowthWritten]),
    (&["groups-change"], &[SpansGroups, Replaced]),
    (&["groups-forced", "forced-replace"], &[Opened]),
    (&["checkpoint-transfer"], &[Released, Staged, StagedBaseTaken, Opened]),
    (&["backtrack-limit"], &[WentBack, Throttled]),
    (&["backtrack-mtr", "backtrack-e2", "backtrack-split"], &[WentBack]),
    (&["backtrack-groups"], &[WentBack, SpansGroups]),
    (&["backtrack-stale"], &[WentBack, Superseded]),
    (&["backtrack-base"], &[WentBack, RefusedCollected]),
    (&["backtrack-crash"], &[WentBack, CrashLost]),
    (&["backtrack-collect"], &[WentBack, Discarded]),
];

/// Returns the names of the required situations that the search of `world` has not reached.
pub fn missed_witnesses<R: Rules>(world: &World<R>) -> Vec<String> {
    let own = REQUIRED.iter().find(|(names, ..)| names.contains(&world.configuration.name));
    let Some((_, witnesses)) = own else { return Vec::new() };
    let seen = &world.witnesses;
    let witnesses = witnesses.iter().filter(|witness| !seen.has(**witness));
    let pairs = Feature::pairs(world.configuration.features).filter(|pair| !world.has_seen(*pair));
    let pairs = pairs.map(|[first, second]| format!("{first:?} with {second:?}"));
    witnesses.map(|witness| witness.name().to_owned()).chain(pairs).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use quorate_core::rules::Sound;
    use stateright::{Checker, Model};

    use super::*;
    use crate::configuration::{ALL, Configuration, named};

    #[test]
    fn every_configuration_is_listed_once() {
        let mut listed: Vec<_> = REQUIRED.iter().flat_map(|(names, ..)| *names).copied().collect();
        let mut all: Vec<_> = ALL.iter().map(|configuration| configuration.name).collect();
        listed.sort_unstable();
        all.sort_unstable();
        assert_eq!(listed, all);
    }

    #[test]
    fn a_pair_that_no_state_shows_is_vacuous() {
        let apart =
            Configuration { backtracks: 0, epochs: 1, ..*named("backtrack-damage").unwrap() };
        let explored = World::new(&apart, Sound, 0).checker().spawn_dfs().join();
        assert!(missed_witnesses(explored.model()).contains(&"Backtrack with Damage".into()));
    }

    #[test]
    fn a_replacement_that_cannot_catch_up_is_vacuous() {
        let stalled = Configuration { gossip: false, ..*named("replace-six").unwrap() };
        let explored = World::new(&stalled, Sound, 0).checker().spawn_dfs().join();
        assert_eq!(missed_witnesses(explored.model()), ["GossipRecord", "ReplacedAfterCrash"]);
    }
}
