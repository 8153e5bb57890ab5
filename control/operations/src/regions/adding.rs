//! Adds a region. This is the only operation that needs the admin APIs of two clusters.

use std::thread;
use std::time::Duration;

use quorate_api::route::Route;
use quorate_decisions::SOUND;
use quorate_decisions::offers::are_foreign;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_spec::poll::Notify;
use quorate_spec::regions::{PeerState, RegionList, RegionReport};
use quorate_spec::{Result, bail, fault};
use serde::de::DeserializeOwned;

use super::{AddRegion, MaxLoss, RegionDescription};
use crate::api::{OperationRequest, Session};

/// How often the progress of the first copy is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How often it is reported.
const NOTICE_INTERVAL: Duration = Duration::from_secs(3);

/// How long the new region may be disconnected before the wait is given up.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);

/// How to add a region. What is `None` stays as it is, or gets its default.
#[derive(Clone, Debug)]
pub struct AddOptions {
    /// The name of the new region.
    pub name: String,
    /// The name of the primary region.
    pub primary_name: Option<String>,
    /// The port at which the new region listens.
    pub port: Option<u16>,
    /// The port at which the primary region listens.
    pub primary_port: Option<u16>,
    /// The bound on loss of the new region, and of a primary that has no other regions yet.
    pub max_loss: Option<MaxLoss>,
}

fn run<T: DeserializeOwned>(session: &Session, request: &OperationRequest) -> Result<T> {
    let id = Session::new_id()?;
    session.start(&id, request)?;
    session.follow(&id, &|_| ())
}

/// Makes the cluster of `secondary` a region of the database of `primary`. Repeating this updates
/// the regions' certificate authorities. A refusal changes neither cluster.
pub fn add(primary: &Session, secondary: &Session, options: &AddOptions) -> Result<()> {
    let describe = |session, name: &str, port| -> Result<RegionDescription> {
        run(session, &OperationRequest::DescribeRegion { name: name.into(), port })
    };
    let name = options.primary_name.as_deref();
    let mut old = describe(primary, name.unwrap_or("main"), options.primary_port)?;
    let mut new = describe(secondary, &options.name, options.port)
        .map_err(|error| error.context("cannot use the secondary cluster"))?;
    if old.region.volume == new.region.volume {
        bail!(Invalid, "the primary and the secondary are the same cluster");
    }
    if !old.is_primary {
        bail!(Refused, "this is not the primary region"; "run the command there");
    }
    if old.database == new.database
        && are_foreign(SOUND, old.founding.as_ref(), new.founding.as_ref())
    {
        bail!(Refused, "the secondary cluster holds another database that has the same volume ID";
            "if this region was rebuilt without its data, fail over to one that has the data, and \
            add the rebuilt one as a new secondary region");
    }
    if name.is_some_and(|name| name != old.region.name) {
        bail!(Invalid, "the primary region is already called `{}`", old.region.name);
    }
    // A primary forgets its name with its last secondary region, which may be the one that returns.
    let remembered = new.regions.iter().find(|region| region.id() == old.region.id());
    if let Some(remembered) = remembered.filter(|_| name.is_none() && old.regions.is_empty()) {
        old.region.name.clone_from(&remembered.name);
    }
    if old.region.name == options.name {
        bail!(Invalid, "the primary region is called `{}` too", options.name);
    }
    let mut list = RegionList { regions: old.regions, ..RegionList::default() };
    let earlier = list.get(new.region.id()).cloned();
    new.region.name.clone_from(&options.name);
    new.region.is_catching_up = earlier.as_ref().is_none_or(|it| it.is_catching_up);
    new.region.max_loss_seconds = earlier.as_ref().and_then(|it| it.max_loss_seconds);
    if let Some(MaxLoss(bound)) = options.max_loss {
        new.region.is_catching_up |= new.region.max_loss_seconds.is_none();
        new.region.max_loss_seconds = bound.map(|bound| bound.0);
        if list.regions.is_empty() {
            old.region.max_loss_seconds = new.region.max_loss_seconds;
        }
    }
    list.insert(old.region.clone())
        .and_then(|()| list.insert(new.region.clone()))
        .map_err(|text| fault!(Refused, "{text}"))?;
    let request = AddRegion {
        database: old.database,
        generation: old.generation,
        primary: old.region,
        primary_port: old.port,
        secondary: new.region,
        secondary_port: new.port,
    };
    run::<()>(secondary, &OperationRequest::JoinRegions(request.clone()))?;
    run(primary, &OperationRequest::AddRegion(request))
}

/// Waits until the region `name` streams from `primary`, and has a complete copy.
pub fn wait_until_seeded(primary: &Session, name: &str, notify: Notify<'_>) -> Result<()> {
    let (mut connected, mut notified) = (Clock::start(), Clock::start());
    loop {
        thread::sleep(POLL_INTERVAL);
        let report: Option<RegionReport> = primary.query(Route::Regions)?;
        let peer = report.as_ref().and_then(|it| it.peer(name)).cloned().unwrap_or_default();
        match peer.state.unwrap_or_default() {
            PeerState::Streaming if peer.is_bounded == peer.max_loss_seconds.is_some() => {
                return Ok(());
            }
            PeerState::Streaming | PeerState::Copying => connected = Clock::start(),
            PeerState::Disconnected if connected.now() > Timestamp::new(CONNECT_TIMEOUT) => {
                let cause = peer.problem.unwrap_or_else(|| "it does not respond".into());
                let problem = quorate_spec::fault!(Unavailable, "{cause}");
                let cause = problem.cause;
                let hint = problem.hint.as_deref().unwrap_or(
                    "if it cannot be reached, check the firewall and its addresses in `quorate \
                     region status`",
                );
                bail!(Unavailable, "region `{name}` was added, but does not follow: {cause}. The \
                    primary keeps trying"; "{hint}");
            }
            PeerState::Disconnected => {}
        }
        if peer.missing_pages > 0 && notified.now() >= Timestamp::new(NOTICE_INTERVAL) {
            notify(&format!("copying: {} pages left", peer.missing_pages));
            notified = Clock::start();
        }
    }
}
