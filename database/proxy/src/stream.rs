//! A non-blocking socket with optional TLS, and bounded waits on it for use during startup.

use std::io::{self, BufRead, ErrorKind, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout};
use quorate_runtime::clock::{Clock, Timestamp};
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags, Shutdown};
use rustls::{CommonState, Connection};

use crate::protocol::{MESSAGE_BYTES_MAX, Message, PACKET_BYTES_MAX};

/// The size of one read during startup.
const READ_BYTES: usize = 4 << 10;

/// How long a peer may take to accept a message during startup.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// How often a wait for a server checks whether that server is still wanted.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The end of a bounded wait.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadline {
    clock: Clock,
    timeout: Duration,
}

impl Deadline {
    pub(crate) fn after(timeout: Duration) -> Self {
        Self { clock: Clock::start(), timeout }
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.clock.now().since(Timestamp::default())
    }

    /// Returns the remaining time, or an error if there is none.
    pub(crate) fn left(&self) -> io::Result<Duration> {
        self.timeout.checked_sub(self.elapsed()).ok_or_else(|| ErrorKind::TimedOut.into())
    }
}

/// Reads once without blocking. Returns `None` if there is nothing to read.
pub(crate) fn read(socket: &OwnedFd, buffer: &mut [u8]) -> io::Result<Option<usize>> {
    match rustix::net::recv(socket, buffer, RecvFlags::DONTWAIT) {
        Ok((length, _)) => Ok(Some(length)),
        Err(Errno::AGAIN) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Writes as much of `bytes` as `socket` accepts without blocking, and returns the rest.
pub(crate) fn write<'a>(socket: &OwnedFd, mut bytes: &'a [u8]) -> io::Result<&'a [u8]> {
    while !bytes.is_empty() {
        match rustix::net::send(socket, bytes, SendFlags::DONTWAIT | SendFlags::NOSIGNAL) {
            Ok(length) => bytes = bytes.get(length..).unwrap_or_default(),
            Err(Errno::AGAIN) => break,
            Err(error) => return Err(error.into()),
        }
    }
    Ok(bytes)
}

/// The TLS state of a connection. It does no I/O.
#[derive(Debug)]
pub(crate) struct Tls(Box<Connection>);

impl Tls {
    pub(crate) fn state(&self) -> &CommonState {
        &self.0
    }

    /// Appends the plaintext of `records` to `output`. Returns whether the peer has closed.
    pub(crate) fn decrypt(&mut self, mut records: &[u8], output: &mut Vec<u8>) -> io::Result<bool> {
        while !records.is_empty() {
            let consumed = self.0.read_tls(&mut records)?;
            let state = self.0.process_new_packets();
            let state = state.map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?;
            let (mut reader, end) =
                (self.0.reader(), output.len() + state.plaintext_bytes_to_read());
            while output.len() < end {
                let chunk = reader.fill_buf()?;
                output.extend_from_slice(chunk);
                let length = chunk.len();
                reader.consume(length);
            }
            if consumed == 0 || state.peer_has_closed() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Appends pending handshake messages and alerts, and the records for `plaintext`, to `output`.
    pub(crate) fn encrypt(&mut self, plaintext: &[u8], output: &mut Vec<u8>) -> io::Result<()> {
        if !plaintext.is_empty() {
            self.0.writer().write_all(plaintext)?;
        }
        while self.0.wants_write() {
            self.0.write_tls(output)?;
        }
        Ok(())
    }

    /// Sends `close_notify`, if the socket has room for it.
    pub(crate) fn close(&mut self, socket: &OwnedFd) {
        self.0.send_close_notify();
        let mut records = Vec::new();
        let _ = self.encrypt(&[], &mut records).and_then(|()| write(socket, &records));
    }
}

/// A connection to a client or to a server.
#[derive(Debug)]
pub(crate) struct Stream {
    /// Shared, so that a client can be disconnected from its fenced server.
    pub(crate) socket: Arc<OwnedFd>,
    pub(crate) tls: Option<Tls>,
    /// Plaintext that was received and not consumed yet.
    pub(crate) input: Vec<u8>,
    /// Why nothing follows `input`.
    closed: Option<io::Error>,
    /// Whether [`Self::send`] waits for room in the socket, or fails.
    pub(crate) may_block: bool,
    /// Whether the peer's bytes are left in the socket, for a server that takes it over.
    pub(crate) is_peeking: bool,
}

impl Stream {
    pub(crate) fn new(socket: impl Into<OwnedFd>) -> Self {
        let socket = Arc::new(socket.into());
        Self {
            socket,
            tls: None,
            input: Vec::new(),
            closed: None,
            may_block: true,
            is_peeking: false,
        }
    }

    /// Connects to a server's socket. Fails if its backlog is full.
    pub(crate) fn connect(path: &Path) -> io::Result<Self> {
        mio::net::UnixStream::connect(path).map(Self::new)
    }

    /// Returns what has arrived of the peer's first packet, without consuming it.
    pub(crate) fn peek(&self) -> io::Result<Vec<u8>> {
        let mut buffer = [0; PACKET_BYTES_MAX];
        match rustix::net::recv(&*self.socket, &mut buffer, RecvFlags::DONTWAIT | RecvFlags::PEEK) {
            Ok((0, _)) => Err(ErrorKind::UnexpectedEof.into()),
            Ok((length, _)) => Ok(buffer.get(..length).unwrap_or_default().to_vec()),
            Err(Errno::AGAIN) => Ok(Vec::new()),
            Err(error) => Err(error.into()),
        }
    }

    /// Ends the connection, also for a server that has its socket. Returns the error for that.
    pub(crate) fn disconnect(&mut self) -> io::Error {
        let _ = rustix::net::shutdown(&*self.socket, Shutdown::Both);
        self.closed.insert(ErrorKind::ConnectionAborted.into()).kind().into()
    }

    /// Starts TLS. The unconsumed input is the start of the handshake.
    pub(crate) fn start_tls(&mut self, mut connection: Connection) -> io::Result<()> {
        // Callers encrypt one buffer at a time, which bounds the output.
        connection.set_buffer_limit(None);
        self.tls = Some(Tls(Box::new(connection)));
        let records = std::mem::take(&mut self.input);
        self.absorb(&records)
    }

    /// Fails if the peer has closed the connection.
    pub(crate) fn check_open(&self) -> io::Result<()> {
        self.closed.as_ref().map_or(Ok(()), |it| Err(io::Error::new(it.kind(), it.to_string())))
    }

    fn absorb(&mut self, bytes: &[u8]) -> io::Result<()> {
        let Some(tls) = &mut self.tls else {
            self.input.extend_from_slice(bytes);
            return Ok(());
        };
        let decrypted = tls.decrypt(bytes, &mut self.input);
        // The next handshake messages, or the alert for an error.
        let sent = self.send(&[]);
        if decrypted? { Err(ErrorKind::UnexpectedEof.into()) } else { sent }
    }

    fn receive(&mut self) -> io::Result<()> {
        // Only the end of the connection is waited for then.
        (!self.is_peeking).ok_or(ErrorKind::UnexpectedEof)?;
        let mut buffer = [0; READ_BYTES];
        match read(&self.socket, &mut buffer)? {
            Some(0) => Err(ErrorKind::UnexpectedEof.into()),
            Some(length) => self.absorb(buffer.get(..length).unwrap_or_default()),
            None => Ok(()),
        }
    }

    pub(crate) fn send(&mut self, plaintext: &[u8]) -> io::Result<()> {
        let (mut records, mut rest) = (Vec::new(), plaintext);
        if let Some(tls) = &mut self.tls {
            tls.encrypt(plaintext, &mut records)?;
            rest = &records;
        }
        let deadline = Deadline::after(WRITE_TIMEOUT);
        loop {
            rest = write(&self.socket, rest)?;
            if rest.is_empty() {
                return Ok(());
            }
            if !self.may_block {
                return Err(ErrorKind::TimedOut.into());
            }
            poll(&mut [PollFd::new(self.socket.as_fd(), PollFlags::POLLOUT)], deadline.left()?)?;
        }
    }

    /// Reads once, without waiting. [`Self::check_open`] reports a failure.
    pub(crate) fn fill(&mut self) {
        if let Err(error) = self.receive() {
            self.closed.get_or_insert(error);
        }
    }

    /// Waits until `take` finds something in the input.
    pub(crate) fn read<T>(
        &mut self,
        deadline: Deadline,
        take: impl Fn(&mut Vec<u8>) -> io::Result<Option<T>>,
    ) -> io::Result<T> {
        loop {
            if let Some(taken) = take(&mut self.input)? {
                return Ok(taken);
            }
            self.check_open()?;
            wait([self], deadline.left()?)?;
        }
    }

    /// Closes the connection so that the peer can still read what was sent.
    pub(crate) fn close(mut self) {
        if let Some(tls) = &mut self.tls {
            tls.close(&self.socket);
        }
        // A withdrawn offer to a frozen server would keep the socket open.
        let _ = rustix::net::shutdown(&*self.socket, Shutdown::Write);
        // Closing a socket with unread data would reset the connection.
        let _ = read(&self.socket, &mut [0; 4 * READ_BYTES]);
    }
}

fn poll(sockets: &mut [PollFd<'_>], timeout: Duration) -> io::Result<()> {
    // Rounding down would make the caller spin during its last millisecond.
    let timeout = PollTimeout::try_from(timeout.as_micros().div_ceil(1000));
    match nix::poll::poll(sockets, timeout.unwrap_or(PollTimeout::MAX)) {
        Ok(_) | Err(nix::Error::EINTR) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Waits until one of `streams` is readable, and reads from those that are. Returns whether any
/// was.
pub(crate) fn wait<const N: usize>(
    streams: [&mut Stream; N],
    timeout: Duration,
) -> io::Result<bool> {
    let mut sockets = streams.each_ref().map(|stream| {
        let interest = if stream.is_peeking {
            PollFlags::from_bits_retain(nix::libc::POLLRDHUP)
        } else if stream.input.len() <= MESSAGE_BYTES_MAX {
            PollFlags::POLLIN
        } else {
            PollFlags::empty()
        };
        PollFd::new(stream.socket.as_fd(), interest)
    });
    poll(&mut sockets, timeout)?;
    let ready = sockets.map(|socket| socket.any().unwrap_or(true));
    for (stream, _) in streams.into_iter().zip(ready).filter(|(_, is_ready)| *is_ready) {
        stream.fill();
    }
    Ok(ready.contains(&true))
}

/// A wait on behalf of a client. It ends early if the client disconnects.
pub(crate) struct ClientWait<'a> {
    pub(crate) client: &'a mut Stream,
    pub(crate) deadline: Deadline,
    /// Whether another server has taken over, which also ends the wait.
    pub(crate) is_superseded: &'a dyn Fn() -> bool,
}

impl<'a> ClientWait<'a> {
    pub(crate) fn new(client: &'a mut Stream, deadline: Deadline) -> Self {
        Self { client, deadline, is_superseded: &|| false }
    }

    /// Waits briefly for input from `server`. Returns whether either side had any.
    pub(crate) fn input(&mut self, server: &mut Stream) -> io::Result<bool> {
        self.client.check_open()?;
        wait([server, self.client], self.deadline.left()?.min(CHECK_INTERVAL))
    }

    /// Waits until `find` finds something in what `server` has sent.
    pub(crate) fn until<T>(
        &mut self,
        server: &mut Stream,
        find: impl Fn(&mut Stream) -> io::Result<Option<T>>,
    ) -> io::Result<T> {
        loop {
            if let Some(found) = find(server)? {
                return Ok(found);
            }
            server.check_open()?;
            if !self.input(server)? && (self.is_superseded)() {
                return Err(ErrorKind::ConnectionAborted.into());
            }
        }
    }

    /// Returns the next message of `server`.
    pub(crate) fn message(&mut self, server: &mut Stream) -> io::Result<Message> {
        self.until(server, |server| Message::take(&mut server.input))
    }

    /// Pauses for `interval`, and fails if the wait has ended.
    pub(crate) fn pause(&mut self, interval: Duration) -> io::Result<()> {
        let pause = Deadline::after(interval.min(self.deadline.left()?));
        while let Ok(left) = pause.left() {
            self.client.check_open()?;
            wait([self.client], left)?;
        }
        if (self.is_superseded)() { Err(ErrorKind::ConnectionAborted.into()) } else { Ok(()) }
    }
}
