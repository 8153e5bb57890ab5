//! One region's machines: six nodes and a writer, in a world of their own.

use std::path::PathBuf;
use std::time::Duration;

use quorate_core::geometry::{Limits, VolumeGeometry};
use quorate_core::id::{Incarnation, PageId, PgId, Position};
use quorate_core::lsn::Lsn;
use quorate_core::quorum::QuorumSet;
use quorate_core::record::Record;
use quorate_core::rules::Selected;
use quorate_runtime::tls::Transport;
use quorate_server::config::{NodeConfig, SCRUB_PERIOD};
use quorate_server::driver::Node;
use quorate_wire::config::VolumeId;

use super::oracle::Oracle;
use super::session::Session;
use super::writer::{STATE_PAGE, Writer};
use super::{TICK, Violation};
use crate::simulation::Mutant;
use crate::world::random::{Random, nanoseconds};
use crate::world::{Advance, Crash, ProcessId, SimulatedEnvironment, World, address};

pub(super) const NODES: usize = 6;

pub(super) const VOLUME: VolumeId = VolumeId::new(0x51);

/// Small enough that restarts begin at checkpoints.
const CHECKPOINT_BYTES: u64 = 16 << 10;

type SimulatedNode = Node<SimulatedEnvironment, Selected>;

pub(super) struct Site {
    index: usize,
    world: World,
    nodes: [Option<(ProcessId, Box<SimulatedNode>)>; NODES],
    pub(super) writer: Option<Writer>,
    pub(super) openings: u64,
    is_started: bool,
}

impl Site {
    pub(super) fn new(seed: u64, index: usize, mutant: Option<Mutant>) -> Self {
        let world = World::new(seed, &[0, 0, 1, 1, 2, 2, 0]);
        if mutant == Some(Mutant::LyingDisk) {
            world.with(|state| state.lie());
        }
        Self {
            index,
            world,
            nodes: Default::default(),
            writer: None,
            openings: 0,
            is_started: false,
        }
    }

    /// Returns the number of its events, and their hash.
    pub(super) fn trace(&self) -> (u64, u64) {
        self.world.with(|state| (state.trace.events(), state.trace.hash()))
    }

    /// Returns the writer, once it knows its region's state.
    pub(super) fn open_writer(&self) -> Option<&Writer> {
        self.writer.as_ref().filter(|writer| writer.is_open())
    }

    pub(super) fn kill_writer(&mut self) {
        if let Some(writer) = self.writer.take() {
            self.world.with(|state| state.crash(writer.process, Crash::Kill));
        }
    }

    /// Restarts the node that is down, and kills another.
    pub(super) fn replace_victim(
        &mut self,
        rules: Selected,
        random: &mut Random,
    ) -> Result<(), Violation> {
        self.start_nodes(rules)?;
        let how = if random.chance(500) { Crash::Kill } else { Crash::Power };
        if let Some((process, _node)) =
            self.nodes.get_mut(random.index(NODES)).and_then(Option::take)
        {
            self.world.with(|state| state.crash(process, how));
        }
        Ok(())
    }

    pub(super) fn start_nodes(&mut self, rules: Selected) -> Result<(), Violation> {
        let geometry = VolumeGeometry::new(1, QuorumSet::AURORA, Limits::DEFAULT);
        let geometry = geometry.map_err(|error| format!("{error:?}"))?;
        for (slot, position) in self.nodes.iter_mut().zip(Position::first(NODES)) {
            let machine = position.index();
            if slot.is_some() {
                continue;
            }
            self.world.with(|state| state.power_on(machine));
            let (process, environment) = self.world.spawn(machine);
            let config = NodeConfig {
                directory: PathBuf::from(format!("node-{machine}")),
                listen: address(machine),
                peers: (0..NODES).map(address).collect(),
                volume: VOLUME,
                group: PgId::new(0),
                position,
                joined: Vec::new(),
                incarnation: Incarnation::new(0),
                geometry,
                checkpoint_bytes: CHECKPOINT_BYTES,
                memory_bytes: None,
                scrub_period: SCRUB_PERIOD,
                transport: Transport::Plain,
            };
            let started = Node::start_under(rules, environment, config);
            let (node, _) = started.map_err(|error| format!("a node cannot start: {error}"))?;
            *slot = Some((process, Box::new(node)));
        }
        Ok(())
    }

    /// Advances by one tick, and returns what has happened to the writer.
    pub(super) fn tick(
        &mut self,
        rules: Selected,
        oracle: &mut Oracle,
        sessions: &mut [Session],
    ) -> Result<Option<String>, Violation> {
        if !std::mem::replace(&mut self.is_started, true) {
            self.start_nodes(rules)?;
        }
        if self.writer.is_none() {
            self.openings += 1;
            self.writer = Some(Writer::start(rules, &self.world, self.index, self.openings)?);
        }
        self.run_for(TICK)?;
        let history = self.complete_node().map(|node| node.history().clone());
        let Some(writer) = &mut self.writer else { return Ok(None) };
        let event = writer.poll(history, oracle, sessions)?;
        if writer.is_over {
            self.kill_writer();
        }
        Ok(event)
    }

    fn run_for(&mut self, span: Duration) -> Result<(), Violation> {
        self.world.with(|state| state.set_alarm(nanoseconds(span), 0));
        loop {
            while let Some(process) = self.world.with(|state| state.next_ready()) {
                self.writer.iter_mut().filter(|it| it.process == process).for_each(Writer::turn);
                for (_, node) in self.nodes.iter_mut().flatten().filter(|it| it.0 == process) {
                    node.turn().map_err(|error| format!("a node stops: {error}"))?;
                }
            }
            if self.world.with(|state| state.advance()) != Advance::Event {
                return Ok(());
            }
        }
    }

    /// Returns a node that has all durable records of the writer's epoch.
    fn complete_node(&self) -> Option<&SimulatedNode> {
        let (epoch, vdl) = self.writer.as_ref()?.durable()?;
        let mut nodes = self.nodes.iter().flatten().map(|(_, node)| &**node);
        nodes.find(|node| node.history().epoch() == epoch && node.status().scl.lsn() >= vdl)
    }

    /// Lists the pages with a record above `after` that `is_needed`, if a node is able to.
    pub(super) fn changes(
        &self,
        after: Lsn,
        is_needed: impl Fn(&Record) -> bool,
    ) -> Option<Vec<PageId>> {
        let mut newest = self.complete_node()?.newest();
        newest
            .retain(|page, record| *page != STATE_PAGE && record.lsn > after && is_needed(record));
        Some(newest.into_keys().collect())
    }

    /// Starts a failover to this region, and returns whether it was accepted.
    pub(super) fn promote(&mut self, heard: u64) -> bool {
        let position = self.open_writer().and_then(|writer| writer.region()?.position());
        let changed = self.changes(position.map_or(Lsn::ZERO, |anchor| anchor.local), |_| true);
        self.writer
            .as_mut()
            .zip(changed)
            .is_some_and(|(writer, pages)| writer.promote(heard, &pages))
    }
}
