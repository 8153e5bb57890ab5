//! Forwards bytes between a server and a client whose socket it could not be handed.
//!
//! A few event-loop threads serve all connections. With threads per connection, the machine would
//! spend its time waking them for every small message.

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;
use std::thread;

use mio::event::Event;
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Registry, Token, Waker};
use parking_lot::Mutex;
use rustix::net::Shutdown;

use crate::read_only::{Sender, WriteGuard};
use crate::stream::{Stream, Tls, read, write};

/// The maximum number of threads.
const LANES_MAX: usize = 8;

/// The size of the read buffer.
const READ_BYTES: usize = 64 << 10;

/// The maximum number of reads from one socket before other connections get a turn.
const READS_MAX: usize = 16;

/// The maximum number of reads that empty a socket before it is closed.
const DRAIN_READS_MAX: usize = 256;

/// The maximum number of events per poll.
const EVENTS_MAX: usize = 256;

/// The token that signals new connections.
const ARRIVED: Token = Token(usize::MAX);

/// Forwards the bytes of proxied connections. Each holds a guard `G`, which is dropped when it
/// closes.
#[derive(Debug)]
pub(super) struct Forwarder<G> {
    lanes: Vec<Arc<Lane<G>>>,
}

/// The queue of new connections for one thread.
#[derive(Debug)]
struct Lane<G> {
    waker: Waker,
    arrived: Mutex<Vec<Connection<G>>>,
}

/// One socket of a connection.
#[derive(Debug)]
struct Side {
    socket: Arc<OwnedFd>,
    tls: Option<Tls>,
    /// Bytes, already encrypted, that this socket has not accepted yet.
    held: Vec<u8>,
    /// Whether the peer has shut the socket down, so that nothing follows the readable bytes.
    is_read_closed: bool,
    /// Whether the peer has ended its TLS session, so that there is nothing more to read.
    has_ended: bool,
    /// Filters what is sent to this socket.
    write_guard: Option<WriteGuard>,
}

/// A client and its server.
#[derive(Debug)]
struct Connection<G> {
    client: Side,
    server: Side,
    /// The client's poll token. The server's is the next one.
    token: usize,
    _guard: G,
}

/// The buffers that the connections of a thread share.
struct Buffers {
    received: Vec<u8>,
    decrypted: Vec<u8>,
    encrypted: Vec<u8>,
}

/// Why forwarding in one direction has paused.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Pause {
    /// There is nothing more to read yet.
    Idle,
    /// The receiver must first accept the buffered bytes.
    Full,
    /// Other connections get a turn.
    Turn,
    /// The sender has closed, and all its bytes have been forwarded.
    Closed,
}

impl<G: Send + 'static> Forwarder<G> {
    /// Starts one thread for every two cores, because the servers need the CPU too.
    pub(super) fn start() -> io::Result<Self> {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let lanes = (0..(cores / 2).clamp(1, LANES_MAX)).map(|_| Lane::start());
        Ok(Self { lanes: lanes.collect::<io::Result<_>>()? })
    }

    /// Forwards bytes between `client` and `server` until either closes, starting with their
    /// unconsumed input.
    pub(super) fn add(
        &self,
        number: u64,
        client: Stream,
        server: Stream,
        is_read_only: bool,
        guard: G,
    ) -> io::Result<()> {
        let [(mut client, from_client), (mut server, from_server)] = [client, server].map(|it| {
            let (Stream { socket, tls, input, .. }, held) = (it, Vec::new());
            let (is_read_closed, has_ended) = (false, false);
            (Side { socket, tls, held, is_read_closed, has_ended, write_guard: None }, input)
        });
        server.write_guard = is_read_only.then(|| WriteGuard::new(Sender::Client));
        client.write_guard = is_read_only.then(|| WriteGuard::new(Sender::Server));
        server.send(&from_client, &mut Vec::new())?;
        client.send(&from_server, &mut Vec::new())?;
        let connection = Connection { client, server, token: 0, _guard: guard };
        let lane = usize::try_from(number).unwrap_or_default() % self.lanes.len();
        let lane = self.lanes.get(lane).ok_or(ErrorKind::NotFound)?;
        lane.arrived.lock().push(connection);
        lane.waker.wake()
    }
}

impl<G: Send + 'static> Lane<G> {
    fn start() -> io::Result<Arc<Self>> {
        let poll = Poll::new()?;
        let waker = Waker::new(poll.registry(), ARRIVED)?;
        let lane = Arc::new(Self { waker, arrived: Mutex::default() });
        let own = Arc::clone(&lane);
        thread::Builder::new().name("forwarder".into()).spawn(move || own.run(poll))?;
        Ok(lane)
    }

    fn run(&self, mut poll: Poll) {
        let mut events = Events::with_capacity(EVENTS_MAX);
        let mut buffers =
            Buffers { received: vec![0; READ_BYTES], decrypted: Vec::new(), encrypted: Vec::new() };
        let mut connections = HashMap::new();
        // Tokens are never reused, so a late event for a closed connection matches nothing.
        let mut tokens = (0..).step_by(2);
        loop {
            if poll.poll(&mut events, None).is_err() {
                continue;
            }
            for event in &events {
                if event.token() == ARRIVED {
                    let mut arrived = self.arrived.lock();
                    for (mut new, token) in arrived.drain(..).zip(&mut tokens) {
                        new.token = token;
                        if new.register(poll.registry()).is_ok() {
                            connections.insert(token, new);
                        }
                    }
                    continue;
                }
                let Token(token) = event.token();
                let (first, is_server) = (token & !1, token & 1 == 1);
                let Some(connection) = connections.get_mut(&first) else { continue };
                let is_open = connection.handle(is_server, event, poll.registry(), &mut buffers);
                if !is_open.unwrap_or(false) {
                    connections.remove(&first);
                }
            }
        }
    }
}

impl Side {
    /// Sends `plaintext`, and holds what the socket does not accept. Nothing may be held already.
    fn send(&mut self, plaintext: &[u8], encrypted: &mut Vec<u8>) -> io::Result<()> {
        let filtered = self.write_guard.as_mut().map(|it| it.filter(plaintext)).transpose()?;
        let plaintext = filtered.as_deref().unwrap_or(plaintext);
        let mut bytes = plaintext;
        if let Some(tls) = &mut self.tls {
            encrypted.clear();
            tls.encrypt(plaintext, encrypted)?;
            bytes = encrypted;
        }
        self.held.extend_from_slice(write(&self.socket, bytes)?);
        if self.write_guard.as_ref().is_some_and(WriteGuard::has_ended) {
            return Err(ErrorKind::PermissionDenied.into());
        }
        Ok(())
    }

    /// Copies bytes from this socket to `to`. A small message costs one read and one write.
    fn copy_to(&mut self, to: &mut Self, buffers: &mut Buffers) -> io::Result<Pause> {
        let Buffers { received, decrypted, encrypted } = buffers;
        for _ in 0..READS_MAX {
            if !to.held.is_empty() {
                let written = to.held.len() - write(&to.socket, &to.held)?.len();
                to.held.drain(..written);
                if !to.held.is_empty() {
                    return Ok(Pause::Full);
                }
            }
            if self.has_ended {
                return Ok(Pause::Closed);
            }
            let length = match read(&self.socket, received) {
                Ok(None) => return Ok(Pause::Idle),
                Ok(Some(0)) | Err(_) => return Ok(Pause::Closed),
                Ok(Some(length)) => length,
            };
            let mut bytes = received.get(..length).unwrap_or_default();
            if let Some(tls) = &mut self.tls {
                decrypted.clear();
                self.has_ended = tls.decrypt(bytes, decrypted)?;
                bytes = decrypted;
            }
            to.send(bytes, encrypted)?;
            // More data raises a new event, but a close that was already reported does not.
            let is_closing = self.is_read_closed || self.has_ended;
            if to.held.is_empty() && length < READ_BYTES && !is_closing {
                return Ok(Pause::Idle);
            }
        }
        Ok(if to.held.is_empty() { Pause::Turn } else { Pause::Full })
    }

    /// A server's socket becomes writable after each message that it reads. That matters only if
    /// bytes are held for it.
    fn interest(&self) -> Interest {
        if self.held.is_empty() {
            Interest::READABLE
        } else {
            Interest::READABLE | Interest::WRITABLE
        }
    }
}

impl<G> Connection<G> {
    fn register(&self, registry: &Registry) -> io::Result<()> {
        for (side, token) in [&self.client, &self.server].into_iter().zip(self.token..) {
            let descriptor = side.socket.as_raw_fd();
            registry.register(&mut SourceFd(&descriptor), Token(token), side.interest())?;
        }
        Ok(())
    }

    /// Re-registers a socket with its current interest, which also reports existing readiness
    /// again.
    fn reregister(&self, is_server: bool, registry: &Registry) -> io::Result<()> {
        let side = if is_server { &self.server } else { &self.client };
        let token = Token(self.token + usize::from(is_server));
        registry.reregister(&mut SourceFd(&side.socket.as_raw_fd()), token, side.interest())
    }

    /// Forwards what it can after `event` on one socket. Returns whether the connection stays open.
    fn handle(
        &mut self,
        is_server: bool,
        event: &Event,
        registry: &Registry,
        buffers: &mut Buffers,
    ) -> io::Result<bool> {
        // If this socket is writable again, the opposite direction can resume.
        let directions = [Some(is_server), event.is_writable().then_some(!is_server)];
        for from_server in directions.into_iter().flatten() {
            let Self { client, server, .. } = self;
            let (from, to) = if from_server { (server, client) } else { (client, server) };
            from.is_read_closed |= from_server == is_server && event.is_read_closed();
            let was_full = !to.held.is_empty();
            let pause = match from.copy_to(to, buffers) {
                // If the server has closed the connection, its last message says why.
                Err(_) if !from_server => to.copy_to(from, buffers).and(Ok(Pause::Closed))?,
                result => result?,
            };
            if pause == Pause::Closed {
                self.close(&mut buffers.received);
                return Ok(false);
            }
            if pause == Pause::Turn {
                self.reregister(from_server, registry)?;
            }
            if was_full != (pause == Pause::Full) {
                self.reregister(!from_server, registry)?;
            }
        }
        // A client that was reset, or whose keepalives have failed, is gone even if its server
        // does not read. A read or a write may already have consumed the socket's error.
        Ok(is_server || !(event.is_error() || event.is_write_closed()))
    }

    /// Prepares the client's socket to be closed.
    fn close(&mut self, buffer: &mut [u8]) {
        let Side { socket, tls, held, .. } = &mut self.client;
        if let Some(tls) = tls.as_mut().filter(|_| held.is_empty()) {
            tls.close(socket);
        }
        // A withdrawn offer to a frozen server would keep the socket open.
        let _ = rustix::net::shutdown(&**socket, Shutdown::Write);
        // Closing the socket with unread data would discard the server's last message.
        for _ in 0..DRAIN_READS_MAX {
            if !matches!(read(socket, buffer), Ok(Some(1..))) {
                break;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::io::{Read, Write};
    use std::net::{Shutdown, TcpListener, TcpStream};
    use std::os::unix::net::UnixStream;
    use std::sync::mpsc::{Sender, channel};

    use super::*;

    /// Signals when it is dropped.
    struct Ending(Sender<()>);

    impl Drop for Ending {
        fn drop(&mut self) {
            let _ = self.0.send(());
        }
    }

    /// Returns a client and a server that are connected through `relay`.
    fn connect(relay: &Forwarder<Ending>, ended: &Sender<()>) -> (TcpStream, UnixStream) {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (near, server) = UnixStream::pair().unwrap();
        let accepted = Stream::new(listener.accept().unwrap().0);
        relay.add(0, accepted, Stream::new(near), false, Ending(ended.clone())).unwrap();
        (client, server)
    }

    fn pattern(length: usize) -> Vec<u8> {
        (0..=250).cycle().take(length).collect()
    }

    /// Both sides send more than the buffers hold, one reads slowly, and the server then closes.
    /// All bytes must arrive, and the connection must close.
    #[test]
    fn all_bytes_are_forwarded() {
        let relay = Forwarder::start().unwrap();
        let (ended, ends) = channel();
        let bytes = pattern(20 << 20);
        let (mut client, mut server) = connect(&relay, &ended);
        thread::scope(|scope| {
            let (mut to_server, mut to_client) = (&client, &server);
            let (said, answered) = (&bytes, &bytes);
            scope.spawn(move || to_server.write_all(said).unwrap());
            scope.spawn(move || to_client.write_all(answered).unwrap());
            let (mut from_client, mut from_server) = (&server, &client);
            let length = bytes.len();
            let heard = scope.spawn(move || {
                let mut heard = vec![0; length];
                from_client.read_exact(&mut heard).unwrap();
                heard
            });
            thread::sleep(std::time::Duration::from_millis(50));
            let mut answer = vec![0; length];
            from_server.read_exact(&mut answer).unwrap();
            assert!(answer == bytes && heard.join().unwrap() == bytes);
        });
        let said = bytes.clone();
        let saying = thread::spawn(move || server.write_all(&said).unwrap());
        let mut last = Vec::new();
        client.read_to_end(&mut last).unwrap();
        assert!(last == bytes);
        saying.join().unwrap();
        ends.recv().unwrap();
    }

    /// The final bytes and the close may be reported in the same event.
    #[test]
    fn final_bytes_are_forwarded_before_the_close() {
        let relay = Forwarder::start().unwrap();
        let (ended, ends) = channel();
        for _ in 0..500 {
            let (mut client, mut server) = connect(&relay, &ended);
            server.write_all(b"farewell").unwrap();
            drop(server);
            let mut last = String::new();
            client.read_to_string(&mut last).unwrap();
            assert_eq!(last, "farewell");
            ends.recv().unwrap();
            let (mut client, mut server) = connect(&relay, &ended);
            client.write_all(b"terminate").unwrap();
            client.shutdown(Shutdown::Both).unwrap();
            let mut last = String::new();
            server.read_to_string(&mut last).unwrap();
            assert_eq!(last, "terminate");
            ends.recv().unwrap();
        }
    }
}
