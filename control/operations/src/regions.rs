//! Operations on the regions of a global database. The active writer carries them out.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::time::Duration;

use quorate_instance::control_socket::{self, Confirm, unconfirmed};
use quorate_instance::jobs::regions::RegionReply;
use quorate_plane::region_failover::LAG_MAX;
use quorate_postgres::REGION_SOCKET;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_runtime::env::real::random;
use quorate_runtime::hosts;
use quorate_runtime::stall::Remaining;
use quorate_runtime::tls::AUTHORITY_FILE;
use quorate_spec::cluster::{STANDBY, WRITER};
use quorate_spec::locate::ClusterDir;
use quorate_spec::poll::{Notify, notify_if_slow, poll_until};
use quorate_spec::region_founding::RegionFounding;
use quorate_spec::regions::{PeerState, RegionList, RegionMember, RegionReport, RegionRole};
use quorate_spec::restore::WallTime;
use quorate_spec::{Result, bail, database, direct, fault, waiting};
use quorate_volume::cluster_file::ClusterFile;
use serde::{Deserialize, Serialize};

use crate::switchover;

pub use self::adding::{AddOptions, add, wait_until_seeded};
pub use self::failover::{FailoverOperator, fail_over, resume_failover};

pub use quorate_instance::jobs::regions::{
    AddRegion, MaxLoss, RegionFacts, RegionRequest, SetRegion,
};

mod adding;
mod failover;

/// The port for other regions in a cluster of several machines.
const MACHINE_PORT: u16 = 7444;

/// The ports from which a local cluster takes two. They are below those of its processes.
const LOCAL_PORTS: std::ops::Range<u64> = 10_000..20_000;

/// How long the status may be missing, while the writer opens the volume again.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a request waits for a change of role that is in progress.
const ROLE_CHANGE_TIMEOUT: Duration = Duration::from_secs(15);

/// How long the other region may come no closer before a switchover fails.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);

/// How a cluster would take part in a global database.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct RegionDescription {
    /// Its entry in the list of regions.
    pub region: RegionMember,
    /// The port at which it listens.
    pub port: u16,
    /// The database that it holds.
    pub database: String,
    /// The number of promotions that it knows of.
    pub generation: u64,
    /// Whether it is the primary region of that database.
    pub is_primary: bool,
    /// Its current list.
    pub regions: Vec<RegionMember>,
    /// The founding of its database, if it knows that.
    pub founding: Option<RegionFounding>,
}

/// A completed switchover or failover.
#[derive(Debug, Default, Deserialize, Serialize)]
pub struct Promotion {
    /// The new primary region, unless it is the only one.
    pub primary: Option<String>,
    /// Whether it already was, so that nothing has changed.
    pub was_primary: bool,
    /// Whether the old primary has handed over, so that no commit is lost.
    #[serde(default)]
    pub was_switchover: bool,
    /// Otherwise: it has all commits up to this time, by the old primary's clock.
    pub last_commit: Option<WallTime>,
    /// The time from the request until PostgreSQL accepted connections through this region.
    pub seconds: f64,
}

/// Returns the status of the cluster's region, or `None` if it is the only one of its database.
pub fn status(dir: &ClusterDir) -> Result<Option<RegionReport>> {
    let (file, _) = database::running(dir)?;
    let is_listed = !RegionList::load(&dir.directory)?.regions.is_empty();
    let mut report = None;
    let is_known = poll_until(STATUS_TIMEOUT, || {
        report = dir.reports().region();
        report.is_some() || (!is_listed && dir.reports().primary().is_some())
    });
    if is_known && file.connect(STATUS_TIMEOUT).is_ok() {
        return Ok(report);
    }
    bail!(Unavailable, "the cluster has no active writer, or it is starting";
        "see `{}`", dir.command("status"))
}

/// Fails if the cluster is a region that accepts no writes.
pub fn require_primary(dir: &ClusterDir) -> Result<()> {
    let report = dir.reports().region();
    match report.filter(|report| report.role != RegionRole::Primary) {
        Some(report) => bail!(Refused, "{report}"; "run this command in the primary region"),
        None => Ok(()),
    }
}

/// Describes the cluster as a region. It keeps the name, the port and the addresses that it has.
pub fn describe(dir: &ClusterDir, name: String, port: Option<u16>) -> Result<RegionDescription> {
    let ((file, _), report) = (database::running(dir)?, status(dir)?);
    let folder = file.transport.folder();
    let folder = folder.ok_or_else(
        || fault!(Refused, "regions need TLS"; "restart the cluster without `--plain`"),
    )?;
    let list = RegionList::load(&dir.directory)?;
    let earlier = list.regions.iter().find(|region| region.volume == file.volume);
    let port = match port.or(earlier.map(|_| list.port)) {
        Some(port) => port,
        None if file.machines.is_some() => MACHINE_PORT,
        None => free_ports()?,
    };
    let addresses = match earlier.filter(|_| port == list.port) {
        Some(earlier) => earlier.addresses.clone(),
        None => addresses(&file, port)?,
    };
    let region = RegionMember {
        name: earlier.map_or(name, |earlier| earlier.name.clone()),
        volume: file.volume.clone(),
        addresses,
        authority: quorate_runtime::user_file::read(&folder.join(AUTHORITY_FILE))?,
        max_loss_seconds: earlier.and_then(|earlier| earlier.max_loss_seconds),
        is_catching_up: false,
    };
    let is_primary = report.as_ref().is_none_or(|report| report.role == RegionRole::Primary);
    let RegionFacts { database, generation, founding, .. } =
        request(dir, &RegionRequest::Describe, &unconfirmed)?;
    let regions = list.regions;
    Ok(RegionDescription { region, port, database, generation, is_primary, regions, founding })
}

/// Returns where the writers of the cluster accept other regions, given its `port`.
fn addresses(file: &ClusterFile, port: u16) -> Result<Vec<String>> {
    let writers: Vec<_> = if file.machines.is_some() {
        file.all_writers().into_iter().map(|it| (it.name, it.address.ip())).collect()
    } else {
        // A later start may have a standby, even if this one has none.
        [WRITER, STANDBY].map(|name| (name.into(), file.writer.address.ip())).into()
    };
    let addresses = writers.into_iter().map(|(name, ip)| {
        direct::address(SocketAddr::new(ip, port), direct::writer_offset(&name)).map(hosts::display)
    });
    Ok(addresses.collect::<Result<_, _>>()?)
}

/// Returns the first of two free ports. It is random, because a stopped cluster's look free too.
fn free_ports() -> Result<u16> {
    let is_free = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
    let first = LOCAL_PORTS.start + random()? % (LOCAL_PORTS.end - LOCAL_PORTS.start);
    let mut ports = (first..=LOCAL_PORTS.end).chain(LOCAL_PORTS).flat_map(u16::try_from);
    ports
        .find(|port| is_free(*port) && is_free(port + 1))
        .ok_or_else(|| fault!(Conflict, "no port is free"))
}

/// Has the active writer carry out `request`.
pub fn request(
    dir: &ClusterDir,
    request: &RegionRequest,
    confirm: Confirm<'_>,
) -> Result<RegionFacts> {
    let mut reply = Ok(None);
    poll_until(ROLE_CHANGE_TIMEOUT, || {
        reply = control_socket::call_at(dir, REGION_SOCKET, request, false, confirm, &|_| ());
        !matches!(reply, Ok(Some(RegionReply::ChangingRole)))
    });
    let cause = match reply? {
        Some(RegionReply::Done(facts)) => return Ok(facts),
        Some(RegionReply::ChangingRole) => "this region is still changing its role",
        None => "the active writer was lost, and the change may have taken effect",
    };
    let status = dir.command("region status");
    bail!(Unavailable, "{cause}"; "see `{status}`, and repeat the command if necessary")
}

/// Makes the region `to` the primary, after waiting up to `drain` for open transactions. Continues
/// a switchover to it that was interrupted.
pub fn switch_over(
    dir: &ClusterDir,
    to: &str,
    drain: Duration,
    is_cancelled: &dyn Fn() -> bool,
    notify: Notify<'_>,
) -> Result<Promotion> {
    let (file, _) = database::running(dir)?;
    RegionList::load(&dir.directory)?.named(to).map_err(|text| fault!(NotFound, "{text}"))?;
    let before =
        status(dir)?.ok_or_else(|| fault!(Refused, "this cluster has no other regions"))?;
    let is_started = before.primary.as_deref() == Some(to);
    if !is_started {
        require_primary(dir)?;
        wait_for_catch_up(dir, to, is_cancelled, notify)?;
        switchover::prepare_shutdown(dir, &file, &dir.reports().require_primary()?, drain, notify)?;
        wait_for_catch_up(dir, to, is_cancelled, notify)?;
    }
    let clock = Clock::start();
    if !is_started {
        request(dir, &RegionRequest::HandOver(to.into()), &unconfirmed)?;
    }
    let has_ended = |it: &RegionReport| it.epoch > before.epoch || is_started;
    let step = format!("waiting for `{to}` to take over");
    let report = notify_if_slow(notify, &step, || wait_until_open(dir, notify, has_ended));
    let primary = report.and_then(|report| report.primary).ok_or_else(|| {
        let (status, failover) = (dir.command("region status"), dir.command("region failover"));
        fault!(Timeout, "`{to}` does not accept connections yet. No commit is lost";
            "see `{status}`, and repeat this command. If `{to}` is lost, `{failover}` makes this \
            region the primary again")
    })?;
    if primary != to {
        bail!(Failed, "the switchover was abandoned, and `{primary}` is the primary region";
            "see the writer's log for the cause, and repeat the command");
    }
    let was_primary = is_started && before.role != RegionRole::HandingOver;
    Ok(Promotion {
        primary: Some(primary),
        was_primary,
        was_switchover: true,
        last_commit: None,
        seconds: seconds(clock),
    })
}

fn wait_for_catch_up(
    dir: &ClusterDir,
    name: &str,
    is_cancelled: &dyn Fn() -> bool,
    notify: Notify<'_>,
) -> Result<()> {
    let peer = || dir.reports().region()?.peer(name).cloned();
    let is_close = || {
        peer().is_some_and(|it| {
            it.state == Some(PeerState::Streaming)
                && it.lag_ms.is_some_and(|lag| Duration::from_millis(lag) <= LAG_MAX)
        })
    };
    let mut pages = Remaining::default();
    let mut lag = Remaining::default();
    let progress = || {
        let peer = peer()?;
        // No pages are missing while the changes are still being listed.
        let pages = pages.least(Some(peer.missing_pages).filter(|pages| *pages > 0)).unwrap_or(0);
        let lag = lag.least(peer.lag_ms).map(|lag| format!(", lowest lag {lag} ms"));
        Some(format!("catching up: {pages} pages left{}", lag.unwrap_or_default()))
    };
    let waited = notify_if_slow(notify, &format!("waiting for `{name}` to catch up"), || {
        waiting::while_progressing(CATCH_UP_TIMEOUT, notify, progress, || {
            is_close() || is_cancelled()
        })
    });
    let cause = match (waited, peer().and_then(|peer| peer.problem)) {
        _ if is_cancelled() => fault!(Cancelled, "the switchover was cancelled"),
        (Ok(()), _) => return Ok(()),
        (Err(_), Some(problem)) => {
            fault!(Unavailable, "region `{name}` is disconnected: {problem}")
        }
        (Err(stalled), None) => fault!(Timeout, "region `{name}` has not caught up: {stalled}"),
    };
    Err(cause.with_outcome("The primary is unchanged"))
}

/// Waits until PostgreSQL is open through this region with a status that `is_final`.
fn wait_until_open(
    dir: &ClusterDir,
    notify: Notify<'_>,
    is_final: impl Fn(&RegionReport) -> bool,
) -> Option<RegionReport> {
    let mut report = None;
    waiting::for_primary(dir, notify, || {
        let epoch = dir.reports().primary_with_epoch().map(|(epoch, _)| epoch);
        report = dir.reports().region().filter(|it| Some(it.epoch) == epoch && is_final(it));
        report.is_some() || dir.is_stopped()
    })
    .unwrap_or_else(|stalled| notify(&stalled.to_string()));
    report
}

fn seconds(clock: Clock) -> f64 {
    clock.now().since(Timestamp::default()).as_secs_f64()
}
