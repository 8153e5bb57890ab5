//! Reader processes: visibility of commits, and writer failover.
#![allow(clippy::unwrap_used, clippy::panic, missing_docs)]

use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use std::{fs, thread};

use quorate_core::formula::Half;
use quorate_core::id::{Incarnation, PageId, PgId, Position, SegmentId};
use quorate_core::lsn::Lsn;
use quorate_core::membership::Step;
use quorate_operations::repair::NodeProvisioner;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_trials::launcher::Cluster;
use quorate_volume::client::{Client, ClientError};
use quorate_volume::volume::{PageImage, PageVersion};
use quorate_wire::config::VolumeId;
use quorate_wire::consistency::Consistency;
use quorate_wire::placement::SegmentAddress;
use quorate_wire::wire::client::ClientRefusal;
use quorate_wire::wire::members::Stepped;

use crate::support::{PROGRAM, TIMEOUT, directory};

/// A process that is killed on drop.
struct Process(Child);

impl Process {
    fn start(kind: &str, config: &Path) -> Self {
        let mut command = Command::new(PROGRAM);
        command.args([kind, "--leashed", "--config"]).arg(config);
        let words = fs::File::create(config.with_extension("txt")).unwrap();
        Self(command.stdin(Stdio::piped()).stderr(words).spawn().unwrap())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Six nodes, and addresses for two writers and a reader.
struct Fixture {
    cluster: Cluster,
    directory: PathBuf,
    writers: [SocketAddr; 2],
    reader: SocketAddr,
}

impl Fixture {
    fn new(name: &str) -> Self {
        let directory = directory(name);
        let cluster = Cluster::start(Path::new(PROGRAM), &directory.join("nodes")).unwrap();
        // All at once, so that they differ.
        let listeners: [TcpListener; 3] =
            std::array::from_fn(|_| TcpListener::bind(("127.0.0.1", 0)).unwrap());
        let [first, second, reader] = listeners.map(|listener| listener.local_addr().unwrap());
        Self { cluster, directory, writers: [first, second], reader }
    }

    fn volume(&self) -> VolumeId {
        self.cluster.volume()
    }

    fn write_config(&self, name: &str, listen: SocketAddr, more: &str) -> PathBuf {
        let path = self.directory.join(name);
        let volume = self.volume();
        let segments: Vec<String> =
            self.cluster.addresses().iter().map(|address| format!("\"{address}\"")).collect();
        let segments = segments.join(", ");
        let text = format!(
            "volume = \"{volume}\"\nlisten = \"{listen}\"\n{more}segments = [[{segments}]]\n\
             certificates = \"nodes/certificates\"\n"
        );
        fs::write(&path, text).unwrap();
        path
    }

    fn start_writer(&self, index: usize) -> (Process, Client) {
        let listen = *self.writers.get(index).unwrap();
        let config = self.write_config(&format!("writer-{index}.toml"), listen, "");
        let process = Process::start("writer", &config);
        (process, self.connect(listen))
    }

    fn start_reader(&self) -> (Process, Client) {
        let [first, second] = self.writers;
        let more = format!("writers = [\"{first}\", \"{second}\"]\n");
        let config = self.write_config("reader.toml", self.reader, &more);
        let process = Process::start("reader", &config);
        (process, self.connect(self.reader))
    }

    fn connect(&self, address: SocketAddr) -> Client {
        let clock = Clock::start();
        loop {
            match Client::connect(address, &self.cluster.access(), TIMEOUT) {
                Ok(client) => return client,
                Err(error) => {
                    assert!(clock.now() < Timestamp::new(TIMEOUT), "{address}: {error}");
                    thread::sleep(Duration::from_millis(10));
                }
            }
        }
    }
}

fn image(page: u64, number: u64) -> PageImage {
    PageImage { page: PageId::new(page), bytes: number.to_le_bytes().to_vec() }
}

fn number(version: &PageVersion) -> u64 {
    u64::from_le_bytes(version.bytes.as_slice().try_into().unwrap())
}

/// Writes `numbers`, and reads each back from the reader at its commit's LSN.
fn follow(writing: &mut Client, reading: &mut Client, numbers: std::ops::Range<u64>) -> Lsn {
    let mut last = Lsn::ZERO;
    for written in numbers {
        let page = written % 8;
        let cpl = writing.write_now(&[image(page, written)]).unwrap().cpl;
        let version = reading.read_now(PageId::new(page), Consistency::AtLeast(cpl)).unwrap();
        assert_eq!(number(&version), written, "a read that names a commit is stale");
        assert!(version.read_point.lsn() >= cpl);
        // A snapshot read uses the reader's position, which never decreases.
        let version = reading.read_now(PageId::new(page), Consistency::Snapshot).unwrap();
        assert!(version.read_point.lsn() >= last.max(cpl));
        last = version.read_point.lsn();
    }
    last
}

/// A read with a commit's LSN sees that commit, and the reader keeps serving while there is no
/// writer.
#[test]
fn a_reader_follows_a_writer_and_its_successor() {
    let fixture = Fixture::new("reader");
    let (first, mut writing) = fixture.start_writer(0);
    let (_reader, mut reading) = fixture.start_reader();
    follow(&mut writing, &mut reading, 0..200);
    let followed = reading.reader_status().unwrap();
    assert!(followed.is_following && followed.pages == 8, "{followed:?}");
    for refused in [Consistency::Strict, Consistency::At(Lsn::new(1))] {
        let outcome = reading.read_now(PageId::new(0), refused);
        assert!(matches!(outcome, Err(ClientError::Refused(ClientRefusal::Reader))), "{outcome:?}");
    }
    let outcome = reading.write_now(&[image(0, 0)]);
    assert!(matches!(outcome, Err(ClientError::Refused(ClientRefusal::Reader))), "{outcome:?}");

    drop(first);
    for page in 0..8 {
        let version = reading.read_now(PageId::new(page), Consistency::Snapshot).unwrap();
        assert_eq!(number(&version), 192 + page);
    }
    // A page that was never read is not in memory: a segment has to answer without the writer.
    let absent = reading.read_now(PageId::new(100), Consistency::Snapshot).unwrap();
    assert_eq!(absent.lsn, None);

    let (_second, mut writing) = fixture.start_writer(1);
    follow(&mut writing, &mut reading, 1_000..1_100);
    let status = reading.reader_status().unwrap();
    assert!(status.epoch > followed.epoch && status.streams > followed.streams, "{status:?}");
    assert!(status.vdl > followed.vdl && status.is_following, "{status:?}");
}

/// Retries a step of a membership change until the writer accepts it.
fn take(writer: &mut Client, step: Step, seat: Option<SegmentAddress>) {
    let clock = Clock::start();
    loop {
        match writer.step(PgId::new(0), step, seat.into_iter().collect()).unwrap() {
            Stepped::Taken => return,
            refused @ (Stepped::NoGroup | Stepped::Refused(_) | Stepped::Unreachable) => {
                assert!(clock.now() < Timestamp::new(TIMEOUT), "{step:?}: {refused:?}");
                thread::sleep(Duration::from_millis(10));
            }
        }
    }
}

/// A reader that knew only its configured segments would lose one copy with every repair.
#[test]
fn a_reader_finds_a_segment_that_joined_later() {
    let mut fixture = Fixture::new("reader-joined");
    let (_writer, mut writing) = fixture.start_writer(0);
    let cpl = writing.write_now(&[image(7, 7)]).unwrap().cpl;
    let (_reader, mut reading) = fixture.start_reader();
    reading.read_now(PageId::new(0), Consistency::AtLeast(cpl)).unwrap();

    let [old, joins] = [5, 6].map(|index| Position::new(index).unwrap());
    let new = SegmentId { position: joins, incarnation: Incarnation::new(1) };
    let place = fixture.cluster.provide(old, new).unwrap();
    take(
        &mut writing,
        Step::Replace { old, new },
        Some(SegmentAddress { position: new.position, place }),
    );
    take(&mut writing, Step::Finish(Half::Older), None);
    for gone in Position::first(6) {
        fixture.cluster.kill(gone).unwrap();
    }
    // The page is not cached, and only the replacement node is left.
    let version = reading.read_now(PageId::new(7), Consistency::Snapshot).unwrap();
    assert_eq!(number(&version), 7);
}

/// The fenced writer is still running, but the reader must see the new writer's commits.
#[test]
fn a_reader_leaves_a_fenced_writer() {
    let fixture = Fixture::new("reader-overtaken");
    let (_first, mut writing) = fixture.start_writer(0);
    let (_reader, mut reading) = fixture.start_reader();
    follow(&mut writing, &mut reading, 0..20);
    let (_second, mut writing) = fixture.start_writer(1);
    follow(&mut writing, &mut reading, 20..60);
}
