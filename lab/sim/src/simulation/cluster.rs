//! The processes of a simulated cluster, and their scheduling.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::time::Duration;

use quorate_core::geometry::{Limits, VolumeGeometry};
use quorate_core::id::{Incarnation, PageId, PgId, Position, SegmentId};
use quorate_core::lsn::Lsn;
use quorate_core::quorum::QuorumSet;
use quorate_core::rules::Rules;
use quorate_runtime::recording::Line;
use quorate_runtime::tls::Transport;
use quorate_server::config::NodeConfig;
use quorate_server::driver::{Node, NodeError};
use quorate_wire::config::VolumeId;
use quorate_wire::consistency::Consistency;
use quorate_wire::placement::{Place, SegmentAddress};

use super::client::{Client, ClientResponse};
use super::faults::Undo;
use super::oracle::{Oracle, ViolationMessage};
use super::repair::Rebuilding;
use super::round::Phase;
use super::{Failure, Mutant, Options, Report, seconds};
use crate::replay::refinement;
use crate::world::random::{Random, mix, nanoseconds};
use crate::world::{Advance, Crash, Fault, ProcessId, SimulatedEnvironment, World, address};

/// The nodes of the volume's one group, two in each of three zones.
pub(super) const NODES: usize = 6;

/// The machines of the writers, and the zone of every machine.
pub(super) const ZONES: [usize; NODES + 4] = [0, 0, 1, 1, 2, 2, 0, 1, 2, 0];

/// The pages that are written and read.
pub(super) const PAGES: u64 = 24;

/// The most pages of one write.
const WRITE_PAGES_MAX: u64 = 4;

/// The range of pauses between client requests.
const WORK_MIN: Duration = Duration::from_millis(1);
const WORK_MAX: Duration = Duration::from_millis(4);

/// The slowdown of faults and clients in a calm run.
const CALM: u64 = 600;

/// The number of history lines kept for a failure report.
const HISTORY_LINES_MAX: usize = 60;

/// Small enough that a run crosses many checkpoints, and starts after them.
const CHECKPOINT_BYTES: u64 = 16 << 10;

/// Short enough that scrub passes overlap with faults.
const SCRUB_SECONDS: u64 = 2;

/// For one in `TIGHT_SEEDS` seeds, in `TIGHT_TURNS` of a thousand turns, nodes act as if the
/// records above a gap had exhausted their memory.
const TIGHT_SEEDS: u64 = 4;
const TIGHT_TURNS: u64 = 100;

/// Small enough that batches, back-pressure, overload and stale segments come up.
const LIMITS: Limits = Limits {
    allocation_max: 128,
    batch_records_max: 16,
    log_records_max: 1 << 24,
    history_ranges_max: 1 << 10,
    pending_writes_max: 24,
};

/// Alarms below this number are fixed. The others identify a fault to undo.
pub(super) const UNDO_FIRST: u64 = 16;

/// The alarm for client requests.
pub(super) const WORK: u64 = 0;

/// The alarm of the next fault.
pub(super) const FAULT: u64 = 1;

/// The alarm that polls the round's progress.
pub(super) const POLL_ALARM: u64 = 2;

/// A storage node, up or not.
#[derive(Debug)]
pub(super) struct Slot<R: Rules> {
    pub(super) up: Option<(ProcessId, Box<Node<SimulatedEnvironment, R>>)>,
    /// Whether one of its syncs is going to fail.
    pub(super) is_failing: bool,
    /// Which segment it serves.
    pub(super) id: SegmentId,
}

/// A simulated cluster.
#[derive(Debug)]
pub(super) struct Cluster<R: Rules> {
    rules: R,
    pub(super) seed: u64,
    /// The number of the last fault that was drawn.
    pub(super) drawn: u64,
    /// If set, only the faults with these numbers are injected.
    pub(super) only: Option<Vec<u64>>,
    /// The numbers of the faults that were injected.
    pub(super) struck: Vec<u64>,
    pub(super) end: u64,
    pub(super) world: World,
    pub(super) random: Random,
    pub(super) nodes: Vec<Slot<R>>,
    pub(super) clients: Vec<Client<R>>,
    pub(super) oracle: Oracle,
    pub(super) phase: Phase,
    pub(super) rounds: u64,
    /// The highest base that a segment had at the end of a round.
    pub(super) base: Lsn,
    pub(super) has_blackouts: bool,
    /// The slowdown factor of faults and clients.
    pub(super) pace: u64,
    /// The longest time between two faults of this round.
    pub(super) pause_max: Duration,
    pub(super) undos: BTreeMap<u64, Undo>,
    pub(super) next_undo: u64,
    /// The number of active faults on each node.
    pub(super) impaired: [u32; NODES],
    /// The node whose log was damaged, until it is known to be repaired.
    pub(super) rotten: Option<usize>,
    /// Whether that node has not restarted since the damage.
    pub(super) is_rot_unread: bool,
    /// The nodes of which payloads were damaged in this round.
    pub(super) decayed: BTreeSet<usize>,
    /// The replacement of a lost disk, if one is in progress.
    pub(super) rebuilding: Option<Rebuilding>,
    /// How many disks were lost.
    pub(super) disks: u32,
    /// The addresses of the disks that have joined. New writers are configured with them.
    pub(super) joined: Vec<SegmentAddress>,
    takeovers: u64,
    story: VecDeque<String>,
}

impl<R: Rules> Cluster<R> {
    pub(super) fn new(rules: R, options: &Options, only: Option<Vec<u64>>) -> Self {
        let world = World::new(options.seed, &ZONES);
        if options.mutant == Some(Mutant::LyingDisk) {
            world.with(|state| state.lie());
        }
        Self {
            rules,
            seed: options.seed,
            drawn: 0,
            only,
            struck: Vec::new(),
            end: nanoseconds(options.duration),
            world,
            random: Random::new(mix(!options.seed)),
            nodes: Position::first(NODES)
                .map(|position| SegmentId { position, incarnation: Incarnation::new(0) })
                .map(|id| Slot { up: None, is_failing: false, id })
                .collect(),
            clients: Vec::new(),
            oracle: Oracle::default(),
            phase: Phase::default(),
            rounds: 0,
            base: Lsn::ZERO,
            has_blackouts: options.has_blackouts,
            pace: if options.is_calm { CALM } else { 1 },
            pause_max: Duration::ZERO,
            undos: BTreeMap::new(),
            next_undo: UNDO_FIRST,
            impaired: [0; NODES],
            rotten: None,
            is_rot_unread: false,
            decayed: BTreeSet::new(),
            rebuilding: None,
            disks: 0,
            joined: Vec::new(),
            takeovers: 0,
            story: VecDeque::new(),
        }
    }

    /// Runs to the end, and stores a recording in `lines` if given.
    pub(super) fn run(mut self, lines: Option<&mut Vec<Line>>) -> Result<Report, Box<Failure>> {
        self.world.with(|state| state.recording = lines.is_some().then(Vec::new));
        let mut outcome = self.run_to_end();
        if let Some(lines) = lines {
            *lines = self.world.with(|state| state.recording.take()).unwrap_or_default();
            if let Some(events) = self.world.with(|state| state.writer_events.take()) {
                outcome = refinement::check(self.rules, lines, &events).and(outcome);
            }
        }
        match outcome {
            Ok(()) => Ok(self.report()),
            Err(violation) => Err(Box::new(Failure {
                violation,
                at_ns: self.now(),
                faults: self.struck.clone(),
                story: self.story.iter().cloned().collect(),
                last: self
                    .world
                    .with(|state| state.trace.last().map(ToString::to_string).collect()),
                report: self.report(),
            })),
        }
    }

    fn run_to_end(&mut self) -> Result<(), ViolationMessage> {
        for node in 0..NODES {
            self.start_node(node)?;
        }
        self.begin_round();
        self.world.with(|state| {
            state.set_alarm(0, WORK);
            state.set_alarm(0, POLL_ALARM);
            state.set_alarm(0, FAULT);
        });
        loop {
            while let Some(process) = self.world.with(|state| state.next_ready()) {
                self.turn(process)?;
                if self.world.with(|state| state.spinning().is_some()) {
                    return Err(format!(
                        "{} is spinning: it keeps running without time advancing",
                        self.name(process)
                    ));
                }
            }
            match self.world.with(|state| state.advance()) {
                Advance::Alarm(WORK) => self.work()?,
                Advance::Alarm(FAULT) => self.fault()?,
                Advance::Alarm(POLL_ALARM) => {
                    if self.look()? {
                        return Ok(());
                    }
                }
                Advance::Alarm(undo) => self.undo(undo)?,
                Advance::Event => {}
                Advance::Idle => {
                    return Err("the event queue is empty before the end of the run".into());
                }
            }
        }
    }

    fn report(&self) -> Report {
        self.world.with(|state| Report {
            seed: self.seed,
            simulated_ns: state.now(),
            events: state.trace.events(),
            commits: self.oracle.commits,
            snapshot_reads: self.oracle.snapshot_reads,
            strict_reads: self.oracle.strict_reads,
            takeovers: self.takeovers,
            rounds: self.rounds,
            faults: state.trace.fired().map(|(fault, count)| (fault.name(), count)).collect(),
            trace_hash: format!("{:016x}", state.trace.hash()),
        })
    }

    /// Returns a random duration between `low` and `high`, scaled by the pace, in nanoseconds.
    pub(super) fn span(&mut self, low: Duration, high: Duration) -> u64 {
        self.random.span(low, high).saturating_mul(self.pace)
    }

    pub(super) fn now(&self) -> u64 {
        self.world.with(|state| state.now())
    }

    /// Adds a line to the history for failure reports.
    pub(super) fn tell(&mut self, line: &str) {
        if self.story.len() == HISTORY_LINES_MAX {
            self.story.pop_front();
        }
        self.story.push_back(format!("{} {line}", seconds(self.now())));
    }

    fn name(&self, process: ProcessId) -> String {
        let nodes = self.nodes.iter().enumerate();
        let node = nodes
            .filter(|(_, slot)| slot.up.as_ref().is_some_and(|(own, _)| *own == process))
            .map(|(node, _)| format!("node {node}"))
            .next();
        node.unwrap_or_else(|| format!("writer process {}", process.number()))
    }
}

/// Processes.
impl<R: Rules> Cluster<R> {
    fn turn(&mut self, process: ProcessId) -> Result<(), ViolationMessage> {
        let node = self
            .nodes
            .iter()
            .position(|slot| slot.up.as_ref().is_some_and(|(own, _)| *own == process));
        if let Some(node) = node {
            return self.turn_node(node);
        }
        let index = self.clients.iter().position(|client| client.process == process);
        let Some(client) = index.and_then(|index| self.clients.get_mut(index)) else {
            return Ok(());
        };
        let told = catch_unwind(AssertUnwindSafe(|| client.turn()));
        let told = told.map_err(|panic| panicked("a writer", &*panic))?;
        told.into_iter().try_for_each(|told| self.take_told(process, told))
    }

    fn turn_node(&mut self, node: usize) -> Result<(), ViolationMessage> {
        let Some(slot) = self.nodes.get_mut(node) else { return Ok(()) };
        let Some((process, running)) = &mut slot.up else { return Ok(()) };
        let process = *process;
        let is_tight = self.seed.is_multiple_of(TIGHT_SEEDS)
            && self.phase.is_faulty()
            && self.random.chance(TIGHT_TURNS);
        let outcome = catch_unwind(AssertUnwindSafe(|| {
            if is_tight && running.shed()? {
                self.world.with(|state| state.trace.fire(Fault::Shed));
            }
            running.turn()
        }));
        match outcome.map_err(|panic| panicked(&format!("node {node}"), &*panic))? {
            Ok(()) => Ok(()),
            Err(NodeError::LogFailed { .. }) if slot.is_failing => {
                slot.is_failing = false;
                slot.up = None;
                self.world.with(|state| state.crash(process, Crash::Kill));
                self.tell(&format!("node {node} stops after a failed sync"));
                self.restart_later(node);
                Ok(())
            }
            Err(error) => Err(format!("node {node} stops: {error}")),
        }
    }

    fn take_told(
        &mut self,
        process: ProcessId,
        told: ClientResponse,
    ) -> Result<(), ViolationMessage> {
        match told {
            ClientResponse::Committed(id, committed) => self.oracle.committed(id, &committed),
            ClientResponse::Opened(opened) => {
                let client = self.clients.iter().find(|client| client.process == process);
                let tail = client.map_or(0, Client::allocated);
                let (epoch, point) = (opened.epoch, opened.recovery_point.lsn());
                self.tell(&format!(
                    "writer process {} opens epoch {epoch} at {point}, after {} attempts",
                    process.number(),
                    opened.attempts
                ));
                self.takeovers = self.takeovers.saturating_add(1);
                self.oracle.opened(&opened, tail)
            }
            ClientResponse::Over(error) => {
                self.tell(&format!("writer process {} exits: {error}", process.number()));
                self.end_client(process, Crash::Kill);
                Ok(())
            }
            ClientResponse::Read(asked, version) => self.oracle.answered(&asked, &version),
        }
    }

    /// Starts a node on what its disk holds.
    pub(super) fn start_node(&mut self, node: usize) -> Result<(), ViolationMessage> {
        let unsound = |what: &str| format!("node {node} cannot start: {what}");
        let id = self.nodes.get(node).map(|slot| slot.id);
        let SegmentId { position, incarnation } = id.ok_or_else(|| unsound("no such position"))?;
        let own = Place { incarnation, revision: 0, address: address(node) };
        let geometry = VolumeGeometry::new(1, QuorumSet::AURORA, LIMITS)
            .map_err(|_| unsound("no such geometry"))?;
        self.world.with(|state| state.power_on(node));
        let (process, environment) = self.world.spawn(node);
        let config = NodeConfig {
            directory: PathBuf::from(format!("node-{node}")),
            listen: address(node),
            peers: segments(),
            volume: volume(),
            group: PgId::new(0),
            position,
            joined: vec![SegmentAddress { position, place: own }],
            incarnation,
            geometry,
            checkpoint_bytes: CHECKPOINT_BYTES,
            memory_bytes: None,
            scrub_period: Duration::from_secs(SCRUB_SECONDS.saturating_mul(self.pace)),
            transport: Transport::Plain,
        };
        let rules = self.rules;
        let start = || Node::start_under(rules, environment, config);
        let started = catch_unwind(AssertUnwindSafe(start));
        let started = started.map_err(|panic| panicked(&format!("node {node}"), &*panic))?;
        let (running, replay) = started.map_err(|error| unsound(&error.to_string()))?;
        self.check_rot(node, &replay)?;
        let status = running.status();
        self.tell(&format!(
            "node {node} starts with {} frames{}, {} torn bytes truncated, SCL {}{}",
            replay.frames,
            if replay.checkpoint > 0 { " after a checkpoint" } else { "" },
            replay.cut_bytes,
            status.scl,
            if status.impaired { ", without a vote" } else { "" }
        ));
        if let Some(slot) = self.nodes.get_mut(node) {
            slot.up = Some((process, Box::new(running)));
        }
        Ok(())
    }

    /// Starts a writer process on a random writer machine.
    pub(super) fn start_client(&mut self) -> Result<ProcessId, ViolationMessage> {
        self.start_client_as(false)
    }

    /// Starts a writer process that takes over immediately or, as a standby, once the active writer
    /// fails.
    pub(super) fn start_client_as(
        &mut self,
        is_standby: bool,
    ) -> Result<ProcessId, ViolationMessage> {
        let machine = NODES.saturating_add(self.random.index(ZONES.len() - NODES));
        let client = Client::start(
            self.rules,
            &self.world,
            machine,
            volume(),
            (vec![segments()], &self.joined),
            is_standby,
            self.pace > 1,
        )
        .map_err(|error| format!("a writer cannot start: {error}"))?;
        let process = client.process;
        let how = if is_standby { "starts as a standby" } else { "starts" };
        self.tell(&format!("writer process {} {how} on machine {machine}", process.number()));
        self.clients.push(client);
        Ok(process)
    }

    /// Crashes a writer process.
    pub(super) fn end_client(&mut self, process: ProcessId, how: Crash) {
        self.world.with(|state| state.crash(process, how));
        self.clients.retain(|client| client.process != process);
    }

    /// Crashes a node.
    pub(super) fn end_node(&mut self, node: usize, how: Crash) {
        let Some(slot) = self.nodes.get_mut(node) else { return };
        let was_failing = std::mem::take(&mut slot.is_failing);
        let Some((process, running)) = slot.up.take() else { return };
        self.world.with(|state| state.crash(process, how));
        drop(running);
        if was_failing {
            self.repair(&[node]);
        }
    }
}

/// Client requests.
impl<R: Rules> Cluster<R> {
    fn work(&mut self) -> Result<(), ViolationMessage> {
        if self.phase.is_faulty() && self.clients.is_empty() {
            self.start_client()?;
        }
        let pause = self.span(WORK_MIN, WORK_MAX);
        self.world.with(|state| state.set_alarm(pause, WORK));
        if self.phase.is_faulty() {
            for index in 0..self.clients.len() {
                if self.random.chance(700) {
                    self.write(index)?;
                }
                if self.random.chance(600) {
                    let page = PageId::new(self.random.below(PAGES));
                    let is_strict = self.random.chance(400);
                    self.read(index, page, is_strict);
                }
            }
        }
        Ok(())
    }

    /// Makes a writer's client write some pages. Returns whether it could.
    pub(super) fn write(&mut self, index: usize) -> Result<bool, ViolationMessage> {
        let Some(client) = self.clients.get_mut(index) else { return Ok(false) };
        let Some(epoch) = client.epoch else { return Ok(false) };
        if client.is_frozen || !client.has_room_to_write() {
            return Ok(false);
        }
        let first = self.random.below(PAGES);
        let count = self.random.between(1, WRITE_PAGES_MAX);
        let pages: Vec<PageId> =
            (0..count).map(|more| PageId::new((first + more * 5) % PAGES)).collect();
        let (id, images) = self.oracle.write(epoch, &pages)?;
        client.write(id, images);
        let process = client.process;
        self.world.with(|state| state.rouse(process));
        Ok(true)
    }

    /// Makes a writer's client read a page. Returns whether it could.
    pub(super) fn read(&mut self, index: usize, page: PageId, is_strict: bool) -> bool {
        let Some(client) = self.clients.get_mut(index) else { return false };
        let Some(epoch) = client.epoch else { return false };
        if client.is_frozen || !client.has_room_to_read() {
            return false;
        }
        let consistency = if is_strict { Consistency::Strict } else { Consistency::Snapshot };
        client.read(self.oracle.asked(epoch, page, consistency));
        let process = client.process;
        self.world.with(|state| state.rouse(process));
        true
    }
}

fn segments() -> Vec<SocketAddr> {
    (0..NODES).map(address).collect()
}

fn volume() -> VolumeId {
    VolumeId::new(0x51)
}

/// Describes a panic.
fn panicked(who: &str, panic: &(dyn std::any::Any + Send)) -> ViolationMessage {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
    format!("{who} panicked: {}", text.unwrap_or("no message"))
}
