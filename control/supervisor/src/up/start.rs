//! Follows the start of a local cluster: its nodes first, and then its writers. It fails unless
//! enough of them start.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use quorate_core::id::Position;
use quorate_core::quorum::QuorumSet;
use quorate_plane::machine::{Order, STANDBY, WRITER};
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_runtime::stall::StallTimer;
use quorate_spec::cluster::{Absent, ClusterError, Layout};
use quorate_spec::exit::ExitReason;
use quorate_spec::{Result, bail, process_work, waiting};
use quorate_volume::client::{Client, ClientError};
use quorate_volume::cluster_file::{self, ClusterFile, Member};
use quorate_volume::status;
use quorate_wire::config::FIRST;
use quorate_wire::wire::client::GroupStatus;

use crate::context::Context;
use crate::events::SupervisorEvent;
use crate::nodes;

/// How long the writer may make no progress before it has opened the volume.
const OPEN_TIMEOUT: Duration = Duration::from_secs(20);

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The supervisor's events. `None` follows the last.
pub(super) type Events = Receiver<Option<SupervisorEvent>>;

/// What a start has found.
#[derive(Debug, Default)]
pub(super) struct Findings {
    /// Why each node is not running.
    absent: BTreeMap<String, String>,
    /// Those of them whose disks are lost.
    lost: BTreeSet<String>,
    nodes: usize,
    /// The nodes that started without a vote because their logs were damaged.
    pub(super) impaired: Vec<String>,
    /// Whether a writer has opened the volume.
    pub(super) is_open: bool,
}

impl Findings {
    /// Finds the nodes that have lost their logs, and fails if too few are left.
    pub(super) fn new(file: &ClusterFile, directory: &std::path::Path) -> Result<Self> {
        let lost = file.nodes.iter().filter(|node| node.has_started && !node.has_log(directory));
        let lost = lost.map(|node| node.name.clone()).collect();
        let mut findings = Self { lost, nodes: file.nodes.len(), ..Self::default() };
        let remedy =
            if findings.has_quorum() { ". Hint: replace it with `quorate repair`" } else { "" };
        for name in &findings.lost {
            let why = format!(
                "its log is missing from {}. It is not started with an empty log, because it \
                 would vote without the writes that it acknowledged{remedy}",
                directory.join(name).display()
            );
            findings.absent.insert(name.clone(), why);
        }
        findings.check().map(|()| findings)
    }

    pub(super) fn absent(&self) -> Vec<Absent> {
        self.absent.clone().into_iter().map(|(name, why)| Absent { name, why }).collect()
    }

    /// Returns whether enough nodes still have their disks for a write quorum.
    fn has_quorum(&self) -> bool {
        self.nodes - self.lost.len() >= QuorumSet::AURORA.write()
    }

    fn check(&self) -> Result<()> {
        let left = self.nodes - self.absent.len();
        // A read quorum holds every acknowledged write, and must run for lost nodes to be replaced.
        let quorums = QuorumSet::AURORA;
        let needed = if self.has_quorum() { quorums.write() } else { quorums.read() };
        if left < needed {
            return Err(ClusterError::TooFew { left, absent: self.absent() }.into());
        }
        Ok(())
    }
}

pub(super) struct Start<'a> {
    pub(super) context: &'a Context,
    pub(super) layout: &'a Layout,
    pub(super) events: &'a Events,
    pub(super) findings: Findings,
    /// The processes that have completed their start.
    pub(super) ready: BTreeSet<String>,
}

impl Start<'_> {
    pub(super) fn run(mut self) -> Result<Findings> {
        let file = &self.layout.file;
        // A mount process that has outlived its nodes remains the writer: programs use its files.
        let is_mounted = self.mount().is_some();
        file.nodes.iter().try_for_each(|node| self.await_node(node))?;
        nodes::record_logs(self.context)?;
        // Another may have opened the volume while the last nodes were loading.
        let is_mounted = is_mounted || self.mount().is_some();
        if is_mounted {
            // A standby takes over if no node has heard from the writer.
            self.await_mount()?;
        }
        // Not earlier: the writer cannot see the progress of starting nodes, and would time out.
        if !is_mounted || file.standby.is_some() {
            // A forgotten writer that was started by hand may still be active.
            self.start_writer(WRITER, !is_mounted)?;
        }
        if self.findings.has_quorum() {
            match self.await_volume() {
                // Another group may lack a quorum, which only a repair can restore.
                Ok(Err(_)) if !self.findings.absent.is_empty() => {}
                opened => self.findings.is_open = opened?.map(|()| true)?,
            }
        }
        if file.standby.is_some() {
            self.start_writer(STANDBY, false)?;
        }
        Ok(self.findings)
    }

    /// Briefly waits for an event of the supervisor, and fails if the start cannot succeed.
    #[expect(clippy::wildcard_enum_match_arm, reason = "nothing is repaired during a start")]
    fn receive(&mut self) -> Result<()> {
        let is_writer = |name: &str| [WRITER, STANDBY].contains(&name);
        let event = match self.events.recv_timeout(POLL_INTERVAL) {
            Err(RecvTimeoutError::Timeout) => return Ok(()),
            event => event.ok().flatten().unwrap_or(SupervisorEvent::Stopping),
        };
        let (name, why) = match event {
            SupervisorEvent::Stopping | SupervisorEvent::Unmounting(_) => {
                bail!(Cancelled, "the cluster was stopped during its start")
            }
            SupervisorEvent::Started(name) | SupervisorEvent::Restarted(name) => {
                self.findings.absent.remove(&name);
                self.findings.lost.remove(&name);
                self.ready.insert(name);
                return Ok(());
            }
            SupervisorEvent::Failed(name, error) if is_writer(&name) => Err(error)?,
            SupervisorEvent::Failed(name, _) if self.findings.lost.contains(&name) => return Ok(()),
            SupervisorEvent::Failed(name, ClusterError::Said { words }) => (name, words),
            SupervisorEvent::Failed(name, error) => (name, error.to_string()),
            SupervisorEvent::Exited(exit) => {
                let (words, status) = (exit.words(), exit.status);
                if is_writer(&exit.name) {
                    return Err(ClusterError::Ended { name: exit.name, status, words }.into());
                }
                if exit.reason == Some(ExitReason::DiskLost) {
                    self.findings.lost.insert(exit.name.clone());
                }
                (exit.name, format!("it exited during startup ({status}): {words}"))
            }
            _ => return Ok(()),
        };
        self.findings.absent.insert(name, why);
        self.findings.check()
    }

    /// Waits until `node` responds, or is absent.
    fn await_node(&mut self, node: &Member) -> Result<()> {
        let Member { name, address, position, .. } = node;
        let is_elsewhere = self.layout.elsewhere.contains(name);
        while !(is_elsewhere
            || self.ready.contains(name)
            || self.findings.absent.contains_key(name))
        {
            self.receive()?;
        }
        let position = position.and_then(Position::new);
        let Some(position) = position.filter(|_| !self.findings.absent.contains_key(name)) else {
            return Ok(());
        };
        let access = self.layout.file.access();
        let why = match status::ask(*address, &access, FIRST, position, REQUEST_TIMEOUT) {
            Ok(status) => {
                self.findings.impaired.extend(status.impaired.then(|| name.clone()));
                return Ok(());
            }
            Err(error) if is_elsewhere => format!(
                "another process has locked its directory but does not respond at its address \
                 ({error}). Hint: stop that process"
            ),
            // It has just responded, and may be busy.
            Err(status::StatusError::TimedOut) => return Ok(()),
            Err(error) => format!("it does not respond: {error}"),
        };
        self.findings.absent.insert(name.clone(), why);
        self.findings.check()
    }

    fn start_writer(&mut self, name: &'static str, takes_over: bool) -> Result<()> {
        self.context.order(Order::Release { slot: name, takes_over });
        while !self.ready.contains(name) {
            self.receive()?;
        }
        Ok(())
    }

    /// Connects to the process that has the volume mounted and open, if any.
    fn mount(&self) -> Option<Client> {
        let mount = cluster_file::mount(&self.context.dir.directory)?;
        Client::connect(mount.address, &self.layout.file.access(), REQUEST_TIMEOUT).ok()
    }

    /// Waits until that process reaches a write quorum again.
    fn await_mount(&mut self) -> Result<()> {
        let clock = Clock::start();
        let has_quorum = |group: &GroupStatus| {
            let up = group.segments.iter().filter(|segment| segment.is_up);
            up.count() >= QuorumSet::AURORA.write()
        };
        while clock.now() < Timestamp::new(OPEN_TIMEOUT) {
            let status = self.mount().and_then(|mut mount| mount.status().ok());
            if status.is_some_and(|status| status.groups.iter().all(has_quorum)) {
                break;
            }
            self.receive()?;
        }
        Ok(())
    }

    /// Waits until a writer accepts clients. The inner error is that of one that does not.
    fn await_volume(&mut self) -> Result<Result<(), ClusterError>> {
        let file = &self.layout.file;
        let mut timer = StallTimer::new(OPEN_TIMEOUT);
        let clock = Clock::start();
        loop {
            self.receive()?;
            let error = match Client::connect(file.writer.address, &file.access(), REQUEST_TIMEOUT)
            {
                Err(error) if self.mount().is_none() => error,
                Ok(_) | Err(_) => return Ok(Ok(())),
            };
            // A recovering writer is silent until a write quorum of nodes has caught up.
            let is_recovering =
                !matches!(error, ClientError::Connect { .. } | ClientError::Hello(_));
            let pid = |node: &Member| Some(self.context.processes.lock().get(&node.name)?.pid);
            let pids = file.nodes.iter().filter_map(pid);
            let progress = is_recovering.then(|| process_work::writing("opening the volume", pids));
            let verdict = timer.check(progress);
            if let Err(stalled) = &verdict {
                tracing::warn!(%stalled, "the writer has not opened the volume");
            }
            if verdict.is_err() || !Client::is_temporary(&error) {
                let waited = clock.now().since(Timestamp::default());
                return Ok(Err(ClusterError::NoWriter { waited, error }));
            }
            timer.take_report().into_iter().for_each(waiting::log);
        }
    }
}
