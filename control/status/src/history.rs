//! The load of a cluster during the last hour, for the console's charts.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_runtime::clock::Timestamp;
use quorate_wire::wire::client::Totals;
use serde::Serialize;

use crate::cluster_status::ClusterStatus;
use crate::health::{DatabaseHealth, ServerState};
use crate::probe::Vitals;

/// How long samples are kept.
pub(crate) const RETENTION: Duration = Duration::from_secs(60 * 60);

/// The shortest interval between samples. With [`RETENTION`], it bounds their number.
const SPACING: Duration = Duration::from_secs(2);

/// Samples are merged into about this many points, which is what a chart can show.
const POINTS: u32 = 150;

/// The counters and gauges of a cluster at one time.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reading {
    /// The epoch and counters of the active writer.
    writer: Option<(u64, Totals)>,
    primary: Option<Vitals>,
    /// The replicas that responded, by name.
    replicas: BTreeMap<String, Vitals>,
    /// The highest lag of any replica.
    lag_ms: Option<u64>,
    compute: Option<Compute>,
}

/// The capacity and the load of all servers that have a size.
#[derive(Clone, Copy, Debug, Default)]
struct Compute {
    cpus: f64,
    used_cpus: f64,
    memory_bytes: u64,
    used_memory_bytes: u64,
}

impl Compute {
    fn of(database: &DatabaseHealth) -> Option<Self> {
        let paused = (database.primary.state == ServerState::Paused).then(Self::default);
        database.instances().fold(paused, |sum, (_, server)| {
            let sum = sum.unwrap_or_default();
            Some(Self {
                cpus: sum.cpus + server.cpus,
                used_cpus: sum.used_cpus + server.used_cpus,
                memory_bytes: sum.memory_bytes + server.memory_bytes,
                used_memory_bytes: sum.used_memory_bytes + server.used_memory_bytes,
            })
        })
    }
}

/// The load between two readings.
#[derive(Debug)]
struct Sample {
    end: Timestamp,
    seconds: f64,
    transactions: Option<f64>,
    replica_transactions: Option<f64>,
    connections: Option<u64>,
    active_connections: Option<u64>,
    replica_connections: Option<u64>,
    lag_ms: Option<u64>,
    compute: Option<Compute>,
    /// The increase of the writer's counters.
    volume: Option<Totals>,
}

/// The load during an interval. Rates are per second, and gauges are the interval's maximum.
#[derive(Debug, Serialize)]
pub(crate) struct LoadPoint {
    /// The end of the interval, in Unix milliseconds.
    time_ms: i64,
    transactions: Option<f64>,
    replica_transactions: Option<f64>,
    connections: Option<u64>,
    active_connections: Option<u64>,
    replica_connections: Option<u64>,
    replica_lag_ms: Option<u64>,
    capacity_cpus: Option<f64>,
    used_cpus: Option<f64>,
    capacity_memory_bytes: Option<u64>,
    used_memory_bytes: Option<u64>,
    volume_commits: Option<f64>,
    volume_bytes: Option<f64>,
    commit_mean_ms: Option<f64>,
    commit_p99_ms: Option<f64>,
}

/// The samples of the last [`RETENTION`].
#[derive(Debug, Default)]
pub(crate) struct LoadHistory {
    last: Option<(Timestamp, Reading)>,
    samples: VecDeque<Sample>,
}

impl Reading {
    pub(crate) fn of(status: &ClusterStatus) -> Self {
        let replicas = || status.postgres.iter().flat_map(|database| &database.replicas);
        Self {
            writer: status.writer.epoch.as_ref().map(|it| it.counter).zip(status.writer.totals),
            primary: status.postgres.as_ref().and_then(|database| database.primary.vitals),
            replicas: replicas()
                .filter_map(|it| Some((it.name.clone(), it.server.vitals?)))
                .collect(),
            lag_ms: replicas().filter_map(|it| it.lag_ms).max(),
            compute: status.postgres.as_ref().and_then(Compute::of),
        }
    }
}

impl LoadHistory {
    /// Adds a reading, unless the previous one is too recent.
    pub(crate) fn record(&mut self, now: Timestamp, reading: Reading) {
        if let Some((at, before)) = &self.last {
            if now.since(*at) < SPACING {
                return;
            }
            self.samples.push_back(Sample::between(before, &reading, now.since(*at), now));
            self.samples.retain(|sample| now.since(sample.end) <= RETENTION);
        }
        self.last = Some((now, reading));
    }

    /// Returns the points of the last `window`, oldest first. `now_ms` is the Unix time at `now`.
    pub(crate) fn points(&self, window: Duration, now: Timestamp, now_ms: i64) -> Vec<LoadPoint> {
        let samples: Vec<_> =
            self.samples.iter().filter(|it| now.since(it.end) <= window).collect();
        // Fixed boundaries keep a chart's shape from changing with each request.
        let width = (window / POINTS).max(SPACING).as_millis();
        let bucket = |sample: &Sample| sample.end.since(Timestamp::default()).as_millis() / width;
        let buckets = samples.chunk_by(|one, other| bucket(one) == bucket(other));
        let point = |samples: &[&Sample]| {
            let age = i64::try_from(now.since(samples.last()?.end).as_millis()).ok()?;
            Some(LoadPoint::merge(samples, now_ms.saturating_sub(age)))
        };
        buckets.filter_map(point).collect()
    }
}

impl Sample {
    /// Counters of different writers or servers are unrelated, so such an interval has no rates.
    fn between(before: &Reading, after: &Reading, elapsed: Duration, end: Timestamp) -> Self {
        let writers = before.writer.zip(after.writer).filter(|(old, new)| old.0 == new.0);
        let primaries = before.primary.zip(after.primary).filter(|_| writers.is_some());
        let replica = |(name, new)| transaction_rate(before.replicas.get(name)?, new);
        let replica_connections = after.replicas.values().map(|it| it.connections);
        Self {
            end,
            seconds: elapsed.as_secs_f64(),
            transactions: primaries.and_then(|(old, new)| transaction_rate(&old, &new)),
            replica_transactions: after.replicas.iter().filter_map(replica).reduce(|a, b| a + b),
            connections: after.primary.map(|it| it.connections),
            active_connections: after.primary.map(|it| it.active_connections),
            replica_connections: replica_connections.reduce(u64::saturating_add),
            lag_ms: after.lag_ms,
            compute: after.compute,
            volume: writers.map(|(old, new)| combine(&new.1, &old.1, u64::saturating_sub)),
        }
    }
}

impl LoadPoint {
    fn merge(samples: &[&Sample], time_ms: i64) -> Self {
        let mean = |rate: fn(&Sample) -> Option<f64>| {
            let weighted =
                samples.iter().filter_map(|it| Some((rate(it)? * it.seconds, it.seconds)));
            let (sum, seconds) = weighted.reduce(|a, b| (a.0 + b.0, a.1 + b.1))?;
            Some(rounded(sum / seconds))
        };
        let max =
            |gauge: fn(&Sample) -> Option<u64>| samples.iter().filter_map(|it| gauge(it)).max();
        let volume = samples.iter().filter_map(|it| it.volume);
        let volume = volume.reduce(|a, b| combine(&a, &b, u64::saturating_add));
        let volume = volume.filter(|it| it.commits > 0);
        Self {
            time_ms,
            transactions: mean(|it| it.transactions),
            replica_transactions: mean(|it| it.replica_transactions),
            connections: max(|it| it.connections),
            active_connections: max(|it| it.active_connections),
            replica_connections: max(|it| it.replica_connections),
            replica_lag_ms: max(|it| it.lag_ms),
            capacity_cpus: mean(|it| Some(it.compute?.cpus)),
            used_cpus: mean(|it| Some(it.compute?.used_cpus)),
            capacity_memory_bytes: max(|it| Some(it.compute?.memory_bytes)),
            used_memory_bytes: max(|it| Some(it.compute?.used_memory_bytes)),
            volume_commits: mean(|it| Some(it.volume?.commits as f64 / it.seconds)),
            volume_bytes: mean(|it| Some(it.volume?.bytes as f64 / it.seconds)),
            commit_mean_ms: volume.map(|it| rounded(it.waited_us as f64 / it.commits as f64 / 1e3)),
            commit_p99_ms: volume.and_then(|it| Some(rounded(it.wait(990)?.as_secs_f64() * 1e3))),
        }
    }
}

/// Returns transactions per second, by the server's clock: a probe's reply may be a second old.
/// Returns `None` if the server has restarted, its statistics were reset or its clock was set back.
fn transaction_rate(old: &Vitals, new: &Vitals) -> Option<f64> {
    let count = new.transactions.checked_sub(old.transactions)?;
    let elapsed = Duration::from_millis(new.time_ms.checked_sub(old.time_ms)?);
    let is_comparable = old.start_time == new.start_time && elapsed >= SPACING / 4;
    is_comparable.then(|| count as f64 / elapsed.as_secs_f64())
}

/// Applies `operation` to the counters that the charts use.
fn combine(left: &Totals, right: &Totals, operation: fn(u64, u64) -> u64) -> Totals {
    let mut waits = left.waits;
    for (count, other) in waits.iter_mut().zip(right.waits) {
        *count = operation(*count, other);
    }
    Totals {
        commits: operation(left.commits, right.commits),
        bytes: operation(left.bytes, right.bytes),
        waited_us: operation(left.waited_us, right.waited_us),
        waits,
        ..Totals::default()
    }
}

/// Rounds to three decimals, which keeps the JSON short.
fn rounded(value: f64) -> f64 {
    (value * 1e3).round() / 1e3
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: u64) -> Timestamp {
        Timestamp::new(Duration::from_secs(second))
    }

    /// Returns a reading in which the writer and both servers have counted to `count`.
    fn reading(second: u64, epoch: u64, start_time: u64, count: u64) -> Reading {
        let mut totals = Totals::default();
        (0..count).for_each(|_| totals.committed(Duration::from_millis(3)));
        let time_ms = second * 1000;
        let vitals = Vitals { start_time, time_ms, transactions: count, ..Vitals::default() };
        let replicas = BTreeMap::from([("reader1".into(), vitals)]);
        Reading {
            writer: Some((epoch, totals)),
            primary: Some(vitals),
            replicas,
            ..Reading::default()
        }
    }

    #[test]
    fn counters_that_restart_give_a_gap_instead_of_a_spike() {
        let mut history = LoadHistory::default();
        // A failover to higher counters, one to lower counters, and a restart of PostgreSQL alone.
        let readings = [
            (1, 1, 0),
            (1, 1, 100),
            (2, 2, 9000),
            (2, 2, 9100),
            (3, 3, 5),
            (3, 4, 105),
            (3, 4, 205),
        ];
        for (second, (epoch, start_time, count)) in (0..).step_by(2).zip(readings) {
            history.record(at(second), reading(second, epoch, start_time, count));
        }
        let points = history.points(Duration::from_secs(300), at(12), 0);
        let series = |of: fn(&LoadPoint) -> Option<f64>| points.iter().map(of).collect::<Vec<_>>();
        let rate = Some(50.0);
        assert_eq!(series(|it| it.transactions), [rate, None, rate, None, None, rate]);
        assert_eq!(series(|it| it.replica_transactions), [rate, None, rate, None, None, rate]);
        assert_eq!(series(|it| it.volume_commits), [rate, None, rate, None, rate, rate]);
        assert_eq!(series(|it| it.commit_mean_ms).first(), Some(&Some(3.0)));
        assert_eq!(series(|it| it.commit_p99_ms).first(), Some(&Some(4.096)));
    }

    #[test]
    fn a_statistics_reset_gives_no_rate() {
        let vitals = |time_ms, transactions| Vitals { time_ms, transactions, ..Vitals::default() };
        assert_eq!(transaction_rate(&vitals(0, 500), &vitals(2000, 3)), None);
        assert_eq!(transaction_rate(&vitals(2000, 0), &vitals(2001, 500)), None);
    }

    #[test]
    fn the_history_is_bounded_and_merging_keeps_peaks() {
        let mut history = LoadHistory::default();
        for second in 0..=4000 {
            let lag_ms = Some(if second == 3000 { 700 } else { 1 });
            history.record(at(second), Reading { lag_ms, ..Reading::default() });
        }
        assert_eq!(history.samples.len(), 1801);
        let points = history.points(RETENTION, at(4000), 5_000_000);
        assert_eq!(points.len(), 151);
        assert_eq!(points.last().map(|it| it.time_ms), Some(5_000_000));
        assert_eq!(points.iter().filter(|it| it.replica_lag_ms == Some(700)).count(), 1);
    }
}
