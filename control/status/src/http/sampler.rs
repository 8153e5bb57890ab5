//! Polls the cluster for all routes, and keeps the history and the events of those polls.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_postgres::restore_points;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_spec::Result;
use quorate_volume::cluster_file::ClusterFile;
use serde::Serialize;

use super::machine::{MachineSource, MachineView};
use crate::cluster_status::ClusterStatus;
use crate::disk_use::DiskMeter;
use crate::events::{Event, EventLog, Snapshot};
use crate::history::{LoadHistory, LoadPoint, Reading};
use crate::monitor::Monitor;
use crate::overview::{OperationSummary, Overview};

/// How long a status is reused. This limits the load on the cluster, however many clients poll.
const CACHE_TIME: Duration = Duration::from_millis(400);

/// The interval between polls while no client asks for the status.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);

/// The same while the cluster starts.
pub(super) const START_INTERVAL: Duration = Duration::from_secs(1);

/// The response of `/console.json`.
#[derive(Serialize)]
struct Console<'a> {
    time_ms: i64,
    status: &'a ClusterStatus,
    overview: Overview,
    facts: Vec<(&'static str, String)>,
    machine: Option<MachineView>,
    history: Vec<LoadPoint>,
    events: Vec<&'a Event>,
}

pub(super) struct Sampler {
    clock: Clock,
    locate: Box<dyn Fn() -> Result<ClusterFile> + Send>,
    pub(super) monitor: Monitor,
    pub(super) machine: Option<MachineSource>,
    pub(super) operations: Box<dyn Fn() -> Vec<OperationSummary> + Send>,
    last: Option<(Timestamp, Arc<ClusterStatus>)>,
    /// The certificate directory of the last poll, unless the cluster runs without TLS.
    pub(super) certificates: Option<PathBuf>,
    pub(super) disks: Option<DiskMeter>,
    history: LoadHistory,
    events: EventLog,
}

impl Sampler {
    pub(super) fn new(
        monitor: Monitor,
        locate: impl Fn() -> Result<ClusterFile> + Send + 'static,
        machine: Option<MachineSource>,
    ) -> Self {
        Self {
            clock: Clock::start(),
            locate: Box::new(locate),
            disks: monitor.dir().map(|dir| DiskMeter::new(&dir.directory)),
            monitor,
            machine,
            operations: Box::new(Vec::new),
            last: None,
            certificates: None,
            history: LoadHistory::default(),
            events: EventLog::default(),
        }
    }

    /// Returns the current status.
    pub(super) fn status(&mut self) -> Result<Arc<ClusterStatus>> {
        self.status_within(CACHE_TIME)
    }

    /// Polls the cluster, unless a request has done so recently. Returns the time until the next
    /// poll. Events are changes between polls, so the first active writer must be seen early.
    pub(super) fn sample(&mut self) -> Duration {
        let is_starting = self.clock.now() < Timestamp::new(IDLE_INTERVAL)
            && self.last.iter().all(|(_, status)| !status.writer.up);
        let interval = if is_starting { START_INTERVAL } else { IDLE_INTERVAL };
        // A cluster that cannot be located leaves a gap in the history. Requests get the error.
        let _ = self.status_within(interval / 2);
        interval
    }

    /// Returns the JSON of the console, with the history of the last `window`.
    pub(super) fn console(&mut self, window: Duration) -> Result<String> {
        let status = self.status()?;
        let time_ms = restore_points::now();
        let mut overview = Overview::of(&status, self.monitor.dir());
        overview.set_operations((self.operations)());
        Ok(serde_json::to_string(&Console {
            facts: overview.facts(),
            overview,
            time_ms,
            status: &status,
            machine: self.machine.as_ref().map(|view| view()),
            history: self.history.points(window, self.clock.now(), time_ms),
            events: self.events.events().collect(),
        })?)
    }

    fn status_within(&mut self, age_max: Duration) -> Result<Arc<ClusterStatus>> {
        // The writer's counters are read at the start of a poll, which may take seconds.
        let started = self.clock.now();
        if let Some((at, status)) = &self.last
            && started.since(*at) < age_max
        {
            return Ok(Arc::clone(status));
        }
        let file = (self.locate)()?;
        let status = Arc::new(self.monitor.observe(&file));
        let machines = self.machine.as_ref().map_or_else(Vec::new, |view| view().machines);
        self.history.record(started, Reading::of(&status));
        self.events.record(restore_points::now(), Snapshot::of(&status, &machines));
        self.certificates = file.transport.folder().map(PathBuf::from);
        self.last = Some((self.clock.now(), Arc::clone(&status)));
        Ok(status)
    }
}
