//! The active writer's part in a global database, for one epoch.
//!
//! Its threads run beside the writer's main thread, which may be waiting for a commit that only a
//! session can release. Every change of role ends the epoch, so that replicas and clients of the
//! old role are fenced as in any failover.

use std::collections::BTreeMap;
use std::net::{Shutdown, SocketAddr};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quorate_backup::settings::ArchivePolicy;
use quorate_core::global::{Offer, Role};
use quorate_core::id::RegionId;
use quorate_fs::layout::SUPERBLOCK;
use quorate_fs::pages::{MountedVolume, Pages};
use quorate_postgres::forwarded::RemotePrimary;
use quorate_postgres::{REGION_SOCKET, Reporter};
use quorate_regions::{Channels, LagGate, LocalRegion, stored_role};
use quorate_runtime::tls::{Access, Settings, Transport};
use quorate_spec::instance::InstanceSpec;
use quorate_spec::region_founding::RegionFounding;
use quorate_spec::regions::{PeerState, RegionList, RegionMember, region_of};
use quorate_spec::reports::SupervisorLink;
use quorate_spec::superseding::SupersedingRegions;
use quorate_spec::{Result, bail};
use quorate_volume::volume::{Opened, VolumeError, VolumeHandle};
use quorate_wire::identity::CertifiedRole;
use serde::{Deserialize, Serialize};

use self::compatibility::Compatibility;
use self::outbound::Link;
use self::succession::Promotions;
use crate::control_socket::ControlListener;

mod compatibility;
mod failover;
mod founding;
mod inbound;
mod monitor;
mod outbound;
mod requests;
mod roles;
mod saving;
mod succession;
mod survey;

pub(super) use self::roles::{follow, hand_over, step_down};

/// What the regions need of a writer that has opened its volume.
#[derive(Debug)]
pub(super) struct RegionSetup {
    pub(super) volume: VolumeHandle,
    pub(super) opened: Opened,
    pub(super) access: Access,
    /// The address at which the writer accepts clients.
    pub(super) listen: SocketAddr,
    /// The offset of its port for other regions.
    pub(super) offset: u64,
    /// The cluster directory.
    pub(super) directory: PathBuf,
    pub(super) spec: Arc<InstanceSpec>,
    pub(super) link: SupervisorLink,
    pub(super) reporter: Reporter,
    /// Whether it runs PostgreSQL. Without that, no region can be added.
    pub(super) has_postgres: bool,
}

/// Why the writer must end its epoch.
#[derive(Clone, Debug)]
pub(super) enum Change {
    /// An operator has asked for a switchover to this region.
    HandOver(RegionId),
    /// The region that made this offer has replaced this one.
    StepDown(Offer),
    /// Another region knows another primary, so PostgreSQL must stop answering.
    Contested,
    /// The primary has another lineage, or other collation versions, than this epoch's first one.
    Lineage,
    /// A write of a secondary region has failed.
    Lost(VolumeError),
}

/// The service of one epoch. Dropping it ends all sessions.
#[derive(Debug)]
pub(super) struct Regions {
    shared: Arc<Shared>,
    monitor: Option<JoinHandle<()>>,
    _control: Option<ControlListener>,
}

#[derive(Debug)]
struct Shared {
    setup: RegionSetup,
    id: RegionId,
    /// Whether the writer mounts the volume in this epoch.
    is_primary: bool,
    /// Opened only once it is needed: most databases have one region.
    region: OnceLock<LocalRegion>,
    founding: OnceLock<RegionFounding>,
    gate: Arc<LagGate>,
    /// Held for the whole of each change of the list, and of the role by an operator.
    changing: Mutex<()>,
    state: Mutex<State>,
    /// The volume of a secondary region, and its archive. Held while its state is saved.
    unmounted: Mutex<(Weak<MountedVolume>, Option<ArchivePolicy>)>,
    is_closed: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    list: RegionList,
    superseding: SupersedingRegions,
    /// Whether this secondary region has what the database needs.
    compatibility: Compatibility,
    /// The connections from this region, while it has a term.
    links: BTreeMap<RegionId, Link>,
    /// The connections from other regions.
    inbound: Vec<(RegionId, Arc<UnixStream>)>,
    /// The session that this region follows.
    following: Option<Following>,
    /// The first primary that this epoch has forwarded to.
    first_primary: Option<RemotePrimary>,
    /// The [`Notice`] for the secondary regions, as JSON.
    notice: Arc<str>,
    change: Option<Change>,
    /// Why this region cannot step down.
    problem: Option<String>,
    /// Whether it has refused an offer as another database's since it last followed one.
    has_refused: bool,
    /// The region that has last shown a later promotion, and this one's generation then.
    overruled: Option<(RegionId, u64)>,
}

#[derive(Debug)]
struct Following {
    stream: Arc<UnixStream>,
    channels: Arc<Channels>,
    /// The open primary, once this region has caught up with it.
    primary: Option<RemotePrimary>,
}

/// What the primary region's writer tells the others.
#[derive(Debug, Deserialize, Serialize)]
struct Notice {
    regions: Vec<RegionMember>,
    primary: Option<RemotePrimary>,
    founding: Option<RegionFounding>,
    promotions: Promotions,
    rivals: Promotions,
}

impl Regions {
    /// Reads the region's role from `volume`, and starts the service.
    pub(super) fn start(setup: RegionSetup, volume: &MountedVolume) -> Result<Self> {
        let (id, list) = (region_of(setup.access.volume), RegionList::load(&setup.directory)?);
        let stored = stored_role(id, &volume.read(&[SUPERBLOCK])?.concat())?;
        let is_empty = volume.is_new() && setup.spec.checked_settings()?.secondary;
        let role = stored.or(is_empty.then_some(Role::Empty));
        let is_primary = matches!(role, None | Some(Role::Primary { .. }));
        let (socket, has_regions) =
            (setup.reporter.sockets().with_file_name(REGION_SOCKET), !list.regions.is_empty());
        let shared = Arc::new(Shared {
            id,
            is_primary,
            gate: Arc::new(LagGate::new(setup.volume.vdl())),
            setup,
            region: OnceLock::new(),
            founding: OnceLock::new(),
            changing: Mutex::default(),
            state: Mutex::default(),
            unmounted: Mutex::default(),
            is_closed: AtomicBool::new(false),
        });
        if role.is_some() || has_regions {
            shared.open_region()?;
        }
        if is_primary {
            let promotions = Some(shared.generation()).filter(|count| *count > 0);
            let lineage = promotions.map(|count| count.to_string()).unwrap_or_default();
            shared.setup.reporter.update(|report| report.lineage = lineage);
        }
        shared.state().superseding = SupersedingRegions::load(&shared.setup.directory)?;
        shared.setup.reporter.update(|report| report.received_needs = None);
        shared.activate(list);
        if !is_primary {
            shared.check_stored_needs();
        }
        if is_primary && shared.setup.has_postgres {
            let own = Arc::downgrade(&shared);
            thread::Builder::new()
                .name("region-check".into())
                .spawn(move || compatibility::watch(&own))?;
        }
        let own = Arc::downgrade(&shared);
        thread::spawn(move || Shared::watch_saved_state(&own));
        let own = Arc::clone(&shared);
        let monitor = thread::Builder::new().name("regions".into());
        let monitor = monitor.spawn(move || monitor::run(&own))?;
        let (own, waker) = (Arc::clone(&shared), monitor.thread().clone());
        let (_control, connections) =
            shared.setup.has_postgres.then(|| ControlListener::bind(socket)).unzip();
        thread::spawn(move || {
            for stream in connections.into_iter().flatten() {
                requests::serve(&own, &stream);
                waker.unpark();
            }
        });
        Ok(Self { shared, monitor: Some(monitor), _control })
    }

    /// Returns whether the writer is to mount the volume in this epoch.
    pub(super) fn is_primary(&self) -> bool {
        self.shared.is_primary
    }

    pub(super) fn has_failed_over(&self) -> bool {
        self.shared.region.get().is_some_and(LocalRegion::has_failed_over)
    }

    pub(super) fn gate(&self) -> Arc<LagGate> {
        Arc::clone(&self.shared.gate)
    }

    pub(super) fn has_others(&self) -> bool {
        !self.shared.state().list.regions.is_empty()
    }

    /// Returns the name of a region that has a bound, and does not confirm writes.
    pub(super) fn awaited(&self) -> Option<String> {
        let state = self.shared.state();
        let is_awaited = |it: &&RegionMember| {
            let is_down = |link: &Link| link.state() != PeerState::Streaming;
            it.max_loss_seconds.is_some()
                && !it.is_catching_up
                && state.links.get(&it.id()).is_some_and(is_down)
        };
        state.list.regions.iter().find(is_awaited).map(|region| region.name.clone())
    }

    /// Returns a function that says whether another region knows another primary.
    pub(super) fn contest_probe(&self) -> impl Fn() -> bool + Send + 'static {
        let shared = Arc::downgrade(&self.shared);
        move || shared.upgrade().is_some_and(|shared| shared.is_contested())
    }

    pub(super) fn change(&self) -> Option<Change> {
        self.shared.state().change.clone()
    }
}

impl Drop for Regions {
    fn drop(&mut self) {
        let shared = &self.shared;
        // A promotion ends the epoch, and must still store its list.
        let changing = shared.changing.lock();
        shared.is_closed.store(true, Ordering::SeqCst);
        drop(changing);
        shared.gate.fail(VolumeError::Closed);
        if let Some(monitor) = self.monitor.take() {
            monitor.thread().unpark();
            let _ = monitor.join();
        }
        shared.state().disconnect(|_| true);
    }
}

impl State {
    /// Ends the connections to and from the regions that are `selected`.
    fn disconnect(&self, is_selected: impl Fn(RegionId) -> bool) {
        let outbound = self.links.iter().filter_map(|(id, link)| Some((id, link.stream.as_ref()?)));
        let inbound = self.inbound.iter().map(|(id, stream)| (id, &**stream));
        for (_, stream) in outbound.chain(inbound).filter(|(id, _)| is_selected(**id)) {
            let _ = stream.shutdown(Shutdown::Both);
        }
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }

    /// Returns whether PostgreSQL accepts connections through this writer.
    fn is_open(&self) -> bool {
        self.setup.reporter.report().is_open()
    }

    /// Stops this region's replicas for `reason`, or lets them run.
    fn refuse_replicas(&self, reason: Option<&str>) {
        self.setup.reporter.update(|report| report.replica_refusal = reason.map(Into::into));
    }

    /// Returns the region. Only one thread at a time may call this.
    fn open_region(&self) -> Result<&LocalRegion> {
        if let Some(region) = self.region.get() {
            return Ok(region);
        }
        let RegionSetup { volume, opened, access, listen, .. } = &self.setup;
        let region = LocalRegion::open(volume, opened.epoch, access.clone(), *listen)?;
        if self.is_primary && region.status().role == Role::Empty {
            bail!(Refused, "the database has not been created yet");
        }
        Ok(self.region.get_or_init(|| region))
    }

    fn generation(&self) -> u64 {
        self.region.get().map_or(0, |region| region.status().generation)
    }

    /// Returns whether this region sends its writes to the others.
    fn has_term(&self) -> bool {
        let role = self.region.get().map(|region| region.status().role);
        matches!(role, Some(Role::Primary { .. } | Role::HandingOver { .. }))
    }

    /// Returns the other regions.
    fn others(&self) -> Vec<RegionMember> {
        self.state().list.regions.iter().filter(|it| it.id() != self.id).cloned().collect()
    }

    /// Returns the TLS settings that trust `regions`.
    fn trusting(&self, regions: &[RegionMember]) -> std::io::Result<Settings> {
        let Transport::Tls(own) = self.setup.access.transport.of(CertifiedRole::Writer) else {
            return Err(std::io::Error::other("regions need TLS, which this cluster has disabled"));
        };
        let authorities: Vec<&str> = regions.iter().map(|region| &*region.authority).collect();
        Ok(own.trusting(&authorities.join("\n"))?)
    }

    /// Stores a change of the list, and puts it into effect. The caller holds `changing`.
    fn update<T>(
        &self,
        _changing: &MutexGuard<'_, ()>,
        change: impl FnOnce(&mut RegionList) -> Result<T>,
    ) -> Result<T> {
        if self.is_closed() {
            bail!(Stopped, "this writer is stopping");
        }
        let before = self.state().list.clone();
        let mut list = before.clone();
        let outcome = change(&mut list)?;
        if list != before {
            list.revision += 1;
            list.save(&self.setup.directory)?;
            self.activate(list);
        }
        Ok(outcome)
    }

    fn activate(&self, list: RegionList) {
        let mut state = self.state();
        let route = |list: &RegionList, id| {
            list.get(id).map(|it| (it.addresses.clone(), it.authority.clone()))
        };
        state.disconnect(|id| route(&state.list, id) != route(&list, id));
        let earlier = std::mem::replace(&mut state.list, list);
        for id in earlier.regions.iter().map(RegionMember::id) {
            if state.list.get(id).is_none() {
                state.superseding.set(self.generation(), id, false);
            }
        }
        self.apply_bounds(&state);
    }

    /// Returns a region that knows a primary with this one's generation, or a higher one.
    fn superseding<'a>(&self, state: &'a State) -> Option<&'a RegionMember> {
        let generation = self.generation();
        state.list.regions.iter().find(|region| state.superseding.contains(generation, region.id()))
    }

    fn is_contested(&self) -> bool {
        self.superseding(&self.state()).is_some()
    }

    fn set_superseding(&self, generation: u64, region: RegionId, is_superseding: bool) {
        let mut state = self.state();
        if state.list.get(region).is_some()
            && state.superseding.set(generation, region, is_superseding)
        {
            self.apply_bounds(&state);
        }
    }

    fn apply_bounds(&self, state: &State) {
        let others = state.list.regions.iter().filter(|region| region.id() != self.id);
        let bounds = others.map(|region| {
            let seconds = region.max_loss_seconds.filter(|_| !region.is_catching_up);
            // Such a region never confirms a write, so nothing more is acknowledged in vain.
            let is_superseding = state.superseding.contains(self.generation(), region.id());
            let seconds = is_superseding.then_some(0).or(seconds);
            (region.id(), seconds.map(|seconds| Duration::from_secs(seconds.into())))
        });
        self.gate.set_bounds(&bounds.collect());
    }
}
