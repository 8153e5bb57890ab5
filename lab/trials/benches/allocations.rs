//! Counts allocations on the write path: in the writer's event loop, in the event loops of its six
//! nodes, and in their background threads, which write logs and checkpoints.
//!
//! Everything runs in this process, over loopback, with real files. A batch and a mini-transaction
//! each have a fixed allocation cost; a record must have none. The relevant figure is therefore
//! that of long mini-transactions without TLS (the TLS library allocates for every 16 KiB): above
//! [`PER_RECORD_MAX`] the benchmark fails. `--json` prints one object per line.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, missing_docs)]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::net::SocketAddr;
use std::path::Path;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use quorate_core::id::{Incarnation, PageId, Position};
use quorate_runtime::env::real::RealEnvironment;
use quorate_runtime::tls::{self, Access, Credentials, Transport};
use quorate_server::config::{CHECKPOINT_BYTES, NodeConfig, SCRUB_PERIOD};
use quorate_server::driver::Node;
use quorate_spec::cluster::free_addresses;
use quorate_volume::client::{Client, Outcome};
use quorate_volume::volume::{PageImage, VolumeConfig};
use quorate_volume::writer::WriterProcess;
use quorate_wire::config::{self, FIRST, VolumeId};
use quorate_wire::identity::CertifiedRole;

/// The allocation budget per record for the event loop of the writer and that of a node. It is less
/// than one allocation, and covers a record's share of its batch and of the nodes of two B-trees.
const PER_RECORD_MAX: f64 = 0.9;

/// The number of records written for warm-up, and again for the measurement.
const RECORDS: u64 = 1 << 14;

/// The number of pages written round-robin, and the number of records in flight.
const PAGES: u64 = 1 << 11;
const IN_FLIGHT: u64 = 1024;

const NODES: usize = 6;
const VOLUME: VolumeId = VolumeId::new(1);
const PATIENCE: Duration = Duration::from_secs(60);

/// The component that a thread's allocations are attributed to.
#[derive(Clone, Copy)]
enum Who {
    Writer,
    Nodes,
    Behind,
    Client,
}

thread_local!(static WHO: Cell<Who> = const { Cell::new(Who::Behind) });
static COUNTS: [AtomicU64; 4] = [const { AtomicU64::new(0) }; 4];

struct Counting;

#[allow(unsafe_code, reason = "an allocator cannot be written in safe Rust")]
// SAFETY: every call goes to the system's allocator unchanged.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        COUNTS[WHO.get() as usize].fetch_add(1, Ordering::Relaxed);
        // SAFETY: as this function's own contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: as this function's own contract.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

fn main() -> ExitCode {
    WHO.set(Who::Client);
    let is_json = std::env::args().any(|argument| argument == "--json");
    let directory =
        std::env::temp_dir().join(format!("quorate-allocations-{}", std::process::id()));
    if !is_json {
        println!("allocations per record");
        println!("  TLS   bytes   records per write    writer      node background");
    }
    let mut is_within = true;
    for has_tls in [false, true] {
        for (bytes, records) in [(256, 512), (8192, 512), (256, 1)] {
            let [writer, node, behind] = measure(&directory, has_tls, bytes, records);
            std::fs::remove_dir_all(&directory).unwrap();
            is_within &= has_tls || records == 1 || writer.max(node) <= PER_RECORD_MAX;
            if is_json {
                let row = serde_json::json!({
                    "tls": has_tls, "bytes": bytes, "records": records, "writer": writer,
                    "node": node, "behind": behind,
                });
                println!("{row}");
            } else {
                println!(
                    "{has_tls:>5} {bytes:>7} {records:>19} {writer:>9.2} {node:>9.2} {behind:>10.2}"
                );
            }
        }
    }
    if !is_within {
        eprintln!("too many allocations: more than {PER_RECORD_MAX} per record");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

/// Returns the allocations per record of the writer, of a node, and of its background threads.
fn measure(directory: &Path, has_tls: bool, bytes: usize, records: u64) -> [f64; 3] {
    let folder = directory.join(tls::FOLDER);
    tls::provide(&folder, VOLUME).unwrap();
    let own = Transport::Tls(Credentials::new(folder, VOLUME, CertifiedRole::Operator));
    let transport = if has_tls { own } else { Transport::Plain };
    let access = |role| Access { volume: VOLUME, transport: transport.of(role) };
    let mut peers = free_addresses(NODES + 1).unwrap();
    let listen = peers.pop().unwrap();
    let (is_over, (opened, is_open)) = (AtomicBool::new(false), mpsc::channel());
    let is_over_now = || is_over.load(Ordering::Relaxed);
    thread::scope(|scope| {
        for position in Position::first(NODES) {
            let config = node(directory, &peers, position, transport.of(CertifiedRole::Node));
            scope.spawn(move || {
                WHO.set(Who::Nodes);
                let env = RealEnvironment::over(config.transport.clone()).unwrap();
                Node::start(env, config).unwrap().0.run(is_over_now).unwrap();
            });
        }
        let config =
            VolumeConfig::new(access(CertifiedRole::Writer), vec![peers.clone()], PATIENCE);
        scope.spawn(move || {
            WHO.set(Who::Writer);
            let env = RealEnvironment::over(config.transport.clone()).unwrap();
            let config = VolumeConfig { backtrack_window: PAGES, ..config };
            let mut writer = WriterProcess::start(env, config, listen).unwrap();
            writer.run(is_over_now, |_| opened.send(()).unwrap()).unwrap();
        });
        is_open.recv().unwrap();
        let mut client =
            Client::connect(listen, &access(CertifiedRole::Operator), PATIENCE).unwrap();
        write(&mut client, bytes, records);
        COUNTS.iter().for_each(|count| count.store(0, Ordering::Relaxed));
        write(&mut client, bytes, records);
        let each = |who: Who| COUNTS[who as usize].load(Ordering::Relaxed) as f64 / RECORDS as f64;
        let counts =
            [each(Who::Writer), each(Who::Nodes) / NODES as f64, each(Who::Behind) / NODES as f64];
        is_over.store(true, Ordering::Relaxed);
        counts
    })
}

fn node(
    directory: &Path,
    peers: &[SocketAddr],
    position: Position,
    transport: Transport,
) -> NodeConfig {
    NodeConfig {
        directory: directory.join(position.to_string()),
        listen: peers[position.index()],
        peers: peers.to_vec(),
        joined: Vec::new(),
        volume: VOLUME,
        group: FIRST,
        position,
        incarnation: Incarnation::new(0),
        geometry: config::geometry(1).unwrap(),
        checkpoint_bytes: CHECKPOINT_BYTES,
        scrub_period: SCRUB_PERIOD,
        memory_bytes: None,
        transport,
    }
}

/// Writes [`RECORDS`] records, `records` per write. An eighth of each page changes, as in a
/// database.
fn write(client: &mut Client, bytes: usize, records: u64) {
    let writes = RECORDS / records;
    for number in 0..writes + IN_FLIGHT / records {
        if number >= IN_FLIGHT / records {
            assert!(matches!(client.receive().unwrap().1, Outcome::Written(_)));
        }
        let image = |record: u64| {
            let (page, mut bytes) = (record % PAGES, vec![0; bytes]);
            fastrand::Rng::with_seed(page).fill(&mut bytes);
            let changed = bytes.len() / 8;
            fastrand::Rng::new().fill(&mut bytes[..changed]);
            PageImage { page: PageId::new(page), bytes }
        };
        if number < writes {
            let images: Vec<_> = (number * records..(number + 1) * records).map(image).collect();
            client.write(&images).unwrap();
        }
    }
}
