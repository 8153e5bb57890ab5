//! The list of all configurations.

use quorate_core::quorum::QuorumSet;

use super::scripts::{
    COMMIT_AND_BEGIN, COMMIT_WITHOUT_C, COMMITS_AND_TO_JOINT, FINISH, FINISH_NEWER,
    FINISHED_ON_ONE, FORCED_AND_BACK, LOST_TWO_OF_FOUR, REVERT, REVERT_NEWER, REVERTED_ON_ONE,
    TAKEN_BACK, TO_JOINT_FOUR, TO_JOINT_RESHAPED, TO_JOINT_SEVEN, TO_JOINT_SMALL, TO_SINGLE_SMALL,
    replace, replace_by, to_four,
};
use super::{
    Configuration, Granularity, Tier, backtracks, growth, histories, pairs, readers, rebuilds,
    replacements, splits,
};
use crate::feature::Feature;

pub(super) const SMALL: QuorumSet = match QuorumSet::new(4, 3, 2) {
    Ok(quorums) => quorums,
    Err(_) => QuorumSet::AURORA,
};

/// For rules that each segment applies on its own, where more segments add states but no new cases.
pub(super) const SINGLE: QuorumSet = match QuorumSet::new(1, 1, 1) {
    Ok(quorums) => quorums,
    Err(_) => QuorumSet::AURORA,
};

pub(super) const SMALLEST: QuorumSet = match QuorumSet::new(3, 2, 2) {
    Ok(quorums) => quorums,
    Err(_) => QuorumSet::AURORA,
};

/// Every configuration, in the order in which they are run.
pub const ALL: &[Configuration] = &[
    Configuration {
        name: "write-split",
        purpose: "two mini-transactions through one writer, with split delivery, sync and \
            response",
        granularity: Granularity::Split,
        writes: 2,
        gossip: false,
        any_order: true,
        ..Configuration::EMPTY
    },
    Configuration {
        name: "crash-split",
        purpose: "segments crash, lose or tear unsynced writes, and restart",
        granularity: Granularity::Split,
        writes: 2,
        crashes: 1,
        gossip: false,
        any_order: true,
        ..Configuration::EMPTY
    },
    Configuration {
        name: "zombie-e2r2",
        purpose: "a recovery while the fenced writer keeps running, two mini-transactions",
        epochs: 2,
        writes: 2,
        ..Configuration::EMPTY
    },
    Configuration {
        name: "zombie-e3r1",
        purpose: "two recoveries while the fenced writers keep running",
        epochs: 3,
        writes: 1,
        ..Configuration::EMPTY
    },
    Configuration {
        name: "mtr-e2",
        purpose: "a recovery that truncates within a two-record mini-transaction",
        epochs: 2,
        writes: 1,
        mtrs: &[&[0, 1]],
        ..Configuration::EMPTY
    },
    Configuration {
        name: "batch-six",
        purpose: "three records in batches of two, in appends and in gossip, and a recovery",
        epochs: 2,
        mtrs: &[&[0, 1, 2]],
        allocation_max: 3,
        batch: 2,
        ..Configuration::EMPTY
    },
    Configuration {
        name: "mtr-small",
        purpose: "two-record mini-transactions before and after a recovery, on four segments",
        quorums: SMALL,
        epochs: 2,
        writes: 2,
        mtrs: &[&[0, 1]],
        ..Configuration::EMPTY
    },
    Configuration {
        name: "limit-e2",
        purpose: "writers at their allocation limit",
        epochs: 2,
        writes: 3,
        allocation_max: 1,
        ..Configuration::EMPTY
    },
    Configuration {
        name: "strict-e2",
        purpose: "strict reads while another writer takes over",
        epochs: 2,
        writes: 1,
        strict_reads: 1,
        gossip: false,
        ..Configuration::EMPTY
    },
    Configuration {
        name: "strict-two",
        purpose: "two concurrent strict reads during a takeover, on four segments (W=3, R=2)",
        quorums: SMALL,
        epochs: 2,
        writes: 1,
        strict_reads: 2,
        gossip: false,
        ..Configuration::EMPTY
    },
    Configuration {
        name: "one-counter",
        purpose: "two recoveries whose epochs differ in the writer's instance only",
        epochs: 3,
        writes: 1,
        one_counter: true,
        ..Configuration::EMPTY
    },
    Configuration {
        name: "recovery-split",
        purpose: "a recovery with split delivery, sync and response",
        granularity: Granularity::Split,
        epochs: 2,
        writes: 1,
        gossip: false,
        seals_stop: true,
        ..Configuration::EMPTY
    },
    Configuration {
        name: "crash-recovery",
        purpose: "segments that crash during a recovery, on four segments (W=3, R=2)",
        quorums: SMALL,
        granularity: Granularity::Split,
        epochs: 2,
        writes: 1,
        crashes: 1,
        gossip: false,
        any_order: true,
        ..Configuration::EMPTY
    },
    Configuration {
        name: "history-e3r2",
        purpose: "an older truncation that still matters, on four segments (W=3, R=2)",
        quorums: SMALL,
        epochs: 3,
        writes: 2,
        ..Configuration::EMPTY
    },
    Configuration {
        name: "competing",
        purpose: "three competing recoveries, on four segments (W=3, R=2)",
        quorums: SMALL,
        epochs: 4,
        writes: 1,
        ..Configuration::EMPTY
    },
    Configuration {
        name: "history-full",
        purpose: "recoveries when the truncation history is full, on four segments (W=3, R=2)",
        quorums: SMALL,
        epochs: 4,
        writes: 1,
        history_ranges_max: 2,
        ..Configuration::EMPTY
    },
    Configuration {
        name: "damage-small",
        purpose: "gossip repairs a damaged log, on four segments (W=3, R=2)",
        quorums: SMALL,
        epochs: 3,
        writes: 1,
        damages: 1,
        ..Configuration::EMPTY
    },
    Configuration {
        name: "damage-twice",
        purpose: "two damaged logs, or one damaged twice, on four segments (W=3, R=2)",
        quorums: SMALL,
        epochs: 2,
        writes: 1,
        damages: 2,
        ..Configuration::EMPTY
    },
    Configuration {
        name: "damage-e2",
        purpose: "gossip repairs a damaged log, on six segments",
        epochs: 2,
        writes: 1,
        damages: 1,
        ..Configuration::EMPTY
    },
    Configuration {
        name: "two-groups",
        purpose: "two groups of six, mini-transactions across them and an idle group, a recovery",
        groups: 2,
        epochs: 2,
        writes: 1,
        mtrs: &[&[0], &[0, 1]],
        gossip: false,
        ..Configuration::EMPTY
    },
    Configuration {
        name: "two-groups-e3",
        purpose: "two groups of three (W=2, R=2), mini-transactions across them, two recoveries",
        quorums: SMALLEST,
        groups: 2,
        epochs: 3,
        writes: 1,
        mtrs: &[&[0], &[0, 1]],
        ..Configuration::EMPTY
    },
    Configuration {
        name: "two-groups-r2",
        purpose: "two groups of four (W=3, R=2), two mini-transactions, a recovery",
        quorums: SMALL,
        groups: 2,
        epochs: 2,
        writes: 2,
        mtrs: &[&[0], &[1]],
        gossip: false,
        ..Configuration::EMPTY
    },
    Configuration {
        name: "gossip-messages",
        purpose: "gossip with delayed requests and responses, on four segments (W=3, R=2)",
        quorums: SMALL,
        epochs: 2,
        writes: 1,
        gossip_messages: true,
        ..Configuration::EMPTY
    },
    Configuration {
        name: "resend-e2",
        purpose: "writers retransmit and publish the VDL without writing, on four segments",
        quorums: SMALL,
        epochs: 2,
        writes: 1,
        publish: true,
        resend: true,
        ..Configuration::EMPTY
    },
    readers::COLLECT_E2,
    readers::COLLECT_SIX,
    readers::COLLECT_HOLD,
    readers::COLLECT_CHANGES,
    readers::READER_STREAM,
    readers::READER_E2,
    readers::READER_SIX,
    readers::READER_BACKTRACK,
    readers::READER_ANNULLED,
    readers::READER_GARBAGE,
    readers::READER_GARBAGE_E2,
    readers::READER_IDLE,
    Configuration {
        name: "change-begin",
        purpose: "a member replacement starts after a commit, and another writer recovers, on \
            three segments plus a spare",
        quorums: SMALLEST,
        joining: 1,
        epochs: 2,
        writes: 1,
        gossip: false,
        steps: &[replace(2, 3), FINISH, REVERT],
        steps_max: 2,
        roles: &[0, 0, 1, 2],
        script: COMMIT_AND_BEGIN,
        ..Configuration::EMPTY
    },
    Configuration {
        name: "change-joint",
        purpose: "a replacement is finished or reverted while another writer recovers, on \
            three segments plus a spare",
        quorums: SMALLEST,
        joining: 1,
        epochs: 2,
        writes: 1,
        gossip: false,
        steps: &[replace(2, 3), FINISH, REVERT],
        steps_max: 2,
        roles: &[0, 0, 1, 2],
        script: TO_JOINT_SMALL,
        ..Configuration::EMPTY
    },
    Configuration {
        name: "change-again",
        purpose: "a replacement is reverted and restarted with a new disk at the same position \
            during a recovery, on three segments plus a spare (pitfall 76)",
        quorums: SMALLEST,
        joining: 1,
        epochs: 2,
        writes: 1,
        steps: &[replace(2, 3), REVERT, FINISH, replace_by(2, 3, 2)],
        steps_scripted: 2,
        steps_max: 4,
        roles: &[0, 0, 1, 2],
        script: TAKEN_BACK,
        ..Configuration::EMPTY
    },
    Configuration {
        name: "change-single",
        purpose: "membership steps after a finished replacement, on three segments plus a spare",
        quorums: SMALLEST,
        joining: 1,
        epochs: 2,
        writes: 1,
        gossip: false,
        steps: &[replace(2, 3), FINISH, REVERT],
        steps_max: 3,
        roles: &[0, 0, 1, 2],
        script: TO_SINGLE_SMALL,
        ..Configuration::EMPTY
    },
    Configuration {
        name: "change-adopt",
        purpose: "two recoveries after a finished membership reached one segment (pitfall 65)",
        quorums: SMALLEST,
        joining: 1,
        epochs: 3,
        writes: 1,
        gossip: false,
        steps: &[replace(2, 3), FINISH],
        steps_max: 2,
        roles: &[0, 0, 1, 2],
        script: FINISHED_ON_ONE,
        ..Configuration::EMPTY
    },
    Configuration {
        name: "change-repropose",
        purpose: "two recoveries after a change that the first writer partly finished and the \
            second partly reverted (pitfall 67)",
        quorums: SMALLEST,
        joining: 1,
        epochs: 4,
        writes: 1,
        gossip: false,
        steps: &[replace(2, 3), FINISH, REVERT],
        steps_max: 3,
        roles: &[0, 0, 1, 2],
        script: REVERTED_ON_ONE,
        ..Configuration::EMPTY
    },
    Configuration {
        name: "damage-change",
        purpose: "a log is damaged after a change that one old member missed, then a recovery, \
            on three segments plus a spare",
        features: &[Feature::Damage, Feature::Replacement],
        quorums: SMALLEST,
        joining: 1,
        epochs: 2,
        writes: 1,
        damages: 1,
        steps: &[replace(2, 3), FINISH],
        steps_max: 2,
        roles: &[0, 0, 1, 2],
        script: COMMIT_WITHOUT_C,
        ..Configuration::EMPTY
    },
    Configuration {
        name: "change-collect",
        purpose: "a replacement during garbage collection, in which the new member copies a \
            base, on three segments plus a spare",
        quorums: SMALLEST,
        joining: 1,
        epochs: 2,
        writes: 3,
        collect: true,
        steps: &[replace(2, 3), FINISH],
        steps_max: 2,
        roles: &[0, 0, 1, 2],
        script: COMMITS_AND_TO_JOINT,
        ..Configuration::EMPTY
    },
    Configuration {
        name: "damage-collect",
        purpose: "a log is damaged during a replacement and garbage collection, on three \
            segments plus a spare",
        quorums: SMALLEST,
        joining: 1,
        writes: 3,
        collect: true,
        damages: 1,
        steps: &[replace(2, 3), FINISH],
        steps_max: 2,
        roles: &[0, 0, 1, 2],
        script: COMMITS_AND_TO_JOINT,
        ..Configuration::EMPTY
    },
    Configuration {
        name: "disk-loss",
        purpose: "a lost disk is replaced by an empty one while another writer recovers",
        epochs: 2,
        writes: 1,
        losses: 1,
        gossip: false,
        roles: &[0; 6],
        ..Configuration::EMPTY
    },
    Configuration {
        name: "forced",
        purpose: "two of four disks are permanently lost, and an operator forces the volume \
            open while another writer recovers (pitfall 65)",
        quorums: SMALL,
        epochs: 3,
        writes: 1,
        steps: &[FINISH, REVERT, to_four()],
        steps_max: 1,
        forced: 0b1100,
        forced_writers: 1,
        roles: &[0, 0, 1, 1],
        script: LOST_TWO_OF_FOUR,
        ..Configuration::EMPTY
    },
    Configuration {
        name: "forced-again",
        purpose: "an operator forces a volume open again after the lost disks were replaced",
        quorums: SMALL,
        epochs: 3,
        writes: 2,
        steps: &[FINISH, to_four()],
        steps_max: 3,
        forced: 0b1100,
        forced_writers: 2,
        roles: &[0, 0, 1, 1],
        script: FORCED_AND_BACK,
        ..Configuration::EMPTY
    },
    rebuilds::FORCED_RETURN,
    rebuilds::FORCED_SIX,
    rebuilds::FORCED_INTERRUPTED,
    rebuilds::FORCED_RETRIED,
    rebuilds::FORCED_TIE,
    rebuilds::FORCED_CHANGE,
    replacements::REPLACE_SIX,
    replacements::REPLACE_TWO,
    Configuration {
        name: "reshape-four",
        purpose: "a group is reshaped from six segments to four, during a recovery",
        epochs: 2,
        writes: 1,
        gossip: false,
        steps: &[to_four(), FINISH],
        steps_max: 2,
        roles: &[0, 0, 0, 0, 1, 1],
        script: TO_JOINT_RESHAPED,
        ..Configuration::EMPTY
    },
    Configuration {
        name: "change-seven",
        purpose: "a recovery from a joint membership, on six segments plus a spare",
        tier: Tier::Full,
        joining: 1,
        epochs: 2,
        writes: 1,
        gossip: false,
        steps: &[replace(5, 6), FINISH, REVERT],
        steps_max: 2,
        roles: &[0, 0, 0, 0, 0, 1, 2],
        script: TO_JOINT_SEVEN,
        ..Configuration::EMPTY
    },
    Configuration {
        name: "forced-back",
        purpose: "two of four disks are permanently lost, the volume is forced open and \
            returns to four segments, and another writer recovers",
        tier: Tier::Full,
        quorums: SMALL,
        epochs: 3,
        writes: 1,
        steps: &[FINISH, REVERT, to_four()],
        steps_max: 2,
        forced: 0b1100,
        forced_writers: 1,
        roles: &[0, 0, 1, 1],
        script: LOST_TWO_OF_FOUR,
        ..Configuration::EMPTY
    },
    Configuration {
        name: "change-twice",
        purpose: "a second member fails during a replacement (four terms), on four segments \
            plus two spares",
        tier: Tier::Full,
        quorums: SMALL,
        joining: 2,
        epochs: 2,
        writes: 1,
        gossip: false,
        steps: &[replace(3, 4), replace(2, 5), FINISH, REVERT, FINISH_NEWER, REVERT_NEWER],
        steps_max: 3,
        roles: &[0, 0, 1, 2, 3, 4],
        script: TO_JOINT_FOUR,
        ..Configuration::EMPTY
    },
    growth::GROWTH_WRITE,
    growth::GROWTH_E2,
    growth::GROWTH_E3,
    growth::GROWTH_NUMBER,
    growth::GROWTH_FRESH,
    growth::GROWTH_CHANGE,
    growth::GROWTH_READER,
    growth::GROWTH_BACKTRACK,
    backtracks::BACKTRACK_SMALL,
    backtracks::BACKTRACK_FORWARD,
    backtracks::BACKTRACK_LIMIT,
    backtracks::BACKTRACK_MTR,
    backtracks::BACKTRACK_STALE,
    backtracks::BACKTRACK_BASE,
    backtracks::BACKTRACK_DAMAGE,
    backtracks::BACKTRACK_DAMAGES,
    backtracks::UNDO_REPLACED,
    histories::UNDO_ABANDONED,
    histories::CUT_SLEEPER,
    histories::CUT_COMPETING,
    histories::CUT_DAMAGE,
    histories::CUT_BACKTRACK,
    histories::CUT_UNDO,
    histories::BASE_COMPETING,
    pairs::MIXED,
    pairs::OLD_BACKTRACK,
    pairs::HOLD_IN_MTR,
    pairs::OLD_DAMAGE,
    pairs::OLD_CHANGE,
    pairs::OLD_FORCED,
    pairs::OLD_GROWTH,
    pairs::GROUPS_CHANGE,
    pairs::GROUPS_FORCED,
    pairs::GROWTH_DAMAGE,
    pairs::GROWTH_REPLACE,
    pairs::GROWTH_FORCED,
    pairs::FORCED_BACKTRACK,
    pairs::FORCED_DAMAGE,
    pairs::FORCED_REPLACE,
    pairs::CHECKPOINT_TRANSFER,
    splits::BASE_REFUSED,
    splits::BACKTRACK_SPLIT,
    splits::BACKTRACK_CRASH,
    splits::DAMAGE_SPLIT,
    splits::CHANGE_SPLIT,
    splits::CHANGE_SPLIT_ENDS,
    backtracks::BACKTRACK_E2,
    splits::COLLECT_SPLIT,
    splits::GROWTH_SPLIT,
    splits::BACKTRACK_COLLECT,
    splits::BACKTRACK_SPLIT_AGAIN,
    splits::CHANGE_SPLIT_GOSSIP,
    backtracks::BACKTRACK_E3R2,
    backtracks::BACKTRACK_GROUPS,
    Configuration {
        name: "two-groups-e3-four",
        purpose: "two groups of four (W=3, R=2), mini-transactions across them, two recoveries",
        tier: Tier::Full,
        quorums: SMALL,
        groups: 2,
        epochs: 3,
        writes: 1,
        mtrs: &[&[0, 1]],
        gossip: false,
        seals_stop: true,
        ..Configuration::EMPTY
    },
    readers::READER_GARBAGE_THREE,
    Configuration {
        name: "zombie-e3r2",
        purpose: "two recoveries while the fenced writers keep running, two mini-transactions",
        tier: Tier::Full,
        epochs: 3,
        writes: 2,
        ..Configuration::EMPTY
    },
    Configuration {
        name: "zombie-e4r1",
        purpose: "three competing recoveries, on six segments",
        tier: Tier::Full,
        epochs: 4,
        writes: 1,
        ..Configuration::EMPTY
    },
    Configuration {
        name: "recovery-split-gossip",
        purpose: "a recovery with split steps and gossip, on four segments (W=3, R=2)",
        tier: Tier::Full,
        quorums: SMALL,
        granularity: Granularity::Split,
        epochs: 2,
        writes: 1,
        seals_stop: true,
        ..Configuration::EMPTY
    },
    Configuration {
        name: "mtr-e2r2",
        purpose: "two-record mini-transactions before and after a recovery, on six segments",
        tier: Tier::Full,
        epochs: 2,
        writes: 2,
        mtrs: &[&[0, 1]],
        ..Configuration::EMPTY
    },
    Configuration {
        name: "publish-e3r1",
        purpose: "writers publish the VDL without writing, so that segments learn it sooner",
        tier: Tier::Full,
        epochs: 3,
        writes: 1,
        publish: true,
        ..Configuration::EMPTY
    },
];
