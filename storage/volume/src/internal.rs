//! Items that only Quorate's own crates use. They may change in any release.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::id::Position;
use quorate_runtime::connection::Connection;
use quorate_runtime::tls::Access;
use quorate_wire::config::FIRST;
use quorate_wire::placement::GroupAddresses;
use quorate_wire::wire::{self, Envelope, Hello, Role};

use crate::status::Blocking;

/// Returns the first group's address map of the active or standby writer at `address`. A writer of
/// version 0.1.0 sends none.
#[must_use]
pub fn writer_addresses(
    address: SocketAddr,
    access: &Access,
    timeout: Duration,
) -> Option<GroupAddresses> {
    let stream = Blocking::connect(address, &access.transport, timeout).ok()?;
    let mut connection = Connection::new(stream);
    let position = Position::new(0)?;
    let hello = Hello { volume: access.volume, group: FIRST, position, role: Role::Observer };
    connection.send(Arc::new(wire::encode(&Envelope::Hello(hello), &[]).ok()?));
    connection.ready(true, true);
    connection.flush().ok()?;
    let _refusal = connection.receive().ok()??;
    connection.ready(true, true);
    let Envelope::Seats(addresses) = connection.receive().ok()??.envelope else { return None };
    Some(addresses)
}
