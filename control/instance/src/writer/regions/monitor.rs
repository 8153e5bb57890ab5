//! The thread that adapts the listener and the links to the list, and publishes the status.

use std::net::SocketAddr;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use quorate_api::peering::{self, Listener};
use quorate_core::global::Role;
use quorate_postgres::forwarded::RemotePrimary;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_runtime::hosts;
use quorate_spec::regions::{
    PeerReport, PeerState, RegionList, RegionMember, RegionReport, RegionRole,
};
use quorate_spec::restore::WallTime;
use quorate_spec::{Result, direct, fault};
use quorate_volume::volume::VolumeError;
use quorate_wire::config::VolumeId;

use super::{Change, Notice, RegionSetup, Shared, State};

/// The time between two rounds. A secondary region learns this much later that PostgreSQL is open.
const INTERVAL: Duration = Duration::from_millis(50);

/// The same, without regions.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// How often the list is read again. Another machine's writer may have changed it last.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// How often a status is published in which only the figures have changed.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(200);

/// A region with at most this lag has caught up, so that its bound starts to apply.
const CAUGHT_UP: Duration = Duration::from_secs(1);

/// How long a primary that knows of another keeps answering. The other's offer normally arrives
/// sooner, and makes it step down.
const CONTESTED_TIMEOUT: Duration = Duration::from_secs(3);

const CONTESTED: &str = "another region may be the primary, so this region's data may be discarded";

pub(super) fn run(shared: &Arc<Shared>) {
    let (clock, mut listener) = (Clock::start(), None);
    let (mut reloaded, mut published) = (clock.now(), (None, Timestamp::default()));
    let mut uncontested = clock.now();
    while !shared.is_closed() {
        let now = clock.now();
        // The main thread may be waiting for a commit.
        shared.setup.volume.fenced().into_iter().for_each(|error| shared.gate.fail(error));
        let is_reload_due = now.since(reloaded) >= RELOAD_INTERVAL;
        reloaded = if is_reload_due { now } else { reloaded };
        let is_contested = shared.is_contested();
        let stored =
            if is_contested || is_reload_due { shared.store_superseding() } else { Ok(()) };
        if !is_contested {
            uncontested = now;
        }
        let is_overdue = now.since(uncontested) >= CONTESTED_TIMEOUT;
        if is_overdue && stored.is_ok() {
            shared.stop_answering();
        }
        if shared.is_primary {
            let is_deposed = is_overdue || (is_contested && !shared.is_open());
            let is_deposed = is_deposed && shared.has_role_of_primary();
            shared.refuse_replicas(is_deposed.then_some(CONTESTED));
        }
        let maintained = stored.and(shared.maintain_list(is_reload_due));
        let problem = maintained.and(shared.listen(&mut listener)).err();
        if shared.has_term() {
            shared.refresh_notice();
            shared.start_links();
        }
        let report = shared.report(problem.map(|problem| problem.to_string()));
        let (before, at) = &published;
        let role = |it: &Option<RegionReport>| it.as_ref().map(|it| (it.role, it.regions.len()));
        let is_due = now.since(*at) >= PUBLISH_INTERVAL || role(before) != role(&report);
        if report != *before && is_due {
            shared.setup.link.update(|own| own.region.clone_from(&report));
            published = (report, now);
        }
        thread::park_timeout(if published.0.is_some() { INTERVAL } else { IDLE_INTERVAL });
    }
    if let Err(error) = shared.store_superseding() {
        tracing::warn!(%error, "cannot record which regions know another primary");
    }
}

impl Shared {
    /// Takes over a newer list, and starts to apply the bounds of regions that have caught up.
    fn maintain_list(&self, is_reload_due: bool) -> Result<()> {
        let Some(changing) = self.changing.try_lock() else { return Ok(()) };
        if is_reload_due {
            let stored = RegionList::load(&self.setup.directory)?;
            if stored.revision > self.state().list.revision {
                self.open_region()?;
                self.activate(stored);
            }
        }
        self.update(&changing, |list| {
            for region in list.regions.iter_mut().filter(|it| it.is_catching_up) {
                region.is_catching_up =
                    self.gate.lag(region.id()).lag.is_none_or(|lag| lag > CAUGHT_UP);
            }
            Ok(())
        })
    }

    /// Stores the record of superseding regions, or takes over a newer one from another machine.
    pub(super) fn store_superseding(&self) -> Result<()> {
        let own = self.state().superseding.clone();
        let stored = own.store(&self.setup.directory)?;
        let mut state = self.state();
        if stored > state.superseding {
            state.superseding = stored;
            self.apply_bounds(&state);
        }
        Ok(())
    }

    /// Returns false during a switchover, which discards nothing.
    fn has_role_of_primary(&self) -> bool {
        self.region.get().is_some_and(|region| matches!(region.status().role, Role::Primary { .. }))
    }

    /// Ends the epoch if this is a contested primary whose PostgreSQL is open. In the next epoch,
    /// its crash recovery waits at the gate.
    fn stop_answering(&self) {
        let Some(_changing) = self.changing.try_lock() else { return };
        let is_open = self.is_open();
        let mut state = self.state();
        if self.is_primary
            && is_open
            && state.change.is_none()
            && self.superseding(&state).is_some()
        {
            tracing::warn!("stopping PostgreSQL, because another region may be the primary");
            state.change = Some(Change::Contested);
            self.gate.fail(VolumeError::Closed);
        }
    }

    /// Keeps the port for other regions open while there are any.
    fn listen(self: &Arc<Self>, listener: &mut Option<(u16, Listener)>) -> Result<()> {
        let port = (!self.others().is_empty()).then(|| self.state().list.port);
        listener.take_if(|(bound, _)| Some(*bound) != port);
        let Some(port) = port.filter(|_| listener.is_none()) else { return Ok(()) };
        let RegionSetup { listen, offset, .. } = self.setup;
        let address = direct::address(SocketAddr::new(listen.ip(), port), offset)?;
        let bound = peering::listen(address, Arc::clone(self) as _).map_err(|error| {
            fault!(
                Conflict,
                "cannot listen for other regions at {}: {error}",
                hosts::display(address)
            )
        })?;
        *listener = Some((port, bound));
        Ok(())
    }

    pub(super) fn refresh_notice(&self) {
        let RegionSetup { reporter, opened, .. } = &self.setup;
        let lineage = format!("{}.{}", self.generation(), opened.kept_since.counter());
        let primary = RemotePrimary::describe(&reporter.report(), lineage);
        let founding = self.founding();
        let promotions = self.promotions();
        let mut state = self.state();
        let mut regions = state.list.regions.clone();
        for region in &mut regions {
            region.is_catching_up |= self.gate.lag(region.id()).lacks_unbounded;
        }
        let rivals = state.superseding.succession().rivals().clone();
        let notice = Notice { regions, primary, founding, promotions, rivals };
        let notice = serde_json::to_string(&notice).unwrap_or_default();
        if *state.notice != notice {
            state.notice = notice.into();
        }
    }

    /// Returns the status, unless this is the only region of its database.
    fn report(&self, problem: Option<String>) -> Option<RegionReport> {
        let (status, state) = (self.region.get()?.status(), self.state());
        let (role, primary) = match (status.role, &state.change) {
            (Role::Primary { .. }, Some(Change::StepDown(offer))) => {
                (RegionRole::SteppingDown, Some(offer.term().region))
            }
            (Role::Primary { .. }, _) if state.list.regions.is_empty() => return None,
            (Role::Primary { .. }, _) => (RegionRole::Primary, Some(self.id)),
            (Role::HandingOver { to, .. }, _) => (RegionRole::HandingOver, Some(to)),
            (Role::Secondary { source, .. }, _) if status.position.is_some() => {
                (RegionRole::Secondary, Some(source.region))
            }
            (Role::Secondary { source, .. }, _) => (RegionRole::Seeding, Some(source.region)),
            (Role::Empty, _) => (RegionRole::Empty, None),
        };
        let rival = self.superseding(&state).map(|region| {
            format!(
                "region `{}` knows another primary region, so this one commits nothing. Hint: if \
                 that lasts, run `quorate region failover` in the one that is to stay",
                region.name
            )
        });
        let rival = rival.filter(|_| role == RegionRole::Primary);
        let lacks = state.links.iter().map(|(id, link)| (*id, &link.incompatibility));
        let lack = lacks.chain([(self.id, &state.compatibility.lack)]).find_map(|(id, lack)| {
            let name = state.list.name_of(id);
            Some(format!("region `{name}` cannot run the database correctly: {}", lack.as_ref()?))
        });
        let own = state.list.get(self.id);
        // The bound of a primary is for after a switchover.
        let is_bounded = |own: &RegionMember| {
            role == RegionRole::Primary
                || (role == RegionRole::Secondary && status.time.is_some() && !own.is_catching_up)
        };
        let others = state.list.regions.iter().filter(|region| region.id() != self.id);
        let refusal = (state.has_refused && role == RegionRole::Secondary).then(|| {
            "this region has refused a running primary: that was rebuilt or reverted, or this one \
             has missed over 100 openings of its volume. Hint: run `quorate region failover` in \
             the region that has the right data"
                .to_string()
        });
        Some(RegionReport {
            name: own.map(|own| own.name.clone()),
            database: VolumeId::new(status.database.get()).to_string(),
            epoch: self.setup.opened.epoch.counter(),
            role,
            generation: status.generation,
            primary: primary.map(|primary| state.list.name_of(primary)),
            is_connected: state.following.is_some(),
            last_commit: status.time.filter(|_| role == RegionRole::Secondary).map(WallTime),
            max_loss_seconds: own
                .filter(|own| is_bounded(own))
                .and_then(|own| own.max_loss_seconds),
            problem: state.problem.clone().or(rival).or(problem).or(refusal).or(lack),
            lost_commits: state.list.lost_commits.clone(),
            regions: others.map(|region| self.report_peer(&state, region)).collect(),
        })
    }

    fn report_peer(&self, state: &State, region: &RegionMember) -> PeerReport {
        let lag = self.gate.lag(region.id());
        let listed = PeerReport {
            name: region.name.clone(),
            addresses: region.addresses.clone(),
            max_loss_seconds: region.max_loss_seconds,
            is_bounded: region.max_loss_seconds.is_some()
                && !region.is_catching_up
                && !lag.lacks_unbounded,
            ..PeerReport::default()
        };
        let Some(link) = state.links.get(&region.id()) else { return listed };
        PeerReport {
            state: Some(link.state()),
            lag_ms: lag.lag.and_then(|lag| lag.as_millis().try_into().ok()),
            missing_pages: link.progress.map_or(0, |it| it.missing_pages),
            sent_bytes: link.sent_before + link.progress.map_or(0, |it| it.sent_bytes),
            blocks_commits: lag.blocks,
            problem: link.problem.clone().filter(|_| link.state() == PeerState::Disconnected),
            ..listed
        }
    }
}
