//! The baselines: the minimum work that makes a write durable on four of six disks.
//!
//! A baseline has no checksums, epochs, recovery or reads. Each node is one blocking loop: it reads
//! everything that has arrived, writes it with one call, syncs once and acknowledges it with one
//! number. The coordinator sends each batch with one call per node and counts acknowledgements.
//!
//! There are two variants. The overwriting baseline (`floor` in reports) reuses one small file,
//! which no system that retains data can do. The appending baseline (`keeper`) never overwrites: it
//! writes to preallocated files, and so pays for file system metadata updates.

use std::collections::VecDeque;
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_spec::cluster::free_addresses;
use quorate_volume::cluster_file::NAMES;

use super::harness::{self, BenchError, Options, TIMEOUT};
use super::report::Row;
use super::{Load, Samples};
use crate::launcher::Cluster;
use crate::process::ChildGuard;
use crate::timing::retry;
use crate::torture::proxy::would_block;

/// A message header: sequence number (8 bytes), payload length (4) and padding (4).
const HEADER_BYTES: usize = 16;

/// The maximum size of one socket read, and so of one write and sync.
const READ_BYTES: usize = 1 << 20;

/// The size of the overwriting baseline's only file.
const FILE_BYTES: u64 = 32 << 20;

/// The size of the appending baseline's files, which equals that of a segment's log files.
const APPEND_FILE_BYTES: u64 = 64 << 20;

/// The number of acknowledgements that make a write durable.
const WRITE_QUORUM: usize = 4;

/// Compares a volume with both baselines, and passes each row to `report`.
///
/// # Errors
/// If a process or a write fails.
pub fn run(
    options: &Options,
    report: impl FnMut(&Row) -> io::Result<()>,
) -> Result<(), BenchError> {
    let cluster = Cluster::start(&options.executable, &options.directory.join("quorate"))?;
    let mut volume = harness::open_recycling(&cluster, cluster.addresses())?;
    let (_floor_nodes, mut floor) = start(options, "floor", false)?;
    let (_keeper_nodes, mut keeper) = start(options, "keeper", true)?;
    harness::warm_up(&mut volume, &options.payload())?;
    let systems: &mut [(_, &mut dyn harness::System)] =
        &mut [("quorate", &mut volume), ("floor", &mut floor), ("keeper", &mut keeper)];
    harness::compare(options, systems, false, report)
}

/// Starts the nodes of a baseline and connects to them.
fn start(
    options: &Options,
    name: &str,
    appends: bool,
) -> Result<(Vec<ChildGuard>, Baseline), BenchError> {
    let (addresses, mut nodes) = (free_addresses(NAMES.len())?, Vec::new());
    for (index, address) in addresses.iter().enumerate() {
        let mut node = Command::new(&options.executable);
        node.args(["bench", "floor-node", "--listen", &address.to_string(), "--dir"]);
        node.arg(options.directory.join(name).join(index.to_string()));
        node.args(appends.then_some("--keeps")).stdin(Stdio::null()).stdout(Stdio::null());
        nodes.push(ChildGuard::spawn(&mut node)?);
    }
    Ok((nodes, retry(TIMEOUT, || Baseline::connect(&addresses))?))
}

/// The file that a baseline node is writing.
#[derive(Debug)]
struct LogFile {
    directory: PathBuf,
    file: File,
    tail: u64,
    /// The number of files created so far.
    count: u64,
    appends: bool,
}

impl LogFile {
    fn new(directory: &Path, appends: bool) -> io::Result<Self> {
        std::fs::create_dir_all(directory)?;
        let directory = directory.to_path_buf();
        let file = if appends { reserve(&directory, 0)? } else { overwrite(&directory)? };
        Ok(Self { directory, file, tail: 0, count: 1, appends })
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let length = if self.appends { APPEND_FILE_BYTES } else { FILE_BYTES };
        if self.tail.saturating_add(bytes.len() as u64) > length {
            self.tail = 0;
            if self.appends {
                self.file = reserve(&self.directory, self.count)?;
                self.count = self.count.saturating_add(1);
            }
        }
        self.file.write_all_at(bytes, self.tail)?;
        self.file.sync_data()?;
        self.tail = self.tail.saturating_add(bytes.len() as u64);
        Ok(())
    }
}

fn create(directory: &Path, number: u64) -> io::Result<File> {
    let path = directory.join(format!("baseline.{number}.log"));
    OpenOptions::new().create(true).truncate(true).write(true).read(true).open(path)
}

/// Creates a file whose blocks have all been written once.
fn overwrite(directory: &Path) -> io::Result<File> {
    let file = create(directory, 0)?;
    let zeros = vec![0; READ_BYTES];
    for place in 0..FILE_BYTES.div_ceil(READ_BYTES as u64) {
        file.write_all_at(&zeros, place.saturating_mul(READ_BYTES as u64))?;
    }
    file.sync_all()?;
    Ok(file)
}

/// Creates a file whose blocks are allocated but unwritten.
fn reserve(directory: &Path, number: u64) -> io::Result<File> {
    let file = create(directory, number)?;
    rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, APPEND_FILE_BYTES)?;
    file.sync_all()?;
    Ok(file)
}

/// Runs a baseline node, serving one connection at a time until the process is killed. `appends`
/// selects the appending variant.
///
/// # Errors
/// On any I/O error other than a connection reset.
pub fn serve(directory: &Path, address: SocketAddr, appends: bool) -> io::Result<()> {
    let mut log = LogFile::new(directory, appends)?;
    let listener = TcpListener::bind(address)?;
    loop {
        let (mut stream, _) = listener.accept()?;
        stream.set_nodelay(true)?;
        match serve_one(&mut log, &mut stream) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => {}
            Err(error) => return Err(error),
        }
    }
}

fn serve_one(log: &mut LogFile, stream: &mut std::net::TcpStream) -> io::Result<()> {
    let mut buffer = vec![0; READ_BYTES];
    let mut held = 0;
    loop {
        let room = buffer.get_mut(held..).unwrap_or_default();
        match stream.read(room)? {
            0 => return Ok(()),
            count => held += count,
        }
        let (complete, last) = complete_messages(buffer.get(..held).unwrap_or_default());
        let Some(last) = last else { continue };
        log.append(buffer.get(..complete).unwrap_or_default())?;
        stream.write_all(&last.to_le_bytes())?;
        buffer.copy_within(complete..held, 0);
        held -= complete;
    }
}

/// Returns the total length of the complete messages in `bytes`, and the last one's number.
fn complete_messages(bytes: &[u8]) -> (usize, Option<u64>) {
    let (mut at, mut last) = (0, None);
    while let Some((number, rest)) = bytes.get(at..).and_then(<[u8]>::split_first_chunk)
        && let Some(length) = rest.first_chunk().map(|it| u32::from_le_bytes(*it) as usize)
        && at + HEADER_BYTES + length <= bytes.len()
    {
        at += HEADER_BYTES + length;
        last = Some(u64::from_le_bytes(*number));
    }
    (at, last)
}

/// The coordinator's connection to a baseline node.
#[derive(Debug)]
struct Peer {
    stream: TcpStream,
    /// Batches to send, shared by all peers. `written` bytes of the first have been sent.
    outbound: VecDeque<Arc<Vec<u8>>>,
    written: usize,
    inbound: Vec<u8>,
    acknowledged: u64,
}

impl Peer {
    fn flush(&mut self) -> io::Result<()> {
        while let Some(first) = self.outbound.front() {
            match self.stream.write(first.get(self.written..).unwrap_or_default()) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => self.written += count,
                Err(error) if would_block(&error) => return Ok(()),
                Err(error) => return Err(error),
            }
            if self.written == first.len() {
                self.outbound.pop_front();
                self.written = 0;
            }
        }
        Ok(())
    }

    fn take_acknowledgements(&mut self) -> io::Result<()> {
        let mut buffer = [0; 4096];
        loop {
            match self.stream.read(&mut buffer) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(count) => {
                    self.inbound.extend_from_slice(buffer.get(..count).unwrap_or_default());
                }
                Err(error) if would_block(&error) => break,
                Err(error) => return Err(error),
            }
        }
        let complete = self.inbound.len() / 8 * 8;
        if let Some(last) = self.inbound.get(..complete).and_then(|bytes| bytes.last_chunk::<8>()) {
            self.acknowledged = u64::from_le_bytes(*last);
            self.inbound.drain(..complete);
        }
        Ok(())
    }
}

/// The coordinator of a baseline.
#[derive(Debug)]
pub struct Baseline {
    poll: Poll,
    events: Events,
    peers: Vec<Peer>,
    clock: Clock,
    /// The number of the last message sent.
    issued: u64,
    /// The number of the last message that a write quorum has acknowledged.
    durable: u64,
    /// The send times of the messages after `durable`.
    times: VecDeque<Timestamp>,
}

impl Baseline {
    /// Connects to the baseline nodes at `addresses`.
    ///
    /// # Errors
    /// If a connection fails.
    pub fn connect(addresses: &[SocketAddr]) -> io::Result<Self> {
        let poll = Poll::new()?;
        let mut peers = Vec::new();
        for (index, address) in addresses.iter().enumerate() {
            let stream = std::net::TcpStream::connect(address)?;
            stream.set_nodelay(true)?;
            stream.set_nonblocking(true)?;
            let mut stream = TcpStream::from_std(stream);
            let interests = Interest::READABLE | Interest::WRITABLE;
            poll.registry().register(&mut stream, Token(index), interests)?;
            let (outbound, inbound) = (VecDeque::new(), Vec::new());
            peers.push(Peer { stream, outbound, written: 0, inbound, acknowledged: 0 });
        }
        let (events, clock) = (Events::with_capacity(64), Clock::start());
        Ok(Self { poll, events, peers, clock, issued: 0, durable: 0, times: VecDeque::new() })
    }

    fn issue(&mut self, count: usize, bytes: &[u8]) -> io::Result<()> {
        let now = self.clock.now();
        let mut out = Vec::with_capacity(count * (HEADER_BYTES + bytes.len()));
        for _ in 0..count {
            self.issued += 1;
            self.times.push_back(now);
            out.extend_from_slice(&self.issued.to_le_bytes());
            let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
            out.extend_from_slice(&length.to_le_bytes());
            out.extend_from_slice(&[0; 4]);
            out.extend_from_slice(bytes);
        }
        let out = Arc::new(out);
        for peer in &mut self.peers {
            peer.outbound.push_back(Arc::clone(&out));
            peer.flush()?;
        }
        Ok(())
    }

    fn wait(&mut self) -> io::Result<()> {
        match self.poll.poll(&mut self.events, Some(TIMEOUT)) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(()),
            Err(error) => return Err(error),
        }
        if self.events.is_empty() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        for event in &self.events {
            let Some(peer) = self.peers.get_mut(event.token().0) else { continue };
            peer.flush()?;
            peer.take_acknowledgements()?;
        }
        let mut acknowledged: Vec<u64> = self.peers.iter().map(|peer| peer.acknowledged).collect();
        acknowledged.sort_unstable_by(|left, right| right.cmp(left));
        let durable = acknowledged.get(WRITE_QUORUM - 1).copied().unwrap_or(0);
        self.durable = self.durable.max(durable);
        Ok(())
    }
}

impl Load for Baseline {
    type Error = io::Error;

    fn drive(&mut self, in_flight: usize, bytes: &[u8], span: Duration) -> io::Result<Samples> {
        let start = self.clock.now();
        let mut samples = Samples::default();
        loop {
            let now = self.clock.now();
            let is_over = now.since(start) >= span;
            let pending = self.times.len();
            if is_over && pending == 0 {
                samples.elapsed = now.since(start);
                return Ok(samples);
            }
            if !is_over && pending < in_flight {
                self.issue(in_flight - pending, bytes)?;
            }
            let before = self.durable;
            self.wait()?;
            let now = self.clock.now();
            for _ in before..self.durable {
                if let Some(since) = self.times.pop_front() {
                    samples.latencies.push(now.since(since));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partial_message_is_not_acknowledged() {
        let message = |number: u64| [&number.to_le_bytes()[..], &[3, 0, 0, 0], &[0; 7]].concat();
        let mut bytes = [message(1), message(2)].concat();
        assert_eq!(complete_messages(&bytes), (38, Some(2)));
        bytes.pop();
        assert_eq!(complete_messages(&bytes), (19, Some(1)));
        bytes.truncate(10);
        assert_eq!(complete_messages(&bytes), (0, None));
    }
}
