//! Waits for processes to start, to catch up and to stop.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use quorate_core::id::Position;
use quorate_core::lsn::Lsn;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_runtime::stall::StallTimer;
use quorate_spec::cluster::process::Running;
use quorate_spec::cluster::{ClusterError, WRITER};
use quorate_spec::exit::ExitReason;
use quorate_spec::process_work;
use quorate_volume::client::Client;
use quorate_volume::status::{self, StatusError};
use quorate_wire::config::FIRST;
use quorate_wire::wire::Status;

use super::{Cluster, START_TIMEOUT, failure, position_of};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Cluster {
    /// Queries the status of the node at `position`.
    pub fn status(&self, position: Position) -> Result<Status, StatusError> {
        let address = self.node(position).map_err(|_| StatusError::TimedOut)?.address;
        status::ask(address, &self.access(), FIRST, position, REQUEST_TIMEOUT)
    }

    /// Waits until the node at `position` responds. From then on, it must have a log.
    pub(super) fn wait_ready(&mut self, position: Position) -> Result<Status, ClusterError> {
        let name = self.node(position)?.name.clone();
        let mut timer = StallTimer::new(START_TIMEOUT);
        loop {
            if let Err(exit) = self.check_process(&name) {
                // A child that another thread has just forked may hold the port for a moment.
                let reason = self.processes.get(&name).and_then(Running::exit_reason);
                if reason != Some(ExitReason::AddressUnavailable) || timer.check(None).is_err() {
                    return Err(exit);
                }
                self.spawn_node(&name)?;
            }
            let error = match self.status(position) {
                Ok(status) => {
                    let nodes = self.layout.file.nodes.iter_mut();
                    let own = nodes.filter(|node| position_of(node) == Some(position));
                    own.for_each(|node| node.has_started = true);
                    return Ok(status);
                }
                Err(error) => error,
            };
            let is_silent = matches!(error, StatusError::Connection(_) | StatusError::TimedOut);
            let pid = self.processes.get(&name).map(Running::id).filter(|_| is_silent);
            timer.check(pid.and_then(process_work::node_start)).map_err(|stalled| {
                failure("starting a node", format!("{name} {stalled}: {error}"))
            })?;
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// The writer accepts no clients before the volume is open.
    pub(super) fn wait_for_writer(&mut self) -> Result<(), ClusterError> {
        let mut timer = StallTimer::new(START_TIMEOUT);
        let clock = Clock::start();
        loop {
            self.check_process(WRITER)?;
            let connected = Client::connect(self.writer_address(), &self.access(), REQUEST_TIMEOUT);
            let Err(error) = connected else { return Ok(()) };
            let nodes = self.processes.iter().filter(|(name, _)| *name != WRITER);
            let progress = process_work::writing("opening", nodes.map(|(_, node)| node.id()));
            if timer.check(Some(progress)).is_err() || !Client::is_temporary(&error) {
                let waited = clock.now().since(Timestamp::default());
                return Err(ClusterError::NoWriter { waited, error });
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Waits until all nodes are caught up: they have the same history and the same SCL, which is
    /// at least `lsn`.
    pub fn wait_level(&mut self, lsn: Lsn, timeout: Duration) -> Result<Vec<Status>, ClusterError> {
        let held = |status: &Status| (status.scl, status.history, status.records);
        self.wait_for(timeout, |statuses| {
            statuses.iter().all(|status| status.scl.lsn() >= lsn)
                && statuses.array_windows().all(|[left, right]| held(left) == held(right))
        })
    }

    /// Waits until every node has all records up to `lsn`. Writes may continue meanwhile.
    pub fn wait_complete(&mut self, lsn: Lsn, timeout: Duration) -> Result<(), ClusterError> {
        self.wait_for(timeout, |all| all.iter().all(|status| status.scl.lsn() >= lsn)).map(drop)
    }

    /// Waits until all nodes respond and their statuses satisfy `holds`.
    fn wait_for(
        &mut self,
        timeout: Duration,
        holds: impl Fn(&[Status]) -> bool,
    ) -> Result<Vec<Status>, ClusterError> {
        let clock = Clock::start();
        while clock.now() <= Timestamp::new(timeout) {
            self.check_alive()?;
            let statuses: Result<Vec<Status>, StatusError> =
                self.positions().map(|position| self.status(position)).collect();
            if let Some(statuses) = statuses.ok().filter(|statuses| holds(statuses)) {
                return Ok(statuses);
            }
            thread::sleep(POLL_INTERVAL);
        }
        Err(failure("waiting for the nodes", format!("they did not catch up within {timeout:?}")))
    }

    /// Stops the writer and then the nodes. Returns the names of those that made no progress for
    /// `timeout`, and were killed.
    pub fn end(mut self, timeout: Duration) -> Result<Vec<String>, ClusterError> {
        let mut killed = stop(self.processes.remove_entry(WRITER).into_iter().collect(), timeout);
        killed.extend(stop(std::mem::take(&mut self.processes), timeout));
        self.record().map(|()| killed)
    }
}

fn stop(mut processes: BTreeMap<String, Running>, timeout: Duration) -> Vec<String> {
    let mut timer = StallTimer::new(timeout);
    processes.values_mut().for_each(Running::ask_to_end);
    while !processes.is_empty()
        && timer.check(Some(process_work::node_stop(processes.values().map(Running::id)))).is_ok()
    {
        thread::sleep(POLL_INTERVAL);
        processes.retain(|_, process| matches!(process.ended(), Ok(None)));
    }
    processes.into_keys().collect()
}
