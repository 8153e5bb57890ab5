//! Connections from a secondary region to a Unix socket in the primary region, within a session.
//!
//! Each direction of a channel has a window, so that a stalled client delays nothing else.

use std::collections::{HashMap, VecDeque};
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::{fmt, thread};

use parking_lot::{Condvar, Mutex, MutexGuard};
use quorate_wire::payload::PAGE_BYTES_MAX;
use serde::{Deserialize, Serialize};

use crate::link::{Message, Sink, UNEXPECTED};
use crate::{RegionError, Result};

/// The most bytes of one direction that are in flight or buffered: 26 MB/s at an 80 ms round trip.
const WINDOW_BYTES: usize = 2 << 20;

/// The most channels of a session. Each has two threads on both sides.
const CHANNELS_MAX: usize = 512;

/// The most bytes that are read at once.
const READ_BYTES: usize = 64 << 10;

#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum ChannelEvent {
    /// The secondary region opens the channel.
    Open,
    /// The payload is its next bytes.
    Data,
    /// This many bytes have left the window.
    Consumed(u64),
    Close,
}

/// Returns the Unix socket at which a channel ends, from its first bytes, which it may change.
pub type Destination = Arc<dyn Fn(&mut [u8]) -> PathBuf + Send + Sync>;

/// The channels of one session. They end with it.
pub struct Channels {
    sink: Arc<Sink>,
    /// Where they end, on the primary's side.
    destination: Option<Destination>,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    open: HashMap<u64, Arc<Channel>>,
    /// The number of the last channel that this side has opened.
    last: u64,
    is_closed: bool,
}

#[derive(Default)]
struct Channel {
    stream: OnceLock<UnixStream>,
    flow: Mutex<Flow>,
    changed: Condvar,
}

#[derive(Default)]
struct Flow {
    received: VecDeque<u8>,
    /// The bytes that were sent, and that the other side has not consumed yet.
    in_flight: usize,
    is_closed: bool,
}

impl fmt::Debug for Channels {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Channels").finish_non_exhaustive()
    }
}

impl Channels {
    pub(crate) fn new(sink: Arc<Sink>, destination: Option<Destination>) -> Arc<Self> {
        Arc::new(Self { sink, destination, table: Mutex::default() })
    }

    /// Connects `stream` to the primary's socket. If that fails, `stream` is closed.
    pub fn open(self: &Arc<Self>, stream: UnixStream) {
        let mut table = self.table.lock();
        if table.open.len() < CHANNELS_MAX {
            table.last += 1;
            let (own, number) = (Arc::clone(self), table.last);
            self.start(table, number, move |_| {
                own.send(number, ChannelEvent::Open).map(|()| stream)
            });
        }
    }

    /// Handles an event from the other side. This never waits for the link.
    pub(crate) fn handle(
        self: &Arc<Self>,
        number: u64,
        event: ChannelEvent,
        payload: Vec<u8>,
    ) -> Result<()> {
        let table = self.table.lock();
        let Some(channel) = table.open.get(&number).cloned() else {
            if event == ChannelEvent::Open {
                let destination = self.destination.clone().ok_or(UNEXPECTED)?;
                // Channels that the other side has closed may still be draining here.
                let has_room = table.open.len() < 2 * CHANNELS_MAX;
                has_room.ok_or(RegionError::Protocol("too many channels"))?;
                self.start(table, number, move |channel| {
                    let mut flow = channel.wait(|flow| !flow.received.is_empty());
                    let socket = destination(flow.received.make_contiguous());
                    drop(flow);
                    UnixStream::connect(socket)
                });
            }
            return Ok(());
        };
        drop(table);
        channel.change(|flow| {
            match event {
                ChannelEvent::Data if flow.received.len() + payload.len() <= WINDOW_BYTES => {
                    flow.received.extend(payload);
                }
                ChannelEvent::Consumed(bytes) => {
                    let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
                    flow.in_flight = flow.in_flight.saturating_sub(bytes);
                }
                ChannelEvent::Close => flow.is_closed = true,
                ChannelEvent::Open | ChannelEvent::Data => return Err(UNEXPECTED),
            }
            Ok(())
        })
    }

    /// Ends all channels, and refuses further ones.
    pub(crate) fn close(&self) {
        let mut table = self.table.lock();
        table.is_closed = true;
        for channel in table.open.values() {
            channel.change(|flow| flow.is_closed = true);
            channel.stream.get().map(|stream| stream.shutdown(Shutdown::Both));
        }
    }

    /// Runs the channel `number` in the background, on the stream that `connect` returns.
    fn start(
        self: &Arc<Self>,
        mut table: MutexGuard<'_, Table>,
        number: u64,
        connect: impl FnOnce(&Channel) -> io::Result<UnixStream> + Send + 'static,
    ) {
        let (own, channel) = (Arc::clone(self), Arc::new(Channel::default()));
        let shared = Arc::clone(&channel);
        let run = move || {
            match connect(&shared) {
                Ok(stream) => own.carry(number, &shared, shared.stream.get_or_init(|| stream)),
                Err(_) => drop(own.send(number, ChannelEvent::Close)),
            }
            own.table.lock().open.remove(&number);
        };
        if !table.is_closed && thread::Builder::new().name("channel".into()).spawn(run).is_ok() {
            table.open.insert(number, channel);
        }
    }

    /// Copies in both directions until either side closes. An error only ends the channel.
    fn carry(&self, number: u64, channel: &Channel, stream: &UnixStream) {
        thread::scope(|scope| {
            let deliver = || {
                let _ = self.deliver(number, channel, stream);
                channel.change(|flow| flow.is_closed = true);
                let _ = stream.shutdown(Shutdown::Both);
            };
            if thread::Builder::new().spawn_scoped(scope, deliver).is_ok() {
                let _ = self.forward(number, channel, stream);
            }
            let _ = self.send(number, ChannelEvent::Close);
            channel.change(|flow| flow.is_closed = true);
        });
    }

    fn forward(&self, number: u64, channel: &Channel, mut stream: &UnixStream) -> io::Result<()> {
        let mut buffer = vec![0; READ_BYTES];
        while !channel.wait(|flow| flow.in_flight + READ_BYTES <= WINDOW_BYTES).is_closed {
            let count @ 1.. = stream.read(&mut buffer)? else { break };
            channel.flow.lock().in_flight += count;
            let parts = buffer.get(..count).unwrap_or_default().chunks(PAGE_BYTES_MAX);
            self.sink.send(parts.map(|it| (Message::Channel(number, ChannelEvent::Data), it)))?;
        }
        Ok(())
    }

    fn deliver(&self, number: u64, channel: &Channel, mut stream: &UnixStream) -> io::Result<()> {
        let mut consumed = 0;
        loop {
            let mut received =
                std::mem::take(&mut channel.wait(|flow| !flow.received.is_empty()).received);
            if received.is_empty() {
                return Ok(());
            }
            stream.write_all(received.make_contiguous())?;
            consumed += received.len();
            if consumed >= WINDOW_BYTES / 8 {
                self.send(number, ChannelEvent::Consumed(std::mem::take(&mut consumed) as u64))?;
            }
        }
    }

    fn send(&self, number: u64, event: ChannelEvent) -> io::Result<()> {
        self.sink.send([(Message::Channel(number, event), [])])
    }
}

impl Channel {
    fn change<T>(&self, change: impl FnOnce(&mut Flow) -> T) -> T {
        let outcome = change(&mut self.flow.lock());
        self.changed.notify_all();
        outcome
    }

    /// Waits until `is_ready`, or until the channel is closed.
    fn wait(&self, is_ready: impl Fn(&Flow) -> bool) -> MutexGuard<'_, Flow> {
        let mut flow = self.flow.lock();
        self.changed.wait_while(&mut flow, |it| !it.is_closed && !is_ready(it));
        flow
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::os::unix::net::UnixListener;

    use super::*;
    use crate::link::{self, Writer};

    /// Returns one side of a session whose channels end at `socket`.
    fn side(stream: UnixStream, socket: Option<PathBuf>) -> (Arc<Channels>, Writer) {
        let (mut reader, writer) = link::open(stream).unwrap();
        let channels = Channels::new(
            writer.sink(),
            socket.map(|path| Arc::new(move |_: &mut [u8]| path.clone()) as _),
        );
        reader.channels = Some(Arc::clone(&channels));
        thread::spawn(move || while reader.receive().is_ok() {});
        (channels, writer)
    }

    #[test]
    fn a_stalled_channel_delays_no_other_and_loses_nothing() {
        let socket = std::env::temp_dir().join(format!("quorate-channels-{}", std::process::id()));
        let (listener, path) = (UnixListener::bind(&socket).unwrap(), socket.clone());
        let (near, far) = UnixStream::pair().unwrap();
        let primary = thread::spawn(|| side(far, Some(path)));
        let ((channels, writer), _primary) = (side(near, None), primary.join().unwrap());
        let connect = || {
            let (mut client, inner) = UnixStream::pair().unwrap();
            channels.open(inner);
            client.write_all(b"!").unwrap();
            let (mut server, _) = listener.accept().unwrap();
            server.read_exact(&mut [0]).unwrap();
            (client, server)
        };
        let (mut stalled, mut server) = connect();
        let bytes: Vec<u8> = (0..251).cycle().take(3 * WINDOW_BYTES).collect();
        let sent = bytes.clone();
        let sending = thread::spawn(move || server.write_all(&sent).unwrap());

        let (mut client, mut server) = connect();
        client.write_all(b"x").unwrap();
        server.read_exact(&mut [0]).unwrap();
        server.write_all(b"y").unwrap();
        client.read_exact(&mut [0]).unwrap();
        assert!(!sending.is_finished());
        let mut received = Vec::new();
        stalled.read_to_end(&mut received).unwrap();
        assert!(received == bytes);

        drop(writer);
        assert_eq!([client, server].map(|mut it| it.read(&mut [0]).unwrap()), [0, 0]);
        std::fs::remove_file(socket).unwrap();
    }
}
