//! Reads the pages that a promotion writes back. As in the product, a client pins their point.

use std::io;
use std::sync::Arc;

use quorate_core::id::{PageId, PgId, Position, Ticket};
use quorate_core::lsn::Lsn;
use quorate_runtime::connection::Connection;
use quorate_runtime::env::Environment;
use quorate_wire::wire::client::{Answer, ClientReply, ClientRequest, Question};
use quorate_wire::wire::{self, Envelope, Hello, Role};

use super::site::{NODES, VOLUME};
use crate::world::{SimulatedEnvironment, SimulatedStream, World, address};

/// A client that pins a point, on the writer's machine.
pub(super) struct Rollback {
    pub(super) lsn: Lsn,
    /// The pages to read, until the point is pinned.
    pages: Vec<PageId>,
    connection: Connection<SimulatedStream>,
    _environment: SimulatedEnvironment,
}

impl Rollback {
    pub(super) fn start(world: &World, lsn: Lsn, pages: Vec<PageId>) -> io::Result<Self> {
        let (_, mut environment) = world.spawn(NODES);
        let mut connection = Connection::new(environment.connect(address(NODES))?.1);
        let position = Position::new(0).ok_or(io::ErrorKind::InvalidInput)?;
        let hello = Hello { volume: VOLUME, group: PgId::new(0), position, role: Role::Client };
        let pin =
            ClientRequest { ticket: Ticket::new(1), question: Question::PinAt { target: lsn } };
        for envelope in [Envelope::Hello(hello), Envelope::FromClient(pin)] {
            connection.send(Arc::new(wire::encode(&envelope, &[]).map_err(io::Error::other)?));
        }
        Ok(Self { lsn, pages, connection, _environment: environment })
    }

    /// Returns the pages to read, once the point is pinned.
    pub(super) fn poll(&mut self) -> Result<Option<Vec<PageId>>, String> {
        self.connection.ready(true, true);
        let received = self.connection.flush().and_then(|()| self.connection.receive());
        match received.map_err(|error| error.to_string())?.map(|frame| frame.envelope) {
            None | Some(Envelope::ClientWelcome(_)) => Ok(None),
            Some(Envelope::ToClient(ClientReply { answer: Answer::Opened { .. }, .. })) => {
                Ok(Some(std::mem::take(&mut self.pages)))
            }
            Some(other) => Err(format!("{other:?}")),
        }
    }
}
