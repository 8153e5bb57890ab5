//! A framed connection over any stream. Every incoming frame is authorized before it is returned:
//! see [`quorate_wire::permission`].

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use quorate_wire::error::WireError;
use quorate_wire::identity::Denied;
use quorate_wire::permission;
use quorate_wire::wire::{self, Decoded, Frame, HelloRefusal};

use crate::env::Stream;
use crate::tls::TlsError;

/// The initial size of the read buffer. It grows while reads fill it.
const READ_BYTES_MIN: usize = 4 << 10;

/// The maximum size of the read buffer, unless a single frame is larger.
const READ_BYTES_MAX: usize = 256 << 10;

/// The maximum size of the first frame, which bounds the memory of a connection before its
/// handshake.
pub const HELLO_BYTES_MAX: usize = 256;

/// The maximum number of frames in one vectored write.
const GATHER_MAX: usize = 32;

/// Why a connection was closed.
#[derive(Debug, thiserror::Error)]
pub enum ConnectionError {
    /// The peer closed it.
    #[error("the connection was closed by the peer")]
    Closed,
    /// The peer sent a message that its role does not permit.
    #[error("{0}")]
    Denied(#[from] Denied),
    /// The network failed.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The peer sent an invalid frame.
    #[error("{0}")]
    Wire(#[from] WireError),
}

impl ConnectionError {
    /// Returns the TLS authentication failure, if that is the cause.
    #[must_use]
    pub fn distrust(&self) -> Option<TlsError> {
        match self {
            Self::Io(error) => TlsError::in_error(error),
            Self::Closed | Self::Denied(_) | Self::Wire(_) => None,
        }
    }

    /// Returns the refusal to send to the peer before closing, if any: for a wrong protocol
    /// version, or for a denied message.
    pub const fn refusal(&self) -> Option<HelloRefusal> {
        match self {
            Self::Denied(denied) => Some(HelloRefusal::Denied(*denied)),
            Self::Wire(WireError::UnsupportedVersion { .. }) => Some(HelloRefusal::OtherVersion),
            Self::Closed | Self::Io(_) | Self::Wire(_) => None,
        }
    }
}

/// A stream with buffers for partly read and partly written frames.
#[derive(Debug)]
pub struct Connection<S> {
    stream: S,
    /// The read buffer. Unprocessed bytes lie from `start` to `end`.
    inbound: Vec<u8>,
    start: usize,
    end: usize,
    /// The number of bytes after `start` that decoding needs to make progress.
    needed: usize,
    /// The current maximum frame size.
    longest: usize,
    /// The size of the last frame.
    last: usize,
    outbound: VecDeque<Arc<Vec<u8>>>,
    /// How much of the first outbound frame is written.
    written: usize,
    backlog: usize,
    /// The total number of bytes read and written.
    received: u64,
    sent: u64,
    /// Readiness as reported by events, until an operation would block.
    readable: bool,
    writable: bool,
}

impl<S: Stream> Connection<S> {
    /// Returns a connection over `stream`, which may still be connecting.
    pub fn new(stream: S) -> Self {
        Self {
            stream,
            inbound: Vec::new(),
            start: 0,
            end: 0,
            needed: wire::HEADER_BYTES,
            longest: usize::MAX,
            last: 0,
            outbound: VecDeque::new(),
            written: 0,
            backlog: 0,
            received: 0,
            sent: 0,
            readable: false,
            writable: false,
        }
    }

    /// Returns an inbound connection, which accepts only a handshake-sized frame until
    /// [`Connection::greeted`] is called.
    pub fn called(stream: S) -> Self {
        Self { longest: HELLO_BYTES_MAX, ..Self::new(stream) }
    }

    /// Lifts the frame size limit of the handshake.
    pub const fn greeted(&mut self) {
        self.longest = usize::MAX;
    }

    /// Records the readiness reported by an event.
    pub fn ready(&mut self, readable: bool, writable: bool) {
        self.readable |= readable;
        self.writable |= writable;
    }

    /// Queues a frame; [`Connection::flush`] writes it.
    pub fn send(&mut self, frame: Arc<Vec<u8>>) {
        self.backlog = self.backlog.saturating_add(frame.len());
        self.outbound.push_back(frame);
    }

    /// Writes queued frames until the stream would block.
    ///
    /// # Errors
    /// After a [`ConnectionError`] the connection must be closed.
    pub fn flush(&mut self) -> Result<(), ConnectionError> {
        while self.flush_some()? {}
        Ok(())
    }

    /// Performs one write, so that other connections get their turn. Returns whether more is queued
    /// and the stream may be writable.
    ///
    /// # Errors
    /// After a [`ConnectionError`] the connection must be closed.
    pub(crate) fn flush_some(&mut self) -> Result<bool, ConnectionError> {
        if !self.has_more() {
            return Ok(false);
        }
        let written = if self.outbound.is_empty() {
            self.stream.flush()
        } else {
            let mut skip = self.written;
            let parts: Vec<&[u8]> = self
                .outbound
                .iter()
                .take(GATHER_MAX)
                .map(|frame| frame.get(std::mem::take(&mut skip)..).unwrap_or(&[]))
                .collect();
            match self.stream.write(&parts) {
                Ok(0) => return Err(ConnectionError::Closed),
                written => written.map(|count| self.advance(count)),
            }
        };
        match written {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.writable = false,
            Err(error) => return Err(error.into()),
        }
        Ok(self.has_more())
    }

    /// Returns whether data is queued and the stream may be writable.
    fn has_more(&self) -> bool {
        self.writable && (!self.outbound.is_empty() || self.stream.held() > 0)
    }

    fn advance(&mut self, count: usize) {
        self.backlog = self.backlog.saturating_sub(count);
        self.sent = self.sent.saturating_add(count as u64);
        self.written = self.written.saturating_add(count);
        while let Some(first) = self.outbound.front()
            && first.len() <= self.written
        {
            self.written -= first.len();
            self.outbound.pop_front();
        }
    }

    /// Returns the next complete frame, reading as needed, or `None` if the stream would block.
    ///
    /// # Errors
    /// After a [`ConnectionError`] the connection must be closed.
    pub fn receive(&mut self) -> Result<Option<Frame>, ConnectionError> {
        loop {
            let unread = self.inbound.get(self.start..self.end).unwrap_or(&[]);
            if unread.len() >= self.needed {
                match wire::decode(unread)? {
                    Decoded::Frame { frame, length } => {
                        self.start = self.start.saturating_add(length);
                        (self.needed, self.last) = (wire::HEADER_BYTES, length);
                        permission::judge(self.stream.speaker(), &frame.envelope)?;
                        return Ok(Some(frame));
                    }
                    Decoded::Missing { needed } => {
                        assert!(needed > unread.len());
                        if needed > self.longest {
                            return Err(WireError::Oversized.into());
                        }
                        self.needed = needed;
                    }
                }
            }
            if !self.readable {
                return Ok(None);
            }
            self.make_room();
            let room = self.inbound.get_mut(self.end..).unwrap_or_default();
            match self.stream.read(room) {
                Ok(0) => return Err(ConnectionError::Closed),
                Ok(count) => {
                    self.received = self.received.saturating_add(count as u64);
                    self.end = self.end.saturating_add(count);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.readable = false,
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Resizes or compacts the read buffer so that at least `needed` bytes fit.
    fn make_room(&mut self) {
        let unread = self.end.saturating_sub(self.start);
        let is_full = self.end == self.inbound.len();
        let memory = self.inbound.len();
        let size = if self.needed > memory {
            self.needed.max(READ_BYTES_MIN)
        } else if unread == 0 && memory > READ_BYTES_MAX && self.last <= READ_BYTES_MAX {
            // Large frames come in bursts, and this burst is over.
            READ_BYTES_MAX
        } else if is_full && memory < READ_BYTES_MAX {
            memory.saturating_mul(2)
        } else {
            memory
        };
        if size != memory {
            let mut inbound = vec![0; size];
            let kept = self.inbound.get(self.start..self.end).unwrap_or(&[]);
            if let Some(place) = inbound.get_mut(..unread) {
                place.copy_from_slice(kept);
            }
            self.inbound = inbound;
        } else if (self.start > 0 && (is_full || unread == 0))
            || self.start.saturating_add(self.needed) > memory
        {
            self.inbound.copy_within(self.start..self.end, 0);
        } else {
            return;
        }
        (self.start, self.end) = (0, unread);
    }

    /// Returns whether [`Connection::receive`] may have something to return.
    #[must_use]
    pub const fn is_readable(&self) -> bool {
        self.readable
    }

    /// See [`Stream::is_outdated`].
    pub(crate) fn is_outdated(&self) -> bool {
        self.stream.is_outdated()
    }

    /// Returns the total number of bytes received.
    #[must_use]
    pub const fn received(&self) -> u64 {
        self.received
    }

    /// Returns the total number of bytes received and sent.
    #[must_use]
    pub const fn moved(&self) -> u64 {
        self.received.saturating_add(self.sent)
    }

    /// Returns how many bytes are queued and not written.
    #[must_use]
    pub fn backlog(&self) -> usize {
        self.backlog.saturating_add(self.stream.held())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::cell::RefCell;
    use std::rc::Rc;

    use proptest::prelude::*;
    use quorate_wire::identity::PeerIdentity;
    use quorate_wire::testing::{message, payload_of};

    use super::*;

    /// A stream that transfers a few bytes at a time, and blocks in between.
    #[derive(Clone, Debug, Default)]
    struct Narrow {
        bytes: Rc<RefCell<VecDeque<u8>>>,
        /// How many bytes pass at each attempt; zero blocks.
        pace: Rc<RefCell<VecDeque<usize>>>,
    }

    impl Narrow {
        fn pass(&self) -> io::Result<usize> {
            match self.pace.borrow_mut().pop_front() {
                Some(0) => Err(io::ErrorKind::WouldBlock.into()),
                Some(count) => Ok(count),
                None => Ok(usize::MAX),
            }
        }
    }

    impl Stream for Narrow {
        fn speaker(&self) -> PeerIdentity {
            PeerIdentity::Anybody
        }

        fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
            let most = self.pass()?.min(into.len());
            let mut bytes = self.bytes.borrow_mut();
            if bytes.is_empty() {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            let count = most.min(bytes.len());
            for (to, from) in into.iter_mut().zip(bytes.drain(..count)) {
                *to = from;
            }
            Ok(count)
        }

        fn write(&mut self, from: &[&[u8]]) -> io::Result<usize> {
            let all: Vec<u8> = from.concat();
            let count = self.pass()?.min(all.len());
            self.bytes.borrow_mut().extend(all.into_iter().take(count));
            Ok(count)
        }
    }

    proptest! {
        /// Frames arrive unchanged however the network fragments the stream.
        #[test]
        fn frames_survive_any_fragmentation(
            lengths in proptest::collection::vec(0usize..600, 1..20),
            pace in proptest::collection::vec(0usize..300, 0..80),
        ) {
            let stream = Narrow::default();
            stream.pace.borrow_mut().extend(pace);
            let mut sender = Connection::new(stream.clone());
            let mut receiver = Connection::new(stream);
            for (index, length) in (0..).zip(&lengths) {
                let payload = payload_of(index, *length);
                let frame = wire::encode(&message(index, &payload), &[&payload]).unwrap();
                sender.send(Arc::new(frame));
            }
            let mut received = Vec::new();
                while received.len() < lengths.len() {
                sender.ready(true, true);
                sender.flush().unwrap();
                receiver.ready(true, true);
                while let Some(frame) = receiver.receive().unwrap() {
                    received.push(frame);
                }
            }
            prop_assert_eq!(sender.backlog(), 0);
            for (index, (frame, length)) in (0..).zip(received.iter().zip(&lengths)) {
                let payload = payload_of(index, *length);
                prop_assert_eq!(&frame.envelope, &message(index, &payload));
                prop_assert_eq!(&frame.payload, &payload);
            }
        }
    }

    /// A peer that sends garbage must be distinguished from one that sends nothing.
    #[test]
    fn garbage_bytes_close_the_connection() {
        let stream = Narrow::default();
        stream.bytes.borrow_mut().extend(b"SSH-2.0-OpenSSH_9.9 and so on\r\n");
        let mut connection = Connection::new(stream);
        connection.ready(true, false);
        let error = connection.receive().unwrap_err();
        assert!(matches!(error, ConnectionError::Wire(WireError::NotQuorate)));
    }
}
