//! The supervisor's policy for processes that exit and disks that are lost.
//!
//! A process that exits is restarted with exponential back-off. A node that has lost its disk, or
//! that is in a crash loop, is replaced by running `quorate repair` as a child process. If too many
//! nodes fail, they are restarted instead: a repair needs a write quorum of the others.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use quorate_admin::repair::is_short;
use quorate_cluster::Result;
use quorate_cluster::cluster::{Cluster, ClusterError, STANDBY, WRITER, is_being_repaired};
use quorate_cluster::internal::NodeStart;
use quorate_cluster::poll::poll_until;
use quorate_core::quorum::QuorumSet;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_volume::cluster_file::ClusterFile;
use quorate_wire::wire::members::GroupMembers;

/// The restart delay after the first exit.
const DELAY_MIN: Duration = Duration::from_millis(200);

/// The longest restart delay.
const DELAY_MAX: Duration = Duration::from_secs(60);

/// The longest restart delay of a node while too few nodes run for a write quorum.
const DELAY_MAX_WITHOUT_QUORUM: Duration = Duration::from_secs(1);

/// The restart delay of a writer after a switchover. The standby waits up to a second for a node
/// that has just stopped responding. A restarted writer does not, and would open the volume first.
const SWITCHOVER_DELAY: Duration = Duration::from_millis(1500);

/// The uptime after which a process is healthy, and its back-off is reset.
const HEALTHY_AFTER: Duration = Duration::from_secs(60);

/// The number of consecutive restarts after which a node is replaced, if enough others are healthy.
const RESTARTS_MAX: u32 = 6;

/// How often to check for lost logs, and for the exit of nodes that another process started.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The delay before a failed repair is retried.
const REPAIR_RETRY: Duration = Duration::from_secs(10);

/// How often the writer is asked for the membership of its groups.
const MEMBERS_INTERVAL: Duration = Duration::from_secs(5);

/// The timeout of that query, which blocks the supervisor.
const MEMBERS_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a repair process may take to cancel its repair.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(3);

/// An action that the supervisor took for a failed process.
#[derive(Debug)]
pub enum RestartEvent {
    /// This process was restarted.
    Restarted(String),
    /// This process could not be restarted.
    Failed(String, ClusterError),
    /// This node was stopped because its log disappeared while it was running.
    LogLost(String),
    /// This node is being replaced.
    Replacing(String),
    /// A group has fewer than six members, so an interrupted repair is resumed.
    RepairResumed,
    /// These nodes have lost their disks, and the others do not form a write quorum.
    QuorumLost(Vec<String>),
}

/// Tracks the processes that have failed, and restarts or replaces them when that is due.
#[derive(Debug)]
pub(super) struct RestartScheduler {
    clock: Clock,
    is_paused: bool,
    failed: Vec<FailedProcess>,
    repair: Option<RepairProcess>,
    /// The nodes that were last reported in [`RestartEvent::QuorumLost`].
    blocking: Vec<String>,
    /// The writer's response to the last membership query.
    groups: Option<GroupHealth>,
    queried: Timestamp,
}

/// A summary of all protection groups.
#[derive(Clone, Debug)]
struct GroupHealth {
    /// A group has no write quorum.
    is_blocked: bool,
    /// That was also true at the previous query, so it outlasts a restart.
    is_stuck: bool,
    /// A group has too few members, and no replacement is in progress.
    is_short: bool,
    /// The addresses of all members.
    members: Vec<SocketAddr>,
}

impl GroupHealth {
    fn query(directory: &Path, previous: Option<&Self>) -> Option<Self> {
        let file = ClusterFile::load(directory).ok()??;
        let groups = file.connect(MEMBERS_TIMEOUT).ok()?.members().ok()?.groups;
        let is_blocked = !groups.iter().all(GroupMembers::can_write);
        let is_stuck = is_blocked && previous.is_some_and(|previous| previous.is_blocked);
        let is_short = groups.iter().any(|of| is_short(&of.membership));
        let members = groups.iter().flat_map(|of| &of.members);
        let members = members.filter_map(|member| member.address).collect();
        Some(Self { is_blocked, is_stuck, is_short, members })
    }
}

#[derive(Debug)]
struct FailedProcess {
    name: String,
    /// The number of consecutive restarts.
    restarts: u32,
    /// When it is restarted or replaced; `None` while it runs.
    due: Option<Timestamp>,
    /// When it was last restarted.
    started: Timestamp,
    /// The start of a node that is still loading its data.
    start: Option<NodeStart>,
    is_disk_lost: bool,
    needs_replacement: bool,
}

impl FailedProcess {
    fn new(name: &str, started: Timestamp) -> Self {
        let (name, is_disk_lost, needs_replacement) = (name.to_string(), false, false);
        Self { name, restarts: 0, due: None, started, start: None, is_disk_lost, needs_replacement }
    }

    /// Restarts the process. Returns whether it is still part of the cluster.
    fn revive(&mut self, cluster: &mut Cluster) -> Result<bool, ClusterError> {
        if cluster.address_of(&self.name).is_none() {
            return cluster.revive(&self.name);
        }
        self.start = NodeStart::revive(cluster, &self.name)?;
        Ok(true)
    }

    /// Polls a slow start, and returns its outcome once it has one.
    fn poll_start(&mut self, cluster: &mut Cluster, now: Timestamp) -> Option<RestartEvent> {
        // The node may have been replaced in the meantime.
        let mut start = self.start.take().filter(|_| cluster.address_of(&self.name).is_some())?;
        // Loading is no uptime, or a node that always crashes at its end would never be replaced.
        self.started = now;
        match start.poll(cluster) {
            Ok(None) => {
                self.start = Some(start);
                None
            }
            Ok(Some(_)) => Some(RestartEvent::Restarted(self.name.clone())),
            Err(error) => {
                self.due = Some(now.after(self.delay()));
                Some(RestartEvent::Failed(self.name.clone(), error))
            }
        }
    }

    fn delay(&self) -> Duration {
        if self.is_disk_lost {
            // Without a quorum it is not replaced, but tried again.
            return if self.restarts > 1 { DELAY_MAX_WITHOUT_QUORUM } else { Duration::ZERO };
        }
        DELAY_MIN.saturating_mul(1 << self.restarts.min(16)).min(DELAY_MAX)
    }
}

/// A running `quorate repair`. It exits with this process, because its standard input closes.
#[derive(Debug)]
struct RepairProcess {
    /// The node that is replaced; `None` if an interrupted repair is resumed.
    node: Option<String>,
    child: Child,
}

impl RepairProcess {
    fn start(node: Option<String>, directory: &Path, is_json: bool) -> io::Result<Self> {
        let mut command = Command::new(super::own_executable()?);
        command.args(["repair", "--leashed", "--dir"]).arg(directory);
        command.args(&node).args(is_json.then_some("--json"));
        Ok(Self { node, child: command.stdin(Stdio::piped()).spawn()? })
    }
}

impl Drop for RepairProcess {
    /// A repair can be interrupted at any time: the next one resumes it.
    fn drop(&mut self) {
        // When its input closes, the child cancels the operation that it has started.
        drop(self.child.stdin.take());
        poll_until(CANCEL_TIMEOUT, || !matches!(self.child.try_wait(), Ok(None)));
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns whether a group has a write quorum while `down` of its nodes are down.
fn has_write_quorum(down: usize) -> bool {
    QuorumSet::AURORA.members().saturating_sub(down) >= QuorumSet::AURORA.write()
}

impl RestartScheduler {
    pub(super) fn new(is_paused: bool) -> Self {
        let clock = Clock::start();
        let (failed, blocking) = (Vec::new(), Vec::new());
        Self {
            clock,
            is_paused,
            failed,
            repair: None,
            blocking,
            groups: None,
            queried: clock.now(),
        }
    }

    /// Pauses or resumes restarts and repairs. Pausing interrupts a running repair.
    pub(super) fn pause(&mut self, is_paused: bool) {
        self.is_paused = is_paused;
        if is_paused {
            self.repair = None;
        }
    }

    /// Kills the nodes that are still loading their data, and so would not react to a shutdown.
    pub(super) fn abort_starts(&mut self, cluster: &mut Cluster) {
        for mut process in self.failed.drain(..) {
            process.poll_start(cluster, self.clock.now());
            // If this fails, the shutdown reports the node.
            let _ = process.start.map(|start| start.abort(cluster));
        }
    }

    /// Forgets the failures of `name`, for example because a new node reuses the name.
    pub(super) fn forget(&mut self, name: &str) {
        self.failed.retain(|process| process.name != name);
    }

    /// Records an exit. Returns the delay until the restart or replacement, unless paused.
    pub(super) fn exited(&mut self, name: &str, is_disk_lost: bool) -> Option<Duration> {
        let now = self.clock.now();
        let mut process = match self.failed.iter().position(|process| process.name == name) {
            Some(index) => self.failed.swap_remove(index),
            None => FailedProcess::new(name, now),
        };
        process.start = None;
        process.is_disk_lost |= is_disk_lost;
        if now.since(process.started) >= HEALTHY_AFTER {
            process.restarts = 0;
        }
        process.due = Some(now.after(process.delay()));
        self.failed.push(process);
        // A writer is no part of the quorum, and restarting it early does not restore one.
        let nodes = self.failed.iter_mut().filter(|it| ![STANDBY, WRITER].contains(&&*it.name));
        let mut due: Vec<&mut Timestamp> = nodes.filter_map(|node| node.due.as_mut()).collect();
        if !has_write_quorum(due.len()) {
            let latest = now.after(DELAY_MAX_WITHOUT_QUORUM);
            due.iter_mut().for_each(|due| **due = latest.min(**due));
        }
        self.failed.last()?.due.filter(|_| !self.is_paused).map(|due| due.since(now))
    }

    /// Records that a writer exited for a switchover, which does not count as a failure. If this
    /// repeats in a loop, the writers' own back-off limits how often they open the volume.
    pub(super) fn switched_over(&mut self, name: &str) -> Option<Duration> {
        let now = self.clock.now();
        self.forget(name);
        let due = Some(now.after(SWITCHOVER_DELAY));
        self.failed.push(FailedProcess { due, ..FailedProcess::new(name, now) });
        (!self.is_paused).then_some(SWITCHOVER_DELAY)
    }

    /// Returns the time until [`Self::run_due`] has work, unless paused.
    pub(super) fn next_wakeup(&self) -> Option<Duration> {
        // SIGCHLD wakes the supervisor when the running repair finishes.
        let waiting =
            self.failed.iter().filter(|it| !it.needs_replacement || self.repair.is_none());
        let delays = waiting.filter_map(|it| it.due).map(|due| due.since(self.clock.now()));
        delays.chain([POLL_INTERVAL]).min().filter(|_| !self.is_paused)
    }

    /// Performs the restarts and starts the repair that are due.
    pub(super) fn run_due(
        &mut self,
        cluster: &mut Cluster,
        directory: &Path,
        is_json: bool,
    ) -> Result<Vec<RestartEvent>> {
        let mut events = Vec::new();
        let now = self.clock.now();
        self.reap_repair(now)?;
        events
            .extend(self.failed.iter_mut().filter_map(|process| process.poll_start(cluster, now)));
        if self.is_paused {
            return Ok(events);
        }
        for name in cluster.take_back()? {
            self.exited(&name, false);
        }
        if self.repair.is_none()
            && self.failed.iter().all(|process| process.due.is_none())
            && let Some(name) = cluster.end_forgetful()?
        {
            self.exited(&name, true);
            events.push(RestartEvent::LogLost(name));
        }
        let has_external_repair = self.repair.is_none() && is_being_repaired(directory)?;
        let is_busy = self.repair.is_some() || has_external_repair;
        let repairing = self.repair.as_ref().and_then(|repair| repair.node.clone());
        let is_unhealthy_node = |process: &&FailedProcess| {
            let is_healthy = process.due.is_none() && now.since(process.started) >= HEALTHY_AFTER;
            !is_healthy && cluster.address_of(&process.name).is_some()
        };
        let can_repair = has_write_quorum(self.failed.iter().filter(is_unhealthy_node).count());
        let blocking = self.find_blocking(cluster, directory);
        let is_quorum_lost = !blocking.is_empty();
        // The advice to declare the disks lost waits for a repair that may be doing just that.
        if self.blocking != blocking && !has_external_repair {
            self.blocking.clone_from(&blocking);
            events.extend(is_quorum_lost.then_some(RestartEvent::QuorumLost(blocking)));
        }
        let is_short = self.groups.as_ref().is_some_and(|groups| groups.is_short);
        if is_quorum_lost {
            // It cannot succeed, and its lock would block the operator's own repair.
            self.repair = None;
        }
        let mut replace = None;
        self.failed.retain_mut(|process| {
            if process.due.is_none_or(|due| due > now) {
                return true;
            }
            let is_crash_looping = process.restarts >= RESTARTS_MAX && can_repair;
            let is_repairing = repairing.as_ref() == Some(&process.name);
            // Without a quorum no node can be replaced, so keep checking for a restored disk.
            process.needs_replacement = !is_quorum_lost
                && cluster.address_of(&process.name).is_some()
                && (process.is_disk_lost || is_crash_looping || is_repairing);
            if process.needs_replacement {
                if !is_short && !is_busy && replace.is_none() {
                    replace = Some(process.name.clone());
                }
                if has_external_repair || is_short {
                    process.due = Some(now.after(POLL_INTERVAL));
                }
                return true;
            }
            process.restarts = process.restarts.saturating_add(1);
            process.started = now;
            process.due = None;
            match process.revive(cluster) {
                // It was replaced in the meantime.
                Ok(false) => return false,
                Ok(true) => {
                    process.is_disk_lost = false;
                    if process.start.is_none() {
                        events.push(RestartEvent::Restarted(process.name.clone()));
                    }
                }
                Err(ClusterError::DiskLost { .. }) if is_quorum_lost && process.is_disk_lost => {
                    process.restarts = 0;
                    process.due = Some(now.after(DELAY_MAX_WITHOUT_QUORUM));
                }
                Err(error) => {
                    process.is_disk_lost = matches!(error, ClusterError::DiskLost { .. });
                    process.due = Some(now.after(process.delay()));
                    events.push(RestartEvent::Failed(process.name.clone(), error));
                }
            }
            true
        });
        if let Some(name) = replace {
            // This also delays the retry if the repair cannot be started.
            self.postpone(&name, now);
            self.repair = Some(RepairProcess::start(Some(name.clone()), directory, is_json)?);
            events.push(RestartEvent::Replacing(name));
        } else if is_short && !is_busy && !is_quorum_lost && self.is_still_short(directory) {
            self.repair = Some(RepairProcess::start(None, directory, is_json)?);
            self.groups = None;
            events.push(RestartEvent::RepairResumed);
        }
        Ok(events)
    }

    /// Queries the writer again, because another repair may have finished since the last query.
    fn is_still_short(&mut self, directory: &Path) -> bool {
        self.groups = GroupHealth::query(directory, self.groups.as_ref());
        self.groups.as_ref().is_some_and(|groups| groups.is_short)
    }

    /// Returns the nodes with lost disks if the others have no write quorum. Only an operator can
    /// decide whether those disks will come back.
    fn find_blocking(&mut self, cluster: &Cluster, directory: &Path) -> Vec<String> {
        let lost = self.failed.iter().filter(|it| it.is_disk_lost).map(|it| it.name.clone());
        let mut lost: Vec<String> = lost.filter(|it| cluster.address_of(it).is_some()).collect();
        let are_too_few = !has_write_quorum(lost.len());
        if are_too_few || self.clock.now().since(self.queried) >= MEMBERS_INTERVAL {
            self.groups = GroupHealth::query(directory, self.groups.as_ref());
            self.queried = self.clock.now();
        }
        let mut is_quorum_lost = are_too_few;
        // The nodes may already have been removed, or a group may have had fewer than six.
        if let Some(groups) = &self.groups {
            lost.retain(|it| cluster.address_of(it).is_some_and(|at| groups.members.contains(&at)));
            is_quorum_lost = groups.is_stuck || (are_too_few && groups.is_blocked);
        }
        if !is_quorum_lost {
            lost.clear();
        }
        lost.sort_unstable();
        lost
    }

    fn postpone(&mut self, name: &str, now: Timestamp) {
        if let Some(process) = self.failed.iter_mut().find(|process| process.name == name) {
            process.due = Some(now.after(REPAIR_RETRY));
        }
    }

    /// Handles the exit of the repair process, if it has exited.
    fn reap_repair(&mut self, now: Timestamp) -> io::Result<()> {
        let Some(repair) = &mut self.repair else { return Ok(()) };
        let Some(status) = repair.child.try_wait()? else { return Ok(()) };
        match self.repair.take().and_then(|mut repair| repair.node.take()) {
            Some(name) if status.success() => self.forget(&name),
            Some(name) => self.postpone(&name, now),
            None => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A replacement node may reuse the name of a lost node whose directory was removed.
    #[test]
    fn a_replacement_node_does_not_inherit_the_failures_of_its_name() {
        let mut restarts = RestartScheduler::new(false);
        assert_eq!(restarts.next_wakeup(), Some(POLL_INTERVAL));
        restarts.exited("a1", true);
        restarts.exited("a2", true);
        assert_eq!(restarts.next_wakeup(), Some(Duration::ZERO));
        restarts.forget("a1");
        let left: Vec<&str> = restarts.failed.iter().map(|it| it.name.as_str()).collect();
        assert_eq!(left, ["a2"]);
    }

    /// Returns the restart delay of a process that has just crashed for the tenth time in a row.
    fn crash_repeatedly(restarts: &mut RestartScheduler, name: &str) -> Option<Duration> {
        restarts.exited(name, false);
        restarts.failed.iter_mut().filter(|it| it.name == name).for_each(|it| it.restarts = 9);
        restarts.exited(name, false)
    }

    #[test]
    fn only_nodes_count_towards_a_lost_quorum_and_restart_early() {
        let mut restarts = RestartScheduler::new(false);
        for name in [WRITER, STANDBY, "a1", "a2"] {
            assert_eq!(crash_repeatedly(&mut restarts, name), Some(DELAY_MAX), "{name}");
        }
        assert_eq!(crash_repeatedly(&mut restarts, "b1"), Some(DELAY_MAX_WITHOUT_QUORUM));
        assert_eq!(crash_repeatedly(&mut restarts, WRITER), Some(DELAY_MAX));
    }
}
