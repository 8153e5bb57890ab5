//! Three machines with two nodes each, under every fixed pattern of broken links and dead nodes.

use quorate_core::id::{Position, SegmentSet};
use quorate_core::membership::Membership;
use quorate_core::quorum::QuorumSet;
use quorate_policy::takeover::WriterEvidence;
use quorate_policy::{SOUND, Seeded, VolumeBug};
use stateright::{Model, Property};

use crate::report::PlaneReport;

#[derive(Clone, Copy, Debug, Hash, PartialEq)]
struct Cluster {
    /// Bit `3 * from + to` drops the packets in that direction.
    broken: u16,
    dead: SegmentSet,
    active: usize,
    takeovers: u8,
    was_needless: bool,
}

impl Cluster {
    /// Returns the nodes to which `machine` has a connection, or else only gets packets through.
    fn nodes(&self, machine: usize, needs_replies: bool) -> SegmentSet {
        let passes = |from: usize, to: usize| self.broken & (1 << (3 * from + to)) == 0;
        let reached = Position::first(6).filter(|node| {
            let host = node.index() / 2;
            passes(machine, host) && (passes(host, machine) || !needs_replies)
        });
        reached.map(SegmentSet::only).fold(SegmentSet::EMPTY, SegmentSet::or).without(self.dead)
    }

    fn has_quorum(&self, machine: usize) -> bool {
        self.nodes(machine, true).len() >= 4
    }
}

struct Takeovers(Seeded);

impl Takeovers {
    /// Once the pattern `has_settled`, half-open connections have timed out and a stall shows.
    fn suspects(&self, cluster: &Cluster, standby: usize, has_settled: bool) -> bool {
        let answering = cluster.nodes(standby, true);
        let hearing = answering.and(cluster.nodes(cluster.active, has_settled));
        let is_stalled = has_settled && !hearing.is_empty() && !cluster.has_quorum(cluster.active);
        let membership = Membership::genesis(QuorumSet::AURORA);
        standby != cluster.active
            && WriterEvidence { answering, hearing, is_stalled }
                .shows_failure(self.0, membership.quorums())
    }
}

impl Model for Takeovers {
    type State = Cluster;
    type Action = usize;

    fn init_states(&self) -> Vec<Cluster> {
        let patterns = (0..512).filter(|broken| broken & 0b100_010_001 == 0);
        let clusters = patterns.flat_map(|broken| {
            let cluster =
                move |dead| Cluster { broken, dead, active: 0, takeovers: 0, was_needless: false };
            (0..64).map(SegmentSet::from_bits).map(cluster)
        });
        clusters.collect()
    }

    fn actions(&self, cluster: &Cluster, actions: &mut Vec<usize>) {
        let suspects = |standby: &usize| {
            self.suspects(cluster, *standby, false) || self.suspects(cluster, *standby, true)
        };
        actions.extend((0..3).filter(suspects).filter(|_| cluster.takeovers < 2));
    }

    fn next_state(&self, cluster: &Cluster, active: usize) -> Option<Cluster> {
        let was_needless = cluster.has_quorum(cluster.active);
        Some(Cluster { active, takeovers: cluster.takeovers + 1, was_needless, ..*cluster })
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always("stable", |_, cluster| {
                cluster.takeovers <= 1 && !cluster.was_needless
            }),
            Property::<Self>::always("ends with a quorum", |model, cluster| {
                let mut able = (0..3).filter(|machine| cluster.has_quorum(*machine));
                cluster.has_quorum(cluster.active)
                    || able.all(|standby| model.suspects(cluster, standby, true))
            }),
            Property::<Self>::sometimes("a takeover", |_, cluster| cluster.takeovers == 1),
        ]
    }
}

pub(crate) fn check(report: &mut PlaneReport) {
    report.detect(Takeovers, VolumeBug::UnreachableIsSilent, "stable");
    report.detect(Takeovers, VolumeBug::StallIgnored, "ends with a quorum");
    report.verify(Takeovers(SOUND), 4294);
}
