//! The demo's repair: a node loses its disk and is replaced while writes continue.

use std::net::SocketAddr;
use std::thread;
use std::time::Duration;

use quorate_core::id::{PgId, Position, SegmentId};
use quorate_operations::repair::{self, Goal, NodeProvisioner, ReplacementError, Task};
use quorate_runtime::clock::Clock;
use quorate_volume::client::{Client, ClientError};
use quorate_wire::placement::Place;

use super::{DemoError, Scenario, TIMEOUT, at, megabytes, named, shown};
use crate::launcher::{Cluster, WriterChild};
use crate::stats::millis;
use crate::timing::elapsed;
use crate::torture::session::Session;

/// The timeout for the replacement.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(120);

/// Writes in flight during the replacement.
const IN_FLIGHT: usize = 4;

/// Provisions nodes in the demo's cluster for the repair controller.
struct Provisioner<'a> {
    cluster: &'a mut Cluster,
    writer: SocketAddr,
}

impl NodeProvisioner for Provisioner<'_> {
    fn connect(&mut self) -> Result<Client, ClientError> {
        Client::connect(self.writer, &self.cluster.access(), TIMEOUT)
    }

    fn provide(&mut self, old: Position, new: SegmentId) -> Result<Place, ReplacementError> {
        self.cluster.provide(old, new)
    }

    fn retire(&mut self, keep: &[SegmentId]) -> Result<(), ReplacementError> {
        self.cluster.retire(keep)?;
        Ok(())
    }
}

impl Scenario<'_, '_> {
    /// Kills a node, deletes its data, and replaces it under load.
    pub(super) fn replace_node(
        &mut self,
        writer: &WriterChild,
        session: &mut Session,
    ) -> Result<(), DemoError> {
        let lost = self.cluster.positions().next().ok_or(DemoError::NotRebuilt)?;
        self.cluster.kill(lost)?;
        let directory = self.cluster.node_directory(lost);
        std::fs::remove_dir_all(&directory).map_err(at(&directory))?;
        let goal = Goal::Replace(Some(lost));
        let task = Task { group: PgId::new(0), goal, patience: REPAIR_TIMEOUT };
        let mut provisioner = Provisioner { cluster: self.cluster, writer: writer.address() };
        let (mut commits, mut longest_gap) = (0, Duration::ZERO);
        let outcome = thread::scope(|scope| {
            let repair = scope.spawn(|| repair::run(&mut provisioner, task, &mut |_| {}));
            while !repair.is_finished() {
                let gap = Clock::start();
                self.load.commit(session, IN_FLIGHT)?;
                longest_gap = longest_gap.max(elapsed(gap));
                commits += 1;
            }
            repair.join().map_err(|_| DemoError::NotRebuilt)?.map_err(DemoError::from)
        })?;
        session.flush(&mut self.load.oracle)?;
        let change = outcome.change.ok_or(DemoError::NotRebuilt)?;
        let status = self.cluster.status(change.new.position).map_err(|_| DemoError::NotRebuilt)?;
        self.measured.rebuild_ms = millis(outcome.took);
        self.measured.rebuilt_bytes = status.log_bytes;
        self.measured.rebuild_commits = commits;
        self.measured.rebuild_longest_gap_ms = millis(longest_gap);
        let (node, time) = (named(&[lost]), shown(outcome.took));
        self.narrator
            .step(&format!("Destroyed the disk of node {node} and replaced it in {time}"))?;
        Ok(self.narrator.detail(&format!(
            "An empty node copied {:.1} MB from its peers. Meanwhile {commits} writes were \
             acknowledged, with a longest gap of {}.",
            megabytes(status.log_bytes),
            shown(longest_gap)
        ))?)
    }
}
