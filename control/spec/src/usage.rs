//! The capacity that a cluster's servers have had, by the hour.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_postgres::instance::InstanceStatus;
use quorate_runtime::state_file;
use serde::{Deserialize, Serialize};

use crate::reports::Reports;

/// The file in a cluster directory.
const FILE: &str = "usage.json";

/// The hours that are kept.
const HOURS_MAX: i64 = 30 * 24;

/// Capacity and its use, integrated over time.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
pub struct Usage {
    /// The CPU capacity.
    pub cpu_seconds: f64,
    /// The CPU time that was used of it.
    pub used_cpu_seconds: f64,
    /// The memory capacity.
    pub memory_gib_seconds: f64,
}

impl Usage {
    fn plus(self, other: Self) -> Self {
        Self {
            cpu_seconds: self.cpu_seconds + other.cpu_seconds,
            used_cpu_seconds: self.used_cpu_seconds + other.used_cpu_seconds,
            memory_gib_seconds: self.memory_gib_seconds + other.memory_gib_seconds,
        }
    }
}

/// The usage of the periods that end with the current hour.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub struct UsageReport {
    /// Since the start of the hour.
    pub hour: Usage,
    /// Of 24 hours.
    pub day: Usage,
    /// Of 30 days.
    pub month: Usage,
}

/// The usage of each hour since the Unix epoch in which a server with a size ran.
#[derive(Debug)]
pub struct UsageLog {
    path: PathBuf,
    hours: BTreeMap<i64, Usage>,
}

/// Returns the status of the primary, of the standbys and of each replica of `names`, if it runs
/// and has a size.
#[must_use]
pub fn instances(reports: &Reports, names: &[String]) -> Vec<InstanceStatus> {
    let primary = reports.primary().map(|primary| primary.server);
    let names = names.iter().cloned().chain(reports.reading_standbys());
    let servers = names.filter_map(|name| reports.open_replica(&name)).chain(primary);
    let all = servers.filter_map(|server| server.report.instance.clone());
    all.filter(|status| status.size.is_some()).collect()
}

const fn hour(time_ms: i64) -> i64 {
    time_ms / 3_600_000
}

impl UsageLog {
    /// Reads the log of the cluster in `directory`. One that cannot be read counts as empty.
    #[must_use]
    pub fn load(directory: &Path) -> Self {
        let path = directory.join(FILE);
        Self { hours: state_file::or_default(state_file::load_json(&path)), path }
    }

    /// Adds the `elapsed` time of a server, which ended at `time_ms`.
    pub fn add(&mut self, server: &InstanceStatus, elapsed: Duration, time_ms: i64) {
        let seconds = elapsed.as_secs_f64();
        let usage = self.hours.entry(hour(time_ms)).or_default();
        *usage = usage.plus(Usage {
            cpu_seconds: server.cpus * seconds,
            used_cpu_seconds: server.used_cpus * seconds,
            memory_gib_seconds: server.memory_bytes as f64 / f64::from(1 << 30) * seconds,
        });
        // By count, so that a wrong clock does not empty the log.
        if self.hours.len() as u64 > HOURS_MAX.unsigned_abs() {
            self.hours.pop_first();
        }
    }

    /// Replaces the file.
    pub fn save(&self) -> io::Result<()> {
        state_file::store(&self.path, serde_json::to_vec(&self.hours)?)
    }

    /// Returns the totals at `time_ms`, unless the log is empty.
    #[must_use]
    pub fn report(&self, time_ms: i64) -> Option<UsageReport> {
        let [hour, day, month] = [1, 24, HOURS_MAX].map(|hours| {
            let recent = self.hours.range(hour(time_ms) - hours + 1..);
            recent.fold(Usage::default(), |sum, (_, usage)| sum.plus(*usage))
        });
        (!self.hours.is_empty()).then_some(UsageReport { hour, day, month })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn usage_is_summed_by_period_and_survives_a_restart() {
        let temporary = tempfile::tempdir().unwrap();
        let home = temporary.path();
        let server = InstanceStatus {
            size: None,
            cpus: 2.0,
            memory_bytes: 4 << 30,
            used_cpus: 0.5,
            used_memory_bytes: 0,
            is_enforced: true,
            needs_restart: false,
            problem: None,
        };
        let mut log = UsageLog::load(home);
        assert!(log.report(0).is_none());
        (0..1000).for_each(|hour| log.add(&server, Duration::from_secs(1), hour * 3_600_000));
        log.save().unwrap();
        let log = UsageLog::load(home);
        let UsageReport { hour, day, month } = log.report(999 * 3_600_000).unwrap();
        assert_eq!(
            hour,
            Usage { cpu_seconds: 2.0, used_cpu_seconds: 0.5, memory_gib_seconds: 4.0 }
        );
        assert_eq!((day.cpu_seconds, month.cpu_seconds, log.hours.len()), (48.0, 1440.0, 720));
        assert_eq!(log.report(1001 * 3_600_000).unwrap().day.cpu_seconds, 44.0);
    }
}
