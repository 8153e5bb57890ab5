//! The connections from other regions: their offers, and the session that this region follows.

use std::io;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use quorate_api::peering::Acceptor;
use quorate_core::global::RegionRefusal;
use quorate_core::id::RegionId;
use quorate_core::lsn::Lsn;
use quorate_decisions::SOUND;
use quorate_regions::{Received, RegionError, RegionHost, Upstream};
use quorate_runtime::tls::Settings;
use quorate_spec::regions::region_of;
use quorate_volume::volume::VolumeError;
use quorate_wire::config::VolumeId;

use super::{Change, Following, Notice, Shared};

impl Acceptor for Shared {
    fn settings(&self) -> io::Result<Settings> {
        self.trusting(&self.others())
    }

    fn admit(&self, volume: VolumeId) -> Option<u64> {
        let is_listed = self.others().iter().any(|region| region.volume() == volume);
        (is_listed && !self.is_closed()).then(|| self.generation())
    }

    fn serve(&self, volume: VolumeId, stream: UnixStream) {
        let (Some(region), Ok(own)) = (self.region.get(), stream.try_clone().map(Arc::new)) else {
            return;
        };
        self.state().inbound.push((region_of(volume), Arc::clone(&own)));
        // The region may have been removed before its stream was registered.
        let receive = |_| region.receive(stream, &|upstream| self.observe(upstream, &own), self);
        let generation = self.generation();
        let outcome = self.admit(volume).map(receive);
        let mut state = self.state();
        state.inbound.retain(|(_, other)| !Arc::ptr_eq(other, &own));
        let was_followed = state.following.take_if(|it| Arc::ptr_eq(&it.stream, &own)).is_some();
        match outcome {
            Some(Ok(Received::Superseded(offer))) => {
                if state.change.replace(Change::StepDown(offer)).is_none() {
                    tracing::warn!(%volume, "another region has become the primary");
                }
                // The writer may be lost before it has stepped down.
                state.superseding.set(generation, region_of(volume), true);
                self.gate.fail(VolumeError::Closed);
            }
            // The region can take no step while the outcome of its write is unknown.
            Some(Err(RegionError::Volume(error))) => state.change = Some(Change::Lost(error)),
            Some(Err(error @ (RegionError::Unsaved(_) | RegionError::Version))) => {
                state.problem = Some(error.to_string())
            }
            Some(Err(RegionError::Refused(RegionRefusal::OtherDatabase))) => {
                state.has_refused = state.following.is_none();
            }
            Some(Err(error)) if was_followed && !self.is_closed() => {
                tracing::warn!(%error, "disconnected from the primary region");
            }
            Some(Ok(_) | Err(_)) | None => {}
        }
    }
}

impl RegionHost for Shared {
    fn answer(&self, question: &str) -> String {
        let question = serde_json::from_str(question).unwrap_or_default();
        serde_json::to_string(&self.standing(&question)).unwrap_or_default()
    }

    fn is_overruled_by(&self, region: RegionId) -> bool {
        let generation = self.generation();
        self.state().overruled == Some((region, generation))
    }

    fn save(&self, lsn: Lsn) -> Result<(), String> {
        self.save_unmounted(lsn).map_err(|error| error.to_string())
    }
}

impl Shared {
    /// Takes what the session on `stream` has learned about the primary region.
    fn observe(&self, upstream: &Upstream, stream: &Arc<UnixStream>) {
        let Ok(notice) = serde_json::from_str(&upstream.notice) else { return };
        let Notice { regions, primary, founding, promotions, rivals } = notice;
        let changing = self.changing.lock();
        // A promotion or a removal has ended the session.
        if self.has_term() || self.others().is_empty() {
            return;
        }
        if let Some(founding) = self.founding().or(founding) {
            self.adopt_founding(founding);
        }
        let (stream, channels) = (Arc::clone(stream), Arc::clone(&upstream.channels));
        let (mut primary, mut state) = (primary.filter(|_| upstream.has_caught_up), self.state());
        // Replicas reconnect to the socket of this epoch by themselves. It must not lead to another
        // lineage, or to a primary that sorts text differently.
        let first = &mut state.first_primary;
        if primary.take_if(|new| !new.continues(first.get_or_insert_with(|| new.clone()))).is_some()
        {
            state.change.get_or_insert(Change::Lineage);
        }
        state.problem = None;
        state.has_refused = false;
        state.compatibility.is_promised = true;
        state.superseding.update_succession(self.generation(), |own| {
            own.follow(promotions);
            own.hear_of(SOUND, &rivals);
        });
        if state.following.replace(Following { stream, channels, primary }).is_none() {
            tracing::info!("following the primary region");
        }
        drop(state);
        let copied = self.update(&changing, |list| {
            list.regions = regions;
            Ok(())
        });
        if let Err(error) = copied {
            tracing::warn!(%error, "cannot store the list of regions");
        }
    }
}
