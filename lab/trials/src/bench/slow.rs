//! Commit latency with slow segments, compared with the lowest latency possible.
//!
//! A commit needs four acknowledgements, so it should never wait for one or two slow segments. A
//! proxy between the writer and the segments delays some links and records when each segment
//! acknowledges each record. See "The Tail at Scale" (Dean and Barroso, 2013).
//!
//! A commit's latency also includes the round trip to the proxy, so its ratio to the fourth
//! acknowledgement is always above one. The cost of slow segments is the increase of that ratio
//! over the row with none.

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use quorate_core::lsn::Lsn;
use quorate_core::message::ToWriter;
use quorate_core::quorum::QuorumSet;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_volume::volume::Volume;
use quorate_wire::wire::{self, Decoded, Envelope};
use serde::Serialize;

use super::harness::{self, BenchError, Options, TIMEOUT};
use super::report::{Figures, latency_ratio};
use super::{Load, Samples};
use crate::launcher::Cluster;
use crate::stats::{Distribution, millis};
use crate::torture::proxy::{Condition, LinkId, Passing, Proxy, Way};

/// The latency of a slow segment, as a multiple of that of a healthy write quorum.
const SLOWER: u32 = 100;

/// The maximum number of slow segments. With more, every commit has to wait for one.
const SLOW_MAX: usize = 2;

/// Writes in flight while a zone is killed.
const ZONE_IN_FLIGHT: usize = 8;

/// Commit latency with a given number of slow segments, as medians over the turns.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Row {
    /// The number of slow segments.
    pub slow: usize,
    /// The round-trip delay added to a slow segment, in milliseconds.
    pub delay_ms: f64,
    /// Writes in flight.
    pub in_flight: usize,
    /// The number of turns.
    pub turns: usize,
    /// The commits.
    pub quorate: Figures,
    /// The fourth acknowledgement of each record by a healthy segment.
    pub fourth: Figures,
    /// The p99 of the commits divided by that of the fourth acknowledgements.
    pub p99_ratio: f64,
}

/// Commit latency while both segments of a zone are killed, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct ZoneKilled {
    /// The number of turns in which a zone was killed.
    pub zones_killed: usize,
    /// The slowest commit of such a turn: the median over the turns.
    pub pause_p50_ms: f64,
    /// The slowest commit of all such turns.
    pub pause_max_ms: f64,
    /// The slowest commit of a turn without faults: the median over the turns.
    pub calm_p50_ms: f64,
    /// The slowest commit of all turns without faults.
    pub calm_max_ms: f64,
}

/// A segment's acknowledgement of a record.
#[derive(Clone, Copy, Debug)]
struct Acknowledged {
    lsn: Lsn,
    link: LinkId,
    /// The time since the record was first sent to any segment.
    after: Duration,
}

/// Decodes the traffic between the writer and the segments, and times the acknowledgements.
struct AckObserver {
    clock: Clock,
    /// The bytes of incomplete frames.
    streams: BTreeMap<Passing, Vec<u8>>,
    /// When each record was first sent.
    sent: BTreeMap<Lsn, Timestamp>,
    /// The highest LSN that each segment has acknowledged.
    acknowledged: BTreeMap<LinkId, Lsn>,
    report: mpsc::Sender<Acknowledged>,
}

/// The number of send times that are kept. Older records are no longer in flight.
const SENT_MAX: usize = 1 << 16;

impl AckObserver {
    fn new(report: mpsc::Sender<Acknowledged>) -> Self {
        let (streams, sent, acknowledged) = Default::default();
        Self { clock: Clock::start(), streams, sent, acknowledged, report }
    }

    fn observe(&mut self, passing: Passing, bytes: &[u8]) {
        let now = self.clock.now();
        let mut stream = self.streams.remove(&passing).unwrap_or_default();
        stream.extend_from_slice(bytes);
        let mut taken = 0;
        // Invalid frames need no handling here: their receiver closes the connection.
        while let Some(Ok(Decoded::Frame { frame, length })) = stream.get(taken..).map(wire::decode)
        {
            taken += length;
            self.record(passing.link, &frame.envelope, now);
        }
        stream.drain(..taken);
        self.streams.insert(passing, stream);
    }

    fn record(&mut self, link: LinkId, envelope: &Envelope, now: Timestamp) {
        let last = self.sent.last_key_value().map(|(lsn, _)| *lsn).unwrap_or_default();
        // Retransmitted records keep their first send time.
        let new = envelope.records().iter().filter(|record| record.lsn > last);
        self.sent.extend(new.map(|record| (record.lsn, now)));
        while self.sent.len() > SENT_MAX {
            self.sent.pop_first();
        }
        if let Envelope::ToWriter(ToWriter::Ack { scl, .. }) = envelope {
            let before = self.acknowledged.insert(link, scl.lsn()).unwrap_or_default();
            if before >= scl.lsn() {
                return;
            }
            let records = self.sent.range((Bound::Excluded(before), Bound::Included(scl.lsn())));
            for (lsn, sent) in records {
                let after = now.since(*sent);
                // The receiver is dropped when the benchmark ends.
                let _ = self.report.send(Acknowledged { lsn: *lsn, link, after });
            }
        }
    }
}

/// Returns, for each record, the time until a write quorum of `healthy` had acknowledged it.
fn quorums(acks: impl Iterator<Item = Acknowledged>, healthy: &[LinkId]) -> Samples {
    let mut records: BTreeMap<Lsn, Vec<Duration>> = BTreeMap::new();
    for Acknowledged { lsn, link, after } in acks {
        if healthy.contains(&link) {
            records.entry(lsn).or_default().push(after);
        }
    }
    let last = QuorumSet::AURORA.write().saturating_sub(1);
    let latencies = records.into_values().filter_map(|mut after| {
        after.sort_unstable();
        after.get(last).copied()
    });
    Samples { latencies: latencies.collect(), elapsed: Duration::ZERO }
}

/// Measures commits with zero, one and two slow segments and passes each row to `report`. Then
/// kills one zone per turn.
///
/// # Errors
/// If a process or a write fails.
pub fn run(
    options: &Options,
    mut report: impl FnMut(&Row) -> io::Result<()>,
) -> Result<ZoneKilled, BenchError> {
    let directory = options.directory.join("quorate");
    // Without TLS, so that the proxy can decode the traffic.
    let mut cluster = Cluster::start_nodes(&options.executable, &directory, true)?;
    let (sender, acks) = mpsc::channel();
    let mut observer = AckObserver::new(sender);
    let mut proxy =
        Proxy::start_watched(Box::new(move |passing, bytes| observer.observe(passing, bytes)))?;
    let links = cluster.addresses().iter().map(|address| proxy.link(*address));
    let (links, addresses): (Vec<LinkId>, Vec<_>) =
        links.collect::<io::Result<Vec<_>>>()?.into_iter().unzip();
    let mut volume = harness::open_recycling(&cluster, &addresses)?;
    let bytes = options.payload();
    harness::warm_up(&mut volume, &bytes)?;
    for in_flight in options.in_flight.iter().copied() {
        let mut delay = Duration::ZERO;
        for slow in 0..=SLOW_MAX {
            let (slowed, healthy) = links.split_at(slow);
            let way = Way::Delayed(delay / 2);
            slowed.iter().for_each(|link| proxy.set(*link, Condition { there: way, back: way }));
            let (mut ours, mut fourths) = (Vec::new(), Vec::new());
            for turn in 0..=options.turns {
                let samples = volume.drive(in_flight, &bytes, options.span)?;
                let fourth = quorums(acks.try_iter(), healthy);
                // The first turn is a warm-up.
                if turn > 0 {
                    ours.push(samples);
                    fourths.push(fourth);
                }
            }
            let p99_ratio = latency_ratio(&ours, &fourths, 0.99);
            let (quorate, fourth) = (Figures::of(&ours), Figures::of(&fourths));
            let (delay_ms, turns) = (millis(delay), options.turns);
            report(&Row { slow, delay_ms, in_flight, turns, quorate, fourth, p99_ratio })?;
            if slow == 0 {
                delay = Duration::from_secs_f64(fourth.p50_us / 1e6) * SLOWER;
            }
        }
        links.iter().for_each(|link| proxy.set(*link, Condition::default()));
    }
    kill_zones(options, &mut cluster, &mut volume, &bytes)
}

/// Kills a zone in the middle of each turn.
fn kill_zones(
    options: &Options,
    cluster: &mut Cluster,
    volume: &mut Volume,
    bytes: &[u8],
) -> Result<ZoneKilled, BenchError> {
    let longest = |samples: &Samples| samples.quantile(1.0);
    let (mut calm, mut pauses) = (Vec::new(), Vec::new());
    for turn in 0..options.turns {
        cluster.wait_complete(volume.vdl(), TIMEOUT)?;
        calm.push(longest(&volume.drive(ZONE_IN_FLIGHT, bytes, options.span)?));
        // The two segments of a zone have adjacent positions.
        let zone: Vec<_> = cluster.positions().skip(turn % 3 * 2).take(2).collect();
        let killing = &mut *cluster;
        let samples = thread::scope(|scope| -> Result<Samples, BenchError> {
            let killer = scope.spawn(|| {
                thread::sleep(options.span / 2);
                zone.iter().try_for_each(|position| killing.kill(*position))
            });
            let samples = volume.drive(ZONE_IN_FLIGHT, bytes, options.span)?;
            // A panic has already been printed.
            killer.join().unwrap_or(Ok(()))?;
            Ok(samples)
        })?;
        pauses.push(longest(&samples));
        for position in zone {
            cluster.restart(position)?;
        }
    }
    let [pause_p50_ms, _, pause_max_ms] = Distribution::of_millis(&pauses).summary();
    let [calm_p50_ms, _, calm_max_ms] = Distribution::of_millis(&calm).summary();
    let zones_killed = pauses.len();
    Ok(ZoneKilled { zones_killed, pause_p50_ms, pause_max_ms, calm_p50_ms, calm_max_ms })
}
