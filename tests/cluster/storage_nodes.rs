//! Six storage node processes and a writer in this process: quorums, crashes and startup errors.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, missing_docs)]

use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Duration;

use quorate_core::id::PageId;
use quorate_server::config_file::NodeFile;
use quorate_trials::demo::{self, Colour, Narrator};
use quorate_trials::launcher::Cluster;
use quorate_volume::volume::{PageImage, Volume, VolumeConfig, VolumeError};
use quorate_wire::consistency::Consistency;

use crate::support::cluster::Up;
use crate::support::{PROGRAM, TIMEOUT, free_port, image, position, unused_path, wait_until};

fn open(cluster: &Cluster) -> Result<Volume, VolumeError> {
    let segments = vec![cluster.addresses().to_vec()];
    Volume::open(VolumeConfig::new(cluster.access(), segments, TIMEOUT))
}

#[test]
fn closing_a_volume_does_not_wait_for_a_quorum() {
    let mut cluster = Cluster::start(Path::new(PROGRAM), &unused_path("nodes-closed")).unwrap();
    let volume = open(&cluster).unwrap();
    for index in 0..4 {
        cluster.kill(position(index)).unwrap();
    }
    // More than can be in flight, so some wait for a slot that never frees up.
    let reads: Vec<_> = (0..1_030)
        .map(|page| volume.read(PageId::new(page), Consistency::Strict).unwrap())
        .collect();
    let (done, closed) = std::sync::mpsc::channel();
    thread::spawn(move || {
        drop(volume);
        done.send(()).unwrap();
    });
    closed.recv_timeout(TIMEOUT).unwrap();
    assert!(reads.iter().all(|read| read.wait(TIMEOUT).is_err()));
}

/// Commits survive three killed nodes, reach them after their restart, and cannot be changed by a
/// fenced writer.
#[test]
fn the_demo_survives_killed_nodes_and_a_fenced_writer() {
    let mut printed = Vec::new();
    let options = demo::Options {
        executable: PROGRAM.into(),
        directory: Some(unused_path("nodes-story")),
        file: None,
        size_mb: 4,
        mutant: None,
    };
    let measured = demo::run(&options, &mut Narrator::new(&mut printed, Colour::Plain));
    let printed = String::from_utf8(printed).unwrap();
    let measured = measured.unwrap_or_else(|error| panic!("{error}\n{printed}"));
    assert_eq!(measured.file_bytes, 4 << 20);
    assert!(measured.bytes_at_kill < 4 << 20 && measured.refused > 0, "{measured:?}");
    assert!(measured.pages_verified >= 1_000 && measured.takeover_ms > 0.0, "{measured:?}");
    assert_ne!(measured.sha256, measured.sha256_after, "the file was not overwritten");
    assert_eq!(measured.overwritten_bytes, 4 << 20);
    // The demo wraps its lines.
    let unwrapped = printed.split_whitespace().collect::<Vec<_>>().join(" ");
    let parts = [
        "SIGKILL",
        "original SHA-256 again",
        "Undid the backtrack",
        "Writes pause",
        "caught up in",
        "Killed the whole first region",
    ];
    for part in parts.into_iter().chain(["It refused", "No acknowledged write was lost"]) {
        assert!(unwrapped.contains(part), "nothing about {part:?} in:\n{printed}");
    }
    assert!(!printed.contains('\x1b'), "colours for a reader that is no terminal");
}

#[test]
fn a_commit_survives_killing_all_nodes() {
    let mut cluster = Cluster::start(PROGRAM.as_ref(), &unused_path("nodes-all")).unwrap();
    let volume = open(&cluster).unwrap();
    let pages = vec![image(3, b"three"), image(4, b"four")];
    let committed = volume.write(pages).unwrap().wait(TIMEOUT).unwrap();
    cluster.positions().for_each(|position| cluster.kill(position).unwrap());
    // A read waits until a node can answer it.
    let read = volume.read(PageId::new(3), Consistency::Snapshot).unwrap();
    for position in cluster.positions() {
        cluster.restart(position).unwrap();
    }
    assert_eq!(read.wait(TIMEOUT).unwrap().bytes, b"three");
    drop(volume);

    let volume = open(&cluster).unwrap();
    assert_eq!(volume.opened().recovery_point.lsn(), committed.cpl);
    let read = volume.read(PageId::new(4), Consistency::Strict).unwrap().wait(TIMEOUT).unwrap();
    assert_eq!((read.lsn, read.bytes.as_slice()), (Some(committed.cpl), b"four".as_slice()));
    let never = volume.read(PageId::new(5), Consistency::Strict).unwrap().wait(TIMEOUT).unwrap();
    assert_eq!((never.lsn, never.bytes.as_slice()), (None, b"".as_slice()));
}

/// If a start moved such nodes, the others would look for them at the wrong addresses.
#[test]
fn a_node_run_by_another_process_keeps_its_address() {
    let directory = unused_path("nodes-elsewhere");
    let program = Path::new(PROGRAM);
    let mut cluster = Cluster::start(program, &directory).unwrap();
    let last = position(5);
    cluster.kill(last).unwrap();
    let config = directory.join("c2/node.toml");
    let mut by_hand = Command::new(PROGRAM)
        .args(["node", "--config", config.to_str().unwrap()])
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    wait_until("the node answers", || cluster.status(last).is_ok());
    let addresses = cluster.addresses().to_vec();
    assert!(cluster.end(Duration::from_secs(10)).unwrap().is_empty());

    let up = Up::start_supervised(&directory);
    assert_eq!(up.ready["absent"], serde_json::json!([]));
    let nodes = up.file().nodes;
    assert_eq!(Vec::from_iter(nodes.iter().map(|node| node.address)), addresses);
    assert_eq!(nodes.iter().position(|node| node.pid.is_none()), Some(5));

    // The supervisor takes it back.
    by_hand.kill().unwrap();
    by_hand.wait().unwrap();
    let event = up.next_event();
    assert_eq!((&event["event"], &event["name"]), (&"started".into(), &"c2".into()));
    up.down();
    fs::remove_dir_all(&directory).unwrap();
}

#[test]
fn exactly_one_of_several_competing_writers_wins() {
    let cluster = Cluster::start(PROGRAM.as_ref(), &unused_path("nodes-writers")).unwrap();
    let volumes: Vec<Volume> = thread::scope(|scope| {
        let opening: Vec<_> = (0..4).map(|_| scope.spawn(|| open(&cluster))).collect();
        // A writer may be fenced while it opens.
        opening.into_iter().filter_map(|opening| opening.join().unwrap().ok()).collect()
    });
    let outcomes: Vec<_> = volumes
        .iter()
        .map(|volume| volume.write(vec![image(1, b"mine")]).unwrap().wait(TIMEOUT))
        .collect();
    assert_eq!(outcomes.iter().filter(|outcome| outcome.is_ok()).count(), 1, "{outcomes:?}");
    let newest = volumes.iter().map(|volume| volume.opened().epoch).max().unwrap();
    for (volume, outcome) in volumes.iter().zip(&outcomes) {
        match outcome {
            Ok(_) => assert_eq!(volume.opened().epoch, newest),
            Err(error) => assert!(matches!(error, VolumeError::Overtaken { .. }), "{error}"),
        }
    }
}

#[test]
fn a_commit_needs_four_nodes() {
    let mut cluster = Cluster::start(PROGRAM.as_ref(), &unused_path("nodes-quorum")).unwrap();
    let volume = open(&cluster).unwrap();
    for index in [0, 1, 4] {
        cluster.kill(position(index)).unwrap();
    }
    let commit = volume.write(vec![image(1, b"waiting")]).unwrap();
    assert_eq!(commit.wait(Duration::from_millis(500)), Err(VolumeError::TimedOut));
    cluster.restart(position(4)).unwrap();
    commit.wait(TIMEOUT).unwrap();
}

#[test]
fn invalid_writes_are_rejected() {
    let cluster = Cluster::start(PROGRAM.as_ref(), &unused_path("nodes-impossible")).unwrap();
    let volume = open(&cluster).unwrap();
    let outcome = |pages| volume.write(pages).unwrap().wait(TIMEOUT).map(|_| ());
    assert_eq!(outcome(Vec::new()), Err(VolumeError::Empty));
    assert_eq!(outcome(vec![image(1, &[0; 8193])]), Err(VolumeError::Oversized));
    let many: Vec<PageImage> = (0..16_385).map(|page| image(page, b"")).collect();
    assert_eq!(outcome(many), Err(VolumeError::Oversized));
    // More records than a batch, and still one mini-transaction.
    let many: Vec<PageImage> = (0..600).map(|page| image(page, b"many")).collect();
    assert_eq!(outcome(many), Ok(()));
}

#[test]
fn a_node_exits_with_its_parent() {
    let mut node = start(&unused_path("nodes-leash"), "a1", free_port());
    assert_eq!(node.try_wait().unwrap(), None);
    drop(node.stdin.take());
    let mut ended = None;
    wait_until("the node has ended", || {
        ended = node.try_wait().unwrap();
        ended.is_some()
    });
    assert!(ended.unwrap().success());
}

#[test]
fn a_node_refuses_another_volumes_directory() {
    let directory = unused_path("nodes-other-volume");
    create_log(&directory);
    let before = fs::read(log_of(&directory)).unwrap();
    let printed = fail(&directory, "b2", free_port());
    assert!(
        printed.contains("belongs to segment A#0 of g0 of volume 00000000000000a1"),
        "{printed}"
    );
    assert!(printed.contains("the node's own `directory`"), "{printed}");
    assert_eq!(fs::read(log_of(&directory)).unwrap(), before);
}

#[test]
fn a_node_refuses_an_occupied_port() {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let printed = fail(&unused_path("nodes-occupied"), "a1", listener.local_addr().unwrap());
    assert!(printed.contains("cannot listen at"), "{printed}");
    assert!(printed.contains("`listen`"), "{printed}");
}

/// Two processes on one log would destroy it.
#[test]
fn a_node_refuses_a_directory_in_use() {
    let directory = unused_path("nodes-in-use");
    let node = start(&directory, "a1", free_port());
    wait_until("the log is there", || log_of(&directory).exists());
    let printed = fail(&directory, "a1", free_port());
    assert!(printed.contains("locked by another process"), "{printed}");
    end(node);
}

#[test]
fn a_node_refuses_a_damaged_header() {
    let directory = unused_path("nodes-header");
    create_log(&directory);
    flip(&log_of(&directory), 30);
    let printed = fail(&directory, "a1", free_port());
    assert!(printed.contains("the header of the log is damaged"), "{printed}");
    assert!(printed.contains("quorate repair"), "{printed}");
}

/// A corrupt copy restarts without a vote. Once its peers have repaired it, recoveries count it
/// again.
#[test]
fn a_damaged_node_is_repaired_by_its_peers_and_votes_again() {
    let directory = unused_path("nodes-damaged");
    let mut cluster = Cluster::start(PROGRAM.as_ref(), &directory).unwrap();
    let volume = open(&cluster).unwrap();
    // Short pages are sent and stored uncompressed.
    let page = |page: u8| image(page.into(), &[page + 1; 1024]);
    // Wait for all nodes after each write, so that even a slow node has frames after the damaged
    // one.
    for number in 0..4 {
        let cpl = volume.write(vec![page(number)]).unwrap().wait(TIMEOUT).unwrap().cpl;
        cluster.wait_level(cpl, TIMEOUT).unwrap();
    }
    drop(volume);
    cluster.positions().for_each(|position| cluster.kill(position).unwrap());
    let node = position(0);
    let log = log_of(&cluster.node_directory(node));
    let bytes = fs::read(&log).unwrap();
    let at = bytes.windows(64).position(|window| window.iter().all(|byte| *byte == 2)).unwrap();
    flip(&log, at as u64);
    let damaged = fs::read(&log).unwrap();

    // Alone, it detects the damage but has no peer to repair from.
    let status = cluster.restart(node).unwrap();
    assert!(status.impaired && status.records < 4, "{status:?}");
    let aside = cluster.node_directory(node).join("damaged-1.segment.000000.log");
    assert_eq!(fs::read(&aside).unwrap(), damaged);
    let words = log_of_first_node(&directory);
    let parts = ["was damaged at byte", "damaged-1.*", "no vote until its peers have repaired it"];
    for part in parts {
        assert!(words.contains(part), "nothing about {part:?} in:\n{words}");
    }
    // A restart does not restore its vote.
    cluster.kill(node).unwrap();
    assert!(cluster.restart(node).unwrap().impaired);

    for index in [1, 2] {
        cluster.restart(position(index)).unwrap();
    }
    wait_until("the node is repaired", || !cluster.status(node).unwrap().impaired);
    wait_until("the repair is logged", || log_of_first_node(&directory).contains("is repaired"));

    // Three segments answer a recovery, and one of them is the one that was damaged.
    let segments = vec![cluster.addresses().to_vec()];
    let config = VolumeConfig::new(cluster.access(), segments, TIMEOUT);
    let before = cluster.status(node).unwrap().history;
    let opening = thread::spawn(move || Volume::open(config));
    wait_until("it has the new history", || cluster.status(node).unwrap().history > before);
    // Completing the recovery needs a write quorum.
    cluster.restart(position(3)).unwrap();
    let volume = opening.join().unwrap().unwrap();
    for number in 0..4 {
        let read = volume.read(PageId::new(number.into()), Consistency::Strict).unwrap();
        assert_eq!(read.wait(TIMEOUT).unwrap().bytes, page(number).bytes);
    }
    volume.write(vec![page(9)]).unwrap().wait(TIMEOUT).unwrap();
}

/// Returns what node a1 has logged since its last start.
fn log_of_first_node(directory: &Path) -> String {
    fs::read_to_string(directory.join("a1").join("messages.txt")).unwrap()
}

fn log_of(directory: &Path) -> PathBuf {
    directory.join("segment.000000.log")
}

/// Starts a node that is alone in its group.
fn start(directory: &Path, volume: &str, listen: SocketAddr) -> Child {
    let others = (1..6).map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    let file = NodeFile {
        volume: volume.into(),
        groups: 1,
        group_pages: 0,
        group: 0,
        position: 0,
        incarnation: 0,
        directory: ".".into(),
        listen,
        plain: true,
        scrub_seconds: None,
        memory_mib: None,
        certificates: None,
        peers: std::iter::once(listen).chain(others).collect(),
        members: Vec::new(),
    };
    fs::create_dir_all(directory).unwrap();
    let config = directory.join(format!("node-{}.toml", listen.port()));
    fs::write(&config, toml::to_string(&file).unwrap()).unwrap();
    Command::new(PROGRAM)
        .args(["node", "--leashed", "--config"])
        .arg(config)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap()
}

fn end(mut node: Child) {
    node.kill().unwrap();
    node.wait().unwrap();
}

/// Creates the log of a segment of volume a1.
fn create_log(directory: &Path) {
    let node = start(directory, "a1", free_port());
    wait_until("the log is there", || log_of(directory).exists());
    end(node);
}

/// Starts a node that must fail, and returns its stderr.
fn fail(directory: &Path, volume: &str, listen: SocketAddr) -> String {
    let mut node = start(directory, volume, listen);
    let mut status = None;
    wait_until("the node refuses", || {
        status = node.try_wait().unwrap();
        status.is_some()
    });
    assert_eq!(status.unwrap().code(), Some(1));
    let mut printed = String::new();
    node.stderr.take().unwrap().read_to_string(&mut printed).unwrap();
    printed
}

fn flip(path: &Path, at: u64) {
    let mut file = File::options().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.seek(SeekFrom::Start(at)).unwrap();
    file.read_exact(&mut byte).unwrap();
    byte[0] ^= 1;
    file.seek(SeekFrom::Start(at)).unwrap();
    file.write_all(&byte).unwrap();
}
