//! Blocking status queries to a segment, for use outside an event loop.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use quorate_core::id::{PgId, Position};
use quorate_runtime::connection::{Connection, ConnectionError};
use quorate_runtime::env::Stream;
use quorate_runtime::hosts;
use quorate_runtime::tls::session::Session;
use quorate_runtime::tls::{Access, Transport};
use quorate_wire::error::WireError;
use quorate_wire::identity::PeerIdentity;
use quorate_wire::wire::scrub::Scrub;
use quorate_wire::wire::{self, Envelope, Hello, HelloRefusal, Role, Status};

/// Why a status query failed.
#[derive(Debug, thiserror::Error)]
pub enum StatusError {
    /// The connection failed or was closed.
    #[error(transparent)]
    Connection(#[from] ConnectionError),
    /// The node refused the connection.
    #[error("{0}")]
    Refused(HelloRefusal),
    /// The node sent an unexpected message.
    #[error("unexpected response from the node")]
    Unexpected,
    /// The node did not respond within the timeout.
    #[error("the node did not respond in time")]
    TimedOut,
}

impl From<io::Error> for StatusError {
    fn from(error: io::Error) -> Self {
        Self::Connection(error.into())
    }
}

impl From<WireError> for StatusError {
    fn from(error: WireError) -> Self {
        Self::Connection(error.into())
    }
}

/// Returns the status of the segment at `address`. `patience` is the timeout for each step.
///
/// # Errors
/// [`StatusError`] if the address is unreachable or belongs to another segment.
pub fn ask(
    address: SocketAddr,
    access: &Access,
    group: PgId,
    position: Position,
    patience: Duration,
) -> Result<Status, StatusError> {
    Observer::connect(address, access, group, position, patience).map(|(_, status)| status)
}

/// An operator's connection to a segment.
#[derive(Debug)]
pub struct Observer(Connection<Blocking>);

impl Observer {
    /// Like [`ask`], but keeps the connection open.
    ///
    /// # Errors
    /// As for [`ask`].
    pub fn connect(
        address: SocketAddr,
        access: &Access,
        group: PgId,
        position: Position,
        patience: Duration,
    ) -> Result<(Self, Status), StatusError> {
        let mut own =
            Self(Connection::new(Blocking::connect(address, &access.transport, patience)?));
        let hello = Hello { volume: access.volume, group, position, role: Role::Observer };
        let status = own.ask(&Envelope::Hello(hello))?;
        Ok((own, status))
    }

    /// Returns the segment's status.
    ///
    /// # Errors
    /// [`StatusError`] if the query fails.
    pub fn status(&mut self) -> Result<Status, StatusError> {
        self.ask(&Envelope::StatusRequest)
    }

    /// Starts a scrub pass, and returns the segment's status at its start.
    ///
    /// # Errors
    /// [`StatusError`] if the request fails.
    pub fn scrub(&mut self) -> Result<Status, StatusError> {
        self.ask(&Envelope::Scrub(Scrub::Begin))
    }

    fn ask(&mut self, question: &Envelope) -> Result<Status, StatusError> {
        self.0.send(Arc::new(wire::encode(question, &[])?));
        self.0.ready(true, true);
        self.0.flush()?;
        match self.0.receive()?.map(|frame| frame.envelope) {
            None => Err(StatusError::TimedOut),
            Some(Envelope::Status(status)) => Ok(status),
            Some(Envelope::Welcome(welcome)) => Ok(welcome.status),
            Some(Envelope::Refused(refusal)) => Err(StatusError::Refused(refusal)),
            Some(_) => Err(StatusError::Unexpected),
        }
    }
}

/// How long a connection to a host name is silent before each check for a change of address.
const ADDRESS_CHECK_EVERY: Duration = Duration::from_secs(1);

/// A blocking stream that reports a timeout as [`io::ErrorKind::WouldBlock`].
#[derive(Debug)]
pub struct Blocking {
    socket: TcpStream,
    session: Option<Box<Session>>,
    address: SocketAddr,
    /// The number of consecutive socket timeouts that make up the caller's timeout.
    waits: u32,
}

impl Blocking {
    /// Connects to `address`. `patience` is the timeout for connecting, and for each read and
    /// write.
    ///
    /// # Errors
    /// If the connection fails, or this process has no usable certificate.
    pub fn connect(
        address: SocketAddr,
        transport: &Transport,
        patience: Duration,
    ) -> io::Result<Self> {
        let session = match transport {
            Transport::Plain => None,
            Transport::Tls(own) => Some(Box::new(Session::calling(&own.current()?)?)),
        };
        let socket = hosts::connect(address, patience)?;
        socket.set_nodelay(true)?;
        let checks = patience.as_millis() / ADDRESS_CHECK_EVERY.as_millis();
        let checks = u32::try_from(checks).unwrap_or(u32::MAX);
        let waits = if hosts::is_alias(address) { checks.max(1) } else { 1 };
        socket.set_read_timeout(Some(patience / waits))?;
        socket.set_write_timeout(Some(patience / waits))?;
        Ok(Self { socket, session, address, waits })
    }

    /// Repeats `operation` until the timeout, unless a change of address has broken the connection.
    fn wait_for<T>(
        &mut self,
        mut operation: impl FnMut(&mut Self) -> io::Result<T>,
    ) -> io::Result<T> {
        for _ in 1..self.waits {
            match operation(self) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                result => return result.map_err(would_block),
            }
            if self.is_outdated() {
                let cause = "this machine or its peer has changed its address";
                return Err(io::Error::new(io::ErrorKind::ConnectionAborted, cause));
            }
        }
        operation(self).map_err(would_block)
    }
}

impl Stream for Blocking {
    fn speaker(&self) -> PeerIdentity {
        self.session.as_ref().map_or(PeerIdentity::Anybody, |session| session.speaker())
    }

    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.wait_for(|own| match &mut own.session {
            Some(session) => session.read(&mut own.socket, into),
            None => own.socket.read(into),
        })
    }

    fn write(&mut self, from: &[&[u8]]) -> io::Result<usize> {
        let first = from.iter().find(|bytes| !bytes.is_empty()).copied().unwrap_or(&[]);
        self.wait_for(|own| match &mut own.session {
            Some(session) => session.write(&mut own.socket, from),
            None => own.socket.write(first),
        })
    }

    fn held(&self) -> usize {
        self.session.as_ref().map_or(0, |session| session.held())
    }

    fn is_outdated(&self) -> bool {
        let ends = self.socket.local_addr().ok().zip(self.socket.peer_addr().ok());
        ends.is_some_and(|(local, peer)| hosts::is_outdated(self.address, local, peer))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.wait_for(|own| match &mut own.session {
            Some(session) => session.flush(&mut own.socket),
            None => Ok(()),
        })
    }
}

fn would_block(error: io::Error) -> io::Error {
    if error.kind() == io::ErrorKind::TimedOut {
        return io::ErrorKind::WouldBlock.into();
    }
    error
}
