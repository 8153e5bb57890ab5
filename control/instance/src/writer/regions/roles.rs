//! What the writer's main thread does in a secondary region, and when it stops being the primary.

use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use quorate_backup::archiver::VolumeReader;
use quorate_backup::settings::ArchivePolicy;
use quorate_core::global::{Offer, Role};
use quorate_core::id::RegionId;
use quorate_fs::files::Files;
use quorate_fs::mounting::WritableVolume;
use quorate_fs::pages::MountedVolume;
use quorate_postgres::Programs;
use quorate_postgres::forwarded::ForwardedPrimary;
use quorate_spec::poll::{POLL_INTERVAL, poll_until};
use quorate_spec::regions::PeerState;
use quorate_spec::{Result, bail};

use super::{Change, Link, RegionSetup, Regions, Shared};
use crate::signals::StopSignal;
use crate::writer::mounted::Ending;

/// How long an old primary keeps its epoch for the session that carries its handover. The next
/// epoch would have to connect again.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause after the last state of an old primary could not be saved.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Serves a region that accepts no writes, until the epoch must end.
pub(in crate::writer) fn follow(
    regions: &Regions,
    (unmounted, policy): (&Arc<MountedVolume>, Option<ArchivePolicy>),
    programs: &Programs,
    stop: &StopSignal,
) -> Result<Ending> {
    let (shared, own) = (&regions.shared, Arc::clone(&regions.shared));
    let RegionSetup { volume, opened, reporter, .. } = &shared.setup;
    let forward = Arc::new(move |stream: UnixStream| {
        if let Some(following) = own.state().following.as_ref().filter(|it| it.primary.is_some()) {
            following.channels.open(stream);
        }
    });
    let forwarded =
        ForwardedPrimary::listen(programs, reporter, opened.epoch.counter(), &(forward as _))?;
    reporter.explain(None);
    let region = shared.open_region()?;
    *shared.unmounted.lock() = (Arc::downgrade(unmounted), policy);
    let own = Arc::clone(shared);
    thread::Builder::new().name("survey".into()).spawn(move || own.look_for_primary())?;
    while !stop.wait(POLL_INTERVAL) {
        let state = shared.state();
        let primary = state.following.as_ref().and_then(|following| following.primary.clone());
        let change = state.change.clone();
        let mut refusal = state.compatibility.replica_refusal();
        drop(state);
        match (volume.fenced(), change) {
            (Some(error), _) | (None, Some(Change::Lost(error))) => return Ok(Ending::Lost(error)),
            (None, Some(_)) => return Ok(Ending::Reopen),
            (None, None) => {}
        }
        let status = region.status();
        if matches!(status.role, Role::Primary { .. }) {
            return Ok(Ending::Reopen);
        }
        let is_secondary = matches!(status.role, Role::Secondary { .. });
        if is_secondary && status.position.is_some() && status.time.is_none() {
            // The replicas of an old primary have commits that the new one may lack.
            refusal = Some("this region is catching up with the primary region");
        }
        shared.refuse_replicas(refusal);
        // Clients wait for the next round.
        forwarded.publish(primary);
    }
    Ok(Ending::Stopped)
}

/// Continues a switchover to the region `to`, once PostgreSQL has stopped. `unmount` must end all
/// writes. If that region has been lost meanwhile, this one stays the primary.
pub(in crate::writer) fn hand_over(
    regions: &Regions,
    to: RegionId,
    unmount: impl FnOnce() -> std::io::Result<()>,
) -> Ending {
    let shared = &regions.shared;
    let link_has = |test: fn(&Link) -> bool| shared.state().links.get(&to).is_some_and(test);
    // No client is left to be told of a commit.
    shared.gate.set_bounds(&[].into());
    let attempt = || -> Result<()> {
        unmount()?;
        if !link_has(|link| link.state() != PeerState::Disconnected) {
            bail!(Unavailable, "the other region was disconnected");
        }
        shared.open_region()?.hand_over(to)?;
        let region = shared.state().list.name_of(to);
        tracing::info!(region, "handing over");
        poll_until(TAKEOVER_TIMEOUT, || link_has(|it| it.has_taken_over) || !shared.has_term());
        Ok(())
    };
    shared.ending(attempt())
}

/// Saves the state of `files`, which nothing writes any more, and makes this region follow `offer`.
/// Its lost commits must not be overwritten, so this retries until they are saved.
pub(in crate::writer) fn step_down(
    regions: &Regions,
    offer: &Offer,
    files: &Arc<Files<WritableVolume>>,
    policy: Option<&ArchivePolicy>,
    stop: &StopSignal,
) -> Ending {
    let shared = &regions.shared;
    let reader = || -> VolumeReader {
        let files = Arc::clone(files);
        Box::new(move |act| act(files.pages().own()))
    };
    while let Err(error) = shared.save_lost_commits(&reader, shared.setup.volume.vdl(), policy) {
        let problem = format!("cannot save the commits that the failover has lost: {error}");
        tracing::error!(%problem, "cannot step down");
        shared.state().problem = Some(problem);
        if stop.wait(RETRY_DELAY) || shared.setup.volume.fenced().is_some() {
            return shared.ending(Ok(()));
        }
    }
    shared.ending(shared.open_region().and_then(|region| Ok(region.step_down(offer)?)))
}

impl Regions {
    /// Ends the epoch without a change of role.
    pub(in crate::writer) fn ending(&self) -> Ending {
        self.shared.ending(Ok(()))
    }
}

impl Shared {
    /// Ends the epoch after an attempt to change the role. The next one reads what was stored.
    fn ending(&self, attempt: Result<()>) -> Ending {
        if let Err(error) = attempt {
            tracing::warn!(%error, "the change of role was abandoned");
        }
        self.setup.volume.fenced().map_or(Ending::Reopen, Ending::Lost)
    }
}
