//! Two regions over a delayed link: lag and traffic beside a stock standby, switchovers and
//! failovers.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_spec::database::wait;
use quorate_spec::regions::{PeerState, RegionList};
use quorate_spec::reports::Reports;
use serde::Serialize;

use super::database::{ClusterOptions, Database};
use super::sql::Host;
use super::stock::Stock;
use super::{Lag, Result, Site, lag, stock_home};
use crate::scratch;
use crate::torture::proxy::{Condition, LinkId, Proxy, Way};

pub use self::promotions::{Failovers, Switchovers};

mod promotions;

const NAMES: [&str; 2] = ["east", "west"];

/// The clients of `pgbench`.
const CLIENTS: u32 = 8;

/// How long the maximum load is measured.
const CALIBRATION_SECONDS: u32 = 10;

/// The conditions of the benchmark.
#[derive(Clone, Copy, Debug)]
pub struct RegionOptions {
    /// The round trip of the link.
    pub round_trip: Duration,
    /// The `pgbench` scale factor.
    pub scale: u32,
    /// How long each system's lag is measured.
    pub seconds: u32,
    /// The number of switchovers, and of failovers with each bound.
    pub trials: u32,
}

/// The replication of one system at half of Quorate's maximum load.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Replication {
    /// `volume` or `stock`.
    pub system: &'static str,
    /// The load, in transactions per second.
    pub rate: f64,
    /// The time from a commit until the remote replica shows it.
    pub lag: Lag,
    /// The bytes on the link in both directions, from one checkpoint to the end of the next.
    pub link_bytes: u64,
}

/// A result.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(untagged)]
pub enum RegionResult {
    /// Lag and traffic.
    Replication(Replication),
    /// The switchovers.
    Switchovers(Switchovers),
    /// The failovers with one bound.
    Failovers(Failovers),
}

/// A proxy that delays its links, and counts their bytes.
struct Link {
    proxy: Proxy,
    delay: Duration,
    bytes: Arc<Mutex<BTreeMap<LinkId, u64>>>,
    links: Vec<LinkId>,
}

impl Link {
    fn start(round_trip: Duration) -> Result<Self> {
        let bytes = Arc::new(Mutex::new(BTreeMap::new()));
        let counted = Arc::clone(&bytes);
        let proxy = Proxy::start_watched(Box::new(move |passing, data| {
            let mut bytes = counted.lock();
            *bytes.entry(passing.link).or_default() += data.len() as u64;
        }))?;
        Ok(Self { proxy, delay: round_trip / 2, bytes, links: Vec::new() })
    }

    fn to(&mut self, address: SocketAddr) -> Result<SocketAddr> {
        let ((link, near), way) = (self.proxy.link(address)?, Way::Delayed(self.delay));
        self.proxy.set(link, Condition { there: way, back: way });
        self.links.push(link);
        Ok(near)
    }

    fn bytes(&self) -> u64 {
        self.bytes.lock().values().sum()
    }
}

/// The two regions. The first is the primary.
struct Pair {
    regions: [(&'static str, Database); 2],
    link: Link,
}

impl Pair {
    fn start(site: &Site, options: RegionOptions) -> Result<Self> {
        let [east, west] =
            NAMES.map(|name| Site { directory: site.directory.join(name), ..site.clone() });
        let primary = Database::start(&east, ClusterOptions::default())?;
        primary.host.pgbench(&format!("-i -q -s {}", options.scale))?;
        let mut secondary = Database::start_secondary(&west)?;
        let directory = west.directory.to_string_lossy();
        primary.run_region(&["add", NAMES[1], &directory, "--primary-name", NAMES[0]])?;
        secondary.use_password(&primary.password)?;
        let mut link = Link::start(options.round_trip)?;
        for region in RegionList::load(&east.directory)?.regions {
            let delayed = region.addresses.iter().map(|it| Ok(link.to(it.parse()?)?.to_string()));
            let delayed = delayed.collect::<Result<Vec<_>>>()?.join(",");
            primary.run_region(&["set", &region.name, "--addresses", &delayed])?;
        }
        wait(|| link.bytes() > 0, "the regions do not use the delayed link")?;
        let pair = Self { regions: [(NAMES[0], primary), (NAMES[1], secondary)], link };
        pair.wait_until_streaming().map(|()| pair)
    }

    /// Waits until the second region streams from the first, with its bound if it has one.
    fn wait_until_streaming(&self) -> Result {
        let [(_, primary), (name, _)] = &self.regions;
        let is_streaming = || {
            let peer = Reports::ask(&primary.file).region().and_then(|it| it.peer(name).cloned());
            peer.is_some_and(|it| {
                it.state == Some(PeerState::Streaming)
                    && it.is_bounded == it.max_loss_seconds.is_some()
            })
        };
        Ok(wait(is_streaming, "the secondary region does not catch up")?)
    }
}

/// Runs the benchmark, and passes each result to `report`.
///
/// # Errors
/// If a command fails, or a check of the data does.
pub fn run(
    site: &Site,
    options: RegionOptions,
    report: &mut dyn FnMut(RegionResult) -> Result,
) -> Result {
    let _scratch = scratch::create(&site.directory)?;
    let mut pair = Pair::start(site, options)?;
    if options.seconds > 0 {
        compare(&pair, options)?
            .into_iter()
            .map(RegionResult::Replication)
            .try_for_each(&mut *report)?;
    }
    if options.trials > 0 {
        report(RegionResult::Switchovers(promotions::switch_over(&mut pair, options.trials)?))?;
        for is_synchronous in [false, true] {
            report(RegionResult::Failovers(promotions::fail_over(
                &mut pair,
                options.trials,
                is_synchronous,
            )?))?;
        }
    }
    Ok(())
}

fn compare(pair: &Pair, options: RegionOptions) -> Result<[Replication; 2]> {
    let [(_, primary), (_, secondary)] = &pair.regions;
    let [replica, _] = secondary.replica()?;
    let output = primary.host.pgbench(&format!("-n -c {CLIENTS} -T {CALIBRATION_SECONDS}"))?;
    let tps =
        output.lines().find_map(|it| it.strip_prefix("tps = ")?.split(' ').next()?.parse().ok());
    let rate: f64 = tps.map(|tps: f64| tps / 2.0).ok_or("pgbench has reported no rate")?;
    let measure = |system, hosts: [&Host; 2], link: &Link| -> Result<Replication> {
        let checkpoint = || {
            hosts[0].query("checkpoint")?;
            // This leaves the link time to carry it.
            std::thread::sleep(Duration::from_secs(2));
            Result::Ok(link.bytes())
        };
        let before = checkpoint()?;
        let lags =
            lag::measure(hosts, &format!("-c {CLIENTS} -T {}", options.seconds), Some(rate))?;
        Ok(Replication { system, rate, lag: Lag::of(&lags), link_bytes: checkpoint()? - before })
    };
    let own = measure("volume", [&primary.host, &replica], &pair.link)?;
    secondary.remove_replicas()?;

    let (programs, mut link) = (&primary.programs, Link::start(options.round_trip)?);
    let address = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
    let mut stock = Stock::start_at(programs, &stock_home(), address, &primary.password)?;
    let host = Host::tcp(programs, &[address], &primary.password);
    host.pgbench(&format!("-i -q -s {}", options.scale))?;
    let standby = stock.add_remote_standby(programs, link.to(address)?, &primary.password)?;
    let peer = measure("stock", [&host, &standby], &link)?;
    Ok([own, peer])
}
