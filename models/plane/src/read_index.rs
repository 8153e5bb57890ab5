//! One request at a replica, while the primary commits, is fenced without knowing it, and has a
//! successor. Every message and the replay may be delayed for any time. The replica may connect to
//! either primary, and replace its server.
//!
//! Each WAL position is one record, and every record but [`NO_COMMIT`] is a commit.

use std::time::Duration;

use quorate_decisions::read_index::{LEASE, ReadIndex, SUCCESSOR_DELAY};
use quorate_decisions::{DatabaseBug, SOUND, Seeded};
use stateright::{Model, Property};

use crate::report::PlaneReport;

const RECORDS: u64 = 2;

const NO_COMMIT: u64 = 2;

const ROUNDS: u32 = 2;

/// A lease lasts one step of time, and the delay of a successor two.
const TICKS: u32 = 2;

const FRESH: &str = "a read sees every commit that was acknowledged before it arrived";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Event {
    Tick,
    /// The current primary makes a record durable, and acknowledges it.
    Flush,
    Failover,
    Connect(u64),
    Replace,
    Arrive,
    Ask,
    /// The connected primary looks at its WAL.
    Answer,
    Deliver,
    Receive,
    Replay,
    /// A read quorum confirms that the current writer has no successor.
    Confirm,
    Confirmed,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
enum Question {
    #[default]
    None,
    Sent,
    Answered(u64),
}

#[derive(Clone, Debug, Default, Hash, PartialEq)]
struct World {
    ticks: u32,
    /// The end of each primary's WAL.
    ends: Vec<u64>,
    /// When the last primary has opened the volume.
    opened: Duration,
    index: ReadIndex,
    begun: u32,
    /// The epoch of the primary that the server streams from.
    stream: u64,
    question: Question,
    received: u64,
    replayed: u64,
    is_replaced: bool,
    /// The epoch and the start of a confirmation whose response is in flight.
    confirmation: Option<(u64, Duration)>,
    /// The round that the request waits for, and the last commit before it.
    request: Option<(u32, u64)>,
    /// What the server had replayed when it served the request.
    served: Option<u64>,
}

fn last_commit(end: u64) -> u64 {
    end - u64::from(end == NO_COMMIT)
}

impl World {
    fn now(&self) -> Duration {
        LEASE * self.ticks
    }

    fn epoch(&self) -> u64 {
        self.ends.len() as u64
    }

    fn end_of(&self, epoch: u64) -> u64 {
        self.ends[usize::try_from(epoch).unwrap() - 1]
    }

    fn may_commit(&self, bug: Seeded) -> bool {
        self.epoch() == 1
            || self.now() >= self.opened + SUCCESSOR_DELAY
            || bug == Some(DatabaseBug::SuccessorCommitsAtOnce)
    }

    fn apply(&mut self, bug: Seeded, event: Event) {
        let has = |seeded| bug == Some(seeded);
        let (now, end) = (self.now(), self.end_of(self.epoch()));
        match event {
            Event::Tick => self.ticks += 1,
            Event::Flush => *self.ends.last_mut().unwrap() += 1,
            Event::Failover => {
                self.ends.push(end);
                self.opened = now;
            }
            Event::Connect(epoch) => {
                self.index.disconnect();
                self.stream = epoch;
                self.question = Question::None;
            }
            Event::Replace => {
                self.index = ReadIndex::default();
                self.index.replay(if has(DatabaseBug::ReplayInherited) {
                    self.replayed
                } else {
                    0
                });
                (self.begun, self.received, self.replayed) = (0, 0, 0);
                (self.question, self.confirmation) = (Question::None, None);
                self.is_replaced = true;
            }
            Event::Arrive => {
                let joins = has(DatabaseBug::JoinsRoundInFlight) && self.question != Question::None;
                self.request = Some((self.begun + u32::from(!joins), last_commit(end)));
            }
            Event::Ask => {
                self.begun = self.index.ask(self.stream, now).unwrap();
                self.question = Question::Sent;
            }
            Event::Answer => self.question = Question::Answered(self.end_of(self.stream)),
            Event::Deliver => {
                if let Question::Answered(flushed) = std::mem::take(&mut self.question) {
                    self.index.answer(flushed);
                }
            }
            Event::Receive => self.received += 1,
            Event::Replay => {
                self.replayed += 1;
                self.index.replay(self.replayed);
            }
            Event::Confirm => self.confirmation = Some((self.epoch(), now)),
            Event::Confirmed => {
                let (epoch, started) = self.confirmation.take().unwrap();
                let started = if has(DatabaseBug::LeaseFromResponse) { now } else { started };
                self.index.confirm(epoch, started);
            }
        }
        self.index.receive(bug, self.received, last_commit(self.received));
        let granted = self.index.grant(bug);
        if self.request.is_some_and(|(round, _)| round <= granted) {
            self.served = Some(self.replayed);
        }
    }
}

struct Replica(Seeded);

impl Model for Replica {
    type State = World;
    type Action = Event;

    fn init_states(&self) -> Vec<World> {
        vec![World { ends: vec![0], stream: 1, ..World::default() }]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Event>) {
        let World { question, request, confirmation, .. } = *world;
        let may_flush = world.end_of(world.epoch()) < RECORDS && world.may_commit(self.0);
        let enabled = [
            (Event::Tick, world.ticks < TICKS),
            (Event::Flush, may_flush),
            (Event::Failover, world.epoch() == 1),
            (Event::Connect(world.stream), question != Question::None),
            (Event::Connect(world.epoch()), world.stream < world.epoch()),
            // A request belongs to one server.
            (Event::Replace, !world.is_replaced && request.is_none()),
            (Event::Arrive, request.is_none()),
            (Event::Ask, question == Question::None && world.begun < ROUNDS),
            (Event::Answer, question == Question::Sent),
            (Event::Deliver, matches!(question, Question::Answered(_))),
            (Event::Receive, world.received < world.end_of(world.stream)),
            (Event::Replay, world.replayed < world.received),
            (Event::Confirm, confirmation.is_none()),
            (Event::Confirmed, confirmation.is_some()),
        ];
        let enabled = enabled.into_iter().filter(|(_, is_on)| *is_on && world.served.is_none());
        actions.extend(enabled.map(|(event, _)| event));
    }

    fn next_state(&self, before: &World, event: Event) -> Option<World> {
        let mut world = before.clone();
        world.apply(self.0, event);
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(FRESH, |_, world| {
                world.served.zip(world.request).is_none_or(|(seen, (_, needed))| seen >= needed)
            }),
            Property::<Self>::sometimes("a read waits across a failover", |_, world| {
                world.served == Some(1) && world.ends == [0, 1]
            }),
            Property::<Self>::sometimes("a fenced primary answers under its lease", |_, world| {
                world.served.is_some() && world.stream < world.epoch()
            }),
            Property::<Self>::sometimes("a replacement server serves a commit", |_, world| {
                world.served == Some(1) && world.is_replaced
            }),
            Property::<Self>::sometimes("WAL without a commit holds no read up", |_, world| {
                world.served == Some(NO_COMMIT - 1) && world.received == NO_COMMIT
            }),
        ]
    }
}

pub(crate) fn check(report: &mut PlaneReport) {
    report.verify(Replica(SOUND), 1_952_518);
    for bug in [
        DatabaseBug::MissingWalIgnored,
        DatabaseBug::ReceiptSuffices,
        DatabaseBug::AnyLeaseCounts,
        DatabaseBug::ReadLeaseNeverEnds,
        DatabaseBug::SuccessorCommitsAtOnce,
        DatabaseBug::LeaseFromResponse,
        DatabaseBug::JoinsRoundInFlight,
        DatabaseBug::ReplayInherited,
    ] {
        report.detect(Replica, bug, FRESH);
    }
}
