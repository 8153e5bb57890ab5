//! What a writer makes of the memberships in the segments' statuses.

use quorate_core::id::{PgId, SegmentSet};
use quorate_core::membership::Membership;
use quorate_core::rules::Rules;
use quorate_runtime::env::Environment;
use quorate_wire::config::FIRST;

use super::super::check::{Shape, shape};
use super::{Phase, VolumeDriver};
use crate::internal::member_record;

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
        let Shape::Known(geometry) = shape(&self.peers, &self.config) else { return };
        let groups = (0..).map(PgId::new).zip(self.known_memberships(&geometry));
        let confirmed = groups.map(|(group, membership)| {
            let mut members = SegmentSet::EMPTY;
            for peer in self.peers.iter().filter(|peer| peer.group == group) {
                if peer.welcome.is_some() && membership.knows(peer.position, peer.incarnation) {
                    members.insert(peer.position);
                }
            }
            // A single retired disk must not lead the writer away from the current ones.
            membership.quorums().reads(members, 0).then_some(membership)
        });
        let confirmed: Vec<_> = confirmed.collect();
        if self.reported != confirmed {
            self.reported = confirmed;
            self.seat_peers();
        }
    }

    /// Records a newer membership of the first group. The file changes only with the members, so
    /// that a failover does not wait for this machine's disk.
    fn update_record(&mut self) {
        let known = self.record.as_ref().map(|status| &status.membership);
        let mut first = self.peers.iter().take_while(|peer| peer.group == FIRST);
        let Some((initial, status)) = first.find_map(|peer| {
            let (_, status) = peer.link.status()?;
            let is_newer = known.is_none_or(|known| status.membership.epoch() > known.epoch());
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
    }
}
