//! The primary region's connection to each of the others.

use std::net::Ipv4Addr;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use quorate_api::peering;
use quorate_core::global::RegionRefusal;
use quorate_core::id::RegionId;
use quorate_postgres::forwarded::RemotePrimary;
use quorate_regions::{Destination, RegionError, SessionHost, SessionProgress};
use quorate_runtime::hosts;
use quorate_spec::fault::Condition;
use quorate_spec::regions::{PeerState, RegionMember};
use quorate_spec::{Result, bail};

use super::Shared;
use super::survey::Standing;

/// The first pause before a connection is retried. The other region may only be reopening its
/// volume, while commits wait for it.
const RETRY_MIN: Duration = Duration::from_millis(50);

/// The longest such pause. An old primary that returns accepts writes until it is reached.
const RETRY_MAX: Duration = Duration::from_millis(500);

/// The connection to one region.
#[derive(Debug, Default)]
pub(super) struct Link {
    pub(super) stream: Option<UnixStream>,
    /// The last report of the current session.
    pub(super) progress: Option<SessionProgress>,
    /// The bytes of earlier sessions.
    pub(super) sent_before: u64,
    pub(super) problem: Option<String>,
    /// What it lacked when it was last asked.
    pub(super) incompatibility: Option<String>,
    /// Whether its last answer named another founding.
    pub(super) is_foreign: bool,
    pub(super) has_taken_over: bool,
}

impl Link {
    pub(super) fn state(&self) -> PeerState {
        match self.progress {
            None => PeerState::Disconnected,
            Some(it) if it.missing_pages > 0 || it.reached.is_none() => PeerState::Copying,
            Some(_) => PeerState::Streaming,
        }
    }
}

struct Session<'a>(&'a Shared, &'a RegionMember);

impl SessionHost for Session<'_> {
    fn report(&self, progress: SessionProgress) {
        let (shared, region, id) = (self.0, self.1, self.1.id());
        shared.gate.advance(id, progress.reached);
        shared.with_link(id, |link| {
            if link.progress.replace(progress).is_none() {
                tracing::info!(region = region.name, "region connected");
            }
            link.problem = None;
        });
        shared.set_superseding(shared.generation(), id, false);
    }

    fn notice(&self) -> Arc<str> {
        Arc::clone(&self.0.state().notice)
    }

    fn destination(&self) -> Option<Destination> {
        let sockets = self.0.setup.reporter.sockets().to_path_buf();
        let epoch = self.0.setup.opened.epoch.counter();
        let addresses = self.1.addresses.iter().filter_map(|text| hosts::parse(text).ok());
        let address = addresses.flat_map(hosts::resolve).flatten().next();
        let region = address.map_or(Ipv4Addr::UNSPECIFIED.into(), |address| address.ip());
        Some(Arc::new(move |first| RemotePrimary::socket(&sockets, epoch, region, first)))
    }
}

impl Shared {
    /// Starts to replicate to each region that has no link yet.
    pub(super) fn start_links(self: &Arc<Self>) {
        for id in self.others().iter().map(RegionMember::id) {
            let (mut state, own) = (self.state(), Arc::clone(self));
            let spawn = || thread::Builder::new().name("region".into()).spawn(move || own.run(id));
            if !state.links.contains_key(&id) && spawn().is_ok() {
                state.links.insert(id, Link::default());
            }
        }
    }

    /// Connects to `region`, and returns its generation too.
    pub(super) fn connect(&self, region: &RegionMember) -> std::io::Result<(u64, UnixStream)> {
        let settings = self.trusting(std::slice::from_ref(region))?;
        peering::connect(&region.addresses, &settings, region.volume())
    }

    fn run(&self, id: RegionId) {
        let wanted = || {
            let region = self.state().list.get(id).cloned();
            region.filter(|_| self.has_term() && !self.is_closed())
        };
        let mut delay = RETRY_MIN;
        while let Some(region) = wanted() {
            let outcome = self.replicate(&region);
            let problem = outcome.as_ref().err().map(ToString::to_string);
            self.with_link(id, |link| {
                if let Some(progress) = link.progress.take() {
                    (link.sent_before, delay) = (link.sent_before + progress.sent_bytes, RETRY_MIN);
                }
                if link.problem.is_none() && !self.is_closed() {
                    problem.iter().for_each(|problem| {
                        tracing::warn!(region = region.name, %problem, "region disconnected");
                    });
                }
                link.has_taken_over |= outcome.is_ok();
                (link.stream, link.problem) = (None, problem);
            });
            thread::sleep(delay);
            delay = delay.mul_f32(1.25).min(RETRY_MAX);
        }
        self.state().links.remove(&id);
    }

    /// Runs one session. It ends without an error if `region` has taken over.
    fn replicate(&self, region: &RegionMember) -> Result<()> {
        let (id, (generation, stream)) = (region.id(), self.connect(region)?);
        let registered = stream.try_clone()?;
        self.with_link(id, |link| link.stream = Some(registered));
        let own_generation = self.generation();
        if generation != own_generation {
            let standing = self.introduce(region);
            // A region of another version says no more than its generation.
            let handshake = Standing::of_handshake(generation);
            let rival = match &standing {
                Ok(standing) => Some(standing),
                Err(error) => error.is(Condition::OtherRegionVersion).then_some(&handshake),
            };
            if let Some(rival) = rival.filter(|_| generation > own_generation) {
                self.note_rival(own_generation, id, rival);
            }
            standing?;
        }
        // Whatever has changed while it connected has not ended this stream.
        if self.is_closed() || self.state().list.get(id) != Some(region) {
            bail!(Conflict, "its settings have changed");
        }
        let outcome = self.open_region()?.send(stream, &Session(self, region), &|kept| {
            if self.gate.fall_back(id, kept) {
                tracing::warn!(
                    region = region.name,
                    "region has lost writes that it had confirmed"
                );
                self.refresh_notice();
            }
        });
        if matches!(outcome, Err(RegionError::RefusedByPeer(RegionRefusal::Conflict))) {
            self.note_rival(own_generation, id, &self.introduce(region)?);
        }
        if matches!(outcome, Err(RegionError::RefusedByPeer(RegionRefusal::OtherDatabase)))
            && self.open_region()?.has_cut()
        {
            bail!(Refused, "it holds another database or a later state of this one, or it has \
                missed over 100 openings of this volume";
                "run `quorate region failover` in the region that has the right data");
        }
        Ok(outcome?)
    }

    pub(super) fn with_link(&self, id: RegionId, change: impl FnOnce(&mut Link)) {
        if let Some(link) = self.state().links.get_mut(&id) {
            change(link);
        }
    }
}
