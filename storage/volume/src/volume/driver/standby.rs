//! The standby writer: it stays connected to the segments, and opens the volume when the active
//! writer fails.

use quorate_core::rules::Rules;
use quorate_core::writer::Writer;
use quorate_runtime::clock::Timestamp;
use quorate_runtime::env::Environment;
use quorate_wire::config::FIRST;

use super::super::check::{Shape, shape};
use super::super::failure_detector::{FailureDetector, LivenessReport, has_disconnected};
use super::super::flow::Peer;
use super::super::recovery::Recovery;
use super::{Phase, VolumeDriver};
use crate::backoff::Backoff;
use crate::switchover_notice::SwitchoverNotice;

impl<E: Environment, R: Rules> VolumeDriver<E, R> {
    /// As a standby, takes over if the active writer has failed. As the active writer, checks for
    /// fencing.
    pub(super) fn tick_failure_detector(&mut self, now: Timestamp) {
        if matches!(self.phase, Phase::Open) {
            return self.heed_overtaking(now);
        }
        let Phase::StandingBy(_) = &self.phase else { return };
        // A geometry mismatch is reported when the volume is opened.
        let Shape::Known(geometry) = shape(&self.peers, &self.config) else { return };
        let known = self.known_memberships(&geometry);
        let Some(membership) = known.first() else { return };
        // Future and former members are no evidence about the writer.
        let is_member = |peer: &&Peer<E::Stream>| {
            peer.group == FIRST && membership.knows(peer.position, peer.incarnation)
        };
        let sights = self.peers.iter().filter(is_member).filter_map(|peer| {
            // A segment with a full disk cannot record a promise, so it cannot help to open the
            // volume.
            let (told, status) = peer.link.status().filter(|(_, status)| !status.is_full)?;
            Some(LivenessReport { position: peer.position, signs: status.writer, told })
        });
        let is_switchover =
            has_disconnected(membership, sights.clone(), now) && self.expects_switchover();
        let random = self.env.random().unwrap_or(0);
        let Phase::StandingBy(vigil) = &mut self.phase else { return };
        let statuses = self.peers.iter().filter(is_member).filter_map(|peer| peer.link.status());
        // A segment that the writer does not reach may have records of an earlier epoch.
        let current =
            statuses.map(|(_, status)| status).filter(|status| status.writer.is_connected);
        let scl = current.clone().map(|status| status.scl.lsn()).max().unwrap_or_default();
        let vdl = current.map(|status| status.vdl.lsn()).max().unwrap_or_default();
        vigil.observe_progress(scl, vdl, now);
        if !vigil.is_due(membership, sights, now, random) && !is_switchover {
            if let Some(since) = vigil.suspects_since() {
                let is_old = |peer: &&mut Peer<E::Stream>| {
                    peer.group == FIRST && peer.link.status().is_none_or(|(told, _)| told <= since)
                };
                self.peers.iter_mut().filter(is_old).for_each(|peer| peer.link.ask(now));
            }
            return;
        }
        // It stays a standby meanwhile: another writer may open the volume first.
        if self.backoff.as_mut().is_some_and(Backoff::is_delaying) {
            return;
        }
        let Phase::StandingBy(vigil) = std::mem::replace(&mut self.phase, Phase::Open) else {
            return;
        };
        let until = now.after(self.config.patience);
        let mut recovery = Recovery::new(self.instance, until, now, vigil.into_reply());
        for (_, status) in self.peers.iter().filter_map(|peer| peer.link.status()) {
            recovery.hear(status.heard);
        }
        self.phase = Phase::Recovering(recovery);
        self.env.warn("the volume has no active writer; taking over");
    }

    /// Returns whether the exit of the newest writer has been announced.
    fn expects_switchover(&self) -> bool {
        let heard = self.peers.iter().filter_map(|peer| Some(peer.link.status()?.1.heard)).max();
        let newest = self.config.home.as_deref().zip(heard);
        newest.is_some_and(|(home, epoch)| SwitchoverNotice::is_posted(home, epoch.counter()))
    }

    /// Returns to standby, because another writer is opening the volume.
    pub(super) fn stand_by(&mut self) {
        if let Phase::Recovering(recovery) = std::mem::replace(&mut self.phase, Phase::Open) {
            self.phase = Phase::StandingBy(FailureDetector::new(recovery.into_reply()));
            self.writer = None;
            self.seat_peers();
        }
    }

    /// Sends the VDL to the segments when one of them reports a higher epoch. Their refusal fences
    /// this writer before a client request does, and before the group has to run without that
    /// segment, which no longer accepts this writer's records.
    fn heed_overtaking(&mut self, now: Timestamp) {
        let own = self.writer.as_ref().map(Writer::epoch).unwrap_or_default();
        let told = self.peers.iter().filter_map(|peer| peer.link.status());
        let warning = told.filter(|(_, status)| status.heard > own).map(|(told, _)| told).max();
        if warning > self.warned {
            self.warned = warning;
            self.publish = Some(now);
        }
    }
}
