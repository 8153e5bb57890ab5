//! The event loop of a volume client: it feeds commands and I/O events to the writer's state
//! machine, and carries out its effects.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use quorate_core::consistency::Vdl;
use quorate_core::effect::{WriterEffect, WriterInput};
use quorate_core::epoch::VolumeEpoch;
use quorate_core::id::{InstanceId, PgId, Position, SegmentSet};
use quorate_core::lsn::Lsn;
use quorate_core::membership::{Membership, StepRefusal};
use quorate_core::message::{ToSegment, ToWriter};
use quorate_core::refusal::Refusal;
use quorate_core::rules::{Rules, Sound};
use quorate_core::writer::Writer;
use quorate_runtime::addresses::AddressMap;
use quorate_runtime::clock::Timestamp;
use quorate_runtime::env::{Environment, Event};
use quorate_runtime::frontier::Frontier;
use quorate_runtime::link::LinkEvent;
use quorate_runtime::mailbox::Mailbox;
use quorate_wire::wire::client::{ClientWelcome, Totals};
use quorate_wire::wire::{Envelope, Frame, Status};

use super::append_batcher::AppendBatcher;
use super::backlog::Backlog;
use super::bounds::Bounds;
use super::failure_detector::FailureDetector;
use super::feed::Feed;
use super::flow::Peer;
use super::images::{Images, InFlightPayloads};
use super::inbound::{Admits, InboundConnections};
use super::points::Points;
use super::reads::Reads;
use super::recovery::Recovery;
use super::reply::{Outbox, Reply, Waiter};
use super::staggering::Staggering;
use super::{Command, Committed, Opened, VolumeConfig, VolumeError, detour};
use crate::backoff::Backoff;
use crate::rebuild::RebuildGuard;

mod backtracking;
mod commit_latency;
mod growing;
mod issuing;
mod members;
mod opening;
mod readers;
mod reported;
mod reports;
mod sending;
mod serving;
mod standby;

use backtracking::PendingLocate;
use commit_latency::CommitLatency;
use opening::FORCE_AGAIN;
use readers::Leases;

/// The maximum number of payload bytes in flight. Above it, writes wait.
const IN_FLIGHT_BYTES_MAX: usize = 16 << 20;

/// The maximum number of payload bytes issued per loop iteration. Encrypting and sending them to
/// six segments takes time in which no input is read, and much longer on a busy CPU.
const TURN_BYTES_MAX: usize = 1 << 20;

/// The maximum number of commands taken from the mailbox at once.
const COMMANDS_PER_TURN: usize = 4096;

/// The maximum number of reads in flight.
const READS_MAX: usize = 1024;

/// How long after the VDL's last advance an idle writer sends it to the segments.
const PUBLISH_AFTER: Duration = Duration::from_millis(10);

/// How long the VDL may stall with writes in flight before they are resent.
const STALL: Duration = Duration::from_secs(1);

/// The maximum number of frames read from one segment per loop iteration.
const FRAMES_PER_TURN: usize = 64;

/// A volume client over any environment. [`super::Volume`] runs one on a thread.
#[derive(Debug)]
pub struct VolumeDriver<E: Environment, R: Rules = Sound> {
    env: E,
    rules: R,
    config: VolumeConfig,
    commands: Arc<Mailbox<Command>>,
    /// Commands taken from the mailbox that wait for room.
    waiting: VecDeque<Command>,
    frontier: Arc<Frontier>,
    feed: Arc<Feed>,
    instance: InstanceId,
    /// Set in a writer process: see [`VolumeDriver::limit_openings`].
    backoff: Option<Backoff>,
    /// The address map of each group.
    books: Vec<AddressMap>,
    /// Before the volume is open: the membership that each group's connections follow.
    reported: Vec<Option<Membership>>,
    /// See [`crate::member_record`].
    records: BTreeMap<PgId, Status>,
    pub(crate) rebuild_guard: Option<Arc<dyn RebuildGuard>>,
    /// Segments whose reachability is checked before they join, and the membership that has them.
    candidates: Option<(PgId, SegmentSet, Membership)>,
    /// Why the writer has refused a step.
    step_refused: Option<StepRefusal>,
    peers: Vec<Peer<E::Stream>>,
    phase: Phase,
    writer: Option<Writer<R>>,
    effects: Vec<WriterEffect>,
    payloads: InFlightPayloads,
    images: Images,
    gathered: AppendBatcher,
    staggering: Staggering,
    /// The LSNs at or under this one are used up.
    used: Lsn,
    /// Writes that wait for room.
    writes: Backlog,
    /// Whether more writes could be issued than fit in one loop iteration.
    has_more_writes: bool,
    /// The writes in flight, in order of consistency point, with their start times.
    commits: VecDeque<(Committed, Timestamp, Reply<Committed>)>,
    /// The group that is being added, and since when.
    growing: Option<(PgId, Timestamp)>,
    /// The backtrack or pin that is in progress, if any.
    going: Option<PendingLocate>,
    /// The total number of locate requests, used as a ticket so that a late response to an earlier
    /// command is not mistaken for a current one.
    located: u64,
    reads: Reads,
    bounds: Bounds,
    totals: Totals,
    /// The error that refuses all writes, until one becomes durable again.
    is_full: Option<VolumeError>,
    /// Clients of this process.
    callers: InboundConnections<E::Listener, E::Stream>,
    /// Replies to clients that are not yet queued on their connections.
    outbox: Outbox,
    /// The handshake response for clients, once the volume is open.
    welcome: Option<ClientWelcome>,
    recovery_point: Vdl,
    points: Points,
    publish: Option<Timestamp>,
    /// How many writes of this process were answered since commands were last taken.
    answered: usize,
    pulse: CommitLatency,
    /// The leases of readers and pins.
    leases: Leases,
    /// When a segment last reported a higher epoch than this writer's.
    warned: Option<Timestamp>,
    advanced: Timestamp,
    /// Peers that may have something to read, by index.
    busy: BTreeSet<usize>,
    /// The payload of the message that the writer is taking.
    incoming: Vec<u8>,
    /// The segment that sent it.
    from: Option<(PgId, Position)>,
}

/// The lifecycle phase of the volume client.
#[derive(Debug)]
enum Phase {
    Open,
    Over(VolumeError),
    Recovering(Recovery),
    /// Another writer is active.
    StandingBy(FailureDetector),
}

impl<E: Environment> VolumeDriver<E> {
    /// Starts to open a volume, and sends the result to `reply`. The event loop stops when
    /// `commands` is closed.
    ///
    /// # Errors
    /// If the random source fails, or the address maps cannot be read or saved.
    pub fn start(
        env: E,
        config: VolumeConfig,
        commands: Arc<Mailbox<Command>>,
        reply: Waiter<Opened>,
    ) -> io::Result<Self> {
        Self::start_under(Sound, env, config, commands, reply)
    }
}

impl<E: Environment, R: Rules> VolumeDriver<E, R> {
    /// Like [`VolumeDriver::start`], with the given protocol `rules`.
    ///
    /// # Errors
    /// As for [`VolumeDriver::start`].
    pub fn start_under(
        rules: R,
        mut env: E,
        config: VolumeConfig,
        commands: Arc<Mailbox<Command>>,
        reply: Waiter<Opened>,
    ) -> io::Result<Self> {
        let instance = InstanceId::new(env.random()?);
        let now = env.now();
        let books = members::books(&mut env, &config)?;
        let records = reported::load_records(&mut env, &config)?;
        let until = now.after(config.patience);
        let images = Images::new(config.images_max);
        let leases = Leases::new(now, config.grace);
        let mut driver = Self {
            phase: if config.is_standby && !config.takes_over {
                Phase::StandingBy(FailureDetector::new(reply))
            } else {
                let mut recovery = Recovery::new(instance, until, now, reply);
                if !config.lost.is_empty() {
                    recovery.next = Some(now.after(FORCE_AGAIN));
                }
                Phase::Recovering(recovery)
            },
            env,
            rules,
            config,
            commands,
            waiting: VecDeque::new(),
            frontier: Arc::new(Frontier::new()),
            feed: Arc::default(),
            instance,
            backoff: None,
            books,
            reported: Vec::new(),
            records,
            rebuild_guard: None,
            candidates: None,
            step_refused: None,
            peers: Vec::new(),
            writer: None,
            effects: Vec::new(),
            payloads: InFlightPayloads::default(),
            images,
            gathered: AppendBatcher::default(),
            staggering: Staggering::default(),
            used: Lsn::ZERO,
            writes: Backlog::default(),
            has_more_writes: false,
            commits: VecDeque::new(),
            growing: None,
            going: None,
            located: 0,
            reads: Reads::default(),
            bounds: Bounds::default(),
            totals: Totals::default(),
            is_full: None,
            callers: InboundConnections::new(Admits::ClientsAndReaders),
            outbox: Outbox::default(),
            welcome: None,
            recovery_point: Vdl::ZERO,
            points: Points::default(),
            publish: None,
            answered: 0,
            pulse: CommitLatency::default(),
            leases,
            warned: None,
            advanced: now,
            busy: BTreeSet::new(),
            incoming: Vec::new(),
            from: None,
        };
        driver.seat_peers();
        Ok(driver)
    }

    /// Runs one iteration of the event loop. Returns `false` once the command queue is closed.
    pub fn turn(&mut self) -> bool {
        self.turn_within(None)
    }

    /// [`VolumeDriver::turn`], waiting for events no longer than until `latest`.
    fn turn_within(&mut self, latest: Option<Timestamp>) -> bool {
        let was_over = self.over().is_some();
        if !self.take_commands() {
            return false;
        }
        self.images.follow_limit();
        self.tick();
        self.send_gathered();
        self.callers.deliver(&mut self.outbox);
        let has_more = self.flush_some() || self.has_more_writes;
        let mut events = Vec::new();
        let mut deadline = self.deadline().into_iter().chain(latest).min();
        // Poll without blocking, so that I/O is served before the remaining work.
        if has_more {
            deadline = Some(self.env.now());
        }
        // Without room for commands, a segment's response wakes this loop instead.
        if self.has_room() && !self.commands.doze() {
            deadline = Some(self.env.now());
        }
        // Return promptly, so that the caller sees the stop: no further event may ever arrive.
        if !was_over && self.over().is_some() {
            deadline = Some(self.env.now());
        }
        if let Err(error) = self.env.wait(deadline, &mut events) {
            self.give_up(VolumeError::System(error.kind()));
        }
        for event in events {
            self.take_event(event);
        }
        self.serve();
        self.serve_callers();
        true
    }

    fn take_commands(&mut self) -> bool {
        if self.commands.is_closed() {
            // No caller is left, so the queued commands are abandoned.
            return false;
        }
        let mut may_come = true;
        self.gather_commands();
        while self.has_room() {
            if self.waiting.is_empty() {
                may_come = self.commands.take(COMMANDS_PER_TURN, &mut self.waiting);
            }
            match self.waiting.pop_front() {
                Some(command) => self.take_command(command),
                None => return may_come,
            }
        }
        true
    }

    /// Waits briefly for the next commands of the callers that were just answered. They arrive one
    /// by one, and writes that are sent together share one sync.
    fn gather_commands(&mut self) {
        let expected = std::mem::take(&mut self.answered);
        // A file system batches its own writes, and its reads must not wait.
        if expected < 2 || self.config.is_mounted || !self.has_room() {
            return;
        }
        let until = self.env.now().after(self.pulse.moment());
        let lacking = expected.saturating_sub(self.waiting.len()) as u64;
        // Use the lock-free count: taking the lock would block the senders.
        while self.commands.count() < lacking && self.env.now() < until && self.env.rest() {}
        self.commands.take(COMMANDS_PER_TURN, &mut self.waiting);
    }

    fn take_command(&mut self, command: Command) {
        match command {
            Command::Read { page, consistency, reply } => {
                self.take_read(page, consistency, Reply::Waiter(reply));
            }
            Command::Backtrack { target, reply } => {
                self.take_backtrack(target, Reply::Waiter(reply));
            }
            Command::Write { mut pages, reply } => {
                // The cache would otherwise spread over the allocator's arenas of all FUSE
                // threads, each of which keeps its peak size.
                for image in pages.iter_mut().filter(|_| self.config.is_mounted) {
                    image.bytes = self.images.copy(&image.bytes);
                }
                self.take_write(pages, Reply::Waiter(reply));
            }
        }
    }

    fn take_event(&mut self, event: Event) {
        if let Event::Ready { token, readable, writable } = event {
            let ready =
                self.peers.iter_mut().position(|peer| peer.link.ready(token, readable, writable));
            self.busy.extend(ready);
            if ready.is_none() {
                for detour in self.peers.iter_mut().filter_map(|peer| peer.detour.as_mut()) {
                    detour.link.ready(token, readable, writable);
                }
            }
            self.callers.ready(token, readable, writable);
        }
    }

    fn serve(&mut self) {
        for index in std::mem::take(&mut self.busy) {
            for taken in 0.. {
                if taken == FRAMES_PER_TURN {
                    self.busy.insert(index);
                    break;
                }
                let Some(peer) = self.peers.get_mut(index) else { break };
                let (group, position) = (peer.group, peer.position);
                match peer.link.next(&mut self.env) {
                    None => break,
                    Some(LinkEvent::Down) => {
                        self.reads.lost((group, position), self.env.now());
                    }
                    Some(LinkEvent::Frame(frame)) => self.take_frame(index, *frame),
                    Some(LinkEvent::UpToWriter(_)) => {
                        let now = self.env.now();
                        peer.link.fail(&mut self.env, now);
                    }
                    Some(LinkEvent::Up(welcome)) => self.meet(index, &welcome),
                }
            }
        }
    }

    fn take_frame(&mut self, index: usize, frame: Frame) {
        let (now, allocated) = (self.env.now(), self.allocated());
        let Some(peer) = self.peers.get_mut(index) else { return };
        if let Envelope::Seats(seats) = &frame.envelope {
            if seats.group == peer.group {
                peer.told = Some(seats.clone());
            }
            self.take_seats(seats);
            return self.look_for_strangers();
        }
        if let Envelope::ToSegment(ToSegment::Pull(pull)) = frame.envelope {
            detour::forward(&mut self.env, self.config.volume, &mut self.peers, index, pull);
            return;
        }
        let Envelope::ToWriter(message) = frame.envelope else {
            // Any other message violates the protocol.
            peer.link.fail(&mut self.env, now);
            let (group, position) = (peer.group, peer.position);
            return self.reads.lost((group, position), now);
        };
        let Some(epoch) = self.writer.as_ref().map(Writer::epoch) else { return };
        let (group, from) = (peer.group, peer.position);
        let mut has_missed = false;
        if let ToWriter::Refused { epoch: of, ticket: None, .. } = &message
            && *of == epoch
        {
            peer.missed(allocated);
        }
        match &message {
            ToWriter::Ack { epoch: of, scl, .. } if *of == epoch => {
                peer.holds(*scl);
                has_missed = peer.acknowledged();
            }
            ToWriter::Refused { epoch: of, ticket, refusal: Refusal::Behind { .. } }
                if *of == epoch =>
            {
                // One resend is enough: it carries the history, and then the records.
                if peer.is_catching_up() && ticket.is_none() {
                    return;
                }
                peer.catch_up(now);
            }
            ToWriter::Refused { epoch: of, refusal: Refusal::Overloaded, .. } if *of == epoch => {
                peer.pause(now);
            }
            ToWriter::Ack { .. }
            | ToWriter::Confirmed { .. }
            | ToWriter::Located { .. }
            | ToWriter::Read { .. }
            | ToWriter::Refused { .. }
            | ToWriter::Sealed { .. } => {}
        }
        self.incoming = frame.payload;
        self.from = Some((group, from));
        self.step(WriterInput::Receive { group, from, message });
        if has_missed && matches!(self.phase, Phase::Open) {
            self.step(WriterInput::Resend { group, to: from });
        }
    }

    /// Gives one input to the writer, if there is one, and carries out what follows.
    fn step(&mut self, input: WriterInput) {
        if let Some(writer) = &mut self.writer {
            self.env.before_writer_step(writer.epoch(), &input);
            writer.step(input, &mut self.effects);
            self.env.after_writer_step(writer, &self.effects);
            self.carry_out();
        }
    }

    fn carry_out(&mut self) {
        let mut effects = std::mem::take(&mut self.effects);
        for effect in effects.drain(..) {
            match effect {
                WriterEffect::Report(report) => self.take_report(report),
                WriterEffect::Send { group, to, message } => self.send(group, to, message),
                WriterEffect::SendReader { to, message } => self.send_reader(to, message),
            }
        }
        self.effects = effects;
    }

    /// Runs the timers.
    fn tick(&mut self) {
        let now = self.env.now();
        for peer in &mut self.peers {
            if peer.link.tick(&mut self.env, now) {
                self.reads.lost((peer.group, peer.position), now);
            }
            peer.detour.take_if(|detour| !detour.serve(&mut self.env, &mut peer.link));
        }
        self.follow_reported_members();
        self.tick_failure_detector(now);
        self.tick_recovery(now);
        if !matches!(self.phase, Phase::Over(_)) {
            self.resend(now);
        }
        self.has_more_writes = false;
        if matches!(self.phase, Phase::Open) {
            self.tick_going(now);
            self.issue_writes();
            self.issue_reads(now);
            if self.publish.is_some_and(|at| at <= now) {
                self.publish = None;
                self.step(WriterInput::Publish);
            }
            self.tick_readers(now);
        }
    }

    fn deadline(&self) -> Option<Timestamp> {
        if !self.busy.is_empty() {
            return Some(self.env.now());
        }
        let recovery = match &self.phase {
            Phase::Recovering(recovery) => {
                // The next attempt may be waiting for segments, whose events wake the loop.
                let next = recovery.next.filter(|at| *at > self.env.now());
                Some(next.map_or(recovery.until, |next| next.min(recovery.until)))
            }
            Phase::StandingBy(vigil) => vigil.deadline().filter(|at| *at > self.env.now()),
            Phase::Open | Phase::Over(_) => None,
        };
        let stall = (!self.commits.is_empty()).then(|| self.advanced.after(STALL));
        let peers = self.peers.iter().filter_map(Peer::deadline).min();
        let may_ask = self.is_serving() && self.has_room();
        let callers = self.is_serving().then(|| self.callers.deadline(self.env.now(), may_ask));
        let is_open = matches!(self.phase, Phase::Open);
        let readers = self.leases.deadline().filter(|_| is_open);
        let going = self.going.as_ref().and_then(PendingLocate::deadline).filter(|_| is_open);
        [
            going,
            recovery,
            stall,
            peers,
            self.publish,
            self.staggering.deadline(self.late_at()),
            self.reads.deadline(),
            callers.flatten(),
            readers,
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Returns the size of the longest send queue to a segment.
    pub fn backlog(&self) -> usize {
        self.peers.iter().map(|peer| peer.link.backlog()).max().unwrap_or_default()
    }

    /// Returns the state that the driver publishes to other threads.
    #[must_use]
    pub fn frontier(&self) -> Arc<Frontier> {
        Arc::clone(&self.frontier)
    }

    /// As [`super::VolumeHandle::hold`].
    pub fn hold_for_region(&self, lsn: Option<Lsn>) {
        self.feed.lock().hold = lsn;
    }

    pub(super) fn feed(&self) -> Arc<Feed> {
        Arc::clone(&self.feed)
    }

    pub(super) fn images_limit(&self) -> Arc<AtomicUsize> {
        Arc::clone(&self.images.limit)
    }

    /// Returns the highest LSN that the writer has allocated or skipped, or zero before the volume
    /// is open. The next record gets the following LSN.
    #[must_use]
    pub fn allocated(&self) -> Lsn {
        self.writer.as_ref().and_then(Writer::tail).unwrap_or_default().max(self.used)
    }

    /// Returns the epoch of the writer, once there is one.
    #[must_use]
    pub fn epoch(&self) -> Option<VolumeEpoch> {
        self.writer.as_ref().map(Writer::epoch)
    }
}

impl<E: Environment, R: Rules> Drop for VolumeDriver<E, R> {
    /// Releases all callers that wait for this event loop.
    fn drop(&mut self) {
        self.commands.abandon();
        self.feed.lock().restart(None);
    }
}
