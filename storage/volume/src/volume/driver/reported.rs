//! What a writer makes of the memberships in the segments' statuses.

use quorate_core::id::PgId;
use quorate_core::membership::Membership;
use quorate_core::rules::Rules;
use quorate_runtime::clock::Timestamp;
use quorate_runtime::env::Environment;
use quorate_wire::config::FIRST;

use super::super::check::has_met_read_quorum;
use super::{Phase, VolumeDriver};
use crate::internal::member_record;

/// Without a read quorum, a writer takes turns of this many seconds between the newest disks and
/// the reported members. The former may never have joined, and the latter may be a retired disk's.
const TURN_SECONDS: u64 = 3;

impl<E: Environment, R: Rules> VolumeDriver<E, R> {
    /// Returns the membership that decides which disk to connect to at each position of `group`.
    /// The newest one in the address map may be a replacement that never joined.
    pub(super) fn named_members(&self, group: PgId) -> Option<Membership> {
        let own = self.writer.as_ref().and_then(|writer| writer.membership(group));
        own.copied().or_else(|| *self.reported.get(usize::try_from(group.get()).ok()?)?)
    }

    pub(super) fn follow_reported_members(&mut self) {
        self.update_record();
        if matches!(self.phase, Phase::Open) {
            return;
        }
        let Some(welcome) = self.peers.iter().find_map(|peer| peer.welcome) else { return };
        let turn = self.env.now().since(Timestamp::default()).as_secs() / TURN_SECONDS;
        let groups = (0..).map(PgId::new).zip(self.known_memberships(&welcome.geometry));
        let reported = Vec::from_iter(groups.map(|(group, membership)| {
            (turn % 2 == 1 || has_met_read_quorum(&self.peers, group, &membership))
                .then_some(membership)
        }));
        if self.reported != reported {
            self.reported = reported;
            self.seat_peers();
        }
    }

    /// Returns false for a forced rebuild of the first group that may have missed a survivor.
    fn has_taken_effect(&self, membership: &Membership) -> bool {
        let first = self.peers.iter().take_while(|peer| peer.group == FIRST);
        let holders = first.filter_map(|peer| peer.link.status()).filter(|(_, status)| {
            membership.knows(status.position, status.incarnation)
                && status.membership.quorums() == membership.quorums()
        });
        !membership.is_forced() || holders.count() == membership.everyone().iter().count()
    }

    /// Records a newer membership of the first group. The file changes only with the members, so
    /// that a failover does not wait for this machine's disk.
    fn update_record(&mut self) {
        let known = self.record.as_ref().map(|status| &status.membership);
        let mut first = self.peers.iter().take_while(|peer| peer.group == FIRST);
        let Some((initial, status)) = first.find_map(|peer| {
            let (_, status) = peer.link.status()?;
            let is_newer = known
                .is_none_or(|known| member_record::succeeds(&status.membership, known))
                && self.has_taken_effect(&status.membership);
            Some((
                peer.welcome.as_ref().filter(|_| is_newer)?.geometry.quorums(),
                status.to_owned(),
            ))
        }) else {
            return;
        };
        let before = known.copied().unwrap_or_else(|| Membership::genesis(initial));
        let is_same = before.everyone() == status.membership.everyone()
            && before.changed_by(&status.membership).is_empty();
        if let Some(home) = self.config.home.as_ref().filter(|_| !is_same) {
            member_record::store(&mut self.env, home, self.config.volume, &status);
        }
        self.record = Some(status);
        let now = self.env.now();
        for peer in self.peers.iter_mut().take_while(|peer| peer.group == FIRST) {
            if status.membership.has_retired(peer.position, peer.incarnation) {
                peer.link.fail(&mut self.env, now);
                peer.welcome = None;
            }
        }
    }
}
