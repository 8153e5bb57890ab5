//! An endpoint offers one client up to three times, to the primaries of three epochs. Each step of
//! a server may be delayed for any time, and a server may close or be killed. The endpoint learns
//! of a new epoch late.

use std::collections::BTreeSet;

use quorate_decisions::handoff::{Action, Answer, Handoff, is_fenced};
use quorate_decisions::{DatabaseBug, SOUND, Seeded};
use stateright::{Model, Property};

use crate::report::PlaneReport;

const EPOCHS: u64 = 3;

const OFFERS: usize = 3;

const ONE_OWNER: &str = "at most one backend ever has the client";

const NOT_FENCED: &str = "the endpoint leaves no client to a server that it knows to be fenced";

const NOT_CLOSED: &str = "a server that has closed takes no client that is offered later";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Event {
    Failover,
    /// The endpoint's copy of the state files gets the next epoch.
    Learn,
    /// The server of this epoch removes its link, before a shutdown.
    Close(u64),
    Offer,
    /// The postmaster takes its next step with this offer.
    Advance(usize),
    /// It is killed, or gives the offer up.
    Drop(usize),
    Look {
        is_late: bool,
    },
    /// The endpoint acts on what it has decided.
    ShutDown,
    /// The endpoint checks its sessions.
    Watch,
}

/// How far a postmaster is with an offer.
#[derive(Clone, Copy, Debug, Hash, PartialEq)]
enum Stage {
    Queued,
    /// It has found its link, and sends the acceptance next.
    Checked,
    Owned,
    Dropped,
}

#[derive(Clone, Debug, Hash, PartialEq)]
struct Connection {
    epoch: u64,
    stage: Stage,
    was_closed: bool,
    has_acceptance: bool,
    is_shut_down: bool,
}

#[derive(Clone, Debug, Default, Hash, PartialEq)]
enum Endpoint {
    #[default]
    Waiting,
    Offering(Handoff),
    Withdrawing(Handoff),
    Serving,
    Disconnected,
}

#[derive(Clone, Debug, Default, Hash, PartialEq)]
struct World {
    epoch: u64,
    known: u64,
    closed: BTreeSet<u64>,
    endpoint: Endpoint,
    /// The last one is the current offer.
    connections: Vec<Connection>,
    /// Whether the endpoint has just decided on the client.
    has_decided: bool,
}

impl World {
    fn is_closed(&self, epoch: u64) -> bool {
        self.closed.contains(&epoch)
    }

    fn is_superseded(&self) -> bool {
        self.connections.last().is_some_and(|last| is_fenced(last.epoch, self.known))
    }

    fn owners(&self) -> impl Iterator<Item = &Connection> {
        self.connections.iter().filter(|connection| connection.stage == Stage::Owned)
    }

    fn advance(&mut self, bug: Seeded, index: usize) {
        let is_closed = self.is_closed(self.connections[index].epoch);
        let connection = &mut self.connections[index];
        connection.stage = if connection.stage == Stage::Queued {
            let declines = is_closed && bug != Some(DatabaseBug::ClosedServerAccepts);
            if declines { Stage::Dropped } else { Stage::Checked }
        } else {
            connection.has_acceptance = !connection.is_shut_down;
            let owns =
                connection.has_acceptance || bug == Some(DatabaseBug::FailedAcceptanceIgnored);
            if owns { Stage::Owned } else { Stage::Dropped }
        };
    }

    fn look(&mut self, bug: Seeded, mut handoff: Handoff, is_late: bool) {
        let last = self.connections.last().unwrap();
        let answer = match last {
            Connection { has_acceptance: true, .. } => Answer::Accepted,
            Connection { is_shut_down: true, .. } | Connection { stage: Stage::Dropped, .. } => {
                Answer::Closed
            }
            Connection { .. } if is_late => Answer::Late,
            Connection { .. } => Answer::Pending,
        };
        self.has_decided = true;
        self.endpoint = match handoff.step(bug, answer, self.is_superseded()) {
            Action::Wait => Endpoint::Offering(handoff),
            Action::Withdraw => Endpoint::Withdrawing(handoff),
            Action::Retry => Endpoint::Waiting,
            Action::Serve => Endpoint::Serving,
            Action::Disconnect => Endpoint::Disconnected,
        };
    }
}

struct Client(Seeded);

impl Model for Client {
    type State = World;
    type Action = Event;

    fn init_states(&self) -> Vec<World> {
        vec![World::default()]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Event>) {
        actions.extend((world.epoch + 1 < EPOCHS).then_some(Event::Failover));
        actions.extend((world.known < world.epoch).then_some(Event::Learn));
        actions
            .extend((0..=world.epoch).filter(|epoch| !world.is_closed(*epoch)).map(Event::Close));
        for (index, connection) in world.connections.iter().enumerate() {
            if matches!(connection.stage, Stage::Queued | Stage::Checked) {
                actions.extend([Event::Advance(index), Event::Drop(index)]);
            }
        }
        match world.endpoint {
            Endpoint::Waiting if world.connections.len() < OFFERS => actions.push(Event::Offer),
            Endpoint::Offering(_) => {
                actions.extend([false, true].map(|is_late| Event::Look { is_late }));
            }
            Endpoint::Withdrawing(_) => actions.push(Event::ShutDown),
            Endpoint::Serving => actions.push(Event::Watch),
            Endpoint::Waiting | Endpoint::Disconnected => {}
        }
    }

    fn next_state(&self, before: &World, event: Event) -> Option<World> {
        let mut world = World { has_decided: false, ..before.clone() };
        match (event, before.endpoint.clone()) {
            (Event::Failover, _) => world.epoch += 1,
            (Event::Learn, _) => world.known += 1,
            (Event::Close(epoch), _) => _ = world.closed.insert(epoch),
            (Event::Offer, _) => {
                world.endpoint = Endpoint::Offering(Handoff::default());
                world.connections.push(Connection {
                    epoch: world.known,
                    stage: Stage::Queued,
                    was_closed: world.is_closed(world.known),
                    has_acceptance: false,
                    is_shut_down: false,
                });
            }
            (Event::Advance(index), _) => world.advance(self.0, index),
            (Event::Drop(index), _) => world.connections[index].stage = Stage::Dropped,
            (Event::Look { is_late }, Endpoint::Offering(handoff)) => {
                world.look(self.0, handoff, is_late);
            }
            (Event::ShutDown, Endpoint::Withdrawing(handoff)) => {
                world.connections.last_mut()?.is_shut_down = true;
                world.endpoint = Endpoint::Offering(handoff);
            }
            (Event::Watch, _) => {
                world.has_decided = true;
                if world.is_superseded() && self.0 != Some(DatabaseBug::FencedSessionKept) {
                    world.endpoint = Endpoint::Disconnected;
                }
            }
            (Event::Look { .. } | Event::ShutDown, _) => return None,
        }
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(ONE_OWNER, |_, world| world.owners().count() <= 1),
            Property::<Self>::always(NOT_FENCED, |_, world| {
                let is_left = world.has_decided && world.endpoint == Endpoint::Serving;
                !is_left || world.owners().all(|owner| owner.epoch == world.known)
            }),
            Property::<Self>::always(NOT_CLOSED, |_, world| {
                world.owners().all(|owner| !owner.was_closed)
            }),
            Property::<Self>::sometimes(
                "a client moves from a frozen server to the next",
                |_, world| {
                    let is_frozen =
                        world.connections.first().is_some_and(|it| it.stage == Stage::Checked);
                    is_frozen && world.endpoint == Endpoint::Serving && world.known > 0
                },
            ),
            Property::<Self>::sometimes("an acceptance precedes the withdrawal", |_, world| {
                world.endpoint == Endpoint::Serving
                    && world.owners().any(|owner| owner.is_shut_down)
            }),
        ]
    }
}

pub(crate) fn check(report: &mut PlaneReport) {
    report.verify(Client(SOUND), 134_506);
    report.detect(Client, DatabaseBug::RetryWithoutWithdrawal, ONE_OWNER);
    report.detect(Client, DatabaseBug::LateAcceptanceIgnored, ONE_OWNER);
    report.detect(Client, DatabaseBug::AcceptedClientMoved, ONE_OWNER);
    report.detect(Client, DatabaseBug::FailedAcceptanceIgnored, ONE_OWNER);
    report.detect(Client, DatabaseBug::FencedAcceptanceServed, NOT_FENCED);
    report.detect(Client, DatabaseBug::FencedSessionKept, NOT_FENCED);
    report.detect(Client, DatabaseBug::ClosedServerAccepts, NOT_CLOSED);
}
