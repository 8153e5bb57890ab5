//! Offers a client to a server, and waits until that has accepted it or never can.

use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::path::Path;

use quorate_decisions::SOUND;
use quorate_decisions::handoff::{Action, Answer, Handoff};
use quorate_postgres::handoff;
use quorate_preload::message::{Acceptance, Offer};
use quorate_preload::socket;
use rustix::net::Shutdown;

use crate::stream::{ClientWait, Stream};

/// How a server gets a client's bytes.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Transfer {
    /// From the client's socket, which it is sent.
    Socket,
    /// From its connection to the endpoint.
    Relay,
}

/// Returns the connection to the server with the socket directory `sockets`, once that owns the
/// client. After an error, either the server never will, or the client is disconnected.
pub(crate) fn offer(
    sockets: &Path,
    offer: &Offer,
    transfer: Transfer,
    wait: &mut ClientWait<'_>,
) -> io::Result<Stream> {
    let mut server = Stream::connect(&handoff::socket(sockets))?;
    let descriptor = (transfer == Transfer::Socket).then(|| wait.client.socket.as_fd());
    socket::send(&*server.socket, offer, descriptor)?;
    let mut handoff = Handoff::default();
    let mut failure = None;
    loop {
        // After a failure, the offer must still be withdrawn.
        failure = failure.or_else(|| wait.input(&mut server).err());
        let acceptance = server.input.first_chunk().copied().map(Acceptance::decode);
        let answer = match acceptance {
            Some(_) => Answer::Accepted,
            None if server.check_open().is_err() => Answer::Closed,
            None if failure.is_some() => Answer::Late,
            None => Answer::Pending,
        };
        match handoff.step(SOUND, answer, (wait.is_superseded)()) {
            Action::Wait => {}
            Action::Withdraw => {
                rustix::net::shutdown(&*server.socket, Shutdown::Read)
                    .map_err(|_| wait.client.disconnect())?;
                server.fill();
            }
            Action::Serve => {
                server.input.drain(..Acceptance::BYTES);
                socket::configure(wait.client.socket.as_fd(), &acceptance.unwrap_or_default());
                return Ok(server);
            }
            Action::Disconnect if transfer == Transfer::Socket => {
                return Err(wait.client.disconnect());
            }
            // A relay has passed on none of the client's bytes yet.
            Action::Retry | Action::Disconnect => {
                return Err(failure.unwrap_or_else(|| ErrorKind::ConnectionRefused.into()));
            }
        }
    }
}
